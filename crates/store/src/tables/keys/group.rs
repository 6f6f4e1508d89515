//! Which keys a read of the index wants: those of one value, in some classes, with some marks.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use zeolite_proto::{EventId, Timestamp};

use super::{Classes, IndexKey, Prefix};

/// The keys of one author, kind, tag value or address. A read gives them as one sorted list, without their
/// classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// In the first class.
    pub(crate) prefix: Prefix,
    pub(crate) classes: Classes,
}

impl From<Prefix> for Group {
    fn from(prefix: Prefix) -> Self {
        Self { prefix, classes: Classes::FIRST }
    }
}

impl Group {
    /// The keys that are not older than `oldest`, and less than `below`.
    pub(crate) fn between(self, oldest: Timestamp, below: IndexKey) -> Span<'static> {
        self.span(self.prefix.bottom(oldest)..below)
    }

    /// Both ends have the group's prefix.
    pub(crate) fn span(self, keys: Range<IndexKey>) -> Span<'static> {
        Span { keys, classes: self.classes, sieve: None }
    }
}

/// A part of a group.
#[derive(Clone)]
pub(crate) struct Span<'s> {
    pub(crate) keys: Range<IndexKey>,
    pub(crate) classes: Classes,
    pub(crate) sieve: Option<&'s Sieve>,
}

impl Span<'_> {
    pub(crate) fn of_id(id: &EventId) -> Self {
        let (lowest, highest) = IndexKey::range_of_id(id);
        Group::from(lowest.prefix()).span(lowest..highest)
    }

    /// The end of its keys in its last class.
    #[inline]
    pub(crate) fn end(&self) -> IndexKey {
        let last_class = self.classes.last().unwrap_or(0);
        self.keys.end.with_prefix(self.keys.end.prefix().in_class(last_class))
    }
}

const MARKS: usize = 1 << u16::BITS;

/// A set of marks. A read passes over keys with other marks, so that their events are not looked at.
pub(crate) struct Sieve {
    bits: Box<[u64; MARKS / 64]>,
    marks: usize,
    /// The keys that reads have tested, for the planner.
    tested: AtomicU64,
}

impl Sieve {
    pub(crate) const MEMORY_BYTES: usize = size_of::<Self>() + MARKS / 8;

    pub(crate) fn new(marks: impl ExactSizeIterator<Item = u16>) -> Self {
        let mut sieve = Self { bits: Box::new([0; _]), marks: marks.len(), tested: 0.into() };
        for mark in marks {
            sieve.bits[usize::from(mark / 64)] |= 1 << (mark % 64);
        }
        sieve
    }

    #[inline]
    pub(crate) fn passes(&self, mark: u16) -> bool {
        self.bits[usize::from(mark / 64)] >> (mark % 64) & 1 != 0
    }

    /// The share of random marks that pass, at most.
    pub(crate) fn chance(&self) -> f64 {
        (self.marks as f64 / MARKS as f64).min(1.0)
    }

    pub(crate) fn count_tested(&self, keys: usize) {
        self.tested.fetch_add(keys as u64, Ordering::Relaxed);
    }

    pub(crate) fn tested(&self) -> u64 {
        self.tested.load(Ordering::Relaxed)
    }
}
