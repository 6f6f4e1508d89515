//! The admitter decides about events, numbers them and makes them visible.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use zeolite_proto::{Event, EventId, Outcome, RemovalCause, Seq, Timestamp, Verified};

use super::draft::{Arrival, Draft};
use super::tombstone_filter::TombstoneFilter;
use super::tombstone_gc::TombstoneGc;
use super::vanish_job::VanishJobs;
use crate::archive::ArchivePart;
use crate::deletion::Tombstone;
use crate::error::{ReadError, WriteError};
use crate::head::batch::{Batch, PendingBatch, RemovedEvent};
use crate::head::run::Run;
use crate::head::{Head, MergedRun, Rollback};
use crate::limits::{EXPIRE_KEYS_PER_EVENT, REMOVED_EVENTS_MAX, TOMBSTONES_LOADED_PER_EVENT};
use crate::snapshot::Snapshot;
use crate::sums::Sums;
use crate::sums::change::Change;
use crate::tables::env::WriterLock;
use crate::tables::keys::IndexKey;
use crate::tables::stored_bytes::StoredBytes;
use crate::work::Step;
use crate::{Inner, Store};

/// The result of a call to the admitter.
pub struct Admitted {
    /// The outcome of each event, in the order of the input. `None` for a deletion that removes
    /// more than one call does: [`Admitter::expire`] continues with it and reports its outcome in
    /// `ended`.
    pub outcomes: Vec<Option<Outcome>>,
    /// The outcomes of deletions that earlier calls deferred.
    pub ended: Vec<(EventId, Outcome)>,
    /// New events in seq order, without those that the same call removed again.
    pub stored: Arc<[(Seq, Event)]>,
    /// Stored events that were removed, in seq order. A request to vanish hides events before they
    /// come up here.
    pub removed: Arc<[RemovedEvent]>,
    /// To be given to the committer, in order. Nothing of the above is durable before.
    pub pending: PendingBatch,
}

type Outcomes = Result<Vec<Option<Outcome>>, ReadError>;

/// Decides which events are stored, numbers them and makes them visible.
pub struct Admitter {
    pub(crate) inner: Arc<Inner>,
    last_seq: Seq,
    next_number: u64,
    jobs: VanishJobs,
    tombstones: TombstoneFilter,
    gc: TombstoneGc,
    /// Deletions that are not done.
    deferred: Vec<Arrival>,
    /// See [`take_deleted_versions`](Self::take_deleted_versions).
    deleted_versions: Vec<Tombstone>,
    /// Whether the last search for expired events stopped before its end.
    has_expired: bool,
    /// The newest failure that this knows of.
    pub(super) rollback: Rollback,
    /// See [`take_rollback`](Self::take_rollback).
    pub(super) rolled_back: Option<Seq>,
    pub(super) last_retry: Option<Instant>,
    _lock: Arc<WriterLock>,
}

impl Admitter {
    pub(crate) fn new(store: &Store, lock: Arc<WriterLock>) -> Self {
        let inner = Arc::clone(&store.0);
        let head = inner.head.load();
        Self {
            jobs: VanishJobs::new(&inner.keys, &head.vanishing),
            tombstones: TombstoneFilter::default(),
            gc: TombstoneGc::default(),
            inner,
            last_seq: head.last_seq,
            next_number: 1,
            deferred: Vec::new(),
            deleted_versions: Vec::new(),
            has_expired: false,
            rollback: head.rollback,
            rolled_back: None,
            last_retry: None,
            _lock: lock,
        }
    }

    /// Begins again with the removals that are not done.
    pub(super) fn start_from(&mut self, head: &Head) {
        self.jobs = VanishJobs::new(&self.inner.keys, &head.vanishing);
        self.tombstones = TombstoneFilter::default();
        self.gc = TombstoneGc::default();
        let deferred = std::mem::take(&mut self.deferred).into_iter();
        self.deferred = deferred.map(|arrival| Arrival::new(arrival.event, arrival.at)).collect();
    }

    /// Decides about events, each as if it came alone, in the order given. `now` decides which have
    /// expired. Events of ephemeral kinds do not belong here.
    pub fn admit(
        &mut self,
        events: Vec<Verified<Event>>,
        now: Timestamp,
    ) -> Result<Admitted, WriteError> {
        self.admit_at(events, std::iter::repeat(now))
    }

    /// [`Self::admit`] with a time for each event: a replica decides as of the first admission.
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
                .map(|((event, now), is_stored)| draft.admit(Arrival::new(event, now), !is_stored))
                .collect::<Result<_, _>>()?;
            jobs.begin(draft)?;
            Ok(outcomes)
        })
    }

    /// Stores the events of another log under their seqs, without a decision. The seqs must ascend, and
    /// lie above those of this store.
    pub(crate) fn restore(&mut self, events: Vec<(Seq, Event)>) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, _, _| {
            events.into_iter().try_for_each(|(seq, event)| draft.restore(seq, event))?;
            Ok(Vec::new())
        })
    }

    /// Removes events for an operator. The archive does not keep them. They may come back: there is
    /// no tombstone. Takes as many off the list as one batch may remove.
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

    /// Takes over tombstones of another store, and removes the events that they cover. Takes as many
    /// off the list as one batch may carry out. A store that has used half of its reserve drops
    /// those that find no event.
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

    /// The tombstones of the versions that the last call deleted by their id. A store that gets only
    /// the deletion request cannot derive them, and keeps older versions.
    pub fn take_deleted_versions(&mut self) -> Vec<Tombstone> {
        std::mem::take(&mut self.deleted_versions)
    }

    /// Takes events out of the archive for an operator.
    pub fn wipe_archive(&mut self, parts: &[ArchivePart]) -> Result<Admitted, WriteError> {
        self.begin()?;
        self.run(|draft, _, _| {
            parts.iter().for_each(|part| draft.wipe_archive(*part));
            Ok(Vec::new())
        })
    }

    /// Removes up to `max` expired events (NIP-40), and continues with the removals for requests to
    /// vanish and large deletions. To be called from time to time, and while there are [unfinished
    /// removals](Self::has_unfinished_removals) whenever the last batch is on disk.
    ///
    /// An expired version leaves no tombstone: a store that never saw it cannot know what it
    /// replaced, and two stores that mirror each other must come to hold the same.
    pub fn expire(&mut self, now: Timestamp, max: usize) -> Result<Admitted, WriteError> {
        self.begin()?;
        let unfinished: Vec<_> = self.deferred_ids().collect();
        let deferred = std::mem::take(&mut self.deferred);
        let mut has_expired = false;
        let mut ended = Vec::new();
        let admitted = self.run(|draft, jobs, gc| {
            gc.work(draft, &unfinished)?;
            for arrival in deferred {
                let id = arrival.event.view().id();
                ended.extend(draft.admit(arrival, false)?.map(|outcome| (id, outcome)));
            }
            draft.renew_allowance();
            has_expired = remove_expired(draft, now, max)?;
            draft.renew_allowance();
            jobs.work(draft)?;
            Ok(Vec::new())
        })?;
        self.has_expired = has_expired;
        Ok(Admitted { ended, ..admitted })
    }

    /// The deletions that are not done, the oldest first.
    pub(crate) fn deferred_ids(&self) -> impl Iterator<Item = EventId> {
        self.deferred.iter().map(|arrival| arrival.event.id())
    }

    /// True while there is something to remove that [`Self::expire`] did not come to. With a `max` of
    /// 0 it never comes to an expired event.
    pub fn has_unfinished_removals(&self) -> bool {
        !self.jobs.is_empty()
            || !self.deferred.is_empty()
            || self.has_expired
            || self.gc.is_running()
    }

    fn run(
        &mut self,
        fill: impl FnOnce(&mut Draft<'_>, &mut VanishJobs, &mut TombstoneGc) -> Outcomes,
    ) -> Result<Admitted, WriteError> {
        let admitted = self.try_run(fill);
        if admitted.is_err() {
            // The events that the jobs had removed are there again.
            self.jobs = VanishJobs::new(&self.inner.keys, &self.inner.head.load().vanishing);
        }
        admitted
    }

    fn try_run(
        &mut self,
        fill: impl FnOnce(&mut Draft<'_>, &mut VanishJobs, &mut TombstoneGc) -> Outcomes,
    ) -> Result<Admitted, WriteError> {
        let inner = Arc::clone(&self.inner);
        let snapshot = Snapshot::take(&inner)?;
        self.check_unchanged(&snapshot.head)?;
        let mut draft = Draft::new(&snapshot, &self.tombstones, self.last_seq);
        let outcomes = fill(&mut draft, &mut self.jobs, &mut self.gc)?;
        let dead_pins = self.gc.update(&snapshot, draft.dead_pins())?;
        let deferred = std::mem::take(&mut draft.deferred);
        let deleted_versions = std::mem::take(&mut draft.deleted_versions);
        let mut expiry_cursor = draft.expiry_cursor;
        let mut batch = draft.finish(self.next_number);
        self.tombstones.load(&snapshot, TOMBSTONES_LOADED_PER_EVENT * outcomes.len())?;
        self.tombstones.add(&batch);
        inner.has_tombstone_filter.store(self.tombstones.is_loaded(), Ordering::Relaxed);
        batch.dead_pins = dead_pins;
        batch.rollbacks = self.rollback.count;
        let run = (!batch.events.is_empty()).then(|| {
            let events = batch.events.iter().map(|(seq, event)| (*seq, event.view()));
            // While each event is in the processor's cache.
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
        let sums = snapshot.sums_after(&batch.sum_changes)?;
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
        sums: Arc<Sums>,
        expiry_cursor: Option<IndexKey>,
    ) -> Result<(), WriteError> {
        if batch.is_empty() && expiry_cursor == self.inner.head.load().expiry_cursor {
            return Ok(());
        }
        if batch.events.iter().any(|(_, event)| !event.has_signature()) {
            self.inner.signed_through.stop_at(self.inner.head.load().last_seq);
        }
        let run = run.map(|run| MergedRun::prepare(&self.inner.head.load(), run));
        let vanishing = (!batch.vanishing.is_empty()).then(|| self.jobs.unfinished().collect());
        self.inner.head.update(|head| {
            // A failed commit takes back the contents of the head under this same lock; nothing may
            // follow it.
            self.check_unchanged(head)?;
            head.expiry_cursor = expiry_cursor;
            if batch.is_empty() {
                return Ok(());
            }
            if let Some(run) = run {
                run.publish(head);
            }
            head.uncommitted.push(Arc::clone(batch));
            if let Some(vanishing) = vanishing {
                head.vanishing = vanishing;
            }
            head.sums = sums;
            head.last_seq = batch.last_seq;
            Ok(())
        })
    }

    /// Fails if a commit has failed since [`Self::begin`].
    fn check_unchanged(&self, head: &Head) -> Result<(), WriteError> {
        if head.rollback != self.rollback || self.inner.failure.load().is_some() {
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

/// Removes up to `max` expired events. The draft's cursor moves past them. True if the search did not come
/// to its end.
fn remove_expired(draft: &mut Draft<'_>, now: Timestamp, max: usize) -> Result<bool, ReadError> {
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
        // A damaged event must not keep all later ones from expiring.
        let event = snapshot.unless_damaged(snapshot.get(key.seq()))?;
        if let Some(event) = event.filter(|event| event.is_expired(now)) {
            draft.remove_stored(key.seq(), event, RemovalCause::Expired);
            removed += 1;
        }
    }
    Ok(false)
}
