//! Counts the steps of writers and readers, so that tests bound their work without a clock.
//!
//! The counts belong to the thread: a step costs one addition, and no function passes them on.

use std::cell::Cell;

/// Skimmed entries that count as one step of a read.
const SKIMMED_PER_STEP: u64 = 16;

/// The steps of the admitter and the committer, and those of [reads](Self::read_steps). Merges of runs in
/// memory are not among them.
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
    reads: u64,
    skimmed: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Step {
    Lookup,
    Key,
    Tag,
    Row,
    /// A group was opened, an entry walked over, or a record looked up.
    Read,
    /// One field of an entry was tested where it lies.
    Skim,
}

thread_local! {
    /// By [`Step`].
    static COUNTS: [Cell<u64>; 6] = const { [const { Cell::new(0) }; 6] };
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
            reads: taken(Step::Read),
            skimmed: taken(Step::Skim),
        };
        (result, work)
    }

    /// The groups of an index that reads opened, the entries that they walked over, and the records that
    /// they looked up. Those of removed events count too. Entries that were only skimmed, as by a second
    /// index, count a sixteenth each.
    pub fn read_steps(&self) -> u64 {
        self.reads + self.skimmed / SKIMMED_PER_STEP
    }

    /// Counts entries that this thread has skimmed in an index beside the store.
    pub fn count_skimmed(entries: usize) {
        Step::Skim.count(entries);
    }
}
