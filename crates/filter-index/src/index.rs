//! The index: subscribers, and the keys under which they are found.

use crate::keys::{EventValues, Family, FilterLists, Key, Keyer};
use crate::limits::{KEYS_COMPARED_MAX, SCRATCH_KEYS_MAX};
use crate::postings::{Entry, Postings};
use crate::slots::Slots;

/// Subscribers, found by the values in their filters.
///
/// Lookups take `&mut self` because they mark whom they have seen. They allocate only for events
/// with very many tags.
pub struct FilterIndex<S> {
    slots: Slots<Slot<S>>,
    postings: Postings,
    keyer: Keyer,
    /// How many keys of each family are filed. An event tries only its keys of families that have
    /// any.
    filed: [usize; 256],
    len: usize,
    inserts: u64,
    lookups: u64,
    scratch: Vec<Key>,
}

/// Names one subscriber from its insertion to its removal. Never used again for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle {
    slot: u32,
    insert: u64,
}

struct Slot<S> {
    insert: u64,
    /// The last lookup that found it: a subscriber is looked at once for each event.
    lookup: u64,
    filings: Box<[Filing]>,
    subscriber: S,
}

/// A key under which a subscriber is filed, and its position in the list of that key.
#[derive(Clone, Copy)]
struct Filing {
    hash: u64,
    position: u32,
    family: Family,
}

impl<S> Default for FilterIndex<S> {
    fn default() -> Self {
        Self::new()
    }
}

impl<S> FilterIndex<S> {
    /// An empty index.
    pub fn new() -> Self {
        Self {
            slots: Slots::new(),
            postings: Postings::new(),
            keyer: Keyer::default(),
            filed: [0; 256],
            len: 0,
            inserts: 0,
            lookups: 0,
            scratch: Vec::new(),
        }
    }

    /// The number of subscribers.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is no subscriber.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The subscriber with this handle. `None` if it was removed.
    pub fn get(&self, handle: Handle) -> Option<&S> {
        let slot = self.slots.get(handle.slot)?;
        (slot.insert == handle.insert).then_some(&slot.subscriber)
    }

    /// The subscriber with this handle, to change it. It stays filed under the filters that it was
    /// inserted with.
    pub fn get_mut(&mut self, handle: Handle) -> Option<&mut S> {
        let slot = self.slots.get_mut(handle.slot)?;
        (slot.insert == handle.insert).then_some(&mut slot.subscriber)
    }

    /// All subscribers with their handles, in no particular order.
    pub fn iter(&self) -> Iter<'_, S> {
        Iter { slots: &self.slots, next_slot: 0, left: self.len }
    }

    /// Adds a subscriber, who wants every event that satisfies one of `filters`.
    pub fn insert(&mut self, filters: &[impl FilterLists], subscriber: S) -> Handle {
        let mut keys = std::mem::take(&mut self.scratch);
        for filter in filters {
            self.keyer.push_filter_keys(filter, &self.postings, &mut keys);
        }
        distinct(&mut keys);
        self.len += 1;
        self.inserts += 1;
        let insert = self.inserts;
        let filings = Box::default();
        let slot = self.slots.insert(Slot { insert, lookup: 0, filings, subscriber });
        let filings = keys.iter().enumerate().map(|(filing, key)| {
            self.filed[usize::from(key.family.0)] += 1;
            let position = self.postings.push(key.hash, Entry { slot, filing: filing as u32 });
            Filing { hash: key.hash, position, family: key.family }
        });
        self.slots.get_mut(slot).expect("just inserted").filings = filings.collect();
        self.keep_scratch(keys);
        Handle { slot, insert }
    }

    /// Removes a subscriber. `None` if it is not in the index any more.
    pub fn remove(&mut self, handle: Handle) -> Option<S> {
        self.get(handle)?;
        // Removing one filing may move another one of the same subscriber, so the slot goes last.
        for at in 0.. {
            let Some(filing) = self.filing(handle.slot, at) else { break };
            self.filed[usize::from(filing.family.0)] -= 1;
            if let Some(moved) = self.postings.swap_remove(filing.hash, filing.position) {
                let owner = self.slots.get_mut(moved.slot).expect("listed subscribers exist");
                owner.filings[moved.filing as usize].position = filing.position;
            }
        }
        self.len -= 1;
        self.slots.remove(handle.slot).map(|slot| slot.subscriber)
    }

    fn filing(&self, slot: u32, at: usize) -> Option<Filing> {
        self.slots.get(slot)?.filings.get(at).copied()
    }

    /// Reports every subscriber who may want the event, each once, in no particular order. Some may
    /// not want it: their filters are still to be matched.
    pub fn candidates(&mut self, event: &impl EventValues, mut found: impl FnMut(&S)) {
        let mut keys = std::mem::take(&mut self.scratch);
        self.push_event_keys(event, &mut keys);
        self.lookups += 1;
        for key in &keys {
            for entry in self.postings.get(key.hash) {
                let slot = self.slots.get_mut(entry.slot).expect("listed subscribers exist");
                if slot.lookup != self.lookups {
                    slot.lookup = self.lookups;
                    found(&slot.subscriber);
                }
            }
        }
        self.keep_scratch(keys);
    }

    /// The distinct keys of an event, in every dimension under which something is filed.
    fn push_event_keys(&self, event: &impl EventValues, keys: &mut Vec<Key>) {
        let has_any = |family: Family| self.filed[usize::from(family.0)] > 0;
        let letters = event.tags().filter(|(letter, _)| has_any(Family(*letter)));
        keys.extend(letters.map(|(letter, value)| self.keyer.key(Family(letter), value)));
        if has_any(Family::WORD) {
            keys.extend(event.words().map(|word| self.keyer.key(Family::WORD, word)));
        }
        distinct(keys);
        if has_any(Family::ID) {
            keys.push(self.keyer.key(Family::ID, event.id()));
        }
        if has_any(Family::AUTHOR) {
            keys.push(self.keyer.key(Family::AUTHOR, event.author()));
        }
        if has_any(Family::AUTHOR_KIND) {
            keys.push(self.keyer.key(Family::AUTHOR_KIND, (event.author(), event.kind())));
        }
        if has_any(Family::KIND) {
            keys.push(self.keyer.key(Family::KIND, event.kind()));
        }
        if has_any(Family::UNINDEXED) {
            keys.push(self.keyer.key(Family::UNINDEXED, ()));
        }
    }

    fn keep_scratch(&mut self, mut keys: Vec<Key>) {
        keys.clear();
        keys.shrink_to(SCRATCH_KEYS_MAX);
        self.scratch = keys;
    }
}

/// The subscribers of a [`FilterIndex`], with their handles.
pub struct Iter<'a, S> {
    slots: &'a Slots<Slot<S>>,
    next_slot: u32,
    left: usize,
}

impl<'a, S> Iterator for Iter<'a, S> {
    type Item = (Handle, &'a S);

    fn next(&mut self) -> Option<Self::Item> {
        while self.left > 0 {
            let number = self.next_slot;
            self.next_slot += 1;
            if let Some(slot) = self.slots.get(number) {
                self.left -= 1;
                return Some((Handle { slot: number, insert: slot.insert }, &slot.subscriber));
            }
        }
        None
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<S> ExactSizeIterator for Iter<'_, S> {}

impl<'a, S> IntoIterator for &'a FilterIndex<S> {
    type Item = (Handle, &'a S);
    type IntoIter = Iter<'a, S>;

    fn into_iter(self) -> Iter<'a, S> {
        self.iter()
    }
}

/// Removes duplicates. Few keys keep their order, so that a seeded simulation sees subscribers in
/// the same order in every process.
fn distinct(keys: &mut Vec<Key>) {
    if keys.len() > KEYS_COMPARED_MAX {
        keys.sort_unstable();
        return keys.dedup();
    }
    let mut at = 1;
    while at < keys.len() {
        if keys[..at].contains(&keys[at]) {
            keys.remove(at);
        } else {
            at += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn count_candidates(index: &mut FilterIndex<()>, event: &Value) -> usize {
        let mut count = 0;
        index.candidates(event, |()| count += 1);
        count
    }

    #[test]
    fn repeated_tags_are_looked_up_once() {
        let mut index = FilterIndex::new();
        index.insert(&[json!({"#t": ["a", "b", "c"]})], ());
        let tags = [["t", "a"], ["t", "b"], ["u", "a"], ["t", "b"]].repeat(500);
        let event = json!({ "tags": tags });
        let mut keys = Vec::new();
        index.push_event_keys(&event, &mut keys);
        assert_eq!(keys.len(), 2, "nothing is filed under the letter u");
        assert_eq!(count_candidates(&mut index, &event), 1);
    }

    #[test]
    fn only_subscribers_with_a_common_value_are_candidates() {
        let mut index = FilterIndex::new();
        for number in 0..1000 {
            index.insert(&[json!({"#t": [number.to_string()]})], ());
            index.insert(&[json!({"kinds": [1000 + number]})], ());
        }
        let event = json!({"kind": 7, "tags": [["t", "500"], ["t", "none"]]});
        assert_eq!(count_candidates(&mut index, &event), 1);
    }

    #[test]
    fn handles_do_not_outlive_their_subscriber() {
        let mut index = FilterIndex::new();
        let first = index.insert(&[json!({})], 1);
        assert_eq!(index.remove(first), Some(1));
        let second = index.insert(&[json!({})], 2);
        assert_eq!((first.slot, second.slot), (0, 0));
        assert_eq!((index.remove(first), index.remove(second)), (None, Some(2)));
    }
}
