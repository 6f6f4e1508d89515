//! Blocks: sorted entries of a run, on one page.
//!
//! Index keys are [bit-packed](super::packed). Time index entries are not: ids don't compress.

use std::ops::Range;

use zeolite_proto::Seq;
use zerocopy::{FromBytes, Immutable, IntoBytes};

use super::packed::{Packed, pack, search};
use crate::limits::PAGE_BYTES;
use crate::tables::keys::{Family, IndexKey, Prefilter, Prefix, SHORT_KEY_BYTES, count_below};

/// The capacity of an LMDB page, excluding its header.
pub(crate) const BLOCK_BYTES: usize = PAGE_BYTES - 16;

/// A sorted sequence of entries. A memtable run acts as a single block of any length.
pub(crate) trait Block<'t, T: 't>: Copy + From<&'t [T]> {
    /// Parses a block, or returns `None`. Undetected corruption yields wrong entries, but no panic.
    fn read(bytes: &'t [u8]) -> Option<Self>;

    /// Encodes as many leading entries as fit in one block. Returns their number.
    fn write(entries: &[T], out: &mut Vec<u8>) -> usize;

    fn len(&self) -> usize;

    fn first(&self) -> T;

    /// The positions of the entries in a range.
    fn positions(&self, range: &Range<T>) -> Range<usize>;

    /// Appends the entries at these positions.
    fn copy(&self, positions: Range<usize>, out: &mut Vec<T>);
}

impl<'t, T: Copy + Ord + FromBytes + IntoBytes + Immutable> Block<'t, T> for &'t [T] {
    fn read(bytes: &'t [u8]) -> Option<Self> {
        <[T]>::ref_from_bytes(bytes).ok().filter(|entries| !entries.is_empty())
    }

    fn write(entries: &[T], out: &mut Vec<u8>) -> usize {
        let count = entries.len().min(BLOCK_BYTES / size_of::<T>());
        out.extend_from_slice(entries[..count].as_bytes());
        count
    }

    fn len(&self) -> usize {
        <[T]>::len(self)
    }

    fn first(&self) -> T {
        self[0]
    }

    fn positions(&self, range: &Range<T>) -> Range<usize> {
        let end = count_below(self, &range.end);
        count_below(&self[..end], &range.start)..end
    }

    fn copy(&self, positions: Range<usize>, out: &mut Vec<T>) {
        out.extend_from_slice(&self[positions]);
    }
}

#[derive(Clone, Copy)]
pub(crate) enum KeyBlock<'t> {
    InMemory(&'t [IndexKey]),
    /// The uncompressed encoding used before format 7.
    Unpacked(&'t [[u8; SHORT_KEY_BYTES]]),
    Packed(Packed<'t>),
}

/// The keys of a block that have the same prefix.
pub(super) struct BlockGroup {
    pub(super) prefix: Prefix,
    pub(super) positions: Range<usize>,
    /// Pass this to [`KeyBlock::group_before`] to get the previous group.
    pub(super) start: usize,
}

impl KeyBlock<'_> {
    /// The key at a position, with this prefix in place of its own.
    #[inline]
    pub(super) fn key(&self, prefix: Prefix, at: usize) -> IndexKey {
        match self {
            Self::Packed(packed) => packed.key_columns().key(prefix, at),
            _ => self.whole_key(at).with_prefix(prefix),
        }
    }

    /// The key at a position, including its prefix. Panics for a packed block.
    #[inline]
    fn whole_key(&self, at: usize) -> IndexKey {
        match self {
            Self::InMemory(keys) => keys[at],
            // Decoding only fails for a corrupt key.
            Self::Unpacked(keys) => IndexKey::from_stored(&keys[at]).unwrap_or(IndexKey([0; 3])),
            Self::Packed(_) => unreachable!("a packed block keeps prefixes apart from keys"),
        }
    }

    /// The position after the last key group with a prefix up to `prefix`, or 0 if there is none.
    #[inline]
    pub(super) fn end_of_groups(&self, prefix: Prefix) -> usize {
        match self {
            Self::Packed(packed) => packed.groups_through(prefix),
            // Fast path: a memtable slice usually holds only the requested prefix.
            Self::InMemory(keys @ [.., last]) if last.prefix() <= prefix => keys.len(),
            _ => search(0..self.len(), |at| self.whole_key(at).prefix() <= prefix),
        }
    }

    /// The key group before `end`: a non-zero [`Self::end_of_groups`] or [`BlockGroup::start`].
    #[inline]
    pub(super) fn group_before(&self, end: usize) -> BlockGroup {
        let last = end - 1;
        if let Self::Packed(packed) = self {
            return BlockGroup {
                prefix: packed.prefix(last),
                positions: packed.group(last),
                start: last,
            };
        }
        let prefix = self.whole_key(last).prefix();
        let is_earlier = |at| self.whole_key(at).prefix() < prefix;
        let start = if is_earlier(0) { search(0..last, is_earlier) } else { 0 };
        BlockGroup { prefix, positions: start..end, start }
    }

    /// Brings a few keys before this position into the cache.
    #[inline]
    pub(super) fn prefetch_before(&self, position: usize) {
        if let Self::Packed(packed) = self {
            packed.prefetch_before(position);
        }
    }

    /// The positions of the group's keys within `range`, ignoring the prefix of the range's bounds.
    #[inline]
    pub(super) fn within(&self, group: &BlockGroup, range: &Range<IndexKey>) -> Range<usize> {
        let Range { start, end } = group.positions;
        if let Self::Packed(packed) = self {
            let columns = packed.key_columns();
            let end = columns.count_below(start..end, &range.end);
            return columns.count_below(start..end, &range.start)..end;
        }
        let end = self.count_below_in(start..end, &range.end.with_prefix(group.prefix));
        self.count_below_in(start..end, &range.start.with_prefix(group.prefix))..end
    }

    /// Searches `positions` for the first key that is at least `bound`. Panics for a packed block.
    #[inline]
    fn count_below_in(&self, positions: Range<usize>, bound: &IndexKey) -> usize {
        match self {
            // Fast paths: the bound is usually before or after all of these keys.
            Self::InMemory(keys) => match &keys[positions.clone()] {
                [.., last] if *last < *bound => positions.end,
                keys @ [first, ..] if *first < *bound => positions.start + count_below(keys, bound),
                _ => positions.start,
            },
            _ => search(positions, |at| self.whole_key(at) < *bound),
        }
    }

    /// Appends the keys at `positions` in descending order, replacing their prefix with `prefix`.
    #[inline]
    pub(super) fn copy_descending(
        &self,
        prefix: Prefix,
        positions: Range<usize>,
        out: &mut Vec<IndexKey>,
    ) {
        match self {
            Self::Packed(packed) => {
                let columns = packed.key_columns();
                out.extend(positions.rev().map(move |at| columns.key(prefix, at)));
            }
            Self::InMemory(keys) => {
                out.extend(keys[positions].iter().rev().map(|key| key.with_prefix(prefix)));
            }
            Self::Unpacked(_) => out.extend(positions.rev().map(|at| self.key(prefix, at))),
        }
    }

    /// The last of these positions whose key passes the prefilter.
    #[inline]
    pub(super) fn last_prefilter_match(
        &self,
        mut positions: Range<usize>,
        prefilter: &Prefilter,
    ) -> Option<usize> {
        match self {
            Self::Packed(packed) => {
                let marks = packed.key_columns().marks;
                positions.rfind(|at| prefilter.passes(marks.get(*at) as u16))
            }
            Self::InMemory(keys) => {
                let start = positions.start;
                Some(start + keys[positions].iter().rposition(|key| prefilter.passes(key.mark()))?)
            }
            Self::Unpacked(_) => positions.rfind(|at| prefilter.passes(self.whole_key(*at).mark())),
        }
    }

    /// Visits the seqs at `positions`, which is several times faster than decoding whole keys.
    pub(super) fn for_each_seq(&self, positions: Range<usize>, visit: impl FnMut(Seq)) {
        match self {
            Self::Packed(packed) => {
                let seqs = packed.key_columns().seqs;
                positions.map(move |at| Seq(seqs.get(at))).for_each(visit);
            }
            _ => positions.map(|at| self.whole_key(at).seq()).for_each(visit),
        }
    }
}

impl<'t> From<&'t [IndexKey]> for KeyBlock<'t> {
    fn from(keys: &'t [IndexKey]) -> Self {
        Self::InMemory(keys)
    }
}

impl<'t> Block<'t, IndexKey> for KeyBlock<'t> {
    #[inline]
    fn read(bytes: &'t [u8]) -> Option<Self> {
        if let Some(packed) = Packed::read(bytes) {
            return Some(Self::Packed(packed));
        }
        let keys: &[[u8; SHORT_KEY_BYTES]] = Block::read(bytes)?;
        let has_family = Family::of(&IndexKey::from_stored(&keys[0])?).is_some();
        has_family.then_some(Self::Unpacked(keys))
    }

    fn write(keys: &[IndexKey], out: &mut Vec<u8>) -> usize {
        pack(keys, out)
    }

    #[inline]
    fn len(&self) -> usize {
        match self {
            Self::InMemory(keys) => keys.len(),
            Self::Unpacked(keys) => keys.len(),
            Self::Packed(packed) => packed.len(),
        }
    }

    #[inline]
    fn first(&self) -> IndexKey {
        match self {
            Self::Packed(packed) => packed.key_columns().key(packed.prefix(0), 0),
            _ => self.whole_key(0),
        }
    }

    fn positions(&self, range: &Range<IndexKey>) -> Range<usize> {
        match self {
            Self::Packed(packed) => {
                packed.count_below(&range.start)..packed.count_below(&range.end)
            }
            _ => {
                let end = self.count_below_in(0..self.len(), &range.end);
                self.count_below_in(0..end, &range.start)..end
            }
        }
    }

    fn copy(&self, positions: Range<usize>, out: &mut Vec<IndexKey>) {
        match self {
            Self::InMemory(keys) => out.extend_from_slice(&keys[positions]),
            Self::Unpacked(_) => out.extend(positions.map(|at| self.whole_key(at))),
            Self::Packed(packed) => packed.copy(positions, out),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::tables::keys::KeyFields;

    /// Generates sorted keys. `bits` gives the number of random bits in value, time and seq.
    fn keys(rng: &mut ChaCha8Rng, family: Family, count: usize, bits: [u32; 3]) -> Vec<IndexKey> {
        let bases = [56, 40, 40].map(|bits| rng.random::<u64>() >> (64 - bits));
        let key = |_| {
            let [value, time, seq] =
                [0, 1, 2].map(|at| bases[at] ^ rng.random_range(0..1 << bits[at]));
            let (value, mark) = match family {
                Family::Tag => (value, rng.random::<u16>().into()),
                _ => (value << 24 >> 8, 0),
            };
            let prefix = Prefix((family as u64) << 56 | value);
            KeyFields { prefix, time, id: rng.random::<u32>().into(), seq, mark }.into()
        };
        let mut keys: Vec<IndexKey> = (0..count).map(key).collect();
        keys.sort_unstable();
        keys
    }

    fn packed(keys: &[IndexKey]) -> (usize, Vec<u8>) {
        let mut bytes = Vec::new();
        (KeyBlock::write(keys, &mut bytes), bytes)
    }

    #[test]
    fn packed_blocks_match_unpacked_keys_for_all_field_widths() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        for _ in 0..500 {
            let bits = [56, 40, 40].map(|max| [0, 3, rng.random_range(0..max), max]);
            let bits = bits.map(|choices| choices[rng.random_range(0..4)]);
            let count = [1, 2, 30, 1_100][rng.random_range(0..4)];
            let family = [Family::Address, Family::Tag][rng.random_range(0..2)];
            let all = keys(rng, family, count, bits);
            let (count, bytes) = packed(&all);
            assert!(bytes.len() <= BLOCK_BYTES && count >= all.len().min(165));
            let (block, keys) = (KeyBlock::read(&bytes).unwrap(), &all[..count]);
            assert_eq!((block.len(), block.first()), (count, keys[0]));
            for _ in 0..30 {
                let near = rng.random_range(0..count);
                let mut bounds = [near, [near, count - 1][rng.random_range(0..2)]].map(|at| {
                    let mut bound = keys[at];
                    bound.0[rng.random_range(0..3)] ^=
                        rng.random_range(0..2) << rng.random_range(0..64);
                    bound
                });
                bounds.sort_unstable();
                let [start, end] = bounds.map(|bound| keys.partition_point(|key| *key < bound));
                assert_eq!(block.positions(&(bounds[0]..bounds[1])), start..end);
                let start = rng.random_range(0..=count);
                let (positions, mut found) = (start..rng.random_range(start..=count), Vec::new());
                block.copy(positions.clone(), &mut found);
                assert_eq!(found, keys[positions.clone()]);
                let mut seqs = found.iter().map(IndexKey::seq);
                block.for_each_seq(positions, |seq| assert_eq!(Some(seq), seqs.next()));
                assert_eq!(seqs.next(), None);
            }
        }
    }

    #[test]
    fn typical_keys_pack_to_under_twelve_bytes_each() {
        let keys = keys(&mut ChaCha8Rng::seed_from_u64(1), Family::Tag, 1_000, [6, 22, 20]);
        let (count, bytes) = packed(&keys);
        assert!(bytes.len() < 12 * count, "{count} keys in {} bytes", bytes.len());
    }

    /// A merge re-encodes whatever it decodes, even from a corrupt block.
    #[test]
    fn corrupt_blocks_decode_and_repack_without_panic() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let keys = keys(rng, Family::Tag, 60, [4, 22, 20]);
        let (_, sound) = packed(&keys);
        for bit in 0..8 * sound.len() {
            let mut bytes = sound.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let Some(block) = KeyBlock::read(&bytes) else { continue };
            assert!(keys.iter().all(|key| block.positions(&(keys[0]..*key)).end <= block.len()));
            let (mut found, mut again) = (Vec::new(), Vec::new());
            block.copy(0..block.len(), &mut found);
            assert_eq!(found.len(), block.len());
            let (count, bytes) = packed(&found);
            KeyBlock::read(&bytes).unwrap().copy(0..count, &mut again);
            assert!(count > 0 && again == found[..count]);
        }
    }
}
