//! A life that tests the four guarantees of `docs/guarantees.md`, as operators and users see them.
//!
//! ```text
//! seed --> plan --> init --> perhaps a slip --> one story --> three incidents --> a last look
//! ```
//!
//! The relay runs with the file that `init` writes, on a disk of fixed size. There is no model: `promises`
//! compares what was stored before with what is stored now, and knows none of the relay's rules.

mod floods;
mod incidents;
mod people;
mod promises;
mod site;
mod slips;
mod stories;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::thread;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::people::People;
use self::promises::Guarantee;
use self::site::{Front, Site};
use super::events::Number;
use super::machine::Programs;
use super::setup::Purpose;
use super::{pick, report_failure};
use crate::TestRng;

const INCIDENTS_PER_LIFE: usize = 3;
const SMALLEST_LIMIT_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    SteadyTraffic,
    GrowingPopulation,
    Import,
    Flood,
    ForeignFile,
}

/// What stays for a whole life.
#[derive(Clone, Copy, Debug)]
struct Plan {
    story: Story,
    purpose: Purpose,
    front: Front,
    /// A size limit from the environment. Without one, the limit that `init` chooses for the disk applies.
    bytes_max: Option<u64>,
    /// Whether events come from another relay, through a mirror or the collector of `init personal`.
    has_upstream: bool,
}

impl Plan {
    fn draw(rng: &mut TestRng) -> Self {
        use Story::{Flood, ForeignFile, GrowingPopulation, Import, SteadyTraffic};
        let stories = [
            (Flood, 10),
            (SteadyTraffic, 4),
            (Import, 2),
            (ForeignFile, 3),
            (GrowingPopulation, 1),
        ];
        let (story, _) = *stories.choose_weighted(rng, |(_, weight)| *weight).expect("a story");
        let purposes = [Purpose::Public, Purpose::Public, Purpose::Private, Purpose::Personal];
        let purpose =
            if story == GrowingPopulation { Purpose::Public } else { pick(rng, &purposes) };
        // A store that fills half of the disk makes a life several times as expensive.
        let keeps_limit_of_init = match story {
            _ if purpose != Purpose::Public => false,
            GrowingPopulation => true,
            ForeignFile => rng.random_ratio(2, 3),
            _ => rng.random_ratio(1, 6),
        };
        let has_upstream = match purpose {
            Purpose::Public => matches!(story, Flood | SteadyTraffic) && rng.random_ratio(1, 3),
            Purpose::Private => false,
            Purpose::Personal => true,
        };
        Self {
            story,
            purpose,
            front: pick(rng, &[Front::Proxy, Front::Proxy, Front::ProxyWithoutIp, Front::Tor]),
            bytes_max: (!keeps_limit_of_init).then_some(SMALLEST_LIMIT_BYTES),
            has_upstream,
        }
    }
}

pub(super) struct Trial {
    seed: u64,
    rng: TestRng,
    plan: Plan,
    site: Site,
    people: People,
    /// The honest users' notes and gift wraps that were stored at the last look or have come since, each
    /// with the time at which it was written.
    history: BTreeMap<Number, u64>,
    /// The key of a flood. The guarantees are about other people's history.
    spammer: Option<usize>,
    /// Events that only their authors and recipients may read.
    secrets: Vec<Number>,
    /// The conditions that `status` listed before anybody was hurt.
    standing_problems: Vec<String>,
    /// One episode can break several guarantees, so a life fails only at the episode's end.
    breaches: BTreeMap<Guarantee, String>,
    trace: Vec<String>,
}

impl Trial {
    pub(super) fn new(programs: &Programs, seed: u64) -> Self {
        let mut rng = TestRng::seed_from_u64(seed);
        let plan = Plan::draw(&mut rng);
        Self {
            seed,
            plan,
            site: Site::new(programs, plan),
            people: People::new(rng.random()),
            rng,
            history: BTreeMap::new(),
            spammer: None,
            secrets: Vec::new(),
            standing_problems: Vec::new(),
            breaches: BTreeMap::new(),
            trace: Vec::new(),
        }
    }

    pub(super) fn live(&mut self) {
        self.note(format!("{:?}", self.plan));
        let story = match self.plan.story {
            Story::SteadyTraffic => Self::traffic_is_steady,
            Story::GrowingPopulation => Self::population_grows,
            Story::Import => Self::operator_imports_archive,
            Story::Flood => Self::spammer_floods,
            Story::ForeignFile => Self::foreign_file_fills_disk,
        };
        let mut episodes: Vec<fn(&mut Self)> = vec![Self::operator_sets_up, Self::regulars_arrive];
        if self.rng.random_ratio(1, 4) {
            episodes.push(Self::operator_slips);
        }
        episodes.extend([story, Self::check_service]);
        episodes.extend(incidents::ALL.sample(&mut self.rng, INCIDENTS_PER_LIFE));
        episodes.extend([Self::check_deletion_holds, Self::check_service, Self::check_privacy]);
        for (nth, episode) in (1..).zip(episodes) {
            // What an episode draws can depend on timing. A generator for each keeps the next one the same.
            self.rng = TestRng::seed_from_u64(self.seed);
            self.rng.set_stream(nth);
            episode(self);
            self.fail_at_breach();
        }
        self.site.stop();
    }

    fn note(&mut self, step: impl Display) {
        self.trace.push(format!("{} {step}", self.now()));
    }

    fn now(&self) -> u64 {
        self.site.machine.now()
    }

    fn skip(&mut self, seconds: u64) {
        self.site.machine.skip(seconds);
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.rng, choices)
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.site.process.as_ref().map(|process| ("relay", process.log()));
            report_failure(self.seed, &self.trace, log);
        }
    }
}
