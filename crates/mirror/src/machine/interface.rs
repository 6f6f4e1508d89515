//! The inputs and effects of a machine.

use std::fmt::Display;
use std::time::Duration;

use zeolite_client::RelayLimits;
use zeolite_proto::{Event, EventId, Filter, FromRelay, Outcome, Timestamp};
use zeolite_reconcile::{Edge, Initiator, Set};

use super::limits::LISTED_IDS_MAX;
use super::progress::Summary;

/// Which relay an [`Input`] or an [`Effect`] concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The upstream. Everything that concerns no relay has this side too.
    From,
    /// The relay that takes the place of the local store, if there is one.
    Into,
}

/// Names one comparison of sets. Never used twice by one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ComparisonId(pub u64);

/// An input for a machine. Every effect that needs an answer gets exactly one, at any later time.
#[derive(Debug)]
pub enum Input {
    Connected {
        /// The time of day. The machine reads no clock.
        wall: Timestamp,
        limits: RelayLimits,
    },
    /// The connection is gone, or an attempt failed.
    Disconnected {
        reason: String,
    },
    Received(FromRelay),
    /// A message that is none, and why.
    Unreadable(String),
    /// The answer to [`Effect::Reconcile`].
    Reconciled {
        id: ComparisonId,
        result: Result<Differences, ReconcileError>,
    },
    /// The outcomes of events of [`Effect::Ingest`], in any order and any grouping. Each event is
    /// answered once, also one that came twice.
    Ingested(Vec<(EventId, Outcome)>),
    /// The answer to [`Effect::FetchLocal`].
    LocalEvents {
        ids: Vec<EventId>,
        /// In the same order; `None` if the event is not there any more. The last ones are left out if
        /// there were bytes enough without them.
        found: Vec<Option<Event>>,
    },
    /// A new event of the local side, see [`Effect::FollowLocal`].
    LocalLive(Event),
    /// The answer to [`Effect::SignLogin`]: the event's id, and the event as JSON.
    LoginSigned {
        id: EventId,
        event: String,
    },
    /// The local side is gone for a while. Nothing that was asked of it will be answered.
    LocalLost {
        reason: String,
    },
    LocalBack,
    /// The time of [`Machine::deadline`](super::Machine::deadline) is reached.
    DeadlineReached,
    /// End now. Events without an answer are not waited for.
    Stop,
}

/// Why a comparison ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileError {
    /// A smaller window can be compared.
    TooLarge(String),
    /// The same window can be compared later.
    Busy(String),
    /// This cannot be compared at all.
    Unsupported(String),
    Failed(String),
}

impl ReconcileError {
    pub(super) fn into_text(self) -> String {
        let (Self::TooLarge(text)
        | Self::Busy(text)
        | Self::Unsupported(text)
        | Self::Failed(text)) = self;
        text
    }
}

/// A request of the machine, to be carried out in order. The caller must not block: long tasks are done
/// elsewhere and answered by an [`Input`].
#[derive(Debug)]
pub enum Effect {
    /// Send this text message. Only while connected.
    Send(String),
    /// Compare the local set with the upstream's. At most one step of a comparison is under way.
    Reconcile { id: ComparisonId, step: ReconcileStep },
    /// No further step of the latest comparison will come: its set can go. Not answered.
    EndReconcile,
    /// Give these events to the local side. They match the mirror's filter and were asked for.
    Ingest(Vec<Event>),
    /// Read events of the local side, so as to send them up.
    FetchLocal {
        /// Never empty.
        ids: Vec<EventId>,
        /// How many bytes of records to read: the event that reaches it is the last.
        bytes_max: usize,
    },
    /// From now on pass new local events that match the mirror's filter as [`Input::LocalLive`].
    FollowLocal,
    /// Sign a login (NIP-42) that answers this challenge. Only if the settings name a key.
    SignLogin { challenge: Box<str> },
    /// Give up the connection, if there is one, and connect after this wait; answered by
    /// [`Input::Connected`] or [`Input::Disconnected`].
    Reconnect { after: Duration },
    /// The mirror has ended: close the connections. Nothing follows.
    Finished(Box<Summary>),
}

impl Effect {
    /// Whether the local side carries it out.
    pub(super) fn is_local(&self) -> bool {
        let is_remote =
            matches!(self, Self::Send(_) | Self::SignLogin { .. } | Self::Reconnect { .. });
        !is_remote && !matches!(self, Self::Finished(_))
    }
}

pub(super) type StepResult = Result<Differences, ReconcileError>;

/// The result of one step of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// The next message for the upstream; `None` at the end.
    pub next: Option<Vec<u8>>,
    /// Ids that only the local side has.
    pub have: Vec<EventId>,
    /// Ids that only the upstream has.
    pub need: Vec<EventId>,
}

impl From<zeolite_reconcile::Progress> for Differences {
    fn from(progress: zeolite_reconcile::Progress) -> Self {
        let ids = |ids: Vec<[u8; 32]>| ids.into_iter().map(EventId).collect();
        Self { next: progress.next, have: ids(progress.have), need: ids(progress.need) }
    }
}

/// A step of a comparison.
#[derive(Debug)]
pub enum ReconcileStep {
    /// Take the set of this filter and make the first message of NIP-77, of at most so many bytes
    /// before hex.
    Start { filter: Filter, frame_bytes_max: usize },
    /// Take the upstream's message and make the next one.
    Answer(Vec<u8>),
    /// Compare the set of this filter with all that the upstream has there, which is sorted and has no
    /// duplicates. There is no next message.
    List { filter: Filter, items: Vec<(Timestamp, EventId)> },
}

/// One step of a comparison over a local set.
pub enum SetStep<'a> {
    /// Make the first message of NIP-77.
    Start(&'a mut Initiator),
    /// Take this answer and make the next message.
    Answer(&'a mut Initiator, &'a [u8]),
    /// Compare the set with this sorted list.
    List(&'a [(Timestamp, EventId)]),
}

impl SetStep<'_> {
    /// Does the step over a set as of one moment.
    pub fn over<S: Set>(self, set: &S) -> Result<Differences, ReconcileError>
    where
        S::Error: Display,
    {
        let failed = |error: S::Error| ReconcileError::Failed(error.to_string());
        match self {
            Self::Start(initiator) => {
                let next = initiator.start(set).map_err(failed)?;
                Ok(Differences { next: Some(next), ..Differences::default() })
            }
            Self::Answer(initiator, answer) => {
                let progress = initiator.step(set, answer).map_err(|error| match error {
                    zeolite_reconcile::ReconcileError::Set(error) => failed(error),
                    malformed => ReconcileError::Unsupported(malformed.to_string()),
                })?;
                Ok(progress.into())
            }
            Self::List([]) if set.len() > LISTED_IDS_MAX => {
                Err(ReconcileError::TooLarge(format!("more than {LISTED_IDS_MAX} events here")))
            }
            Self::List(items) => compare(set, items).map_err(failed),
        }
    }
}

fn compare<S: Set>(set: &S, items: &[(Timestamp, EventId)]) -> Result<Differences, S::Error> {
    let mut found = Differences::default();
    let mut theirs = items.iter().peekable();
    set.for_each(&Edge::START, set.len(), &mut |ours| {
        let ours = (Timestamp(ours.timestamp), EventId(ours.id));
        while let Some((_, id)) = theirs.next_if(|next| **next < ours) {
            found.need.push(*id);
        }
        if theirs.next_if(|next| **next == ours).is_none() {
            found.have.push(ours.1);
        }
    })?;
    found.need.extend(theirs.map(|(_, id)| *id));
    Ok(found)
}
