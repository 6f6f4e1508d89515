//! The `sums` table, which persists the NIP-77 accumulators for all flushed events.

use heed::{RoTxn, RwTxn};
use zeolite_proto::Seq;
use zeolite_reconcile::Sum;

use super::change::{Change, change_items, split_at_key};
use super::{Accumulators, Bucket, BucketSize, ItemKey, SumItem, Tallies, Tally, key_ranges};
use crate::error::{OpenError, ReadError};
use crate::limits::REBUILD_PROGRESS_EVENTS;
use crate::options::Options;
use crate::tables::Tables;
use crate::tables::env::Env;
use crate::tables::keys::{KeyBuilder, Prefix, TimeIndexEntry};
use crate::tables::meta::{self, Meta};
use crate::tables::removed::{Removed, retain};
use crate::tables::runs::{DiskRuns, RunEntry, RunMerger};

/// A row is two tallies, for all events and for private ones: count, 8 bytes | id sum, 32 bytes.
const ROW_BYTES: usize = 2 * TALLY_BYTES;
const TALLY_BYTES: usize = 40;

type Row = [u8; ROW_BYTES];

fn row(tallies: &Tallies) -> Row {
    let mut row = [0; ROW_BYTES];
    for (bytes, tally) in row.chunks_exact_mut(TALLY_BYTES).zip([&tallies.all, &tallies.private]) {
        bytes[..8].copy_from_slice(&tally.count.to_be_bytes());
        bytes[8..].copy_from_slice(&tally.sum.to_bytes());
    }
    row
}

/// Decodes a row of the `sums` table.
pub(crate) fn bucket((key, value): (&[u8], &[u8])) -> Result<Bucket, ReadError> {
    let damaged = || ReadError::DamagedEntry("sums");
    let edge = ItemKey(key.try_into().map_err(|_| damaged())?);
    let row: &Row = value.try_into().map_err(|_| damaged())?;
    let tally = |at: usize| {
        let (count, sum) = row[at..at + TALLY_BYTES].split_first_chunk().expect("40 bytes");
        let sum = sum.try_into().expect("32 bytes");
        Tally { count: u64::from_be_bytes(*count), sum: Sum::from_bytes(sum) }
    };
    Ok(Bucket { edge, tallies: Tallies { all: tally(0), private: tally(TALLY_BYTES) } })
}

/// Rebuilds the table if it was never built, or if the list of private kinds has changed.
pub(crate) fn prepare(env: &Env, tables: &Tables, options: &Options) -> Result<(), OpenError> {
    let mut txn = env.write_txn()?;
    let kinds: Vec<_> =
        options.private_kinds.iter().flat_map(|kind| kind.0.to_be_bytes()).collect();
    if tables.meta.get(&txn, meta::PRIVATE_KINDS.as_bytes())? == Some(&kinds[..]) {
        return Ok(());
    }
    let Meta { indexed_through, hash_key, .. } = Meta::read_of_any_format(tables, &txn)?;
    let keys = KeyBuilder::new(hash_key, tables.format);
    SumsTable::new(tables, &mut txn, &keys, options, indexed_through).rebuild()?;
    tables.meta.put(&mut txn, meta::PRIVATE_KINDS.as_bytes(), &kinds)?;
    Ok(txn.commit()?)
}

/// Loads the persisted accumulators, which cover seqs up to `through`, and applies `tail` to them.
pub(crate) fn load(
    tables: &Tables,
    txn: &RoTxn<'_>,
    keys: &KeyBuilder,
    options: &Options,
    through: Seq,
    mut tail: Vec<Change>,
) -> Result<Accumulators, ReadError> {
    let buckets: Result<_, ReadError> =
        tables.sums.iter(txn)?.map(|entry| bucket(entry?)).collect();
    let runs = DiskRuns::read(tables, txn)?;
    let everything = TimeIndexEntry::LEAST..TimeIndexEntry::ABOVE_ALL;
    let newest = RunMerger::backward(tables, txn, everything, runs.ids(), [].into_iter())?;
    let top = newest.into_iter().next().transpose()?;
    let top = top.map_or(ItemKey::LOWEST, |last| ItemKey::of_entry(&last));
    let indexed = Accumulators::from_buckets(buckets?, top, BucketSize::new(options.bucket_items));
    tail.sort_by(|a, b| a.key().cmp(b.key()));
    let private_kinds = private_prefixes(keys, options);
    indexed.changed(&tail, &mut |bucket, end, out| {
        indexed_items(tables, txn, &private_kinds, through, (bucket, end), out)
    })
}

/// Updates the `sums` table within a write transaction.
pub(crate) struct SumsTable<'t, 'e> {
    tables: &'t Tables,
    txn: &'t mut RwTxn<'e>,
    private_kinds: Vec<Prefix>,
    size: BucketSize,
    through: Seq,
}

impl<'t, 'e> SumsTable<'t, 'e> {
    /// `through` is the highest seq that the table covers before the update.
    pub(crate) fn new(
        tables: &'t Tables,
        txn: &'t mut RwTxn<'e>,
        keys: &KeyBuilder,
        options: &Options,
        through: Seq,
    ) -> Self {
        let size = BucketSize::new(options.bucket_items);
        Self { tables, txn, private_kinds: private_prefixes(keys, options), size, through }
    }

    /// Applies `changes`, sorted by key. The on-disk time index must already contain all events
    /// that the table covers, both before and after the update.
    pub(crate) fn change(&mut self, changes: &[Change]) -> Result<(), ReadError> {
        let table = self.tables.sums;
        let mut rest = changes;
        while let Some(first) = rest.first() {
            let before = table.get_lower_than_or_equal_to(self.txn, &first.key().0)?;
            let before = before.map_or(Ok(Bucket::empty(ItemKey::LOWEST)), bucket)?;
            let next = table.get_greater_than(self.txn, &before.edge.0)?.map(bucket).transpose()?;
            let end = next.map(|next| next.edge);
            let (mine, others) = split_at_key(rest, end.as_ref());
            let mut bucket = before;
            bucket.tallies.change(mine);
            match self.size.is_too_large(&bucket.tallies) {
                true => self.split_bucket(&before, end.as_ref(), mine)?,
                false => self.merge(bucket, next)?,
            }
            rest = others;
        }
        Ok(())
    }

    fn put(&mut self, bucket: &Bucket) -> Result<(), ReadError> {
        Ok(self.tables.sums.put(self.txn, &bucket.edge.0, &row(&bucket.tallies))?)
    }

    /// Applies changes that overfill a bucket, and splits it.
    fn split_bucket(
        &mut self,
        before: &Bucket,
        end: Option<&ItemKey>,
        changes: &[Change],
    ) -> Result<(), ReadError> {
        let (mut items, mut buckets) = (Vec::new(), Vec::new());
        let range = (before, end);
        let through = self.through;
        if indexed_items(self.tables, self.txn, &self.private_kinds, through, range, &mut items)? {
            change_items(&mut items, changes);
            self.size.push_buckets(before.edge, &items, &mut buckets);
        } else {
            buckets.push(*before);
            buckets[0].tallies.change(changes);
        }
        buckets.iter().try_for_each(|bucket| self.put(bucket))
    }

    /// Writes a bucket, merging it with its neighbours if they are small.
    fn merge(&mut self, mut bucket: Bucket, next: Option<Bucket>) -> Result<(), ReadError> {
        if let Some(next) = next
            && self.size.should_merge(&bucket.tallies, &next.tallies)
        {
            self.tables.sums.delete(self.txn, &next.edge.0)?;
            bucket.tallies.merge(&next.tallies);
        }
        // Try the previous bucket too: eviction runs oldest first, so the next one is still large.
        if self.size.should_merge(&bucket.tallies, &Tallies::default())
            && let Some(row) = self.tables.sums.get_lower_than(self.txn, &bucket.edge.0)?
        {
            let before = self::bucket(row)?;
            if self.size.should_merge(&before.tallies, &bucket.tallies) {
                self.tables.sums.delete(self.txn, &bucket.edge.0)?;
                bucket.edge = before.edge;
                bucket.tallies.merge(&before.tallies);
            }
        }
        if bucket.tallies == Tallies::default() {
            self.tables.sums.delete(self.txn, &bucket.edge.0)?;
            return Ok(());
        }
        self.put(&bucket)
    }

    /// Rebuilds the table from the time and kind indexes, without reading any events.
    fn rebuild(&mut self) -> Result<(), ReadError> {
        let runs = DiskRuns::read(self.tables, self.txn)?;
        let total = runs.timeline_entries();
        if total > 0 {
            tracing::info!(
                total,
                "computing the NIP-77 sums of all events; this happens only once"
            );
        }
        let private =
            seqs_of_kinds(self.tables, self.txn, &self.private_kinds, (&ItemKey::LOWEST, None))?;
        let mut removed = Removed::new(self.tables, self.txn);
        let (mut buckets, mut top, mut done) = (Vec::new(), ItemKey::LOWEST, 0_u64);
        for entry in disk_time_entries(self.tables, self.txn, &ItemKey::LOWEST, None)? {
            let entry = entry?;
            done += 1;
            if done.is_multiple_of(REBUILD_PROGRESS_EVENTS) {
                tracing::info!(done, total, "making sums");
            }
            if entry.seq() <= self.through && !removed.contains(entry.seq())? {
                let is_private = private.binary_search(&entry.seq()).is_ok();
                let item = SumItem { key: ItemKey::of_entry(&entry), is_private };
                self.size.append(&item, &top, &mut buckets);
                top = item.key;
            }
        }
        self.tables.sums.clear(self.txn)?;
        buckets.iter().try_for_each(|bucket| self.put(bucket))
    }
}

/// Appends a bucket's items with seqs up to `through`, from the on-disk index. Returns false if
/// their number contradicts the bucket's counts.
fn indexed_items(
    tables: &Tables,
    txn: &RoTxn<'_>,
    private_kinds: &[Prefix],
    through: Seq,
    (bucket, end): (&Bucket, Option<&ItemKey>),
    out: &mut Vec<SumItem>,
) -> Result<bool, ReadError> {
    let Tallies { all, private } = &bucket.tallies;
    let mut entries = first_entries(tables, txn, through, (&bucket.edge, end), all.count)?;
    if Tally::of_entries(&entries) != *all {
        // Some entries were stale, so read the whole range and filter it.
        entries = first_entries(tables, txn, through, (&bucket.edge, end), u64::MAX)?;
        let mut removed = Removed::new(tables, txn);
        retain(&mut entries, |entry| Ok(!removed.contains(entry.seq())?))?;
    }
    if entries.len() as u64 != all.count {
        retain(&mut entries, |entry| is_readable(tables, txn, entry.seq()))?;
    }
    let private_seqs = match private.count {
        0 => Vec::new(),
        _ => seqs_of_kinds(tables, txn, private_kinds, (&bucket.edge, end))?,
    };
    for entry in &entries {
        let is_private = private_seqs.binary_search(&entry.seq()).is_ok();
        out.push(SumItem { key: ItemKey::of_entry(entry), is_private });
    }
    let private_found = out.iter().filter(|item| item.is_private).count() as u64;
    Ok(entries.len() as u64 == all.count && private_found == private.count)
}

/// The range's first `max` entries with seqs up to `through`. Stopping at `max` avoids scanning the
/// many later entries that a flush may have just written.
fn first_entries(
    tables: &Tables,
    txn: &RoTxn<'_>,
    through: Seq,
    (low, end): (&ItemKey, Option<&ItemKey>),
    max: u64,
) -> Result<Vec<TimeIndexEntry>, ReadError> {
    let mut entries = Vec::new();
    for entry in disk_time_entries(tables, txn, low, end)? {
        if entries.len() as u64 >= max {
            break;
        }
        let entry = entry?;
        if entry.seq() <= through {
            entries.push(entry);
        }
    }
    Ok(entries)
}

fn private_prefixes(keys: &KeyBuilder, options: &Options) -> Vec<Prefix> {
    options.private_kinds.iter().map(|kind| keys.kind(*kind)).collect()
}

/// The sorted seqs of these kinds in `low..end`, from the on-disk index, which saves a disk read
/// per event. May include removed or slightly outlying events.
fn seqs_of_kinds(
    tables: &Tables,
    txn: &RoTxn<'_>,
    kinds: &[Prefix],
    (low, end): (&ItemKey, Option<&ItemKey>),
) -> Result<Vec<Seq>, ReadError> {
    let runs = DiskRuns::read(tables, txn)?;
    let mut seqs = Vec::new();
    for (least, below) in kinds.iter().flat_map(|kind| key_ranges(*kind, low, end)) {
        for key in RunMerger::forward(tables, txn, least..below, runs.ids(), [].into_iter())? {
            seqs.push(key?.seq());
        }
    }
    seqs.sort_unstable();
    Ok(seqs)
}

/// False if the event is not in the log, or is corrupt.
fn is_readable(tables: &Tables, txn: &RoTxn<'_>, seq: Seq) -> Result<bool, ReadError> {
    match tables.event(txn, seq) {
        Err(ReadError::Damaged { .. }) => Ok(false),
        found => Ok(found?.is_some()),
    }
}

/// Iterates over the on-disk time index in `low..end`.
fn disk_time_entries<'t>(
    tables: &'t Tables,
    txn: &'t RoTxn<'_>,
    low: &ItemKey,
    end: Option<&ItemKey>,
) -> Result<RunMerger<'t, TimeIndexEntry>, ReadError> {
    let runs = DiskRuns::read(tables, txn)?;
    RunMerger::forward(tables, txn, low.range_to(end), runs.ids(), [].into_iter())
}
