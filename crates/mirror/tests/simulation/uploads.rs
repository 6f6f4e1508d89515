//! Uploads to relays that rate-limit, reject or silently drop events.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_mirror::{Cause, Direction, End, Settings};
use zeolite_proto::{Event, Filter};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{HOUR, history, ids, mirror, once};
use crate::upstream::{EventRate, Profile};
use crate::upstream_behaviour::Behaviour;

const MINUTE: Duration = Duration::from_secs(60);

/// A mirror that sends from its store, with or without NIP-77.
fn upload<'r>(mut behaviour: Behaviour, events: &[Event], rng: &'r mut TestRng) -> Simulator<'r> {
    if rng.random() {
        behaviour.negentropy = Behaviour::without_negentropy().negentropy;
    }
    let dir = *[Direction::Up, Direction::Both].choose(rng).expect("two");
    let mut simulator = mirror(Settings { dir, ..once() }, behaviour, &[], rng);
    events.iter().for_each(|event| _ = simulator.local.store.publish(event));
    simulator
}

fn rate_limited_relay(rate: EventRate) -> Behaviour {
    Behaviour { event_rate: Some(rate), ..Behaviour::default() }
}

fn stored_events(store: &Store) -> Vec<Event> {
    store.query(&Filter::new())
}

#[test]
fn upload_runs_near_the_rate_limit_and_reports_an_eta() {
    for_seeds(4, |rng| {
        let by_second = EventRate::Bucket { burst: 5, refill: 5, period: MINUTE / 60 };
        for (rate, count, least) in [
            (EventRate::NOSTREAM, 101, 8 * MINUTE),
            (EventRate::KHATRU, 45, HOUR),
            (EventRate::HAVEN, 180, 8 * HOUR),
            (by_second, 155, MINUTE / 2),
        ] {
            let mut simulator = upload(rate_limited_relay(rate), &history(count, 10, &[1]), rng);
            simulator.run(least / 2);
            let estimate = simulator.machine.progress().time_left.expect("a time");
            assert_eq!(simulator.end(), End::Converged, "{rate:?}");
            assert_eq!(stored_events(&simulator.upstream.store).len() as u64, count);
            let took = simulator.now();
            assert!(took < least * 2, "{rate:?} took {took:?}");
            let left = took - least / 2;
            assert!(
                left / 2 < estimate && estimate < left * 2,
                "{rate:?}: {estimate:?} for {left:?}"
            );
            assert!(simulator.counts().sent < 4 * count, "{rate:?}: {:?}", simulator.counts());
        }
    });
}

#[test]
fn eta_includes_a_long_backoff_after_short_ones() {
    for_seeds(2, |rng| {
        let rate = |refill| EventRate::Bucket { burst: 5, refill, period: MINUTE / 60 };
        let mut simulator = upload(rate_limited_relay(rate(5)), &history(100, 10, &[1]), rng);
        simulator.run(MINUTE / 12);
        simulator.upstream.behaviour.event_rate = Some(rate(0));
        simulator.run(MINUTE);
        assert!(simulator.machine.progress().time_left > Some(MINUTE));
    });
}

#[test]
fn permanent_rate_limit_fails_with_the_relays_message() {
    for_seeds(4, |rng| {
        let rate = EventRate::Bucket { burst: 5, refill: 0, period: HOUR };
        let mut simulator = upload(rate_limited_relay(rate), &history(20, 10, &[1]), rng);
        assert!(!simulator.end().is_success() && simulator.now() < 2 * HOUR);
        assert!(simulator.finding(Cause::NotAccepted).expect("a failure").contains("slow down"));
    });
}

#[test]
fn events_that_are_removed_during_a_long_pause_are_not_sent() {
    for_seeds(4, |rng| {
        let mut simulator =
            upload(rate_limited_relay(EventRate::KHATRU), &history(20, 10, &[1]), rng);
        simulator.run(MINUTE);
        simulator.local.store = Store::new();
        assert_eq!(
            (simulator.end(), stored_events(&simulator.upstream.store).len()),
            (End::Converged, 5)
        );
    });
}

#[test]
fn rejection_without_an_event_id_does_not_affect_other_uploads() {
    for_seeds(10, |rng| {
        // The newest 60 events are within the relay's age limit.
        let events = history(100, 10, &[1]);
        let refused = ids(events.iter().filter(|_| rng.random_ratio(1, 8)));
        let is_paid = rng.random_ratio(1, 5);
        let taken = &ids(&events[..if is_paid { 0 } else { 60 }]) - &refused;
        let behaviour = Behaviour {
            rejects_without_id: true,
            age_max_s: 690,
            is_paid,
            refused,
            ..Behaviour::default()
        };
        let mut simulator = upload(behaviour, &events, rng);
        assert_eq!(simulator.end(), End::Converged);
        assert_eq!(ids(&stored_events(&simulator.upstream.store)), taken);
        assert_eq!(simulator.counts().refused as usize, 100 - taken.len());
        assert!(simulator.now() < 3 * MINUTE, "{:?}", simulator.now());
    });
}

#[test]
fn into_and_live_uploads_deliver_every_acceptable_event() {
    for_seeds(6, |rng| {
        let events = history(40, 10, &[1]);
        let behaviour = Behaviour {
            rejects_without_id: rng.random(),
            age_max_s: 390,
            ..rate_limited_relay(EventRate::NOSTREAM)
        };
        let mut pair =
            Simulator::between_relays(once(), [Behaviour::default(), behaviour.clone()], rng);
        events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
        assert_eq!(pair.end(), End::Converged);
        assert_eq!(ids(&stored_events(&pair.into.expect("a relay").store)), ids(&events[..30]));

        let settings =
            Settings { dir: Direction::Up, live_only: rng.random(), ..Settings::default() };
        let mut live = mirror(settings, behaviour, &[], rng);
        events.iter().for_each(|event| live.publish_local_at(MINUTE, event.clone()));
        live.run(HOUR / 2);
        assert_eq!(ids(&stored_events(&live.upstream.store)), ids(&events[..30]));
    });
}

#[test]
fn failed_auth_does_not_fail_an_upload_that_needs_none() {
    for_seeds(2, |rng| {
        for profile in [Profile::Strfry, Profile::Nostream] {
            let settings =
                Settings { dir: Direction::Up, auth_key_file: Some("key".into()), ..once() };
            let mut simulator = mirror(settings, profile.behaviour(), &[], rng);
            history(5, 10, &[1]).iter().for_each(|event| _ = simulator.local.store.publish(event));
            assert_eq!(
                (simulator.end(), stored_events(&simulator.upstream.store).len()),
                (End::Converged, 5)
            );
        }
    });
}

#[test]
fn public_events_that_are_accepted_and_dropped_count_as_rejected() {
    let events = history(120, 10, &[1, 7, 4]);
    let silently_dropped = ids(events.iter().filter(|event| event.kind().0 != 1));
    for base in [Behaviour::default(), Behaviour::without_negentropy()] {
        for_seeds(10, |rng| {
            let behaviour =
                Behaviour { silently_dropped: silently_dropped.clone(), ..base.clone() };
            let note = Some(r#"could not upload 40 events: "accepted, and then not served""#);
            let settings = Settings { dir: Direction::Up, ..once() };
            let mut simulator = mirror(settings.clone(), behaviour.clone(), &[], rng);
            events.iter().for_each(|event| _ = simulator.local.store.publish(event));
            assert_eq!(simulator.end(), End::Converged);
            assert_eq!((simulator.counts().accepted, simulator.counts().refused), (80, 40));
            simulator.restart(settings, MINUTE);
            assert_eq!(
                (simulator.end(), simulator.finding(Cause::RefusedThere)),
                (End::Converged, note)
            );

            let mut pair =
                Simulator::between_relays(once(), [Behaviour::default(), behaviour], rng);
            events.iter().for_each(|event| _ = pair.upstream.store.publish(event));
            assert_eq!((pair.end(), pair.finding(Cause::RefusedThere)), (End::Converged, note));
            assert_eq!((pair.counts().stored, pair.counts().blocked), (80, 40));
        });
    }
}

#[test]
fn dropped_profiles_and_articles_count_as_rejected_unless_the_relay_has_newer_versions() {
    let mut factory = Factory::unsigned(1);
    for kind in [0, 3, 10_002, 30_023] {
        let mut version =
            |age| parse(&factory.draft(0).kind(kind).at(START_TIME - age).tag(&["d", "x"]).build());
        let (older, own, newer) = (version(30), version(20), version(10));
        for (stored, dropped) in [(None, 1), (Some(&older), 1), (Some(&newer), 0)] {
            for base in [Behaviour::default(), Behaviour::without_negentropy()] {
                for_seeds(3, |rng| {
                    let behaviour = Behaviour { silently_dropped: ids([&own]), ..base.clone() };
                    let stored = stored.cloned();
                    let settings = Settings { dir: Direction::Up, ..once() };
                    let mut simulator = mirror(settings, behaviour.clone(), stored.as_slice(), rng);
                    simulator.local.store.publish(&own);
                    assert_eq!(simulator.end(), End::Converged);
                    assert_eq!(simulator.counts().refused, dropped, "kind {kind}");

                    let mut pair =
                        Simulator::between_relays(once(), [Behaviour::default(), behaviour], rng);
                    pair.upstream.store.publish(&own);
                    let into = pair.into.as_mut().expect("a relay");
                    stored.iter().for_each(|event| _ = into.store.publish(event));
                    assert_eq!((pair.end(), pair.counts().blocked), (End::Converged, dropped));
                });
            }
        }
    }
}

#[test]
fn dropped_events_are_uploaded_again_once_the_relay_stores_them() {
    let events = history(40, 10, &[1]);
    for_seeds(10, |rng| {
        let behaviour = Behaviour { silently_dropped: ids(&events), ..Behaviour::default() };
        let mut simulator = upload(behaviour, &events, rng);
        for _ in 0..3 {
            assert_eq!(simulator.end(), End::Converged);
            simulator.restart(simulator.machine.settings().clone(), MINUTE);
        }
        simulator.upstream.behaviour.silently_dropped.clear();
        assert_eq!(simulator.end(), End::Converged);
        assert_eq!(ids(&stored_events(&simulator.upstream.store)), ids(&events));
    });
}

#[test]
fn protected_events_that_are_not_uploaded_are_counted_in_every_run() {
    let mut factory = Factory::unsigned(1);
    let events =
        [1, 2, 3].map(|age| parse(&factory.draft(0).at(START_TIME - age).tag(&["-"]).build()));
    for_seeds(20, |rng| {
        let mut simulator = upload(Behaviour::default(), &events, rng);
        for _ in 0..2 {
            assert_eq!((simulator.end(), simulator.counts().sent), (End::Converged, 0));
            let findings = &simulator.machine.progress().findings;
            let note = findings.iter().find(|finding| finding.what.contains("NIP-70"));
            assert_eq!(note.map(|note| note.count), Some(3));
            simulator.restart(simulator.machine.settings().clone(), MINUTE);
        }
    });
}

#[test]
fn upload_of_an_event_that_its_author_has_deleted_is_no_rejection() {
    use Profile::{Chorus, Khatru, NostrSdk, Strfry111, Zeolite};
    let mut factory = Factory::unsigned(1);
    let note = parse(&factory.note(0, START_TIME - 20, ""));
    let id = note.id().to_string();
    let deletion = [parse(&factory.draft(0).kind(5).at(START_TIME - 10).tag(&["e", &id]).build())];
    for_seeds(1, |rng| {
        for profile in [Zeolite, Strfry111, Khatru, Chorus, NostrSdk] {
            let settings = Settings { dir: Direction::Up, ..once() };
            let mut simulator = mirror(settings, profile.behaviour(), &deletion, rng);
            simulator.local.store.publish(&note);
            assert_eq!((simulator.end(), simulator.counts().refused), (End::Converged, 0));
            assert_eq!(simulator.finding(Cause::RefusedThere), None, "{profile:?}");

            let relays = [Behaviour::default(), profile.behaviour()];
            let mut pair = Simulator::between_relays(once(), relays, rng);
            pair.upstream.store.publish(&note);
            pair.into.as_mut().expect("a relay").store.publish(&deletion[0]);
            assert_eq!((pair.end(), pair.finding(Cause::RefusedThere)), (End::Converged, None));
        }
    });
}
