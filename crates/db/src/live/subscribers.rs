//! Finds the subscribers whose filters match an event.

use std::sync::Arc;

use slab::Slab;
use zeolite_filter_index::{FilterIndex, Handle};
use zeolite_proto::{Event, Filter, Matcher, PubKey};

/// Filters with more authors go into [`AuthorIndex`]. The filter index takes 54 bytes for each
/// author, which is more than the key itself.
const INDEXED_AUTHORS_MAX: usize = 64;

/// Number of buckets in [`AuthorIndex`], which take 24 kB when empty. With 1,000 feeds of 1,000
/// authors, a sorted insertion moves 3 kB.
const BUCKETS: usize = 1024;

/// Identifies a subscriber. The key may be reused after the subscriber is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SubscriberKey(usize);

/// Subscribers of type `T`, indexed by their filters. Methods panic if given a removed key.
pub(crate) struct Subscribers<T> {
    entries: Slab<Entry<T>>,
    index: FilterIndex<usize>,
    authors: AuthorIndex,
    candidates: Vec<usize>,
}

struct Entry<T> {
    filters: Arc<[Filter]>,
    handle: Handle,
    value: T,
}

impl<T> Default for Subscribers<T> {
    fn default() -> Self {
        Self {
            entries: Slab::new(),
            index: FilterIndex::new(),
            authors: AuthorIndex(vec![Vec::new(); BUCKETS]),
            candidates: Vec::new(),
        }
    }
}

impl<T> Subscribers<T> {
    pub(crate) fn insert(&mut self, filters: Arc<[Filter]>, value: T) -> SubscriberKey {
        let key = self.entries.vacant_key();
        for author in filters.iter().flat_map(large_author_list) {
            self.authors.insert(author, key);
        }
        let others = filters.iter().filter(|filter| large_author_list(filter).is_empty());
        let handle = self.index.insert(&others.cloned().collect::<Vec<_>>(), key);
        SubscriberKey(self.entries.insert(Entry { filters, handle, value }))
    }

    pub(crate) fn remove(&mut self, SubscriberKey(key): SubscriberKey) -> T {
        let Entry { filters, handle, value } = self.entries.remove(key);
        for author in filters.iter().flat_map(large_author_list) {
            self.authors.remove(author, key);
        }
        self.index.remove(handle);
        value
    }

    pub(crate) fn get(&self, key: SubscriberKey) -> &T {
        &self.entries[key.0].value
    }

    pub(crate) fn get_mut(&mut self, key: SubscriberKey) -> (&[Filter], &mut T) {
        let entry = &mut self.entries[key.0];
        (&entry.filters, &mut entry.value)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|(_, entry)| &entry.value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (SubscriberKey, &mut T)> {
        self.entries.iter_mut().map(|(key, entry)| (SubscriberKey(key), &mut entry.value))
    }

    /// Calls `found(key, subscriber, filter_index)` for each filter that matches `event`.
    pub(crate) fn matching(
        &mut self,
        event: &Event,
        mut found: impl FnMut(SubscriberKey, &mut T, usize),
    ) {
        let view = event.view();
        self.candidates.extend(self.authors.get(&view.pubkey()));
        self.index.candidates(&view, |key| self.candidates.push(*key));
        self.candidates.sort_unstable();
        self.candidates.dedup();
        let matcher = Matcher::new(view);
        for key in self.candidates.drain(..) {
            let Entry { filters, value, .. } = &mut self.entries[key];
            for (at, filter) in filters.iter().enumerate() {
                if matcher.satisfies(filter) {
                    found(SubscriberKey(key), value, at);
                }
            }
        }
    }
}

fn large_author_list(filter: &Filter) -> &[PubKey] {
    let authors = filter.authors.as_deref();
    authors.filter(|authors| authors.len() > INDEXED_AUTHORS_MAX).unwrap_or_default()
}

/// A compact author-to-subscriber index, at 6 bytes per entry. Ten bits of the public key select a
/// sorted bucket, which stores 16 more. A collision only adds a false candidate.
struct AuthorIndex(Vec<Vec<Posting>>);

/// An index entry: 16 bits of the author's public key, and the subscriber's key.
type Posting = (u16, [u8; 4]);

impl AuthorIndex {
    /// Finds an entry's bucket and position. Uses the last bytes, as vanity keys share a prefix.
    fn locate(&mut self, author: &PubKey, key: usize) -> (&mut Vec<Posting>, usize, Posting) {
        let [.., a, b, c, d] = author.0;
        let key = u32::try_from(key).expect("fewer than 2^32 subscribers fit in memory");
        let posting = (u16::from_be_bytes([c, d]), key.to_be_bytes());
        let list = &mut self.0[usize::from(u16::from_be_bytes([a, b])) % BUCKETS];
        let at = list.partition_point(|other| *other < posting);
        (list, at, posting)
    }

    fn insert(&mut self, author: &PubKey, key: usize) {
        let (list, at, posting) = self.locate(author, key);
        if list.len() == list.capacity() {
            list.reserve_exact(list.len() / 8 + 1);
        }
        list.insert(at, posting);
    }

    fn remove(&mut self, author: &PubKey, key: usize) {
        let (list, at, _) = self.locate(author, key);
        list.remove(at);
        if list.len() < list.capacity() / 2 {
            list.shrink_to_fit();
        }
    }

    fn get(&mut self, author: &PubKey) -> impl Iterator<Item = usize> {
        let (list, at, (bits, _)) = self.locate(author, 0);
        let postings = list[at..].iter().take_while(move |(other, _)| *other == bits);
        postings.map(|(_, key)| u32::from_be_bytes(*key) as usize)
    }
}
