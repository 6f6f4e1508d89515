//! The memtable: an in-memory index of the part of the log that the on-disk runs do not cover yet.
//! The public API and the settings call it the *head*.
//!
//! ```text
//!              indexed_through          end of the log        durable     last admitted
//!  seq  1 ────────────┼──────────────────────┼───────────────────┼─────────────┼──▶
//!       runs on disk, │  runs in memtable,   │ runs and events in memtable,    │
//!       log           │  log                 │ journal           │             │
//! ```
//!
//! A [`Memtable`] is immutable. The admitter and committer publish new ones through [`MemtableCell`].
//!
//! A reader loads the memtable, opens a read transaction, and retries if a new memtable was
//! published in between. This guarantees that everything flushed from earlier memtables is already
//! in LMDB, and that LMDB has no commit that the memtable doesn't know about. Entries that appear
//! in both are deduplicated.

pub(crate) mod batch;
pub(crate) mod journaled;
mod prefix_table;
pub(crate) mod recovery;
pub(crate) mod run;

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use zeolite_proto::{EventRef, Seq};

use self::batch::Batch;
use self::journaled::Journaled;
use self::run::Run;
use crate::accumulators::Accumulators;
use crate::accumulators::change::Change;
use crate::deletion::Vanish;
use crate::limits::RUN_KEYS_MAX;
use crate::tables::keys::IndexKey;
use crate::tables::new_tombstones::NewTombstones;

/// A token that each commit replaces. An old token's reference count reveals slow readers.
pub(crate) type Epoch = Arc<()>;

/// An immutable view of everything that has been admitted but is not yet indexed on disk.
#[derive(Clone, Default)]
pub(crate) struct Memtable {
    /// Oldest first. Each run covers higher seqs than the previous run.
    pub(crate) runs: Vec<Arc<Run>>,
    /// The number of oldest runs that are frozen because they are being flushed to disk.
    pub(crate) flushing_runs: usize,
    pub(crate) journaled: Arc<Journaled>,
    /// Batches that are not durable yet, oldest first.
    pub(crate) uncommitted: Vec<Arc<Batch>>,
    /// Requests to vanish whose events have yet to be removed, sorted by author. Those events are
    /// already hidden.
    pub(crate) vanishing: Arc<[Vanish]>,
    /// The NIP-77 fingerprint accumulators for all events that are admitted and not removed.
    pub(crate) sums: Arc<Accumulators>,
    /// The highest seq that was admitted, whether it was committed or rolled back.
    pub(crate) last_seq: Seq,
    pub(crate) rollback: Rollback,
    /// Where the search for expired events begins; `None` is the first key. Events with lower keys
    /// have been removed, or are hidden by a request to vanish. A new event with a lower key moves
    /// the cursor back.
    pub(crate) expiry_cursor: Option<IndexKey>,
    pub(crate) epoch: Epoch,
}

/// The state after failed commits were rolled back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// The number of failed commits.
    pub(crate) count: u64,
    /// The last failed commit rolled back every event above this seq.
    pub(crate) durable: Seq,
}

/// The result of looking up an event in the memtable.
pub(crate) enum MemtableLookup<'a> {
    Removed,
    /// The event is admitted, but not in LMDB's log yet.
    Event(EventRef<'a>),
    /// If the event exists, it is in LMDB's log.
    Unknown,
}

impl Memtable {
    /// Whether this event has a removal that is not in LMDB yet.
    pub(crate) fn removes(&self, seq: Seq) -> bool {
        self.uncommitted.iter().any(|batch| batch.removes(seq)) || self.journaled.removes(seq)
    }

    /// The tombstones that are not in LMDB yet, newest first.
    pub(crate) fn new_tombstones(&self) -> impl Iterator<Item = &NewTombstones> {
        let uncommitted = self.uncommitted.iter().rev().map(|batch| &batch.tombstones);
        uncommitted.chain([&*self.journaled.tombstones])
    }

    #[inline]
    pub(crate) fn find(&self, seq: Seq) -> MemtableLookup<'_> {
        if self.removes(seq) {
            return MemtableLookup::Removed;
        }
        let at = self.uncommitted.partition_point(|batch| batch.last_seq < seq);
        let uncommitted = self.uncommitted.get(at).and_then(|batch| batch.event(seq));
        match uncommitted.or_else(|| self.journaled.find(seq)) {
            Some(event) => MemtableLookup::Event(event.view()),
            None => MemtableLookup::Unknown,
        }
    }

    /// The number of events indexed here, including removed ones that still have entries.
    pub(crate) fn events(&self) -> usize {
        self.runs.iter().map(|run| run.events).sum()
    }

    /// The total size of all entries.
    pub(crate) fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.bytes()).sum()
    }

    /// Replaces a run that is not being flushed. Returns false if `old` has been merged meanwhile.
    pub(crate) fn replace_run(&mut self, old: &Arc<Run>, new: Arc<Run>) -> bool {
        let Some(at) = self.runs.iter().position(|run| Arc::ptr_eq(run, old)) else { return false };
        if new.keys() == 0 {
            self.runs.remove(at);
        } else {
            self.runs[at] = new;
        }
        true
    }

    fn uncommitted_changes_reversed(&self) -> Vec<Change> {
        let changes = self.uncommitted.iter().flat_map(|batch| &batch.sum_changes);
        let mut changes: Vec<_> = changes.copied().map(Change::reversed).collect();
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        changes
    }

    /// Rolls back everything above `durable` after a failed commit. Those seqs are not reused until
    /// the store is reopened, because live subscriptions and mirrors may remember them.
    pub(crate) fn roll_back(&mut self, durable: Seq, vanishing: Arc<[Vanish]>) {
        self.sums =
            Arc::new(self.sums.changed_without_splits(&self.uncommitted_changes_reversed()));
        self.uncommitted.clear();
        self.flushing_runs = 0;
        self.expiry_cursor = None;
        self.vanishing = vanishing;
        self.rollback = Rollback { count: self.rollback.count + 1, durable };
        for run in &mut self.runs {
            if run.last_seq > durable {
                *run = Arc::new(run.up_to(durable));
            }
        }
        self.runs.retain(|run| run.keys() > 0);
    }
}

/// Holds the current memtable. Readers load it without locking, and writers swap in a copy.
pub(crate) struct MemtableCell {
    current: ArcSwap<Memtable>,
    writers: Mutex<()>,
}

impl MemtableCell {
    pub(crate) fn new(memtable: Memtable) -> Self {
        Self { current: ArcSwap::from_pointee(memtable), writers: Mutex::new(()) }
    }

    pub(crate) fn load(&self) -> Arc<Memtable> {
        self.current.load_full()
    }

    /// Publishes a modified copy. `change` must be quick: the admitter and committer share the
    /// lock.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Memtable) -> T) -> T {
        let _turn = self.writers.lock();
        let mut memtable = Memtable::clone(&self.current.load());
        let result = change(&mut memtable);
        self.current.store(Arc::new(memtable));
        result
    }
}

/// A new run, merged with enough of the newest runs to keep the number of runs logarithmic. It is
/// prepared before the lock is taken.
pub(crate) struct MergedRun {
    run: Arc<Run>,
    /// The memtable's newest runs, which the merged run replaces.
    replaced: Vec<Arc<Run>>,
    /// The unmerged new run: the fallback if `replaced` is flushed or purged before publication.
    alone: Arc<Run>,
}

impl MergedRun {
    /// Merges `run` with the newest runs while they are less than twice its size.
    pub(crate) fn prepare(memtable: &Memtable, run: Run) -> Self {
        let alone = Arc::new(run);
        let (mut keys, mut from) = (alone.keys(), memtable.runs.len());
        while let [.., older] = &memtable.runs[memtable.flushing_runs..from]
            && older.keys() < 2 * keys
            && older.keys() + keys <= RUN_KEYS_MAX
        {
            (keys, from) = (keys + older.keys(), from - 1);
        }
        let run = match &memtable.runs[from..] {
            [] => Arc::clone(&alone),
            older => Arc::new(Run::merge(older, &alone)),
        };
        Self { run, replaced: memtable.runs[from..].to_vec(), alone }
    }

    pub(crate) fn publish(self, memtable: &mut Memtable) {
        let from =
            memtable.runs.len().saturating_sub(self.replaced.len()).max(memtable.flushing_runs);
        if memtable.runs[from..].iter().map(Arc::as_ptr).eq(self.replaced.iter().map(Arc::as_ptr)) {
            memtable.runs.truncate(from);
            memtable.runs.push(self.run);
        } else {
            memtable.runs.push(self.alone);
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::EventId;

    use super::*;

    /// A run of one event with this seq.
    fn run(seq: u64) -> Run {
        let key = IndexKey::of_id(&EventId([seq as u8; 32]), Seq(seq));
        Run::from_sorted(vec![key], Vec::new(), Seq(seq))
    }

    fn seqs(memtable: &Memtable) -> Vec<u64> {
        let mut seqs: Vec<_> =
            memtable.runs.iter().flat_map(|run| &run.index).map(|key| key.seq().0).collect();
        seqs.sort_unstable();
        seqs
    }

    #[test]
    fn runs_are_merged_geometrically() {
        let mut memtable = Memtable::default();
        for seq in 1..=200 {
            MergedRun::prepare(&memtable, run(seq)).publish(&mut memtable);
            assert!(memtable.runs.len() <= 8, "{} runs of {seq} events", memtable.runs.len());
            assert!(memtable.runs.is_sorted_by_key(|run| run.last_seq));
        }
        assert_eq!(seqs(&memtable), (1..=200).collect::<Vec<_>>());
    }

    #[test]
    fn merge_does_not_restore_concurrently_purged_entries() {
        let runs = vec![Arc::new(run(1)), Arc::new(run(2))];
        let mut memtable = Memtable { runs: runs.clone(), ..Memtable::default() };
        let merged = MergedRun::prepare(&memtable, run(3));
        assert!(memtable.replace_run(&runs[1], Arc::new(runs[1].up_to(Seq(1)))));
        merged.publish(&mut memtable);
        assert_eq!(seqs(&memtable), [1, 3]);
    }

    /// Also covers a flush that starts or finishes between `prepare` and `publish`.
    #[test]
    fn runs_being_flushed_are_not_merged() {
        for (flushing_before, flushing_between) in [(1, 1), (0, 1), (0, 3)] {
            let mut memtable = Memtable::default();
            for seq in 1..=3 {
                memtable.runs.push(Arc::new(run(seq)));
            }
            memtable.flushing_runs = flushing_before;
            let merged = MergedRun::prepare(&memtable, run(4));
            memtable.flushing_runs = flushing_between;
            merged.publish(&mut memtable);
            let frozen = memtable.runs[..flushing_between].iter().map(|run| run.index.len());
            assert!(frozen.eq(std::iter::repeat_n(1, flushing_between)), "untouched");
            assert_eq!(seqs(&memtable), [1, 2, 3, 4]);
        }
        let mut memtable = Memtable { runs: vec![Arc::new(run(1))], ..Memtable::default() };
        let merged = MergedRun::prepare(&memtable, run(2));
        memtable.runs.clear();
        merged.publish(&mut memtable);
        assert_eq!(seqs(&memtable), [2], "the first one is on disk by then");
    }
}
