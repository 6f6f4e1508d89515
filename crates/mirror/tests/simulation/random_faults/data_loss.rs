//! The sync state is only a cache: after either side loses events in a detectable way, an ordinary run ends with
//! the same events as `--full`.

use std::collections::HashSet;
use std::time::Duration;

use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Direction, Mode, Settings};
use zeolite_proto::{Event, EventId, Filter};
use zeolite_testkit::{TestRng, for_seeds};

use super::{KINDS, assert_fails_only_for_private_kinds, describe};
use crate::simulator::Simulator;
use crate::store::Store;
use crate::support::{HOUR, history, ids, mirror, once};
use crate::upstream::Profile;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Loss {
    Everything,
    /// The store is restored from a backup that predates the last sync.
    Rollback,
    Oldest,
    Scattered,
}

fn stored_events(store: &Store) -> Vec<Event> {
    store.query(&Filter::new())
}

fn store_of(events: &[Event]) -> Store {
    let mut store = Store::new();
    events.iter().for_each(|event| _ = store.publish(event));
    store
}

fn both_sides(simulator: &Simulator<'_>) -> [HashSet<EventId>; 2] {
    [&simulator.local.store, &simulator.upstream.store].map(|store| ids(&stored_events(store)))
}

/// Triggers a catch-up, by restarting a `once` mirror or disconnecting a live one.
fn sync(simulator: &mut Simulator<'_>, settings: &Settings) {
    if settings.once {
        simulator.restart(settings.clone(), SECOND);
        simulator.end();
        assert_fails_only_for_private_kinds(simulator, false);
    } else {
        simulator.disconnect();
        simulator.run(simulator.now() + HOUR / 10);
    }
}

fn check_loss(side: for<'s> fn(&'s mut Simulator<'_>) -> &'s mut Store, rng: &mut TestRng) {
    let profile =
        *[Profile::Zeolite, Profile::Strfry, Profile::Strfry111].choose(rng).expect("three");
    let losses = [Loss::Everything, Loss::Rollback, Loss::Oldest, Loss::Scattered];
    let loss = *losses.choose(rng).expect("four");
    let dir = *[Direction::Down, Direction::Up, Direction::Both].choose(rng).expect("three");
    let mut settings = Settings { dir, once: rng.random_ratio(3, 4), ..Settings::default() };
    if rng.random() {
        settings.filter = settings.filter.kinds(KINDS);
    }
    let mut events = history(rng.random_range(100..400), 10, &KINDS);
    events.reverse();
    if rng.random() {
        events.shuffle(rng);
    }
    let mut simulator = mirror(settings.clone(), profile.behaviour(), &[], rng);
    let mut backup = Vec::new();
    for batch in events.chunks(events.len().div_ceil(2)) {
        backup = stored_events(side(&mut simulator));
        for event in batch {
            let is_local = simulator.rng.random();
            let Simulator { local, upstream, .. } = &mut simulator;
            let store = if is_local { &mut local.store } else { &mut upstream.store };
            store.publish(event);
        }
        for _ in 0..simulator.rng.random_range(1..=2) {
            sync(&mut simulator, &settings);
        }
    }

    let mut kept = stored_events(side(&mut simulator));
    match loss {
        Loss::Everything => kept.clear(),
        Loss::Rollback => kept = backup,
        Loss::Oldest => kept.truncate(kept.len() / 2),
        Loss::Scattered => kept.retain(|_| simulator.rng.random()),
    }
    *side(&mut simulator) = store_of(&kept);
    sync(&mut simulator, &settings);
    let ordinary = both_sides(&simulator);
    let trace = describe(&simulator);
    sync(&mut simulator, &Settings { full: true, once: true, ..settings });
    assert!(ordinary == both_sides(&simulator), "{loss:?}: {trace}");
}

#[test]
fn run_after_an_upstream_loss_ends_like_a_full_run() {
    for_seeds(100, |rng| check_loss(|simulator| &mut simulator.upstream.store, rng));
}

#[test]
fn run_after_a_local_loss_ends_like_a_full_run() {
    for_seeds(100, |rng| check_loss(|simulator| &mut simulator.local.store, rng));
}

#[test]
fn wiped_upstream_gets_direct_messages_again_whatever_else_was_uploaded() {
    for (profile, mode, kinds, is_shared, count) in [
        (Profile::Zeolite, Mode::Auto, &[1, 4][..], false, 20),
        (Profile::Zeolite, Mode::Auto, &[1, 4], true, 200),
        (Profile::Zeolite, Mode::Req, &[1, 4], false, 200),
        // Only `duplicate:` can reveal this loss.
        (Profile::Strfry, Mode::Auto, &[4], false, 20),
    ] {
        let events = history(count, 10, kinds);
        let mut shared = events.clone();
        shared.retain(|event| is_shared && event.kind().0 == 1);
        let filter = Filter::new().kinds([1, 4]);
        let settings = Settings { dir: Direction::Up, mode, filter, ..once() };
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(settings.clone(), profile.behaviour(), &shared, rng);
        simulator.local.store = store_of(&events);
        sync(&mut simulator, &settings);
        simulator.upstream.store = Store::new();
        sync(&mut simulator, &settings);
        assert_eq!(
            stored_events(&simulator.upstream.store).len(),
            events.len(),
            "{}",
            describe(&simulator)
        );
    }
}
