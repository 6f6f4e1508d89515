//! A point-in-time view of a [`LiveSet`](crate::LiveSet).

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use zeolite_proto::Timestamp;
use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_reconcile::{Bound, Edge, Set, SetItem, Sum};

use super::hidden::HiddenEvents;
use crate::Inner;
use crate::accumulators::{Bucket, ItemKey, Tally, Visibility};
use crate::error::ReadError;
use crate::limits::BUCKET_ITEMS_DEFAULT;
use crate::snapshot::Snapshot;
use crate::tables::keys::TimeIndexEntry;

/// Size of the bucket cache. It holds a whole enumerated range, so that adjacent ranges can reuse
/// its first and last bucket. At 256 items of 40 + 32 bytes per bucket, that is 74 kB.
const BUCKET_CACHE_SIZE: usize = 4;

/// A point-in-time view of a [`LiveSet`](crate::LiveSet). Fingerprints come from per-bucket
/// accumulators. A bucket's items are only read, and cached, when a bound falls inside it.
pub struct LiveView<'s> {
    snapshot: Snapshot<'s>,
    part: Visibility,
    hidden: HiddenEvents,
    /// Prefix sums: the tally of the visible events before each chunk.
    chunks_below: Vec<Tally>,
    /// Prefix sums for the buckets of each chunk, computed lazily.
    buckets_below: Vec<OnceCell<Box<[Tally]>>>,
    /// The tally of visible events before the filter's `since`.
    start: Tally,
    /// The tally of visible events up to the filter's `until`.
    end: Tally,
    /// Recently loaded buckets, most recent first.
    read: RefCell<[Option<Rc<LoadedBucket>>; BUCKET_CACHE_SIZE]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct BucketIndex {
    chunk: usize,
    bucket: usize,
}

impl<'s> LiveView<'s> {
    pub(super) fn take(
        inner: &'s Inner,
        (since, until): (Timestamp, Timestamp),
        part: Visibility,
        now: Timestamp,
    ) -> Result<Self, ReadError> {
        let snapshot = Snapshot::take(inner)?;
        let hidden = HiddenEvents::gather(&snapshot, now, part)?.ok_or(ReadError::Unsettled)?;
        let mut view = Self {
            snapshot,
            part,
            hidden,
            chunks_below: Vec::new(),
            buckets_below: Vec::new(),
            start: Tally::default(),
            end: Tally::default(),
            read: RefCell::default(),
        };
        let total = view.sum_chunks();
        view.end = total;
        view.start = view.below(&Bound::at_time(since.0))?;
        if until.0 < CREATED_AT_MAX {
            view.end = view.below(&Bound::at_time(until.0 + 1))?;
        }
        if view.end.count < view.start.count {
            view.end = view.start;
        }
        Ok(view)
    }

    /// The number of events excluded because they await removal. Each new view reads all of them.
    pub fn hidden_events(&self) -> usize {
        self.hidden.total().count as usize
    }

    /// Fills `chunks_below`. Returns the tally of everything visible.
    fn sum_chunks(&mut self) -> Tally {
        let mut below = Tally::default();
        let chunks = self.snapshot.memtable.sums.chunks();
        self.chunks_below.reserve_exact(chunks.len());
        self.buckets_below.resize_with(chunks.len(), OnceCell::new);
        for chunk in chunks {
            self.chunks_below.push(below.minus(self.hidden.below(chunk.edge())));
            below = below.plus(chunk.tallies.of(self.part));
        }
        below.minus(self.hidden.total())
    }

    /// The count and id sum of all visible events that sort before `bound`.
    fn below(&self, bound: &Bound) -> Result<Tally, ReadError> {
        if bound.timestamp > CREATED_AT_MAX {
            return Ok(self.end);
        }
        let key = ItemKey::of_bound(bound);
        let at = self.index_of(&key);
        if self.bucket(at).edge == key {
            return Ok(self.tally_below_bucket(at));
        }
        Ok(self.read_bucket(at)?.below(bound))
    }

    /// The bucket that a key belongs to.
    fn index_of(&self, key: &ItemKey) -> BucketIndex {
        let chunks = self.snapshot.memtable.sums.chunks();
        let chunk = chunks.partition_point(|chunk| chunk.edge() <= key) - 1;
        let bucket = chunks[chunk].buckets.partition_point(|bucket| bucket.edge <= *key) - 1;
        BucketIndex { chunk, bucket }
    }

    fn bucket(&self, at: BucketIndex) -> &Bucket {
        &self.snapshot.memtable.sums.chunks()[at.chunk].buckets[at.bucket]
    }

    /// Finds the bucket that contains the `index`th visible item.
    fn index_at(&self, index: u64) -> BucketIndex {
        let last_not_above = |below: &[Tally]| below.partition_point(|it| it.count <= index) - 1;
        let chunk = last_not_above(&self.chunks_below);
        BucketIndex { chunk, bucket: last_not_above(self.buckets_below(chunk)) }
    }

    /// The tally of visible events below a bucket.
    fn tally_below_bucket(&self, BucketIndex { chunk, bucket }: BucketIndex) -> Tally {
        self.buckets_below(chunk)[bucket]
    }

    fn buckets_below(&self, chunk: usize) -> &[Tally] {
        self.buckets_below[chunk].get_or_init(|| {
            let buckets = &self.snapshot.memtable.sums.chunks()[chunk].buckets;
            let mut all = self.chunks_below[chunk].plus(self.hidden.below(&buckets[0].edge));
            let below = buckets.iter().map(|bucket| {
                let below = all.minus(self.hidden.below(&bucket.edge));
                all = all.plus(bucket.tallies.of(self.part));
                below
            });
            below.collect()
        })
    }

    /// The bucket boundary nearest to the `index`th visible item.
    fn edge_of_bucket(&self, index: u64) -> Edge {
        let at = self.index_at(index);
        let below = self.tally_below_bucket(at);
        let (nearest, below) =
            match self.next_bucket(at).map(|next| (next, self.tally_below_bucket(next))) {
                Some((next, above)) if above.count - index < index - below.count => (next, above),
                _ => (at, below),
            };
        self.edge(Bound::at_item(&self.bucket(nearest).edge.item()), below)
    }

    fn next_bucket(&self, BucketIndex { chunk, bucket }: BucketIndex) -> Option<BucketIndex> {
        let chunks = self.snapshot.memtable.sums.chunks();
        if bucket + 1 < chunks[chunk].buckets.len() {
            return Some(BucketIndex { chunk, bucket: bucket + 1 });
        }
        (chunk + 1 < chunks.len()).then_some(BucketIndex { chunk: chunk + 1, bucket: 0 })
    }

    /// Loads the bucket that contains the `index`th visible item.
    fn read_at(&self, index: u64) -> Result<Rc<LoadedBucket>, ReadError> {
        self.read_bucket(self.index_at(index))
    }

    fn read_bucket(&self, at: BucketIndex) -> Result<Rc<LoadedBucket>, ReadError> {
        if let Some(read) = self.read.borrow().iter().flatten().find(|read| read.at == at) {
            return Ok(Rc::clone(read));
        }
        let end = self.next_bucket(at).map(|next| &self.bucket(next).edge);
        let items = self.visible_items(self.bucket(at), end)?;
        let items = items.ok_or(ReadError::DamagedEntry("sums"))?;
        let (below, sums) = (self.tally_below_bucket(at), OnceCell::new());
        let read = Rc::new(LoadedBucket { at, below, items, sums });
        let mut kept = self.read.borrow_mut();
        kept.rotate_right(1);
        kept[0] = Some(Rc::clone(&read));
        Ok(read)
    }

    /// Reads a bucket's visible items. `None` if their number contradicts the bucket's counts.
    fn visible_items(
        &self,
        bucket: &Bucket,
        end: Option<&ItemKey>,
    ) -> Result<Option<Vec<SetItem>>, ReadError> {
        let mut entries = Vec::new();
        let count = bucket.tallies.all.count;
        if !self.snapshot.live_entries(&bucket.edge, end, count, &mut entries)? {
            return Ok(None);
        }
        if self.part == Visibility::Public && bucket.tallies.private.count > 0 {
            let private = self.snapshot.private_seqs(&bucket.edge, end)?;
            entries.retain(|entry| !private.contains(&entry.seq()));
        }
        if entries.len() as u64 != bucket.tallies.of(self.part).count {
            return Ok(None);
        }
        let item = |entry: &TimeIndexEntry| SetItem { timestamp: entry.time().0, id: entry.id().0 };
        let mut items: Vec<_> = entries.iter().map(item).collect();
        items.retain(|item| !self.hidden.contains(item));
        Ok(Some(items))
    }

    /// Builds an [`Edge`] whose index and sum are relative to the start of the time window.
    fn edge(&self, bound: Bound, below: Tally) -> Edge {
        let below = below.minus(self.start);
        Edge { bound, index: below.count as usize, sum: below.sum }
    }
}

impl Set for LiveView<'_> {
    type Error = ReadError;

    /// Four buckets, since seeking to a bound inside a bucket costs as much as enumerating it.
    const WALK_ITEMS_MAX: usize = 4 * BUCKET_ITEMS_DEFAULT;

    fn len(&self) -> usize {
        (self.end.count - self.start.count) as usize
    }

    fn seek(&self, _: &Edge, bound: &Bound) -> Result<Edge, ReadError> {
        let below = self.below(bound)?;
        let in_window = match below.count {
            count if count < self.start.count => self.start,
            count if count > self.end.count => self.end,
            _ => below,
        };
        Ok(self.edge(*bound, in_window))
    }

    fn edge_at(&self, at: usize) -> Result<Edge, ReadError> {
        let index = self.start.count + at as u64;
        let item_at = |index: u64| -> Result<SetItem, ReadError> {
            Ok(self.read_at(index)?.items_from(index)[0])
        };
        let bound = Bound::between(&item_at(index - 1)?, &item_at(index)?);
        Ok(self.edge(bound, self.below(&bound)?))
    }

    /// Prefers bucket boundaries, which need no reads. They would leak information about private
    /// events, so restricted viewers get exact edges instead, at 15 us each.
    fn edge_near(&self, at: usize, slack: usize) -> Result<Edge, ReadError> {
        if self.part == Visibility::Public {
            return self.edge_at(at);
        }
        let edge = self.edge_of_bucket(self.start.count + at as u64);
        match edge.index.abs_diff(at) <= slack {
            true => Ok(edge),
            false => self.edge_at(at),
        }
    }

    fn for_each(
        &self,
        from: &Edge,
        count: usize,
        visit: &mut dyn FnMut(&SetItem),
    ) -> Result<(), ReadError> {
        let mut index = self.start.count + from.index as u64;
        let end = index + count as u64;
        while index < end {
            let read = self.read_at(index)?;
            let items = read.items_from(index);
            let items = &items[..items.len().min((end - index) as usize)];
            items.iter().for_each(&mut *visit);
            index += items.len() as u64;
        }
        Ok(())
    }
}

/// A bucket with its visible items.
struct LoadedBucket {
    at: BucketIndex,
    /// The tally of all visible events before this bucket.
    below: Tally,
    /// Sorted by timestamp and id.
    items: Vec<SetItem>,
    /// Prefix sums of the items' ids, computed lazily because most buckets are only enumerated.
    sums: OnceCell<Vec<Sum>>,
}

impl LoadedBucket {
    /// This bucket's items, starting at the store-wide position `index`.
    fn items_from(&self, index: u64) -> &[SetItem] {
        &self.items[(index - self.below.count) as usize..]
    }

    /// The tally of visible events below a bound in this bucket.
    fn below(&self, bound: &Bound) -> Tally {
        let count = self.items.partition_point(|item| bound.is_above(item));
        let sums = self.sums.get_or_init(|| running_sums(self.items.iter().map(|item| item.id)));
        self.below.plus(Tally { count: count as u64, sum: sums[count] })
    }
}

/// The prefix sums of `ids`, from zero up to and including the total.
fn running_sums(ids: impl Iterator<Item = [u8; 32]>) -> Vec<Sum> {
    let mut sums = Vec::with_capacity(ids.size_hint().0 + 1);
    let mut sum = Sum::ZERO;
    sums.push(sum);
    for id in ids {
        sum = sum.with(&id);
        sums.push(sum);
    }
    sums
}
