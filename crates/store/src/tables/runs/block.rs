//! Blocks: sorted entries of a run, on one page.
//!
//! Timeline entries are mostly an id, so they stand side by side as they are. Index keys are packed to
//! half their size: neighbours share their prefix, and their times and seqs lie close together.
//!
//! ```text
//! header  0 | prefix bits | time bits | seq bits | keys 2 | groups 2 | first prefix 8 | least time 8 | least seq 8
//! groups  for each prefix: prefix - first prefix | position of its first key, 10 bits
//! keys    for each key: time - least time | four bytes of the id, 32 bits | seq - least seq
//! ```
//!
//! All numbers are little-endian, and fields follow each other bit by bit. Those of one block have the same
//! widths, so a search reads only the fields that it compares.

use std::hint::select_unpredictable;
use std::ops::Range;

use zeolite_proto::Seq;
use zerocopy::little_endian::{U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::limits::PAGE_BYTES;
use crate::tables::keys::{IndexKey, KeyFields, count_below};

/// What fits on a page of LMDB beside its header.
pub(crate) const BLOCK_BYTES: usize = PAGE_BYTES - 16;

const ID_BITS: usize = 32;
/// Each key takes [`ID_BITS`], so a block has fewer than 1,024.
const POSITION_BITS: usize = 10;
/// A field is read as the word that begins at its first byte.
const PADDING_BYTES: usize = size_of::<u64>();
const FIELD_BITS_MAX: usize = 8 * (BLOCK_BYTES - size_of::<Header>() - PADDING_BYTES);

/// Sorted entries. Those of a run in memory are a block of any length.
pub(crate) trait Block<'t, T: 't>: Copy + From<&'t [T]> {
    /// `None` if the bytes are no block. One with damaged fields gives wrong entries, and does not panic.
    fn read(bytes: &'t [u8]) -> Option<Self>;

    /// Appends a block of the first entries, as many as fit. Returns their number.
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
    /// In memory, and as formats before the seventh wrote them.
    Plain(&'t [IndexKey]),
    Packed(Packed<'t>),
}

impl KeyBlock<'_> {
    /// Passes on the seqs at these positions, several times as fast as whole keys.
    pub(super) fn for_each_seq(&self, positions: Range<usize>, visit: impl FnMut(Seq)) {
        match self {
            Self::Plain(keys) => keys[positions].iter().map(IndexKey::seq).for_each(visit),
            Self::Packed(packed) => {
                let [_, _, seqs] = packed.key_columns();
                positions.map(move |position| Seq(seqs.get(position))).for_each(visit);
            }
        }
    }
}

impl<'t> From<&'t [IndexKey]> for KeyBlock<'t> {
    fn from(keys: &'t [IndexKey]) -> Self {
        Self::Plain(keys)
    }
}

impl<'t> Block<'t, IndexKey> for KeyBlock<'t> {
    fn read(bytes: &'t [u8]) -> Option<Self> {
        match bytes.first()? {
            0 => Packed::read(bytes).map(Self::Packed),
            _family => Block::read(bytes).map(Self::Plain),
        }
    }

    fn write(keys: &[IndexKey], out: &mut Vec<u8>) -> usize {
        let header = Header::for_first_of(keys);
        header.pack(&keys[..header.keys()], out);
        header.keys()
    }

    fn len(&self) -> usize {
        match self {
            Self::Plain(keys) => keys.len(),
            Self::Packed(packed) => packed.header.keys(),
        }
    }

    fn first(&self) -> IndexKey {
        match self {
            Self::Plain(keys) => keys[0],
            Self::Packed(packed) => packed.keys(packed.header.first_prefix.get())(0).into(),
        }
    }

    fn positions(&self, range: &Range<IndexKey>) -> Range<usize> {
        match self {
            Self::Plain(keys) => keys.positions(range),
            Self::Packed(packed) => packed.positions(range.start.fields(), range.end.fields()),
        }
    }

    fn copy(&self, positions: Range<usize>, out: &mut Vec<IndexKey>) {
        match self {
            Self::Plain(keys) => keys.copy(positions, out),
            Self::Packed(packed) => packed.copy(positions, out),
        }
    }
}

#[derive(Clone, Copy, Default, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    /// No key begins with this.
    zero: u8,
    prefix_bits: u8,
    time_bits: u8,
    seq_bits: u8,
    keys: U16,
    groups: U16,
    first_prefix: U64,
    least_time: U64,
    least_seq: U64,
}

impl Header {
    /// For as many of the first keys as fit into a block.
    fn for_first_of(keys: &[IndexKey]) -> Self {
        let first = keys[0].fields();
        let (mut least, mut most, mut groups) = (first, first, 1);
        let mut fitting = Self::default();
        for (key, count) in keys.iter().map(IndexKey::fields).zip(1..) {
            // Only a damaged run is out of order.
            if key.prefix < most.prefix {
                break;
            }
            groups += u16::from(key.prefix != most.prefix);
            most.prefix = key.prefix;
            (least.time, most.time) = (least.time.min(key.time), most.time.max(key.time));
            (least.seq, most.seq) = (least.seq.min(key.seq), most.seq.max(key.seq));
            let header = Self {
                zero: 0,
                prefix_bits: bits_for(most.prefix - least.prefix),
                time_bits: bits_for(most.time - least.time),
                seq_bits: bits_for(most.seq - least.seq),
                keys: U16::new(count),
                groups: groups.into(),
                first_prefix: first.prefix.into(),
                least_time: least.time.into(),
                least_seq: least.seq.into(),
            };
            if header.field_bits() > FIELD_BITS_MAX {
                break;
            }
            fitting = header;
        }
        fitting
    }

    fn pack(&self, keys: &[IndexKey], out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
        let start = out.len();
        out.resize(start + self.field_bytes(), 0);
        let mut writer = BitWriter { rest: &mut out[start..], word: 0, bits: 0 };
        let mut position = 0;
        for group in keys.chunk_by(|a, b| a.prefix() == b.prefix()) {
            let prefix = group[0].fields().prefix - self.first_prefix.get();
            writer.push(prefix, self.prefix_bits.into());
            writer.push(position, POSITION_BITS);
            position += group.len() as u64;
        }
        for key in keys.iter().map(IndexKey::fields) {
            writer.push(key.time - self.least_time.get(), self.time_bits.into());
            writer.push(key.id, ID_BITS);
            writer.push(key.seq - self.least_seq.get(), self.seq_bits.into());
        }
    }

    fn keys(&self) -> usize {
        self.keys.get().into()
    }

    fn groups(&self) -> usize {
        self.groups.get().into()
    }

    fn key_bits(&self) -> usize {
        usize::from(self.time_bits) + ID_BITS + usize::from(self.seq_bits)
    }

    fn group_bits(&self) -> usize {
        usize::from(self.prefix_bits) + POSITION_BITS
    }

    fn field_bits(&self) -> usize {
        self.groups() * self.group_bits() + self.keys() * self.key_bits()
    }

    fn field_bytes(&self) -> usize {
        self.field_bits().div_ceil(8) + PADDING_BYTES
    }
}

fn bits_for(value: u64) -> u8 {
    (u64::BITS - value.leading_zeros()) as u8
}

struct BitWriter<'a> {
    /// From the byte that is not full yet.
    rest: &'a mut [u8],
    /// The bits of that byte, and their number.
    word: u64,
    bits: usize,
}

impl BitWriter<'_> {
    #[inline]
    fn push(&mut self, value: u64, bits: usize) {
        let (word, bits) = (self.word | value << self.bits, self.bits + bits);
        *self.rest.first_chunk_mut().expect("the block is padded") = word.to_le_bytes();
        self.rest = &mut std::mem::take(&mut self.rest)[bits / 8..];
        (self.word, self.bits) = (word >> (bits / 8 * 8), bits % 8);
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Packed<'t> {
    header: &'t Header,
    bytes: &'t [u8],
}

impl<'t> Packed<'t> {
    fn read(bytes: &'t [u8]) -> Option<Self> {
        let (header, bytes) = Header::ref_from_prefix(bytes).ok()?;
        let is_sound = bytes.len() == header.field_bytes()
            && (1..=header.keys()).contains(&header.groups())
            && header.prefix_bits.max(header.time_bits).max(header.seq_bits) <= 48;
        is_sound.then_some(Self { header, bytes })
    }

    /// Prefixes, and the positions at which their keys begin.
    #[inline]
    fn group_columns(&self) -> [Column<'t>; 2] {
        let Header { prefix_bits, first_prefix, .. } = self.header;
        let fields = [((*prefix_bits).into(), first_prefix.get()), (POSITION_BITS, 0)];
        self.columns(0, self.header.group_bits(), fields)
    }

    /// Times, parts of ids, and seqs.
    #[inline]
    fn key_columns(&self) -> [Column<'t>; 3] {
        let header = self.header;
        let times = (header.time_bits.into(), header.least_time.get());
        let seqs = (header.seq_bits.into(), header.least_seq.get());
        let start = header.groups() * header.group_bits();
        self.columns(start, header.key_bits(), [times, (ID_BITS, 0), seqs])
    }

    /// For fields with these bits and bases, which follow each other.
    #[inline]
    fn columns<const N: usize>(
        &self,
        mut next: usize,
        step: usize,
        fields: [(usize, u64); N],
    ) -> [Column<'t>; N] {
        fields.map(|(bits, base)| {
            next += bits;
            Column { bytes: self.bytes, start: next - bits, step, mask: (1 << bits) - 1, base }
        })
    }

    /// Reads keys of this prefix by their positions.
    #[inline]
    fn keys(&self, prefix: u64) -> impl Fn(usize) -> KeyFields {
        let [times, ids, seqs] = self.key_columns();
        move |at| KeyFields { prefix, time: times.get(at), id: ids.get(at), seq: seqs.get(at) }
    }

    /// The position of a group's first key; after the last group, the number of keys.
    #[inline]
    fn start(&self, group: usize) -> usize {
        let ([_, starts], keys) = (self.group_columns(), self.header.keys());
        if group < self.header.groups() { keys.min(starts.get(group) as usize) } else { keys }
    }

    /// The positions of the keys with this prefix. If there are none, where they would be.
    fn group(&self, prefix: u64) -> Range<usize> {
        let ([prefixes, _], groups) = (self.group_columns(), self.header.groups());
        let group = search(0..groups, |group| prefixes.get(group) < prefix);
        let is_found = group < groups && prefixes.get(group) == prefix;
        self.start(group)..self.start(group + usize::from(is_found))
    }

    /// The position of the first key in a group that is not below a bound with its prefix.
    fn count_below(&self, group: Range<usize>, bound: KeyFields) -> usize {
        let (key, [times, ..]) = (self.keys(bound.prefix), self.key_columns());
        let is_below = |at| match times.get(at) {
            time if time == bound.time => key(at) < bound,
            time => time < bound.time,
        };
        // Most bounds lie before or after all events of a group.
        match group.clone().next_back() {
            Some(last) if is_below(last) => group.end,
            Some(last) if bound.time >= times.base => search(group.start..last, is_below),
            _ => group.start,
        }
    }

    fn positions(&self, start: KeyFields, end: KeyFields) -> Range<usize> {
        let last = self.group(end.prefix);
        let first =
            if start.prefix == end.prefix { last.clone() } else { self.group(start.prefix) };
        self.count_below(first, start)..self.count_below(last, end)
    }

    fn copy(&self, positions: Range<usize>, out: &mut Vec<IndexKey>) {
        out.reserve(positions.len());
        let (Range { mut start, end }, [prefixes, _]) = (positions, self.group_columns());
        let mut next = search(1..self.header.groups(), |group| self.start(group) <= start);
        while start < end {
            let (key, group_end) =
                (self.keys(prefixes.get(next - 1)), self.start(next).clamp(start, end));
            out.extend((start..group_end).map(move |at| IndexKey::from(key(at))));
            (start, next) = (group_end, next + 1);
        }
    }
}

/// One field of all keys, or of all groups.
#[derive(Clone, Copy)]
struct Column<'t> {
    bytes: &'t [u8],
    /// In bits: where the first value is, and the distance to the next.
    start: usize,
    step: usize,
    mask: u64,
    base: u64,
}

impl Column<'_> {
    #[inline(always)]
    fn get(&self, position: usize) -> u64 {
        let at = self.start + position * self.step;
        let word = self.bytes[at / 8..at / 8 + 8].try_into().expect("8 bytes");
        self.base.wrapping_add(u64::from_le_bytes(word) >> (at % 8) & self.mask)
    }
}

/// The first position that is not below what is looked for.
#[inline]
fn search(positions: Range<usize>, is_below: impl Fn(usize) -> bool) -> usize {
    let (mut start, mut length) = (positions.start, positions.len());
    while length > 1 {
        let half = length / 2;
        start = select_unpredictable(is_below(start + half), start + half, start);
        length -= half;
    }
    start + usize::from(length == 1 && is_below(start))
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// Sorted keys whose prefixes, times and seqs have so many random bits.
    fn keys(rng: &mut ChaCha8Rng, count: usize, bits: [u32; 3]) -> Vec<IndexKey> {
        let bases = [48, 40, 40].map(|bits| rng.random::<u64>() >> (64 - bits));
        let key = |_| {
            let [prefix, time, seq] =
                [0, 1, 2].map(|at| bases[at] ^ rng.random_range(0..1 << bits[at]));
            KeyFields { prefix, time, id: rng.random::<u32>().into(), seq }.into()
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
    fn packed_blocks_of_all_widths_answer_as_their_keys() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        for _ in 0..500 {
            let bits = [48, 40, 40].map(|max| [0, 3, rng.random_range(0..max), max]);
            let bits = bits.map(|choices| choices[rng.random_range(0..4)]);
            let count = [1, 2, 30, 1_100][rng.random_range(0..4)];
            let all = keys(rng, count, bits);
            let (count, bytes) = packed(&all);
            assert!(bytes.len() <= BLOCK_BYTES && count >= all.len().min(190));
            let (block, keys) = (KeyBlock::read(&bytes).unwrap(), &all[..count]);
            assert_eq!((block.len(), block.first()), (count, keys[0]));
            for _ in 0..30 {
                let near = rng.random_range(0..count);
                let mut bounds = [near, [near, count - 1][rng.random_range(0..2)]].map(|at| {
                    let mut bound = keys[at];
                    bound.0[rng.random_range(0..20)] ^= [0, 1, 0x80][rng.random_range(0..3)];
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
    fn keys_of_a_month_and_a_million_events_take_less_than_ten_bytes() {
        let (count, bytes) = packed(&keys(&mut ChaCha8Rng::seed_from_u64(1), 1_000, [6, 22, 20]));
        assert!(bytes.len() < 10 * count, "{count} keys in {} bytes", bytes.len());
    }

    /// A merge packs what it reads from a damaged block.
    #[test]
    fn damaged_blocks_are_read_and_packed_again_without_a_panic() {
        let rng = &mut ChaCha8Rng::seed_from_u64(1);
        let keys = keys(rng, 60, [4, 22, 20]);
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
