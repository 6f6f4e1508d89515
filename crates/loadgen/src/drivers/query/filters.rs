//! The `query` scenario's filters, built from the most frequent authors and tags in the corpus.

use std::hash::Hash;

use rustc_hash::FxHashMap;
use serde_json::json;
use zeolite_proto::{Kind, PubKey};

use super::oracle::{StoredEvents, TAGGED_KINDS};
use crate::drivers::random_pubkeys;

/// Returns the name and filter JSON of each benchmark query.
pub(super) fn benchmark_filters(corpus: &StoredEvents) -> Vec<(&'static str, String)> {
    let events = || corpus.events.iter();
    let notes = || events().filter(|event| event.kind == Kind::TEXT_NOTE);
    let authors = rank_by_frequency(events().map(|event| event.author));
    let authors: Vec<_> = authors.iter().map(PubKey::to_string).collect();
    let targets = rank_by_frequency(events().flat_map(|event| event.values(b'e')));
    let mentioned = rank_by_frequency(events().flat_map(|event| event.values(b'p')));
    let topics = rank_by_frequency(notes().flat_map(|event| event.values(b't')));
    let pairs = notes().flat_map(|event| event.values(b'p').map(|to| (event.author, to)));
    let (from, to) = rank_by_frequency(pairs).into_iter().next().unwrap_or((PubKey([0; 32]), ""));
    let writers = rank_by_frequency(notes().map(|event| event.author));
    let followed: Vec<_> = evenly_spaced(&writers, 300).collect();
    let quiet = &authors[authors.len().saturating_sub(3)..];
    // One moderately active author among 149 who have no events.
    let mut sparse_authors = random_pubkeys(149, 1);
    sparse_authors.push(authors[authors.len() / 2].clone());
    let mut many_authors = first(&authors, 2_000);
    many_authors.extend(random_pubkeys(2_000 - many_authors.len(), 2));
    let certain: Vec<_> = events().filter(|event| event.is_certain).collect();
    let ids: Vec<_> = evenly_spaced(&certain, 100).map(|event| event.id).collect();
    let times: Vec<_> = events().map(|event| event.time.0).collect();

    let table = [
        ("firehose", json!({"limit": 500})),
        ("small", json!({"kinds": [1], "limit": 20})),
        ("global-feed", json!({"kinds": [1], "limit": 500})),
        ("profiles", json!({"kinds": [0], "authors": first(&authors, 50)})),
        ("author-archive", json!({"authors": quiet, "limit": 500})),
        ("follow-feed", json!({"kinds": [1, 6], "authors": first(&authors, 150), "limit": 500})),
        ("home-feed", json!({"kinds": [1], "authors": followed, "limit": 50})),
        ("thread", json!({"kinds": TAGGED_KINDS, "#e": first(&targets, 1), "limit": 1000})),
        ("notifications", json!({"kinds": TAGGED_KINDS, "#p": first(&mentioned, 1), "limit": 500})),
        ("conversation", json!({"kinds": [1], "authors": [from], "#p": [to], "limit": 500})),
        ("reactions", json!({"kinds": [7], "#e": first(&targets, 150), "limit": 500})),
        ("hashtag", json!({"kinds": [1], "#t": first(&topics, 1), "limit": 500})),
        ("by-ids", json!({"ids": ids})),
        ("recent", json!({"kinds": [1], "since": times[times.len() / 5], "limit": 500})),
        ("sparse", json!({"authors": sparse_authors, "limit": 500})),
        ("many-authors", json!({"kinds": [1], "authors": many_authors, "limit": 1000})),
        ("deep-page", json!({"kinds": [1], "until": times[times.len() * 4 / 5], "limit": 500})),
    ];
    table.into_iter().map(|(name, filter)| (name, filter.to_string())).collect()
}

fn first<T: Clone>(list: &[T], count: usize) -> Vec<T> {
    list[..count.min(list.len())].to_vec()
}

/// Returns up to `count` evenly spaced elements, starting from the end.
fn evenly_spaced<T>(list: &[T], count: usize) -> impl Iterator<Item = &T> {
    list.iter().rev().step_by(list.len().div_ceil(count).max(1))
}

/// Returns the distinct items, most frequent first. Ties are sorted by value, for determinism.
fn rank_by_frequency<T: Hash + Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut counts = FxHashMap::default();
    items.for_each(|item| *counts.entry(item).or_insert(0_u32) += 1);
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_unstable_by(|(a, n), (b, m)| m.cmp(n).then_with(|| a.cmp(b)));
    counts.into_iter().map(|(item, _)| item).collect()
}
