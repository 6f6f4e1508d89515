//! Numbers the distinct terms of a segment.

use std::collections::HashMap;

use foldhash::fast::RandomState;

use crate::index::schema::Length;

/// Nearly all terms fit, so that a lookup reads nothing but its slot in the table.
const INLINE_BYTES: usize = 16;

/// A term's slot in a half-full table, and its entries in the lists that sort the terms.
const TERM_BYTES: usize = 80;

#[derive(Default)]
pub(super) struct Vocabulary {
    /// Padded with zeros, which no term contains.
    inline: HashMap<[u8; INLINE_BYTES], u32, RandomState>,
    longer: HashMap<String, u32, RandomState>,
    /// The allocations of the keys of `longer`.
    longer_bytes: usize,
}

impl Vocabulary {
    /// The number of a term in a text of this length. New terms get consecutive numbers.
    #[inline]
    pub(super) fn number(&mut self, term: &str, length: Length) -> u32 {
        let (next, suffix) = (self.len() as u32, length.suffix());
        if term.len() >= INLINE_BYTES {
            return *self.longer.entry([term, suffix].concat()).or_insert_with_key(|key| {
                self.longer_bytes += size_of::<String>() + key.len();
                next
            });
        }
        let key = padded(term.as_bytes()) | padded(suffix.as_bytes()) << (8 * term.len());
        *self.inline.entry(key.to_le_bytes()).or_insert(next)
    }

    fn len(&self) -> usize {
        self.inline.len() + self.longer.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.len() * TERM_BYTES + self.longer_bytes
    }

    /// All terms in byte order, with their numbers.
    pub(super) fn sorted(&self) -> Vec<(&[u8], u32)> {
        let inline = self.inline.iter().map(|(key, number)| {
            let padding = u128::from_le_bytes(*key).leading_zeros() as usize / 8;
            (&key[..INLINE_BYTES - padding], *number)
        });
        let longer = self.longer.iter().map(|(term, number)| (term.as_bytes(), *number));
        let mut terms: Vec<_> = inline.chain(longer).collect();
        terms.sort_unstable();
        terms
    }
}

/// Up to 16 bytes as a little-endian number. Overlapping reads of both ends save a call to `memcpy`.
#[inline]
fn padded(bytes: &[u8]) -> u128 {
    if let Some((first, last)) = bytes.first_chunk().zip(bytes.last_chunk()) {
        let [first, last] = [first, last].map(|end| u128::from(u64::from_le_bytes(*end)));
        return first | last << (8 * (bytes.len() - 8));
    }
    if let Some((first, last)) = bytes.first_chunk().zip(bytes.last_chunk()) {
        let [first, last] = [first, last].map(|end| u64::from(u32::from_le_bytes(*end)));
        return (first | last << (8 * (bytes.len() - 4))).into();
    }
    let Some(last) = bytes.len().checked_sub(1) else { return 0 };
    let byte = |at: usize| u32::from(bytes[at]) << (8 * at);
    (byte(0) | byte(last / 2) | byte(last)).into()
}
