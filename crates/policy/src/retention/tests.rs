//! Tests retention with example tables and against an independent oracle.

use rand::RngExt;
use zeolite_proto::{Event, EventParser};
use zeolite_testkit::{Factory, TestRng, for_seeds};

use super::*;

const NOW: u64 = 1_700_000_000;
const DAY: u64 = 86_400;

fn event(factory: &mut Factory, kind: u16, author: usize, at: u64) -> Event {
    let json = factory.draft(author).kind(kind).at(at).build().to_string();
    EventParser::new().parse(&json).expect("an event")
}

#[test]
fn kind_ranges_are_parsed_and_displayed() {
    for (text, shown) in [("7", "7"), (" 40 - 44 ", "40-44"), ("0-0", "0")] {
        assert_eq!(text.parse::<KindRange>().expect(text).to_string(), shown);
    }
    for text in ["", "x", "-1", "1-", "9-8", "1-70000", "70000", "1-2-3"] {
        assert!(text.parse::<KindRange>().is_err(), "{text}");
    }
}

use RetentionClass::{Free, Kept, TooOld};

#[test]
fn eviction_frees_extra_space_and_watermark_holds_while_nearly_full() {
    let retention = Retention { rules: vec![], bytes_max: Some(1_600), ..Retention::default() };
    for (stored, excess, upholds) in
        [(0, 0, false), (1_200, 0, false), (1_201, 0, true), (1_600, 0, true), (1_601, 101, true)]
    {
        assert_eq!(retention.excess_bytes(stored), excess, "{stored}");
        assert_eq!(retention.upholds_watermark(stored), upholds, "{stored}");
    }
    assert_eq!(Retention::default().excess_bytes(u64::MAX), 0);
}

/// An event as plain numbers, for the oracle.
#[derive(Clone, Debug)]
struct PlainEvent {
    kind: u16,
    author: usize,
    at: u64,
}

/// The oracle for age rules. Unlike the real code, it applies one rule at a time to all events.
fn oracle_ages(
    events: &[PlainEvent],
    rules: &[RetentionRule],
    authors: &[PubKey],
) -> Vec<RetentionClass> {
    let is_replaceable = |kind: u16| [0, 3].contains(&kind) || (10_000..20_000).contains(&kind);
    let mut classes: Vec<Option<RetentionClass>> =
        events.iter().map(|event| (event.kind == 5 || event.kind == 62).then_some(Kept)).collect();
    for (number, rule) in rules.iter().enumerate() {
        for (event, class) in events.iter().zip(&mut classes) {
            let within = |ranges: &[KindRange]| {
                let mut ranges = ranges.iter().map(|range| (range.0.start(), range.0.end()));
                ranges.any(|(low, high)| *low <= event.kind && event.kind <= *high)
            };
            let author = &authors[event.author];
            let has_kind = match rule.kinds.is_empty() {
                true => rule.age_s_max.is_none() || !is_replaceable(event.kind),
                false => within(&rule.kinds),
            };
            let has_author = rule.authors.is_empty() || rule.authors.contains(author);
            let is_excepted = within(&rule.except_kinds) || rule.except_authors.contains(author);
            if class.is_some() || !has_kind || !has_author || is_excepted {
                continue;
            }
            let grace = if event.kind == 1059 { 2 * DAY } else { 0 };
            *class = Some(match rule.age_s_max {
                None => Kept,
                Some(age) if event.at + age + grace < NOW => TooOld(number),
                Some(_) => Free,
            });
        }
    }
    let rest = |event: &PlainEvent| if is_replaceable(event.kind) { Kept } else { Free };
    events.iter().zip(classes).map(|(event, class)| class.unwrap_or_else(|| rest(event))).collect()
}

fn is_new(event: &PlainEvent) -> bool {
    event.at + if event.kind == 1059 { 2 * DAY } else { 0 } + 3600 >= NOW
}

fn sample<T: Clone>(rng: &mut TestRng, from: &[T], max: usize) -> Vec<T> {
    let count = rng.random_range(0..=max);
    (0..count).map(|_| from[rng.random_range(0..from.len())].clone()).collect()
}

fn rule(rng: &mut TestRng, authors: &[PubKey]) -> RetentionRule {
    let ranges = ["1", "0", "3-7", "5", "10000-10010", "0-65535", "1059"];
    let ranges = ranges.map(|range| range.parse::<KindRange>().expect("a range"));
    RetentionRule {
        kinds: sample(rng, &ranges, 2),
        authors: sample(rng, authors, 2).into_iter().collect(),
        except_kinds: sample(rng, &ranges[..5], 1),
        except_authors: sample(rng, authors, 1).into_iter().collect(),
        age_s_max: rng.random_bool(0.7).then(|| rng.random_range(1..20) * DAY / 2),
    }
}

/// For random rules and events, removals match the oracle, and events removed by age are rejected
/// if they arrive again.
#[test]
fn age_rules_and_watermark_match_the_oracle() {
    let all_kinds = [0, 1, 3, 5, 7, 62, 1059, 10_002, 30_023];
    let mut factory = Factory::unsigned(1);
    let authors = [0, 1, 2].map(|number| factory.pubkey(number).parse().expect("a key"));
    for_seeds(150, |rng| {
        let rules: Vec<_> = (0..rng.random_range(0..4)).map(|_| rule(rng, &authors)).collect();
        let plain: Vec<_> = (0..60)
            .map(|_| PlainEvent {
                kind: all_kinds[rng.random_range(0..all_kinds.len())],
                author: rng.random_range(0..3),
                at: NOW + 600 - rng.random_range(0..24) * DAY / 2,
            })
            .collect();
        let classes = oracle_ages(&plain, &rules, &authors);
        let watermark = NOW - rng.random_range(0..24) * DAY / 2;
        let retention =
            Retention { rules: rules.clone(), bytes_max: Some(1), ..Retention::default() };
        let events: Vec<_> =
            plain.iter().map(|one| event(&mut factory, one.kind, one.author, one.at)).collect();
        for (at, event) in events.iter().enumerate() {
            let (event, now) = (event.view(), Timestamp(NOW));
            assert_eq!(
                retention.classify(event, now),
                classes[at],
                "{:?} under {rules:?}",
                plain[at]
            );
            assert_eq!(retention.exempts(event), classes[at] == Kept, "{:?}", plain[at]);
            if let TooOld(rule) = classes[at] {
                let filter = retention.rules[rule].filter(now).expect("the rule has an age");
                assert!(filter.matches(event), "{:?} is not found under {rules:?}", plain[at]);
            }
            let is_list = event.kind().class() == KindClass::Replaceable;
            let is_evicted =
                classes[at] == Free && !is_new(&plain[at]) && plain[at].at <= watermark;
            let is_refused = matches!(classes[at], TooOld(_)) || (is_evicted && !is_list);
            assert_eq!(
                retention.refuses(event, now, Some(Timestamp(watermark))),
                is_refused,
                "{:?}",
                plain[at]
            );
        }
    });
}

/// The eviction watermark doesn't apply to new events, including backdated gift wraps.
#[test]
fn eviction_watermark_never_rejects_new_events() {
    let retention = Retention { bytes_max: Some(1), ..Retention::default() };
    let mut factory = Factory::unsigned(1);
    for (kind, age, is_refused) in [
        (1, 0, false),
        (1, 3600, false),
        (1, 3601, true),
        (1059, 2 * DAY, false),
        (1059, 2 * DAY + 3601, true),
    ] {
        let event = event(&mut factory, kind, 0, NOW - age);
        for watermark in [NOW, NOW + DAY] {
            let refused =
                retention.refuses(event.view(), Timestamp(NOW), Some(Timestamp(watermark)));
            assert_eq!(refused, is_refused, "kind {kind}, {age} s old, watermark {watermark}");
        }
    }
}

/// A change makes every size-limited store rescan its events, and every mirror backfill.
#[test]
fn rules_fingerprint_is_pinned() {
    assert_eq!(Retention::default().rules_fingerprint(), 0x4f53_cda1_8c2b_aa0c);
    let kinds = vec!["1-7".parse().unwrap()];
    let rules = vec![RetentionRule { kinds, age_s_max: Some(60), ..RetentionRule::default() }];
    assert_eq!(
        Retention { rules, ..Retention::default() }.rules_fingerprint(),
        0x0452_d121_5aba_bd16
    );
}
