//! The admitter accepts or rejects events, assigns their seqs, and makes them visible to readers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use zeolite_proto::{Event, EventId, Outcome, RemovalCause, Seq, Timestamp, Verified};

use super::batch_builder::{BatchBuilder, IncomingEvent};
use super::inexact_expirations::InexactExpirations;
use super::tombstone_filter::TombstoneFilter;
use super::tombstone_gc::TombstoneGc;
use super::vanish_job::VanishJobs;
use crate::accumulators::Accumulators;
use crate::accumulators::change::Change;
use crate::archive::ArchivePart;
use crate::deletion::Tombstone;
use crate::error::{ReadError, WriteError};
use crate::limits::{EXPIRE_KEYS_PER_EVENT, REMOVED_EVENTS_MAX, TOMBSTONES_LOADED_PER_EVENT};
use crate::memtable::batch::{Batch, PendingBatch, RemovedEvent};
use crate::memtable::run::Run;
use crate::memtable::{Memtable, MergedRun, Rollback};
use crate::op_counters::Step;
use crate::snapshot::Snapshot;
use crate::tables::env::WriterLock;
use crate::tables::keys::IndexKey;
use crate::tables::stored_bytes::StoredBytes;
use crate::{Inner, Store};

/// The result of a call to the admitter.
pub struct Admitted {
    /// Each event's outcome, in input order. `None` for a deletion request that is too large for
    /// one call: [`Admitter::expire`] continues it, and reports its outcome in `ended`.
    pub outcomes: Vec<Option<Outcome>>,
    /// The outcomes of deletions that earlier calls deferred.
    pub ended: Vec<(EventId, Outcome)>,
    /// The new events in seq order, except any that the same call removed.
    pub stored: Arc<[(Seq, Event)]>,
    /// The removed events, in seq order. Vanished events may be hidden before they are listed here.
    pub removed: Arc<[RemovedEvent]>,
    /// The batch to pass to the committer, in order. Nothing is durable until it is committed.
    pub pending: PendingBatch,
}

type Outcomes = Result<Vec<Option<Outcome>>, ReadError>;

/// Accepts or rejects events, assigns their sequence numbers, and makes them visible to readers.
pub struct Admitter {
    pub(crate) inner: Arc<Inner>,
    last_seq: Seq,
    next_number: u64,
    jobs: VanishJobs,
    tombstones: TombstoneFilter,
    gc: TombstoneGc,
    /// Deletion requests that are too large for one batch, and still in progress.
    deferred: Vec<IncomingEvent>,
    /// See [`take_deleted_versions`](Self::take_deleted_versions).
    deleted_versions: Vec<Tombstone>,
    /// Whether the last search for expired events stopped before its end.
    has_expired: bool,
    /// `None` if the index lists every event that expires.
    inexact: Option<InexactExpirations>,
    /// The latest rollback that the admitter has handled.
    pub(super) rollback: Rollback,
    /// See [`take_rollback`](Self::take_rollback).
    pub(super) rolled_back: Option<Seq>,
    pub(super) last_retry: Option<Instant>,
    _lock: Arc<WriterLock>,
}

impl Admitter {
    pub(crate) fn new(store: &Store, lock: Arc<WriterLock>) -> Self {
        let inner = Arc::clone(&store.0);
        let memtable = inner.memtable.load();
        Self {
            jobs: VanishJobs::new(&inner.keys, &memtable.vanishing),
            tombstones: TombstoneFilter::default(),
            gc: TombstoneGc::default(),
            inexact: InexactExpirations::unless_finished(&inner),
            inner,
            last_seq: memtable.last_seq,
            next_number: 1,
            deferred: Vec::new(),
            deleted_versions: Vec::new(),
            has_expired: false,
            rollback: memtable.rollback,
            rolled_back: None,
            last_retry: None,
            _lock: lock,
        }
    }

    /// Resets the in-memory state after a rollback, restarting all unfinished removals.
    pub(super) fn reset_after_rollback(&mut self, memtable: &Memtable) {
        self.jobs = VanishJobs::new(&self.inner.keys, &memtable.vanishing);
        self.tombstones = TombstoneFilter::default();
        self.gc = TombstoneGc::default();
        let deferred = std::mem::take(&mut self.deferred).into_iter();
        self.deferred =
            deferred.map(|arrival| IncomingEvent::new(arrival.event, arrival.at)).collect();
    }

    /// Accepts or rejects each event in order, as if it had arrived alone. Expiration is evaluated
    /// at `now`. Don't pass ephemeral events.
    pub fn admit(
        &mut self,
        events: Vec<Verified<Event>>,
        now: Timestamp,
    ) -> Result<Admitted, WriteError> {
        self.admit_at(events, std::iter::repeat(now))
    }

    /// [`Self::admit`] with a `now` per event, so that a replica can use the original admission
    /// time.
    pub fn admit_at(
        &mut self,
        events: Vec<Verified<Event>>,
        times: impl Iterator<Item = Timestamp>,
    ) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, jobs, _| {
            draft.reserve(events.len());
            Step::Lookup.count(events.len());
            let stored = draft.snapshot.contains_each(events.iter().map(|event| event.view()))?;
            let events = events.into_iter().zip(times).zip(stored);
            let outcomes = events
                .map(|((event, now), is_stored)| {
                    draft.admit(IncomingEvent::new(event, now), !is_stored)
                })
                .collect::<Result<_, _>>()?;
            jobs.begin(draft)?;
            Ok(outcomes)
        })
    }

    /// Stores events unconditionally under the given seqs, which must ascend and exceed all stored ones.
    pub(crate) fn restore(&mut self, events: Vec<(Seq, Event)>) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, _, _| {
            events.into_iter().try_for_each(|(seq, event)| draft.restore(seq, event))?;
            Ok(Vec::new())
        })
    }

    /// Removes events without archiving them or leaving tombstones, so they can be stored again.
    /// Pops as many from `seqs` as fit in one batch.
    ///
    /// The targets of a removed deletion request stay deleted if the store held them. The tombstones of
    /// its other targets become garbage, which [`Self::expire`] collects once there is enough.
    pub fn remove(&mut self, seqs: &mut Vec<Seq>) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, _, _| {
            draft.snapshot.prefetch_events(seqs.iter().rev().copied().take(REMOVED_EVENTS_MAX));
            while !draft.is_spent()
                && let Some(seq) = seqs.pop()
            {
                if let Some(event) = draft.snapshot.get(seq)? {
                    draft.remove_stored(seq, event, RemovalCause::Evicted);
                }
            }
            Ok(Vec::new())
        })
    }

    /// Imports another store's tombstones, and removes the events that they cover. Pops as many as
    /// fit in one batch. Once half of the reserve is used, those that match no event are dropped.
    pub fn add_tombstones(
        &mut self,
        tombstones: &mut Vec<Tombstone>,
        now: Timestamp,
    ) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, jobs, _| {
            while !draft.is_spent()
                && let Some(tombstone) = tombstones.pop()
            {
                draft.add_tombstone(&tombstone, now)?;
            }
            jobs.begin(draft)?;
            Ok(Vec::new())
        })
    }

    /// Returns the address tombstones created when the last call deleted replaceable events by id.
    /// A replica cannot derive them from the deletion request alone, and would keep older versions.
    pub fn take_deleted_versions(&mut self) -> Vec<Tombstone> {
        std::mem::take(&mut self.deleted_versions)
    }

    /// Removes events from the archive.
    pub fn wipe_archive(&mut self, parts: &[ArchivePart]) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, _, _| {
            parts.iter().for_each(|part| draft.wipe_archive(*part));
            Ok(Vec::new())
        })
    }

    /// Removes up to `max` expired events (NIP-40), and continues requests to vanish and large
    /// deletions. Call it periodically, and after each commit while there are [unfinished
    /// removals](Self::has_unfinished_removals).
    ///
    /// An expired replaceable event leaves no tombstone. A store that never saw it cannot know what
    /// it replaced, and stores that mirror each other must converge.
    pub fn expire(&mut self, now: Timestamp, max: usize) -> Result<Admitted, WriteError> {
        self.begin()?;
        let unfinished: Vec<_> = self.deferred_ids().collect();
        let deferred = std::mem::take(&mut self.deferred);
        let mut has_expired = false;
        let mut ended = Vec::new();
        let mut inexact = self.inexact.take().filter(|it| !it.try_finish(&self.inner));
        let admitted = self.run(|draft, jobs, gc| {
            gc.work(draft, &unfinished)?;
            for arrival in deferred {
                let id = arrival.event.view().id();
                ended.extend(draft.admit(arrival, false)?.map(|outcome| (id, outcome)));
            }
            draft.reset_budget();
            has_expired = remove_expired(draft, now, max)?;
            if let Some(Err(error)) = inexact.as_mut().map(|it| it.work(draft, now, max)) {
                tracing::warn!(%error, "cannot search the log for expired events");
                inexact = None;
            }
            draft.reset_budget();
            jobs.work(draft)?;
            Ok(Vec::new())
        });
        self.inexact = inexact;
        let admitted = admitted?;
        self.has_expired = has_expired;
        Ok(Admitted { ended, ..admitted })
    }

    /// The ids of the unfinished deletion requests, oldest first.
    pub(crate) fn deferred_ids(&self) -> impl Iterator<Item = EventId> {
        self.deferred.iter().map(|arrival| arrival.event.id())
    }

    /// Whether [`Self::expire`] has work left. With a `max` of 0, expired events keep this true.
    pub fn has_unfinished_removals(&self) -> bool {
        !self.jobs.is_empty()
            || !self.deferred.is_empty()
            || self.has_expired
            || self.gc.is_running()
    }

    fn run(
        &mut self,
        fill: impl FnOnce(&mut BatchBuilder<'_>, &mut VanishJobs, &mut TombstoneGc) -> Outcomes,
    ) -> Result<Admitted, WriteError> {
        let admitted = self.try_run(fill);
        if admitted.is_err() {
            // The failed batch's removals were discarded, so restart the vanish jobs.
            self.jobs = VanishJobs::new(&self.inner.keys, &self.inner.memtable.load().vanishing);
        }
        admitted
    }

    fn try_run(
        &mut self,
        fill: impl FnOnce(&mut BatchBuilder<'_>, &mut VanishJobs, &mut TombstoneGc) -> Outcomes,
    ) -> Result<Admitted, WriteError> {
        let inner = Arc::clone(&self.inner);
        let snapshot = Snapshot::take(&inner)?;
        self.check_no_rollback(&snapshot.memtable)?;
        let mut draft = BatchBuilder::new(&snapshot, &self.tombstones, self.last_seq);
        let outcomes = fill(&mut draft, &mut self.jobs, &mut self.gc)?;
        let orphaned_pins = self.gc.update(&snapshot, draft.orphaned_pins())?;
        let deferred = std::mem::take(&mut draft.deferred);
        let deleted_versions = std::mem::take(&mut draft.deleted_versions);
        let mut expiry_cursor = draft.expiry_cursor;
        let mut batch = draft.finish(self.next_number);
        self.tombstones.load(&snapshot, TOMBSTONES_LOADED_PER_EVENT * outcomes.len())?;
        self.tombstones.add(&batch.tombstones);
        inner.has_tombstone_filter.store(self.tombstones.is_loaded(), Ordering::Relaxed);
        batch.orphaned_pins = orphaned_pins;
        batch.rollbacks = self.rollback.count;
        let run = (!batch.events.is_empty()).then(|| {
            let events = batch.events.iter().map(|(seq, event)| (*seq, event.view()));
            // Add up the sizes in the same pass, while each event is in the CPU cache.
            let events = events.inspect(|(_, event)| {
                batch.stored_bytes.add(StoredBytes::of(*event, inner.options.exempt.as_ref()));
            });
            Run::new(&inner.keys, events, batch.last_seq)
        });
        if let Some(first) = run.as_ref().and_then(|run| run.first_expiring(&inner.keys)) {
            expiry_cursor = expiry_cursor.map(|cursor| cursor.min(first));
        }
        Step::Key.count(run.as_ref().map_or(0, Run::keys));
        batch.key_bytes = run.as_ref().map_or(0, Run::bytes);
        batch.sum_changes = sum_changes(&inner, &batch, run.as_ref());
        let sums = snapshot.accumulators_after(&batch.sum_changes)?;
        drop(snapshot);
        let batch = Arc::new(batch);
        self.publish(&batch, run, sums, expiry_cursor)?;
        self.deferred.extend(deferred);
        self.deleted_versions = deleted_versions;
        self.last_seq = batch.last_seq;
        self.next_number += 1;
        Ok(Admitted {
            outcomes,
            ended: Vec::new(),
            stored: Arc::clone(&batch.events),
            removed: Arc::clone(&batch.removed),
            pending: PendingBatch(batch),
        })
    }

    fn publish(
        &self,
        batch: &Arc<Batch>,
        run: Option<Run>,
        sums: Arc<Accumulators>,
        expiry_cursor: Option<IndexKey>,
    ) -> Result<(), WriteError> {
        if batch.is_empty() && expiry_cursor == self.inner.memtable.load().expiry_cursor {
            return Ok(());
        }
        if batch.events.iter().any(|(_, event)| event.view().is_restricted()) {
            self.inner.signed_through.stop_at(self.inner.memtable.load().last_seq);
        }
        let run = run.map(|run| MergedRun::prepare(&self.inner.memtable.load(), run));
        let vanishing = (!batch.vanishing.is_empty()).then(|| self.jobs.unfinished().collect());
        self.inner.memtable.update(|memtable| {
            // Recheck under the lock that rollbacks take, so that no outdated batch follows one.
            self.check_no_rollback(memtable)?;
            memtable.expiry_cursor = expiry_cursor;
            if batch.is_empty() {
                return Ok(());
            }
            if let Some(run) = run {
                run.publish(memtable);
            }
            memtable.uncommitted.push(Arc::clone(batch));
            if let Some(vanishing) = vanishing {
                memtable.vanishing = vanishing;
            }
            memtable.sums = sums;
            memtable.last_seq = batch.last_seq;
            Ok(())
        })
    }

    /// Fails if a commit has failed since [`Self::begin`].
    fn check_no_rollback(&self, memtable: &Memtable) -> Result<(), WriteError> {
        if memtable.rollback != self.rollback || self.inner.failure.load().is_some() {
            return Err(WriteError::Stopped("a commit failed meanwhile".to_owned()));
        }
        Ok(())
    }
}

fn sum_changes(inner: &Inner, batch: &Batch, run: Option<&Run>) -> Vec<Change> {
    let mut changes = Vec::with_capacity(batch.events.len() + batch.removed.len());
    if let Some(run) = run {
        run.push_additions(&inner.keys, &inner.options.private_kinds, |_| false, &mut changes);
    }
    if !batch.removed.is_empty() {
        changes.extend(batch.removed.iter().map(|removed| Change::removal(removed.item)));
        changes.sort_by(|a, b| a.key().cmp(b.key()));
    }
    changes
}

/// Removes up to `max` expired events, advancing the expiry cursor. True if more may remain.
fn remove_expired(
    draft: &mut BatchBuilder<'_>,
    now: Timestamp,
    max: usize,
) -> Result<bool, ReadError> {
    let snapshot = draft.snapshot;
    let keys_max = max.saturating_mul(EXPIRE_KEYS_PER_EVENT);
    let (mut removed, mut keys) = (0, 0);
    let due = snapshot.expired_keys(now)?.take(max.min(REMOVED_EVENTS_MAX));
    snapshot.prefetch_events(due.map_while(Result::ok).map(|key| key.seq()));
    for key in snapshot.expired_keys(now)? {
        let key = key?;
        if removed == max || keys == keys_max || draft.is_spent() {
            return Ok(true);
        }
        keys += 1;
        Step::Key.count(1);
        Step::Lookup.count(1);
        draft.expiry_cursor = Some(key.successor());
        // A corrupt event must not stop later ones from expiring.
        let event = snapshot.unless_damaged(snapshot.get(key.seq()))?;
        if let Some(event) = event.filter(|event| event.is_expired(now)) {
            draft.remove_stored(key.seq(), event, RemovalCause::Expired);
            removed += 1;
        }
    }
    Ok(false)
}
