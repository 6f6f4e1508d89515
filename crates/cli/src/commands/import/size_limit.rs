//! What is known about the size of the messages that a relay takes.

use std::fmt;

/// Every relay takes a message of this size, unless it states otherwise.
const TAKEN_BYTES_MIN: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    Fits,
    /// The relay has not answered so large a message yet.
    Untried,
    TooLarge(Bound),
}

/// The reason why a message is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    /// The relay states this limit (NIP-11).
    Stated(usize),
    /// The relay did not take a message of this size.
    Found(usize),
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stated(bytes) => write!(f, "the relay states a limit of {bytes} bytes"),
            Self::Found(bytes) => write!(f, "the relay did not take {bytes} bytes"),
        }
    }
}

#[derive(Default)]
pub(super) struct SizeLimit {
    pub(super) stated: Option<usize>,
    /// The largest message that got an `OK`.
    answered: usize,
    /// The smallest message that was found to be too large.
    refused: Option<usize>,
}

impl SizeLimit {
    pub(super) fn fit(&self, bytes: usize) -> Fit {
        match (self.stated, self.refused) {
            (Some(stated), _) if bytes > stated => Fit::TooLarge(Bound::Stated(stated)),
            (_, Some(refused)) if bytes >= refused => Fit::TooLarge(Bound::Found(refused)),
            _ if bytes <= self.answered.max(TAKEN_BYTES_MIN) => Fit::Fits,
            _ => Fit::Untried,
        }
    }

    /// Whether a message was too large that no stated limit excludes.
    pub(super) fn was_hit(&self) -> bool {
        self.refused.is_some()
    }

    pub(super) fn note_answered(&mut self, bytes: usize) {
        self.answered = self.answered.max(bytes);
        // The answer was only late.
        self.refused.take_if(|refused| *refused <= bytes);
    }

    pub(super) fn note_refused(&mut self, bytes: usize) {
        self.refused = Some(self.refused.map_or(bytes, |refused| refused.min(bytes)));
    }

    /// A relay that has restarted may have a lower limit.
    pub(super) fn forget_answers(&mut self) {
        self.answered = 0;
    }
}
