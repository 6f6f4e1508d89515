//! Upstreams with random combinations of faults. A mirror must terminate, avoid retry storms, and
//! either copy everything or report that it hasn't. `just simulate-mirror` runs 10,000 scenarios.

mod busy_upstream;
mod data_loss;
mod live;
mod stale_sync_state;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_mirror::{Cause, Direction, End, Machine, Mode, Settings};
use zeolite_policy::{Retention, RetentionRule};
use zeolite_proto::{Event, Filter, Timestamp};
use zeolite_testkit::{Factory, TestRng, for_seeds_including};

use crate::simulator::{START_TIME, Simulator};
use crate::store::{Store, parse};
use crate::support::{ids, mirror, once};
use crate::upstream::Profile;
use crate::upstream_behaviour::{Behaviour, Negentropy, OversizeResponse, RejectionStyle};

/// The bound in `docs/reference/mirror.md`: the requests in flight, plus five per second.
pub(crate) const REJECTIONS_PER_SECOND_MAX: usize = 20;

pub(crate) const KINDS: [u16; 14] = [1, 1, 1, 4, 6, 7, 16, 20, 42, 1059, 1111, 1984, 9735, 9802];

/// Seeds that have exposed a bug in this module's tests.
const REGRESSION_SEEDS: [u64; 9] = [
    355,
    110_042_543,
    810_318_007,
    1_402_516_035,
    2_026_878_272,
    2_764_399_555,
    3_122_050_406,
    3_705_599_398,
    4_167_600_756,
];

/// Minimum number of newest events that the mirror samples to verify sets and author lists.
const MIRROR_SET_SAMPLE: usize = 24;
const COLLECTOR_SET_SAMPLE: usize = 1;
const LIST_SAMPLE: usize = 20;

/// Generates a random history, newest first.
pub(crate) fn random_events(rng: &mut TestRng) -> Vec<Event> {
    let mut factory = Factory::unsigned(21);
    let authors = *[3, 130].choose(rng).expect("two");
    let step_max = *[2, 60, 100_000].choose(rng).expect("three");
    let mut at = START_TIME - rng.random_range(0..1000);
    let count = *[0, 1, 20, 150, 400].choose(rng).expect("five");
    let event = |number: u32| {
        at -= rng.random_range(0..=step_max);
        let bytes = if rng.random_ratio(1, 60) { rng.random_range(0..150_000) } else { 0 };
        let draft =
            factory.draft(rng.random_range(0..authors)).kind(*KINDS.choose(rng).expect("some"));
        parse(&draft.at(at).content(&format!("{number}{}", ".".repeat(bytes))).build())
    };
    (0..count).map(event).collect()
}

pub(crate) fn random_filter(events: &[Event], rng: &mut TestRng) -> Filter {
    let mut filter = Filter::new();
    if rng.random_ratio(1, 3) {
        filter = filter.kinds(KINDS);
    }
    if let Some(event) = events.choose(rng) {
        if rng.random_ratio(1, 3) {
            filter = filter.authors(events.iter().map(Event::pubkey));
        }
        match rng.random_range(0..8) {
            0 => filter.since = Some(Timestamp(event.created_at().0 - 1)),
            1 => filter.until = Some(Timestamp(event.created_at().0 + 1)),
            _ => {}
        }
    }
    filter
}

fn random_negentropy(rng: &mut TestRng) -> Negentropy {
    match rng.random_range(0..12) {
        0..5 => Negentropy::UNLIMITED,
        5 => Negentropy::Supported { cap: 60, reports_cap: rng.random(), frame_bytes_max: 4096 },
        6 => Negentropy::switched_off(),
        7 => Negentropy::Silent,
        8 => Negentropy::Disconnects,
        _ => Behaviour::without_negentropy().negentropy,
    }
}

fn random_behaviour(events: &[Event], rng: &mut TestRng) -> Behaviour {
    let mut behaviour = Behaviour::with(random_negentropy(rng));
    behaviour.style =
        *[RejectionStyle::Closed, RejectionStyle::NoticeAndEose, RejectionStyle::Notice]
            .choose(rng)
            .expect("three");
    for _ in 0..rng.random_range(1..=5) {
        add_random_fault(&mut behaviour, events, rng);
    }
    if rng.random_ratio(1, 8) {
        behaviour.drops_input_for = Duration::from_millis(rng.random_range(2..200));
    }
    behaviour.ignores_empty_filter = rng.random_ratio(1, 8);
    behaviour
}

fn random_settings(events: &[Event], rng: &mut TestRng) -> Settings {
    Settings {
        filter: random_filter(events, rng),
        dir: *[Direction::Down, Direction::Both, Direction::Up].choose(rng).expect("three"),
        mode: *[Mode::Auto, Mode::Auto, Mode::Req, Mode::Negentropy].choose(rng).expect("four"),
        auth_key_file: rng.random_ratio(1, 2).then(|| "key".into()),
        ..Settings::default()
    }
}

/// Formats the settings, faults and progress for a failure message.
fn describe(simulator: &Simulator<'_>) -> String {
    let Settings { dir, mode, live_only, auth_key_file, filter, .. } = simulator.machine.settings();
    let values = filter.value_count();
    let faults = simulator.upstream.behaviour.faults();
    let into = simulator.into.as_ref().map(|into| into.behaviour.faults());
    format!(
        "{dir:?} {mode:?}, live only: {live_only}, {auth_key_file:?}, {values} values\n{faults}\ninto: {into:?}\n{:?}",
        simulator.machine.progress()
    )
}

/// Asserts that the mirror fails exactly if it downloads private kinds, by name or with `private`,
/// from an upstream that guards them. It must have no key. A session for people only notes it.
#[track_caller]
fn assert_fails_only_for_private_kinds(simulator: &Simulator<'_>, is_for_people: bool) {
    let settings = simulator.machine.settings();
    let behaviour = &simulator.upstream.behaviour;
    let is_guarded = behaviour.guards_private_kinds
        || matches!(behaviour.profile, Some(Profile::Strfry | Profile::Zeolite));
    let kinds = settings.filter.kinds.as_deref();
    let is_wanted = kinds.map_or(settings.sends_private(), |it| it.iter().any(|kind| kind.0 == 4));
    let is_unread = settings.dir.is_down() && is_guarded && is_wanted;
    let trace = describe(simulator);
    assert_eq!(simulator.finding(Cause::PrivateUnread).is_some(), is_unread, "{trace}");
    let expected = Vec::from_iter((is_unread && !is_for_people).then_some("private_unread"));
    assert_eq!(simulator.failures(), expected, "{trace}");
    if let Some(summary) = &simulator.summary {
        assert_eq!(summary.end == End::Converged, expected.is_empty(), "{trace}");
    }
}

fn add_random_fault(behaviour: &mut Behaviour, events: &[Event], rng: &mut TestRng) {
    match rng.random_range(0..27) {
        0 => behaviour.set_events_max = *[0, 10, 100].choose(rng).expect("three"),
        1 => behaviour.unlisted = ids(events.iter().filter(|event| event.kind().0 == 1)),
        2 => behaviour.guards_private_kinds = true,
        3 => behaviour.requires_auth = true,
        4 => behaviour.disconnects_before_auth = true,
        5 => behaviour.kinds_max = 10,
        6 => behaviour.authors_max = 30,
        7 => behaviour.author_cutoff = *[100, 40].choose(rng).expect("two"),
        8 => behaviour.rejects_empty_filter = true,
        9 => {
            let start = Duration::from_millis(rng.random_range(0..300));
            behaviour.outage =
                start..start + Duration::from_secs(*[1, 10, 9999].choose(rng).expect("three"));
        }
        10 => behaviour.ignores_until = true,
        11 => behaviour.ignores_limit = true,
        12 => behaviour.ignores_zero_until = true,
        13 => {
            behaviour.results_max = *[20, 100].choose(rng).expect("two");
            behaviour.stated_results_max = *[None, Some(500)].choose(rng).expect("two");
        }
        14 => behaviour.hidden = ids(events.iter().filter(|_| rng.random_ratio(1, 4))),
        15 => behaviour.hidden = ids(&events[events.len() / 8..events.len() / 2]),
        16 => behaviour.omit_event_one_in = 3,
        17 => behaviour.has_nonstandard_spelling = true,
        18 => behaviour.sends_welcome_notice = true,
        19 => {
            behaviour.message_bytes_max = 131_072;
            behaviour.stated_message_bytes_max = rng.random::<bool>().then_some(131_072);
            behaviour.oversize = *[OversizeResponse::Disconnects, OversizeResponse::Notice]
                .choose(rng)
                .expect("two");
        }
        20 => behaviour.unsent_bytes_max = 600_000,
        21 => behaviour.messages_per_minute = *[20, 240].choose(rng).expect("two"),
        22 => behaviour.subscriptions_max = 3,
        23 => behaviour.disconnect_one_in = 30,
        24 => behaviour.throttle_req_one_in = 5,
        25 => behaviour.refused = ids(events.iter().filter(|_| rng.random_ratio(1, 4))),
        _ => {
            // Only relays that predate NIP-77 treat `since` and `until` as exclusive.
            behaviour.has_exclusive_bounds = true;
            behaviour.negentropy = Behaviour::without_negentropy().negentropy;
        }
    }
}

/// Whether the relay truncates the author list, but hides every event that the check would sample.
fn escapes_the_list_check(behaviour: &Behaviour, filter: &Filter, wanted: &[Event]) -> bool {
    let authors: Vec<_> = filter.authors.iter().flat_map(|keys| keys.iter().copied()).collect();
    let second_half = &authors[authors.len() / 2..];
    let requested = &second_half[..second_half.len().min(behaviour.author_cutoff)];
    let mut page =
        wanted.iter().filter(|event| requested.contains(&event.pubkey())).take(LIST_SAMPLE);
    authors.len() > behaviour.author_cutoff
        && page.all(|event| behaviour.hidden.contains(&event.id()))
}

/// Whether the missing events fall under a case that `docs/reference/mirror.md` lists as
/// undetectable. `wanted` holds the upstream's events that match the filter.
fn is_undetectable(
    simulator: &Simulator<'_>,
    filter: &Filter,
    wanted: &[Event],
    missing_here: usize,
    set_sample: usize,
) -> bool {
    let behaviour = &simulator.upstream.behaviour;
    if missing_here == 0 {
        // Random disconnects hit every upload of a large event, so it was reported as too large.
        return behaviour.disconnect_one_in > 0 && simulator.finding(Cause::TooLarge).is_some();
    }
    let showed_nothing = simulator.finding(Cause::NothingShown).is_some();
    let looks_empty = showed_nothing && !behaviour.hidden.is_empty();
    // With few events, two responses can omit the same ones by chance.
    let loses_the_same = behaviour.omit_event_one_in > 0 && wanted.len() < 50;
    let is_unlisted = |event: &Event| {
        behaviour.unlisted.contains(&event.id()) && !behaviour.hidden.contains(&event.id())
    };
    // A relay that ignores `until` fills its set with newer events too.
    let listed = simulator.upstream.store.query(&Filter { until: None, ..filter.clone() }).len();
    let is_set_short = behaviour.set_events_max < listed
        || wanted.iter().any(is_unlisted)
        || unlisted_private(simulator, simulator.machine.settings(), wanted) == missing_here;
    let cuts_both_ways = behaviour.ignores_until && is_set_short;
    let escapes_the_sample =
        wanted.iter().any(is_unlisted) && !wanted.iter().take(set_sample).any(is_unlisted);
    looks_empty
        || loses_the_same
        || cuts_both_ways
        || escapes_the_sample
        || escapes_the_list_check(behaviour, filter, wanted)
}

/// Counts the private events that are missing locally because the upstream serves them after
/// authentication, but omits them from its NIP-77 sets.
fn unlisted_private(simulator: &Simulator<'_>, settings: &Settings, events: &[Event]) -> usize {
    let behaviour = &simulator.upstream.behaviour;
    let filter = &settings.filter;
    if !behaviour.guards_private_kinds || settings.auth_key_file.is_none() || filter.kinds.is_none()
    {
        return 0;
    }
    let private = events.iter().filter(|event| [4, 1059].contains(&event.kind().0));
    let served =
        private.filter(|it| filter.matches(it.view()) && !behaviour.hidden.contains(&it.id()));
    served.filter(|event| simulator.local.store.get(&event.id()).is_none()).count()
}

/// Counts the transferable events that were not copied, as (downloads, uploads).
fn missing(simulator: &Simulator<'_>, settings: &Settings) -> (usize, usize) {
    let upstream = &simulator.upstream;
    let behaviour = &upstream.behaviour;
    let local = &simulator.local.store;
    let is_served = |event: &&Event| {
        let is_locked = behaviour.guards_private_kinds
            && settings.auth_key_file.is_none()
            && [4, 1059].contains(&event.kind().0);
        !behaviour.hidden.contains(&event.id()) && !is_locked
    };
    let is_taken = |event: &&Event| {
        !behaviour.refused.contains(&event.id())
            && event.message().len() <= behaviour.message_bytes_max
    };
    let mut there = upstream.store.query(&settings.filter);
    there.retain(|event| !local.is_too_old(event));
    let down = there.iter().filter(is_served).filter(|event| local.get(&event.id()).is_none());
    let here = local.query(&settings.filter);
    let up = here.iter().filter(is_taken).filter(|event| upstream.store.get(&event.id()).is_none());
    (
        if settings.dir.is_down() { down.count() } else { 0 },
        if settings.dir.is_up() { up.count() } else { 0 },
    )
}

/// Limits the store to the newer part of `events`, apart from some kinds and authors.
fn add_random_retention(store: &mut Store, events: &[Event], rng: &mut TestRng) {
    let age_s_max = events.choose(rng).map(|event| START_TIME - event.created_at().0);
    let kinds = ["1", "4-7", "1000-9999"].into_iter().filter(|_| rng.random());
    let except_kinds = kinds.map(|range| range.parse().expect("a range")).collect();
    let except_authors = events.iter().take(rng.random_range(0..4)).map(Event::pubkey).collect();
    let rule =
        RetentionRule { except_kinds, except_authors, age_s_max, ..RetentionRule::default() };
    store.retention = Arc::new(Retention { rules: vec![rule], ..Retention::default() });
    store.now = START_TIME;
}

#[test]
fn no_run_claims_success_while_events_are_missing() {
    assert_runs_report_missing_events(300, |_, _, _| {});
}

#[test]
fn no_run_into_a_store_with_retention_claims_success_while_events_are_missing() {
    assert_runs_report_missing_events(150, add_random_retention);
}

#[allow(clippy::print_stdout, reason = "the report of a long run")]
fn assert_runs_report_missing_events(seeds: u64, prepare: fn(&mut Store, &[Event], &mut TestRng)) {
    let [runs, successes, excused] = [(); 3].map(|()| Cell::new(0));
    for_seeds_including(&REGRESSION_SEEDS, seeds, |rng| {
        let events = random_events(rng);
        let behaviour = random_behaviour(&events, rng);
        let settings = Settings {
            filter: random_filter(&events, rng),
            dir: *[Direction::Down, Direction::Down, Direction::Both, Direction::Up]
                .choose(rng)
                .expect("four"),
            mode: if rng.random_ratio(1, 8) { Mode::Negentropy } else { Mode::Auto },
            auth_key_file: rng.random_ratio(2, 3).then(|| "key".into()),
            ..once()
        };
        let own = if settings.dir.is_up() { 4 } else { 0 };
        let (ours, theirs): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|_| rng.random_ratio(own, 20));
        let shared = rng.random_range(0..=theirs.len()) * usize::from(rng.random_ratio(1, 3));
        let mut simulator = mirror(settings.clone(), behaviour, &theirs, rng);
        ours.iter()
            .chain(&theirs[..shared])
            .for_each(|event| _ = simulator.local.store.publish(event));
        prepare(&mut simulator.local.store, &theirs, simulator.rng);
        simulator.machine.set_horizon(simulator.local.store.horizon());
        if simulator.rng.random_ratio(1, 4) {
            let life = Duration::from_millis(simulator.rng.random_range(0..1500));
            simulator.run(life);
            simulator.restart(settings.clone(), Duration::from_secs(1));
            simulator.machine.set_horizon(simulator.local.store.horizon());
        }
        let end = simulator.end();
        simulator.local.store.now = START_TIME + simulator.now().as_secs();

        let trace = || format!("{end}\n{}", describe(&simulator));
        let upstream = &simulator.upstream;
        assert!(upstream.peak_rejections_per_second() <= REJECTIONS_PER_SECOND_MAX, "{}", trace());
        assert!(upstream.received < 5000, "{} messages: {}", upstream.received, trace());
        runs.set(runs.get() + 1);
        if !end.is_success() {
            return;
        }
        successes.set(successes.get() + 1);
        let (down, up) = missing(&simulator, &settings);
        if down + up > 0 {
            let wanted = upstream.store.query(&settings.filter);
            assert!(
                is_undetectable(&simulator, &settings.filter, &wanted, down, MIRROR_SET_SAMPLE),
                "{down} of {} missing here, {up} there: {}",
                wanted.len(),
                trace()
            );
            excused.set(excused.get() + 1);
        }
    });
    let [runs, successes, excused] = [runs, successes, excused].map(Cell::into_inner);
    println!(
        "{runs} scenarios, {successes} successes, of which {excused} miss undetectable events"
    );
    // Require mostly successes, or a mirror that always fails would pass this test.
    assert!(runs < 100 || (successes > runs / 2 && excused < runs / 20));
}

/// The store also has events from other relays. Between sessions, the upstream gains backdated
/// events.
#[test]
fn no_collector_session_claims_success_while_events_are_missing() {
    let [visits, successes] = [(); 2].map(|()| Cell::new(0));
    for_seeds_including(&REGRESSION_SEEDS, 150, |rng| {
        let events = random_events(rng);
        let behaviour = random_behaviour(&events, rng);
        let settings = Settings {
            filter: random_filter(&events, rng),
            auth_key_file: rng.random_ratio(1, 3).then(|| "key".into()),
            ..once()
        };
        let (later, first): (Vec<_>, Vec<_>) =
            events.into_iter().partition(|_| rng.random_ratio(1, 10));
        let (elsewhere, theirs): (Vec<_>, Vec<_>) =
            first.into_iter().partition(|_| rng.random_ratio(1, 3));
        let mut simulator = mirror(settings.clone(), behaviour, &theirs, rng);
        elsewhere.iter().for_each(|event| _ = simulator.local.store.publish(event));
        simulator.make_machine = Machine::visiting;
        for new in [Vec::new(), later] {
            new.iter().for_each(|event| _ = simulator.upstream.store.publish(event));
            simulator.restart(settings.clone(), Duration::from_secs(1));
            visits.set(visits.get() + 1);
            if !simulator.end().is_success() {
                continue;
            }
            successes.set(successes.get() + 1);
            let (down, _) = missing(&simulator, &settings);
            // Pagination only samples history that an earlier session covered, and reports that.
            let is_sampled = !new.is_empty() && simulator.finding(Cause::PastNotRead).is_some();
            if down == 0 || is_sampled {
                continue;
            }
            let wanted = simulator.upstream.store.query(&settings.filter);
            let behaviour = &simulator.upstream.behaviour;
            // Only a full reconciliation detects a faulty set, and the second session is
            // incremental.
            let is_set_faulty = behaviour.set_events_max < wanted.len()
                || !behaviour.unlisted.is_empty()
                || behaviour.author_cutoff < usize::MAX
                || unlisted_private(&simulator, &settings, &new) == down;
            // A lossy relay can omit the same event on every retry, which is reported as withheld.
            let is_named =
                behaviour.omit_event_one_in > 0 && simulator.finding(Cause::Withheld).is_some();
            assert!(
                (!new.is_empty() && is_set_faulty)
                    || is_named
                    || is_undetectable(
                        &simulator,
                        &settings.filter,
                        &wanted,
                        down,
                        COLLECTOR_SET_SAMPLE
                    ),
                "{down} of {} missing after {} more: {}\n{:?}",
                wanted.len(),
                new.len(),
                behaviour.faults(),
                simulator.machine.progress(),
            );
            // Skip the next session, which would miss the same events.
            return;
        }
    });
    let [visits, successes] = [visits, successes].map(Cell::into_inner);
    assert!(visits < 100 || successes > visits / 2, "{successes} of {visits}");
}
