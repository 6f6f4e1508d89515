//! Carries the result of the NIP-11 request over to a later process, which saves it a connection.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Connector;
use crate::learned_limits::DEFAULT_MESSAGE_BYTES_MAX;
use crate::limits::RelayLimits;

/// What a [`Connector`] has learned from a relay's information document (NIP-11), in a form that can be saved.
///
/// The message size limit is left out, because a stale one would hold back events that the relay accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionHints {
    results_max: Option<u64>,
    subscriptions_max: Option<u64>,
    /// Decides whether compression is offered.
    round_trip: Duration,
}

#[derive(Default)]
pub(super) struct Hints {
    learned: Option<ConnectionHints>,
    unused: Option<ConnectionHints>,
}

impl Connector {
    /// The hints from this connector's latest NIP-11 request. `None` if there was none, or if the relay accepts only
    /// unusually small messages.
    pub fn hints(&self) -> Option<ConnectionHints> {
        self.shared.hints.lock().learned
    }

    /// Skips the NIP-11 request in the next connection attempt only, so that a reconnect corrects stale hints.
    pub fn use_hints(&self, hints: ConnectionHints) {
        self.shared.hints.lock().unused = Some(hints);
    }

    pub(super) fn record_hints(&self, limits: RelayLimits, round_trip: Duration) {
        let RelayLimits { message_bytes_max, results_max, subscriptions_max } = limits;
        let is_usual = message_bytes_max.is_none_or(|max| max >= DEFAULT_MESSAGE_BYTES_MAX as u64);
        let hints = ConnectionHints { results_max, subscriptions_max, round_trip };
        self.shared.hints.lock().learned = is_usual.then_some(hints);
    }

    pub(super) fn take_hinted_limits(&self) -> Option<RelayLimits> {
        let ConnectionHints { results_max, subscriptions_max, round_trip } =
            self.shared.hints.lock().unused.take()?;
        self.link().reset_round_trip(round_trip);
        Some(RelayLimits { message_bytes_max: None, results_max, subscriptions_max })
    }
}
