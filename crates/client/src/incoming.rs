//! The messages and state changes that a connection delivers to its owner.

use zeolite_proto::{FromRelay, InvalidEvent, Timestamp};

use crate::limits::RelayLimits;

/// Describes NIP-67's `auth` hint to users. [`Incoming::AuthHint`] reports the hint itself.
pub const AUTH_HINT_NOTICE: &str = "more events are available after authentication";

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
    /// This subscription's `EOSE` says that the relay serves more events after authentication (NIP-67).
    AuthHint(Box<str>),
    /// The relay sent an event that can never be valid on this subscription.
    InvalidEvent(Box<str>, InvalidEvent),
    /// A message could not be parsed. Holds the error.
    Unreadable(String),
}
