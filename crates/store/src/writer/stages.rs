//! A [`Writer`](super::Writer)'s admit and commit stages, which can run on separate threads.

use std::sync::Arc;

use zeolite_proto::{Event, Outcome, RemovalCause, Seq, Timestamp, Verified};

use super::WriteObserver;
use crate::Store;
use crate::error::{ReadError, WriterError};
use crate::memtable::batch::PendingBatch;
use crate::snapshot::Snapshot;
use crate::write::admitter::{Admitted, Admitter};
use crate::write::backlog::{Backlog, Removal};
use crate::write::committer::Committer;
use crate::write::group_commit::GroupCommit;

/// A batch passed from the admit stage to the commit stage.
pub(super) struct AdmittedBatch {
    pending: PendingBatch,
    /// Set if the writer has an observer.
    changes: Option<Result<Changes, ReadError>>,
}

struct Changes {
    stored: Arc<[(Seq, Event)]>,
    removed: Vec<(Event, RemovalCause)>,
}

/// Commits a batch, or passes it to the thread that does.
type Commit<'a> = dyn FnMut(AdmittedBatch) -> Result<(), WriterError> + 'a;

pub(super) struct AdmitStage {
    store: Store,
    admitter: Admitter,
    /// Deferred work. Each pending deletion is identified by its index in `outcomes`.
    backlog: Backlog<usize, ()>,
    /// The outcomes of the events that are being inserted, without the ephemeral ones.
    outcomes: Vec<Option<Outcome>>,
    pub(super) is_observed: bool,
}

impl AdmitStage {
    pub(super) fn new(store: Store, admitter: Admitter) -> Self {
        let backlog = Backlog::default();
        Self { store, admitter, backlog, outcomes: Vec::new(), is_observed: false }
    }

    /// Admits events and the removals that they cause. Passes all batches to `commit` except the
    /// last, which it returns. The outcomes are only final once that is committed too.
    pub(super) fn insert(
        &mut self,
        mut events: Vec<Verified<Event>>,
        now: Timestamp,
        commit: &mut Commit<'_>,
    ) -> Result<(AdmittedBatch, Vec<Outcome>), WriterError> {
        let are_ephemeral: Vec<_> = events.iter().map(|it| it.kind().is_ephemeral()).collect();
        events.retain(|event| !event.kind().is_ephemeral());
        let mut last = self.admit(events, now)?;
        while self.backlog.has_work(&self.admitter) {
            self.commit_or_abandon(last, commit)?;
            last = self.next_batch()?;
        }
        let mut outcomes = self.outcomes.drain(..);
        let outcome = |is_ephemeral| {
            if is_ephemeral {
                return Outcome::Ephemeral;
            }
            outcomes.next().flatten().expect("no deletion is deferred when the backlog is empty")
        };
        Ok((last, are_ephemeral.into_iter().map(outcome).collect()))
    }

    pub(super) fn push_removal(&mut self, removal: Removal) {
        if !removal.is_empty() {
            self.backlog.push_removal(removal, ());
        }
    }

    /// Admits the first batch of expirations, which is the only way to learn whether any are due.
    pub(super) fn expire(&mut self, now: Timestamp) -> Result<AdmittedBatch, WriterError> {
        self.backlog.expire_through(now);
        self.next_batch()
    }

    /// Gives batches to `commit` until the backlog is empty.
    pub(super) fn finish(&mut self, commit: &mut Commit<'_>) -> Result<(), WriterError> {
        while self.backlog.has_work(&self.admitter) {
            let batch = self.next_batch()?;
            self.commit_or_abandon(batch, commit)?;
        }
        Ok(())
    }

    /// Commits a batch. On failure, abandons the backlog so that it cannot leak into the next call.
    fn commit_or_abandon(
        &mut self,
        batch: AdmittedBatch,
        commit: &mut Commit<'_>,
    ) -> Result<(), WriterError> {
        commit(batch).inspect_err(|_| drop(self.backlog.abandon()))
    }

    fn admit(
        &mut self,
        events: Vec<Verified<Event>>,
        now: Timestamp,
    ) -> Result<AdmittedBatch, WriterError> {
        self.with_changes(|this| {
            // Skip any deferred deletions left over from an earlier, failed call.
            let earlier = this.admitter.deferred_ids().count();
            let mut admitted = this.admitter.admit(events, now)?;
            this.outcomes = std::mem::take(&mut admitted.outcomes);
            let deferred = (0..this.outcomes.len()).filter(|at| this.outcomes[*at].is_none());
            for (id, at) in this.admitter.deferred_ids().skip(earlier).zip(deferred) {
                this.backlog.defer(id, at);
            }
            Ok(admitted)
        })
    }

    fn next_batch(&mut self) -> Result<AdmittedBatch, WriterError> {
        let batch = self.with_changes(|this| {
            if let Some(step) = this.backlog.removal_step(&mut this.admitter)? {
                return Ok(step.admitted);
            }
            let step = this.backlog.step(&mut this.admitter);
            for (at, outcome) in step.ended {
                this.outcomes[at] = Some(outcome);
            }
            Ok(step.admitted?)
        });
        batch.inspect_err(|_| drop(self.backlog.abandon()))
    }

    /// Runs one admission, and reads its changes for the observer. The snapshot ends here, since it
    /// would keep the commit from reusing pages.
    fn with_changes(
        &mut self,
        admit: impl FnOnce(&mut Self) -> Result<Admitted, WriterError>,
    ) -> Result<AdmittedBatch, WriterError> {
        let store = self.store.clone();
        let before = self.is_observed.then(|| store.snapshot()).transpose()?;
        let admitted = admit(self)?;
        let changes = before.map(|before| Changes::read(&before, &admitted));
        Ok(AdmittedBatch { pending: admitted.pending, changes })
    }
}

impl Changes {
    fn read(before: &Snapshot<'_>, admitted: &Admitted) -> Result<Self, ReadError> {
        let mut removed = Vec::with_capacity(admitted.removed.len());
        for one in admitted.removed.iter() {
            // A request to vanish may have hidden the event already. Its checksum is not verified.
            if let Some(stored) = before.get_including_vanished(one.seq)? {
                removed.push((Event::from_stored(stored.event), one.cause));
            }
        }
        Ok(Self { stored: Arc::clone(&admitted.stored), removed })
    }
}

pub(super) struct CommitStage {
    pub(super) committer: Committer,
    pub(super) group: GroupCommit,
    pub(super) observer: Option<Box<dyn WriteObserver>>,
}

impl CommitStage {
    pub(super) fn new(committer: Committer) -> Self {
        Self { committer, group: GroupCommit::default(), observer: None }
    }

    /// Commits batches atomically, and notifies the observer.
    pub(super) fn commit(&mut self, batches: Vec<AdmittedBatch>) -> Result<(), WriterError> {
        let (pending, changes): (Vec<_>, Vec<_>) =
            batches.into_iter().map(|batch| (batch.pending, batch.changes)).unzip();
        let committed = self.group.commit(&mut self.committer, pending);
        let Some(observer) = &mut self.observer else { return Ok(committed?) };
        committed.inspect_err(|_| observer.invalidated())?;
        for changes in changes.into_iter().flatten() {
            let Changes { stored, removed } = changes.inspect_err(|_| observer.invalidated())?;
            observer.committed(&stored, removed);
        }
        Ok(())
    }
}
