//! Reads the texts with which relays refuse events.

use zeolite_mirror::reports_event_rate;

const SIZE_WORDS: [&str; 6] =
    ["too large", "too big", "too long", "max size", "maximum size", "size limit"];

/// What a `NOTICE` may mean for the events that have no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    RateLimit,
    TooLarge,
    Other,
}

impl Notice {
    pub(super) fn read(text: &str) -> Self {
        let lower = text.to_ascii_lowercase();
        if reports_event_rate(text) {
            Self::RateLimit
        } else if SIZE_WORDS.iter().any(|word| lower.contains(word)) {
            Self::TooLarge
        } else {
            Self::Other
        }
    }
}

/// The word before the colon (NIP-01). strfry may write `ERROR: ` in front of it.
pub(super) fn prefix(text: &str) -> &str {
    let text = text.strip_prefix("ERROR: ").unwrap_or(text);
    text.split_once(':').map_or("", |(prefix, _)| prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_are_read_by_their_prefix_and_then_by_their_words() {
        for (text, expected) in [
            ("rate-limited: wait", Notice::RateLimit),
            ("ERROR: rate-limited: wait", Notice::RateLimit),
            ("Rate limit exceeded", Notice::RateLimit),
            ("error: too many requests", Notice::RateLimit),
            ("blocked: you did not slow down", Notice::Other),
            ("ERROR: blocked: you were too fast", Notice::Other),
            ("message too large (300000 > 262144)", Notice::TooLarge),
            ("invalid: the event is too big", Notice::TooLarge),
            ("welcome", Notice::Other),
        ] {
            assert_eq!(Notice::read(text), expected, "{text}");
        }
    }
}
