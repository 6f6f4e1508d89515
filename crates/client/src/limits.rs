//! Bounds of how long the client waits, and those that a relay states.

use std::time::Duration;

/// The first and the longest wait before a reconnect or a retry.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(500);
pub const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The longest wait that a relay can impose with one `rate-limited:` answer.
pub(crate) const NAMED_WAIT_MAX: Duration = Duration::from_secs(300);

/// Events that wait to be sent until an upload has no room.
pub(crate) const WAITING_EVENTS_MAX: usize = 4096;

/// The limits in a relay's information document (NIP-11), as far as they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RelayLimits {
    /// Bytes of one message, `max_message_length`.
    pub message_bytes_max: Option<u64>,
    /// Results of one `REQ`, `max_limit`.
    pub results_max: Option<u64>,
    /// Open subscriptions of one connection, `max_subscriptions`.
    pub subscriptions_max: Option<u64>,
}
