//! Reads the items of a NIP-77 [accumulator](crate::accumulators) bucket from the time index.
//!
//! The time index has an entry for every live event, plus some stale ones. If the number of entries
//! equals the bucket's count, none is stale, and they need no individual checks.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use zeolite_proto::Seq;

use super::Snapshot;
use crate::accumulators::change::Change;
use crate::accumulators::{Accumulators, Bucket, ItemKey, SumItem, Tallies, key_ranges};
use crate::error::ReadError;
use crate::op_counters::Step;
use crate::tables::keys::{Group, IndexKey, TimeIndexEntry};
use crate::tables::removed::retain;

/// Caps preallocation, because a corrupt table may claim any count.
const ENTRIES_RESERVED_MAX: usize = 4_096;

impl Snapshot<'_> {
    /// Returns this snapshot's accumulators with `changes` applied, which must be sorted by key.
    pub(crate) fn accumulators_after(
        &self,
        changes: &[Change],
    ) -> Result<Arc<Accumulators>, ReadError> {
        let sums = &self.memtable.sums;
        if changes.is_empty() {
            return Ok(Arc::clone(sums));
        }
        sums.changed(changes, &mut |bucket, end, out| self.items(bucket, end, out)).map(Arc::new)
    }

    /// Appends a bucket's items. Returns false if their number contradicts the bucket's counts.
    fn items(
        &self,
        bucket: &Bucket,
        end: Option<&ItemKey>,
        out: &mut Vec<SumItem>,
    ) -> Result<bool, ReadError> {
        let Tallies { all, private } = &bucket.tallies;
        let mut entries = Vec::new();
        if !self.live_entries(&bucket.edge, end, all.count, &mut entries)? {
            return Ok(false);
        }
        let private_seqs = match private.count {
            0 => FxHashSet::default(),
            _ => self.private_seqs(&bucket.edge, end)?,
        };
        out.extend(entries.iter().map(|entry| SumItem {
            key: ItemKey::of_entry(entry),
            is_private: private_seqs.contains(&entry.seq()),
        }));
        Ok(out.iter().filter(|item| item.is_private).count() as u64 == private.count)
    }

    /// Appends the live entries in `low..end`, including expired and vanished events that await
    /// removal. Returns false unless there are exactly `count`, which means that the store is
    /// corrupt, or that the transaction is ahead of the memtable.
    pub(crate) fn live_entries(
        &self,
        low: &ItemKey,
        end: Option<&ItemKey>,
        count: u64,
        out: &mut Vec<TimeIndexEntry>,
    ) -> Result<bool, ReadError> {
        let is_right = |out: &Vec<_>| out.len() as u64 == count;
        out.reserve_exact(
            usize::try_from(count).map_or(0, |count| count.min(ENTRIES_RESERVED_MAX)),
        );
        let mut entries = self.forward(low.range_to(end))?.into_iter();
        for entry in entries.by_ref().take((count as usize).saturating_add(1)) {
            out.push(entry?);
        }
        let mut walked = out.len();
        if !is_right(out) {
            // Filter while reading: after evictions, a bucket may span millions of stale entries.
            let mut removed = self.removed();
            removed.drop_from(out, TimeIndexEntry::seq)?;
            for entry in entries {
                let entry = entry?;
                walked += 1;
                if !removed.contains(entry.seq())? {
                    out.push(entry);
                }
            }
        }
        Step::Read.count(walked);
        if !is_right(out) {
            // The accumulators don't include corrupt events.
            retain(out, |entry| match self.get_including_vanished(entry.seq()) {
                Err(ReadError::Damaged { .. }) => Ok(false),
                found => Ok(found?.is_some()),
            })?;
        }
        Ok(is_right(out))
    }

    /// The seqs of the private events in the range. May include removed or slightly outlying ones.
    pub(crate) fn private_seqs(
        &self,
        low: &ItemKey,
        end: Option<&ItemKey>,
    ) -> Result<FxHashSet<Seq>, ReadError> {
        let mut keys = Vec::new();
        for kind in &self.inner.options.private_kinds {
            for (least, below) in key_ranges(self.inner.keys.kind(*kind), low, end) {
                let span = Group::from(least.prefix()).span(least..below);
                self.read_index(span, usize::MAX >> 1, &mut keys)?;
            }
        }
        Ok(keys.iter().map(IndexKey::seq).collect())
    }
}
