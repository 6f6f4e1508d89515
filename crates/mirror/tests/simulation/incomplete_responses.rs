//! The mirror must not treat a truncated, empty or rejected response as proof of completeness.

use std::time::Duration;

use rand::SeedableRng;
use zeolite_mirror::{Cause, Direction, End, Mode, Settings};
use zeolite_proto::Filter;
use zeolite_testkit::{TestRng, for_seeds, scaled};

use crate::simulator::{START_TIME, Simulator};
use crate::support::{HOUR, history, ids, mirror, note, notes_by_authors, once};
use crate::upstream_behaviour::{Behaviour, RejectionStyle};

fn rng() -> TestRng {
    TestRng::seed_from_u64(1)
}

fn with_and_without_nip77() -> [Behaviour; 2] {
    [Behaviour::default(), Behaviour::without_negentropy()]
}

#[test]
fn truncated_set_is_detected_regardless_of_local_events() {
    let events = history(300, 10, &[1]);
    for (set_events_max, held) in [(100, 0), (100, 100), (100, 30), (299, 0), (299, 299), (0, 0)] {
        let behaviour = Behaviour { set_events_max, results_max: 100, ..Behaviour::default() };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &events, &mut rng);
        events[..held].iter().for_each(|event| _ = simulator.local.store.publish(event));
        assert_eq!(
            (simulator.end(), simulator.stored()),
            (End::Converged, 300),
            "{set_events_max} {held}"
        );
        assert!(simulator.finding(Cause::Contradicted).is_some());
        let opens = simulator.upstream.neg_opens;
        simulator.restart(once(), HOUR * 48);
        assert_eq!((simulator.end(), simulator.upstream.neg_opens), (End::Converged, opens));
    }
}

/// A repeat requests the oldest events in advance, at the timestamp that the previous run found.
#[test]
fn repeat_detects_unlisted_events_at_either_end_of_the_set() {
    let events = history(1_200, 10, &[1]);
    for unlisted in [&events[..100], &events[1_100..]] {
        for has_listed_news in [false, true] {
            let mut rng = rng();
            let mut simulator = mirror(once(), Behaviour::default(), &events[100..1_100], &mut rng);
            assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 1_000));
            simulator.restart(once(), HOUR);
            simulator.upstream.behaviour.unlisted = ids(unlisted);
            let news = has_listed_news.then(|| note(events[500].created_at().0, 0));
            for event in unlisted.iter().chain(&news) {
                simulator.upstream.store.publish(event);
            }
            let expected = 1_100 + usize::from(has_listed_news);
            assert_eq!((simulator.end(), simulator.stored()), (End::Converged, expected));
        }
    }
}

#[test]
fn set_truncated_within_one_timestamp_is_detected() {
    let older = (0..30).map(|at| note(START_TIME - 9_000 - at, 0));
    let events: Vec<_> = (0..150).map(|at| note(START_TIME - 5_000, at)).chain(older).collect();
    for results_max in [20, 100, 500] {
        let behaviour = Behaviour { set_events_max: 100, results_max, ..Behaviour::default() };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &events, &mut rng);
        let is_success = simulator.end().is_success();
        assert!(simulator.finding(Cause::Contradicted).is_some(), "{results_max}");
        assert_eq!((is_success, simulator.stored() == 180), (results_max == 500, is_success));
    }
}

#[test]
fn sync_completes_if_nip77_set_is_truncated_and_its_oldest_events_are_hidden() {
    let events = history(300, 10, &[1]);
    let behaviour =
        Behaviour { set_events_max: 100, hidden: ids(&events[50..250]), ..Behaviour::default() };
    let mut rng = rng();
    let mut simulator = mirror(once(), behaviour, &events, &mut rng);
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 100));
}

#[test]
fn truncated_set_fails_in_negentropy_only_mode() {
    let behaviour = Behaviour { set_events_max: 100, ..Behaviour::default() };
    let mut rng = rng();
    let strict = Settings { mode: Mode::Negentropy, ..once() };
    let mut simulator = mirror(strict, behaviour, &history(300, 10, &[1]), &mut rng);
    assert!(matches!(simulator.end(), End::Incomplete(_)));
}

#[test]
fn dry_run_counts_are_correct_despite_a_truncated_set() {
    let events = history(300, 10, &[1]);
    let behaviour = Behaviour { set_events_max: 100, ..Behaviour::default() };
    let mut rng = rng();
    let dry = Settings { dry_run: true, dir: Direction::Both, ..Settings::default() };
    let mut simulator = mirror(dry, behaviour, &events[..290], &mut rng);
    events[50..].iter().for_each(|event| _ = simulator.local.store.publish(event));
    assert_eq!(simulator.end(), End::DryRun);
    assert_eq!((simulator.counts().need, simulator.counts().have), (50, 10));
}

#[test]
fn upload_is_complete_if_the_into_relay_truncates_its_set() {
    let mut rng = rng();
    let both = [Behaviour::default(), Behaviour { set_events_max: 100, ..Behaviour::default() }];
    let mut simulator =
        Simulator::between_relays(Settings { dir: Direction::Up, ..once() }, both, &mut rng);
    let into = simulator.into.as_mut().expect("two relays");
    history(300, 10, &[1]).iter().for_each(|event| _ = into.store.publish(event));
    assert_eq!(
        (simulator.end(), simulator.missing_counts(&Filter::default())),
        (End::Converged, (0, 0))
    );
}

/// Events that arrive after the NIP-77 snapshot are served but unlisted, as with a truncated set.
#[test]
fn events_arriving_mid_sync_are_not_mistaken_for_a_truncated_set() {
    for seed in 0..20 {
        let mut rng = TestRng::seed_from_u64(seed);
        let mut simulator = mirror(once(), Behaviour::default(), &history(200, 10, &[1]), &mut rng);
        for at in 0..100 {
            simulator
                .publish_upstream_at(Duration::from_millis(5 * at), note(START_TIME, at as usize));
        }
        assert_eq!(simulator.end(), End::Converged);
        assert_eq!((simulator.finding(Cause::Contradicted), simulator.counts().pages), (None, 0));
    }
}

#[test]
fn unlisted_dms_are_downloaded_after_auth() {
    let mut events = history(300, 10, &[1059]);
    events.extend((0..100).map(|at| note(START_TIME - at, 1)));
    for (kinds, expected) in [(Some(&[1059][..]), 300), (Some(&[1, 1059]), 400), (None, 400)] {
        let filter =
            kinds.map_or_else(Filter::new, |kinds| Filter::new().kinds(kinds.iter().copied()));
        let behaviour = Behaviour { guards_private_kinds: true, ..Behaviour::default() };
        let settings = Settings { filter, auth_key_file: Some("key".into()), ..once() };
        let mut rng = rng();
        let mut simulator = mirror(settings, behaviour, &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, expected), "{kinds:?}");
        assert_eq!(simulator.finding(Cause::PrivateKinds), None);
    }
}

#[test]
fn auth_that_a_rate_limit_drops_is_repeated() {
    // `AUTH` is the fourth message, after two requests and a `CLOSE`, so the limit drops it.
    let behaviour =
        Behaviour { guards_private_kinds: true, messages_per_minute: 3, ..Behaviour::default() };
    let settings = Settings { auth_key_file: Some("key".into()), ..once() };
    let mut rng = rng();
    let mut simulator = mirror(settings, behaviour, &history(100, 10, &[1, 1059]), &mut rng);
    simulator.run(Duration::from_millis(300));
    assert_eq!(simulator.upstream.received, 4);
    simulator.upstream.behaviour.messages_per_minute = usize::MAX;
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 100));
    assert_eq!(simulator.counts().connections, 2);
}

#[test]
fn withheld_events_are_explained_and_only_sampled_after_a_restart() {
    let events = history(200, 10, &[1, 4]);
    let private = ids(events.iter().filter(|event| event.kind().0 == 4));
    let behaviour = Behaviour { guards_private_kinds: true, ..Behaviour::default() };
    let mut rng = rng();
    let mut simulator = mirror(once(), behaviour, &events, &mut rng);
    for _ in 0..2 {
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 100));
        assert_eq!(simulator.counts().gone, 100);
        assert!(simulator.finding(Cause::Withheld).is_some_and(|what| what.contains("100")));
        assert!(simulator.finding(Cause::PrivateKinds).is_some());
        simulator.restart(once(), HOUR);
    }
    simulator.end();
    let requested =
        simulator.upstream.requested.iter().flat_map(|filter| filter.ids.iter().flatten());
    assert!((25..=50).contains(&requested.filter(|id| private.contains(id)).count()));
}

#[test]
fn filter_with_too_many_values_is_split() {
    let kinds: Vec<u16> = (100..130).collect();
    let (notes, authors) = notes_by_authors(120);
    let cases = [(history(300, 10, &kinds), Filter::new().kinds(kinds.clone())), (notes, authors)];
    for style in [RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice] {
        for (base, (events, filter)) in with_and_without_nip77()
            .into_iter()
            .flat_map(|it| cases.clone().map(|case| (it.clone(), case)))
        {
            let behaviour = Behaviour { kinds_max: 10, authors_max: 25, style, ..base };
            let case = format!("{style:?} {:?}", behaviour.negentropy);
            let mut rng = rng();
            let mut simulator = mirror(Settings { filter, ..once() }, behaviour, &events, &mut rng);
            assert_eq!(
                (simulator.end(), simulator.stored()),
                (End::Converged, events.len()),
                "{case}"
            );
            assert_eq!(simulator.counts().connections, 1, "{case}");
        }
    }
}

#[test]
fn rejected_empty_filter_is_retried_with_explicit_kinds() {
    for style in [RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice] {
        for base in with_and_without_nip77() {
            let behaviour = Behaviour { rejects_empty_filter: true, style, ..base };
            let mut rng = rng();
            let mut simulator =
                mirror(once(), behaviour, &history(30, 10, &[1, 4242, 65_535]), &mut rng);
            assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 30), "{style:?}");
        }
    }
}

#[test]
fn rejection_that_persists_after_splitting_fails_with_the_relays_message() {
    let (events, filter) = notes_by_authors(1);
    for style in [RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice] {
        for base in with_and_without_nip77() {
            let behaviour = Behaviour { authors_max: 0, style, ..base };
            let mut rng = rng();
            let settings = Settings { filter: filter.clone(), ..once() };
            let mut simulator = mirror(settings, behaviour, &events, &mut rng);
            let end = simulator.end();
            assert!(
                matches!(&end, End::Incomplete(why) if why.contains("this filter is not allowed")),
                "{style:?}: {end}"
            );
            let (received, time) = (simulator.upstream.received, simulator.now());
            assert!(
                received < 100 && time < Duration::from_secs(90),
                "{style:?}: {received}, {time:?}"
            );
        }
    }
}

#[test]
fn empty_result_contradicted_by_a_narrower_filter_fails_the_run() {
    let behaviour = Behaviour {
        rejects_empty_filter: true,
        style: RejectionStyle::Eose,
        ..Behaviour::without_negentropy()
    };
    let mut rng = rng();
    let mut simulator = mirror(once(), behaviour, &history(30, 10, &[1]), &mut rng);
    assert!(!simulator.end().is_success());
    assert!(simulator.finding(Cause::EmptyAnswers).is_some());
}

#[test]
fn empty_relay_is_a_success_with_a_note() {
    let mut rng = rng();
    let mut simulator = mirror(once(), Behaviour::without_negentropy(), &[], &mut rng);
    assert_eq!(simulator.end(), End::Converged);
    assert!(simulator.finding(Cause::NothingShown).is_some());
}

#[test]
fn authors_beyond_the_relays_cutoff_are_requested_separately() {
    let (events, filter) = notes_by_authors(250);
    for (author_cutoff, base) in
        [100, 64, 20].into_iter().flat_map(|it| with_and_without_nip77().map(|base| (it, base)))
    {
        let mut rng = rng();
        let settings = Settings { filter: filter.clone(), ..once() };
        let mut simulator =
            mirror(settings, Behaviour { author_cutoff, ..base }, &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 250), "{author_cutoff}");
    }
}

#[test]
fn transient_error_is_retried_and_batch_sizes_recover() {
    let events = history(2000, 10, &[1]);
    for style in [RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice] {
        for (base, start) in with_and_without_nip77()
            .into_iter()
            .flat_map(|it| [0, 60].map(|start| (it.clone(), start)))
        {
            let outage = Duration::from_millis(start)..Duration::from_millis(start + 1000);
            let mut rng = rng();
            let mut simulator =
                mirror(once(), Behaviour { outage, style, ..base }, &events, &mut rng);
            assert_eq!(
                (simulator.end(), simulator.stored()),
                (End::Converged, 2000),
                "{style:?} {start}"
            );
            let received = simulator.upstream.received;
            assert!(received < 120, "{style:?} {start}: {received} messages");
        }
    }
}

#[test]
fn persistent_error_fails_with_its_message_after_few_retries() {
    for base in with_and_without_nip77() {
        let behaviour = Behaviour { outage: Duration::from_millis(60)..HOUR * 99, ..base };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &history(2000, 10, &[1]), &mut rng);
        assert!(matches!(simulator.end(), End::Incomplete(why) if why.contains("is restarting")));
        assert!(
            simulator.upstream.rejections.len() < 60 && simulator.now() < Duration::from_secs(180)
        );
    }
}

#[test]
fn relay_that_ignores_until_syncs_by_nip77_or_is_reported() {
    let events = history(712, 10, &[1]);
    let [with, without] = with_and_without_nip77().map(|base| Behaviour {
        ignores_until: true,
        results_max: 500,
        ..base
    });
    let mut rng = rng();
    let mut simulator = mirror(once(), with, &events, &mut rng);
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 712));
    let mut simulator = mirror(once(), without, &events, &mut rng);
    assert!(matches!(simulator.end(), End::Incomplete(why) if why.contains("ignores `until`")));
    assert_eq!(simulator.stored(), 500);
}

#[test]
fn pagination_is_complete_despite_nonstandard_bounds_and_limits() {
    let mut events = history(400, 1, &[1]);
    events.extend((0..200).map(|at| note(START_TIME - 100 - 2 * at, 1)));
    events.extend([note(0, 1), note(1, 1), note(START_TIME + 500, 1)]);
    let base = Behaviour { results_max: 70, ..Behaviour::without_negentropy() };
    for behaviour in [
        Behaviour { has_exclusive_bounds: true, ..base.clone() },
        Behaviour { ignores_zero_until: true, ..base.clone() },
        Behaviour { ignores_since: true, ..base.clone() },
        Behaviour { ignores_limit: true, ..base.clone() },
        Behaviour { ignores_limit: true, results_max: u64::MAX, ..base.clone() },
        Behaviour { sends_oldest_first: true, ..base.clone() },
        Behaviour { sends_welcome_notice: true, has_nonstandard_spelling: true, ..base.clone() },
    ] {
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour.clone(), &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 603), "{behaviour:?}");
    }
}

#[test]
fn event_exactly_at_an_exclusive_bound_is_found() {
    let events = history(1, 1, &[1]);
    let time = events[0].created_at();
    let base = Behaviour { has_exclusive_bounds: true, ..Behaviour::without_negentropy() };
    for filter in [
        Filter::new().until(time),
        Filter::new().since(time),
        Filter::new().since(time).until(time),
    ] {
        let mut rng = rng();
        let settings = Settings { filter: filter.clone(), ..once() };
        let mut simulator = mirror(settings, base.clone(), &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 1), "{filter}");
    }
}

#[test]
fn pagination_continues_past_full_pages_of_hidden_events() {
    let events = history(1000, 1, &[1]);
    for runs in [&[(100, 250)][..], &[(100, 700)], &[(50, 200), (205, 400)]] {
        let hidden = ids(runs.iter().flat_map(|(start, end)| &events[*start..*end]));
        let expected = 1000 - hidden.len();
        let behaviour = Behaviour { hidden, results_max: 100, ..Behaviour::without_negentropy() };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, expected), "{runs:?}");
    }
}

#[test]
fn long_history_older_than_weeks_of_hidden_events_is_found() {
    for step in (56_000..66_000).step_by(1_000) {
        let events = history(150, step, &[1]);
        let behaviour = Behaviour {
            hidden: ids(&events[18..75]),
            results_max: 20,
            ..Behaviour::without_negentropy()
        };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &events, &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 93), "{step}");
    }
}

/// Pages shrink after a lost connection, or when a relay is under load.
#[test]
fn pagination_gets_past_hidden_events_even_if_pages_shrink() {
    let events = history(400, 30, &[1]);
    for requests in 1..40 {
        let hidden = ids(&events[50..200]);
        let behaviour = Behaviour { hidden, results_max: 100, ..Behaviour::without_negentropy() };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &events, &mut rng);
        let mut time = Duration::ZERO;
        while simulator.counts().pages < requests && simulator.summary.is_none() {
            time += Duration::from_millis(1);
            simulator.run(time);
        }
        simulator.upstream.behaviour.results_max = 40;
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 250), "{requests}");
    }
}

#[test]
fn run_fails_if_events_found_behind_hidden_ones_disappear() {
    let events = history(400, 30, &[1]);
    let hidden = ids(&events[50..200]);
    let behaviour = Behaviour { hidden, results_max: 100, ..Behaviour::without_negentropy() };
    let mut rng = rng();
    let mut simulator = mirror(once(), behaviour, &events, &mut rng);
    // Detects the first request that probes far enough past the hidden events to find visible ones.
    let is_deep = |filter: &Filter| filter.until.is_some_and(|it| it < events[100].created_at());
    let mut time = Duration::ZERO;
    while !simulator.upstream.requested.iter().any(is_deep) {
        assert!(simulator.summary.is_none(), "the mirror has not searched");
        time += Duration::from_micros(100);
        simulator.run(time);
    }
    simulator.upstream.behaviour.hidden = ids(&events[50..]);
    assert!(!simulator.end().is_success());
    assert!(simulator.finding(Cause::EmptyAnswers).is_some());
}

#[test]
fn lossy_relay_syncs_by_nip77_or_is_reported() {
    let events = history(300, 10, &[1]);
    let [with, without] =
        with_and_without_nip77().map(|base| Behaviour { omit_event_one_in: 5, ..base });
    let mut rng = rng();
    let mut simulator = mirror(once(), with, &events, &mut rng);
    assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 300));
    let mut simulator = mirror(once(), without, &events, &mut rng);
    assert!(!simulator.end().is_success());
    assert!(simulator.finding(Cause::Unsteady).is_some());
}

/// With so few requests, the mirror may not yet know that the relay omits events at random.
#[test]
fn randomly_omitted_last_event_is_not_mistaken_for_withheld() {
    let events = history(60, 10, &[1]);
    let behaviour = Behaviour { omit_event_one_in: 3, ..Behaviour::default() };
    for seed in 0..scaled(300) {
        let mut rng = TestRng::seed_from_u64(seed);
        let mut simulator = mirror(once(), behaviour.clone(), &events, &mut rng);
        events[..59].iter().for_each(|event| _ = simulator.local.store.publish(event));
        assert!(!simulator.end().is_success() || simulator.stored() == 60, "{seed}");
    }
}

/// One time in three, the second page omits the event at `until`, as if the bound were exclusive.
#[test]
fn random_omissions_are_not_mistaken_for_exclusive_bounds() {
    let events = history(100, 1, &[1]);
    let filter = Filter::new().since(events[79].created_at());
    let behaviour = Behaviour { omit_event_one_in: 3, ..Behaviour::without_negentropy() };
    for seed in 0..30 {
        let mut rng = TestRng::seed_from_u64(seed);
        let settings = Settings { filter: filter.clone(), ..once() };
        let mut simulator = mirror(settings, behaviour.clone(), &events, &mut rng);
        assert!(!simulator.end().is_success(), "{seed}: {} of 80 events", simulator.stored());
        assert!(simulator.finding(Cause::Unsteady).is_some());
    }
}

/// A long author list is split into chunks, each too short to show three inconsistent pages.
#[test]
fn lossy_relay_is_detected_across_small_filter_chunks() {
    let (events, filter) = notes_by_authors(120);
    let events: Vec<_> = events.into_iter().step_by(5).collect();
    let behaviour =
        Behaviour { omit_event_one_in: 3, authors_max: 30, ..Behaviour::without_negentropy() };
    let (mut runs, mut false_successes) = (0, 0);
    for_seeds(400, |rng| {
        let settings = Settings { filter: filter.clone(), ..once() };
        let mut simulator = mirror(settings, behaviour.clone(), &events, rng);
        runs += 1;
        if simulator.end().is_success() && simulator.stored() < events.len() {
            false_successes += 1;
        }
    });
    // In about one run in 200, no two pages happen to disagree.
    assert!(false_successes <= 2 + runs / 25, "{false_successes} of {runs}");
}

#[test]
fn relay_that_rejects_id_filters_is_paginated() {
    for style in [RejectionStyle::Closed, RejectionStyle::Eose] {
        let behaviour = Behaviour { rejects_id_filters: true, style, ..Behaviour::default() };
        let mut rng = rng();
        let mut simulator = mirror(once(), behaviour, &history(300, 10, &[1]), &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 300), "{style:?}");
    }
}

#[test]
fn sync_succeeds_if_the_relay_disconnects_on_requests_before_auth() {
    let behaviour = Behaviour { disconnects_before_auth: true, ..Behaviour::default() };
    let settings = Settings { auth_key_file: Some("key".into()), ..once() };
    for seed in 0..10 {
        let mut rng = TestRng::seed_from_u64(seed);
        let mut simulator =
            mirror(settings.clone(), behaviour.clone(), &history(30, 10, &[1]), &mut rng);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 30));
    }
}

#[test]
fn local_write_errors_fail_the_run() {
    for base in with_and_without_nip77() {
        let mut rng = rng();
        let mut simulator = mirror(once(), base, &history(20, 10, &[1]), &mut rng);
        simulator.local.store.is_full = true;
        assert!(matches!(simulator.end(), End::LocalFailed(_)));
        simulator.local.store.is_full = false;
        simulator.restart(once(), Duration::ZERO);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 20));
    }
}

#[test]
fn upstream_write_errors_fail_the_run() {
    for base in with_and_without_nip77() {
        let mut rng = rng();
        let mut simulator = mirror(Settings { dir: Direction::Up, ..once() }, base, &[], &mut rng);
        history(300, 10, &[1]).iter().for_each(|event| _ = simulator.local.store.publish(event));
        simulator.upstream.store.is_full = true;
        assert!(
            matches!(simulator.end(), End::Incomplete(why) if why.contains("the store is full"))
        );
        assert!(simulator.counts().sent < 600);
    }
}

#[test]
fn author_list_truncation_is_detected_despite_an_initial_outage() {
    let (events, filter) = notes_by_authors(250);
    for (seconds, base) in (1..40)
        .step_by(39_usize.div_ceil(scaled(39) as usize))
        .flat_map(|it| with_and_without_nip77().map(|base| (it, base)))
    {
        let mut rng = rng();
        let outage = Duration::ZERO..Duration::from_secs(seconds);
        let behaviour = Behaviour { author_cutoff: 40, outage, ..base };
        let settings = Settings { filter: filter.clone(), ..once() };
        let mut simulator = mirror(settings, behaviour, &events, &mut rng);
        let (is_success, stored) = (simulator.end().is_success(), simulator.stored());
        assert_eq!(is_success, stored == 250, "{stored} events after {seconds} s");
    }
}

/// The local store has events, so the relay's empty set arrives as many empty ranges. After a
/// reconnect, the outage may be over, so verification sees a correct set.
#[test]
fn set_that_an_outage_has_emptied_is_compared_again() {
    let events = history(400, 10, &[1]);
    let outage = Duration::ZERO..Duration::from_secs(1);
    let behaviour =
        Behaviour { outage, style: RejectionStyle::NoticeAndEose, ..Behaviour::default() };
    let settings = Settings { filter: Filter::new().kinds([1]), ..once() };
    zeolite_testkit::for_seeds(60, |rng| {
        let behaviour = Behaviour { disconnect_one_in: 6, ..behaviour.clone() };
        let mut simulator = mirror(settings.clone(), behaviour, &events, rng);
        events[..200].iter().for_each(|event| _ = simulator.local.store.publish(event));
        assert!(!simulator.end().is_success() || simulator.stored() == 400);
    });
}

#[test]
fn truncated_set_is_detected_after_an_outage_returned_an_empty_one() {
    let outage = Duration::ZERO..Duration::from_secs(3);
    let behaviour = Behaviour {
        outage,
        style: RejectionStyle::Notice,
        set_events_max: 100,
        ..Behaviour::default()
    };
    zeolite_testkit::for_seeds(4, |rng| {
        let mut simulator = mirror(once(), behaviour.clone(), &history(300, 1, &[1]), rng);
        simulator.make_machine = zeolite_mirror::Machine::visiting;
        simulator.restart(once(), Duration::ZERO);
        assert_eq!((simulator.end(), simulator.stored()), (End::Converged, 300));
    });
}
