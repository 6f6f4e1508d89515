//! The keys of the two secondary indexes, byte by byte.
//!
//! ```text
//! index     0        1            6                 11            15              20
//!           | family | prefix     | time, 5 bytes   | !id[0..4]   | seq, 5 bytes  |
//!           | Id     | id[0..14]                                  | seq, 5 bytes  |
//!
//! timeline  0                     5                               37              42
//!           | created_at, 5 bytes | id, 32 bytes                  | seq, 5 bytes  |
//! ```
//!
//! Numbers are big-endian. `!` is the bitwise complement: a reverse walk over one prefix gives the
//! newest event first and, inside one second, the lowest id first, as far as four bytes of the id
//! can tell.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;
use siphasher::sip128::SipHasher13 as SipHasher13Wide;
use zeolite_proto::{Address, EventId, EventRef, Kind, PubKey, Seq, TagStr, Timestamp};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

pub(crate) const INDEX_KEY_BYTES: usize = 20;
pub(crate) const TIMELINE_ENTRY_BYTES: usize = 42;
/// Bytes of a timeline entry without its seq.
pub(crate) const TIMELINE_KEY_BYTES: usize = 37;
/// Bytes of the family and the prefix.
pub(crate) const PREFIX_BYTES: usize = 6;

const TIME_AT: usize = PREFIX_BYTES;
const ID_AT: usize = 11;
const SEQ_AT: usize = 15;
const ID_PREFIX_BYTES: usize = 14;

/// The largest number that fits into the five bytes of a time or a seq.
pub(crate) const FIVE_BYTES_MAX: u64 = (1 << 40) - 1;

/// The first byte of an index key. An event has one entry in each family, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Family {
    Id = 1,
    Author = 2,
    Kind = 3,
    AuthorKind = 4,
    /// One entry for each distinct one-letter tag and value.
    Tag = 5,
    /// Replaceable and addressable events only.
    Address = 6,
    /// Events that expire only; the time is the expiration.
    Expires = 7,
}

impl Family {
    pub(crate) const COUNT: usize = Self::Expires as usize;

    pub(crate) fn of(key: &IndexKey) -> Option<Self> {
        Some(match key.0[0] {
            1 => Self::Id,
            2 => Self::Author,
            3 => Self::Kind,
            4 => Self::AuthorKind,
            5 => Self::Tag,
            6 => Self::Address,
            7 => Self::Expires,
            _ => return None,
        })
    }

    /// Its name, as `docs/store-format.md` has it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Author => "author",
            Self::Kind => "kind",
            Self::AuthorKind => "author and kind",
            Self::Tag => "tag",
            Self::Address => "address",
            Self::Expires => "expires",
        }
    }
}

/// Family and prefix: the bytes that all keys of one walk begin with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Prefix(pub(crate) [u8; PREFIX_BYTES]);

impl Prefix {
    fn new(family: Family, value: [u8; 5]) -> Self {
        let mut bytes = [0; PREFIX_BYTES];
        bytes[0] = family as u8;
        bytes[1..].copy_from_slice(&value);
        Self(bytes)
    }

    /// In the same order, and faster to compare.
    #[inline]
    pub(crate) fn number(self) -> u64 {
        let [a, b, c, d, e, f] = self.0;
        u64::from_be_bytes([0, 0, a, b, c, d, e, f])
    }

    /// Greater than every key of this prefix whose time is at most `until`, and less than all
    /// others. A walk from the newest event down begins here.
    pub(crate) fn above(self, until: Timestamp) -> IndexKey {
        let mut key = [0xff; INDEX_KEY_BYTES];
        key[..PREFIX_BYTES].copy_from_slice(&self.0);
        key[TIME_AT..ID_AT].copy_from_slice(&five_bytes(until.0));
        IndexKey(key)
    }

    /// At most as great as every key of this prefix whose time is at least `since`.
    pub(crate) fn bottom(self, since: Timestamp) -> IndexKey {
        let mut key = [0; INDEX_KEY_BYTES];
        key[..PREFIX_BYTES].copy_from_slice(&self.0);
        key[TIME_AT..ID_AT].copy_from_slice(&five_bytes(since.0));
        IndexKey(key)
    }
}

/// An entry of the secondary index. Its order is the order of its bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(transparent)]
pub(crate) struct IndexKey(pub(crate) [u8; INDEX_KEY_BYTES]);

impl Ord for IndexKey {
    /// Two integers at once: runs are sorted, merged and searched all the time, and a call of
    /// `memcmp` costs several times as much.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let parts = |key: &Self| (first_wide(&key.0), last_four(&key.0));
        parts(self).cmp(&parts(other))
    }
}

impl PartialOrd for IndexKey {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }

    /// By a subtraction, which has no branch.
    #[inline]
    fn lt(&self, other: &Self) -> bool {
        let borrow = last_four(&self.0) < last_four(&other.0);
        first_wide(&self.0).borrowing_sub(first_wide(&other.0), borrow).1
    }
}

impl IndexKey {
    pub(crate) fn new(prefix: Prefix, time: Timestamp, id: &EventId, seq: Seq) -> Self {
        let mut key = [0; INDEX_KEY_BYTES];
        key[..PREFIX_BYTES].copy_from_slice(&prefix.0);
        key[TIME_AT..ID_AT].copy_from_slice(&five_bytes(time.0));
        for (to, from) in key[ID_AT..SEQ_AT].iter_mut().zip(id.0) {
            *to = !from;
        }
        key[SEQ_AT..].copy_from_slice(&five_bytes(seq.0));
        Self(key)
    }

    pub(crate) fn of_id(id: &EventId, seq: Seq) -> Self {
        let mut key = [0; INDEX_KEY_BYTES];
        key[0] = Family::Id as u8;
        key[1..SEQ_AT].copy_from_slice(&id.0[..ID_PREFIX_BYTES]);
        key[SEQ_AT..].copy_from_slice(&five_bytes(seq.0));
        Self(key)
    }

    /// The lowest and the highest key that an entry of this id can have.
    pub(crate) fn range_of_id(id: &EventId) -> (Self, Self) {
        (Self::of_id(id, Seq::ZERO), Self::of_id(id, Seq(FIVE_BYTES_MAX)))
    }

    /// At most as great as every key of this family, and greater than those of the one before.
    pub(crate) fn first_of(family: Family) -> Self {
        let mut key = [0; INDEX_KEY_BYTES];
        key[0] = family as u8;
        Self(key)
    }

    /// The key of the same event in another group.
    pub(crate) fn with_prefix(mut self, prefix: Prefix) -> Self {
        self.0[..PREFIX_BYTES].copy_from_slice(&prefix.0);
        self
    }

    /// Only for keys of [`Family::Kind`].
    pub(crate) fn kind(&self) -> Kind {
        Kind(u16::from_be_bytes([self.0[4], self.0[5]]))
    }

    /// The first eight bytes of the id; only for keys of [`Family::Id`].
    pub(crate) fn id_head(&self) -> [u8; 8] {
        *self.0[1..].first_chunk().expect("a key has 20 bytes")
    }

    /// Not for keys of [`Family::Id`].
    pub(crate) fn prefix(&self) -> Prefix {
        let mut bytes = [0; PREFIX_BYTES];
        bytes.copy_from_slice(&self.0[..PREFIX_BYTES]);
        Prefix(bytes)
    }

    /// Not for keys of [`Family::Id`].
    pub(crate) fn time(&self) -> Timestamp {
        Timestamp(from_five_bytes(&self.0[TIME_AT..ID_AT]))
    }

    pub(crate) fn seq(&self) -> Seq {
        Seq(from_five_bytes(&self.0[SEQ_AT..]))
    }

    #[inline]
    pub(crate) fn fields(&self) -> KeyFields {
        let prefix = (first_wide(&self.0) >> 80) as u64;
        let id = last_four(&self.0[..SEQ_AT]).into();
        KeyFields { prefix, time: self.time().0, id, seq: self.seq().0 }
    }
}

/// An index key as numbers, in the same order. In the family of ids, the first three are parts of the id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyFields {
    /// With the family.
    pub(crate) prefix: u64,
    pub(crate) time: u64,
    pub(crate) id: u64,
    pub(crate) seq: u64,
}

impl From<KeyFields> for IndexKey {
    #[inline]
    fn from(KeyFields { prefix, time, id, seq }: KeyFields) -> Self {
        let mut key = [0; INDEX_KEY_BYTES];
        key[..8].copy_from_slice(&(prefix << 16 | time >> 24).to_be_bytes());
        key[8..16].copy_from_slice(&(time << 40 | id << 8 | seq >> 32).to_be_bytes());
        key[16..].copy_from_slice(&(seq as u32).to_be_bytes());
        Self(key)
    }
}

/// An entry of the timeline: one for each event. Its order is the order of its bytes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned,
)]
#[repr(transparent)]
pub(crate) struct TimelineEntry(pub(crate) [u8; TIMELINE_ENTRY_BYTES]);

impl Ord for TimelineEntry {
    /// The first 16 bytes nearly always decide.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        first_wide(&self.0).cmp(&first_wide(&other.0)).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for TimelineEntry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl TimelineEntry {
    pub(crate) fn new(time: Timestamp, id: &EventId, seq: Seq) -> Self {
        let mut entry = [0; TIMELINE_ENTRY_BYTES];
        entry[..5].copy_from_slice(&five_bytes(time.0));
        entry[5..TIMELINE_KEY_BYTES].copy_from_slice(&id.0);
        entry[TIMELINE_KEY_BYTES..].copy_from_slice(&five_bytes(seq.0));
        Self(entry)
    }

    pub(crate) fn time(&self) -> Timestamp {
        Timestamp(from_five_bytes(&self.0[..5]))
    }

    pub(crate) fn id(&self) -> EventId {
        let mut id = [0; 32];
        id.copy_from_slice(&self.0[5..TIMELINE_KEY_BYTES]);
        EventId(id)
    }

    pub(crate) fn seq(&self) -> Seq {
        Seq(from_five_bytes(&self.0[TIMELINE_KEY_BYTES..]))
    }
}

/// Makes keys. Prefixes are hashes under a random key that each store draws when it is created and
/// keeps in `meta`, so that collisions cannot be caused on purpose.
#[derive(Clone, Copy)]
pub(crate) struct KeyMaker {
    hash_key: [u8; 16],
}

impl KeyMaker {
    pub(crate) fn new(hash_key: [u8; 16]) -> Self {
        Self { hash_key }
    }

    #[inline(always)]
    fn hashed(&self, family: Family, parts: &[&[u8]]) -> Prefix {
        let mut hasher = SipHasher13::new_with_key(&self.hash_key);
        for part in parts {
            // The same as `write(part)`, but unrolled where the length is known.
            let (words, bytes) = part.as_chunks();
            words.iter().for_each(|word| hasher.write_u64(u64::from_ne_bytes(*word)));
            bytes.iter().for_each(|byte| hasher.write_u8(*byte));
        }
        let hash = hasher.finish().to_be_bytes();
        Prefix::new(family, [hash[0], hash[1], hash[2], hash[3], hash[4]])
    }

    pub(crate) fn author(&self, author: &PubKey) -> Prefix {
        self.hashed(Family::Author, &[&author.0])
    }

    pub(crate) fn kind(&self, kind: Kind) -> Prefix {
        let [high, low] = kind.0.to_be_bytes();
        Prefix::new(Family::Kind, [0, 0, 0, high, low])
    }

    pub(crate) fn author_kind(&self, author: &PubKey, kind: Kind) -> Prefix {
        self.hashed(Family::AuthorKind, &[&author.0, &kind.0.to_be_bytes()])
    }

    pub(crate) fn tag(&self, letter: u8, value: TagStr<'_>) -> Prefix {
        match value {
            TagStr::Hex(bytes) => self.hashed(Family::Tag, &[&[letter, 1], bytes]),
            TagStr::Text(text) => self.hashed(Family::Tag, &[&[letter, 0], text]),
        }
    }

    pub(crate) fn address(&self, address: &Address) -> Prefix {
        let kind = address.kind.0.to_be_bytes();
        self.hashed(Family::Address, &[&kind, &address.author.0, &address.d])
    }

    /// Clients choose the other inputs of this hash, which are UTF-8.
    pub(crate) fn store_id(&self) -> [u8; 16] {
        SipHasher13Wide::new_with_key(&self.hash_key).hash(b"\xffstore id").as_bytes()
    }

    pub(crate) fn expires(&self) -> Prefix {
        Prefix::new(Family::Expires, [0; 5])
    }

    /// kind, 2 bytes | author, 32 bytes | hash of the `d` value, 16 bytes. Only the author could
    /// aim at a collision, and does not know the key of the hash.
    pub(crate) fn address_key(&self, address: &Address) -> AddressKey {
        let hash = SipHasher13Wide::new_with_key(&self.hash_key).hash(&address.d);
        let mut key = [0; ADDRESS_KEY_BYTES];
        key[..2].copy_from_slice(&address.kind.0.to_be_bytes());
        key[2..34].copy_from_slice(&address.author.0);
        key[34..].copy_from_slice(&hash.as_bytes());
        key
    }

    /// Appends every index key of an event, in no order. A repeated tag repeats its key.
    pub(crate) fn push_index_keys(&self, event: EventRef<'_>, seq: Seq, out: &mut Vec<IndexKey>) {
        let (id, author, kind) = (event.id(), event.pubkey(), event.kind());
        let time = event.created_at();
        let mut push = |prefix: Prefix, time| out.push(IndexKey::new(prefix, time, &id, seq));
        push(self.author(&author), time);
        push(self.kind(kind), time);
        push(self.author_kind(&author, kind), time);
        if let Some(address) = event.address() {
            push(self.address(&address), time);
        }
        if let Some(at) = event.expiration() {
            push(self.expires(), Timestamp(at.0.min(FIVE_BYTES_MAX)));
        }
        out.push(IndexKey::of_id(&id, seq));
        for (letter, value) in event.letter_tags() {
            out.push(IndexKey::new(self.tag(letter, value), time, &id, seq));
        }
    }
}

pub(crate) const ADDRESS_KEY_BYTES: usize = 50;
/// A key of the `deleted_address` table.
pub(crate) type AddressKey = [u8; ADDRESS_KEY_BYTES];

/// The bytes of an id that filters use, as [`IndexKey::id_head`].
pub(crate) fn id_head(id: &EventId) -> [u8; 8] {
    *id.0.first_chunk().expect("an id has 32 bytes")
}

/// As `partition_point`, by seven looks at a time. Runs are rarely in the processor's cache, and it
/// waits for seven places as long as for one.
pub(crate) fn count_below<T: Ord>(mut entries: &[T], bound: &T) -> usize {
    let mut skipped = 0;
    while entries.len() >= 16 {
        let step = entries.len() / 8;
        let parts = (1..8).filter(|part| entries[part * step] < *bound).count();
        let end = if parts == 7 { entries.len() } else { (parts + 1) * step };
        entries = &entries[parts * step..end];
        skipped += parts * step;
    }
    skipped + entries.partition_point(|entry| entry < bound)
}

fn first_wide(bytes: &[u8]) -> u128 {
    let first = bytes.first_chunk().expect("keys have more than 16 bytes");
    u128::from_be_bytes(*first)
}

fn last_four(bytes: &[u8]) -> u32 {
    let last = bytes.last_chunk().expect("keys have more than 4 bytes");
    u32::from_be_bytes(*last)
}

fn five_bytes(value: u64) -> [u8; 5] {
    let [_, _, _, a, b, c, d, e] = value.min(FIVE_BYTES_MAX).to_be_bytes();
    [a, b, c, d, e]
}

fn from_five_bytes(bytes: &[u8]) -> u64 {
    u64::from(bytes[0]) << 32 | u64::from(last_four(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_the_siphash_of_all_parts() {
        let bytes: [u8; 40] = std::array::from_fn(|at| at as u8 + 1);
        let expected = SipHasher13::new_with_key(&[7; 16]).hash(&bytes).to_be_bytes();
        for at in 0..bytes.len() {
            let prefix = KeyMaker::new([7; 16]).hashed(Family::Tag, &[&bytes[..at], &bytes[at..]]);
            assert_eq!(prefix.0[1..], expected[..5]);
        }
    }

    /// The order of keys is the order of their bytes, as LMDB has it.
    #[test]
    fn order_is_that_of_bytes() {
        let bytes = |at: usize, value: u8| {
            let mut bytes = [0x7f; TIMELINE_ENTRY_BYTES];
            bytes[at] = value;
            bytes
        };
        for at in 0..TIMELINE_ENTRY_BYTES {
            for (less, greater) in [(0, 1), (0x7f, 0x80), (0, 0xff)] {
                let (less, greater) = (bytes(at, less), bytes(at, greater));
                assert!(TimelineEntry(less) < TimelineEntry(greater), "byte {at}");
                if let Some(at) = at.checked_sub(TIMELINE_ENTRY_BYTES - INDEX_KEY_BYTES) {
                    let key = |bytes: [u8; TIMELINE_ENTRY_BYTES]| {
                        IndexKey(*bytes.last_chunk().expect("20 bytes"))
                    };
                    assert!(key(less) < key(greater), "byte {at}");
                }
            }
        }
    }
}
