//! A batch of events in the admitter, with each event's origin and state.

use zeolite_proto::{Event, Outcome, Timestamp, Verified};

use crate::conn::recent_activity::RecentEvent;
use crate::ingest::origin::Origin;
use crate::ingest::throttle::daily_quota::{Debit, Reservations};
use crate::ingest::throttle::loads::{Charged, Ticket};

#[derive(Default)]
pub(crate) struct AdmitBatch {
    pub(crate) began: Timestamp,
    /// In the order of admission.
    pub(crate) entries: Vec<Entry>,
    pub(crate) reservations: Reservations,
    pub(crate) charged: Charged,
}

pub(crate) struct Entry {
    pub(crate) origin: Origin,
    pub(crate) state: EventState,
}

#[allow(clippy::large_enum_variant, reason = "a box would cost each new event an allocation")]
pub(crate) enum EventState {
    /// The outcome is final, so the event is not passed to the store.
    Decided(Outcome),
    /// The verifier found a stored copy when the deletion count had this value.
    Duplicate { deletions: u64 },
    /// The event is waiting to be delivered, and will not be stored.
    Ephemeral(Event),
    /// The store's admitter decides the outcome.
    Candidate(StoreCandidate),
}

#[derive(Default)]
pub(crate) struct StoreCandidate {
    /// `None` once the event has been passed to the store.
    pub(crate) event: Option<Verified<Event>>,
    /// In a cluster with NATS, the copy for the stream.
    pub(crate) replica: Option<Event>,
    /// For a client's event, the sender to remember if it is stored.
    pub(crate) sent: Option<RecentEvent>,
    /// The charge against the sender's daily quota and the write budget, if any.
    pub(crate) debit: Option<Debit>,
    /// The charge against the load of an import or a mirror, if any.
    pub(crate) ticket: Option<Ticket>,
    /// The store's decision. It stays `None` for a deletion request that takes several batches.
    pub(crate) outcome: Option<Outcome>,
}

impl EventState {
    /// `None` if the store has not decided yet.
    pub(crate) fn into_outcome(self) -> Option<Outcome> {
        match self {
            Self::Decided(outcome) => Some(outcome),
            Self::Duplicate { .. } => Some(Outcome::Duplicate),
            Self::Ephemeral(_) => Some(Outcome::Ephemeral),
            Self::Candidate(candidate) => candidate.outcome,
        }
    }

    /// Takes out an ephemeral event for delivery, which decides its outcome.
    pub(crate) fn take_ephemeral(&mut self) -> Option<Event> {
        if let Self::Ephemeral(_) = self
            && let Self::Ephemeral(event) =
                std::mem::replace(self, Self::Decided(Outcome::Ephemeral))
        {
            return Some(event);
        }
        None
    }
}

impl AdmitBatch {
    pub(crate) fn candidates(
        &self,
    ) -> impl DoubleEndedIterator<Item = (&Origin, &StoreCandidate)> + Clone {
        self.entries.iter().filter_map(|entry| match &entry.state {
            EventState::Candidate(candidate) => Some((&entry.origin, candidate)),
            _ => None,
        })
    }

    pub(crate) fn candidates_mut(&mut self) -> impl Iterator<Item = &mut StoreCandidate> {
        self.entries.iter_mut().filter_map(|entry| match &mut entry.state {
            EventState::Candidate(candidate) => Some(candidate),
            _ => None,
        })
    }

    /// The offers that the store has accepted.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (&Origin, &StoreCandidate)> {
        self.candidates().filter(|(_, candidate)| candidate.outcome == Some(Outcome::Stored))
    }
}
