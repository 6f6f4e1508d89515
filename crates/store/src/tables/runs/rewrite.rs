//! Rewrites a run's blocks in place to drop stale entries.

use std::ops::Bound;

use heed::{RoTxn, RwTxn};

use super::block::Block;
use super::{BlockKey, DiskRuns, RunEntry, block, put};
use crate::error::ReadError;
use crate::op_counters::Step;
use crate::system::prefetch;
use crate::tables::Tables;
use crate::tables::removed::{Removed, retain};

/// A sweep's position in one table, kept across transactions. Concurrent merges are harmless: their
/// output has no entries that were already stale when the sweep began.
pub(crate) struct BlockCursor {
    /// The key of the last block that was read.
    after: Vec<u8>,
    /// The exclusive end key, which excludes runs created after the sweep began.
    end: [u8; 4],
    /// Rewrite a block if stale entries outnumber live ones by this many in some contiguous range.
    excess_min: u64,
}

pub(crate) struct Rewritten {
    /// The ids of the runs from which entries were dropped.
    pub(crate) runs: Vec<u32>,
    pub(crate) is_done: bool,
}

/// Adjacent blocks to delete, and the live entries to write instead.
struct Replacement<T> {
    run: u32,
    blocks: Vec<BlockKey>,
    live: Vec<T>,
    dropped: usize,
}

impl BlockCursor {
    pub(crate) fn new(runs: &DiskRuns, excess_min: u64) -> Self {
        let end = runs.ids().max().map_or(0, |id| id + 1).to_be_bytes();
        Self { after: vec![0], end, excess_min }
    }

    /// Examines up to `blocks_max` blocks, and rewrites the ones with enough stale entries.
    pub(crate) fn rewrite<T: RunEntry>(
        &mut self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        runs: &mut DiskRuns,
        blocks_max: usize,
    ) -> Result<Rewritten, ReadError> {
        let table = T::table(tables);
        let range = (Bound::Excluded(&self.after[..]), Bound::Excluded(&self.end[..]));
        let rows: Vec<_> = table.range(txn, &range)?.take(blocks_max).collect::<Result<_, _>>()?;
        prefetch(rows.iter().map(|(_, block)| *block));
        let mut rewritten = Rewritten { runs: Vec::new(), is_done: rows.len() < blocks_max };
        if let Some((key, _)) = rows.last() {
            // Stop if the key did not advance, which only happens in a corrupt table.
            rewritten.is_done |= **key <= *self.after;
            self.after = key.to_vec();
        }
        for replacement in self.replacements::<T>(tables, txn, runs, &rows)? {
            for key in &replacement.blocks {
                table.delete(txn, key.as_bytes())?;
            }
            put(table, txn, replacement.run, &replacement.live)?;
            let count = T::count(runs.get_mut(replacement.run));
            *count = count.saturating_sub(replacement.dropped as u64);
            rewritten.runs.push(replacement.run);
        }
        rewritten.runs.dedup();
        Ok(rewritten)
    }

    fn replacements<T: RunEntry>(
        &self,
        tables: &Tables,
        txn: &RoTxn<'_>,
        runs: &DiskRuns,
        rows: &[(&[u8], &[u8])],
    ) -> Result<Vec<Replacement<T>>, ReadError> {
        let mut removed = Removed::new(tables, txn);
        let mut all = Vec::new();
        let mut open: Option<Replacement<T>> = None;
        let mut entries = Vec::new();
        for row in rows {
            let run = read_block(tables, runs, *row, &mut entries);
            all.extend(open.take_if(|open| Some(open.run) != run));
            let Some(run) = run else { continue };
            let key = BlockKey::new(run, &entries[0]);
            let length = entries.len();
            Step::Key.count(length);
            let excess = drop_stale(&mut entries, &mut removed)?;
            // Merge a small remainder into the next block, so that blocks don't keep shrinking.
            let is_small = |open: &Replacement<T>| (1..T::PER_BLOCK / 2).contains(&open.live.len());
            if excess < self.excess_min && !open.as_ref().is_some_and(is_small) {
                all.extend(open.take());
                continue;
            }
            let new = || Replacement { run, blocks: Vec::new(), live: Vec::new(), dropped: 0 };
            let open = open.get_or_insert_with(new);
            open.blocks.push(key);
            open.live.extend_from_slice(&entries);
            open.dropped += length - entries.len();
        }
        all.extend(open);
        all.retain(|replacement| replacement.live.is_sorted());
        Ok(all)
    }
}

/// Decodes a block, and returns its run id. `None` if it is corrupt, which must not fail the
/// commit.
fn read_block<T: RunEntry>(
    tables: &Tables,
    runs: &DiskRuns,
    (key, value): (&[u8], &[u8]),
    entries: &mut Vec<T>,
) -> Option<u32> {
    let run = runs.ids().find(|id| key.starts_with(&id.to_be_bytes()))?;
    let block = block::<T>(T::table(tables), run, Some((key, value))).ok()??;
    entries.clear();
    block.copy(0..block.len(), entries);
    (entries.first() == Some(&block.first())).then_some(run)
}

/// Drops stale entries. Returns the maximum of stale minus live over all ranges (Kadane's
/// algorithm).
fn drop_stale<T: RunEntry>(
    entries: &mut Vec<T>,
    removed: &mut Removed<'_>,
) -> Result<u64, ReadError> {
    let mut excess = 0_u64;
    let mut greatest = 0;
    retain(entries, |entry| {
        let is_stale = removed.contains(entry.seq())?;
        excess = if is_stale { excess + 1 } else { excess.saturating_sub(1) };
        greatest = excess.max(greatest);
        Ok(!is_stale)
    })?;
    Ok(greatest)
}
