//! The upstream changes between runs, so the mirror must not rely on its saved sync state alone.

use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Cause, Direction, End, Machine, Mode, Settings};
use zeolite_testkit::{TestRng, for_seeds_including};

use super::{
    assert_fails_only_for_private_kinds, describe, missing, random_events, random_negentropy,
    random_settings,
};
use crate::store::Store;
use crate::support::{HOUR, history, ids, mirror, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::Behaviour;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    ShowsPrivateKinds,
    ShowsHiddenEvents,
    LosesEverything,
}

/// The upstream has no fault that could excuse a missing event.
#[test]
fn run_after_a_change_of_the_upstream_is_complete() {
    for_seeds_including(&super::REGRESSION_SEEDS, 100, |rng| {
        let mut events = random_events(rng);
        events.truncate(100);
        let settings = Settings {
            once: rng.random_ratio(3, 4),
            auth_key_file: None,
            ..random_settings(&events, rng)
        };
        let changes =
            [Change::ShowsPrivateKinds, Change::ShowsHiddenEvents, Change::LosesEverything];
        let change = *changes.choose(rng).expect("three");
        let mut behaviour = Behaviour {
            drops_input_for: SECOND / 50 * rng.random_range(0..2),
            ..Behaviour::default()
        };
        if settings.mode != Mode::Negentropy {
            behaviour.negentropy = random_negentropy(rng);
        }
        if change == Change::ShowsHiddenEvents {
            behaviour.hidden = ids(events.iter().filter(|_| rng.random_ratio(1, 4)));
        } else {
            // The loss of hidden events is undetectable, and a live mirror takes up to a day to
            // resend them.
            behaviour.guards_private_kinds = change == Change::ShowsPrivateKinds || settings.once;
        }
        let (ours, theirs): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|_| rng.random_ratio(1, 3));
        let mut simulator = mirror(settings.clone(), behaviour, &theirs, rng);
        ours.iter().for_each(|event| _ = simulator.local.store.publish(event));
        let is_visiting = simulator.rng.random_ratio(1, 3);
        if is_visiting {
            simulator.make_machine = Machine::visiting;
        }
        for _ in 0..simulator.rng.random_range(1..=2) {
            simulator.restart(settings.clone(), SECOND);
            simulator.run(simulator.now() + HOUR / 4);
        }
        match change {
            Change::ShowsPrivateKinds => simulator.upstream.behaviour.guards_private_kinds = false,
            Change::ShowsHiddenEvents => simulator.upstream.behaviour.hidden.clear(),
            Change::LosesEverything => simulator.upstream.store = Store::new(),
        }
        if settings.once {
            let pause = *[SECOND, HOUR * 30].choose(simulator.rng).expect("two");
            simulator.restart(settings.clone(), pause);
            simulator.end();
            let is_for_people = is_visiting && settings.filter.authors.is_some();
            assert_fails_only_for_private_kinds(&simulator, is_for_people);
        } else {
            simulator.run(simulator.now() + HOUR * 3 / 2);
        }
        let (down, up) = missing(&simulator, &settings);
        // To pagination, newly visible events look backdated, which `PastNotRead` warns about.
        let is_noted =
            change == Change::ShowsHiddenEvents && simulator.finding(Cause::PastNotRead).is_some();
        assert!(
            (down == 0 || is_noted) && up == 0,
            "{change:?}: {down} missing here, {up} there: {}",
            describe(&simulator)
        );
    });
}

#[test]
fn newly_served_private_kinds_are_fetched_with_an_older_releases_sync_state() {
    let events = history(600, 10, &[1, 1, 1, 1, 1, 1, 4, 1059]);
    for (mode, runs_between) in [(Mode::Auto, 0), (Mode::Auto, 1), (Mode::Req, 1)] {
        let settings = Settings { mode, ..once() };
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(settings.clone(), Profile::Strfry.behaviour(), &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 450));
        let record = serde_json::to_string(&simulator.machine.record()).expect("JSON");
        let older =
            record.replace("withheld_sample", "unknown").replace("unshown_kinds", "unknown");
        simulator.machine = Machine::new(settings.clone(), 0);
        simulator.machine.resume(serde_json::from_str(&older).expect("a record"));
        for _ in 0..runs_between {
            simulator.restart(settings.clone(), SECOND);
            assert_eq!(simulator.end(), End::Converged);
        }
        simulator.upstream.behaviour = Profile::Strfry111.behaviour();
        simulator.restart(settings, SECOND);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 600), "{mode:?}");
        assert_eq!(simulator.finding(Cause::Withheld), None);
    }
}

#[test]
fn unchanged_paginated_sync_reads_six_events_or_seven_if_two_way() {
    for (dir, served) in [(Direction::Down, 6), (Direction::Both, 7)] {
        let settings = Settings { dir, mode: Mode::Req, ..once() };
        let rng = &mut TestRng::seed_from_u64(4);
        let mut simulator =
            mirror(settings.clone(), Profile::Strfry.behaviour(), &history(100, 10, &[1]), rng);
        simulator.end();
        simulator.restart(settings, SECOND);
        assert_eq!(
            (simulator.end(), simulator.upstream.served),
            (End::Converged, served),
            "{dir:?}"
        );
    }
}

#[test]
fn uploaded_events_that_the_relay_hides_are_not_mistaken_for_lost() {
    let behaviour = Behaviour { guards_private_kinds: true, ..Behaviour::without_negentropy() };
    let settings = Settings { dir: Direction::Up, ..once() };
    let rng = &mut TestRng::seed_from_u64(2);
    let mut simulator = mirror(settings.clone(), behaviour, &[], rng);
    history(200, 10, &[1, 4]).iter().for_each(|event| _ = simulator.local.store.publish(event));
    assert_eq!((simulator.end(), simulator.counts().sent), (End::Converged, 200));
    for _ in 0..10 {
        simulator.restart(settings.clone(), SECOND);
        assert_eq!(simulator.end(), End::Converged);
        // The mirror checks at most one recent upload, one of the newest events, and one random
        // event.
        assert!((1..=3).contains(&simulator.upstream.served), "{}", simulator.upstream.served);
        assert!(simulator.counts().sent < 16);
    }
}

#[test]
fn events_that_come_after_their_eose_are_not_mistaken_for_withheld() {
    let behaviour = Behaviour { early_eose_one_in: 1, ..Behaviour::default() };
    let rng = &mut TestRng::seed_from_u64(3);
    let mut simulator = mirror(once(), behaviour, &history(100, 10, &[1]), rng);
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 100));
}
