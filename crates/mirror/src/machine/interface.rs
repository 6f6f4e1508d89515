//! The inputs and effects of a machine.

use std::fmt::Display;
use std::time::Duration;

use zeolite_client::{Incoming, RelayLimits};
use zeolite_proto::{Event, EventId, Filter, FromRelay, InvalidEvent, Outcome, Seq, Timestamp};
use zeolite_reconcile::{Edge, Initiator, Set};

use super::limits::LISTED_IDS_MAX;
use super::results::progress::Summary;

/// Which relay an [`Input`] or an [`Effect`] concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// The upstream. Also used for inputs and effects that involve no relay.
    From,
    /// The destination relay, which replaces the local store in a relay-to-relay mirror.
    Into,
}

/// Identifies one set comparison or local query. A machine never reuses an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ComparisonId(pub u64);

/// An input to the machine. Each effect that needs a response gets exactly one, at any later time.
#[derive(Debug)]
pub enum Input {
    /// The connection requested by [`Effect::Reconnect`] is open.
    Connected {
        /// The current Unix time. The machine never reads a clock itself.
        wall: Timestamp,
        /// The limits that the relay advertises (NIP-11).
        limits: RelayLimits,
    },
    /// The connection was lost, or a connection attempt failed.
    Disconnected { reason: String },
    /// A message from the relay.
    Received(FromRelay),
    /// An `EOSE` has said that the relay serves more events after authentication (NIP-67).
    AuthHint,
    /// The relay sent an event that can never be valid on this subscription.
    InvalidEvent(Box<str>, InvalidEvent),
    /// A message could not be parsed. Holds the error.
    Unreadable(String),
    /// The response to [`Effect::Reconcile`].
    Reconciled { id: ComparisonId, result: Result<Differences, ReconcileError> },
    /// Outcomes for [`Effect::Ingest`], in any order and batching. Each event gets one outcome,
    /// even if it was received twice.
    Ingested(Vec<(EventId, Outcome)>),
    /// The response to [`Effect::FetchLocal`].
    LocalEvents {
        ids: Vec<EventId>,
        /// The events in the order of `ids`, with `None` for removed ones. The list ends early if
        /// `bytes_max` was reached.
        found: Vec<Option<Event>>,
    },
    /// The response to [`Effect::QueryLocal`].
    LocalMatches { id: ComparisonId, result: QueryResult },
    /// A new local event. See [`Effect::FollowLocal`].
    LocalLive(Event),
    /// All new local events up to this position in the store's log have been passed.
    LogRead(Seq),
    /// The response to [`Effect::SignLogin`]: the event's id, and the event as JSON.
    LoginSigned { id: EventId, event: String },
    /// The local side is temporarily unavailable. Its pending requests will get no response.
    LocalLost { reason: String },
    /// The local side is available again after [`Input::LocalLost`].
    LocalBack,
    /// [`Machine::deadline`](super::Machine::deadline) has passed.
    DeadlineReached,
    /// Stop immediately, without waiting for pending events.
    Stop,
}

impl From<Incoming> for Input {
    fn from(incoming: Incoming) -> Self {
        match incoming {
            Incoming::Connected { wall, limits } => Self::Connected { wall, limits },
            Incoming::Disconnected { reason } => Self::Disconnected { reason },
            Incoming::Received(message) => Self::Received(message),
            Incoming::AuthHint(_) => Self::AuthHint,
            Incoming::InvalidEvent(sub, event) => Self::InvalidEvent(sub, event),
            Incoming::Unreadable(why) => Self::Unreadable(why),
        }
    }
}

/// The most record bytes in the result of a query. With more, it fails as too large.
pub(crate) const QUERY_BYTES_MAX: usize = 16 << 20;

pub(crate) type QueryResult = Result<Vec<Event>, ReconcileError>;

/// What a query's events are needed for, which decides whether it may return private events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryPurpose {
    /// Deletion or vanish requests to copy to the other side.
    Requests,
    /// Copied events, whose ids and event addresses are sent to the other side to find their requests.
    Copy,
    /// The targets of requests. Nothing about these events is sent.
    Targets,
}

/// Why a comparison or a query ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileError {
    /// The set is too large. A smaller time window may succeed.
    TooLarge(String),
    /// A transient failure. The same window can be retried later.
    Busy(String),
    /// The comparison is not possible, and retrying will not help.
    Unsupported(String),
    /// The local set could not be read.
    Failed(String),
}

impl ReconcileError {
    pub(crate) fn too_many_matches() -> Self {
        Self::TooLarge(format!("more than {} MiB of events match", QUERY_BYTES_MAX >> 20))
    }

    pub(super) fn into_text(self) -> String {
        let (Self::TooLarge(text)
        | Self::Busy(text)
        | Self::Unsupported(text)
        | Self::Failed(text)) = self;
        text
    }
}

/// An action for the caller to perform, in order. The caller must not block: it runs long tasks in
/// the background and reports each result as an [`Input`].
#[derive(Debug)]
pub enum Effect {
    /// Send this WebSocket text message. Emitted only while connected.
    Send(String),
    /// Compare the local set with the upstream's. Each comparison has at most one step in flight.
    Reconcile { id: ComparisonId, step: ReconcileStep },
    /// The latest comparison is over, so its set can be freed. Needs no response.
    EndReconcile,
    /// Store these events locally. They were requested and match the mirror's filter.
    Ingest(Vec<Event>),
    /// Read local events for upload.
    FetchLocal {
        /// The events to read. Never empty.
        ids: Vec<EventId>,
        /// Stop after the event that brings the total record size to this many bytes.
        bytes_max: usize,
    },
    /// Read the local events that match the filter: the newest, if it has a `limit`.
    QueryLocal { id: ComparisonId, filter: Filter, purpose: QueryPurpose },
    /// From now on pass new local events that match the mirror's filter, or that are deletion or vanish
    /// requests, as [`Input::LocalLive`].
    FollowLocal,
    /// Sign a NIP-42 auth event for this challenge. Emitted only if a key is configured.
    SignLogin { challenge: Box<str> },
    /// Close any open connection, and reconnect after this delay. Respond with [`Input::Connected`]
    /// or [`Input::Disconnected`].
    Reconnect { after: Duration },
    /// The mirror has ended: close the connections. This is the last effect.
    Finished(Box<Summary>),
}

impl Effect {
    /// Whether this effect is addressed to the local side.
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
    /// How many of the upstream's events the local side has, but keeps out of its set. They are not in `need`.
    pub hidden: usize,
}

impl From<zeolite_reconcile::Progress> for Differences {
    fn from(progress: zeolite_reconcile::Progress) -> Self {
        let ids = |ids: Vec<[u8; 32]>| ids.into_iter().map(EventId).collect();
        Self { next: progress.next, have: ids(progress.have), need: ids(progress.need), hidden: 0 }
    }
}

/// A step of a comparison.
#[derive(Debug)]
pub enum ReconcileStep {
    /// Open the local set for `filter` and build the first NIP-77 message. Messages are limited to
    /// `frame_bytes_max` before hex encoding.
    Start { filter: Filter, frame_bytes_max: usize },
    /// Process the upstream's NIP-77 message and build the next one.
    Answer(Vec<u8>),
    /// Diff the local set for `filter` against `items`, the upstream's complete, sorted and
    /// deduplicated list. Produces no message.
    List { filter: Filter, items: Vec<(Timestamp, EventId)> },
}

/// One step of a comparison over a local set.
pub enum SetStep<'a> {
    /// Build the first NIP-77 message.
    Start(&'a mut Initiator),
    /// Process this NIP-77 response and build the next message.
    Answer(&'a mut Initiator, &'a [u8]),
    /// Compare the set with this sorted list.
    List(&'a [(Timestamp, EventId)]),
}

impl SetStep<'_> {
    /// Runs the step against a snapshot of the set.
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
            Self::Answer(initiator, response) => {
                let progress = initiator.step(set, response).map_err(|error| match error {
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
