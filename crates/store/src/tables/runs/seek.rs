//! The index keys of one range in one run, block by block, without copying them.

use std::hint::black_box;
use std::ops::{ControlFlow, Range};

use zeolite_proto::Seq;

use super::block::{Block, KeyBlock};
use super::{BlockKey, block};
use crate::error::ReadError;
use crate::limits::{CACHE_LINE_BYTES, TOUCHED_BLOCK_LINES};
use crate::tables::keys::IndexKey;
use crate::tables::tree::{Row, TreeTxn};

/// The index keys of a run, for one range.
#[derive(Clone, Copy)]
pub(crate) enum RunKeys<'t> {
    InHead(&'t [IndexKey]),
    /// With the last row that begins below the end of the range.
    OnDisk(&'t TreeTxn<'t>, u32, Option<Row<'t>>),
}

impl<'t> RunKeys<'t> {
    /// For a range that ends at `end`. It finds a block, and does not read it.
    pub(crate) fn on_disk(
        txn: &'t TreeTxn<'t>,
        run: u32,
        end: &IndexKey,
    ) -> Result<Self, ReadError> {
        Ok(Self::OnDisk(txn, run, txn.index_row_below(BlockKey::new(run, end).as_bytes())?))
    }

    /// Brings the beginning of the first block into the cache: its header, and the prefixes of its groups.
    /// A search would wait for one line after the other.
    #[inline]
    pub(crate) fn touch(&self) {
        if let Self::OnDisk(_, _, Some((_, block))) = self {
            let lines = block.iter().step_by(CACHE_LINE_BYTES).take(TOUCHED_BLOCK_LINES);
            black_box(lines.fold(0, |sum, byte| sum ^ byte));
        }
    }

    /// Appends the greatest `max` keys of the range, greatest first.
    pub(crate) fn push_greatest(
        self,
        range: &Range<IndexKey>,
        max: usize,
        out: &mut Vec<IndexKey>,
    ) -> Result<(), ReadError> {
        let mut left = max;
        self.for_each_block(range, |block, positions| {
            let (count, start) = (left.min(positions.len()), out.len());
            block.copy(positions.end - count..positions.end, out);
            out[start..].reverse();
            left -= count;
            if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(())
    }

    /// Passes on the seqs of all keys in the range, and takes their number from `budget`. False if that
    /// is used up before the end.
    pub(crate) fn for_each_seq(
        self,
        range: &Range<IndexKey>,
        budget: &mut usize,
        mut visit: impl FnMut(Seq),
    ) -> Result<bool, ReadError> {
        self.for_each_block(range, |block, positions| {
            let Some(rest) = budget.checked_sub(positions.len()) else {
                return ControlFlow::Break(());
            };
            *budget = rest;
            block.for_each_seq(positions, &mut visit);
            ControlFlow::Continue(())
        })
    }

    /// Passes on the blocks that have keys in the range, from the last one down, with the positions of
    /// these keys. False if `visit` ended that.
    #[inline]
    fn for_each_block(
        self,
        range: &Range<IndexKey>,
        mut visit: impl FnMut(KeyBlock<'t>, Range<usize>) -> ControlFlow<()>,
    ) -> Result<bool, ReadError> {
        let (txn, run, mut row) = match self {
            Self::InHead([]) => return Ok(true),
            Self::InHead(keys) => {
                return Ok(visit(keys.into(), keys.positions(range)).is_continue());
            }
            Self::OnDisk(txn, run, row) => (txn, run, row),
        };
        loop {
            let Some(block) = block::<IndexKey>(&txn.tables.index_runs, run, row)? else {
                return Ok(true);
            };
            let positions = block.positions(range);
            let is_last = positions.start > 0;
            if !positions.is_empty() && visit(block, positions).is_break() {
                return Ok(false);
            }
            if is_last {
                return Ok(true);
            }
            row = txn.index_row_below(BlockKey::new(run, &block.first()).as_bytes())?;
        }
    }
}
