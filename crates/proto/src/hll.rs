//! Estimates the number of different authors: the HyperLogLog of NIP-45.
//!
//! A COUNT response can include 256 registers. Clients merge the registers from several relays to
//! estimate the distinct authors overall, which adding up the counts would overstate.

use ring::digest::{SHA256, digest};

use crate::filter::TagValue;
use crate::ids::{PubKey, leading_zero_bits, push_hex};

/// One byte of the public key selects the register, so there are 256.
const REGISTERS: usize = 256;

/// The index (8 to 23) of the public key byte that selects a HyperLogLog register. It depends on
/// the filter, so that a single mined key cannot skew every count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HllOffset(u8);

impl HllOffset {
    /// Derives the offset from the first value of a filter's first `#` condition (NIP-45). It uses
    /// the 33rd hex digit of an id or key, of an address's author, or else of the value's hash.
    pub fn of(value: &TagValue) -> Self {
        match value {
            TagValue::Hex(bytes) => Self::of_hex(bytes),
            TagValue::Text(text) => match author_of_address(text) {
                Some(author) => Self::of_hex(&author.0),
                None => Self::of_byte(digest(&SHA256, text).as_ref()[16]),
            },
        }
    }

    /// The offset for an id or a key.
    #[inline]
    pub fn of_hex(value: &[u8; 32]) -> Self {
        Self::of_byte(value[16])
    }

    fn of_byte(byte: u8) -> Self {
        Self((byte >> 4) + 8)
    }
}

/// One author's HyperLogLog contribution. Indexes store it, so that COUNT needn't load events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HllEntry {
    register: u8,
    /// The number of leading zero bits plus one. At most 185, for 23 zero bytes.
    rank: u8,
}

impl HllEntry {
    /// Computes the register and rank for `author`.
    #[inline]
    pub fn new(author: &PubKey, offset: HllOffset) -> Self {
        let at = usize::from(offset.0);
        Self { register: author.0[at], rank: leading_zero_bits(&author.0[at + 1..]) as u8 + 1 }
    }

    /// Encodes the entry as `[register, rank]`. The rank is never 0.
    pub fn to_bytes(self) -> [u8; 2] {
        [self.register, self.rank]
    }

    /// The inverse of [`Self::to_bytes`].
    pub fn from_bytes([register, rank]: [u8; 2]) -> Self {
        Self { register, rank }
    }
}

/// The author in `kind:author:d`.
fn author_of_address(text: &[u8]) -> Option<PubKey> {
    let mut parts = std::str::from_utf8(text).ok()?.splitn(3, ':');
    let (kind, author, _d) = (parts.next()?, parts.next()?, parts.next()?);
    kind.parse::<u16>().ok()?;
    PubKey::from_hex(author).ok()
}

/// A HyperLogLog sketch of distinct authors, as sent in a COUNT response (NIP-45).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hll([u8; REGISTERS]);

impl Default for Hll {
    fn default() -> Self {
        Self([0; REGISTERS])
    }
}

impl Hll {
    /// Adds an author to the sketch (NIP-45). This is idempotent.
    pub fn add(&mut self, author: &PubKey, offset: HllOffset) {
        self.add_entry(HllEntry::new(author, offset));
    }

    /// Like [`Self::add`], for a precomputed entry.
    #[inline]
    pub fn add_entry(&mut self, entry: HllEntry) {
        let register = &mut self.0[usize::from(entry.register)];
        *register = (*register).max(entry.rank);
    }

    /// Appends the registers as 512 hex digits (NIP-45).
    pub(crate) fn push_hex(&self, out: &mut Vec<u8>) {
        push_hex(out, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::filter::Filter;

    fn key(bytes: &[(usize, u8)]) -> PubKey {
        let mut key = [0; 32];
        bytes.iter().for_each(|(at, byte)| key[*at] = *byte);
        PubKey(key)
    }

    /// Covers each value type in NIP-45: hex, an event address, and arbitrary text.
    #[test]
    fn offset_is_derived_from_33rd_hex_digit() {
        let hex = |digit: char| format!("{}{digit}{}", "5".repeat(32), "5".repeat(31));
        for (value, offset) in [
            (hex('a'), 18),
            (hex('0'), 8),
            (hex('f'), 23),
            (format!("30023:{}:{}", hex('a'), hex('0')), 18),
            (format!("30023:{}:", hex('c')), 20),
            // SHA-256 of "hello" begins 2cf24dba5fb0a30e26e83b2ac5b9e29e1.
            ("hello".to_owned(), 9),
        ] {
            assert_eq!(HllOffset::of(&TagValue::new(&value)).0, offset, "{value}");
        }
        // A malformed address is hashed like any other text.
        for value in [format!("x:{}:", hex('a')), format!("30023:{}", hex('a'))] {
            assert_eq!(HllOffset::of(&TagValue::new(&value)), of_hash(&value), "{value}");
        }
    }

    fn of_hash(text: &str) -> HllOffset {
        HllOffset((Sha256::digest(text)[16] >> 4) + 8)
    }

    /// The offset depends on the order in the JSON, even though the parsed lists are sorted.
    #[test]
    fn filter_offset_uses_first_tag_value_in_json_order() {
        let hex = |digit: char| format!("{}{digit}{}", "5".repeat(32), "5".repeat(31));
        let (a, f) = (hex('a'), hex('f'));
        for (json, offset) in [
            ("{}".to_owned(), None),
            (format!(r##"{{"#p":["{f}","{a}"]}}"##), Some(23)),
            (format!(r##"{{"#p":["{a}","{f}"]}}"##), Some(18)),
            (format!(r##"{{"&p":["{f}"],"kinds":[1],"#q":["{a}"],"#e":["{f}"]}}"##), Some(18)),
            (format!(r##"{{"#t":["hello","a"],"#p":["{a}"]}}"##), Some(9)),
            (format!(r##"{{"#t":[],"#p":["{a}"]}}"##), None),
            (format!(r##"{{"&p":["{f}"]}}"##), None),
        ] {
            let filter = Filter::from_json(&json).expect(&json);
            assert_eq!(filter.hll_offset().map(|offset| offset.0), offset, "{json}");
        }
        let parse = |one: &str, two: &str| {
            Filter::from_json(&format!(r##"{{"#p":["{one}","{two}"]}}"##)).expect("a filter")
        };
        assert_eq!(parse(&a, &f), parse(&f, &a), "they select the same");
    }

    /// Starts with a key that has eleven zero bits. Only a longer run may raise its register.
    #[test]
    fn registers_keep_the_longest_run_of_zeros() {
        let mut hll = Hll::default();
        for (bytes, offset, register, expected) in [
            (&[(18, 0x5c), (20, 0x10)][..], 18, 92, 12),
            (&[(18, 0x5c), (19, 0x80)], 18, 92, 12),
            (&[(18, 0x5c), (20, 0x08)], 18, 92, 13),
            (&[(18, 0xff), (19, 0xff)], 18, 255, 1),
            (&[(23, 7)], 23, 7, 65),
            (&[(8, 7)], 8, 7, 185),
        ] {
            hll.add(&key(bytes), HllOffset(offset));
            assert_eq!(hll.0[register], expected, "{bytes:?} at {offset}");
        }
        let mut hex = Vec::new();
        hll.push_hex(&mut hex);
        assert_eq!((hex.len(), &hex[184..186], &hex[510..]), (512, &b"0d"[..], &b"01"[..]));
    }
}
