//! Finds the subscribers whose filters match an event.

use std::sync::Arc;

use slab::Slab;
use zeolite_filter_index::{FilterIndex, Handle};
use zeolite_proto::{Event, Filter, Matcher, PubKey};

/// Filters with more authors go into [`AuthorIndex`]. The filter index takes 54 bytes for each
/// author, which is more than the key itself.
const INDEXED_AUTHORS_MAX: usize = 64;

/// Lists of [`AuthorIndex`]: 24 kB when empty. With 1,000 feeds of 1,000 authors, an insertion moves
/// 3 kB.
const BUCKETS: usize = 1024;

/// Names a subscriber until it is removed. Then it is used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubscriberKey(usize);

/// Values with filters. Methods panic if a key was removed.
pub struct Subscribers<T> {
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
    pub fn insert(&mut self, filters: Arc<[Filter]>, value: T) -> SubscriberKey {
        let key = self.entries.vacant_key();
        for author in filters.iter().flat_map(many_authors) {
            self.authors.insert(author, key);
        }
        let others = filters.iter().filter(|filter| many_authors(filter).is_empty());
        let handle = self.index.insert(&others.cloned().collect::<Vec<_>>(), key);
        SubscriberKey(self.entries.insert(Entry { filters, handle, value }))
    }

    pub fn remove(&mut self, SubscriberKey(key): SubscriberKey) -> T {
        let Entry { filters, handle, value } = self.entries.remove(key);
        for author in filters.iter().flat_map(many_authors) {
            self.authors.remove(author, key);
        }
        self.index.remove(handle);
        value
    }

    pub fn get(&self, key: SubscriberKey) -> &T {
        &self.entries[key.0].value
    }

    pub(crate) fn get_mut(&mut self, key: SubscriberKey) -> (&[Filter], &mut T) {
        let entry = &mut self.entries[key.0];
        (&entry.filters, &mut entry.value)
    }

    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().map(|(_, entry)| &entry.value)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (SubscriberKey, &mut T)> {
        self.entries.iter_mut().map(|(key, entry)| (SubscriberKey(key), &mut entry.value))
    }

    /// Calls `found` once for each filter that matches, with its position among its subscriber's.
    pub fn matching(&mut self, event: &Event, mut found: impl FnMut(SubscriberKey, &mut T, usize)) {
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

fn many_authors(filter: &Filter) -> &[PubKey] {
    let authors = filter.authors.as_deref();
    authors.filter(|authors| authors.len() > INDEXED_AUTHORS_MAX).unwrap_or_default()
}

/// Subscribers by 26 bits of an author's key, in 6 bytes each: 10 bits choose a sorted list. Keys that
/// share these bits cost a match that fails.
struct AuthorIndex(Vec<Vec<Posting>>);

/// 16 bits of the author, and the subscriber.
type Posting = (u16, [u8; 4]);

impl AuthorIndex {
    /// Uses the last bytes, since vanity keys share their first ones.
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
