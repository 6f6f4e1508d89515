use rand::RngExt;
use rand::seq::IndexedRandom;
use zeolite_policy::RetentionRule;
use zeolite_proto::{Event, EventParser};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use super::*;
use crate::machine::limits::DAY_S;
use crate::machine::plan::window::Role;

const NOW: Timestamp = Timestamp(1_800_000_000);
const KINDS: [u16; 10] = [0, 1, 4, 5, 7, 1059, 4_321, 17_777, 30_023, 30_078];
const AUTHORS: usize = 4;

fn some_of<T: Clone>(all: &[T], rng: &mut TestRng) -> Vec<T> {
    let share = if rng.random() { 0.0 } else { 0.4 };
    all.iter().filter(|_| rng.random_bool(share)).cloned().collect()
}

fn random_rule(authors: &[PubKey], rng: &mut TestRng) -> RetentionRule {
    let ranges = ["0", "1", "4-7", "1000-9999", "10000-19999", "30023"];
    let ranges = ranges.map(|range| range.parse().expect("a range"));
    RetentionRule {
        kinds: some_of(&ranges, rng),
        authors: some_of(authors, rng).into_iter().collect(),
        except_kinds: some_of(&ranges, rng),
        except_authors: some_of(authors, rng).into_iter().collect(),
        age_s_max: rng.random_ratio(3, 4).then(|| rng.random_range(1..8) * DAY_S),
    }
}

/// A time at or next to a cutoff.
fn random_time(rng: &mut TestRng) -> u64 {
    NOW.0 - rng.random_range(0..11) * DAY_S + rng.random_range(0..4) - 1
}

fn random_filter(authors: &[PubKey], rng: &mut TestRng) -> Filter {
    let (kinds, authors) = (some_of(&KINDS, rng), some_of(authors, rng));
    Filter {
        kinds: Filter::new().kinds(kinds).kinds.filter(|kinds| !kinds.is_empty()),
        authors: Filter::new().authors(authors).authors.filter(|authors| !authors.is_empty()),
        since: rng.random_ratio(1, 4).then(|| Timestamp(random_time(rng))),
        until: rng.random_ratio(1, 4).then(|| Timestamp(random_time(rng))),
        ..Filter::default()
    }
}

fn random_event(factory: &mut Factory, rng: &mut TestRng) -> Event {
    let draft =
        factory.draft(rng.random_range(0..=AUTHORS)).kind(*KINDS.choose(rng).expect("a kind"));
    EventParser::new().parse(&draft.at(random_time(rng)).json()).expect("an event")
}

#[test]
fn cut_windows_match_all_accepted_events_and_no_others_of_unnamed_kinds_and_authors() {
    for_seeds(100, |rng| {
        let mut factory = Factory::unsigned(1);
        let key = |author| PubKey::from_hex(&factory.pubkey(author)).expect("a key");
        let authors: Vec<PubKey> = (0..=AUTHORS).map(key).collect();
        let rules = (0..rng.random_range(0..4)).map(|_| random_rule(&authors[..AUTHORS], rng));
        let retention = Arc::new(Retention { rules: rules.collect(), ..Retention::default() });
        let watermark = rng.random_bool(0.5).then(|| Timestamp(random_time(rng)));
        let filter = random_filter(&authors, rng);
        let mut windows = Vec::from_iter(Window::new(&filter, Role::Main));
        let horizon = Horizon::new(Arc::clone(&retention), watermark);
        if let Some(cutoffs) = horizon.at(NOW, ListLimits::default()) {
            windows = cutoffs.cut_all(&windows);
        }
        let filters: Vec<Filter> = windows.iter().map(Window::filter).collect();
        for _ in 0..200 {
            let event = random_event(&mut factory, rng);
            let is_requested = filters.iter().any(|filter| filter.matches(event.view()));
            let is_matched = filter.matches(event.view());
            let is_wanted = is_matched && !retention.refuses(event.view(), NOW, watermark);
            let is_named = event.pubkey() != authors[AUTHORS] || retention.names_kind(event.kind());
            assert!(
                is_requested == is_wanted || (is_requested && is_matched && is_named),
                "{event:?}"
            );
        }
    });
}

#[test]
fn age_rule_for_all_kinds_adds_four_requests() {
    let rule = RetentionRule { age_s_max: Some(30 * DAY_S), ..RetentionRule::default() };
    let retention = Arc::new(Retention { rules: vec![rule], ..Retention::default() });
    let cutoffs = Horizon::new(retention, None).at(NOW, ListLimits::default()).unwrap();
    let Cut { recent, kept, .. } =
        cutoffs.cut(&Window::new(&Filter::new(), Role::Main).unwrap()).unwrap();
    assert_eq!(recent.unwrap().span.since, NOW.0 - 30 * DAY_S);
    // The common replaceable kinds with the deletions, two lists of rare ones, and backdated gift wraps.
    assert_eq!(kept.len(), 4);
    assert!(kept.iter().all(|window| window.filter().to_string().len() < 32_000));
}
