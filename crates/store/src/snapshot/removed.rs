//! Skips stale index entries by checking the removal bitmap instead of reading the log.

use std::sync::atomic::{AtomicU64, Ordering};

use rustc_hash::FxHashSet;
use zeolite_proto::{Seq, Timestamp};

use super::Snapshot;
use crate::error::ReadError;
use crate::limits::REFILL_KEYS_MAX;
use crate::op_counters::Step;
use crate::tables::keys::{Group, IndexKey};
use crate::tables::removed::{Removed, retain};

impl Snapshot<'_> {
    /// The set of removed events, including uncommitted removals.
    pub(crate) fn removed(&self) -> RemovedEvents<'_> {
        let uncommitted = self.memtable.uncommitted.iter().flat_map(|batch| batch.removed.iter());
        let journaled = self.memtable.journaled.removed.iter().copied();
        RemovedEvents {
            committed: Removed::new(&self.inner.tables, &self.txn),
            others: uncommitted.map(|event| event.seq).chain(journaled).collect(),
            excess: 0,
            stale_entry_hits: &self.inner.stale_entry_hits,
        }
    }

    /// The seqs of a key group's newest `max` live events up to `until`, and whether there are
    /// more.
    pub(crate) fn newest_seqs(
        &self,
        group: Group,
        until: Timestamp,
        max: usize,
    ) -> Result<(Vec<Seq>, bool), ReadError> {
        let mut removed = self.removed();
        let mut seqs = Vec::new();
        let mut keys = Vec::new();
        let mut next = Some(group.prefix.above(until));
        while let Some(below) = next.filter(|_| seqs.len() <= max) {
            let span = group.between(Timestamp(0), below);
            let has_more = self.read_index(span, REFILL_KEYS_MAX, &mut keys)?;
            next = keys.last().copied().filter(|_| has_more);
            removed.drop_from(&mut keys, IndexKey::seq)?;
            seqs.extend(keys.drain(..).map(|key| key.seq()));
        }
        let has_more = seqs.len() > max;
        seqs.truncate(max);
        Ok((seqs, has_more))
    }

    /// The keys of events expired at `now`, starting at the
    /// [cursor](crate::memtable::Memtable::expiry_cursor).
    pub(crate) fn expired_keys(
        &self,
        now: Timestamp,
    ) -> Result<impl Iterator<Item = Result<IndexKey, ReadError>>, ReadError> {
        let prefix = self.inner.keys.expires();
        let start = self.memtable.expiry_cursor.unwrap_or_else(|| prefix.lower_bound(Timestamp(0)));
        let range = start..prefix.above(now);
        let walk = (!range.is_empty()).then(|| self.forward(range)).transpose()?;
        Ok(walk.into_iter().flatten())
    }

    /// The events that are expired at `now` and not removed. `None` if there are more than `max`.
    pub(crate) fn expired_seqs(
        &self,
        now: Timestamp,
        max: usize,
    ) -> Result<Option<Vec<Seq>>, ReadError> {
        let mut removed = self.removed();
        let mut seqs = Vec::new();
        let mut walked = 0;
        for key in self.expired_keys(now)? {
            let seq = key?.seq();
            walked += 1;
            if !removed.contains(seq)? {
                seqs.push(seq);
            }
            if seqs.len() > max {
                break;
            }
        }
        Step::Read.count(walked);
        Ok((seqs.len() <= max).then_some(seqs))
    }
}

/// The set of removed events, plus any others that the caller wants to exclude.
pub(crate) struct RemovedEvents<'t> {
    committed: Removed<'t>,
    others: FxHashSet<Seq>,
    /// Lookups that found a removed event, minus lookups that found a live one.
    excess: i64,
    stale_entry_hits: &'t AtomicU64,
}

impl RemovedEvents<'_> {
    pub(crate) fn add(&mut self, seqs: impl Iterator<Item = Seq>) {
        self.others.extend(seqs);
    }

    #[inline]
    pub(crate) fn contains(&mut self, seq: Seq) -> Result<bool, ReadError> {
        let is_committed = self.committed.contains(seq)?;
        self.excess += if is_committed { 1 } else { -1 };
        Ok(is_committed || self.others.contains(&seq))
    }

    /// Drops the entries whose seqs are in this set.
    pub(crate) fn drop_from<T: Copy>(
        &mut self,
        entries: &mut Vec<T>,
        seq_of: impl Fn(&T) -> Seq,
    ) -> Result<(), ReadError> {
        retain(entries, |entry| Ok(!self.contains(seq_of(entry))?))
    }
}

impl Drop for RemovedEvents<'_> {
    /// Reports a read that hit mostly stale entries, so that they are swept sooner.
    fn drop(&mut self) {
        if self.excess > 0 {
            self.stale_entry_hits.fetch_add(self.excess.unsigned_abs(), Ordering::Relaxed);
        }
    }
}
