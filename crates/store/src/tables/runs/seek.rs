//! The index keys of one group in one run, piece by piece, without copying them.

use std::ops::Range;

use zeolite_proto::Seq;

use super::block::{Block, KeyBlock};
use super::packed::searched_part;
use super::{BlockKey, block};
use crate::error::ReadError;
use crate::system::{prefetch_line, prefetch_lines};
use crate::tables::keys::{Classes, IndexKey, Prefix, Sieve, Span};
use crate::tables::tree::TreeTxn;
use crate::work::Step;

/// Lines of a block that are fetched for a search in it: those of 300 groups.
const SEARCHED_LINES_MAX: usize = 32;

/// A search for the end of a span in a run on disk.
pub(crate) struct Seek<'a, 't> {
    pub(crate) run: u32,
    pub(crate) span: &'a Span<'a>,
    /// Gets the result; `None` if the run has no keys of the span's group.
    pub(crate) place: &'a mut Option<Pieces<'t>>,
}

/// Goes through a group from its last class down, and through each class from its newest block down.
#[derive(Clone, Copy)]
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
    #[inline]
    pub(crate) fn in_head(keys: &'t [IndexKey], span: &Span<'_>) -> Self {
        Self::new(None, keys.into(), span)
    }

    /// Carries out the seeks, `N` at a time. The processor, and the disk, wait for all their blocks hardly
    /// longer than for one.
    pub(crate) fn on_disk<'a, const N: usize>(
        txn: &'t TreeTxn<'t>,
        seeks: impl IntoIterator<Item = Seek<'a, 't>>,
    ) -> Result<(), ReadError>
    where
        't: 'a,
    {
        let mut seeks = seeks.into_iter().peekable();
        while seeks.peek().is_some() {
            let mut batch = [const { None }; N];
            let mut count = 0;
            for seek in seeks.by_ref().take(N) {
                batch[count] = Some((BlockKey::new(seek.run, &seek.span.end()), seek));
                count += 1;
            }
            let keys =
                batch.each_ref().map(|one| one.as_ref().map_or(&[][..], |(key, _)| key.as_bytes()));
            let rows = txn.index_rows_below::<N>(&keys[..count])?;
            let blocks = rows[..count].iter().flatten().map(|(_, block)| *block);
            blocks.clone().for_each(prefetch_line);
            txn.map.residency.read_together(blocks.clone(), || {
                blocks.for_each(|block| prefetch_lines(searched_part(block), SEARCHED_LINES_MAX));
            });
            for ((_, seek), row) in batch[..count].iter_mut().flatten().zip(&rows) {
                let block = block::<IndexKey>(&txn.tables.index_runs, seek.run, *row)?;
                let pieces = block.map(|block| Self::new(Some((txn, seek.run)), block, seek.span));
                *seek.place = pieces.filter(|pieces| pieces.prefetch_group(seek.span));
            }
        }
        Ok(())
    }

    /// Brings the newest keys of the span's group into the cache. False if the run has none.
    #[inline]
    fn prefetch_group(&self, span: &Span<'_>) -> bool {
        if self.end == 0 {
            return true;
        }
        let last = self.block.group_before(self.end);
        let is_of_span = last.prefix.in_class(0) == span.keys.end.prefix();
        if is_of_span {
            self.block.prefetch_before(last.positions.end);
        }
        is_of_span
    }

    #[inline]
    fn new(run: Option<(&'t TreeTxn<'t>, u32)>, block: KeyBlock<'t>, span: &Span<'_>) -> Self {
        Self { run, block, end: block.end_of_groups(span.end().prefix()), classes: span.classes }
    }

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
