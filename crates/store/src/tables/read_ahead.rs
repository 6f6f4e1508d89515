//! Read-ahead that follows a B-tree instead of the file.
//!
//! A full table scan, as in `export`, `check`, `repair`, `compact` and search indexing, would
//! otherwise wait for each page in turn. The kernel's read-ahead stops working once page reuse has
//! scattered the table. But branch pages point to the next leaves, and leaves point to their
//! overflow pages, so both can be requested before the reader gets there.
//!
//! ```text
//! window n: the reader    window n + 1: its overflow pages are read    window n + 2: its leaves are read
//! ```
//!
//! Each window is requested in file order, and pages that lie close together share a request, so a
//! sequential table gets large reads and a scattered one gets single pages. The window grows from
//! 24 to 512 leaves as the scan goes on. Only a few milliseconds of disk time are in flight, so
//! that queries are not stuck behind them. All requests are hints, and a corrupt page is skipped.
//!
//! # Batch prefetch
//!
//! Long queries, removals, expiry and tombstone collection know which events they will read next.
//! They request the pages of a few hundred events together, one B-tree level at a time. Queries
//! only do so while recent reads have been slow (`tables/residency.rs`).

mod batch;
mod requests;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

pub(crate) use self::batch::prefetch_log_rows;
use self::requests::Requests;
use super::page::{BRANCH, DEPTH_MAX, HEADER_BYTES, LEAF, Node, u16_at, u64_at};
use crate::limits::{
    GAP_PAGES_MAX, LEAF_GAP_PAGES_MAX, PREFETCHED_BRANCH_PAGES, READ_AHEAD_VALUE_BYTES_MAX,
    READ_AHEAD_WINDOW_LEAVES_MAX, READ_AHEAD_WINDOW_LEAVES_MIN, WINDOW_GROWTH_DIVISOR,
    WINDOW_PAGES_PER_LEAF,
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
    /// False for an empty tree, and for a corrupt page number or depth.
    fn is_plausible(self) -> bool {
        (1..=DEPTH_MAX).contains(&self.depth) && self.page <= PAGE_NUMBER_MAX
    }
}

/// Prefetches pages ahead of a sequential table scan.
pub(crate) struct ReadAhead<'p> {
    pages: Box<dyn Pages + 'p>,
    /// The scan starts after this key.
    after: &'p [u8],
    /// A stack of the subtrees that have not been traversed yet.
    unvisited: Vec<Subtree>,
    /// Leaf pages that are queued or requested, but not yet assigned to a read-ahead window.
    leaves: VecDeque<u64>,
    requests: Requests,
    /// The window that the reader will enter next. `None` before the first row.
    next: Option<Window>,
    /// The number of rows left in the reader's window.
    rows_left: usize,
    /// Rows between bursts of disk requests, chosen to spread them evenly over the current window.
    rows_per_burst: usize,
    /// The number of leaf and overflow pages in all windows so far, including the current one.
    pages_done: u64,
}

#[derive(Default)]
struct Window {
    rows: usize,
    pages: u64,
}

impl<'p> ReadAhead<'p> {
    /// Prepares read-ahead for the keys above `after`, or for the whole table if that is empty.
    pub(crate) fn new(pages: Box<dyn Pages + 'p>, root: Subtree, after: &'p [u8]) -> Self {
        Self {
            pages,
            after,
            unvisited: Vec::from_iter(root.is_plausible().then_some(root)),
            leaves: VecDeque::new(),
            requests: Requests::default(),
            next: None,
            rows_left: 0,
            rows_per_burst: 1,
            pages_done: 0,
        }
    }

    /// Call this once before each row of the scan.
    #[inline]
    pub(crate) fn on_row(&mut self) {
        if self.rows_left == 0 {
            self.advance_window();
        } else if self.rows_left.is_multiple_of(self.rows_per_burst) {
            self.requests.send_burst(&*self.pages);
        }
        self.rows_left = self.rows_left.saturating_sub(1);
    }

    pub(crate) fn pages_done(&self) -> u64 {
        self.pages_done
    }

    /// Moves on to the next window, and requests the rest of its pages. False at the end of the table.
    pub(crate) fn advance_window(&mut self) -> bool {
        let window = self.next.take().unwrap_or_else(|| {
            self.plan_leaves();
            self.plan_window()
        });
        self.pages_done += window.pages;
        self.next = Some(self.plan_window());
        self.rows_left = window.rows;
        self.rows_per_burst = (window.rows / (self.requests.bursts() + 1)).max(1);
        window.pages > 0
    }

    /// Sends all queued disk requests, and queues the requests for the next window.
    fn plan_window(&mut self) -> Window {
        self.requests.send_all(&*self.pages);
        let (mut window, mut overflow_values) = (Window::default(), Vec::new());
        while window.pages < self.window_leaves() * WINDOW_PAGES_PER_LEAF
            && let Some(number) = self.leaves.pop_front()
        {
            window.pages += 1;
            let page = self.pages.page(number).unwrap_or_default();
            for row in nodes(&page, number, LEAF).filter(|row| row.key > self.after) {
                let value = overflow_pages(&row, page.len(), usize::MAX);
                window.rows += 1;
                window.pages += value.end - value.start;
                overflow_values.push(value);
            }
        }
        // The leaves go first, so that they have arrived when the next window is planned.
        self.plan_leaves();
        self.requests.plan(overflow_values, GAP_PAGES_MAX);
        window
    }

    fn window_leaves(&self) -> u64 {
        (self.pages_done / WINDOW_GROWTH_DIVISOR)
            .clamp(READ_AHEAD_WINDOW_LEAVES_MIN, READ_AHEAD_WINDOW_LEAVES_MAX)
    }

    fn plan_leaves(&mut self) {
        let mut leaves = Vec::new();
        // Count branch pages toward the limit too, since corrupt ones may never lead to a leaf.
        for _ in self.leaves.len() as u64..self.window_leaves() {
            match self.unvisited.pop() {
                Some(Subtree { page, depth: 1 }) => leaves.push(page),
                Some(branch) => self.enter(branch),
                None => break,
            }
        }
        self.requests.plan(single_pages(&leaves), LEAF_GAP_PAGES_MAX);
        self.leaves.extend(leaves);
    }

    fn enter(&mut self, branch: Subtree) {
        let page = self.pages.page(branch.page).unwrap_or_default();
        let children: Vec<_> = nodes(&page, branch.page, BRANCH).collect();
        let children = children.iter().skip(child_with(&children, self.after)).rev();
        let depth = branch.depth - 1;
        self.unvisited.extend(children.map(|child| Subtree { page: child.child_page(), depth }));
        // Prefetch the next branch pages, which are needed to plan later windows.
        let branches = self.unvisited.iter().rev().filter(|subtree| subtree.depth > 1);
        for branch in branches.take(PREFETCHED_BRANCH_PAGES) {
            self.pages.request(branch.page..branch.page + 1);
        }
    }
}

/// The position of the child that would hold `key`. The first child has no key of its own.
fn child_with(children: &[Node<'_>], key: &[u8]) -> usize {
    children.get(1..).map_or(0, |later| later.partition_point(|child| child.key <= key))
}

/// The page's nodes, or none if the page does not have this number and these flags.
fn nodes(page: &[u8], number: u64, flags: u16) -> impl Iterator<Item = Node<'_>> {
    let is_expected = u64_at(page, 0) == Some(number) && u16_at(page, 10) == Some(flags);
    let end = u16_at(page, 12).filter(|_| is_expected).map_or(0, usize::from);
    let offsets = page.get(HEADER_BYTES..end).unwrap_or_default().as_chunks().0;
    offsets.iter().filter_map(|offset| Node::at(page, u16::from_le_bytes(*offset).into()))
}

/// The overflow pages that hold the first `bytes_max` of a row's value. Empty if it is inline.
fn overflow_pages(row: &Node<'_>, page_bytes: usize, bytes_max: usize) -> Range<u64> {
    let bytes = row.value_bytes().min(bytes_max).min(READ_AHEAD_VALUE_BYTES_MAX);
    let pages = (HEADER_BYTES + bytes).div_ceil(page_bytes) as u64;
    let first = row.overflow_page().filter(|first| *first <= PAGE_NUMBER_MAX);
    first.map_or(0..0, |first| first..first + pages)
}

fn single_pages(numbers: &[u64]) -> impl Iterator<Item = Range<u64>> {
    numbers.iter().map(|number| *number..number + 1)
}
