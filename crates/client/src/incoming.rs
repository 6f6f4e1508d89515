//! The messages and state changes that a connection delivers to its owner.

use zeolite_proto::{FromRelay, Timestamp};

use crate::limits::RelayLimits;

/// Describes NIP-67's `auth` hint to users. [`IncomingBatch::has_auth_hint`] reports the hint itself.
pub const AUTH_HINT_NOTICE: &str = "more events are available after authentication";

/// Messages that arrived together, and what [`Incoming`] cannot say about them.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IncomingBatch {
    /// The messages and state changes, in order.
    pub inputs: Vec<Incoming>,
    /// The subscriptions whose `EOSE` has the `auth` hint.
    pub(crate) auth_hints: Vec<Box<str>>,
}

impl IncomingBatch {
    /// Whether an `EOSE` says that the relay serves more events after authentication (NIP-67).
    pub fn has_auth_hint(&self) -> bool {
        !self.auth_hints.is_empty()
    }

    pub(crate) fn of(input: Incoming) -> Self {
        Self { inputs: vec![input], auth_hints: Vec::new() }
    }
}

#[derive(Debug)]
pub enum Incoming {
    Connected {
        /// The wall-clock time.
        wall: Timestamp,
        limits: RelayLimits,
    },
    /// The connection is gone, or an attempt failed.
    Disconnected {
        reason: String,
    },
    Received(FromRelay),
    /// A message could not be parsed. Holds the error.
    Unreadable(String),
}
