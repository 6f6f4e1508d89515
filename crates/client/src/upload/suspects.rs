//! Finds the event that a relay drops without naming it. A relay that gets too large a message may hang up
//! without a word, and so does one that restarts. So an event is blamed only if it was alone in flight,
//! three times, and each time right after the relay had answered another.

use std::collections::HashMap;
use std::fmt;

use zeolite_proto::EventId;

use crate::knowledge::Knowledge;

/// Bytes of a message that nearly every relay takes. Unless a limit is stated, a larger one goes alone
/// until one of its size has an answer.
const SAFE_BYTES: usize = 60_000;

/// No relay has a limit below this.
const LIMIT_BYTES_MIN: usize = 4096;

/// Connections that are lost with an event among others until it goes alone.
const PRESENT_MAX: u8 = 2;

/// Times that an event is dropped alone until it is blamed. One or two may be restarts of the relay.
const ALONE_MAX: u8 = 3;

/// How the reason of a lost connection shows the close code "message too big" (RFC 6455, 7.4.1).
const TOO_BIG_CODE: &str = ": 1009";

/// What an event that was alone in flight has to do with its loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropCause {
    Unproven,
    TooLarge,
    /// The relay drops this event for another reason.
    Event,
}

/// The reason why a message is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeBound {
    /// The relay states this limit (NIP-11).
    Stated(usize),
    /// The relay did not take a message of this size.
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
struct Losses {
    present: u8,
    alone: u8,
}

#[derive(Debug, Default)]
pub(super) struct Suspects {
    losses: HashMap<EventId, Losses>,
    /// The largest message that has had an answer, and the smallest that was too large.
    answered_bytes: usize,
    fatal_bytes: Option<usize>,
}

impl Suspects {
    pub(super) fn size_bound(&self, bytes: usize, known: &Knowledge) -> Option<SizeBound> {
        match (known.stated_message_bytes_max(), self.fatal_bytes) {
            (Some(stated), _) if bytes > stated => Some(SizeBound::Stated(stated)),
            (_, Some(fatal)) if bytes >= fatal => Some(SizeBound::Found(fatal)),
            _ => None,
        }
    }

    pub(super) fn is_size_untried(&self, bytes: usize, known: &Knowledge) -> bool {
        known.stated_message_bytes_max().is_none() && bytes > self.answered_bytes.max(SAFE_BYTES)
    }

    pub(super) fn must_go_alone(&self, id: &EventId, bytes: usize, known: &Knowledge) -> bool {
        self.is_size_untried(bytes, known)
            || self.losses.get(id).is_some_and(|losses| losses.present >= PRESENT_MAX)
    }

    pub(super) fn note_answered(&mut self, bytes: usize) {
        self.answered_bytes = self.answered_bytes.max(bytes);
    }

    pub(super) fn forget(&mut self, id: &EventId) {
        if !self.losses.is_empty() {
            self.losses.remove(id);
        }
    }

    /// Takes a message of this size for too large, unless the relay has answered a larger one.
    pub(super) fn convict_by_size(&mut self, bytes: usize) -> bool {
        let is_guilty = bytes > self.answered_bytes.max(LIMIT_BYTES_MIN);
        if is_guilty {
            self.fatal_bytes = Some(bytes.min(self.fatal_bytes.unwrap_or(usize::MAX)));
        }
        is_guilty
    }

    /// Notes that a connection was lost while this event and others were in flight.
    pub(super) fn note_present(&mut self, id: EventId) {
        let losses = self.losses.entry(id).or_default();
        losses.present = losses.present.saturating_add(1);
    }

    /// Notes that this event was lost alone. That counts only if the relay `was_working` just before.
    pub(super) fn note_alone(
        &mut self,
        id: EventId,
        bytes: usize,
        reason: &str,
        was_working: bool,
    ) -> DropCause {
        let losses = self.losses.entry(id).or_default();
        losses.alone += u8::from(was_working);
        let is_blamed = losses.alone >= ALONE_MAX;
        if (is_blamed || reason.contains(TOO_BIG_CODE)) && self.convict_by_size(bytes) {
            DropCause::TooLarge
        } else if is_blamed {
            DropCause::Event
        } else {
            DropCause::Unproven
        }
    }
}
