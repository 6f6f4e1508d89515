//! Finds the event that ends a connection. A relay that gets too large a message may hang up without a
//! word, and so does one that restarts. So an event is blamed only if it was alone in flight, and more
//! than once.

use std::collections::HashMap;

use zeolite_proto::EventId;

use crate::machine::peer::knowledge::Knowledge;

/// Bytes of a message that nearly every relay takes. Unless a limit is stated, a larger one goes alone
/// until one of its size has an answer.
const SAFE_BYTES: usize = 60_000;

/// No relay has a limit below this.
const LIMIT_BYTES_MIN: usize = 4096;

/// Connections that are lost with an event among others until it goes alone.
const PRESENT_MAX: u8 = 2;

/// Connections that are lost with an event alone until it is blamed for its size, or for anything.
const ALONE_MAX_LARGE: u8 = 2;
const ALONE_MAX: u8 = 3;

/// How the reason of a lost connection shows the close code "message too big" (RFC 6455, 7.4.1).
const TOO_BIG_CODE: &str = ": 1009";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guilt {
    Unproven,
    TooLarge,
    /// It ends the connection for another reason.
    Breaks,
}

/// How many connections were lost while an event was in flight.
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
    /// A connection was lost while no event was in flight, so each loss says less.
    is_flaky: bool,
}

impl Suspects {
    pub(super) fn is_too_large(&self, bytes: usize, known: &Knowledge) -> bool {
        known.stated_message_bytes_max().is_some_and(|max| bytes > max)
            || self.fatal_bytes.is_some_and(|fatal| bytes >= fatal)
    }

    pub(super) fn must_go_alone(&self, id: &EventId, bytes: usize, known: &Knowledge) -> bool {
        let may_be_too_large = known.stated_message_bytes_max().is_none()
            && bytes > self.answered_bytes.max(SAFE_BYTES);
        may_be_too_large || self.losses.get(id).is_some_and(|losses| losses.present >= PRESENT_MAX)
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

    pub(super) fn note_idle_loss(&mut self) {
        self.is_flaky = true;
    }

    /// Notes that a connection was lost while this event and others were in flight.
    pub(super) fn note_present(&mut self, id: EventId) {
        let losses = self.losses.entry(id).or_default();
        losses.present = losses.present.saturating_add(1);
    }

    /// Notes that a connection was lost while only this event was in flight.
    pub(super) fn note_alone(&mut self, id: EventId, bytes: usize, reason: &str) -> Guilt {
        let losses = self.losses.entry(id).or_default();
        losses.alone += 1;
        let alone = losses.alone;
        let needed = if reason.contains(TOO_BIG_CODE) {
            1
        } else if bytes > SAFE_BYTES && !self.is_flaky {
            ALONE_MAX_LARGE
        } else {
            ALONE_MAX
        };
        if alone >= needed && self.convict_by_size(bytes) {
            Guilt::TooLarge
        } else if alone >= ALONE_MAX {
            Guilt::Breaks
        } else {
            Guilt::Unproven
        }
    }
}
