//! Counts the steps of the two writers, so that tests bound their work without a clock.
//!
//! The counts belong to the thread: a step costs one addition, and no function passes them on.

use std::cell::Cell;

/// The steps of the admitter and the committer. Merges of runs in memory are not among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Work {
    /// Searches for an event, an address or a tombstone.
    pub lookups: u64,
    /// Index entries that were made, walked over or written.
    pub keys: u64,
    /// Tags that were read to decide about deletions and requests to vanish.
    pub tags: u64,
    /// Events and tombstones that were written or removed.
    pub rows: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Step {
    Lookup,
    Key,
    Tag,
    Row,
}

thread_local! {
    /// By [`Step`].
    static COUNTS: [Cell<u64>; 4] = const { [const { Cell::new(0) }; 4] };
}

impl Step {
    #[inline]
    pub(crate) fn count(self, steps: usize) {
        COUNTS.with(|counts| counts[self as usize].update(|count| count + steps as u64));
    }
}

impl Work {
    /// Returns the result of `call`, and the steps that it took on this thread.
    pub fn measure<T>(call: impl FnOnce() -> T) -> (T, Self) {
        let before = COUNTS.with(Clone::clone);
        let result = call();
        let after = COUNTS.with(Clone::clone);
        let taken = |step: Step| after[step as usize].get() - before[step as usize].get();
        let work = Self {
            lookups: taken(Step::Lookup),
            keys: taken(Step::Key),
            tags: taken(Step::Tag),
            rows: taken(Step::Row),
        };
        (result, work)
    }
}
