//! A hash with a random key, for values that peers choose.
//!
//! Ids, public keys and other short values are hashed by vector multiply-shift: the upper half of a
//! sum of their words, each times a random factor of twice its width. That is strongly universal, so
//! any two values collide under one key of 2^64. Longer values are left to SipHash, which takes
//! several times as long (`just bench-index`).

use std::hash::{BuildHasher, Hash, Hasher, RandomState};

/// Room for 32 bytes with their length, and a kind or the variant of an enum.
const WORDS: usize = 6;

pub(crate) struct KeyedHash {
    sip: RandomState,
    offset: u128,
    /// For the domain and the length.
    head_factor: u128,
    factors: [u128; WORDS],
}

impl Default for KeyedHash {
    fn default() -> Self {
        let source = RandomState::new();
        let half = |number: usize| u128::from(source.hash_one(number));
        let random = |number: usize| (half(2 * number) << 64) | half(2 * number + 1);
        Self {
            sip: RandomState::new(),
            offset: random(WORDS),
            head_factor: random(WORDS + 1),
            factors: std::array::from_fn(random),
        }
    }
}

impl KeyedHash {
    /// Equal values of different domains have unrelated hashes.
    #[inline]
    pub(crate) fn hash(&self, domain: u8, value: impl Hash) -> u64 {
        let mut short = ShortValue { bytes: [0; 8 * WORDS], len: 0 };
        value.hash(&mut short);
        if short.len > short.bytes.len() {
            return self.sip.hash_one((domain, value));
        }
        let head = ((short.len as u128) << 8) | u128::from(domain);
        let mut sum = self.offset.wrapping_add(self.head_factor.wrapping_mul(head));
        for (word, factor) in short.bytes.as_chunks().0.iter().zip(&self.factors) {
            sum = sum.wrapping_add(factor.wrapping_mul(u64::from_le_bytes(*word).into()));
        }
        scramble((sum >> 64) as u64)
    }
}

/// A bijection. Without it, values at equal distances would have hashes at equal distances, which
/// crowd into few buckets under some keys.
#[inline]
fn scramble(hash: u64) -> u64 {
    let product = (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    product ^ (product >> 32)
}

/// Collects the bytes of a value. `len` also counts those that do not fit.
struct ShortValue {
    bytes: [u8; 8 * WORDS],
    len: usize,
}

impl Hasher for ShortValue {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let end = self.len + bytes.len();
        if let Some(room) = self.bytes.get_mut(self.len..end) {
            room.copy_from_slice(bytes);
        }
        self.len = end;
    }

    /// The hash is computed from the fields.
    fn finish(&self) -> u64 {
        0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn hash_depends_on_key_domain_length_and_every_bit() {
        let mut seen = HashSet::new();
        for keyed in [KeyedHash::default(), KeyedHash::default()] {
            for len in 0..8 * WORDS + 8 {
                assert!(seen.insert(keyed.hash(0, vec![0_u8; len])));
                assert!(seen.insert(keyed.hash(1, vec![0_u8; len])));
                for bit in 0..8 * len {
                    let mut value = vec![0_u8; len];
                    value[bit / 8] = 1 << (bit % 8);
                    assert!(seen.insert(keyed.hash(0, value)), "bit {bit} of {len} bytes");
                }
            }
        }
    }
}
