//! An upstream that starts to answer every request with only an `EOSE` has not reached the end of
//! its history.

use rand::SeedableRng;
use zeolite_mirror::{Cause, End};
use zeolite_proto::Filter;
use zeolite_testkit::TestRng;

use crate::simulator::START_TIME;
use crate::support::{HOUR, history, mirror, note, once};
use crate::upstream_behaviour::Behaviour;

fn paginated(results_max: u64) -> Behaviour {
    Behaviour { results_max, ..Behaviour::without_negentropy() }
}

/// The longest history is read by several pagers at once.
#[test]
fn no_run_converges_until_the_upstream_answers_again() {
    for (count, results_max, step) in [(40, 20, 10), (300, 100, 10), (900, 20, 40_000)] {
        let events = history(count, step, &[1]);
        for first in 1..24 {
            let behaviour =
                Behaviour { bare_requests: first..usize::MAX, ..paginated(results_max) };
            let rng = &mut TestRng::seed_from_u64(1);
            let mut simulator = mirror(once(), behaviour, &events, rng);
            for run in 0..2 {
                let is_success = simulator.end().is_success();
                let stored = simulator.stored();
                let is_honest = !is_success || [0, events.len()].contains(&stored);
                assert!(is_honest, "{count}, bare from {first}, run {run}: {stored} stored");
                simulator.restart(once(), HOUR);
            }
            simulator.upstream.behaviour.bare_requests = 0..0;
            let ended = (simulator.end(), simulator.stored());
            assert_eq!(ended, (End::Converged, events.len()), "{count}, bare from {first}");
        }
    }
}

#[test]
fn run_fails_or_is_complete_if_the_upstream_recovers_meanwhile() {
    let events = history(100, 10, &[1]);
    for (first, length) in (3..10).flat_map(|first| (1..10).map(move |length| (first, length))) {
        let behaviour = Behaviour { bare_requests: first..first + length, ..paginated(20) };
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(once(), behaviour, &events, rng);
        assert!(!simulator.end().is_success() || simulator.stored() == 100, "{first}+{length}");
    }
}

#[test]
fn events_that_are_listed_and_then_not_served_fail_the_run() {
    let events = history(900, 10, &[1]);
    let behaviour =
        Behaviour { bare_requests: 5..usize::MAX, results_max: 100, ..Behaviour::default() };
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), behaviour, &events, rng);
    for _ in 0..2 {
        let end = simulator.end();
        assert!((1..900).contains(&simulator.stored()) && !end.is_success(), "{end}");
        simulator.restart(once(), HOUR);
    }
    simulator.upstream.behaviour.bare_requests = 0..0;
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 900));
    simulator.restart(once(), HOUR);
    assert_eq!((simulator.end(), simulator.counts().pages), (End::Converged, 0));
}

#[test]
fn repeat_that_gets_no_event_says_so_and_leaves_the_time_since_the_last_run_unread() {
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), paginated(20), &history(40, 10, &[1]), rng);
    simulator.end();
    simulator.restart(once(), HOUR * 2);
    simulator.upstream.store.publish(&note(START_TIME + 3_600, 1));
    simulator.upstream.behaviour.bare_requests = 0..usize::MAX;
    simulator.end();
    assert!(simulator.finding(Cause::NothingShown).is_some());

    simulator.restart(once(), HOUR);
    simulator.upstream.behaviour.bare_requests = 0..0;
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 41));
}

#[test]
fn oldest_event_may_be_removed_at_any_moment() {
    let events = history(50, 10, &[1]);
    for millis in (0..600).step_by(10) {
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(once(), paginated(20), &events, rng);
        simulator.run(std::time::Duration::from_millis(millis));
        simulator.upstream.store.remove(&events[49].id());
        assert_eq!(simulator.end(), End::Converged, "after {millis} ms");
        assert_eq!(simulator.missing_counts(&Filter::new()).0, 0);
    }
}
