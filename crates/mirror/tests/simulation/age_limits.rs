//! Uploads of events that the relay rejects as too old or too new.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Cause, Direction, End, Machine, Settings, Side};
use zeolite_proto::{Event, Filter};
use zeolite_testkit::{TestRng, for_seeds};

use crate::simulator::{START_TIME, Simulator};
use crate::support::{HOUR, history, ids, mirror, note, once};
use crate::upstream::{EventRate, Profile};
use crate::upstream_behaviour::Behaviour;

const SECOND: Duration = Duration::from_secs(1);

/// The seconds between two events of an archive.
const STEP_S: u64 = 100_000;

/// A strfry that accepts this many of an archive's newest events.
fn accepting(events: u64) -> Behaviour {
    Behaviour { age_max_s: events * STEP_S - STEP_S / 2, ..Profile::Strfry111.behaviour() }
}

fn upload<'r>(
    once: bool,
    behaviour: Behaviour,
    events: &[Event],
    rng: &'r mut TestRng,
) -> Simulator<'r> {
    let settings = Settings { dir: Direction::Up, once, ..Settings::default() };
    let mut simulator = mirror(settings, behaviour, &[], rng);
    events.iter().for_each(|event| _ = simulator.local.store.publish(event));
    simulator
}

#[test]
fn newest_first_upload_reaches_full_speed_before_the_old_events() {
    for (accepted, too_old, round_trips_max) in [(2_000, 0, 30), (500, 1_500, 50), (50, 1_500, 240)]
    {
        let events = history(accepted + too_old, STEP_S, &[1, 1, 6, 7]);
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = upload(true, accepting(accepted), &events, rng);
        simulator.latency = SECOND;
        assert_eq!((simulator.end(), simulator.counts().accepted), (End::Converged, accepted));
        assert_eq!(simulator.counts().refused, too_old);
        assert!(simulator.now().as_secs() <= round_trips_max, "{accepted}: {:?}", simulator.now());
    }
}

/// `import --to` queues a file's events like this, in the file's order.
#[test]
fn oldest_first_burst_reaches_full_speed_before_the_old_events() {
    let rng = &mut TestRng::seed_from_u64(1);
    let settings = Settings { dir: Direction::Up, live_only: true, ..Settings::default() };
    let mut simulator = mirror(settings, accepting(500), &[], rng);
    simulator.latency = SECOND;
    for (at, event) in (0..).zip(history(2_000, STEP_S, &[1]).into_iter().rev()) {
        simulator.publish_local_at(10 * SECOND + at * SECOND / 2_000, event);
    }
    simulator.run(60 * SECOND);
    assert_eq!((simulator.counts().accepted, simulator.counts().refused), (500, 1_500));
}

#[test]
fn backlog_is_uploaded_newest_first() {
    let events = history(200, 10, &[1]);
    for_seeds(6, |rng| {
        let mut behaviour =
            if rng.random() { Behaviour::default() } else { Behaviour::without_negentropy() };
        behaviour.event_rate = Some(EventRate::HAVEN);
        let mut simulator = upload(true, behaviour.clone(), &events, rng);
        simulator.run(HOUR / 2);
        assert_eq!(ids(&simulator.upstream.store.query(&Filter::new())), ids(&events[..100]));

        let mut pair = Simulator::between_relays(once(), [Behaviour::default(), behaviour], rng);
        events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
        pair.run(HOUR / 2);
        let stored = pair.into.expect("a relay").store.query(&Filter::new());
        // The first few events leave before the others have been downloaded.
        assert!(ids(&stored).intersection(&ids(&events[..100])).count() > 90);
    });
}

#[test]
fn live_event_goes_ahead_of_a_backlog() {
    let events = history(400, 10, &[1]);
    let rate = EventRate::Bucket { burst: 5, refill: 5, period: SECOND };
    let behaviour = Behaviour { event_rate: Some(rate), ..Behaviour::default() };
    for_seeds(4, |rng| {
        let new = note(START_TIME + 10, 1);
        let mut simulator = upload(false, behaviour.clone(), &events, rng);
        simulator.publish_local_at(10 * SECOND, new.clone());
        simulator.run(14 * SECOND);
        assert!(simulator.upstream.store.get(&new.id()).is_some());

        let relays = [Behaviour::default(), behaviour.clone()];
        let mut pair = Simulator::between_relays(Settings::default(), relays, rng);
        events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
        pair.publish_at(Side::From, 10 * SECOND, new.clone());
        pair.run(14 * SECOND);
        assert!(pair.into.expect("a relay").store.get(&new.id()).is_some());
    });
}

#[test]
fn relaxed_age_limit_is_noticed_in_the_next_catch_up() {
    let events = history(600, STEP_S, &[1, 7]);
    for_seeds(10, |rng| {
        let (once, accepted) = (rng.random(), rng.random_range(1..400));
        let mut simulator = upload(once, accepting(accepted), &events, rng);
        simulator.run(HOUR / 2);
        let relaxed = accepted + simulator.rng.random_range(1..200);
        simulator.upstream.behaviour = accepting(relaxed);
        if once {
            simulator.restart(simulator.machine.settings().clone(), SECOND);
        }
        simulator.run(HOUR * 3 / 2);
        assert_eq!(simulator.upstream.store.query(&Filter::new()).len() as u64, relaxed);
    });
}

/// A random kind of upload to a relay that rejects all of `events`.
fn rejected_upload<'r>(events: &[Event], rng: &'r mut TestRng) -> Simulator<'r> {
    let base = if rng.random() { Behaviour::default() } else { Behaviour::without_negentropy() };
    let behaviour = Behaviour { refused: ids(events), ..base };
    let (once, is_into) = (rng.random(), rng.random::<bool>());
    if !is_into {
        return upload(once, behaviour, events, rng);
    }
    let settings = Settings { once, ..Settings::default() };
    let mut pair = Simulator::between_relays(settings, [Behaviour::default(), behaviour], rng);
    pair.make_machine = Machine::between_relays;
    events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
    pair
}

/// The sample of rejected events cannot show this, since it prefers the newer rejections.
#[test]
fn event_from_the_future_is_uploaded_once_its_time_has_come() {
    let early = note(START_TIME + 3 * 3_600, 1);
    let mut events = history(300, 1, &[1]);
    events.push(early.clone());
    for_seeds(16, |rng| {
        let mut simulator = rejected_upload(&events, rng);
        simulator.run(3 * HOUR - SECOND);
        let relay = simulator.into.as_mut().unwrap_or(&mut simulator.upstream);
        relay.behaviour.refused.remove(&early.id());
        if simulator.machine.settings().once {
            simulator.restart(simulator.machine.settings().clone(), 3 * HOUR);
        }
        simulator.run(5 * HOUR);
        let relay = simulator.into.as_ref().unwrap_or(&simulator.upstream);
        assert_eq!(relay.store.query(&Filter::new()).len(), 1);
    });
}

#[test]
fn event_from_the_future_is_counted_once_and_only_until_it_is_accepted() {
    let early = note(START_TIME + 24 * 3_600, 1);
    let events = [early.clone(), note(START_TIME, 1), note(START_TIME, 2)];
    for_seeds(16, |rng| {
        let mut simulator = rejected_upload(&events, rng);
        let rerun = |simulator: &mut Simulator<'_>, rejected: u64| {
            if simulator.machine.settings().once {
                simulator.restart(simulator.machine.settings().clone(), SECOND);
            }
            simulator.run(simulator.now() + 3 * HOUR / 2);
            let findings = &simulator.machine.progress().findings;
            let finding = findings.iter().find(|it| it.cause == Cause::RefusedThere);
            assert_eq!(finding.map(|it| it.count), Some(rejected), "{findings:?}");
        };
        (0..3).for_each(|_| rerun(&mut simulator, 3));
        let relay = simulator.into.as_mut().unwrap_or(&mut simulator.upstream);
        relay.behaviour.refused.remove(&early.id());
        rerun(&mut simulator, 2);
    });
}

/// The rejected events of the other kind are newer, and stay rejected.
#[test]
fn rule_that_is_lifted_for_one_kind_is_noticed() {
    let (reactions, old_notes) = (history(300, 10, &[7]), history(300, STEP_S, &[1]));
    let events = [&reactions[..], &old_notes[1..]].concat();
    for_seeds(4, |rng| {
        let behaviour = Behaviour { refused: ids(&events), ..Behaviour::default() };
        let mut simulator = upload(false, behaviour, &events, rng);
        simulator.run(HOUR / 2);
        simulator.upstream.behaviour.refused = ids(&reactions);
        simulator.run(HOUR * 20);
        assert_eq!(ids(&simulator.upstream.store.query(&Filter::new())), ids(&old_notes[1..]));
    });
}

/// Each rejection costs a connection at such a relay.
#[test]
fn age_rejection_without_an_id_settles_the_older_events_except_in_a_full_run() {
    let events = history(30, STEP_S, &[1]);
    for (full, connections) in [(false, 2..=4), (true, 20..=40)] {
        let rng = &mut TestRng::seed_from_u64(1);
        let age_max_s = accepting(10).age_max_s;
        let behaviour = Behaviour { rejects_without_id: true, age_max_s, ..Behaviour::default() };
        let settings = Settings { dir: Direction::Up, full, ..once() };
        let mut simulator = mirror(settings, behaviour, &[], rng);
        events.iter().for_each(|event| _ = simulator.local.store.publish(event));
        assert_eq!(simulator.end(), End::Converged);
        let counts = simulator.counts();
        assert_eq!((counts.accepted, counts.refused), (10, 20));
        assert!(connections.contains(&counts.connections), "{counts:?}");
    }
}
