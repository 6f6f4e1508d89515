//! Reads the texts with which relays refuse events.

/// Prefixes that say what is wrong (NIP-01, NIP-42), whatever words follow them.
const FINAL_PREFIXES: [&str; 7] =
    ["duplicate", "pow", "blocked", "invalid", "restricted", "mute", "auth-required"];

const RATE_WORDS: [&str; 8] = [
    "rate-limit",
    "rate limit",
    "ratelimit",
    "too fast",
    "slow down",
    "too many messages",
    "too many requests",
    "too many events",
];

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
        let has = |words: &[&str]| words.iter().any(|word| lower.contains(word));
        if has(&RATE_WORDS) && !FINAL_PREFIXES.contains(&prefix(text)) {
            Self::RateLimit
        } else if has(&SIZE_WORDS) {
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
