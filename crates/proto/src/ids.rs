//! Newtypes for ids, keys, signatures, timestamps and sequence numbers.

use std::cmp::Ordering;
use std::fmt;

use crate::limits::SUB_ID_CHARS_MAX;

/// The error for a string that is not lower-case hex of the expected length (NIP-01).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {digits} lower-case hex digits")]
pub struct HexError {
    pub digits: usize,
}

/// Decodes exactly `2 * N` lower-case hex digits.
pub(crate) fn decode_hex<const N: usize>(text: &[u8]) -> Result<[u8; N], HexError> {
    let mut bytes = [0; N];
    decode_hex_into(text, &mut bytes).then_some(bytes).ok_or(HexError { digits: 2 * N })
}

/// False if the text is not lower-case hex of the right length.
#[inline]
pub(crate) fn decode_hex_into(text: &[u8], bytes: &mut [u8]) -> bool {
    text.len() == 2 * bytes.len()
        && faster_hex::hex_decode_with_case(text, bytes, faster_hex::CheckCase::Lower).is_ok()
}

#[inline]
pub(crate) fn push_hex(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    faster_hex::hex_encode(bytes, &mut out[start..])
        .expect("the output was sized for twice the input");
}

/// Compares lexicographically. The first eight bytes nearly always differ, which avoids `memcmp`.
#[inline]
pub(crate) fn compare_hashes<const N: usize>(a: &[u8; N], b: &[u8; N]) -> Ordering {
    let head = |bytes: &[u8; N]| bytes.first_chunk().map_or(0, |head| u64::from_be_bytes(*head));
    if head(a) == head(b) { a.cmp(b) } else { head(a).cmp(&head(b)) }
}

/// Counts leading zero bits. For an event id, this is its proof-of-work difficulty (NIP-13).
pub fn leading_zero_bits(bytes: &[u8]) -> u32 {
    let zero_bytes = bytes.iter().take_while(|byte| **byte == 0).count();
    let rest = bytes.get(zero_bytes).map_or(0, |byte| byte.leading_zeros());
    zero_bytes as u32 * 8 + rest
}

macro_rules! hex_newtype {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; $len]);

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> Ordering {
                compare_hashes(&self.0, &other.0)
            }
        }

        impl PartialOrd for $name {
            #[inline]
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            /// Parses lower-case hex of exactly the right length.
            pub fn from_hex(text: &str) -> Result<Self, HexError> {
                decode_hex(text.as_bytes()).map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&faster_hex::hex_string(&self.0))
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&faster_hex::hex_string(&self.0))
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(from)?;
                Self::from_hex(&text).map_err(serde::de::Error::custom)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }
    };
}

hex_newtype! {
    /// The id of an event: the SHA-256 of its canonical form (NIP-01).
    EventId, 32
}
hex_newtype! {
    /// An x-only public key of secp256k1 (BIP-340).
    PubKey, 32
}
hex_newtype! {
    /// A Schnorr signature (BIP-340).
    Signature, 64
}

/// A subscription id: 1 to 64 characters of any kind, chosen by the client (NIP-01).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SubId(Box<str>);

impl SubId {
    /// Validates the length in Unicode characters. The error is a message for the client.
    pub fn new(text: &str) -> Result<Self, String> {
        // The byte length bounds the character count, so short ids skip counting.
        if text.is_empty() {
            Err("subscription id is empty".to_owned())
        } else if text.len() > SUB_ID_CHARS_MAX && text.chars().count() > SUB_ID_CHARS_MAX {
            Err(format!("subscription id is longer than {SUB_ID_CHARS_MAX} characters"))
        } else {
            Ok(Self(text.into()))
        }
    }

    /// The id as the client wrote it, unescaped.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SubId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Seconds since the Unix epoch, as in `created_at`, `since` and `until` (NIP-01).
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Subtracts `seconds`, stopping at the Unix epoch.
    pub fn saturating_sub(self, seconds: u64) -> Self {
        Self(self.0.saturating_sub(seconds))
    }

    /// Adds `seconds`, stopping at `u64::MAX`.
    pub fn saturating_add(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An event's sequence number in a store's log, starting at 1. It gives stored and live events a
/// single total order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seq(pub u64);

impl Seq {
    /// Before the first event.
    pub const ZERO: Self = Self(0);

    /// The following sequence number.
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TagStr, TagValue};

    #[test]
    fn hashes_are_ordered_by_their_bytes_and_before_texts() {
        let with =
            |at: usize, byte| std::array::from_fn(|index| if index == at { byte } else { 7 });
        let hashes: Vec<[u8; 32]> = (0..32).flat_map(|at| [with(at, 0), with(at, 200)]).collect();
        for a in &hashes {
            for b in &hashes {
                assert_eq!(EventId(*a).cmp(&EventId(*b)), a.cmp(b));
                assert_eq!(TagValue::Hex(*a).cmp(&TagValue::Hex(*b)), a.cmp(b));
                assert_eq!(TagStr::Text(a).cmp(&TagStr::Text(b)), a.cmp(b));
                assert_eq!(TagStr::Hex(a).cmp(&TagStr::Text(b)), Ordering::Less);
                assert_eq!(TagStr::Text(a).cmp(&TagStr::Hex(b)), Ordering::Greater);
            }
        }
    }
}
