//! Compaction of the LSM-style index.
//!
//! A merge combines several runs into one new sorted run. Each commit performs one slice of the
//! merge, and deletes the entries that it has written from their source runs. A merge therefore
//! needs little extra space, can be interrupted at any point, and leaves nothing to clean up after
//! a crash.
//!
//! - A **flush** writes the memtable's runs to disk. It starts when the memtable is half full, and
//!   finishes before it fills up. Its last slice advances `indexed_through`, after which the runs
//!   are dropped from the memtable.
//! - Runs **on disk** are merged when the smaller ones add up to nearly the size of a larger one.
//!   As a result, a store of 20 million events has up to seven runs, and each entry is written
//!   about five times over its lifetime. Once half of the events indexed by the runs have been
//!   removed, all runs are merged into one.
//!
//! A single B-tree of all keys would be simpler, but every flush would touch nearly all of its
//! leaves, and every removed event would leave keys on about 17 of them.

use std::sync::Arc;

use heed::RwTxn;
use rustc_hash::FxHashSet;
use zeolite_proto::{Kind, Seq, Timestamp};

use crate::accumulators::change::Change;
use crate::error::ReadError;
use crate::limits::{
    COMPACT_ALL_DIVISOR, COMPACT_ALL_DIVISOR_IF_FULL, FLUSH_KEYS_MAX, MERGE_PERCENT,
    MERGE_PERCENT_UNDER_LOAD, MERGE_RATE_DIVISOR,
};
use crate::memtable::Memtable;
use crate::memtable::run::{MemtableEntry, Run};
use crate::op_counters::Step;
use crate::options::Options;
use crate::tables::keys::{INDEX_KEY_BYTES, IndexKey, KeyBuilder, TimeIndexEntry};
use crate::tables::removed::Removed;
use crate::tables::runs::{DiskRun, DiskRuns, RunMerger, append, delete_through, prefetch};
use crate::tables::{Tables, id_filter};

pub(super) struct Merge {
    /// The run that is being written.
    output: u32,
    /// The memtable runs being flushed. They remain readable there until the merge is done.
    memtable: Vec<Arc<Run>>,
    /// The on-disk runs, from which entries are deleted as they are written.
    inputs: Vec<u32>,
    /// The last index key that was written.
    index_through: Option<IndexKey>,
    is_index_done: bool,
    /// The last time index entry that was written.
    time_index_through: Option<TimeIndexEntry>,
    is_done: bool,
    /// The number of memtable entries left to write.
    pub(super) left: usize,
    /// For a merge of all runs, the number of removed events whose stale entries it will drop.
    removed: Option<u64>,
}

impl Merge {
    fn new(memtable: Vec<Arc<Run>>, inputs: Vec<u32>, runs: &mut DiskRuns) -> Self {
        let output = runs.ids().max().map_or(1, |id| id + 1);
        let inputs_here = runs.runs.iter().filter(|run| inputs.contains(&run.id));
        let in_memtable = memtable.iter().map(|run| (run.events as u64, run.newest()));
        let on_disk = inputs_here.map(|run| (run.timeline_entries, run.newest));
        let (events, newest) =
            in_memtable.chain(on_disk).fold((0, Timestamp(0)), |(sum, newest), (events, time)| {
                (sum + events, newest.max(time))
            });
        let filter_bits = id_filter::bits(events);
        runs.runs.push(DiskRun { id: output, filter_bits, newest, ..DiskRun::default() });
        Self {
            output,
            left: memtable.iter().map(|run| run.keys()).sum(),
            memtable,
            inputs,
            index_through: None,
            is_index_done: false,
            time_index_through: None,
            is_done: false,
            removed: None,
        }
    }

    /// Starts a flush of the memtable runs that are fully committed, and freezes them.
    pub(super) fn start_flush(
        memtable: &mut Memtable,
        durable: Seq,
        runs: &mut DiskRuns,
    ) -> Option<Self> {
        memtable.flushing_runs =
            memtable.runs.iter().take_while(|run| run.last_seq <= durable).count();
        let flushed_runs = memtable.runs[..memtable.flushing_runs].to_vec();
        (!flushed_runs.is_empty()).then(|| Self::new(flushed_runs, Vec::new(), runs))
    }

    /// Starts a merge of on-disk runs, if one is due. It covers all runs if many entries are stale,
    /// or else the largest run that is due and all smaller ones. `busy` lists the merges in
    /// progress.
    pub(super) fn start_compaction(
        busy: &[&Self],
        runs: &mut DiskRuns,
        is_full: bool,
        is_client_waiting: bool,
    ) -> Option<Self> {
        let is_busy = |id: &u32| busy.iter().any(|m| m.uses(*id));
        let mut free: Vec<_> = runs.runs.iter().filter(|run| !is_busy(&run.id)).collect();
        free.sort_unstable_by_key(|run| run.index_keys);
        let share = if is_full { COMPACT_ALL_DIVISOR_IF_FULL } else { COMPACT_ALL_DIVISOR };
        let percent = if is_client_waiting { MERGE_PERCENT_UNDER_LOAD } else { MERGE_PERCENT };
        let (mut smaller, mut due) = (0, None);
        for (at, run) in free.iter().enumerate() {
            if at > 0 && (smaller == 0 || 100 * smaller > percent * run.index_keys) {
                due = Some(at + 1);
            }
            smaller += run.index_keys;
        }
        let count = match busy.is_empty() && runs.removed * share > runs.timeline_entries() {
            true => free.len(),
            false => due?,
        };
        let removed = (count == runs.runs.len()).then_some(runs.removed);
        let inputs: Vec<_> = free[..count].iter().map(|run| run.id).collect();
        (!inputs.is_empty()).then(|| Self { removed, ..Self::new(Vec::new(), inputs, runs) })
    }

    /// Disposes of a run that a sweep has left without index keys, by merging it alone.
    /// [`Self::start_compaction`] would needlessly rewrite the next run too, however large.
    pub(super) fn start_for_emptied_run(run: u32, runs: &mut DiskRuns) -> Self {
        Self::new(Vec::new(), vec![run], runs)
    }

    pub(super) fn uses(&self, run: u32) -> bool {
        self.output == run || self.inputs.contains(&run)
    }

    /// The number of memtable runs that this merge flushes.
    pub(super) fn flushed_runs(&self) -> usize {
        self.memtable.len()
    }

    /// The highest seq that will be indexed on disk once this flush is done.
    pub(super) fn through(&self) -> Seq {
        self.memtable.last().map_or(Seq::ZERO, |run| run.last_seq)
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns a flush's additions to the `sums` table, sorted per run, and the number of events
    /// removed during the flush, some of whose entries may have been written.
    pub(super) fn additions(
        &self,
        keys: &KeyBuilder,
        private_kinds: &[Kind],
        removed: &mut Removed<'_>,
    ) -> Result<(Vec<Change>, u64), ReadError> {
        let mut additions = Vec::with_capacity(self.memtable.iter().map(|run| run.events).sum());
        let mut gone = FxHashSet::default();
        for run in &self.memtable {
            for entry in &run.time_index {
                if removed.contains(entry.seq())? {
                    gone.insert(entry.seq());
                }
            }
            run.push_additions(keys, private_kinds, |seq| gone.contains(&seq), &mut additions);
        }
        Ok((additions, gone.len() as u64))
    }

    /// Writes about `entries_max` entries.
    pub(super) fn slice(
        &mut self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        runs: &mut DiskRuns,
        entries_max: usize,
    ) -> Result<(), ReadError> {
        let mut left = entries_max;
        if !self.is_index_done {
            let written = self.write(self.index_through, tables, txn, runs, left)?;
            self.index_through = written.last.or(self.index_through);
            self.is_index_done = written.taken < left;
            self.left = self.left.saturating_sub(written.taken);
            left = left.saturating_sub(written.taken);
        }
        if self.is_index_done && left > 0 {
            let written = self.write(self.time_index_through, tables, txn, runs, left)?;
            self.time_index_through = written.last.or(self.time_index_through);
            self.is_done = written.taken < left;
            self.left = self.left.saturating_sub(written.taken);
            if self.memtable.is_empty() && self.removed.is_none() {
                runs.removed = runs.removed.saturating_sub(written.dropped);
            }
        }
        if self.is_done {
            runs.removed = runs.removed.saturating_sub(self.removed.unwrap_or(0));
            for run in self.inputs.iter().chain([&self.output]) {
                let DiskRun { index_keys, timeline_entries, .. } = *runs.get_mut(*run);
                if index_keys + timeline_entries == 0 {
                    runs.runs.retain(|other| other.id != *run);
                    id_filter::delete(tables, txn, *run)?;
                }
            }
        }
        Ok(())
    }

    /// Writes about `max` entries of one type that follow `after`; fewer only at the end.
    fn write<T: MemtableEntry>(
        &self,
        after: Option<T>,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        runs: &mut DiskRuns,
        max: usize,
    ) -> Result<MergeStepResult<T>, ReadError> {
        let mut written = MergeStepResult { last: None, taken: 0, dropped: 0 };
        let mut kept = Vec::with_capacity(max.min(ENTRIES_RESERVED_MAX));
        let mut removed = Removed::new(tables, txn);
        let in_memtable = self.memtable.iter().map(|run| {
            let entries = T::in_run(run);
            &entries[entries.partition_point(|entry| Some(*entry) <= after)..]
        });
        let inputs = self.inputs.iter().copied();
        inputs.clone().try_for_each(|input| prefetch::<T>(tables, txn, input, max))?;
        let mut walk =
            RunMerger::forward(tables, txn, T::LEAST..T::ABOVE_ALL, inputs, in_memtable)?;
        while written.taken < max {
            let start = kept.len();
            walk.next_chunk(MERGE_CHUNK_ENTRIES.min(max - written.taken), &mut kept)?;
            let Some(last) = kept[start..].last() else { break };
            written.last = Some(*last);
            written.taken += kept.len() - start;
            // Branchless, because replaced contact lists leave many scattered stale entries.
            let mut end = start;
            for at in start..kept.len() {
                let is_removed = removed.contains(kept[at].seq())?;
                kept[end] = kept[at];
                end += usize::from(!is_removed);
            }
            written.dropped += (kept.len() - end) as u64;
            kept.truncate(end);
        }
        drop(walk);
        Step::Key.count(written.taken);
        if let Some(last) = &written.last {
            for input in &self.inputs {
                let taken = delete_through(tables, txn, *input, last)?;
                *T::count(runs.get_mut(*input)) -= taken;
            }
        }
        let hashes = kept.iter().filter_map(T::filter_hash);
        id_filter::add(tables, txn, runs.get_mut(self.output), hashes)?;
        append(tables, txn, self.output, &kept)?;
        *T::count(runs.get_mut(self.output)) += kept.len() as u64;
        Ok(written)
    }
}

/// The result of one merge step, for one entry type.
struct MergeStepResult<T> {
    last: Option<T>,
    taken: usize,
    /// Entries of removed events, which were not written.
    dropped: u64,
}

/// The most entries for which memory is reserved up front.
const ENTRIES_RESERVED_MAX: usize = 1 << 16;

/// Entries that are merged in one go: 20 kB, which stay in the cache.
const MERGE_CHUNK_ENTRIES: usize = 1_024;

/// Whether to start a flush. It waits for a half-full memtable, as larger runs need fewer merges.
pub(super) fn is_due(memtable: &Memtable, options: &Options) -> bool {
    memtable.events() * 2 >= options.head_events_max
        || memtable.bytes() * 2 >= options.head_bytes_max
}

/// The memtable's size in events and in bytes, each of which has a limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MemtableSize {
    events: usize,
    bytes: usize,
}

impl MemtableSize {
    pub(super) fn of(memtable: &Memtable) -> Self {
        Self { events: memtable.events(), bytes: memtable.bytes() }
    }

    fn keys_since(self, before: Self) -> usize {
        self.bytes.saturating_sub(before.bytes) / INDEX_KEY_BYTES
    }

    /// How many entries to flush, given the memtable's growth since `before`. The flush aims to
    /// finish before half of the remaining capacity is used. It writes at least enough to be worth
    /// a commit, and at most [`FLUSH_KEYS_MAX`] or two entries per new key, whichever is more.
    pub(super) fn entries_to_flush(self, before: Self, left: usize, options: &Options) -> usize {
        let due = |before: usize, now: usize, max: usize| {
            let (grown, room) = (now.saturating_sub(before), max.saturating_sub(now) / 2);
            left.saturating_mul(grown).checked_div(room).unwrap_or(left)
        };
        let by_events = due(before.events, self.events, options.head_events_max);
        let by_bytes = due(before.bytes, self.bytes, options.head_bytes_max);
        let most = FLUSH_KEYS_MAX.max(2 * self.keys_since(before));
        by_events.max(by_bytes).max(options.flush_keys_min).min(most)
    }

    /// How many on-disk entries to merge, given the memtable's growth since `before`.
    pub(super) fn entries_to_merge(self, before: Self, runs: usize, options: &Options) -> usize {
        options.flush_keys_min.max(runs * self.keys_since(before) / MERGE_RATE_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers both size limits. A full memtable must shrink with each commit, in bounded steps.
    #[test]
    fn flush_step_grows_with_memtable_size_and_write_rate() {
        let options =
            Options { head_events_max: 1_000, head_bytes_max: 1 << 20, ..Options::default() };
        let (kib, half) = (1 << 10, 1 << 19);
        for (events, bytes, new_events, new_bytes, expected) in [
            (500, 0, 0, 0, 2_048),
            (500, 0, 2, 0, 8_000),
            (0, half, 0, 0, 2_048),
            (0, half, 0, 2 * kib, 7_812),
            (500, half, 1, 2 * kib, 7_812),
            (1_000, 0, 1, 0, FLUSH_KEYS_MAX),
            (0, 1 << 20, 0, kib, FLUSH_KEYS_MAX),
            (0, 1 << 30, 0, INDEX_KEY_BYTES * FLUSH_KEYS_MAX, 2 * FLUSH_KEYS_MAX),
        ] {
            let memtable = MemtableSize { events, bytes };
            let before = MemtableSize { events: events - new_events, bytes: bytes - new_bytes };
            let entries = memtable.entries_to_flush(before, 1_000_000, &options);
            assert_eq!(entries, expected, "{memtable:?}, before {before:?}");
        }
    }

    /// The cases with a tiny first run model the flush at a restart.
    #[test]
    fn compaction_bounds_run_count_and_write_amplification() {
        for (first, is_client_waiting, runs_max, merges_max) in
            [(100, false, 7, 6), (1, false, 7, 6), (100, true, 10, 4), (1, true, 10, 4)]
        {
            let (mut runs, mut written) = (DiskRuns::default(), 0);
            for drain in 1..=500_u64 {
                let index_keys = if drain == 1 { first } else { 100 };
                let id = runs.ids().max().unwrap_or(0) + 1;
                runs.runs.push(DiskRun { id, index_keys, ..DiskRun::default() });
                while let Some(merge) =
                    Merge::start_compaction(&[], &mut runs, false, is_client_waiting)
                {
                    let inputs = runs.runs.extract_if(.., |run| merge.inputs.contains(&run.id));
                    let index_keys = inputs.map(|run| run.index_keys).sum();
                    runs.get_mut(merge.output).index_keys = index_keys;
                    written += index_keys;
                }
                assert!(runs.runs.len() <= runs_max, "{runs:?}");
                assert!(
                    is_client_waiting || runs.runs.len() <= 2 + drain.ilog2() as usize,
                    "{runs:?}"
                );
            }
            assert!(
                written < merges_max * 50_000,
                "each key was merged {} times",
                written / 50_000
            );
        }
    }
}
