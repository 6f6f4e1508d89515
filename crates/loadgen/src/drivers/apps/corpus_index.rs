//! An inverted index of a corpus, for computing expected results. It shares no code with the store.

mod select;

use std::cmp::Reverse;
use std::path::Path;

use rustc_hash::FxHashMap;
use sha2::{Digest, Sha256};
use zeolite_proto::{EventId, EventRef, TagStr};

use crate::corpus::{EffectiveBuilder, Fate, Stored};
use crate::drivers::now;
use crate::drivers::result_diff::Match;

pub(super) const PROFILE: u16 = 0;
const NOTE: u16 = 1;
pub(super) const CONTACTS: u16 = 3;
const REACTION: u16 = 7;

/// An interned pubkey or tag value, numbered in order of first appearance in the corpus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key(u32);

/// The part of an event in which an indexed value appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Field {
    Author,
    Tag(u8),
}

#[derive(Default)]
pub(super) struct Index {
    keys: Vec<[u8; 32]>,
    interned: FxHashMap<[u8; 32], Key>,
    /// The events that a relay may hold, newest first.
    events: Vec<Match>,
    /// Posting lists: maps (field, value, kind) to ascending positions in `events`.
    positions: FxHashMap<(Field, Key, u16), Vec<u32>>,
    positions_by_kind: FxHashMap<u16, Vec<u32>>,
    positions_by_id: FxHashMap<EventId, u32>,
    /// Each author's follows, if the contact list is non-empty and every relay must store it.
    follows: FxHashMap<Key, Vec<Key>>,
    /// Every use of a hashtag.
    hashtags: Vec<String>,
}

/// A parsed event that will be indexed unless it turns out to be deleted, replaced or expired.
struct Entry {
    event: Match,
    kind: u16,
    author: Key,
    tags: Box<[(Field, Key)]>,
}

impl Index {
    /// Indexes the first `events` of a corpus.
    pub(super) fn read_first(path: &Path, events: usize) -> anyhow::Result<Self> {
        let mut index = Self::default();
        let mut effective = EffectiveBuilder::new(now());
        let mut entries = Vec::new();
        for event in Stored::open(path)?.take(events) {
            let event = event?;
            effective.add(event.view());
            entries.push(index.entry(event.view()));
        }
        let fates = effective.finish().fates;
        entries.sort_by_key(|entry| (Reverse(entry.event.time), entry.event.id));
        for mut entry in entries {
            let fate = fates[&entry.event.id];
            if fate != Fate::Gone {
                entry.event.is_certain = fate == Fate::Held;
                index.insert(&entry);
            }
        }
        Ok(index)
    }

    fn entry(&mut self, event: EventRef<'_>) -> Entry {
        let hashtags = event.letter_tags().filter(|(letter, _)| *letter == b't');
        self.hashtags.extend(hashtags.flat_map(|(_, tag)| String::from_utf8(tag.to_bytes())));
        let tags = event.letter_tags();
        let tags = tags.map(|(letter, value)| (Field::Tag(letter), self.intern(key_bytes(value))));
        Entry {
            tags: tags.collect(),
            event: Match { time: event.created_at().0, id: event.id(), is_certain: false },
            kind: event.kind().0,
            author: self.intern(event.pubkey().0),
        }
    }

    fn intern(&mut self, bytes: [u8; 32]) -> Key {
        *self.interned.entry(bytes).or_insert_with(|| {
            self.keys.push(bytes);
            Key(self.keys.len() as u32 - 1)
        })
    }

    fn insert(&mut self, entry: &Entry) {
        let position = self.events.len() as u32;
        self.events.push(entry.event);
        self.positions_by_kind.entry(entry.kind).or_default().push(position);
        self.positions_by_id.insert(entry.event.id, position);
        for &(field, key) in entry.tags.iter().chain([&(Field::Author, entry.author)]) {
            let positions = self.positions.entry((field, key, entry.kind)).or_default();
            // An event may contain the same tag value twice.
            if positions.last() != Some(&position) {
                positions.push(position);
            }
        }
        if entry.kind == CONTACTS && entry.event.is_certain {
            let follows = entry.tags.iter().filter(|(field, _)| *field == Field::Tag(b'p'));
            let follows: Vec<Key> = follows.map(|(_, key)| *key).collect();
            if !follows.is_empty() {
                self.follows.insert(entry.author, follows);
            }
        }
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        (0..self.keys.len() as u32).map(Key)
    }

    pub(super) fn key(&self, bytes: &[u8; 32]) -> Option<Key> {
        self.interned.get(bytes).copied()
    }

    pub(super) fn bytes(&self, key: Key) -> [u8; 32] {
        self.keys[key.0 as usize]
    }

    pub(super) fn follows(&self, person: Key) -> Option<&[Key]> {
        self.follows.get(&person).map(Vec::as_slice)
    }

    pub(super) fn count(&self, field: Field, key: Key, kind: u16) -> usize {
        self.positions(field, key, kind).len()
    }

    /// Pairs each key with its sampling weight as an author: the number of notes written.
    pub(super) fn author_weights(&self) -> impl Iterator<Item = (Key, usize)> {
        self.keys().map(|key| (key, self.count(Field::Author, key, NOTE)))
    }

    /// Pairs each key with its sampling weight as a note: the number of replies and reactions.
    pub(super) fn note_weights(&self) -> impl Iterator<Item = (Key, usize)> {
        let references = |key, kind| self.count(Field::Tag(b'e'), key, kind);
        self.keys().map(move |key| (key, references(key, NOTE) + references(key, REACTION)))
    }

    pub(super) fn hashtags(&self) -> &[String] {
        &self.hashtags
    }

    fn positions(&self, field: Field, key: Key, kind: u16) -> &[u32] {
        self.positions.get(&(field, key, kind)).map_or(&[], Vec::as_slice)
    }

    fn event(&self, position: u32) -> Match {
        self.events[position as usize]
    }

    /// Truncates the list after `limit` mandatory events, keeping any that tie with the last one.
    fn within_limit<'a>(&self, positions: &'a [u32], limit: usize) -> &'a [u32] {
        let events = positions.iter().map(|position| self.event(*position));
        let Some(last) = events.filter(|event| event.is_certain).nth(limit - 1) else {
            return positions;
        };
        &positions[..positions.partition_point(|position| self.event(*position).time >= last.time)]
    }
}

/// Converts a tag value to a 32-byte key, hashing it unless it is a hex id or pubkey.
fn key_bytes(value: TagStr<'_>) -> [u8; 32] {
    match value {
        TagStr::Hex(bytes) => *bytes,
        TagStr::Text(text) => Sha256::digest(text).into(),
    }
}
