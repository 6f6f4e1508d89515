//! Scenarios that test the four guarantees in `docs/guarantees.md`, as operators and users see
//! them.
//!
//! ```text
//! seed --> plan --> init --> optional config mistake --> workload --> 3 incidents --> final checks
//! ```
//!
//! A scenario knows nothing about the relay's rules. It compares what clients and the operator
//! observe with what they were promised, and a failure names the guarantee that was broken.
//!
//! The relay runs on a 16 MiB disk, configured by `init public`, `init private` or `init personal`.
//! It sits behind a normal proxy, a proxy that doesn't forward client IPs, or Tor. Environment
//! variables set the ports and, in most runs, a size limit of 1 MiB. The configuration file changes
//! only when the simulated operator adds a `[[mirror]]` or makes a mistake. Each scenario has one
//! main workload:
//!
//! | workload | what happens | what must hold |
//! |---|---|---|
//! | steady traffic | Notes and gift wraps arrive at a rate that fills the size limit in 8 hours to 60 days, until they total nearly three times the limit. | All are accepted, and the oldest are evicted first. |
//! | growing population | New users' profiles and contact lists outgrow the disk. | The same, and active users keep their profiles. |
//! | import | The operator imports twice the size limit, in any order. | The oldest events are evicted first, and at most a quarter of what the store held. |
//! | flood | Three times the size limit arrives within a day, from clients or through a mirror. It consists of notes, mentions, gift wraps, articles, profiles, relay lists or deletion requests, from a single key or from fresh keys, and may be backdated or postdated. | Half of the history survives, unless a member floods. Non-members cost members and follows at most a tenth of the limit. After a ban and `compact`, the flood occupies no disk space. |
//! | foreign file | Another program fills the disk. | Nothing is evicted below the limit. `status` says how to make space, a lower limit makes some, and the relay recovers once the file is gone. |
//! | bystanders | Outsiders write to a full relay, messages arrive amid spam or on a busy day, the operator adds a large mirror, or one key fills the relay slowly. | Messages and replies stay, a restart changes nothing, and `status` reports shrinking history. |
//! | rationing | A flood meets a store with free space, comes three times, or stays on an upstream for 15 weeks. A mirror catches up after an outage. Traffic grows eightfold. | The history survives, and regular users are accepted. The flood is downloaded once, and the catch-up is complete. Growth loses at most 15 %, and `status` names a limit. |
//! | loads | An import, a mirror's initial sync, a wider range or a busy day meets a store in use, with kills and a second cluster node. 600 spam keys return. | What fits arrives. What does not costs at most a quarter, fails the run, and arrives under the limit that is named. Users are accepted throughout. |
//!
//! Whenever events are gone, none may be newer than a stored one of its rank, spam included.
//!
//! The workload is followed by up to three incidents:
//!
//! | incident | what must hold |
//! |---|---|
//! | The operator replaces `auth.private_kinds`, removes or misspells `auth.members_only`, or loses the configuration file. | Outsiders can't read anything private, and following the relay's advice fixes the problem. |
//! | One user edits a long list 40 times, or 120 users connect. | Nobody is rejected. |
//! | 40 users share an IP address. | If half of them are rejected, `status` reports it. |
//! | The operator runs `deleteeventsfrom` on a shared IP address. | Established profiles, members' notes and the owner's events are kept. |
//! | The operator bans a note that has been reposted. | The note's text is no longer served. |
//!
//! After the workload, and again at the end, the relay must accept a new note and find it by
//! search. A deleted note must stay deleted, and clients must not be able to reach `/metrics`.
//! `status` must report a problem whenever legitimate users are rejected, search stalls, or a flood
//! displaces a third of the history. It must not report an error while nobody is affected.
//!
//! With `LIFE_TRACE` set, a scenario that passes prints its steps too, including what it measured.
//! The last checks are in `access`: application data, a removed member, and a personal relay.
//!
//! Scenarios don't cover write policy plugins or unsigned events.

mod access;
mod bystanders;
mod config_mistakes;
mod deployment;
mod floods;
mod guarantees;
mod incidents;
mod loads;
mod people;
mod rationing;
mod workloads;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::thread;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use self::deployment::{Deployment, Frontend};
use self::guarantees::Guarantee;
use self::people::People;
use super::events::EventIndex;
use super::machine::Binaries;
use super::setup::Purpose;
use super::{DAY, pick, report_failure};
use crate::TestRng;

const INCIDENTS_PER_RUN: usize = 3;
const SMALLEST_LIMIT_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Workload {
    SteadyTraffic,
    GrowingPopulation,
    Import,
    Flood,
    ForeignFile,
    OutsidersWrite,
    MessagesAmidSpam,
    BusyDay,
    LargeMirror,
    PatientSpammer,
    FloodIntoFreeSpace,
    ThreeFloods,
    KeptFlood,
    Outage,
    Growth,
    OversizedSync,
    WiderRange,
    BusyUpstream,
    ImportAndKill,
    ImportOnOtherNode,
    ReturningSpammers,
}

/// Seeds from this value up cycle through the workloads in `bystanders`. Lower seeds must keep
/// their workload, because some are regression tests.
pub(super) const FIRST_BYSTANDER_SEED: u64 = 1 << 32;

const BYSTANDER_WORKLOADS: [(Workload, Purpose); 7] = [
    (Workload::OutsidersWrite, Purpose::Private),
    (Workload::OutsidersWrite, Purpose::Personal),
    (Workload::MessagesAmidSpam, Purpose::Public),
    (Workload::BusyDay, Purpose::Public),
    (Workload::LargeMirror, Purpose::Public),
    (Workload::PatientSpammer, Purpose::Public),
    (Workload::BusyDay, Purpose::Private),
];

/// Seeds from this value up cycle through the workloads in `rationing`.
pub(super) const FIRST_RATIONING_SEED: u64 = 1 << 33;

/// Each workload, and whether its events come through a mirror.
const RATIONING_WORKLOADS: [(Workload, bool); 5] = [
    (Workload::FloodIntoFreeSpace, false),
    (Workload::ThreeFloods, false),
    (Workload::KeptFlood, true),
    (Workload::Outage, true),
    (Workload::Growth, false),
];

/// Seeds from this value up cycle through the workloads in `loads`.
pub(super) const FIRST_LOAD_SEED: u64 = 1 << 34;

const LOAD_WORKLOADS: [(Workload, bool); 7] = [
    (Workload::OversizedSync, false),
    (Workload::OversizedSync, false),
    (Workload::WiderRange, false),
    (Workload::BusyUpstream, true),
    (Workload::ImportAndKill, false),
    (Workload::ImportOnOtherNode, false),
    (Workload::ReturningSpammers, false),
];

/// The parameters that are fixed for a whole scenario.
#[derive(Clone, Copy, Debug)]
struct Plan {
    story: Workload,
    purpose: Purpose,
    front: Frontend,
    /// A size limit from the environment. Without one, the limit that `init` chooses for the disk applies.
    bytes_max: Option<u64>,
    /// Whether events come from another relay, through a mirror or the collector of `init personal`.
    has_upstream: bool,
}

impl Plan {
    fn random(rng: &mut TestRng) -> Self {
        use Workload::{Flood, ForeignFile, GrowingPopulation, Import, SteadyTraffic};
        let workloads = [
            (Flood, 10),
            (SteadyTraffic, 4),
            (Import, 2),
            (ForeignFile, 3),
            (GrowingPopulation, 1),
        ];
        let (story, _) = *workloads.choose_weighted(rng, |(_, weight)| *weight).expect("a story");
        let purposes = [Purpose::Public, Purpose::Public, Purpose::Private, Purpose::Personal];
        let purpose =
            if story == GrowingPopulation { Purpose::Public } else { pick(rng, &purposes) };
        // The limit from `init` (half the disk) makes a run several times slower, so use it rarely.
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
            front: pick(
                rng,
                &[Frontend::Proxy, Frontend::Proxy, Frontend::ProxyWithoutIp, Frontend::Tor],
            ),
            bytes_max: (!keeps_limit_of_init).then_some(SMALLEST_LIMIT_BYTES),
            has_upstream,
        }
    }
}

pub(super) struct Scenario {
    seed: u64,
    rng: TestRng,
    plan: Plan,
    site: Deployment,
    people: People,
    /// Honest users' notes and gift wraps that should still be stored, with the time each was
    /// written. Evicted events are dropped at each check.
    history: BTreeMap<EventIndex, u64>,
    /// Other acknowledged notes, articles and gift wraps, such as spam, with the time of each.
    acknowledged: BTreeMap<EventIndex, u64>,
    /// The flooding author, whose own history the guarantees don't protect.
    spammer: Option<usize>,
    /// Events that only their authors and recipients may read.
    private_events: Vec<EventIndex>,
    /// The problems that `status` already reported at the start of the scenario.
    baseline_problems: Vec<String>,
    /// Violations are collected until the end of each episode, which can break several guarantees.
    violations: BTreeMap<Guarantee, String>,
    trace: Vec<String>,
}

impl Scenario {
    pub(super) fn new(binaries: &Binaries, seed: u64) -> Self {
        let mut rng = TestRng::seed_from_u64(seed);
        let mut plan = Plan::random(&mut rng);
        let cycle = |first_seed: u64, workloads: &[(Workload, bool)]| {
            Some(workloads[seed.checked_sub(first_seed)? as usize / 2 % workloads.len()])
        };
        if let Some((story, has_upstream)) = cycle(FIRST_LOAD_SEED, &LOAD_WORKLOADS)
            .or_else(|| cycle(FIRST_RATIONING_SEED, &RATIONING_WORKLOADS))
        {
            let bytes_max = Some(SMALLEST_LIMIT_BYTES);
            plan = Plan { story, purpose: Purpose::Public, has_upstream, bytes_max, ..plan };
            if story == Workload::ReturningSpammers {
                // One event from each of 300 addresses would use up a smaller store's reserves.
                plan = Plan { front: Frontend::Proxy, bytes_max: Some(6 << 20), ..plan };
            }
        } else if let Some(nth) = seed.checked_sub(FIRST_BYSTANDER_SEED) {
            let (story, purpose) =
                BYSTANDER_WORKLOADS[nth as usize / 2 % BYSTANDER_WORKLOADS.len()];
            let has_upstream = purpose == Purpose::Personal;
            plan = Plan {
                story,
                purpose,
                has_upstream,
                bytes_max: Some(SMALLEST_LIMIT_BYTES),
                ..plan
            };
        }
        Self {
            seed,
            plan,
            site: Deployment::new(binaries, plan),
            people: People::new(rng.random()),
            rng,
            history: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            spammer: None,
            private_events: Vec::new(),
            baseline_problems: Vec::new(),
            violations: BTreeMap::new(),
            trace: Vec::new(),
        }
    }

    pub(super) fn simulate(&mut self) {
        self.log_step(format!("{:?}", self.plan));
        let story = match self.plan.story {
            Workload::SteadyTraffic => Self::traffic_is_steady,
            Workload::GrowingPopulation => Self::population_grows,
            Workload::Import => Self::operator_imports_archive,
            Workload::Flood => Self::spammer_floods,
            Workload::ForeignFile => Self::foreign_file_fills_disk,
            Workload::OutsidersWrite => Self::non_members_publish,
            Workload::MessagesAmidSpam => Self::messages_arrive_amid_spam,
            Workload::BusyDay => Self::traffic_spikes,
            Workload::LargeMirror => Self::operator_adds_large_mirror,
            Workload::PatientSpammer => Self::spammer_floods_slowly,
            Workload::FloodIntoFreeSpace => Self::flood_fills_free_space,
            Workload::ThreeFloods => Self::spammer_floods_three_times,
            Workload::KeptFlood => Self::upstream_keeps_flood,
            Workload::Outage => Self::mirror_catches_up_after_outage,
            Workload::Growth => Self::traffic_grows,
            Workload::OversizedSync => Self::operator_syncs_too_much,
            Workload::WiderRange => Self::operator_widens_range,
            Workload::BusyUpstream => Self::upstream_has_busy_days,
            Workload::ImportAndKill => Self::relay_is_killed_after_import,
            Workload::ImportOnOtherNode => Self::other_node_imports,
            Workload::ReturningSpammers => Self::spammers_return,
        };
        let mut episodes: Vec<fn(&mut Self)> =
            vec![Self::operator_sets_up, Self::regular_users_arrive];
        if self.rng.random_ratio(1, 4) {
            episodes.push(Self::operator_misconfigures);
        }
        episodes.extend([story, Self::check_service_and_recover]);
        episodes.extend(incidents::ALL.sample(&mut self.rng, INCIDENTS_PER_RUN));
        episodes.extend([Self::check_deletion_holds, Self::check_service, Self::check_privacy]);
        episodes.extend(access::CHECKS);
        for (nth, episode) in (1..).zip(episodes) {
            // RNG use can depend on timing. Reseed for each episode to keep it reproducible.
            self.rng = TestRng::seed_from_u64(self.seed);
            self.rng.set_stream(nth);
            episode(self);
            self.assert_no_violations();
        }
        self.site.stop();
    }

    /// New users must wait while the write budget is low, so let it refill before the incidents.
    fn check_service_and_recover(&mut self) {
        self.check_service();
        let left = self.site.endpoint.find_metric("zeolite_write_budget_bytes");
        if left.is_some_and(|bytes| bytes < self.site.bytes_max / 4) {
            self.skip(60 * DAY);
        }
    }

    fn log_step(&mut self, step: impl Display) {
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

impl Drop for Scenario {
    #[allow(clippy::print_stderr, reason = "the steps hold the measurements")]
    fn drop(&mut self) {
        if thread::panicking() {
            let log = self.site.process.as_ref().map(|process| ("relay", process.log()));
            report_failure(self.seed, &self.trace, log);
        } else if std::env::var_os("LIFE_TRACE").is_some() {
            eprintln!("the life of seed {} has passed:\n{}", self.seed, self.trace.join("\n"));
        }
    }
}
