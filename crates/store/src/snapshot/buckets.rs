//! The items of a bucket of [sums](crate::sums), read from the timeline.
//!
//! The timeline has an entry for every live event, and for some that were removed. If there are as
//! many entries as the bucket's tally says, all of them are alive, and none needs a look.

use std::sync::Arc;

use rustc_hash::FxHashSet;
use zeolite_proto::Seq;

use super::Snapshot;
use crate::error::ReadError;
use crate::sums::change::Change;
use crate::sums::table::retain;
use crate::sums::{Bucket, ItemKey, SumItem, Sums, Tallies, key_ranges};
use crate::tables::keys::{Group, IndexKey, TimelineEntry};
use crate::work::Step;

/// The limit for entries for which memory is reserved before they are read. A damaged table may
/// claim more.
const ENTRIES_RESERVED_MAX: usize = 4_096;

impl Snapshot<'_> {
    /// This snapshot's sums after some changes, which are in the order of their keys.
    pub(crate) fn sums_after(&self, changes: &[Change]) -> Result<Arc<Sums>, ReadError> {
        let sums = &self.head.sums;
        if changes.is_empty() {
            return Ok(Arc::clone(sums));
        }
        sums.changed(changes, &mut |bucket, end, out| self.items(bucket, end, out)).map(Arc::new)
    }

    /// Appends the items of a bucket. False if they are not as many as its tallies say.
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

    /// Appends the `count` live entries from `low` up to, not including, `end`, with those that are
    /// expired or still to be removed for a request to vanish. False if there are not so many:
    /// something is damaged, or this snapshot's transaction is ahead of its head.
    pub(crate) fn live_entries(
        &self,
        low: &ItemKey,
        end: Option<&ItemKey>,
        count: u64,
        out: &mut Vec<TimelineEntry>,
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
            // After retention, the first bucket may span millions of dead entries.
            let mut removed = self.removed();
            removed.drop_from(out, TimelineEntry::seq)?;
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
            // Damaged events are not in the sums.
            retain(out, |entry| match self.with_vanished(entry.seq()) {
                Err(ReadError::Damaged { .. }) => Ok(false),
                found => Ok(found?.is_some()),
            })?;
        }
        Ok(is_right(out))
    }

    /// The seqs of the private events in the range; some of them may be removed, or lie a little
    /// outside.
    pub(crate) fn private_seqs(
        &self,
        low: &ItemKey,
        end: Option<&ItemKey>,
    ) -> Result<FxHashSet<Seq>, ReadError> {
        let mut keys = Vec::new();
        for kind in &self.inner.options.private_kinds {
            for (least, below) in key_ranges(self.inner.keys.kind(*kind), low, end) {
                // All there are.
                let span = Group::from(least.prefix()).span(least..below);
                self.read_index(span, usize::MAX >> 1, &mut keys)?;
            }
        }
        Ok(keys.iter().map(IndexKey::seq).collect())
    }
}
