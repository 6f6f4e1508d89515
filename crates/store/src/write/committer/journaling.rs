//! Decides which batches go to the [journal](crate::journal).

use std::sync::Arc;
use std::time::Instant;

use super::Committer;
use crate::error::CommitError;
use crate::journal::Changes;
use crate::limits::{
    JOURNAL_EVENTS_MAX, JOURNAL_FOLD_BYTES_MAX, JOURNAL_RECORD_BYTES_MAX, JOURNAL_REMOVAL_ROWS_MAX,
};
use crate::memtable::batch::{Batch, PendingBatch};
use crate::options::Durability;

impl Committer {
    /// Like [`Self::commit`], but with a single flush if the batches are small and only add,
    /// replace or delete events. Those go to the journal, and stay in memory until the next [`Self::commit`]
    /// folds them into the data file. Call that every second or so, and [`Self::close_journal`] at
    /// the end.
    pub fn commit_via_journal(&mut self, batches: Vec<PendingBatch>) -> Result<(), CommitError> {
        let batches: Vec<_> = batches.into_iter().map(|pending| pending.0).collect();
        let is_eligible = self.may_journal(&batches);
        if is_eligible && self.journal.is_open() && self.append_to_journal(&batches) {
            return Ok(());
        }
        let now = Instant::now();
        self.commit_with(&batches, false, now)?;
        // The journal's events must belong to an epoch that is already recorded.
        if is_eligible && self.new_epoch.is_none() {
            self.journal.open(&self.inner, now);
        }
        Ok(())
    }

    /// Folds the journal and deletes it, so that the data file is complete by itself. After an error,
    /// its events are still durable, and the next writer replays them.
    pub fn close_journal(&mut self) -> Result<(), CommitError> {
        self.journal.retire();
        if !self.journaled.is_empty() {
            self.commit_with(&[], false, Instant::now())?;
        }
        if self.journaled.is_empty() {
            self.journal.close_if_retired(&self.inner);
        }
        Ok(())
    }

    fn may_journal(&self, batches: &[Arc<Batch>]) -> bool {
        let inner = &self.inner;
        let rollbacks = inner.memtable.load().rollback.count;
        let events = || batches.iter().flat_map(|batch| batch.events.iter());
        let last_seq = events().next_back().map_or(self.durable, |(seq, _)| *seq);
        let new_rows = batches.iter().map(|batch| batch.removed.len() + batch.tombstones.rows());
        let journaled_rows = self.journaled.removed.len() + self.journaled.tombstones.rows();
        // A backup reads `meta` directly, which needs the page layout of 64-bit systems.
        usize::BITS == 64
            && inner.options.durability != Durability::Fast
            && batches.iter().all(|batch| batch.fits_journal() && batch.rollbacks == rollbacks)
            && batches.last().is_some_and(|batch| batch.last_seq == last_seq)
            && events().nth(JOURNAL_EVENTS_MAX).is_none()
            && batches.iter().map(|it| it.record_bytes).sum::<usize>() <= JOURNAL_RECORD_BYTES_MAX
            && journaled_rows + new_rows.sum::<usize>() <= JOURNAL_REMOVAL_ROWS_MAX
            // `signed_through` is only saved in `meta`.
            && !events().any(|(_, event)| event.view().is_restricted())
            && inner.free_space().room_bytes() > JOURNAL_FOLD_BYTES_MAX
            && inner.failure.load().is_none()
            && inner.map.corruption().is_none()
    }

    /// Returns false if the batches have to go to LMDB instead.
    fn append_to_journal(&mut self, batches: &[Arc<Batch>]) -> bool {
        let mut changes = Changes::default();
        for batch in batches {
            changes.events.extend_from_slice(&batch.events);
            changes.removed.extend(batch.removed.iter().map(|event| event.seq));
            changes.tombstones.extend(&batch.tombstones);
        }
        if let Some(&(last_seq, _)) = changes.events.last() {
            let Ok(txn) = self.inner.env.read_txn() else { return false };
            let Ok(journaled) = self.journaled.with(&changes, &self.inner.tables, &txn) else {
                return false;
            };
            drop(txn);
            if !self.journal.append(&self.inner, self.durable, &changes) {
                return false;
            }
            (self.journaled, self.durable) = (Arc::new(journaled), last_seq);
        }
        self.count_batches(batches);
        self.inner.memtable.update(|memtable| {
            memtable.journaled = Arc::clone(&self.journaled);
            memtable.uncommitted.retain(|batch| batch.number >= self.next_number);
        });
        true
    }
}
