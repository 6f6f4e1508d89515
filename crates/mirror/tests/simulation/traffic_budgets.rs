//! Traffic budgets for initial syncs, repeat runs and uploads, and checks that no events are
//! skipped.

use std::time::Duration;

use rand::{RngExt, SeedableRng};
use zeolite_mirror::{Direction, End, Machine, Mode, Settings};
use zeolite_proto::{Event, Filter};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use crate::simulator::START_TIME;
use crate::store::{Store, parse};
use crate::support::{HOUR, history, ids, mirror, note, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::{Behaviour, Negentropy};

const SECOND: Duration = Duration::from_secs(1);

/// Every 50th event is preloaded, mimicking deletions synced first. `copied` mimics an interrupted
/// sync.
#[test]
fn sync_into_a_sparse_store_costs_few_fingerprints_and_lists_each_id_once() {
    let events = history(10_000, 10, &[1]);
    for copied in [0..0, 6_000..10_000, 0..4_000, 3_000..7_000] {
        let negentropy =
            Negentropy::Supported { cap: usize::MAX, reports_cap: false, frame_bytes_max: 16_000 };
        let rng = &mut TestRng::seed_from_u64(1);
        let behaviour = Behaviour { negentropy, ..Behaviour::default() };
        let mut simulator = mirror(once(), behaviour, &events, rng);
        for event in events.iter().step_by(50).chain(&events[copied.clone()]) {
            simulator.local.store.publish(event);
        }
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 10_000));
        let (fingerprints, bytes) = (simulator.upstream.fingerprints, simulator.upstream.neg_bytes);
        assert!(fingerprints < 1_000, "{copied:?}: {fingerprints} fingerprints");
        assert!(bytes < 64 * (11_500 - copied.len()), "{copied:?}: {bytes} bytes");
    }
}

#[test]
fn repeat_into_a_complete_copy_costs_few_round_trips_bytes_and_fingerprints() {
    let rng = &mut TestRng::seed_from_u64(1);
    let events = history(10_000, 10, &[1]);
    let mut simulator = mirror(once(), Profile::Strfry111.behaviour(), &events, rng);
    assert_eq!(simulator.end(), End::Converged);
    simulator.latency = SECOND;
    for (new, round_trips_max) in [(4, 5), (0, 4), (4, 5)] {
        simulator.restart(once(), SECOND);
        let start = simulator.now();
        for bytes in 0..new {
            simulator.upstream.store.publish(&note(START_TIME + start.as_secs(), bytes));
        }
        assert_eq!((simulator.end(), simulator.counts().stored), (End::Converged, new as u64));
        let round_trips = (simulator.now() - start).as_secs();
        let (fingerprints, bytes) = (simulator.upstream.fingerprints, simulator.upstream.neg_bytes);
        assert!(
            round_trips <= round_trips_max && bytes < 4_000 && fingerprints < 100,
            "{new} new: {round_trips} round trips, {bytes} bytes, {fingerprints} fingerprints"
        );
    }
}

/// A set of this size gets a digest of 4,096 parts, which is too fine for 100 permanent differences.
#[test]
fn first_repeat_into_a_large_copy_costs_few_fingerprints() {
    let rng = &mut TestRng::seed_from_u64(1);
    let events = history(140_000, 10, &[1]);
    let mut simulator = mirror(once(), Profile::Strfry111.behaviour(), &events, rng);
    for event in events.iter().step_by(1_400) {
        simulator.local.store.publish(&note(event.created_at().0, 0));
    }
    assert_eq!(simulator.end(), End::Converged);
    for bytes in 0..2 {
        simulator.restart(once(), SECOND);
        simulator.upstream.store.publish(&note(START_TIME, bytes));
        assert_eq!((simulator.end(), simulator.counts().stored), (End::Converged, 1));
        let fingerprints = simulator.upstream.fingerprints;
        assert!(fingerprints < 1_000, "{fingerprints} fingerprints");
    }
}

#[test]
fn download_into_a_store_with_other_events_compares_only_what_has_changed() {
    let events = history(10_000, 10, &[1]);
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), Profile::Strfry111.behaviour(), &events, rng);
    for event in events.iter().step_by(20) {
        simulator.local.store.publish(&note(event.created_at().0, 0));
    }
    assert_eq!(simulator.end(), End::Converged);
    for bytes in 0..3 {
        simulator.restart(once(), SECOND);
        simulator.upstream.store.publish(&note(START_TIME, bytes));
        assert_eq!((simulator.end(), simulator.counts().stored), (End::Converged, 1));
        assert!(simulator.upstream.neg_bytes < 20_000, "{} bytes", simulator.upstream.neg_bytes);
    }
}

/// This happens when a retention rule is applied and then removed between two runs.
#[test]
fn events_that_the_store_silently_loses_are_downloaded_again() {
    let events = history(1_000, 10, &[1]);
    for make_machine in [Machine::new, Machine::visiting] {
        for withheld in [0, 100] {
            let hidden = ids(&events[100..100 + withheld]);
            let behaviour = Behaviour { hidden, ..Behaviour::default() };
            let rng = &mut TestRng::seed_from_u64(1);
            let mut simulator = mirror(once(), behaviour, &events, rng);
            simulator.make_machine = make_machine;
            for lost in [0..0, 288..1_000, 288..1_000, 0..1, 0..0, 500..501, 0..1_000] {
                let lost_ids = ids(&events[lost.clone()]);
                let before = std::mem::replace(&mut simulator.local.store, Store::new());
                for event in before.query(&Filter::new()) {
                    if !lost_ids.contains(&event.id()) {
                        simulator.local.store.publish(&event);
                    }
                }
                simulator.restart(once(), SECOND);
                let result = (simulator.end(), simulator.stored());
                assert_eq!(result, (End::Converged, 1_000 - withheld), "{lost:?}");
            }
        }
    }
}

#[test]
fn rejections_expire_after_a_week_of_daily_runs() {
    let events = history(100, 10, &[1]);
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), Behaviour::default(), &events, rng);
    simulator.local.store.blocked = ids(&events);
    for day in 0..9 {
        let blocked = if day % 7 == 0 { 100 } else { 0 };
        assert_eq!(
            (simulator.end(), simulator.counts().blocked),
            (End::Converged, blocked),
            "{day}"
        );
        simulator.restart(once(), HOUR * 24);
    }
}

#[test]
fn digest_from_an_earlier_release_loads_but_does_not_hide_local_losses() {
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = mirror(once(), Behaviour::default(), &history(100, 10, &[1]), rng);
    assert_eq!(simulator.end(), End::Converged);
    let mut record = serde_json::to_value(simulator.machine.record()).expect("JSON");
    for outline in record["outlines"].as_object_mut().expect("outlines").values_mut() {
        *outline = serde_json::json!({
            "message": outline["message"], "detail": "", "local": null, "span": outline["span"],
            "taken_at": START_TIME, "expires_at": START_TIME + 1_000_000,
        });
    }
    simulator.machine.resume(serde_json::from_value(record).expect("a record"));
    simulator.local.store = Store::new();
    simulator.restart(once(), SECOND);
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 100));
}

#[test]
fn paginating_past_hidden_events_is_nearly_as_fast_as_nip77() {
    let events = history(12_000, 10, &[1, 1, 1, 1, 7, 7, 7, 4]);
    let [by_ids, by_pages] = [Mode::Auto, Mode::Req].map(|mode| {
        let rng = &mut TestRng::seed_from_u64(1);
        let behaviour = Behaviour { stated_results_max: Some(50), ..Profile::Strfry.behaviour() };
        let mut simulator = mirror(Settings { mode, ..once() }, behaviour, &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 10_500), "{mode:?}");
        assert_eq!(simulator.counts().pages > 0, mode == Mode::Req);
        simulator.now()
    });
    assert!(by_pages < by_ids * 3 / 2, "{by_pages:?} and {by_ids:?} on the virtual clock");
}

#[test]
fn upload_of_few_events_downloads_few_ids() {
    let events = history(10_005, 10, &[1]);
    let (ours, theirs): (Vec<_>, Vec<_>) =
        events.into_iter().enumerate().partition(|(at, _)| at % 2_001 == 1_000);
    let theirs: Vec<_> = theirs.into_iter().map(|(_, event)| event).collect();
    let rng = &mut TestRng::seed_from_u64(3);
    let settings = Settings { dir: Direction::Up, ..once() };
    let mut simulator = mirror(settings, Profile::Strfry.behaviour(), &theirs, rng);
    ours.iter().for_each(|(_, event)| _ = simulator.local.store.publish(event));
    assert_eq!((simulator.end(), simulator.counts().accepted), (End::Converged, 5));
    assert!(simulator.upstream.neg_bytes < 40_000, "{} bytes", simulator.upstream.neg_bytes);
}

#[test]
fn upload_sends_exactly_what_the_relay_lacks() {
    for_seeds(30, |rng| {
        let events = history(rng.random_range(0..1_500), rng.random_range(0..3), &[1]);
        let [here, there]: [f64; 2] = [(); 2].map(|()| rng.random::<f64>().powi(3));
        let theirs: Vec<_> =
            events.iter().filter(|_| rng.random_bool(1.0 - there)).cloned().collect();
        let ours: Vec<_> = events.iter().filter(|_| rng.random_bool(here)).collect();
        let settings = Settings { dir: Direction::Up, mode: Mode::Negentropy, ..once() };
        let mut simulator = mirror(settings, Behaviour::default(), &theirs, rng);
        ours.iter().for_each(|event| _ = simulator.local.store.publish(event));
        let (_, lacking) = simulator.missing_counts(&Filter::default());
        assert_eq!((simulator.end(), simulator.counts().sent), (End::Converged, lacking as u64));
        assert_eq!(simulator.missing_counts(&Filter::default()).1, 0);
    });
}

#[test]
fn welcome_notice_before_an_empty_page_does_not_split_filters_further() {
    for_seeds(2, |rng| {
        let mut factory = Factory::unsigned(33);
        let events: Vec<Event> = (0..24)
            .map(|author| parse(&factory.draft(author).at(START_TIME - 500).build()))
            .collect();
        let kinds = [1, 2, 3, 4, 6, 7, 8, 9, 10, 11, 12, 20];
        let filter = Filter::new().kinds(kinds).authors(events.iter().map(Event::pubkey));
        let behaviour = Behaviour {
            sends_welcome_notice: true,
            kinds_max: 10,
            ..Behaviour::without_negentropy()
        };
        let mut simulator = mirror(Settings { filter, ..once() }, behaviour, &events, rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 24));
        assert!(simulator.upstream.requested.len() < 100, "{}", simulator.upstream.requested.len());
    });
}

/// The round trips of a repeat with these filters. The upstream also has other people's requests.
fn round_trips_of_a_repeat(filters: Vec<Filter>, behaviour: Behaviour, is_collector: bool) -> u64 {
    let mut factory = Factory::unsigned(11);
    let (alice, stranger) = (factory.pubkey(0), "ab".repeat(32));
    let mut events = history(60, 10, &[1]);
    for (kind, tag) in [(1, ["p", &alice]), (5, ["e", &stranger]), (62, ["relay", "ALL_RELAYS"])] {
        let author = 10 + usize::from(kind);
        events.push(parse(&factory.draft(author).kind(kind).at(START_TIME - 50).tag(&tag).build()));
    }
    let (settings, rng) = (Settings { filters, ..once() }, &mut TestRng::seed_from_u64(1));
    let mut simulator = mirror(settings.clone(), behaviour, &events, rng);
    if is_collector {
        simulator.make_machine = Machine::visiting;
    }
    simulator.latency = SECOND;
    let mut round_trips = 0;
    for _ in 0..3 {
        simulator.restart(settings.clone(), SECOND);
        let start = simulator.now();
        assert_eq!(simulator.end(), End::Converged);
        round_trips = (simulator.now() - start).as_secs();
    }
    round_trips
}

#[test]
fn search_for_removals_shares_the_round_trips_of_a_repeat() {
    let [plain, with_requests] = [&[1][..], &[1, 5, 62]].map(|kinds| {
        let filter = Filter::new().kinds(kinds.iter().copied());
        round_trips_of_a_repeat(vec![filter], Behaviour::without_negentropy(), false)
    });
    assert!(with_requests <= plain, "{with_requests} and {plain} without NIP-77");

    let [alice, bob] = [0, 1].map(|at| history(2, 1, &[1])[at].pubkey());
    let mentions = Filter::new().kinds([1]).tag('p', [alice]);
    let [plain, with_mentions] = [Filter::new().authors([bob]), mentions].map(|second| {
        let filters = vec![Filter::new().authors([alice]), second];
        round_trips_of_a_repeat(filters, Profile::Strfry111.behaviour(), true)
    });
    assert!(with_mentions <= plain, "{with_mentions} and {plain} in a collector");
}
