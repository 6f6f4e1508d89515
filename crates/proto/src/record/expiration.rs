//! Reads an event's `expiration` tags (NIP-40).

use super::{EventRef, FLAG_EXPIRATION, FLAGS_OFFSET, TagStr};
use crate::ids::Timestamp;

const TAG: &[u8] = b"expiration";

impl EventRef<'_> {
    /// When a stored event expires. The tag has no effect on ephemeral kinds, on deletions and on
    /// requests to vanish.
    pub fn expiration(self) -> Option<Timestamp> {
        if self.may_expire() { self.expiration_tag() } else { None }
    }

    /// True once `now` has reached the event's [expiration](Self::expiration).
    pub fn is_expired(self, now: Timestamp) -> bool {
        self.expiration().is_some_and(|at| now >= at)
    }

    /// The time in the first `expiration` tag that holds a number, whatever the event's kind. A
    /// fraction is rounded down.
    pub fn expiration_tag(self) -> Option<Timestamp> {
        let mut values = self.tags_named(TAG).filter_map(|tag| tag.value());
        values.find_map(|value| parse_digits(value).or_else(|| parse_number(value)))
    }

    /// The [expiration](Self::expiration) if the first tag spells it in digits only, as NIP-40
    /// requires. A store's index knows no other expirations.
    pub fn exact_expiration(self) -> Option<Timestamp> {
        if self.may_expire() { parse_digits(self.tag_value(TAG)?) } else { None }
    }

    /// Whether the author asks for an expiration in a form that NIP-40 does not allow, such as a
    /// fraction or a date. A value without any digit, such as an empty one, names no time.
    pub fn has_malformed_expiration(self) -> bool {
        let has_digit = |value| match value {
            TagStr::Text(text) => text.iter().any(u8::is_ascii_digit),
            TagStr::Hex(_) => true,
        };
        self.may_expire()
            && self.exact_expiration().is_none()
            && self.tags_named(TAG).filter_map(|tag| tag.value()).any(has_digit)
    }

    fn may_expire(self) -> bool {
        self.record[FLAGS_OFFSET] & FLAG_EXPIRATION != 0 && !self.kind().is_ephemeral()
    }
}

fn parse_digits(value: TagStr<'_>) -> Option<Timestamp> {
    match value {
        TagStr::Text(digits) if digits.iter().all(u8::is_ascii_digit) => {
            std::str::from_utf8(digits).ok()?.parse().ok().map(Timestamp)
        }
        _ => None,
    }
}

/// Reads any other decimal notation. A negative number is no time: `-1` often stands for "never".
fn parse_number(value: TagStr<'_>) -> Option<Timestamp> {
    let TagStr::Text(text) = value else { return None };
    let seconds: f64 = std::str::from_utf8(text).ok()?.trim().parse().ok()?;
    (0.0..u64::MAX as f64).contains(&seconds).then_some(Timestamp(seconds as u64))
}
