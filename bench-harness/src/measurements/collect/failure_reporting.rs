//! Checks the collector's exit codes and its list of unreadable follows, using simulated relays
//! that are dead, paid, unresponsive, no longer listed or strict about filters.

use std::collections::BTreeSet;
use std::thread;

use anyhow::Context;
use serde_json::Value;
use zeolite_loadgen::world::{
    Behaviour, INDEXER, Meter, Port, Profile, PubKey, SimulatedRelay, World,
};

use super::EVENTS_PER_AUTHOR;
use super::collector::{Collector, CollectorRun};
use super::upstream_traffic::completeness_row;
use crate::data::results::number;
use crate::data::table::{Row, format_count};
use crate::testbed::bench::Bench;

const FOLLOWS_MAX: usize = 300;
const FOLLOWS_PER_RELAY: usize = 3;
const FORMER_RELAY_NOTES: usize = 700;

/// Target for how soon a run exits after its last stored event.
const IDLE_SECONDS_MAX: f64 = 20.0;

/// Target for a run with nothing to store, which waits 30 s for a failing relay of the named person.
const SECOND_RUN_SECONDS_MAX: f64 = 35.0;

const RELAY_WITHOUT_NIP77: Behaviour =
    Behaviour::Relay { has_nip77: false, is_slow: false, is_limited: false };

type RelaySpec = (Behaviour, Profile);

/// Relay behaviours, assigned cyclically in order of popularity. Nine of the 20 are unreadable.
const RELAY_SPECS: [RelaySpec; 20] = [
    (Behaviour::GOOD, Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::Paid),
    (Behaviour::GOOD, Profile::StrfryValidating),
    (Behaviour::Closed, Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::NeedsKinds),
    (RELAY_WITHOUT_NIP77, Profile::Mute),
    (RELAY_WITHOUT_NIP77, Profile::NeedsAuthors),
    (Behaviour::HttpError("502 Bad Gateway"), Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::Open),
    (Behaviour::Silent, Profile::Open),
    (Behaviour::GOOD, Profile::Open),
    (Behaviour::Closed, Profile::Open),
    (Behaviour::Relay { has_nip77: false, is_slow: true, is_limited: false }, Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::Paid),
    (Behaviour::GOOD, Profile::Open),
    (Behaviour::Closed, Profile::Open),
    (Behaviour::Relay { has_nip77: true, is_slow: false, is_limited: true }, Profile::Open),
    (Behaviour::HttpError("404 Not Found"), Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::Open),
    (RELAY_WITHOUT_NIP77, Profile::Open),
];

/// A network of simulated relays, which run until this is dropped.
struct SimulatedNetwork {
    world: World,
    /// Each relay's behaviour, by its index in `world`.
    specs: Vec<RelaySpec>,
    _meter: Meter,
    _ports: Vec<Port>,
}

/// Runs the checks. `events` is the main benchmark's corpus size, and caps the size used here.
pub(super) fn run(bench: &Bench<'_>, events: usize) -> anyhow::Result<Vec<Row>> {
    let network = SimulatedNetwork::new(FOLLOWS_MAX.min(events / EVENTS_PER_AUTHOR / 2))?;
    let world = &network.world;
    let among = format!("{} follows on {} mixed relays", world.follows(), network.specs.len() - 2);
    eprintln!("Collecting {among}");
    let collector = Collector::new(bench, world)?;
    let first = collector.run_once()?;
    let judgement = world.judge(&collector.stored()?, &network.relays(Profile::serves_all));
    let second = collector.run_once()?;
    let unread = world.unread_follows(&network.relays(Profile::serves_authors));
    let idle = first.seconds - first.last_stored_seconds;
    Ok(vec![
        completeness_row(&format!("{among}: reachable events found"), &judgement)
            .with_page_value(
                "mixed relays: events that can be reached",
                format_count(judgement.reachable),
            )
            .with_page_value(
                "mixed relays: of these, missing",
                format_count(judgement.missing.len()),
            ),
        check_unread_follows(&unread, [&first, &second])?,
        network.check_exit_codes(bench, &unread, [&first, &second])?,
        Row::new("time of the first run", format!("{:.1} s", first.seconds)).hidden_from_page(),
        Row::new("time from the last stored event to the end", format!("{idle:.1} s"))
            .with_target(format!("at most {IDLE_SECONDS_MAX} s"), idle <= IDLE_SECONDS_MAX)
            .with_page_value(
                "mixed relays: seconds from the last event to the end",
                number(idle, 1),
            ),
        Row::new("time of a second run", format!("{:.1} s", second.seconds))
            .with_target(
                format!("at most {SECOND_RUN_SECONDS_MAX} s"),
                second.seconds <= SECOND_RUN_SECONDS_MAX,
            )
            .with_page_value("mixed relays: second run, seconds", number(second.seconds, 1)),
    ])
}

impl SimulatedNetwork {
    fn new(follows: usize) -> anyhow::Result<Self> {
        let listed = (follows / FOLLOWS_PER_RELAY).max(RELAY_SPECS.len());
        let mut ports = Port::reserve(listed + 2)?;
        let former_port = ports.pop().context("no ports were reserved")?;
        let events = 2 * follows * EVENTS_PER_AUTHOR;
        let mut world = World::new(events, follows, ports.iter().map(Port::url).collect());
        world.add_former_relay(former_port.url(), FORMER_RELAY_NOTES);
        ports.push(former_port);

        let mut specs = vec![(Behaviour::GOOD, Profile::Open)];
        specs.extend(RELAY_SPECS.iter().cycle().take(listed));
        specs.push((RELAY_WITHOUT_NIP77, Profile::Open));
        // Ensure that one of the follower's randomly assigned relays works.
        specs[world.write_relays(world.follower())[0]] = RELAY_SPECS[0];
        let meter = Meter::new()?;
        for (number, (&(behaviour, profile), port)) in specs.iter().zip(&ports).enumerate() {
            let held = world.events_of(number);
            SimulatedRelay::start_as(&meter, number, port, behaviour, profile, held)?;
        }
        Ok(Self { world, specs, _meter: meter, _ports: ports })
    }

    fn relays(&self, serves: fn(Profile) -> bool) -> Vec<usize> {
        let is_match =
            |number: &usize| self.specs[*number].0.is_alive() && serves(self.specs[*number].1);
        (0..self.specs.len()).filter(is_match).collect()
    }

    /// Checks the exit codes of `runs`, and of extra runs with readable and unreadable relays.
    fn check_exit_codes(
        &self,
        bench: &Bench<'_>,
        unread: &BTreeSet<PubKey>,
        runs: [&CollectorRun; 2],
    ) -> anyhow::Result<Row> {
        let world = &self.world;
        let readable = self.relays(Profile::serves_authors);
        // Avoid unresponsive relays, which would only make us wait for timeouts.
        let is_quick = |relay: &usize| {
            self.specs[*relay] != (RELAY_WITHOUT_NIP77, Profile::Mute)
                && self.specs[*relay].0 != Behaviour::Silent
        };
        let has_bad_relay = |person: &PubKey| {
            let relays = world.write_relays(*person);
            relays.iter().all(is_quick) && relays.iter().any(|relay| !readable.contains(relay))
        };
        let (lost, saved): (Vec<PubKey>, Vec<PubKey>) =
            world.followed_keys().filter(has_bad_relay).partition(|person| unread.contains(person));
        let saved = *saved.first().context("nobody has both a good and a bad relay")?;
        let lost = *lost.first().context("nobody has only bad relays")?;
        let relay_of = |profile: Profile, is_alive: bool| {
            let number = self
                .specs
                .iter()
                .position(|spec| spec.1 == profile && spec.0.is_alive() == is_alive);
            number.context("no relay has this profile")
        };
        let cases = [
            (saved, INDEXER, true),
            (saved, relay_of(Profile::NeedsKinds, true)?, true),
            (saved, relay_of(Profile::Paid, true)?, false),
            (saved, relay_of(Profile::Open, false)?, false),
            (lost, INDEXER, false),
        ];
        let mut right = runs.iter().filter(|run| run.is_success).count();
        // Run the cases concurrently: they are not timed, and mostly wait for dead relays.
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for (person, named, is_success) in cases {
                let collector =
                    Collector::for_person(bench, world, person)?.with_flag("--inboxes", "none");
                let collector = collector.with_flag("--from", world.url(named));
                threads.push((scope.spawn(move || collector.run_once()), is_success));
            }
            for (thread, is_success) in threads {
                let run = thread.join().expect("collecting does not panic")?;
                right += usize::from(run.is_success == is_success);
            }
            anyhow::Ok(())
        })?;
        let all = runs.len() + cases.len();
        let failing = cases.iter().filter(|(.., is_success)| !is_success).count();
        let result = format!("{right} of {all}, of which {failing} must fail");
        Ok(Row::new("right exit codes", result)
            .with_requirement("all", right == all)
            .hidden_from_page())
    }
}

fn check_unread_follows(
    expected: &BTreeSet<PubKey>,
    runs: [&CollectorRun; 2],
) -> anyhow::Result<Row> {
    let mut omitted = BTreeSet::new();
    let mut false_positives = BTreeSet::new();
    for run in runs {
        let listed = run.summary["unread_follows"].as_array().context("no `unread_follows`")?;
        let key = |follow: &Value| PubKey::from_hex(follow["pubkey"].as_str()?).ok();
        let listed: BTreeSet<PubKey> =
            listed.iter().map(key).collect::<Option<_>>().context("no key")?;
        omitted.extend(expected - &listed);
        false_positives.extend(&listed - expected);
    }
    let result = format!(
        "{} of {}, and {} wrongly",
        format_count(expected.len() - omitted.len()),
        format_count(expected.len()),
        format_count(false_positives.len())
    );
    let is_right = !expected.is_empty() && omitted.is_empty() && false_positives.is_empty();
    Ok(Row::new("unread follows that both runs list", result)
        .with_requirement("all, and none wrongly", is_right)
        .with_page_value("mixed relays: follows who cannot be read", format_count(expected.len()))
        .with_page_value("mixed relays: of these, not reported", format_count(omitted.len())))
}
