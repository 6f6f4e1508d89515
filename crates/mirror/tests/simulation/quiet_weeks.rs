//! Over weeks without changes, a mirror transfers little, however much history is too old for one side.

use std::sync::Arc;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_mirror::{Direction, Machine, Mode, Settings};
use zeolite_policy::{Retention, RetentionRule};
use zeolite_proto::{Event, Filter, Timestamp};
use zeolite_testkit::{TestRng, for_seeds, for_seeds_including};

use crate::simulator::{START_TIME, Simulator};
use crate::store::Store;
use crate::support::{HOUR, history, ids};
use crate::upstream::Profile;
use crate::upstream_behaviour::Behaviour;

const DAY_S: u64 = 86_400;

/// The days between two runs. Every other run finds the sync state expired.
const PAUSE_DAYS: u32 = 4;
const RUNS: u32 = 6;

/// The history has an event for each day, and this many of the newest are kept at most.
const EVENTS: u64 = 900;
const KEPT_DAYS_MAX: u64 = 60;

/// The most that one run's samples may transfer. They do not grow with the history.
const DOWNLOADS_MAX: usize = 200;
const UPLOADS_MAX: u64 = 16;

const UPSTREAMS: [Profile; 3] = [Profile::Strfry111, Profile::Zeolite, Profile::NostrRsRelay];

/// Gives a store a retention rule, a watermark as from a size limit, or both.
fn limit_history(store: &mut Store, events: &[Event], rng: &mut TestRng) {
    let mut age_s = || rng.random_range(1..KEPT_DAYS_MAX) * DAY_S;
    let (of_reactions, of_all, evicted) = (age_s(), age_s(), age_s());
    let reactions = || vec!["7".parse().expect("a kind")];
    let authors = [events[0].pubkey()].into();
    let mut rules = vec![
        RetentionRule { kinds: reactions(), authors, ..RetentionRule::default() },
        RetentionRule {
            kinds: reactions(),
            age_s_max: Some(of_reactions),
            ..RetentionRule::default()
        },
    ];
    rules.retain(|_| rng.random());
    if rng.random() {
        rules.push(RetentionRule { age_s_max: Some(of_all), ..RetentionRule::default() });
    } else {
        store.watermark = Some(Timestamp(START_TIME - evicted));
    }
    store.retention = Arc::new(Retention { rules, ..Retention::default() });
    store.now = START_TIME;
}

fn random_settings(dir: Direction, rng: &mut TestRng) -> Settings {
    let dir = if rng.random() { dir } else { Direction::Both };
    let mode = if rng.random_ratio(1, 4) { Mode::Req } else { Mode::Auto };
    Settings { dir, mode, once: rng.random(), audit_s: DAY_S, ..Settings::default() }
}

fn archive() -> Vec<Event> {
    history(EVENTS, DAY_S, &[1, 7, 1, 4_321, 1])
}

/// Runs the mirror for an hour, with the stores' clocks at the simulated time.
fn run_for_an_hour(simulator: &mut Simulator<'_>) {
    let (now, local) = (START_TIME + simulator.now().as_secs(), &mut simulator.local.store);
    if simulator.into.is_none() {
        simulator.machine.set_horizon(local.horizon());
    }
    let relays = [&mut simulator.upstream].into_iter().chain(&mut simulator.into);
    relays.map(|relay| &mut relay.store).chain([local]).for_each(|store| store.expire_at(now));
    simulator.run(simulator.now() + HOUR);
}

/// Lets the days pass, and returns how many events the next run downloads and sends to a relay.
fn next_run(simulator: &mut Simulator<'_>) -> (usize, u64) {
    simulator.restart(simulator.machine.settings().clone(), HOUR * 24 * PAUSE_DAYS);
    run_for_an_hour(simulator);
    let sent_into = simulator.into.as_ref().map_or(0, |_| simulator.counts().received);
    (simulator.upstream.served, simulator.counts().sent + sent_into)
}

#[track_caller]
fn assert_quiet_weeks(simulator: &mut Simulator<'_>) {
    for run in 0..RUNS {
        let (downloads, uploads) = next_run(simulator);
        assert!(
            downloads <= DOWNLOADS_MAX && uploads <= UPLOADS_MAX,
            "run {run}: {downloads}, {uploads}"
        );
    }
}

#[test]
fn store_with_less_history_downloads_little_until_its_limit_is_lifted() {
    let events = archive();
    for_seeds(12, |rng| {
        let behaviour = UPSTREAMS.choose(rng).unwrap().behaviour();
        let mut simulator = Simulator::new(random_settings(Direction::Down, rng), behaviour, rng);
        events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        limit_history(&mut simulator.local.store, &events, simulator.rng);
        for _ in 0..simulator.rng.random_range(0..3) {
            // A kill during the initial sync must not leave a gap.
            simulator.machine.set_horizon(simulator.local.store.horizon());
            let until = simulator.now() + HOUR / simulator.rng.random_range(2_000..100_000);
            simulator.run(until);
            simulator.restart(simulator.machine.settings().clone(), HOUR / 3_600);
        }
        run_for_an_hour(&mut simulator);
        assert_eq!(simulator.missing_counts(&Filter::new()).0, 0);
        // Only the reactions, a fifth of the history, can have a shorter retention than the cut.
        assert!(simulator.counts().blocked <= 1 + KEPT_DAYS_MAX / 5, "{:?}", simulator.counts());
        assert_quiet_weeks(&mut simulator);

        simulator.restart(simulator.machine.settings().clone(), HOUR);
        simulator.machine.set_horizon(simulator.local.store.horizon());
        (simulator.local.store.retention, simulator.local.store.watermark) = Default::default();
        run_for_an_hour(&mut simulator);
        assert_eq!(ids(&simulator.local.store.query(&Filter::new())), ids(&events));
    });
}

/// An import bypasses the watermark, and eviction may spare old events.
#[test]
fn two_way_mirror_uploads_events_that_its_store_holds_but_would_not_accept() {
    let events = archive();
    for_seeds(12, |rng| {
        let behaviour = UPSTREAMS.choose(rng).unwrap().behaviour();
        let mut simulator = Simulator::new(random_settings(Direction::Both, rng), behaviour, rng);
        let (theirs, ours): (Vec<_>, Vec<_>) =
            events.iter().partition(|_| simulator.rng.random_ratio(9, 10));
        theirs.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        for imported in ours.chunks(ours.len().div_ceil(2)) {
            let store = &mut simulator.local.store;
            store.watermark = None;
            imported.iter().for_each(|event| _ = store.publish(event));
            (store.now, store.watermark) = (START_TIME, Some(Timestamp(START_TIME - 9 * DAY_S)));
            simulator.machine.set_horizon(store.horizon());
            simulator.run(simulator.now() + HOUR);
            let upstream = &simulator.upstream;
            assert!(imported.iter().all(|event| upstream.store.get(&event.id()).is_some()));
            assert!(upstream.served <= DOWNLOADS_MAX, "{}", upstream.served);
            simulator.restart(simulator.machine.settings().clone(), HOUR * 24 * PAUSE_DAYS);
        }
    });
}

#[test]
fn relay_with_less_history_is_sent_little_until_its_limit_is_lifted() {
    let events = archive();
    let regressions = [
        44_848_956,
        264_814_301,
        465_234_143,
        799_016_856,
        817_008_721,
        918_818_409,
        1_052_123_242,
        1_074_148_434,
        1_627_302_298,
        1_786_900_584,
        2_199_019_620,
        2_209_799_739,
        2_594_238_312,
        2_657_527_663,
        2_909_392_684,
        2_922_350_019,
        3_413_672_347,
        3_546_654_692,
        3_640_350_426,
        3_653_327_838,
        4_018_973_301,
    ];
    for_seeds_including(&regressions, 12, |rng| {
        let has_age_limit = rng.random();
        let age_max_s =
            if has_age_limit { rng.random_range(1..KEPT_DAYS_MAX) * DAY_S } else { u64::MAX };
        let profile = if has_age_limit { Profile::Strfry111 } else { Profile::Zeolite };
        let behaviour = Behaviour { age_max_s, ..profile.behaviour() };
        let mut simulator = if rng.random() {
            let mut simulator = Simulator::new(random_settings(Direction::Up, rng), behaviour, rng);
            events.iter().for_each(|event| _ = simulator.local.store.publish(event));
            simulator
        } else {
            let settings = Settings { audit_s: DAY_S, ..Settings::default() };
            let mut pair =
                Simulator::between_relays(settings, [Behaviour::default(), behaviour], rng);
            pair.make_machine = Machine::between_relays;
            events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
            pair
        };
        if !has_age_limit {
            let relay = simulator.into.as_mut().unwrap_or(&mut simulator.upstream);
            limit_history(&mut relay.store, &events, simulator.rng);
        }
        run_for_an_hour(&mut simulator);
        if simulator.into.is_none() && simulator.counts().pages > 0 {
            // An empty relay's pages do not count as read, so the next run reads them for the first time.
            let (_, uploads) = next_run(&mut simulator);
            assert!(uploads <= UPLOADS_MAX, "{uploads}");
        }
        assert_quiet_weeks(&mut simulator);

        let relay = simulator.into.as_mut().unwrap_or(&mut simulator.upstream);
        (relay.store.retention, relay.store.watermark) = Default::default();
        relay.behaviour.age_max_s = u64::MAX;
        next_run(&mut simulator);
        let relay = simulator.into.as_ref().unwrap_or(&simulator.upstream);
        assert_eq!(relay.store.query(&Filter::new()).len(), events.len());
    });
}
