//! Operation counters, which let tests bound the cost of reads and writes without timing them.
//!
//! The counters are thread-local, so counting costs one addition and needs no extra arguments.

use std::cell::Cell;

/// This many entries that are only tested in place count as one read step.
const TESTED_ENTRIES_PER_STEP: u64 = 16;

/// Operation counts for writes and [reads](Self::read_steps), excluding memtable merges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Searches for an event, an address or a tombstone.
    pub lookups: u64,
    /// Index entries created, scanned or written.
    pub keys: u64,
    /// Tags read to evaluate deletion requests and requests to vanish.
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
    /// An index seek, a scanned entry or a record lookup.
    Read,
    /// One field of an entry was tested in place, without decoding the rest.
    Skim,
}

thread_local! {
    /// One counter per [`Step`] variant.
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

    /// The total of index seeks, scanned entries and record lookups, including those for removed
    /// events. An entry that was only tested in place, as in an intersection, counts as 1/16.
    pub fn read_steps(&self) -> u64 {
        self.reads + self.skimmed / TESTED_ENTRIES_PER_STEP
    }

    /// Records entries that this thread tested in an external index, such as the search index.
    pub fn count_skimmed(entries: usize) {
        Step::Skim.count(entries);
    }
}
