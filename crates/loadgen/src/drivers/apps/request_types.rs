//! The types of app request that are measured individually. No request is generated twice.

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use rustc_hash::FxHashSet;
use serde_json::{Value, json};
use zeolite_proto::{EventId, PubKey};

use self::FilterInput::{Any, Follows, Notes, People, Person, Thread};
use super::corpus_index::Key;
use super::filters::{self, LIST_KINDS, with_field};
use super::population::{FOLLOWS_MAX, Population, rng_for_case};
use super::request::{Mode, Request};
use crate::drivers::weighted_sampling::weighted_shuffle;

/// Number of leading popularity samples to shuffle. Otherwise a short run would query only the most
/// popular keys, and get larger responses than a long run.
const SHUFFLED_PREFIX_LEN: usize = 1_500;

pub(super) struct RequestType {
    pub(super) name: &'static str,
    /// Number of requests to measure. Cheaper request types run more often.
    pub(super) count: usize,
    pub(super) input: FilterInput,
}

/// The values to sample for a request, with a function that builds filters from them.
pub(super) enum FilterInput {
    Person(fn(PubKey) -> Value),
    People(usize, fn(&[PubKey]) -> Value),
    /// Up to `FOLLOWS_MAX` pubkeys from one author's contact list.
    Follows(fn(&[PubKey], &Population<'_>, &mut ChaCha8Rng) -> Value),
    /// A note sampled by popularity, and the user who opens it.
    Thread(fn(EventId, PubKey) -> Vec<Value>),
    Notes(usize, fn(&[EventId]) -> Vec<Value>),
    /// The function takes its own samples.
    Any(fn(&Population<'_>, &mut ChaCha8Rng) -> Vec<Value>),
}

pub(super) const REQUEST_TYPES: [RequestType; 12] = [
    RequestType { name: "contact-list", count: 1_000, input: Person(filters::contact_list) },
    RequestType { name: "lists", count: 40, input: People(50, lists) },
    RequestType { name: "profiles", count: 600, input: People(20, filters::profiles) },
    RequestType { name: "replaceable", count: 400, input: People(20, filters::replaceable) },
    RequestType {
        name: "feed",
        count: 150,
        input: Follows(|follows, _, _| filters::feed(follows)),
    },
    RequestType { name: "next-page", count: 150, input: Follows(next_page) },
    RequestType { name: "whats-new", count: 300, input: Follows(whats_new) },
    RequestType { name: "notifications", count: 250, input: Person(filters::notifications) },
    RequestType { name: "person", count: 400, input: Person(|person| filters::feed(&[person])) },
    RequestType { name: "thread", count: 400, input: Thread(filters::thread) },
    RequestType { name: "reactions", count: 300, input: Notes(20, filters::reactions) },
    RequestType { name: "ids", count: 1_500, input: Notes(3, |ids| vec![json!({"ids": ids})]) },
];

fn lists(people: &[PubKey]) -> Value {
    json!({"kinds": LIST_KINDS, "authors": people})
}

/// A feed filter whose `until` is between one hour and three days ago.
fn next_page(follows: &[PubKey], population: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    let until = population.ago(rng.random_range(3_600..3 * 86_400));
    with_field(filters::short_feed(follows), "until", until)
}

/// A feed filter for the events since the app's last refresh, 5 to 20 minutes ago.
fn whats_new(follows: &[PubKey], population: &Population<'_>, rng: &mut ChaCha8Rng) -> Value {
    with_field(filters::feed(follows), "since", population.ago(rng.random_range(300..1_200)))
}

impl RequestType {
    /// Generates `count` distinct requests, or fewer if the corpus runs out of authors or notes.
    pub(super) fn generate(&self, population: &Population<'_>, count: usize) -> Vec<Request> {
        let generated = self.generate_filters(population, count).into_iter();
        let requests =
            generated.map(|filters| Request::new(population.index, &filters, Mode::Fetch, 1));
        let mut seen = FxHashSet::default();
        requests.filter(|request| seen.insert(request.filters_json())).collect()
    }

    fn generate_filters(&self, population: &Population<'_>, count: usize) -> Vec<Vec<Value>> {
        let index = population.index;
        let rng = &mut rng_for_case(self.name);
        let pubkey = |key: &Key| PubKey(index.bytes(*key));
        match self.input {
            Person(filter) => {
                let people = sample_by_popularity(index.author_weights(), rng);
                people.iter().take(count).map(|key| vec![filter(pubkey(key))]).collect()
            }
            People(length, filter) => {
                (0..count).map(|_| vec![filter(&population.everyone.sample(length, rng))]).collect()
            }
            Follows(filter) => {
                let people = sample_by_popularity(index.author_weights(), rng);
                let lists = people.iter().filter_map(|key| index.follows(*key)).take(count);
                let lists = lists.map(|list| list.iter().take(FOLLOWS_MAX).map(pubkey).collect());
                lists.map(|follows: Vec<_>| vec![filter(&follows, population, rng)]).collect()
            }
            Thread(filters) => {
                let notes = sample_by_popularity(index.note_weights(), rng);
                let notes = notes.iter().take(count).map(|key| EventId(index.bytes(*key)));
                notes.map(|note| filters(note, population.user(rng))).collect()
            }
            Notes(length, filters) => {
                (0..count).map(|_| filters(&population.notes(length, rng))).collect()
            }
            Any(filters) => (0..count).map(|_| filters(population, rng)).collect(),
        }
    }
}

fn sample_by_popularity(
    weighted: impl Iterator<Item = (Key, usize)>,
    rng: &mut ChaCha8Rng,
) -> Vec<Key> {
    let mut keys = weighted_shuffle(weighted, rng);
    let shuffled = SHUFFLED_PREFIX_LEN.min(keys.len());
    keys[..shuffled].shuffle(rng);
    keys
}
