//! An upstream that keeps receiving events, withholds some and rejects others, so the sets never become equal.

use std::time::Duration;

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Cause, Direction, End, Mode, Settings, Side};
use zeolite_testkit::{Factory, TestRng, for_seeds, for_seeds_including};

use super::{KINDS, assert_fails_only_for_private_kinds, describe, missing};
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{HOUR, history, ids, mirror, note, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::Behaviour;

/// Publishes ten events a second for the next five seconds. Every other one is private.
fn keep_busy(simulator: &mut Simulator<'_>, side: Side) {
    let mut factory = Factory::unsigned(side as u64);
    for number in 0..50 {
        let time = simulator.now() + Duration::from_millis(100 * number);
        let draft =
            factory.draft(0).kind([4, 1][number as usize % 2]).at(START_TIME + time.as_secs());
        simulator.publish_at(side, time, parse(&draft.content(&number.to_string()).build()));
    }
}

#[test]
fn repeat_sync_transfers_only_changes_and_finds_backdated_events() {
    let events = history(10_000, 10, &KINDS);
    for_seeds_including(&[2_125_341_498], 8, |rng| {
        let dir = *[Direction::Down, Direction::Up, Direction::Both].choose(rng).expect("three");
        let mut settings = Settings { dir, once: rng.random(), ..Settings::default() };
        if rng.random() {
            // With kinds, private events are accepted and not listed. Without, they are listed and not served.
            settings.filter = settings.filter.kinds(KINDS);
        }
        let behaviour = Behaviour { age_max_s: 90_000, ..Profile::Strfry.behaviour() };
        let mut simulator = mirror(settings.clone(), behaviour, &[], rng);
        for event in &events {
            let place = simulator.rng.random_range(0..30);
            if place != 0 {
                simulator.upstream.store.publish(event);
            }
            match place {
                1 => _ = simulator.local.store.blocked.insert(event.id()),
                2 => {}
                _ => _ = simulator.local.store.publish(event),
            }
        }
        keep_busy(&mut simulator, Side::From);
        simulator.run(HOUR / 2);
        let notes = [Cause::RefusedHere, Cause::RefusedThere];
        let first_notes = notes.map(|cause| simulator.finding(cause).map(str::to_owned));

        let [ours, theirs] =
            [1, 2].map(|it| note(START_TIME - simulator.rng.random_range(0..90_000), it));
        simulator.local.store.publish(&ours);
        simulator.upstream.store.publish(&theirs);
        if settings.once || simulator.rng.random() {
            simulator.restart(settings, HOUR / 2);
            keep_busy(&mut simulator, Side::From);
        }
        let (before, neg_bytes) = (simulator.counts().clone(), simulator.upstream.neg_bytes);
        simulator.run(HOUR * 5 / 4);

        let trace = describe(&simulator);
        assert_eq!(simulator.local.store.get(&theirs.id()).is_some(), dir.is_down(), "{trace}");
        assert_eq!(simulator.upstream.store.get(&ours.id()).is_some(), dir.is_up(), "{trace}");
        assert_eq!(notes.map(|cause| simulator.finding(cause).map(str::to_owned)), first_notes);
        let progress = simulator.machine.progress();
        assert_fails_only_for_private_kinds(&simulator, false);
        assert!(progress.is_incomplete() || progress.trouble.is_none(), "{trace}");
        // At most one new event, four retries of rejected ones, and one unlisted event are
        // uploaded.
        assert!(progress.counts.sent - before.sent <= 6, "{trace}");
        assert_eq!(progress.counts.blocked, before.blocked, "{trace}");
        // The ids of the whole set take 640,000 bytes.
        let neg_bytes = simulator.upstream.neg_bytes - neg_bytes;
        assert!(neg_bytes < 64_000, "{neg_bytes} bytes: {trace}");
    });
}

#[test]
fn private_events_that_keep_arriving_at_two_relays_fail_the_run_only_as_unread() {
    let events = history(100, 10, &[1]);
    for shared in [&[], &events[99..]] {
        for_seeds_including(&[890_692_078, 245_966_019], 4, |rng| {
            let settings = Settings { dir: Direction::Both, ..once() };
            let relays = [(); 2].map(|()| Profile::Strfry.behaviour());
            let mut simulator = Simulator::between_relays(settings, relays, rng);
            events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
            let into = simulator.into.as_mut().expect("a second relay");
            shared.iter().for_each(|event| _ = into.store.publish(event));
            keep_busy(&mut simulator, Side::From);
            keep_busy(&mut simulator, Side::Into);
            simulator.end();
            assert_fails_only_for_private_kinds(&simulator, false);
            let into = simulator.into.as_ref().expect("a second relay");
            assert!(events.iter().all(|event| into.store.get(&event.id()).is_some()));
            // A set whose oldest event arrives while it is checked looks truncated, and is paginated.
            let is_paginated = simulator.machine.progress().method == Some("req");
            assert!(shared.is_empty() || !is_paginated, "{}", describe(&simulator));
            // The second relay's set is checked before every reconciliation.
            let failed_first_check = is_paginated && simulator.counts().rounds == 0;
            // One reconciliation detects a difference, one syncs deletions, and one syncs the rest.
            let expected = if failed_first_check { 1 } else { 3 };
            assert_eq!(simulator.counts().reconciliations, expected, "{}", describe(&simulator));
        });
    }
}

#[test]
fn profiles_that_keep_being_replaced_are_no_storage_failure() {
    for_seeds(40, |rng| {
        let settings = Settings { dir: Direction::Both, ..once() };
        let mut simulator = mirror(settings, Behaviour::default(), &history(50, 10, &[1]), rng);
        let mut factory = Factory::unsigned(1);
        for author in 0..10 {
            let [old, new] = [9_000, 8_000]
                .map(|age| parse(&factory.draft(author).kind(0).at(START_TIME - age).build()));
            simulator.local.store.publish(&old);
            simulator.upstream.store.publish(&old);
            let time = Duration::from_millis(simulator.rng.random_range(0..2_000));
            simulator.publish_upstream_at(time, new);
        }
        assert_eq!(simulator.end(), End::Converged, "{}", describe(&simulator));
    });
}

#[test]
fn live_mirror_sends_again_once_a_limit_is_raised_and_after_every_wipe() {
    let events = history(200, 10, &KINDS);
    for mode in [Mode::Auto, Mode::Req] {
        let mut settings = Settings { dir: Direction::Up, mode, ..Settings::default() };
        settings.filter = settings.filter.kinds(KINDS);
        let behaviour = Behaviour { age_max_s: 0, ..Profile::Strfry.behaviour() };
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(settings.clone(), behaviour, &[], rng);
        events.iter().for_each(|event| _ = simulator.local.store.publish(event));
        simulator.run(HOUR / 10);
        assert_eq!(simulator.counts().refused, 200);
        simulator.upstream.behaviour.age_max_s = u64::MAX;
        for wipe in 2..6 {
            simulator.upstream.store = Store::new();
            simulator.disconnect();
            simulator.run(HOUR / 10 * wipe);
            assert_eq!(missing(&simulator, &settings), (0, 0), "{}", describe(&simulator));
            assert_eq!(simulator.finding(Cause::RefusedThere), None);
            assert_eq!(simulator.machine.progress().trouble, None);
        }
    }
}

#[test]
fn audit_copies_what_a_store_or_a_second_relay_no_longer_rejects() {
    let events = history(200, 10, &[1]);
    for_seeds(8, |rng| {
        let mut simulator = match rng.random() {
            true => Simulator::between_relays(Settings::default(), Default::default(), rng),
            false => Simulator::new(Settings::default(), Behaviour::default(), rng),
        };
        events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        for (blocked, end, stored) in [(&events[..], HOUR / 2, 0), (&[], HOUR * 3 / 2, 200)] {
            let into = simulator.into.as_mut().map(|into| &mut into.store);
            into.unwrap_or(&mut simulator.local.store).blocked = ids(blocked);
            simulator.run(end);
            assert_eq!(simulator.counts().stored, stored, "{}", describe(&simulator));
        }
    });
}
