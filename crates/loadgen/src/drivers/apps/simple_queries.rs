//! The twelve plain filters by which relays are usually ranked. Such a filter would be the same in
//! every request, so each one here has a random author, id or `until`.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};
use zeolite_proto::PubKey;

use super::population::Population;
use super::request_types::{FilterInput, RequestType};

const HOUR_S: u64 = 3_600;

type Filters = fn(&Population<'_>, &mut ChaCha8Rng) -> Vec<Value>;

pub(super) const SIMPLE_QUERIES: [RequestType; 12] = [
    query("newest-1", 1_500, |all, rng| vec![newest(1, all, rng)]),
    query("newest-100", 400, |all, rng| vec![newest(100, all, rng)]),
    query("newest-500", 100, |all, rng| vec![newest(500, all, rng)]),
    query("author", 400, |all, rng| vec![by_author(all, rng)]),
    query("kind", 400, |all, rng| vec![by_kind(all, rng)]),
    query("author-kind", 400, |all, rng| vec![by_author_and_kind(all, rng)]),
    query("hashtag", 400, |all, rng| vec![by_hashtag(all, rng)]),
    query("hour", 100, |all, rng| vec![hour_of_notes(all, rng)]),
    query("id", 1_500, |all, rng| vec![json!({"ids": all.notes(1, rng)})]),
    query("ids-100", 200, |all, rng| vec![json!({"ids": all.notes(100, rng)})]),
    query("no-match", 1_500, |_, rng| vec![json!({"authors": [PubKey(rng.random())]})]),
    query("three-filters", 200, |all, rng| {
        vec![by_author(all, rng), by_kind(all, rng), by_hashtag(all, rng)]
    }),
];

const fn query(name: &'static str, count: usize, filters: Filters) -> RequestType {
    RequestType { name, count, input: FilterInput::Any(filters) }
}

fn newest(limit: usize, all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    json!({"until": all.recent_time(rng), "limit": limit})
}

fn by_author(all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    json!({"authors": all.everyone.sample(1, rng), "until": all.recent_time(rng), "limit": 100})
}

fn by_kind(all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    json!({"kinds": [1], "until": all.recent_time(rng), "limit": 100})
}

fn by_author_and_kind(all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    let author = all.everyone.sample(1, rng);
    json!({"kinds": [1], "authors": author, "until": all.recent_time(rng), "limit": 100})
}

fn by_hashtag(all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    json!({"#t": [all.hashtag(rng)], "until": all.recent_time(rng), "limit": 100})
}

fn hour_of_notes(all: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    let until = all.recent_time(rng);
    json!({"kinds": [1], "since": until.saturating_sub(HOUR_S), "until": until, "limit": 500})
}
