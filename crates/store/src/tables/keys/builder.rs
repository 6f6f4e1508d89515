//! Builds the index keys for events, and the key prefixes for filter values.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use siphasher::sip128::SipHasher13 as SipHasher13Wide;
use zeolite_proto::{Address, EventRef, HllEntry, HllOffset, Kind, PubKey, Seq, TagStr, Timestamp};

use super::kind_classes::class_of;
use super::{Classes, FIVE_BYTES_MAX, Family, Group, IndexKey, Prefix};
use crate::tables::meta::FORMAT_WITHOUT_CLASSES;

pub(crate) const ADDRESS_KEY_BYTES: usize = 50;
/// A key of the `deleted_address` table.
pub(crate) type AddressKey = [u8; ADDRESS_KEY_BYTES];

/// The payload of a tag key without HyperLogLog data. A real entry never has rank 0.
const NO_HLL_ENTRY: u16 = 0;

/// A 16-bit author hash for kind index keys. Uses the last bytes, as vanity keys share their first.
pub(crate) fn short_author_hash(author: &PubKey) -> u16 {
    u16::from_be_bytes([author.0[30], author.0[31]])
}

/// The HyperLogLog entry (NIP-45) in a tag key. `None` for non-hex values and expiring events.
pub(crate) fn hll_entry(key: &IndexKey) -> Option<HllEntry> {
    (key.mark() != NO_HLL_ENTRY).then(|| HllEntry::from_bytes(key.mark().to_be_bytes()))
}

/// Builds index keys. Values are hashed with a secret, random key that the store keeps in `meta`,
/// so an attacker cannot craft collisions.
#[derive(Clone, Copy)]
pub(crate) struct KeyBuilder {
    hash_key: [u8; 16],
    /// False when reading formats 1 to 8, whose keys have no kind class or payload.
    has_classes: bool,
}

impl KeyBuilder {
    pub(crate) fn new(hash_key: [u8; 16], format: u32) -> Self {
        Self { hash_key, has_classes: format > FORMAT_WITHOUT_CLASSES }
    }

    pub(crate) fn has_classes(&self) -> bool {
        self.has_classes
    }

    #[inline(always)]
    fn hash(&self, parts: &[&[u8]]) -> u64 {
        let mut hasher = SipHasher13::new_with_key(&self.hash_key);
        for part in parts {
            // The same as `write(part)`, but unrolled where the length is known.
            let (words, bytes) = part.as_chunks();
            words.iter().for_each(|word| hasher.write_u64(u64::from_ne_bytes(*word)));
            bytes.iter().for_each(|byte| hasher.write_u8(*byte));
        }
        hasher.finish()
    }

    #[inline]
    fn group(&self, [family, plain]: [Family; 2], hash: u64, classes: Classes) -> Group {
        if self.has_classes {
            Group { prefix: Prefix::of_long_hash(family, hash), classes }
        } else {
            Prefix::of_hash(plain, hash).into()
        }
    }

    /// The author's keys in `classes`. Formats 1 to 8 ignore `classes`.
    pub(crate) fn author(&self, author: &PubKey, classes: Classes) -> Group {
        self.group([Family::Author, Family::PlainAuthor], self.hash(&[&author.0]), classes)
    }

    /// The author's keys for `kind`, and for any other kinds in the same class.
    pub(crate) fn author_kind(&self, author: &PubKey, kind: Kind) -> Group {
        if self.has_classes {
            return self.author(author, Classes::of(&[kind]));
        }
        let hash = self.hash(&[&author.0, &kind.0.to_be_bytes()]);
        Prefix::of_hash(Family::PlainAuthorKind, hash).into()
    }

    /// The tag value's keys in `classes`. Formats 1 to 8 ignore `classes`.
    #[inline]
    pub(crate) fn tag(&self, letter: u8, value: TagStr<'_>, classes: Classes) -> Group {
        let hash = match value {
            TagStr::Hex(bytes) => self.hash(&[&[letter, 1], bytes]),
            TagStr::Text(text) => self.hash(&[&[letter, 0], text]),
        };
        self.group([Family::Tag, Family::PlainTag], hash, classes)
    }

    /// The key groups that cover everything `owner` may delete: received gift wraps and own events.
    pub(crate) fn owned_by(&self, owner: &PubKey) -> [Group; 2] {
        let wraps = self.tag(b'p', TagStr::Hex(&owner.0), Classes::of(&[Kind::GIFT_WRAP]));
        [wraps, self.author(owner, Classes::ALL)]
    }

    pub(crate) fn kind(&self, kind: Kind) -> Prefix {
        let family = if self.has_classes { Family::Kind } else { Family::PlainKind };
        Prefix::new(family, kind.0.into())
    }

    pub(crate) fn address(&self, address: &Address) -> Prefix {
        let kind = address.kind.0.to_be_bytes();
        Prefix::of_hash(Family::Address, self.hash(&[&kind, &address.author.0, &address.d]))
    }

    pub(crate) fn expires(&self) -> Prefix {
        Prefix::new(Family::Expires, 0)
    }

    /// Derives the store's id. The input is invalid UTF-8, so no client's `d` tag can equal it.
    pub(crate) fn store_id(&self) -> [u8; 16] {
        SipHasher13Wide::new_with_key(&self.hash_key).hash(b"\xffstore id").as_bytes()
    }

    /// Layout: kind, 2 bytes | author, 32 bytes | keyed hash of the `d` value, 16 bytes. Only the
    /// author could attempt a collision, and they don't know the hash key.
    pub(crate) fn address_key(&self, address: &Address) -> AddressKey {
        let hash = SipHasher13Wide::new_with_key(&self.hash_key).hash(&address.d);
        let mut key = [0; ADDRESS_KEY_BYTES];
        key[..2].copy_from_slice(&address.kind.0.to_be_bytes());
        key[2..34].copy_from_slice(&address.author.0);
        key[34..].copy_from_slice(&hash.as_bytes());
        key
    }

    /// Appends all of an event's index keys, unsorted. Duplicate tags produce duplicate keys.
    pub(crate) fn push_index_keys(&self, event: EventRef<'_>, seq: Seq, out: &mut Vec<IndexKey>) {
        let id = event.id();
        let author = event.pubkey();
        let kind = event.kind();
        let expiration = event.exact_expiration();
        let of_kind = IndexKey::new(self.kind(kind), event.created_at(), &id, seq);
        out.push(IndexKey::of_id(&id, seq));
        if let Some(address) = event.address() {
            out.push(of_kind.with_prefix(self.address(&address)));
        }
        if let Some(at) = expiration {
            out.push(IndexKey::new(self.expires(), Timestamp(at.0.min(FIVE_BYTES_MAX)), &id, seq));
        }

        let class = class_of(kind);
        let key = |prefix: Prefix, class: u32, mark: u16| {
            if self.has_classes {
                of_kind.with_prefix(prefix.in_class(class)).with_mark(mark)
            } else {
                of_kind.with_prefix(prefix)
            }
        };
        out.push(key(of_kind.prefix(), 0, short_author_hash(&author)));
        out.push(key(self.author(&author, Classes::ALL).prefix, class, kind.0));
        if !self.has_classes {
            out.push(of_kind.with_prefix(self.author_kind(&author, kind).prefix));
        }
        for (letter, value) in event.letter_tags() {
            let mark = match value {
                TagStr::Hex(bytes) if expiration.is_none() => {
                    u16::from_be_bytes(HllEntry::new(&author, HllOffset::of_hex(bytes)).to_bytes())
                }
                _ => NO_HLL_ENTRY,
            };
            out.push(key(self.tag(letter, value, Classes::ALL).prefix, class, mark));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FORMAT_VERSION;

    #[test]
    fn hash_is_the_siphash_of_all_parts() {
        let bytes: [u8; 40] = std::array::from_fn(|at| at as u8 + 1);
        let expected = SipHasher13::new_with_key(&[7; 16]).hash(&bytes);
        let keys = KeyBuilder::new([7; 16], FORMAT_VERSION);
        for at in 0..bytes.len() {
            assert_eq!(keys.hash(&[&bytes[..at], &bytes[at..]]), expected);
        }
    }
}
