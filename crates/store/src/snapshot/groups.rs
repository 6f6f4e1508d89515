//! Reads of one group of the index in all runs.

use std::cmp::Reverse;
use std::ops::Range;

use zeolite_proto::{Seq, Timestamp};

use super::Snapshot;
use crate::error::ReadError;
use crate::head::run::InRun;
use crate::limits::RUNS_AT_ONCE;
use crate::tables::keys::{IndexKey, Prefix};
use crate::tables::runs::RunKeys;

impl Snapshot<'_> {
    /// Appends up to `max` index keys that are less than `below` and at least `least`, greatest
    /// first. True if there may be more.
    pub(crate) fn index_below(
        &self,
        below: &IndexKey,
        least: &IndexKey,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<bool, ReadError> {
        let (end, mut below) = (out.len() + max, *below);
        while out.len() < end {
            let start = out.len();
            self.push_greatest(*least..below, end - start, out)?;
            let has_more = out.len() == end;
            if let Some(lowest) = out[start..].last() {
                // A caller that continues after a key from outside the range would never end.
                if !(*least..below).contains(lowest) {
                    return Err(self.inner.tables.index_runs.damaged());
                }
                below = *lowest;
            }
            if out[start..].iter().any(|key| key.seq() > self.ceiling) {
                let keys = out.split_off(start);
                out.extend(keys.into_iter().filter(|key| key.seq() <= self.ceiling));
            }
            if !has_more {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The newest keys of a prefix, up to `max`, that are not newer than `until`. True if there may
    /// be more.
    pub(crate) fn newest_keys(
        &self,
        prefix: Prefix,
        until: Timestamp,
        max: usize,
    ) -> Result<(Vec<IndexKey>, bool), ReadError> {
        let mut keys = Vec::new();
        let (below, least) = (prefix.above(until), prefix.bottom(Timestamp(0)));
        let has_more = self.index_below(&below, &least, max, &mut keys)?;
        Ok((keys, has_more))
    }

    /// Passes on the seqs of all keys in the range, in no order and maybe twice, and takes their number
    /// from `budget`. False if that is used up before the end.
    pub(crate) fn for_each_seq(
        &self,
        range: Range<IndexKey>,
        budget: &mut usize,
        mut visit: impl FnMut(Seq),
    ) -> Result<bool, ReadError> {
        let mut is_whole = true;
        self.for_each_run(&range, |_, keys| {
            is_whole = is_whole && keys.for_each_seq(&range, budget, &mut visit)?;
            Ok(())
        })?;
        Ok(is_whole)
    }

    /// Appends the greatest `max` keys of the range, greatest first, whatever their seqs. Once there are
    /// so many, runs that have only older events are passed over.
    fn push_greatest(
        &self,
        range: Range<IndexKey>,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<(), ReadError> {
        let start = out.len();
        let mut wanted = range.clone();
        let mut oldest = IndexKey::oldest(&wanted);
        self.for_each_run(&range, |newest, keys| {
            if newest < oldest {
                return Ok(());
            }
            let before = out.len();
            let is_newer = |key: &IndexKey| IndexKey::oldest(&(*key..range.end)) > newest;
            keys.push_greatest(&wanted, max - out[start..].partition_point(is_newer), out)?;
            if start < before && before < out.len() && out[before] >= out[before - 1] {
                merge_halves(out, start, before);
            }
            if out.len() >= start + max {
                out.truncate(start + max);
                wanted.start = out[start + max - 1];
                oldest = IndexKey::oldest(&wanted);
            }
            Ok(())
        })
    }

    /// Passes on the runs that may have keys in the range, the latest first, each with the time of its
    /// newest event.
    #[inline]
    fn for_each_run(
        &self,
        range: &Range<IndexKey>,
        mut visit: impl FnMut(Timestamp, RunKeys<'_>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let oldest = IndexKey::oldest(range);
        for run in self.head.runs.iter().rev().filter(|run| run.newest() >= oldest) {
            visit(run.newest(), RunKeys::InHead(IndexKey::in_range(run, range)))?;
        }
        for runs in self.runs.runs.rchunks(RUNS_AT_ONCE) {
            let mut found = [None; RUNS_AT_ONCE];
            for (run, keys) in runs.iter().zip(&mut found).filter(|(run, _)| run.newest >= oldest) {
                *keys = Some(RunKeys::on_disk(&self.txn, run.id, &range.end)?);
            }
            // So the processor waits for the blocks of all runs together.
            found.iter().flatten().for_each(RunKeys::touch);
            for (run, keys) in runs.iter().zip(found).rev() {
                if let Some(keys) = keys {
                    visit(run.newest, keys)?;
                }
            }
        }
        Ok(())
    }
}

/// Joins the descending lists `keys[start..middle]` and `keys[middle..]`. A key that is in both stays once.
fn merge_halves(keys: &mut Vec<IndexKey>, start: usize, middle: usize) {
    let greater = keys[start..middle].partition_point(|key| *key > keys[middle]);
    let mut rest = keys.split_off(start + greater);
    // The stable sort merges sorted parts in one pass.
    rest.sort_by_key(|key| Reverse(*key));
    rest.dedup();
    keys.append(&mut rest);
}
