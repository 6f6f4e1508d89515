//! A run: the sorted index keys and timeline entries of some consecutive events.

use std::ops::Range;

use rustc_hash::FxHashSet;
use zeolite_proto::{EventId, EventRef, Kind, Seq, Timestamp};

use crate::sums::change::Change;
use crate::sums::{ItemKey, SumItem};
use crate::tables::id_filter::{self, position};
use crate::tables::keys::{
    Family, INDEX_KEY_BYTES, IndexKey, KeyMaker, Prefix, TIMELINE_ENTRY_BYTES, TimelineEntry,
    count_below, id_head,
};
use crate::tables::runs::RunEntry;

/// An entry of which each run in memory has a sorted list.
pub(crate) trait InRun: RunEntry {
    fn in_run(run: &Run) -> &[Self];

    /// No event that has an entry in the range is older.
    fn oldest(range: &Range<Self>) -> Timestamp;

    /// The list, or an empty one if the run surely has nothing in the range.
    fn in_range<'r>(run: &'r Run, _: &Range<Self>) -> &'r [Self] {
        Self::in_run(run)
    }
}

impl InRun for IndexKey {
    fn in_run(run: &Run) -> &[Self] {
        &run.index
    }

    fn oldest(range: &Range<Self>) -> Timestamp {
        let is_by_time = !matches!(Family::of(&range.start), Some(Family::Id | Family::Expires));
        match is_by_time && range.start.prefix() == range.end.prefix() {
            true => range.start.time(),
            false => Timestamp(0),
        }
    }

    fn in_range<'r>(run: &'r Run, range: &Range<Self>) -> &'r [Self] {
        let prefix = range.start.prefix();
        let is_filtered =
            prefix == range.end.prefix() && Family::of(&range.start) != Some(Family::Id);
        let filter = run.prefix_filter.as_ref().filter(|_| is_filtered);
        let may_be_there = filter.is_none_or(|filter| filter.may_contain(prefix_hash(prefix)));
        if may_be_there { &run.index } else { &[] }
    }
}

impl InRun for TimelineEntry {
    fn in_run(run: &Run) -> &[Self] {
        &run.timeline
    }

    fn oldest(range: &Range<Self>) -> Timestamp {
        range.start.time()
    }
}

pub(crate) struct Run {
    /// The highest seq this run accounts for.
    pub(crate) last_seq: Seq,
    /// Events that have keys here.
    pub(crate) events: usize,
    pub(crate) index: Vec<IndexKey>,
    pub(crate) timeline: Vec<TimelineEntry>,
    /// How many of the index keys are of the id family, which come first.
    ids: usize,
    id_filter: Filter,
    /// Of the prefixes of all other keys: most authors have nothing in most runs, and a search in a large
    /// run costs ten times as much as a look at this. A small run has none, since it is searched quickly.
    prefix_filter: Option<Filter>,
}

impl Run {
    pub(crate) fn new<'a>(
        keys: &KeyMaker,
        events: impl Iterator<Item = (Seq, EventRef<'a>)>,
        last_seq: Seq,
    ) -> Self {
        let (mut index, mut timeline) = (Vec::new(), Vec::new());
        for (seq, event) in events {
            keys.push_index_keys(event, seq, &mut index);
            timeline.push(TimelineEntry::new(event.created_at(), &event.id(), seq));
        }
        timeline.sort_unstable();
        Self::from_sorted(sorted(index), timeline, last_seq)
    }

    pub(crate) fn from_sorted(
        index: Vec<IndexKey>,
        timeline: Vec<TimelineEntry>,
        last_seq: Seq,
    ) -> Self {
        let ids = index.partition_point(|key| Family::of(key) == Some(Family::Id));
        let id_filter =
            Filter::new(id_filter::bits(ids as u64), index[..ids].iter().map(IndexKey::id_head));
        let others = &index[ids..];
        let prefix_filter = (others.len() >= FILTERED_KEYS_MIN).then(|| {
            let hashes = others.iter().map(|key| prefix_hash(key.prefix()));
            Filter::new(others.len() as u64 * BITS_PER_KEY, hashes)
        });
        Self { last_seq, events: timeline.len(), index, timeline, ids, id_filter, prefix_filter }
    }

    /// The index keys of this id; usually none.
    pub(crate) fn keys_of_id(&self, id: &EventId) -> &[IndexKey] {
        if !self.id_filter.may_contain(id_head(id)) {
            return &[];
        }
        let (lowest, highest) = IndexKey::range_of_id(id);
        let ids = &self.index[..self.ids];
        let from = &ids[count_below(ids, &lowest)..];
        &from[..from.iter().take_while(|key| **key <= highest).count()]
    }

    /// Appends an addition for each event that is not dead, in the order of the timeline.
    pub(crate) fn push_additions(
        &self,
        keys: &KeyMaker,
        private_kinds: &[Kind],
        is_dead: impl Fn(Seq) -> bool,
        out: &mut Vec<Change>,
    ) {
        let private = self.seqs_of_kinds(keys, private_kinds);
        for entry in self.timeline.iter().filter(|entry| !is_dead(entry.seq())) {
            let is_private = !private.is_empty() && private.contains(&entry.seq());
            out.push(Change::addition(SumItem { key: ItemKey::of_entry(entry), is_private }));
        }
    }

    fn seqs_of_kinds(&self, keys: &KeyMaker, kinds: &[Kind]) -> FxHashSet<Seq> {
        let mut seqs = FxHashSet::default();
        for kind in kinds {
            let prefix = keys.kind(*kind);
            let (least, below) = (prefix.bottom(Timestamp(0)), prefix.above(Timestamp(u64::MAX)));
            let of_kind = &self.index[self.index.partition_point(|key| *key < least)..];
            seqs.extend(of_kind.iter().take_while(|key| **key < below).map(IndexKey::seq));
        }
        seqs
    }

    /// The time of its newest event.
    pub(crate) fn newest(&self) -> Timestamp {
        self.timeline.last().map_or(Timestamp(0), TimelineEntry::time)
    }

    /// Index keys and timeline entries.
    pub(crate) fn keys(&self) -> usize {
        self.index.len() + self.timeline.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.index.len() * INDEX_KEY_BYTES + self.timeline.len() * TIMELINE_ENTRY_BYTES
    }

    /// `newer` must follow `older`.
    pub(crate) fn merge(older: &Self, newer: &Self) -> Self {
        let index = merge_sorted(&older.index, &newer.index);
        let timeline = merge_sorted(&older.timeline, &newer.timeline);
        Self::from_sorted(index, timeline, newer.last_seq)
    }

    /// The part of this run that is about events up to `last`.
    pub(crate) fn up_to(&self, last: Seq) -> Self {
        let index = self.index.iter().filter(|key| key.seq() <= last).copied().collect();
        let timeline = self.timeline.iter().filter(|entry| entry.seq() <= last).copied().collect();
        Self::from_sorted(index, timeline, last)
    }
}

/// Sorts keys and drops repeated ones. Words of a key's prefix and its position are sorted several
/// times as fast as keys, and the keys of one prefix mostly arrive in order.
fn sorted(keys: Vec<IndexKey>) -> Vec<IndexKey> {
    // The family takes only three bits of its byte.
    const UNUSED_BITS: u32 = 5;
    let position_mask =
        (keys.len().next_power_of_two() as u64 - 1) | u64::MAX >> (48 - UNUSED_BITS);
    let head = |key: &IndexKey| {
        let first = u64::from_be_bytes(*key.0.first_chunk().expect("a key has 20 bytes"));
        first << UNUSED_BITS & !position_mask
    };
    let mut words: Vec<u64> = keys.iter().zip(0..).map(|(key, at)| head(key) | at).collect();
    words.sort_unstable();
    let mut keys: Vec<_> = words.iter().map(|word| keys[(word & position_mask) as usize]).collect();
    keys.chunk_by_mut(|a, b| head(a) == head(b)).for_each(<[_]>::sort_unstable);
    keys.dedup();
    keys
}

fn merge_sorted<T: Copy + Ord>(mut a: &[T], mut b: &[T]) -> Vec<T> {
    let mut merged = Vec::with_capacity(a.len() + b.len());
    while let ([first_a, rest_a @ ..], [first_b, rest_b @ ..]) = (a, b) {
        if first_a < first_b {
            merged.push(*first_a);
            a = rest_a;
        } else {
            merged.push(*first_b);
            b = rest_b;
        }
    }
    merged.extend_from_slice(a);
    merged.extend_from_slice(b);
    merged
}

/// Bits for each key that is not of an id. Prefixes are fewer, so about one look in 16 wrongly says "perhaps".
const BITS_PER_KEY: u64 = 8;

/// Keys from which on a run has a filter of prefixes: fewer fit into the processor's cache.
const FILTERED_KEYS_MIN: usize = 8_192;

/// A Bloom filter like [those on disk](id_filter). Ids that were made to collide make look-ups slower,
/// not wrong.
struct Filter {
    bits: u64,
    words: Vec<u64>,
}

impl Filter {
    fn new(bits: u64, hashes: impl Iterator<Item = [u8; 8]>) -> Self {
        let mut words = vec![0; bits.div_ceil(64) as usize];
        for (word, mask) in hashes.map(|hash| position(hash, bits)) {
            words[word as usize] |= mask;
        }
        Self { bits, words }
    }

    fn may_contain(&self, hash: [u8; 8]) -> bool {
        let (word, mask) = position(hash, self.bits);
        self.words[word as usize] & mask == mask
    }
}

/// Nearly all prefixes are hashes already; this spreads kinds and families as well.
fn prefix_hash(prefix: Prefix) -> [u8; 8] {
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    let [a, b, c, d, e, f] = prefix.0;
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0]).wrapping_mul(SPREAD).to_be_bytes()
}
