//! Estimates the number of different authors: the HyperLogLog of NIP-45.
//!
//! A relay that answers a COUNT gives 256 registers with it. Registers of several relays, merged,
//! say how many different authors there are in all of them together, which their numbers do not.

use ring::digest::{SHA256, digest};

use crate::filter::TagValue;
use crate::ids::{PubKey, leading_zero_bits, push_hex};

/// One for each value of a byte.
const REGISTERS: usize = 256;

/// Which byte of a public key is the register's number: 8 to 23. It depends on what is counted, so
/// that one mined key cannot spoil every count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HllOffset(u8);

impl HllOffset {
    /// The offset for a filter whose first `#` member, as written, begins with this value (NIP-45):
    /// the 33rd hex digit of an id or key, of the key in an address, or of the value's hash.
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

/// What one author adds to the registers. An index keeps it, so that a count reads no event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HllEntry {
    register: u8,
    /// From 1. At most 23 bytes of zeros: 185 fits.
    rank: u8,
}

impl HllEntry {
    #[inline]
    pub fn new(author: &PubKey, offset: HllOffset) -> Self {
        let at = usize::from(offset.0);
        Self { register: author.0[at], rank: leading_zero_bits(&author.0[at + 1..]) as u8 + 1 }
    }

    /// The number of the register, and its value, which is never 0.
    pub fn to_bytes(self) -> [u8; 2] {
        [self.register, self.rank]
    }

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

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hll([u8; REGISTERS]);

impl Default for Hll {
    fn default() -> Self {
        Self([0; REGISTERS])
    }
}

impl Hll {
    /// Takes an author in (NIP-45). Taking one in again changes nothing.
    pub fn add(&mut self, author: &PubKey, offset: HllOffset) {
        self.add_entry(HllEntry::new(author, offset));
    }

    #[inline]
    pub fn add_entry(&mut self, entry: HllEntry) {
        let register = &mut self.0[usize::from(entry.register)];
        *register = (*register).max(entry.rank);
    }

    /// Appends the registers as 512 hex digits (NIP-45).
    pub fn push_hex(&self, out: &mut Vec<u8>) {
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

    /// The value's 33rd hex digit decides, whatever the value is (the vectors of NIP-45).
    #[test]
    fn the_offset_comes_from_the_first_value() {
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
        // A value that only looks like an address is hashed, which here gives another offset.
        for value in [format!("x:{}:", hex('a')), format!("30023:{}", hex('a'))] {
            assert_eq!(HllOffset::of(&TagValue::new(&value)), of_hash(&value), "{value}");
        }
    }

    fn of_hash(text: &str) -> HllOffset {
        HllOffset((Sha256::digest(text)[16] >> 4) + 8)
    }

    /// The order of members and of values is the one that was written, however the filter is kept.
    #[test]
    fn filters_know_what_was_written_first() {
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

    /// NIP-45, with the vector of a key that has eleven zero bits; more zeros win, fewer do not.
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
