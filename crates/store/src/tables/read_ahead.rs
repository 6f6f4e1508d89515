//! Read-ahead that follows a tree instead of the file.
//!
//! The kernel can only guess that the next pages of the file are wanted, which stops being true once a
//! store has reused its pages. The branches of a tree name the leaves that come next, and the leaves name
//! their long values. So both are requested before a reader gets there, wherever they lie.
//!
//! ```text
//! branches --> leaves in flight --> rows whose long values are in flight --> the reader
//! ```
//!
//! Neighbouring pages share a request. Only a few milliseconds of disk time are in flight, so that the
//! reads of clients never queue for long. Everything here is a hint: a corrupt page is skipped.

mod batch;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

pub(crate) use self::batch::prefetch_log_rows;
use super::page::{BRANCH, DEPTH_MAX, HEADER_BYTES, LEAF, Node, u16_at, u64_at};
use crate::limits::{
    DENSE_GAP_PAGES_MAX, READ_AHEAD_PAGES, READ_AHEAD_VALUE_BYTES_MAX, READ_AHEAD_WINDOWS,
    REQUEST_COST_PAGES,
};

/// Page numbers have 48 bits, so sums of them cannot overflow.
const PAGE_NUMBER_MAX: u64 = (1 << 48) - 1;

/// The pages of a store, in its memory map or in its file.
pub(crate) trait Pages {
    /// `None` if there is no such page.
    fn page(&self, number: u64) -> Option<Cow<'_, [u8]>>;

    /// Starts to read these pages from the disk, without waiting for them.
    fn request(&self, numbers: Range<u64>);
}

#[derive(Clone, Copy)]
pub(crate) struct Subtree {
    pub(crate) page: u64,
    /// 1 for a leaf.
    pub(crate) depth: u16,
}

impl Subtree {
    /// False for an empty tree, and for a corrupt description.
    fn is_plausible(self) -> bool {
        (1..=DEPTH_MAX).contains(&self.depth) && self.page <= PAGE_NUMBER_MAX
    }
}

/// Stays ahead of a walk over the rows of a table.
pub(crate) struct ReadAhead<'p> {
    pages: Box<dyn Pages + 'p>,
    /// The walk begins after this key.
    after: &'p [u8],
    /// The rest of the tree. The next part is the last.
    unvisited: Vec<Subtree>,
    /// Leaves that were requested together, and have not been read.
    windows: VecDeque<Vec<u64>>,
    /// For each row of the leaves that were read, the pages of its long value, not yet requested.
    long_values: VecDeque<Range<u64>>,
    is_dense: bool,
    /// Rows that are fully requested, and that the walk has not reached.
    rows_ahead: usize,
    /// The part of `rows_ahead` that the last step added.
    rows_of_step: usize,
    /// The leaves that were read, and the pages of the long values that were requested.
    pages_done: u64,
}

impl<'p> ReadAhead<'p> {
    /// An empty `after` stands for the whole table.
    pub(crate) fn new(pages: Box<dyn Pages + 'p>, root: Subtree, after: &'p [u8]) -> Self {
        Self {
            pages,
            after,
            unvisited: Vec::from_iter(root.is_plausible().then_some(root)),
            windows: VecDeque::new(),
            long_values: VecDeque::new(),
            is_dense: false,
            rows_ahead: 0,
            rows_of_step: 0,
            pages_done: 0,
        }
    }

    /// Call this once for each row of the walk.
    #[inline]
    pub(crate) fn on_row(&mut self) {
        self.rows_ahead = self.rows_ahead.saturating_sub(1);
        if self.rows_ahead <= self.rows_of_step {
            self.step();
        }
    }

    pub(crate) fn pages_done(&self) -> u64 {
        self.pages_done
    }

    /// Requests some more rows. False at the end of the table.
    pub(crate) fn step(&mut self) -> bool {
        if self.long_values.is_empty() && !self.read_window() {
            return false;
        }
        let (mut wanted, mut cost) = (Vec::new(), 0);
        self.rows_of_step = 0;
        while cost < READ_AHEAD_PAGES
            && let Some(value) = self.long_values.pop_front()
        {
            self.rows_of_step += 1;
            if !value.is_empty() {
                cost += added_cost(wanted.last(), &value, gap_max(false));
                self.pages_done += value.end - value.start;
                wanted.push(value);
            }
        }
        self.rows_ahead += self.rows_of_step;
        coalesce(wanted, gap_max(false)).into_iter().for_each(|pages| self.pages.request(pages));
        true
    }

    /// Reads the leaves that were requested first, and requests others. False if there are none.
    fn read_window(&mut self) -> bool {
        if self.windows.is_empty() {
            self.request_window();
        }
        let Some(leaves) = self.windows.pop_front() else { return false };
        for &number in &leaves {
            let page = self.pages.page(number).unwrap_or_default();
            let rows = nodes(&page, number, LEAF).filter(|row| row.key > self.after);
            self.long_values.extend(rows.map(|row| long_pages(&row, page.len(), usize::MAX)));
        }
        self.pages_done += leaves.len() as u64;
        self.is_dense = is_dense(single_pages(&leaves).chain(self.long_values.iter().cloned()));
        while self.windows.len() < READ_AHEAD_WINDOWS && self.request_window() {}
        true
    }

    /// False at the end of the table.
    fn request_window(&mut self) -> bool {
        let gap_max = gap_max(self.is_dense);
        let (mut wanted, mut cost) = (Vec::new(), 0);
        while cost < READ_AHEAD_PAGES
            && let Some(subtree) = self.unvisited.pop()
        {
            if subtree.depth == 1 {
                let leaf = subtree.page..subtree.page + 1;
                cost += added_cost(wanted.last(), &leaf, gap_max);
                wanted.push(leaf);
            } else {
                cost += 1;
                self.enter(subtree);
            }
        }
        if cost == 0 {
            return false;
        }
        self.windows.push_back(wanted.iter().map(|leaf| leaf.start).collect());
        coalesce(wanted, gap_max).into_iter().for_each(|pages| self.pages.request(pages));
        true
    }

    fn enter(&mut self, branch: Subtree) {
        let page = self.pages.page(branch.page).unwrap_or_default();
        let children: Vec<_> = nodes(&page, branch.page, BRANCH).collect();
        let children = children.iter().skip(child_with(&children, self.after)).rev();
        let depth = branch.depth - 1;
        self.unvisited.extend(children.map(|child| Subtree { page: child.page_below(), depth }));
    }
}

/// The position of the child that would hold `key`. The first child has no key of its own.
fn child_with(children: &[Node<'_>], key: &[u8]) -> usize {
    children.get(1..).map_or(0, |later| later.partition_point(|child| child.key <= key))
}

/// None unless the page has this number and these flags.
fn nodes(page: &[u8], number: u64, flags: u16) -> impl Iterator<Item = Node<'_>> {
    let is_expected = u64_at(page, 0) == Some(number) && u16_at(page, 10) == Some(flags);
    let end = u16_at(page, 12).filter(|_| is_expected).map_or(0, usize::from);
    let offsets = page.get(HEADER_BYTES..end).unwrap_or_default().as_chunks().0;
    offsets.iter().filter_map(|offset| Node::at(page, u16::from_le_bytes(*offset).into()))
}

/// The pages with the first `bytes_max` of a row's value. Empty if the leaf itself holds the value.
fn long_pages(row: &Node<'_>, page_bytes: usize, bytes_max: usize) -> Range<u64> {
    let bytes = row.value_bytes().min(bytes_max).min(READ_AHEAD_VALUE_BYTES_MAX);
    let pages = (HEADER_BYTES + bytes).div_ceil(page_bytes) as u64;
    let first = row.long_page().filter(|first| *first <= PAGE_NUMBER_MAX);
    first.map_or(0..0, |first| first..first + pages)
}

fn single_pages(numbers: &[u64]) -> impl Iterator<Item = Range<u64>> {
    numbers.iter().map(|number| *number..number + 1)
}

/// The longest gap between two wanted pages that is read along with them. In a dense part of the file
/// the gaps between leaves hold their long values, which are not known yet.
fn gap_max(is_dense: bool) -> u64 {
    if is_dense { DENSE_GAP_PAGES_MAX } else { REQUEST_COST_PAGES - 1 }
}

/// Whether at least half of the pages would be useful if these were read as a dense part of the file.
fn is_dense(wanted: impl Iterator<Item = Range<u64>>) -> bool {
    let total = |ranges: &[Range<u64>]| ranges.iter().map(|it| it.end - it.start).sum::<u64>();
    let wanted: Vec<_> = wanted.filter(|pages| !pages.is_empty()).collect();
    2 * total(&wanted) >= total(&coalesce(wanted, gap_max(true)))
}

/// The disk time, in pages, that `next` adds to a list of requests that ends with `last`.
fn added_cost(last: Option<&Range<u64>>, next: &Range<u64>, gap_max: u64) -> u64 {
    match last {
        Some(last) if (last.end..=last.end + gap_max).contains(&next.start) => next.end - last.end,
        _ => REQUEST_COST_PAGES.max(next.end - next.start),
    }
}

/// Sorts ranges of pages, and joins those that are at most `gap_max` apart.
fn coalesce(mut ranges: Vec<Range<u64>>, gap_max: u64) -> Vec<Range<u64>> {
    ranges.sort_unstable_by_key(|range| range.start);
    ranges.dedup_by(|next, last| {
        let is_near = next.start <= last.end + gap_max;
        if is_near {
            last.end = last.end.max(next.end);
        }
        is_near
    });
    ranges
}
