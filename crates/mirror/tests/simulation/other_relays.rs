//! Relays that rate-limit large NIP-77 sets, or that lack `&t` filters (NIP-91).

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{Direction, End, Settings};
use zeolite_proto::{Event, Filter};
use zeolite_testkit::{Factory, TestRng};

use crate::simulator::{START_TIME, Simulator};
use crate::store::parse;
use crate::support::{HOUR, history, ids, mirror, once};
use crate::upstream_behaviour::{AndTags, Behaviour, Negentropy};

#[test]
fn set_that_is_rate_limited_for_its_size_is_halved_without_a_long_wait() {
    for (text, seconds) in [("too many negentropy items", 5), ("not so much at once", 30)] {
        let negentropy = Negentropy::Supported { cap: 100, reports_cap: false, frame_bytes_max: 0 };
        let behaviour =
            Behaviour { large_set_rate_limit: Some(text), ..Behaviour::with(negentropy) };
        let rng = &mut TestRng::seed_from_u64(1);
        let mut simulator = mirror(once(), behaviour, &history(300, 36_000, &[1]), rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 300), "{text}");
        assert_eq!(simulator.counts().pages, 0, "{text}");
        assert!(simulator.now() < Duration::from_secs(seconds), "{text}: {:?}", simulator.now());
    }
}

#[test]
fn set_is_not_halved_if_the_rate_limit_names_a_wait() {
    let until = Some(Duration::from_secs(400));
    let behaviour = Behaviour { rate_limited_until: until, ..Behaviour::default() };
    let rng = &mut TestRng::seed_from_u64(1);
    let settings = Settings { timeout_s: 60, ..once() };
    let mut simulator = mirror(settings, behaviour, &history(300, 10, &[1]), rng);
    assert_eq!((simulator.end(), simulator.counts().splits), (End::Converged, 0));
}

/// Every twentieth note has both tags, and the others have one.
fn tagged_notes(seed: u64) -> Vec<Event> {
    let mut factory = Factory::unsigned(seed);
    let note = |at: u64| {
        let tags: &[&str] = match at % 20 {
            19 => &["tea", "green"],
            0..10 => &["tea"],
            _ => &["green"],
        };
        let mut draft = factory.draft(0).at(START_TIME - 100 - at);
        for tag in tags {
            draft = draft.tag(&["t", tag]);
        }
        parse(&draft.build())
    };
    (0..100).map(note).collect()
}

fn green_tea() -> Filter {
    Filter::new().tag_all('t', ["tea", "green"])
}

#[test]
fn and_filter_transfers_exactly_its_matches_whatever_the_relay_makes_of_it() {
    let (theirs, ours) = (tagged_notes(1), tagged_notes(2));
    for and_tags in [AndTags::Supported, AndTags::Ignored, AndTags::Rejected] {
        for base in [Behaviour::default(), Behaviour::without_negentropy()] {
            let case = format!("{and_tags:?} {:?}", base.negentropy);
            let is_compared = matches!(base.negentropy, Negentropy::Supported { .. });
            let behaviour = Behaviour { and_tags, results_max: 20, ..base };
            let settings = Settings { filter: green_tea(), dir: Direction::Both, ..once() };
            let dry = Settings { dry_run: true, ..settings.clone() };
            let rng = &mut TestRng::seed_from_u64(1);
            let mut simulator = mirror(dry, behaviour, &theirs, rng);
            ours.iter().for_each(|event| _ = simulator.local.store.publish(event));
            assert_eq!(simulator.end(), End::DryRun, "{case}");
            assert_eq!((simulator.counts().need, simulator.counts().have), (5, 5), "{case}");

            for expected in [5, 0] {
                simulator.restart(settings.clone(), HOUR);
                assert_eq!(simulator.end(), End::Converged, "{case}");
                let counts = simulator.counts();
                let transferred = (counts.stored, counts.accepted, counts.unasked);
                assert_eq!(transferred, (expected, expected, 0), "{case}");
            }
            assert_eq!(simulator.missing_counts(&green_tea()), (0, 0), "{case}");
            // A repeat samples some of the matches, and fetches none of the other events again.
            let matches = ids(&simulator.local.store.query(&green_tea()));
            let requested = simulator.upstream.requested.iter();
            let mut requested = requested.flat_map(|filter| filter.ids.iter().flatten());
            assert!(!is_compared || requested.all(|id| matches.contains(id)), "{case}");
        }
    }
}

#[test]
fn and_filter_applies_to_live_events_and_between_relays() {
    let (theirs, ours, live) = (tagged_notes(1), tagged_notes(2), tagged_notes(3));
    let behaviour = Behaviour { and_tags: AndTags::Rejected, ..Behaviour::default() };
    let settings = Settings { filter: green_tea(), dir: Direction::Both, ..Settings::default() };
    let rng = &mut TestRng::seed_from_u64(1);
    let mut simulator = Simulator::between_relays(settings, [behaviour.clone(), behaviour], rng);
    theirs.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
    let into = simulator.into.as_mut().expect("two relays");
    ours.iter().for_each(|event| _ = into.store.publish(event));
    for event in live {
        simulator.publish_upstream_at(Duration::from_secs(60), event);
    }
    simulator.run(Duration::from_secs(120));

    assert_eq!((simulator.failures(), simulator.missing_counts(&green_tea())), (vec![], (0, 0)));
    let into = &simulator.into.as_ref().expect("two relays").store;
    let held = [&simulator.upstream.store, into].map(|it| ids(&it.query(&Filter::new())).len());
    assert_eq!(held, [205, 110]);
}
