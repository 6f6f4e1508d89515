//! What a connection reports.

use zeolite_proto::{FromRelay, Timestamp};

use crate::limits::RelayLimits;

#[derive(Debug)]
pub enum Incoming {
    Connected {
        /// The time of day.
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
}
