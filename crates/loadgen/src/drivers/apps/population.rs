//! Pools of corpus authors and notes, from which simulated apps sample their filter values.

use std::cmp::Reverse;

use anyhow::Context;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use sha2::{Digest, Sha256};
use zeolite_proto::{EventId, PubKey};

use super::corpus_index::{CONTACTS, Field, Index, Key, PROFILE};
use super::request::PlannedFilter;
use crate::drivers::weighted_sampling::WeightedSampler;

const RELAY_LIST: u16 = 10_002;

/// Maximum number of authors in a feed filter.
pub(super) const FOLLOWS_MAX: usize = 500;

/// `network-v2` contact lists up to this length average 11 kB, matching the recorded app traffic.
const SHORT_CONTACT_LIST_MAX: usize = 330;

/// Percentage of authors who had no contact list in the recorded app traffic.
const NO_CONTACT_LIST_PERCENT: usize = 19;

pub(super) struct Population<'a> {
    pub(super) index: &'a Index,
    /// The time of the newest note.
    pub(super) now: u64,
    /// The time of the median note.
    halfway: u64,
    pub(super) everyone: WeightedSampler<PubKey>,
    /// People with a profile, a relay list and a short contact list.
    pub(super) with_metadata: WeightedSampler<PubKey>,
    /// Authors with no profile, relay list or contact list, so metadata queries return nothing.
    pub(super) without_metadata: WeightedSampler<PubKey>,
    /// Fairly active authors who act as app users: about 100 notes and 25 wraps per million events.
    users: Vec<PubKey>,
    notes: Vec<EventId>,
}

impl<'a> Population<'a> {
    pub(super) fn new(index: &'a Index) -> anyhow::Result<Self> {
        let mut people: Vec<_> = index.author_weights().filter(|(_, notes)| *notes > 0).collect();
        people.sort_by_key(|(_, notes)| Reverse(*notes));
        let weighted = |&(key, notes): &(Key, usize)| (PubKey(index.bytes(key)), notes);
        // Fall back to all authors if nobody in the corpus belongs to the group.
        let group = |is_member: &dyn Fn(Key) -> bool| {
            WeightedSampler::new(people.iter().filter(|(key, _)| is_member(*key)).map(weighted))
                .or_else(|| WeightedSampler::new(people.iter().map(weighted)))
                .context("the corpus has no notes")
        };
        let has = |key, kind| index.count(Field::Author, key, kind) > 0;
        let has_short_list =
            |key| index.follows(key).is_some_and(|list| list.len() <= SHORT_CONTACT_LIST_MAX);
        let notes = PlannedFilter::new(index, &json!({"kinds": [1]})).matching;
        let users = people.iter().skip(people.len() / 200).take(people.len().div_ceil(150));
        Ok(Self {
            index,
            now: notes.first().map_or(0, |note| note.time),
            halfway: notes.get(notes.len() / 2).map_or(0, |note| note.time),
            everyone: group(&|_| true)?,
            with_metadata: group(&|key| {
                has(key, PROFILE) && has(key, RELAY_LIST) && has_short_list(key)
            })?,
            without_metadata: group(&|key| {
                !has(key, PROFILE) && !has(key, RELAY_LIST) && !has(key, CONTACTS)
            })?,
            users: users.map(|(key, _)| PubKey(index.bytes(*key))).collect(),
            notes: notes.iter().map(|note| note.id).collect(),
        })
    }

    pub(super) fn ago(&self, seconds: u64) -> u64 {
        self.now.saturating_sub(seconds)
    }

    /// A time within the newer half of the notes.
    pub(super) fn recent_time(&self, rng: &mut ChaCha8Rng) -> u64 {
        rng.random_range(self.halfway..=self.now)
    }

    /// Samples a hashtag by popularity. If the corpus has none, the result matches nothing.
    pub(super) fn hashtag(&self, rng: &mut ChaCha8Rng) -> &str {
        self.index.hashtags().choose(rng).map_or("nostr", String::as_str)
    }

    pub(super) fn user(&self, rng: &mut ChaCha8Rng) -> PubKey {
        *self.users.choose(rng).expect("somebody has written a note")
    }

    /// Samples authors with and without metadata, in the ratio seen in recorded app traffic.
    pub(super) fn sample_authors(&self, count: usize, rng: &mut ChaCha8Rng) -> Vec<PubKey> {
        let without_metadata = count * NO_CONTACT_LIST_PERCENT / 100;
        let mut people = self.with_metadata.sample(count - without_metadata, rng);
        people.extend(self.without_metadata.sample(without_metadata, rng));
        people.sort_unstable();
        people.dedup();
        people.shuffle(rng);
        people
    }

    /// Samples distinct notes uniformly.
    pub(super) fn notes(&self, count: usize, rng: &mut ChaCha8Rng) -> Vec<EventId> {
        self.notes.sample(rng, count).copied().collect()
    }

    /// Samples a note that no event references, or any note if 100 attempts find none.
    pub(super) fn unreferenced_note(&self, rng: &mut ChaCha8Rng) -> EventId {
        let notes = self.notes(100, rng);
        *notes.iter().find(|note| self.index.key(&note.0).is_none()).unwrap_or(&notes[0])
    }
}

/// Seeds a separate RNG for each case, so that adding a case doesn't change the others.
pub(super) fn rng_for_case(name: &str) -> ChaCha8Rng {
    ChaCha8Rng::from_seed(Sha256::digest(name).into())
}
