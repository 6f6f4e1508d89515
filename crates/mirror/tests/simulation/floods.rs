//! An upstream keeps a flood that the store's write budget has kept out.

use std::sync::Arc;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use zeolite_mirror::{Cause, Direction, Machine, Mode, Settings};
use zeolite_policy::{Retention, RetentionRule};
use zeolite_proto::{Event, Timestamp};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use crate::self_healing::run_on;
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{HOUR, history, ids, mirror, note, once};
use crate::upstream_behaviour::Behaviour;

const DAY_S: u64 = 86_400;

/// How long an upstream keeps a flood: 15 weeks.
pub(crate) const FLOOD_DAYS: u32 = 105;

/// Notes whose dates are spread over the `period_s` before the simulation starts.
pub(crate) fn flood(count: u64, period_s: u64) -> Vec<Event> {
    let mut factory = Factory::unsigned(66);
    let spam = |at| parse(&factory.note(0, START_TIME - 1 - at * period_s / count, "spam"));
    (0..count).map(spam).collect()
}

pub(crate) fn stored_of(events: &[Event], store: &Store) -> usize {
    events.iter().filter(|event| store.get(&event.id()).is_some()).count()
}

pub(crate) fn size_limit(bytes: u64) -> Arc<Retention> {
    Arc::new(Retention { bytes_max: Some(bytes), ..Retention::default() })
}

/// A mirror whose first run has rejected the flood.
fn flooded<'r>(settings: Settings, flood: &[Event], rng: &'r mut TestRng) -> Simulator<'r> {
    let events = [&history(50, DAY_S, &[1]), flood].concat();
    let mut simulator = mirror(settings, Behaviour::default(), &events, rng);
    simulator.local.store.retention = size_limit(1);
    simulator.local.store.over_budget = ids(flood);
    run_on(0, &mut simulator);
    assert_eq!(simulator.stored(), 50);
    simulator
}

#[test]
fn flood_is_downloaded_once_and_other_events_of_its_dates_still_arrive() {
    let flood = flood(1_000, DAY_S);
    for_seeds(4, |rng| {
        let dir = *[Direction::Down, Direction::Both].choose(rng).expect("two");
        let settings = Settings { dir, once: rng.random(), audit_s: DAY_S, ..Settings::default() };
        let mut simulator = flooded(settings, &flood, rng);
        let late = note(flood[500].created_at().0, 1);
        simulator.upstream.store.publish(&late);
        for day in 1..=FLOOD_DAYS {
            simulator.upstream.served = 0;
            run_on(day, &mut simulator);
            assert!(simulator.upstream.served < 200, "day {day}: {}", simulator.upstream.served);
        }
        assert_eq!(simulator.stored(), 51);
        let findings = &simulator.machine.progress().findings;
        let finding = findings.iter().find(|it| it.cause == Cause::RefusedHere);
        assert_eq!(finding.map(|it| it.count), Some(1_000), "{findings:?}");
    });
}

#[test]
fn backfill_brings_what_was_left_out_only_once_the_size_limit_is_raised() {
    let flood = flood(300, 30 * DAY_S);
    for (mode, raised) in
        [(Mode::Auto, size_limit(9)), (Mode::Req, size_limit(9)), (Mode::Auto, Arc::default())]
    {
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = flooded(Settings { mode, ..once() }, &flood, rng);
        let store = &mut simulator.local.store;
        let rule = RetentionRule { age_s_max: Some(20 * DAY_S), ..RetentionRule::default() };
        Arc::make_mut(&mut store.retention).rules.push(rule);
        store.watermark = Some(Timestamp(START_TIME - 10 * DAY_S));
        run_on(1, &mut simulator);
        assert!(simulator.stored() < 12);

        (simulator.local.store.retention, simulator.local.store.watermark) = (size_limit(1), None);
        (2..12).for_each(|day| run_on(day, &mut simulator));
        assert_eq!(simulator.stored(), 50, "{mode:?}");

        simulator.local.store.retention = raised;
        run_on(12, &mut simulator);
        assert_eq!(simulator.stored(), 350, "{mode:?}");
    }
}

#[test]
fn full_run_offers_the_flood_again() {
    let (flood, rng) = (flood(300, DAY_S), &mut TestRng::seed_from_u64(1));
    let mut simulator = flooded(once(), &flood, rng);
    simulator.restart(Settings { full: true, ..once() }, HOUR);
    simulator.end();
    assert_eq!(simulator.stored(), 350);
}

/// This is the state after more rejected events than the list of ids holds.
#[test]
fn closed_dates_are_not_downloaded_but_still_uploaded() {
    let flood = flood(1_000, DAY_S / 2);
    for (dir, mode) in
        [(Direction::Down, Mode::Auto), (Direction::Both, Mode::Auto), (Direction::Both, Mode::Req)]
    {
        let rng = &mut TestRng::seed_from_u64(1);
        let settings = Settings { dir, mode, ..once() };
        let mut simulator = flooded(settings.clone(), &flood, rng);
        let mut record = serde_json::to_value(simulator.machine.record()).expect("JSON");
        record["ids"]["over_budget"][0] = "".into();
        record["ids"]["flood_dates"]["closed"] =
            json!([{"since": START_TIME - DAY_S / 2, "until": START_TIME - 1}]);
        simulator.restart(settings.clone(), HOUR);
        simulator.machine = Machine::new(settings, 0);
        simulator.machine.resume(serde_json::from_value(record).expect("a record"));

        let (ours, theirs) = (note(START_TIME - 1_000, 1), note(START_TIME - 5 * DAY_S, 2));
        simulator.local.store.publish(&ours);
        simulator.upstream.store.publish(&theirs);
        for day in 1..=30 {
            run_on(day, &mut simulator);
            let served = simulator.upstream.served;
            assert!(mode == Mode::Req || served < 200, "{dir:?}, day {day}: {served}");
        }
        assert_eq!(simulator.stored(), 52, "{dir:?} {mode:?}");
        assert_eq!(stored_of(&[ours], &simulator.upstream.store), usize::from(dir.is_up()));
    }
}
