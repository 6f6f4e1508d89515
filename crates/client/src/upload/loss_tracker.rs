//! Identifies events that a relay silently drops. A disconnect may mean an oversized message or
//! just a restart. An event is therefore blamed only after it is lost three times in isolation,
//! each time right after the relay responded to another message.

use std::collections::HashMap;
use std::fmt;

use zeolite_proto::EventId;

use crate::learned_limits::LearnedLimits;

/// A message size that nearly every relay accepts. If no limit is advertised, larger messages are
/// sent in isolation until one of that size is acknowledged.
const SAFE_MESSAGE_BYTES: usize = 60_000;

/// Messages up to this size are never considered too large.
const SIZE_LIMIT_MIN: usize = 4096;

/// An event is sent in isolation after being in flight during this many disconnects.
const BATCH_LOSSES_MAX: u8 = 2;

/// An event is blamed after this many losses in isolation. Fewer could be relay restarts.
const ISOLATED_LOSSES_MAX: u8 = 3;

/// The close code "message too big" (RFC 6455, 7.4.1), as it appears in a disconnect reason.
const TOO_BIG_CLOSE_CODE: &str = ": 1009";

/// Why an event that was sent in isolation got no `OK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropCause {
    Unknown,
    TooLarge,
    /// The event itself is the cause, but not because of its size.
    Event,
}

/// The reason why a message is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeBound {
    /// The relay advertises this limit (NIP-11).
    Stated(usize),
    /// The relay has rejected or dropped a message of this size.
    Found(usize),
}

impl fmt::Display for SizeBound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stated(bytes) => write!(f, "the relay states a limit of {bytes} bytes"),
            Self::Found(bytes) => write!(f, "the relay did not take {bytes} bytes"),
        }
    }
}

/// How often an event was lost in flight.
#[derive(Clone, Copy, Debug, Default)]
struct LossCounts {
    in_batch: u8,
    in_isolation: u8,
}

#[derive(Debug, Default)]
pub(super) struct LossTracker {
    losses: HashMap<EventId, LossCounts>,
    /// The size of the largest message that got an `OK`.
    largest_acked_bytes: usize,
    smallest_oversized_bytes: Option<usize>,
}

impl LossTracker {
    pub(super) fn size_bound(&self, bytes: usize, known: &LearnedLimits) -> Option<SizeBound> {
        match (known.advertised_message_bytes_max(), self.smallest_oversized_bytes) {
            (Some(stated), _) if bytes > stated => Some(SizeBound::Stated(stated)),
            (_, Some(fatal)) if bytes >= fatal => Some(SizeBound::Found(fatal)),
            _ => None,
        }
    }

    pub(super) fn is_size_untested(&self, bytes: usize, known: &LearnedLimits) -> bool {
        known.advertised_message_bytes_max().is_none()
            && bytes > self.largest_acked_bytes.max(SAFE_MESSAGE_BYTES)
    }

    pub(super) fn needs_isolation(
        &self,
        id: &EventId,
        bytes: usize,
        known: &LearnedLimits,
    ) -> bool {
        self.is_size_untested(bytes, known)
            || self.losses.get(id).is_some_and(|losses| losses.in_batch >= BATCH_LOSSES_MAX)
    }

    pub(super) fn record_acked_size(&mut self, bytes: usize) {
        self.largest_acked_bytes = self.largest_acked_bytes.max(bytes);
    }

    pub(super) fn forget(&mut self, id: &EventId) {
        if !self.losses.is_empty() {
            self.losses.remove(id);
        }
    }

    /// Records this size as too large and returns true, unless it is small or has worked before.
    pub(super) fn try_mark_too_large(&mut self, bytes: usize) -> bool {
        let is_too_large = bytes > self.largest_acked_bytes.max(SIZE_LIMIT_MIN);
        if is_too_large {
            self.smallest_oversized_bytes =
                Some(bytes.min(self.smallest_oversized_bytes.unwrap_or(usize::MAX)));
        }
        is_too_large
    }

    /// Records a disconnect while this event was in flight, but not in isolation.
    pub(super) fn record_batch_loss(&mut self, id: EventId) {
        let losses = self.losses.entry(id).or_default();
        losses.in_batch = losses.in_batch.saturating_add(1);
    }

    /// Records the loss of an isolated event. It counts only if the relay `was_working` before.
    pub(super) fn record_isolated_loss(
        &mut self,
        id: EventId,
        bytes: usize,
        reason: &str,
        was_working: bool,
    ) -> DropCause {
        let losses = self.losses.entry(id).or_default();
        losses.in_isolation += u8::from(was_working);
        let is_blamed = losses.in_isolation >= ISOLATED_LOSSES_MAX;
        if (is_blamed || reason.contains(TOO_BIG_CLOSE_CODE)) && self.try_mark_too_large(bytes) {
            DropCause::TooLarge
        } else if is_blamed {
            DropCause::Event
        } else {
            DropCause::Unknown
        }
    }
}
