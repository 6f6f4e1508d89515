//! The index keys of one group in one run, piece by piece, without copying them.

use std::hint::black_box;
use std::ops::Range;

use zeolite_proto::Seq;

use super::block::{Block, KeyBlock};
use super::packed::searched_part;
use super::{BlockKey, block};
use crate::error::ReadError;
use crate::limits::CACHE_LINE_BYTES;
use crate::tables::keys::{Classes, IndexKey, Prefix, Sieve, Span};
use crate::tables::tree::{Row, TreeTxn};
use crate::work::Step;

/// Where the keys of a span end in a run.
#[derive(Clone, Copy)]
pub(crate) enum RunKeys<'t> {
    InHead(&'t [IndexKey]),
    /// With the last row that begins below the end of the span.
    OnDisk(&'t TreeTxn<'t>, u32, Option<Row<'t>>),
}

impl<'t> RunKeys<'t> {
    /// The search finds a block, and does not read it.
    pub(crate) fn on_disk(
        txn: &'t TreeTxn<'t>,
        run: u32,
        span: &Span<'_>,
    ) -> Result<Self, ReadError> {
        Ok(Self::OnDisk(txn, run, txn.index_row_below(BlockKey::new(run, &span.end()).as_bytes())?))
    }

    /// Brings the beginnings of the blocks into the cache: their headers, and the prefixes of their groups.
    /// Each search would wait for one line after the other.
    #[inline]
    pub(crate) fn touch_all(txn: &TreeTxn<'_>, all: &[Option<Self>]) {
        let blocks = all.iter().filter_map(|keys| match keys {
            Some(Self::OnDisk(_, _, Some((_, block)))) => Some(*block),
            _ => None,
        });
        let touch =
            |bytes: &[u8]| bytes.iter().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ byte);
        txn.map.residency.read_together(blocks.clone(), || {
            black_box(blocks.clone().fold(0, |sum, block| sum ^ block.first().unwrap_or(&0)));
        });
        black_box(blocks.fold(0, |sum, block| sum ^ touch(searched_part(block))));
    }

    #[inline]
    pub(crate) fn pieces(self, span: &Span<'_>) -> Result<Pieces<'t>, ReadError> {
        let (block, run) = match self {
            Self::InHead(keys) => (Some(keys.into()), None),
            Self::OnDisk(txn, run, row) => {
                (block::<IndexKey>(&txn.tables.index_runs, run, row)?, Some((txn, run)))
            }
        };
        let mut pieces =
            Pieces { run, block: KeyBlock::InMemory(&[]), end: 0, classes: span.classes };
        pieces.enter(block, span.end().prefix());
        Ok(pieces)
    }
}

/// Goes through a group from its last class down, and through each class from its newest block down.
pub(crate) struct Pieces<'t> {
    /// `None` in the head, where a run is one block.
    run: Option<(&'t TreeTxn<'t>, u32)>,
    block: KeyBlock<'t>,
    /// Where the part of the block ends that is still to be looked at.
    end: usize,
    /// The classes that may have more keys.
    classes: Classes,
}

impl<'t> Pieces<'t> {
    /// The next piece with keys in this range, which may shrink from call to call.
    #[inline]
    pub(crate) fn next(&mut self, range: &Range<IndexKey>) -> Result<Option<Piece<'t>>, ReadError> {
        let prefix = range.end.prefix();
        while let Some(last_class) = self.classes.last() {
            if self.end == 0 {
                self.go_below(range.end.with_prefix(prefix.in_class(last_class)))?;
                continue;
            }
            let group = self.block.group_before(self.end);
            self.end = group.start;
            if group.prefix.in_class(0) != prefix {
                break;
            }
            let class = group.prefix.class();
            self.classes = self.classes.through(class);
            if self.classes.last() != Some(class) {
                continue;
            }
            let Range { start, end } = self.block.within(&group, range);
            if start > 0 {
                self.classes = self.classes.below(class);
            }
            if start < end {
                return Ok(Some(Piece { block: self.block, prefix, class, positions: start..end }));
            }
        }
        Ok(None)
    }

    /// Leaves out the older keys of this piece's class.
    pub(crate) fn end_class(&mut self, piece: &Piece<'_>) {
        self.classes = self.classes.below(piece.class);
    }

    /// Goes on in the last of the earlier blocks that has keys below the bound.
    fn go_below(&mut self, bound: IndexKey) -> Result<(), ReadError> {
        let mut earlier = None;
        if let Some((txn, run)) = self.run {
            let key = BlockKey::new(run, &bound.min(self.block.first()));
            let row = txn.index_row_below(key.as_bytes())?;
            earlier = block::<IndexKey>(&txn.tables.index_runs, run, row)?;
            // Only in a damaged tree does a search lead to a later block.
            if earlier.is_some_and(|earlier| earlier.first() >= self.block.first()) {
                return Err(txn.tables.index_runs.damaged());
            }
        }
        self.enter(earlier, bound.prefix());
        Ok(())
    }

    #[inline]
    fn enter(&mut self, block: Option<KeyBlock<'t>>, last: Prefix) {
        match block {
            Some(block) => (self.block, self.end) = (block, block.end_of_groups(last)),
            None => self.classes = Classes::NONE,
        }
    }
}

/// Keys of one class that lie side by side; at least one. They are given in the first class.
pub(crate) struct Piece<'t> {
    block: KeyBlock<'t>,
    prefix: Prefix,
    class: u32,
    positions: Range<usize>,
}

impl Piece<'_> {
    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    #[inline]
    pub(crate) fn least(&self) -> IndexKey {
        self.block.key(self.prefix, self.positions.start)
    }

    #[inline]
    pub(crate) fn greatest(&self) -> IndexKey {
        self.block.key(self.prefix, self.positions.end - 1)
    }

    /// Appends the greatest `max` keys that pass the sieve, greatest first.
    #[inline]
    pub(crate) fn push_greatest(&self, max: usize, sieve: Option<&Sieve>, out: &mut Vec<IndexKey>) {
        let Range { start, mut end } = self.positions;
        let Some(sieve) = sieve else {
            return self.block.copy_down(self.prefix, end - max.min(self.len())..end, out);
        };
        for _ in 0..max {
            let Some(at) = self.block.last_passing(start..end, sieve) else {
                end = start;
                break;
            };
            out.push(self.block.key(self.prefix, at));
            end = at;
        }
        sieve.count_tested(self.positions.end - end);
        Step::Skim.count(self.positions.end - end);
    }

    pub(crate) fn for_each_seq(&self, visit: impl FnMut(Seq)) {
        self.block.for_each_seq(self.positions.clone(), visit);
    }
}
