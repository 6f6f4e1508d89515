//! A snapshot pairs a memtable with a read transaction opened while that memtable was current.
//!
//! The transaction sees everything flushed from earlier memtables, and the memtable knows every
//! commit that the transaction sees. So if a replaced event is gone, its replacement is in the same
//! snapshot. Entries that appear in both are deduplicated.

mod accumulator_buckets;
pub(crate) mod batch_reads;
mod committed;
pub(crate) mod index_reads;
mod preload;
mod removed;
pub(crate) mod time_index;
pub(crate) mod tombstones;

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use zeolite_proto::{Address, EventId, EventRef, Seq, Timestamp};

pub(crate) use self::removed::RemovedEvents;
use crate::Inner;
use crate::deletion::{Version, is_vanished};
use crate::error::{Damage, OpenError, ReadError};
use crate::limits::READ_BATCH_EVENTS;
use crate::memtable::run::MemtableEntry;
use crate::memtable::{Memtable, MemtableLookup};
use crate::op_counters::Step;
use crate::tables::id_filter::IdFilter;
use crate::tables::keys::{IndexKey, Span, id_prefix};
use crate::tables::log::Stored;
use crate::tables::meta::Meta;
use crate::tables::removed::Removed;
use crate::tables::runs::{DiskRun, DiskRuns, RunMerger, Seek, SegmentCursor};
use crate::tables::tombstone_pins::{RequestPrefix, padded_id};
use crate::tables::tree::TreeTxn;

/// A consistent view of the store. Drop it promptly, because it stops LMDB from reusing pages.
pub struct Snapshot<'s> {
    pub(crate) inner: &'s Inner,
    pub(crate) memtable: Arc<Memtable>,
    pub(crate) txn: TreeTxn<'s>,
    pub(crate) runs: DiskRuns,
    ceiling: Seq,
    /// A scratch buffer that index reads reuse to avoid allocations.
    pub(crate) key_buffer: Cell<Vec<IndexKey>>,
}

impl<'s> Snapshot<'s> {
    pub(crate) fn take(inner: &'s Inner) -> Result<Self, ReadError> {
        let mut snapshot = Self::pair(inner)?;
        // Once another process has folded the journal's events, it may also remove them.
        if inner.is_read_only
            && !snapshot.memtable.journaled.is_empty()
            && snapshot.journaled()?.is_none()
        {
            Arc::make_mut(&mut snapshot.memtable).journaled = Arc::default();
        }
        Ok(snapshot)
    }

    fn pair(inner: &'s Inner) -> Result<Self, ReadError> {
        loop {
            let memtable = inner.memtable.load();
            let txn = inner.read_txn()?;
            // Batches are published before they are committed, so an unchanged memtable covers the
            // transaction. Retries are rare, as opening one takes about a microsecond.
            if Arc::ptr_eq(&memtable, &inner.memtable.load()) {
                let (runs, ceiling) = (DiskRuns::read(&inner.tables, &txn)?, memtable.last_seq);
                return Ok(Self {
                    inner,
                    memtable,
                    txn,
                    runs,
                    ceiling,
                    key_buffer: Cell::default(),
                });
            }
        }
    }

    /// Hides the index entries of events above `ceiling`.
    pub(crate) fn with_ceiling(self, ceiling: Seq) -> Self {
        Self { ceiling: ceiling.min(self.ceiling), ..self }
    }

    /// The seq of the newest event that this snapshot shows.
    pub fn ceiling(&self) -> Seq {
        self.ceiling
    }

    pub(crate) fn meta(&self) -> Result<Meta, ReadError> {
        Meta::read(&self.inner.tables, &self.txn).map_err(|error| match error {
            OpenError::Lmdb(error) => ReadError::Lmdb(error),
            _ => self.inner.tables.meta.damaged(),
        })
    }

    /// Reads an event without verifying its checksum. `None` if it doesn't exist or was removed.
    pub fn get(&self, seq: Seq) -> Result<Option<EventRef<'_>>, ReadError> {
        Ok(self.stored(seq)?.map(|stored| stored.event))
    }

    pub(crate) fn stored(&self, seq: Seq) -> Result<Option<Stored<'_>>, ReadError> {
        Ok(self.get_including_vanished(seq)?.filter(|stored| !self.is_vanished(stored.event)))
    }

    /// Reads an event, even if a pending request to vanish hides it.
    pub(crate) fn get_including_vanished(&self, seq: Seq) -> Result<Option<Stored<'_>>, ReadError> {
        Step::Read.count(1);
        match self.memtable.find(seq) {
            MemtableLookup::Removed => Ok(None),
            MemtableLookup::Event(event) => Ok(Some(event.into())),
            MemtableLookup::Unknown => self.in_log(seq),
        }
    }

    fn in_log(&self, seq: Seq) -> Result<Option<Stored<'_>>, ReadError> {
        let tables = &self.inner.tables;
        let Some([value]) = self.txn.log_values(&[seq], self.memtable.last_seq) else {
            self.txn.check_searched_pages(&tables.log)?;
            return tables.event(&self.txn, seq);
        };
        let stored = value.map(|value| tables.read_event(seq, value)).transpose();
        stored.map_err(|source| ReadError::Damaged { seq, source })
    }

    /// Whether a pending request to vanish hides the event.
    pub(crate) fn is_vanished(&self, event: EventRef<'_>) -> bool {
        is_vanished(&self.memtable.vanishing, event, &self.inner.own_urls)
    }

    /// Counts and logs a corrupt event that a read has skipped.
    pub(crate) fn skip_damaged(&self, seq: Seq, source: Damage) {
        self.inner.skipped.add(&ReadError::Damaged { seq, source });
    }

    /// The stored event with this id. Its checksum is not verified.
    pub fn by_id(&self, id: &EventId) -> Result<Option<(Seq, EventRef<'_>)>, ReadError> {
        self.find_seq(id, Timestamp(0), |seq| self.get_if_id_matches(seq, id))
    }

    /// Whether the event with this id is stored, judging by the index, which is much more likely to be
    /// cached than the event. `since` must not be later than the event's `created_at`.
    ///
    /// The index has 112 bits of each id, so the answer only holds for an id that is its event's hash.
    /// Nobody can craft an event that matches another's id in that many bits.
    pub fn is_indexed(&self, id: &EventId, since: Timestamp) -> Result<bool, ReadError> {
        // Events that a request to vanish has yet to remove look live in the index.
        if !self.memtable.vanishing.is_empty() {
            return Ok(self.by_id(id)?.is_some());
        }
        let if_live = |seq| {
            let mut removed = Removed::new(&self.inner.tables, &self.txn);
            Ok((!self.memtable.removes(seq) && !removed.contains(seq)?).then_some(()))
        };
        Ok(self.find_seq(id, since, if_live)?.is_some())
    }

    /// Whether an event is stored whose id starts with these bytes.
    pub(crate) fn has_id_prefix(&self, prefix: &RequestPrefix) -> Result<bool, ReadError> {
        let read = |seq| Ok(self.get(seq)?.filter(|event| event.id().0.starts_with(prefix)));
        Ok(self.find_seq(&padded_id(prefix), Timestamp(0), read)?.is_some())
    }

    /// The stored version of a replaceable or addressable event, with its checksum unverified. The
    /// search is bounded, so it may miss the event if many newer versions have been removed.
    pub fn current_version(&self, address: &Address) -> Result<Option<EventRef<'_>>, ReadError> {
        let only_a_few_keys = || Ok(Some(Version::newest_at(Timestamp(u64::MAX))));
        Ok(self.newest_version(address, |_, _| true, only_a_few_keys)?.map(|(_, event)| event))
    }

    /// Calls `read` for each seq that the id index lists for `id`, and returns the first `Some`.
    /// Skips runs whose events are all older than `since`.
    fn find_seq<T>(
        &self,
        id: &EventId,
        since: Timestamp,
        read: impl Fn(Seq) -> Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        Step::Read.count(1);
        for run in self.memtable.runs.iter().rev().filter(|run| run.newest() >= since) {
            if let Some(found) = self.find_in_keys(run.keys_of_id(id), &read)? {
                return Ok(Some(found));
            }
        }
        for run in self.runs.runs.iter().filter(|run| run.newest >= since) {
            if IdFilter::new(&self.inner.tables, &self.txn, run).may_contain(id_prefix(id))?
                && let Some(found) = self.find_in_keys(&self.keys_of_id(id, run)?, &read)?
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Whether each event is stored. For new events this is several times as fast as
    /// [`Self::by_id`], because it skips older runs, and reads each Bloom filter once, in order.
    pub fn contains_each<'e>(
        &self,
        events: impl Iterator<Item = EventRef<'e>>,
    ) -> Result<Vec<bool>, ReadError> {
        Ok(self.find_each(events)?.iter().map(Option::is_some).collect())
    }

    /// Like [`Self::contains_each`], but returns the stored events, with unverified checksums.
    pub(crate) fn find_each<'e>(
        &self,
        events: impl Iterator<Item = EventRef<'e>>,
    ) -> Result<Vec<Option<EventRef<'_>>>, ReadError> {
        let mut events: Vec<_> = events.map(|it| (it.id(), it.created_at())).enumerate().collect();
        events.sort_unstable_by_key(|(_, (id, _))| u64::from_be_bytes(id_prefix(id)));
        let up_to = |newest| events.iter().filter(move |(_, (_, time))| *time <= newest);
        let mut found = vec![None; events.len()];
        for run in &self.memtable.runs {
            for (at, (id, _)) in up_to(run.newest()) {
                if found[*at].is_none() {
                    found[*at] = self.event_of_keys(run.keys_of_id(id), id)?;
                }
            }
        }
        for run in &self.runs.runs {
            let mut filter = IdFilter::new(&self.inner.tables, &self.txn, run);
            let mut likely = Vec::new();
            for (at, (id, _)) in up_to(run.newest) {
                if found[*at].is_none() && filter.may_contain(id_prefix(id))? {
                    likely.push((*at, id));
                }
            }
            for batch in likely.chunks(READ_BATCH_EVENTS) {
                let keys = self.keys_of_ids(batch.iter().map(|(_, id)| *id), run)?;
                self.touch_events(keys.iter().filter_map(|keys| keys.first()).map(IndexKey::seq));
                for ((at, id), keys) in batch.iter().zip(keys) {
                    found[*at] = self.event_of_keys(&keys, id)?;
                }
            }
        }
        Ok(found)
    }

    fn keys_of_id(&self, id: &EventId, run: &DiskRun) -> Result<Vec<IndexKey>, ReadError> {
        let span = Span::of_id(id);
        let mut result = None;
        SegmentCursor::on_disk::<1>(
            &self.txn,
            [Seek { run: run.id, span: &span, result: &mut result }],
        )?;
        keys_in(result, &span)
    }

    /// A batched [`Self::keys_of_id`], whose disk reads overlap.
    fn keys_of_ids<'i>(
        &self,
        ids: impl Iterator<Item = &'i EventId>,
        run: &DiskRun,
    ) -> Result<Vec<Vec<IndexKey>>, ReadError> {
        let mut seek_results: Vec<_> = ids.map(|id| (Span::of_id(id), None)).collect();
        let seeks =
            seek_results.iter_mut().map(|(span, result)| Seek { run: run.id, span, result });
        SegmentCursor::on_disk::<READ_BATCH_EVENTS>(&self.txn, seeks)?;
        seek_results.iter().map(|(span, result)| keys_in(*result, span)).collect()
    }

    fn find_in_keys<T>(
        &self,
        keys: &[IndexKey],
        read: impl Fn(Seq) -> Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        for key in keys.iter().filter(|key| key.seq() <= self.ceiling) {
            if let Some(found) = read(key.seq())? {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Finds the event with this id among the events that `keys` point to.
    fn event_of_keys(
        &self,
        keys: &[IndexKey],
        id: &EventId,
    ) -> Result<Option<EventRef<'_>>, ReadError> {
        let found = self.find_in_keys(keys, |seq| self.get_if_id_matches(seq, id))?;
        Ok(found.map(|(_, event)| event))
    }

    fn get_if_id_matches(
        &self,
        seq: Seq,
        id: &EventId,
    ) -> Result<Option<(Seq, EventRef<'_>)>, ReadError> {
        Ok(self.get(seq)?.filter(|event| event.id() == *id).map(|event| (seq, event)))
    }

    /// Looks up an event by id and verifies its checksum. `None` if it is missing or fails that.
    pub fn verified_by_id(&self, id: &EventId) -> Result<Option<EventRef<'_>>, ReadError> {
        let Some((seq, _)) = self.by_id(id)? else { return Ok(None) };
        self.verified(seq)
    }

    /// Like [`Self::get`], but verifies the checksum, and returns `None` on a mismatch.
    pub fn verified(&self, seq: Seq) -> Result<Option<EventRef<'_>>, ReadError> {
        let verified = self.stored(seq)?.map(Stored::verified).transpose();
        Ok(verified.unwrap_or_else(|damage| {
            self.skip_damaged(seq, damage);
            None
        }))
    }

    /// Iterates over a range of entries in the memtable and on disk, in ascending order.
    pub(crate) fn forward<T: MemtableEntry>(
        &self,
        range: Range<T>,
    ) -> Result<RunMerger<'_, T>, ReadError> {
        let (on_disk, in_memtable) = self.runs_with(&range);
        Step::Read.count(1);
        RunMerger::forward(&self.inner.tables, &self.txn, range.clone(), on_disk, in_memtable)
    }

    /// Like [`Self::forward`], in descending order.
    pub(crate) fn backward<T: MemtableEntry>(
        &self,
        range: Range<T>,
    ) -> Result<RunMerger<'_, T>, ReadError> {
        let (on_disk, in_memtable) = self.runs_with(&range);
        Step::Read.count(1);
        RunMerger::backward(&self.inner.tables, &self.txn, range.clone(), on_disk, in_memtable)
    }

    pub(crate) fn has_entry<T: MemtableEntry>(&self, entry: T) -> Result<bool, ReadError> {
        Ok(self.forward(entry..T::ABOVE_ALL)?.into_iter().next().transpose()? == Some(entry))
    }

    /// The ids of the on-disk runs, and the memtable slices, that may have entries in `range`.
    fn runs_with<'a, T: MemtableEntry + 'a>(
        &'a self,
        range: &Range<T>,
    ) -> (impl Iterator<Item = u32>, impl Iterator<Item = &'a [T]>) {
        let oldest = T::oldest(range);
        let in_memtable = self.memtable.runs.iter().filter(move |run| run.newest() >= oldest);
        (self.runs.since(oldest), in_memtable.map(|run| T::in_range(run, range)))
    }
}

fn keys_in(result: Option<SegmentCursor<'_>>, span: &Span<'_>) -> Result<Vec<IndexKey>, ReadError> {
    let mut keys = Vec::new();
    let Some(mut segments) = result else { return Ok(keys) };
    while let Some(segment) = segments.next(&span.keys)? {
        segment.push_greatest(usize::MAX, None, &mut keys);
    }
    Ok(keys)
}
