//! Fixed scenarios for core behaviour: pagination, live sync, auth and memory bounds.

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{
    Direction, Effect, End, Input, Machine, Mode, Phase, RelayLimits, Settings, Side,
};
use zeolite_proto::{EoseHint, Event, Filter, FromRelay, Timestamp};
use zeolite_testkit::{Factory, TestRng};

use crate::rejections::{notes, run};
use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::upstream_behaviour::{Behaviour, Negentropy};

const MINUTE: Duration = Duration::from_secs(60);

fn settings(direction: Direction, mode: Mode) -> Settings {
    Settings { dir: direction, mode, ..Settings::default() }
}

fn filter(json: &str) -> Filter {
    Filter::from_json(json).expect("a filter")
}

#[test]
fn equal_sets_cost_one_round_and_a_few_small_requests() {
    let mut rng = TestRng::seed_from_u64(1);
    let once = Settings { once: true, ..settings(Direction::Both, Mode::Auto) };
    let mut simulator = Simulator::new(once, Behaviour::default(), &mut rng);
    for event in notes(100) {
        simulator.local.store.publish(&event);
        simulator.upstream.store.publish(&event);
    }
    simulator.run(MINUTE);
    let summary = simulator.summary.expect("an end");
    assert_eq!(summary.end, End::Converged);
    assert_eq!((summary.counts.reconciliations, summary.counts.rounds), (1, 1));
    // Three REQ/CLOSE pairs, plus one NIP-77 session.
    assert!(simulator.upstream.received <= 12, "{} messages", simulator.upstream.received);
    assert_eq!((simulator.upstream.requested.len(), simulator.upstream.neg_opens), (3, 1));
}

#[test]
fn a_dry_run_moves_nothing() {
    for mode in [Mode::Auto, Mode::Req] {
        let dry = Settings { dry_run: true, ..settings(Direction::Both, mode) };
        let run = run(dry, Behaviour::default(), &notes(60));
        let counts = &run.summary.counts;
        assert_eq!(run.summary.end, End::DryRun);
        assert_eq!((counts.need, counts.have, counts.sent), (30, 30, 0), "{mode:?}");
        assert_eq!((counts.stored, run.missing), (0, (30, 30)), "{mode:?}");
    }
}

/// Several events share the timestamp at a page boundary. Runs with and without NIP-67 hints.
#[test]
fn events_at_page_edges_are_not_lost() {
    let mut factory = Factory::unsigned(3);
    let seconds = [10, 9, 8, 8, 7, 6, 6, 6, 5, 1, 0];
    let events: Vec<Event> = seconds
        .iter()
        .enumerate()
        .map(|(at, second)| parse(&factory.note(0, 1_700_000_000 + second, &at.to_string())))
        .flat_map(|event| [event.clone(), event])
        .collect();
    for (results_max, stated_results_max) in [(4, Some(4)), (4, None), (4, Some(500)), (300, None)]
    {
        for gives_eose_hints in [true, false] {
            let behaviour = Behaviour {
                results_max,
                stated_results_max,
                gives_eose_hints,
                ..Behaviour::default()
            };
            let down = settings(Direction::Down, Mode::Req);
            let events: Vec<Event> = events.iter().step_by(2).cloned().collect();
            let mut rng = TestRng::seed_from_u64(2);
            let mut simulator =
                Simulator::new(Settings { once: true, ..down }, behaviour, &mut rng);
            events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
            simulator.run(MINUTE);
            let end = simulator.summary.clone().expect("an end").end;
            let case = format!(
                "cap {results_max}, stated {stated_results_max:?}, hints {gives_eose_hints}"
            );
            assert_eq!(end, End::Converged, "{case}");
            assert_eq!(simulator.missing_counts(&Filter::default()).0, 0, "{case}");
        }
    }
}

/// Events with other timestamps must still arrive.
#[test]
fn timestamp_with_more_events_than_a_page_is_reported_as_incomplete() {
    let mut factory = Factory::unsigned(3);
    let mut rng = TestRng::seed_from_u64(2);
    for stated_results_max in [Some(4), None] {
        let behaviour = Behaviour { results_max: 4, stated_results_max, ..Behaviour::default() };
        let once = Settings { once: true, ..settings(Direction::Down, Mode::Req) };
        let mut simulator = Simulator::new(once, behaviour, &mut rng);
        for at in 0..12 {
            let second = 1_700_000_000 + if at < 9 { 5 } else { 12 - at };
            simulator.upstream.store.publish(&parse(&factory.note(0, second, &at.to_string())));
        }
        simulator.run(MINUTE);
        let summary = simulator.summary.clone().expect("an end");
        assert!(matches!(summary.end, End::Incomplete(_)), "{:?}", summary.end);
        assert_eq!(summary.counts.dense_seconds, 1, "stated {stated_results_max:?}");
        assert_eq!(simulator.missing_counts(&Filter::default()).0, 5, "all but the dense second");
    }
}

/// Truncation of a window's first second can only be detected by querying older events.
#[test]
fn full_page_of_events_dated_exactly_since_is_reported_as_incomplete() {
    for (count, older, dense) in [(9, 3, 1), (4, 3, 1), (3, 3, 0), (3, 0, 0), (1, 0, 0)] {
        let mut factory = Factory::unsigned(3);
        let mut rng = TestRng::seed_from_u64(2);
        let behaviour = Behaviour { results_max: 4, ..Behaviour::default() };
        let scope = filter(r#"{"since":1700000000}"#);
        let down = settings(Direction::Down, Mode::Req);
        let once = Settings { once: true, filter: scope.clone(), ..down };
        let mut simulator = Simulator::new(once, behaviour, &mut rng);
        for at in 0..count + older {
            let second = if at < count { 1_700_000_000 } else { 1_600_000_000 };
            simulator.upstream.store.publish(&parse(&factory.note(0, second, &at.to_string())));
        }
        simulator.run(MINUTE);
        let summary = simulator.summary.clone().expect("an end");
        assert_eq!(summary.counts.dense_seconds, dense, "{count} and {older} older");
        assert_eq!(summary.end.is_success(), dense == 0, "{count} and {older} older");
        assert_eq!(simulator.local.store.query(&Filter::default()).len(), count.min(4));
    }
}

#[test]
fn everything_arrives_after_many_lost_connections() {
    for (mode, direction) in [
        (Mode::Auto, Direction::Down),
        (Mode::Req, Direction::Down),
        (Mode::Auto, Direction::Up),
        (Mode::Req, Direction::Both),
    ] {
        let behaviour = Behaviour { disconnect_one_in: 5, results_max: 10, ..Behaviour::default() };
        let mut rng = TestRng::seed_from_u64(9);
        let mut simulator = Simulator::new(settings(direction, mode), behaviour, &mut rng);
        for (at, event) in notes(200).iter().enumerate() {
            let store = if at % 2 == 0 {
                &mut simulator.upstream.store
            } else {
                &mut simulator.local.store
            };
            store.publish(event);
        }
        simulator.connect_failures_left = 3;
        simulator.stop_faults_at(MINUTE * 5);
        simulator.run(MINUTE * 50);
        let (down, up) = simulator.missing_counts(&Filter::default());
        assert!(simulator.machine.progress().counts.connections > 3, "{mode:?}");
        assert_eq!(
            simulator.machine.progress().phase,
            Phase::Live,
            "{mode:?} {:?}",
            simulator.machine.progress().trouble
        );
        assert!(!direction.is_down() || down == 0, "{mode:?}: {down} missing here");
        assert!(!direction.is_up() || up == 0, "{mode:?}: {up} missing there");
    }
}

#[test]
fn backdated_events_arrive_live_or_at_the_next_audit() {
    let mut factory = Factory::unsigned(4);
    let mut rng = TestRng::seed_from_u64(9);
    let mut old = |name: &str| parse(&factory.draft(1).at(1_699_000_000).content(name).build());
    let (live, missed) = (old("live"), old("missed"));
    let mut simulator =
        Simulator::new(settings(Direction::Down, Mode::Auto), Behaviour::default(), &mut rng);
    notes(20).iter().for_each(|event| _ = simulator.upstream.store.publish(event));
    simulator.publish_upstream_at(MINUTE, live);
    simulator.run(MINUTE * 2);
    assert_eq!(simulator.missing_counts(&Filter::default()).0, 0, "live");
    // No subscription was there to deliver this one.
    simulator.upstream.store.publish(&missed);
    simulator.run(MINUTE * 59);
    assert_eq!(simulator.missing_counts(&Filter::default()).0, 1, "it was missed");
    simulator.run(MINUTE * 62);
    assert_eq!(simulator.missing_counts(&Filter::default()).0, 0, "the audit found it");
}

#[test]
fn only_deletions_of_the_filters_authors_are_pulled() {
    let mut factory = Factory::unsigned(4);
    let (own, stranger) = (factory.pubkey(0), factory.pubkey(1));
    let target = factory.note(0, 1_700_000_000, "deleted");
    let kept = factory.note(1, 1_700_000_000, "kept");
    let id = |event: &serde_json::Value| event["id"].as_str().expect("an id").to_owned();
    let by_own = factory.draft(0).kind(5).tag(&["e", &id(&target)]).build();
    let by_stranger = factory.draft(1).kind(5).tag(&["e", &id(&kept)]).build();
    for mode in [Mode::Auto, Mode::Req] {
        let mut rng = TestRng::seed_from_u64(9);
        let scope = filter(&format!(r#"{{"kinds":[1],"authors":["{own}"]}}"#));
        let one = Settings { filter: scope, ..settings(Direction::Down, mode) };
        let mut simulator = Simulator::new(one, Behaviour::default(), &mut rng);
        notes(5).iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        for event in [&target, &kept] {
            simulator.local.store.publish(&parse(event));
        }
        simulator.upstream.store.publish(&parse(&by_own));
        simulator.upstream.store.publish(&parse(&by_stranger));
        simulator.run(MINUTE);
        let here = simulator.local.store.query(&Filter::default());
        let has = |event: &serde_json::Value| here.contains(&parse(event));
        assert!(!has(&target), "{mode:?}: the author's deletion was pulled");
        assert!(has(&kept), "{mode:?}: a stranger's was not");
        let theirs = filter(&format!(r#"{{"authors":["{stranger}"],"kinds":[5]}}"#));
        assert_eq!(simulator.local.store.query(&theirs), [], "{mode:?}");
    }
}

/// Ids that the upstream lists but never serves are remembered too.
#[test]
fn rejected_ids_are_remembered() {
    let mut rng = TestRng::seed_from_u64(9);
    let events = notes(60);
    let ids = |range: std::ops::Range<usize>| events[range].iter().map(|event| event.view().id());
    let behaviour = Behaviour {
        hidden: ids(0..5).collect(),
        refused: ids(40..50).collect(),
        ..Behaviour::default()
    };
    let mut simulator = Simulator::new(settings(Direction::Both, Mode::Auto), behaviour, &mut rng);
    simulator.local.store.blocked = ids(10..20).collect();
    events[..30].iter().for_each(|event| _ = simulator.upstream.store.publish(event));
    events[30..].iter().for_each(|event| _ = simulator.local.store.publish(event));
    simulator.run(MINUTE * 59);
    let counts = simulator.machine.progress().counts.clone();
    assert_eq!((counts.stored, counts.blocked, counts.gone), (15, 10, 5));
    assert_eq!((counts.accepted, counts.refused), (20, 10));
    simulator.run(MINUTE * 60 * 10);
    let later = &simulator.machine.progress().counts;
    // Each of the nine audits retries four of the rejected uploads.
    assert_eq!((later.blocked, later.refused, later.sent), (10, 10, counts.sent + 9 * 4));
    assert!(later.gone <= 5 * 11, "{} times asked in vain", later.gone);
}

#[test]
fn events_that_an_upstream_accepts_and_drops_are_not_sent_at_every_audit() {
    let events = notes(10);
    let silently_dropped = events.iter().map(|event| event.view().id()).collect();
    let behaviour = Behaviour { silently_dropped, ..Behaviour::default() };
    let mut rng = TestRng::seed_from_u64(9);
    let mut simulator = Simulator::new(settings(Direction::Up, Mode::Auto), behaviour, &mut rng);
    events.iter().for_each(|event| _ = simulator.local.store.publish(event));
    simulator.run(MINUTE * 60 * 10);
    // Ten uploads, two resends to learn that the relay never reports duplicates, and two per audit.
    assert_eq!(simulator.machine.progress().counts.sent, 10 + 2 + 2 * 9);
    assert_eq!(simulator.machine.progress().phase, Phase::Live);
}

#[test]
fn live_events_are_not_sent_back() {
    let mut rng = TestRng::seed_from_u64(9);
    let both = settings(Direction::Both, Mode::Auto);
    let mut simulator = Simulator::new(both, Behaviour::default(), &mut rng);
    for (at, event) in notes(40).into_iter().enumerate() {
        let time = MINUTE + Duration::from_secs(at as u64);
        if at % 2 == 0 {
            simulator.publish_local_at(time, event);
        } else {
            simulator.publish_upstream_at(time, event);
        }
    }
    simulator.run(MINUTE * 50);
    assert_eq!(simulator.missing_counts(&Filter::default()), (0, 0));
    let counts = &simulator.machine.progress().counts;
    assert_eq!((counts.sent, counts.accepted, counts.stored), (20, 20, 20));
    // 20 local and 20 downloaded events; no upload was echoed back.
    assert_eq!(simulator.local.store.published, 40);
}

/// Such an event can appear as a NIP-77 difference even though it was already transferred live.
#[test]
fn events_seen_live_during_a_comparison_are_transferred_once() {
    for (seed, mode) in (0..20).flat_map(|seed| [(seed, Mode::Auto), (seed, Mode::Req)]) {
        let mut rng = TestRng::seed_from_u64(seed);
        let both = settings(Direction::Both, mode);
        let mut simulator = Simulator::new(both, Behaviour::default(), &mut rng);
        simulator.local.has_live_sets = true;
        for (at, event) in notes(200).into_iter().enumerate() {
            let time = Duration::from_millis(at as u64);
            if at % 2 == 0 {
                simulator.publish_local_at(time, event);
            } else {
                simulator.publish_upstream_at(time, event);
            }
        }
        simulator.run(MINUTE);
        assert_eq!(simulator.missing_counts(&Filter::default()), (0, 0), "{mode:?}, seed {seed}");
        let counts = &simulator.machine.progress().counts;
        let moved = (counts.sent, counts.accepted, counts.stored);
        assert_eq!(moved, (100, 100, 100), "{mode:?}, seed {seed}");
    }
}

/// This holds for every subscription, even if the upstream is trusted.
#[test]
fn unrequested_events_are_dropped() {
    let mut factory = Factory::unsigned(4);
    for (mode, trust) in [(Mode::Auto, true), (Mode::Req, true), (Mode::Auto, false)] {
        let behaviour = Behaviour { extra_event_one_in: 1, ..Behaviour::default() };
        let mut rng = TestRng::seed_from_u64(9);
        let scope = filter(r#"{"kinds":[1]}"#);
        let down = settings(Direction::Down, mode);
        let mut simulator =
            Simulator::new(Settings { filter: scope, trust, ..down }, behaviour, &mut rng);
        simulator.upstream.unasked = Some(parse(&factory.draft(1).kind(30_000).build()));
        notes(20).iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.run(MINUTE);
        assert_eq!(simulator.local.store.query(&Filter::default()).len(), 20, "{mode:?}");
        assert!(simulator.machine.progress().counts.unasked >= 20, "{mode:?}");
    }
}

/// Reconciliation finds the events that arrive while the subscription is closed.
#[test]
fn live_subscription_that_is_always_closed_is_opened_less_often() {
    let behaviour = Behaviour { closes_low_limit_reqs: true, ..Behaviour::default() };
    let mut rng = TestRng::seed_from_u64(9);
    let mut simulator = Simulator::new(settings(Direction::Down, Mode::Auto), behaviour, &mut rng);
    for (at, event) in notes(20).into_iter().enumerate() {
        simulator.publish_upstream_at(MINUTE * at as u32, event);
    }
    simulator.run(MINUTE * 60);
    assert_eq!(simulator.missing_counts(&Filter::default()).0, 0);
    assert!(
        simulator.upstream.received < 900,
        "{} messages in an hour",
        simulator.upstream.received
    );
}

/// The mirror must also not mistake this backpressure for a stalled connection.
#[test]
fn slow_store_limits_events_in_flight() {
    for mode in [Mode::Auto, Mode::Req] {
        let mut rng = TestRng::seed_from_u64(9);
        let mut once = Settings { once: true, ..settings(Direction::Down, mode) };
        once.limits.ingest_events_max = 100;
        let mut simulator = Simulator::new(once, Behaviour::default(), &mut rng);
        simulator.commit_time = Duration::from_secs(1);
        simulator.commit_events_max = 5;
        notes(600).iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.run(MINUTE * 10);
        assert_eq!(simulator.summary.as_ref().expect("an end").end, End::Converged, "{mode:?}");
        assert_eq!(simulator.machine.progress().counts.connections, 1, "{mode:?}");
        assert!(
            simulator.local.peak_uncommitted <= 100,
            "{mode:?}: {}",
            simulator.local.peak_uncommitted
        );
    }
}

#[test]
fn large_events_are_uploaded_within_the_memory_bound() {
    let mut factory = Factory::unsigned(6);
    let mut rng = TestRng::seed_from_u64(9);
    let mut once = Settings { once: true, ..settings(Direction::Up, Mode::Auto) };
    once.limits.send_bytes_max = 3 << 20;
    let mut simulator = Simulator::new(once, Behaviour::default(), &mut rng);
    for at in 0..300 {
        let note = factory.note(0, crate::simulator::START_TIME - at, &".".repeat(60_000));
        simulator.local.store.publish(&parse(&note));
    }
    simulator.run(MINUTE * 10);
    assert_eq!(simulator.summary.as_ref().expect("an end").end, End::Converged);
    assert_eq!(simulator.missing_counts(&Filter::default()), (0, 0));
    assert_eq!(simulator.machine.progress().counts.sent, 300);
    let held = simulator.peak_upload_bytes;
    assert!((1 << 20..(3 << 20) + 70_000).contains(&held), "{held} bytes");
}

#[test]
fn required_auth_without_a_key_ends_with_that_reason() {
    let behaviour = Behaviour {
        negentropy: Negentropy::RespondsWith(
            r#"["CLOSED","SUB","auth-required: members only"]"#.into(),
        ),
        ..Behaviour::default()
    };
    let strict = run(settings(Direction::Down, Mode::Negentropy), behaviour, &notes(10));
    assert!(matches!(strict.summary.end, End::AuthRequired(_)), "{:?}", strict.summary.end);
}

/// Covers both directions and sync modes, with bounded retries. Without a key, the mirror fails.
#[test]
fn rejected_requests_are_retried_after_auth() {
    for mode in [Mode::Negentropy, Mode::Req] {
        let behaviour = Behaviour { requires_auth: true, ..Behaviour::default() };
        let mut rng = TestRng::seed_from_u64(5);
        let both = Settings {
            once: true,
            auth_key_file: Some("key".into()),
            ..settings(Direction::Both, mode)
        };
        let mut simulator = Simulator::new(both.clone(), behaviour.clone(), &mut rng);
        let (theirs, ours): (Vec<_>, Vec<_>) = (notes(60), notes(90).split_off(60));
        theirs.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        ours.iter().for_each(|event| _ = simulator.local.store.publish(event));
        simulator.run(MINUTE);
        let end = simulator.summary.clone().expect("an end").end;
        assert_eq!(end, End::Converged, "{mode:?}");
        assert_eq!(simulator.missing_counts(&Filter::default()), (0, 0), "{mode:?}");
        assert!((1..=8).contains(&simulator.upstream.auth_required_count), "{mode:?}");
        let mut rng = TestRng::seed_from_u64(6);
        let without_key = Settings { auth_key_file: None, ..both };
        let mut simulator = Simulator::new(without_key, behaviour, &mut rng);
        theirs.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.run(MINUTE);
        let end = simulator.summary.clone().expect("an end").end;
        assert!(matches!(end, End::AuthRequired(_)), "{mode:?}: {end:?}");
        assert!(simulator.upstream.auth_required_count <= 8, "{mode:?}");
    }
}

/// Events that are protected, don't match the filter, or came from the upstream aren't uploaded.
#[test]
fn ephemeral_events_are_uploaded_once() {
    let mut factory = Factory::unsigned(7);
    let mut rng = TestRng::seed_from_u64(9);
    let both = settings(Direction::Both, Mode::Auto);
    let scope = filter(r#"{"kinds":[1,20001]}"#);
    let mut simulator =
        Simulator::new(Settings { filter: scope, ..both }, Behaviour::default(), &mut rng);
    let wanted = parse(&factory.draft(0).kind(20_001).content("up").build());
    let others =
        [factory.draft(0).kind(20_001).tag(&["-"]).build(), factory.draft(0).kind(20_002).build()];
    simulator.publish_local_at(MINUTE, wanted.clone());
    others.iter().for_each(|event| simulator.publish_local_at(MINUTE, parse(event)));
    let theirs = parse(&factory.draft(0).kind(20_001).content("down").build());
    simulator.publish_upstream_at(MINUTE, theirs.clone());
    simulator.run(MINUTE * 2);
    assert!(simulator.upstream.store.has_broadcast(&wanted));
    assert!(simulator.local.store.has_broadcast(&theirs));
    let counts = &simulator.machine.progress().counts;
    assert_eq!((counts.sent, counts.accepted, counts.ephemeral_dropped), (1, 1, 0));
}

/// Other relays may broadcast these NIP-43 events like any ephemeral event, leaking invite codes.
#[test]
fn invite_codes_and_join_or_leave_requests_are_never_mirrored() {
    let mut factory = Factory::unsigned(7);
    let mut rng = TestRng::seed_from_u64(9);
    let both = settings(Direction::Both, Mode::Auto);
    let mut simulator = Simulator::new(both, Behaviour::default(), &mut rng);
    let mut events = Vec::new();
    for (kind, passes) in [(28_933, true), (28_934, false), (28_935, false), (28_936, false)] {
        let [ours, theirs] = [0, 1].map(|author| parse(&factory.draft(author).kind(kind).build()));
        simulator.publish_local_at(MINUTE, ours.clone());
        simulator.publish_upstream_at(MINUTE, theirs.clone());
        events.push((ours, theirs, passes));
    }
    simulator.run(MINUTE * 2);
    for (ours, theirs, passes) in events {
        assert_eq!(simulator.upstream.store.has_broadcast(&ours), passes, "{}", ours.kind());
        assert_eq!(simulator.local.store.has_broadcast(&theirs), passes, "{}", theirs.kind());
    }
}

/// The dropped events are counted, and the connection stays open.
#[test]
fn ephemeral_events_are_dropped_if_the_upstream_does_not_answer() {
    let mut factory = Factory::unsigned(7);
    let mut rng = TestRng::seed_from_u64(9);
    let mut up = settings(Direction::Up, Mode::Auto);
    up.limits.send_events_max = 6;
    let mut simulator = Simulator::new(up, Behaviour::default(), &mut rng);
    for at in 0..100 {
        let event = factory.draft(0).kind(20_001).content(&at.to_string()).build();
        simulator.publish_local_at(MINUTE + Duration::from_millis(at), parse(&event));
    }
    simulator.run(MINUTE - Duration::from_secs(1));
    simulator.upstream.behaviour.ignore_one_in = 1;
    simulator.run(MINUTE * 5);
    let counts = &simulator.machine.progress().counts;
    assert_eq!((counts.sent, counts.ephemeral_dropped, counts.connections), (6, 94, 1));
    simulator.upstream.behaviour.ignore_one_in = 0;
    let event = parse(&factory.draft(0).kind(20_001).content("later").build());
    simulator.publish_local_at(MINUTE * 6, event.clone());
    simulator.run(MINUTE * 7);
    assert!(simulator.upstream.store.has_broadcast(&event));
}

#[test]
fn endless_page_ends_the_connection() {
    let mut machine = Machine::new(settings(Direction::Down, Mode::Req), 0);
    let second = Duration::from_secs(1);
    let (wall, limits) = (Timestamp(START_TIME), RelayLimits::default());
    machine.handle(second, Side::From, Input::Connected { wall, limits });
    let mut page = None;
    while let Some((_, effect)) = machine.poll() {
        if let Effect::Send(text) = effect {
            let sub = text.split('"').nth(3).expect("a subscription").to_owned();
            if page.replace(sub.clone()).is_none() {
                let eose = FromRelay::Eose { sub: sub.into(), hint: EoseHint::None };
                machine.handle(second, Side::From, Input::Received(eose));
            }
        }
    }
    let mut factory = Factory::unsigned(7);
    let sub: Box<str> = page.expect("a page was asked for").into();
    let is_given_up = (0..30_000).any(|at| {
        let event = parse(&factory.note(0, START_TIME - at, ""));
        let message = FromRelay::Event { sub: sub.clone(), event };
        machine.handle(second, Side::From, Input::Received(message));
        std::iter::from_fn(|| machine.poll()).any(|(_, it)| matches!(it, Effect::Reconnect { .. }))
    });
    assert!(is_given_up);
}

/// The upstream applies its limit before removing hidden events, so no response reveals the limit.
#[test]
fn events_behind_hidden_ones_are_not_mistaken_for_withheld() {
    for seed in 0..10 {
        let mut rng = TestRng::seed_from_u64(seed);
        let mut factory = Factory::unsigned(seed);
        let events: Vec<Event> = (0..46)
            .map(|age| parse(&factory.draft(0).kind(1).at(START_TIME - 100 - age).build()))
            .collect();
        let hidden = events[1..41].iter().map(|event| event.id()).collect();
        let behaviour = Behaviour { hidden, results_max: 20, ..Behaviour::default() };
        let settings = settings(Direction::Down, Mode::Negentropy);
        let mut simulator = Simulator::new(settings, behaviour, &mut rng);
        events.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
        simulator.run(MINUTE);
        assert_eq!(simulator.stored(), 6, "seed {seed}");
    }
}

/// The upstream loses the event in a failed commit, so no comparison can bring it in the meantime.
#[test]
fn rejected_event_is_checked_again_when_it_is_republished_upstream() {
    let mut rng = TestRng::seed_from_u64(1);
    let event = parse(&Factory::unsigned(1).note(0, START_TIME, ""));
    let settings = settings(Direction::Down, Mode::Negentropy);
    let mut simulator = Simulator::new(settings, Behaviour::default(), &mut rng);
    simulator.local.store.blocked.insert(event.id());
    simulator.publish_upstream_at(MINUTE / 2, event.clone());
    simulator.run(MINUTE);
    assert_eq!((simulator.counts().blocked, simulator.stored()), (1, 0));

    simulator.upstream.store = Store::new();
    simulator.local.store.blocked.clear();
    simulator.publish_upstream_at(2 * MINUTE, event);
    simulator.run(3 * MINUTE);
    assert_eq!(simulator.stored(), 1);
}
