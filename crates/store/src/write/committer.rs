//! The committer makes batches durable, merges runs incrementally, and drops stale index entries.

mod journaling;

use std::sync::Arc;
use std::time::Instant;

use heed::RwTxn;
use zeolite_proto::Seq;

use super::free_space::{FreeSpace, entries_max};
use super::journal::Journal;
use super::merge::{MemtableSize, Merge, is_due};
use super::purge::Purger;
use super::slow_readers::SlowReaders;
use super::sweep::Sweeper;
use super::tombstone_gc::ORPHANED_PINS;
use crate::accumulators::change::Change;
use crate::accumulators::table::SumsTable;
use crate::archive;
use crate::error::{CommitError, OpenError, ReadError};
use crate::journal::Position;
use crate::limits::{
    ARCHIVE_WIPE_KEYS, ENTRIES_PER_BLOCK, FLUSH_ALL_KEYS, IDLE_MERGE_KEYS, IDLE_SWEEP_SLICE_BLOCKS,
    PAGE_BYTES, STALE_READER_CHECK_INTERVAL, SWEEP_SLICE_BLOCKS,
};
use crate::memtable::batch::{Batch, PendingBatch, RemovedEvent};
use crate::memtable::journaled::Journaled;
use crate::memtable::recovery::unfinished_vanishes;
use crate::op_counters::Step;
use crate::options::Durability;
use crate::system::prefetch;
use crate::tables::env::WriterLock;
use crate::tables::meta::{INDEXED_THROUGH, LAST_SEQ, Meta, put_seq};
use crate::tables::removed::Removed;
use crate::tables::runs::DiskRuns;
use crate::tables::stored_bytes::StoredBytes;
use crate::tables::{Tables, epochs, seq_key};
use crate::{Inner, Store};

/// Makes batches durable. Pending batches share one LMDB transaction with a step of compaction.
pub struct Committer {
    inner: Arc<Inner>,
    /// The seq up to which all events are indexed on disk.
    indexed_through: Seq,
    /// The seq up to which all events are committed, to the log or to the journal.
    durable: Seq,
    journal: Journal,
    /// The events that the next transaction folds into the log.
    journaled: Arc<Journaled>,
    /// The id of this writer's [epoch](epochs), until a commit has recorded it.
    new_epoch: Option<u64>,
    next_number: u64,
    stale_readers_cleared_at: Instant,
    /// The size of the events in the log.
    stored_bytes: StoredBytes,
    archived_events: u64,
    runs: DiskRuns,
    flush: Option<Merge>,
    /// A stack of merges in progress. The top one is the smallest, and runs first.
    merges: Vec<Merge>,
    purger: Purger,
    sweeper: Sweeper,
    slow_readers: SlowReaders,
    /// The memtable's size at the previous merge step, to measure its growth.
    memtable: MemtableSize,
    /// See [`Committer::has_more_to_do`].
    has_more_to_do: bool,
    _lock: Arc<WriterLock>,
}

/// State that takes effect only if the transaction commits.
struct CommitState {
    has_changes: bool,
    indexed_through: Seq,
    runs: DiskRuns,
    free_space: FreeSpace,
}

impl Committer {
    pub(crate) fn new(
        store: &Store,
        lock: Arc<WriterLock>,
        meta: &Meta,
    ) -> Result<Self, OpenError> {
        let inner = Arc::clone(&store.0);
        let txn = inner.read_txn()?;
        let free_space = FreeSpace::measure(&inner, &txn, &inner.memtable.load(), 0)?;
        let exempt = inner.options.exempt.as_ref();
        let stored_bytes = StoredBytes::load(&inner.tables, &txn, exempt)?;
        let archived_events = inner.tables.archive.len(&txn)?;
        let runs = DiskRuns::read(&inner.tables, &txn)?;
        // `runs.removed` misses events removed during a merge, or after a crash during a flush.
        let removed = runs.removed.max(u64::from(!inner.tables.removed.is_empty(&txn)?));
        let now = Instant::now();
        let was_recounted = StoredBytes::persisted(&inner.tables, &txn, exempt)?.is_none();
        let journal = Journal::new(&inner, Position::read(&inner.tables, &txn)?.is_some());
        drop(txn);
        if was_recounted
            && meta.last_seq > Seq::ZERO
            && inner.map.corruption().is_none()
            && let Err(error) = save_totals(&inner, stored_bytes, meta.last_seq)
        {
            // Ignore the error, since a full store must still open, and the next commit saves the
            // totals. Only fail if it has left LMDB unable to start transactions.
            inner.env.read_txn().map_err(|_| error)?;
        }
        inner.set_free_space(free_space);
        Ok(Self {
            indexed_through: meta.indexed_through,
            durable: inner.memtable.load().last_seq,
            journal,
            journaled: Arc::clone(&inner.memtable.load().journaled),
            new_epoch: Some(getrandom::u64().map_err(OpenError::Random)?),
            next_number: 1,
            stale_readers_cleared_at: now,
            stored_bytes,
            archived_events,
            runs,
            flush: None,
            merges: Vec::new(),
            purger: Purger::new(now),
            sweeper: Sweeper::new(removed, now),
            slow_readers: SlowReaders::default(),
            memtable: MemtableSize::default(),
            has_more_to_do: true,
            _lock: lock,
            inner,
        })
    }

    /// Gives the events so far the `recorded` [epochs] of the store that they were copied from. Later
    /// events start a new epoch.
    pub(crate) fn adopt_epochs(&mut self, recorded: &[u8]) -> Result<(), OpenError> {
        let mut txn = self.inner.env.write_txn()?;
        self.inner.tables.meta.put(&mut txn, epochs::EPOCHS.as_bytes(), recorded)?;
        txn.commit()?;
        self.new_epoch = Some(getrandom::u64().map_err(OpenError::Random)?);
        Ok(())
    }

    /// The bytes of committed events, see [`Store::stored_bytes`].
    pub fn stored_bytes(&self) -> u64 {
        self.stored_bytes.all.saturating_add_signed(self.journaled.growth_bytes)
    }

    /// The number of events in the archive, as of the last commit.
    pub fn archived_events(&self) -> u64 {
        self.archived_events
    }

    /// Whether compaction or archive wipes are pending. If so, call [`Self::commit`] without
    /// batches when idle, since ordinary commits only do a little of that work.
    ///
    /// Some cleanup is on a timer, which any commit checks, even that of an empty batch.
    pub fn has_more_to_do(&self) -> bool {
        self.has_more_to_do
    }

    /// Commits batches atomically, with the configured durability. Without batches, it continues
    /// any [background work](Self::has_more_to_do).
    ///
    /// An error rolls back these batches and all other uncommitted ones. Reads keep working, but
    /// the admitter rejects events until writes resume. A batch admitted before the failure makes
    /// its whole call fail, so after an error, commit batches one at a time until one succeeds.
    ///
    /// # Panics
    ///
    /// If batches are skipped, or are not in admission order.
    pub fn commit(&mut self, batches: Vec<PendingBatch>) -> Result<(), CommitError> {
        let batches: Vec<_> = batches.into_iter().map(|pending| pending.0).collect();
        self.commit_with(&batches, false, Instant::now()).map(drop)
    }

    /// Flushes the whole memtable to disk. Call it at shutdown to make the next open fast.
    pub fn flush_all(&mut self) -> Result<(), CommitError> {
        self.close_journal()?;
        while self.commit_with(&[], true, Instant::now())? {}
        if self.inner.options.durability != Durability::Durable {
            self.inner.env.force_sync()?;
        }
        Ok(())
    }

    /// Commits the batches, or rolls back on failure. Returns true if anything was written.
    fn commit_with(
        &mut self,
        batches: &[Arc<Batch>],
        flush_all: bool,
        now: Instant,
    ) -> Result<bool, CommitError> {
        self.count_batches(batches);
        // Once corruption is found, commit the batches already admitted, but do no background work.
        if batches.is_empty() && self.inner.map.corruption().is_some() {
            self.has_more_to_do = false;
            return Ok(false);
        }
        let rollbacks = self.inner.memtable.load().rollback.count;
        let lost = batches.iter().filter(|batch| batch.rollbacks != rollbacks).count();
        if self.inner.failure.load().is_some() || (lost > 0 && lost == batches.len()) {
            return Err(CommitError::Stopped);
        }
        let removed = batches.iter().flat_map(|batch| batch.removed.iter()).map(|event| event.seq);
        let removed: Vec<_> = removed.chain(self.journaled.removed.iter().copied()).collect();
        let result = if lost > 0 {
            Err(CommitError::Stopped)
        } else {
            self.try_commit(batches, flush_all, now)
        };
        if matches!(result, Ok(true)) {
            self.journal.on_commit(&self.inner, removed.iter().copied().max());
        }
        if let Err(error) = &result {
            self.sweeper.on_failed_commit(now);
            self.roll_back(error);
        } else if !flush_all {
            self.purge_memtable(&removed, now);
        }
        result
    }

    fn count_batches(&mut self, batches: &[Arc<Batch>]) {
        for batch in batches {
            assert_eq!(batch.number, self.next_number, "batches are committed in order");
            self.next_number += 1;
        }
    }

    fn try_commit(
        &mut self,
        batches: &[Arc<Batch>],
        flush_all: bool,
        now: Instant,
    ) -> Result<bool, CommitError> {
        let inner = Arc::clone(&self.inner);
        self.clear_stale_readers(now);
        self.slow_readers.wait(&inner);
        let mut txn = inner.env.write_txn()?;
        let mut state = CommitState {
            has_changes: !self.journaled.is_empty(),
            indexed_through: self.indexed_through,
            runs: self.runs.clone(),
            free_space: FreeSpace::default(),
        };
        let Inner { tables, options, .. } = &*inner;
        let mut sum_changes =
            self.journaled.sum_removals(tables, &txn, options, self.indexed_through)?;
        state.runs.removed += sum_changes.len() as u64;
        let mut stored_bytes = self.stored_bytes;
        self.journaled.fold(tables, &mut txn, options, &mut stored_bytes)?;
        for batch in batches.iter().filter(|batch| !batch.is_empty()) {
            self.write_batch(
                &mut txn,
                batch,
                &mut sum_changes,
                &mut stored_bytes,
                &mut state.runs,
            )?;
            state.has_changes = true;
        }
        self.change_sums(&mut txn, sum_changes)?;
        let durable = batches.last().map_or(self.durable, |batch| batch.last_seq);
        if durable > self.durable || !self.journaled.is_empty() {
            put_seq(&inner.tables, &mut txn, LAST_SEQ, durable)?;
            inner.signed_through.write(&inner.tables, &mut txn, durable)?;
        }
        if let Some(id) = self.new_epoch.filter(|_| durable > self.durable) {
            epochs::begin(&inner.tables, &mut txn, Seq(self.durable.0 + 1), id)?;
        }
        if state.has_changes {
            stored_bytes.write(&inner.tables, &mut txn, inner.options.exempt.as_ref())?;
        }
        let entries_max = entries_max(&inner, &txn)?;
        let is_client_waiting = !batches.is_empty();
        self.flush_slice(&mut txn, durable, flush_all, is_client_waiting, entries_max, &mut state)?;
        let removed = state.runs.removed.saturating_sub(self.runs.removed);
        self.sweeper.on_removals(removed, now);
        let mut has_swept = false;
        if !flush_all {
            self.merge_slice(&mut txn, is_client_waiting, entries_max, &mut state)?;
            let blocks =
                if is_client_waiting { SWEEP_SLICE_BLOCKS } else { IDLE_SWEEP_SLICE_BLOCKS };
            let blocks = blocks.min(entries_max / ENTRIES_PER_BLOCK).max(1);
            has_swept = self.sweep_slice(&mut txn, blocks, now, &mut state)?;
        }
        let have_runs_changed = state.runs != self.runs;
        if have_runs_changed {
            state.runs.write(&inner.tables, &mut txn)?;
        }
        let wiped =
            archive::wipe_slice(&inner.tables, &mut txn, entries_max.min(ARCHIVE_WIPE_KEYS))?;
        // Only an idle commit may clear the flag, because some merges only start when idle.
        self.has_more_to_do &= is_client_waiting;
        self.has_more_to_do |= flush_all || wiped > 0 || have_runs_changed || has_swept;
        state.free_space =
            FreeSpace::measure(&inner, &txn, &inner.memtable.load(), self.next_number - 1)?;
        if !state.has_changes && wiped == 0 {
            // Update the free space anyway, since other files may have been deleted.
            inner.set_free_space(state.free_space);
            return Ok(false);
        }
        let archived_events = inner.tables.archive.len(&txn)?;
        txn.commit()?;
        self.archived_events = archived_events;
        if durable > self.durable {
            self.new_epoch = None;
        }
        self.durable = durable;
        self.stored_bytes = stored_bytes;
        self.publish(batches, state);
        Ok(true)
    }

    /// Periodically frees the LMDB reader slots of dead processes, which prevent page reuse.
    fn clear_stale_readers(&mut self, now: Instant) {
        if now.duration_since(self.stale_readers_cleared_at) < STALE_READER_CHECK_INTERVAL {
            return;
        }
        self.stale_readers_cleared_at = now;
        if let Err(error) = self.inner.env.clear_stale_readers() {
            tracing::warn!(%error, "cannot clear stale LMDB reader slots");
        }
    }

    /// Writes one batch, and appends its removals from the `sums` table to `sum_changes`.
    fn write_batch(
        &mut self,
        txn: &mut RwTxn<'_>,
        batch: &Batch,
        sum_changes: &mut Vec<Change>,
        stored_bytes: &mut StoredBytes,
        runs: &mut DiskRuns,
    ) -> Result<(), ReadError> {
        let inner = &self.inner;
        // Prefetch large removed events such as contact lists, since sizing one reads all its tags.
        let record = |event: &RemovedEvent| inner.tables.log.get(txn, &seq_key(event.seq)).ok()?;
        prefetch(batch.removed.iter().filter_map(record).filter(|it| it.len() > PAGE_BYTES));
        Step::Row.count(batch.events.len() + batch.removed.len());
        let mut value = Vec::new();
        for (seq, event) in batch.events.iter() {
            inner.tables.append_event(txn, *seq, event.view(), &mut value)?;
        }
        stored_bytes.add(batch.stored_bytes);
        let archives = !inner.is_full();
        for RemovedEvent { seq, item, archive_as, .. } in batch.removed.iter() {
            if let Some(cause) = archive_as.filter(|_| archives) {
                archive::put_stored(&inner.tables, txn, cause, *seq)?;
            }
            let exempt = inner.options.exempt.as_ref();
            let Some(freed) = inner.tables.remove_event(txn, *seq, exempt)? else { continue };
            stored_bytes.subtract(freed);
            if *seq <= self.indexed_through {
                sum_changes.push(Change::removal(*item));
                runs.removed += 1;
            }
        }
        for (cause, event) in batch.archived.iter().filter(|_| archives) {
            archive::put(&inner.tables, txn, *cause, event.view())?;
        }
        write_tombstones(&inner.tables, txn, batch)?;
        batch.archive_wipes.iter().try_for_each(|part| archive::wipe(&inner.tables, txn, part))
    }

    /// Runs one step of a memtable flush, if one is due. The step is small if a client is waiting.
    fn flush_slice(
        &mut self,
        txn: &mut RwTxn<'_>,
        durable: Seq,
        flush_all: bool,
        is_client_waiting: bool,
        entries_max: usize,
        state: &mut CommitState,
    ) -> Result<(), ReadError> {
        let inner = &self.inner;
        let memtable = inner.memtable.load();
        if self.flush.is_none() && (flush_all || is_due(&memtable, &inner.options)) {
            self.flush = inner
                .memtable
                .update(|memtable| Merge::start_flush(memtable, durable, &mut state.runs));
        }
        if self.flush.is_none()
            && flush_all
            && memtable.runs.is_empty()
            && durable > self.indexed_through
        {
            // All events since the last flush were removed, so only the marker needs to advance.
            put_seq(&inner.tables, txn, INDEXED_THROUGH, durable)?;
            state.indexed_through = durable;
            state.has_changes = true;
        }
        let Some(flush) = &mut self.flush else { return Ok(()) };
        let entries = match is_client_waiting {
            true => {
                let size = MemtableSize::of(&memtable);
                size.entries_to_flush(self.memtable, flush.left, &inner.options)
            }
            false if flush_all => FLUSH_ALL_KEYS,
            false => IDLE_MERGE_KEYS,
        };
        flush.slice(&inner.tables, txn, &mut state.runs, entries.min(entries_max))?;
        if flush.is_done() {
            state.indexed_through = flush.through();
            put_seq(&inner.tables, txn, INDEXED_THROUGH, state.indexed_through)?;
            // Save the run list first, because updating the `sums` table reads the new run.
            state.runs.write(&inner.tables, txn)?;
            let mut removed = Removed::new(&inner.tables, txn);
            let private_kinds = &inner.options.private_kinds;
            let (added, removed) = flush.additions(&inner.keys, private_kinds, &mut removed)?;
            state.runs.removed += removed;
            self.change_sums(txn, added)?;
        }
        state.has_changes = true;
        Ok(())
    }

    /// Runs one step of compaction, starting a new merge if one is due.
    fn merge_slice(
        &mut self,
        txn: &mut RwTxn<'_>,
        is_client_waiting: bool,
        entries_max: usize,
        state: &mut CommitState,
    ) -> Result<(), ReadError> {
        let inner = &self.inner;
        let busy: Vec<_> = self.merges.iter().chain(&self.flush).collect();
        let next =
            Merge::start_compaction(&busy, &mut state.runs, inner.is_full(), is_client_waiting);
        self.merges.extend(next);
        let memtable = MemtableSize::of(&inner.memtable.load());
        let before = std::mem::replace(&mut self.memtable, memtable);
        let Some(merge) = self.merges.last_mut() else { return Ok(()) };
        let entries = match is_client_waiting {
            true => memtable.entries_to_merge(before, state.runs.runs.len(), &inner.options),
            false => IDLE_MERGE_KEYS,
        };
        merge.slice(&inner.tables, txn, &mut state.runs, entries.min(entries_max))?;
        self.merges.pop_if(|merge| merge.is_done());
        state.has_changes = true;
        Ok(())
    }

    /// Runs one step of a sweep for stale on-disk entries. Returns false if none is due.
    fn sweep_slice(
        &mut self,
        txn: &mut RwTxn<'_>,
        blocks_max: usize,
        now: Instant,
        state: &mut CommitState,
    ) -> Result<bool, ReadError> {
        let rewritten = self.sweeper.slice(&self.inner, txn, &mut state.runs, blocks_max, now)?;
        let Some(rewritten) = rewritten else { return Ok(false) };
        state.has_changes |= state.runs != self.runs;
        for run in rewritten.runs {
            let is_busy = self.merges.iter().chain(&self.flush).any(|merge| merge.uses(run));
            if !is_busy && state.runs.get_mut(run).index_keys == 0 {
                self.merges.push(Merge::start_for_emptied_run(run, &mut state.runs));
            }
        }
        Ok(true)
    }

    /// Drops stale memtable entries after a commit, if due. Errors are only logged.
    fn purge_memtable(&mut self, removed: &[Seq], now: Instant) {
        for seq in removed {
            if *seq > self.indexed_through {
                self.purger.on_removal(*seq, now);
                self.sweeper.on_memtable_removal();
            }
        }
        match self.purger.step(&self.inner, self.indexed_through, now) {
            Ok(has_purged) => self.has_more_to_do |= has_purged,
            Err(error) => tracing::warn!(%error, "cannot purge stale keys from the memtable"),
        }
    }

    fn change_sums(&self, txn: &mut RwTxn<'_>, mut changes: Vec<Change>) -> Result<(), ReadError> {
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        let (tables, options) = (&self.inner.tables, &self.inner.options);
        SumsTable::new(tables, txn, &self.inner.keys, options, self.indexed_through)
            .change(&changes)
    }

    /// Applies a successful commit, dropping committed batches and flushed runs from the memtable.
    fn publish(&mut self, batches: &[Arc<Batch>], state: CommitState) {
        self.inner.set_free_space(state.free_space);
        self.indexed_through = state.indexed_through;
        self.runs = state.runs;
        let flushed_runs =
            self.flush.take_if(|flush| flush.is_done()).map(|flush| flush.flushed_runs());
        let committed = batches.last().map(|batch| batch.number);
        self.journaled = Arc::default();
        self.inner.memtable.update(|memtable| {
            memtable.journaled = Arc::clone(&self.journaled);
            self.slow_readers.begin_epoch(&mut memtable.epoch);
            if let Some(number) = committed {
                memtable.uncommitted.retain(|batch| batch.number > number);
            }
            if let Some(runs) = flushed_runs {
                memtable.runs.drain(..runs);
                memtable.flushing_runs = 0;
            }
        });
    }

    /// Discards all uncommitted changes, and suspends writes until a trial commit succeeds. The journal
    /// keeps its events, but takes no more until they are folded.
    fn roll_back(&mut self, error: &CommitError) {
        tracing::error!(%error, "a commit failed; events are refused until writing works again");
        // Suspend writes first, so that nothing more is admitted until a commit has succeeded.
        self.inner.fail(error.to_string());
        self.journal.retire();
        self.flush = None;
        self.merges.clear();
        let txn = self.inner.env.read_txn().map_err(ReadError::from);
        let vanishing = txn.and_then(|txn| unfinished_vanishes(&self.inner.tables, &txn));
        self.inner.memtable.update(|memtable| {
            // If the table is unreadable, keep the current list, so vanished events stay hidden.
            let vanishing = vanishing.unwrap_or_else(|_| Arc::clone(&memtable.vanishing));
            memtable.roll_back(self.durable, vanishing);
        });
    }
}

/// Persists the totals that were recomputed from the log at startup. Otherwise, every read of them
/// would rescan the log until the next write.
fn save_totals(inner: &Inner, stored_bytes: StoredBytes, last_seq: Seq) -> Result<(), ReadError> {
    let mut txn = inner.env.write_txn()?;
    stored_bytes.write(&inner.tables, &mut txn, inner.options.exempt.as_ref())?;
    inner.signed_through.write(&inner.tables, &mut txn, last_seq)?;
    Ok(txn.commit()?)
}

fn write_tombstones(tables: &Tables, txn: &mut RwTxn<'_>, batch: &Batch) -> Result<(), ReadError> {
    Step::Row.count(batch.vanished.len() + batch.vanishing.len() + 2 * batch.removed_pins.len());
    for pin in &batch.removed_pins {
        pin.remove(tables, txn)?;
    }
    if let Some(estimate) = batch.orphaned_pins {
        tables.meta.put(txn, ORPHANED_PINS.as_bytes(), &estimate.to_bytes())?;
    }
    batch.tombstones.write(tables, txn)?;
    for (key, until) in &batch.vanished {
        tables.vanished.put(txn, &key.0, &until.0.to_be_bytes())?;
        archive::wipe_vanished(tables, txn, key, *until)?;
    }
    for (key, until) in &batch.vanishing {
        match until {
            Some(until) => tables.vanishing.put(txn, &key.0, &until.0.to_be_bytes())?,
            None => _ = tables.vanishing.delete(txn, &key.0)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
