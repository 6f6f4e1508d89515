//! Tracks admitter work that spans several batches, and the callers that wait for it.

use std::collections::VecDeque;

use zeolite_proto::{EventId, Outcome, Seq, Timestamp};

use super::admitter::{Admitted, Admitter};
use crate::archive::ArchivePart;
use crate::deletion::Tombstone;
use crate::error::WriteError;
use crate::limits::EXPIRE_EVENTS_MAX;

/// A removal requested by the operator or application, rather than by an event.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Removal {
    /// Removes these events. They leave no tombstone, so they can be stored again.
    Events(Vec<Seq>),
    /// Removes these events from the archive.
    Archived(Vec<ArchivePart>),
    /// Imports another store's tombstones, and removes the events that they cover. Expiration is
    /// evaluated at the given time.
    Tombstones(Vec<Tombstone>, Timestamp),
}

impl Removal {
    /// Admits one batch of the removal, and leaves the remainder in `self`.
    fn admit_part(&mut self, admitter: &mut Admitter) -> Result<Admitted, WriteError> {
        match self {
            Self::Events(seqs) => admitter.remove(seqs),
            Self::Archived(parts) => admitter.wipe_archive(&std::mem::take(parts)),
            Self::Tombstones(tombstones, now) => admitter.add_tombstones(tombstones, *now),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Events(seqs) => seqs.is_empty(),
            Self::Archived(parts) => parts.is_empty(),
            Self::Tombstones(tombstones, _) => tombstones.is_empty(),
        }
    }
}

/// The work that an [`Admitter`] has left for later batches: large deletions, requests to vanish,
/// expired events and [removals](Removal).
///
/// This is the admitting half of a [`Writer`](crate::Writer), for a caller that admits on a thread of
/// its own. Give each call the same admitter, and commit each batch that a call returns.
///
/// A *ticket* identifies a waiting caller: `E` for an event's outcome, and `R` for a removal. It is
/// returned with the batch that completes the work; respond once that batch is committed. If a
/// removal fails, its ticket is dropped.
pub struct Backlog<E, R> {
    deferred: Vec<(EventId, E)>,
    removals: VecDeque<QueuedRemoval<R>>,
    /// The caller's latest time for expiration. The store never uses its own clock for that.
    expired_through: Option<Timestamp>,
}

struct QueuedRemoval<R> {
    rest: Removal,
    ticket: R,
    /// The rollback count when the removal started, to detect that a batch of it was lost.
    rollbacks: Option<u64>,
}

/// One batch of a removal.
pub struct RemovalStep<R> {
    pub admitted: Admitted,
    /// The ticket of the removal, if this batch completes it.
    pub done: Option<R>,
}

/// One batch of the admitter's deferred work.
pub struct BacklogStep<E> {
    pub admitted: Result<Admitted, WriteError>,
    /// The final outcomes of deferred deletions. After an error, all of them are reported as
    /// failed.
    pub ended: Vec<(E, Outcome)>,
}

impl<E, R> Default for Backlog<E, R> {
    fn default() -> Self {
        Self { deferred: Vec::new(), removals: VecDeque::new(), expired_through: None }
    }
}

impl<E, R> Backlog<E, R> {
    /// Registers a waiter for a deletion request whose [outcome](Admitted::outcomes) was `None`.
    pub fn defer(&mut self, id: EventId, ticket: E) {
        self.deferred.push((id, ticket));
    }

    /// Queues a removal behind the others.
    pub fn push_removal(&mut self, removal: Removal, ticket: R) {
        self.removals.push_back(QueuedRemoval { rest: removal, ticket, rollbacks: None });
    }

    /// Lets later [steps](Self::step) remove the events that have expired at `now` (NIP-40). Until the
    /// first call they remove none.
    pub fn expire_through(&mut self, now: Timestamp) {
        self.expired_through = Some(now);
    }

    /// Whether any caller is waiting for the outcome of a deferred deletion.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Whether [`Self::removal_step`] or [`Self::step`] has something to do. A nearly full store makes
    /// progress only when the batch before is committed.
    pub fn has_work(&self, admitter: &Admitter) -> bool {
        !self.removals.is_empty() || admitter.has_unfinished_removals()
    }

    /// Admits the next batch of the oldest queued removal, or returns `None` if there is none. The
    /// removal is abandoned on an error, or if any commit has failed since it started.
    pub fn removal_step(
        &mut self,
        admitter: &mut Admitter,
    ) -> Result<Option<RemovalStep<R>>, WriteError> {
        let Some(mut removal) = self.removals.pop_front() else { return Ok(None) };
        let admitted = removal.rest.admit_part(admitter)?;
        let rollbacks = admitter.rollback.count;
        let has_lost_a_part = *removal.rollbacks.get_or_insert(rollbacks) != rollbacks;
        let done = if has_lost_a_part {
            None
        } else if removal.rest.is_empty() {
            Some(removal.ticket)
        } else {
            self.removals.push_front(removal);
            None
        };
        Ok(Some(RemovalStep { admitted, done }))
    }

    /// Admits the next batch of large deletions, requests to vanish and expired events. An error
    /// fails all tickets, but the admitter still finishes what it can once writes resume.
    pub fn step(&mut self, admitter: &mut Admitter) -> BacklogStep<E> {
        // Until the caller supplies a time, use 0, at which no stored event has expired.
        let now = self.expired_through.unwrap_or(Timestamp(0));
        let admitted = admitter.expire(now, EXPIRE_EVENTS_MAX);
        let ended = match &admitted {
            Ok(admitted) => self.take_finished_deletions(&admitted.ended),
            Err(_) => self.abandon(),
        };
        BacklogStep { admitted, ended }
    }

    fn take_finished_deletions(&mut self, outcomes: &[(EventId, Outcome)]) -> Vec<(E, Outcome)> {
        let mut ended = Vec::new();
        for (id, outcome) in outcomes {
            // The ticket is missing if an earlier error abandoned the deletion.
            if let Some(at) = self.deferred.iter().position(|(deferred, _)| deferred == id) {
                let (_, ticket) = self.deferred.remove(at);
                ended.push((ticket, outcome.clone()));
            }
        }
        ended
    }

    /// Drops the removals, and fails the deferred deletions.
    pub(crate) fn abandon(&mut self) -> Vec<(E, Outcome)> {
        self.removals.clear();
        self.deferred.drain(..).map(|(_, ticket)| (ticket, Outcome::Failed)).collect()
    }
}
