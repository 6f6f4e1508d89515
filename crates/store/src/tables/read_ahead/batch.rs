//! Fetches the pages of many events at once, level by level.

use std::hint::black_box;
use std::ops::Range;
use std::time::Instant;

use zeolite_proto::Seq;

use super::{
    Pages, Subtree, added_cost, child_with, coalesce, gap_max, is_dense, long_pages, nodes,
    single_pages,
};
use crate::limits::{READ_AHEAD_PAGES, SLOW_PAGE};
use crate::tables::page::{BRANCH, LEAF};
use crate::tables::residency::Residency;
use crate::tables::seq_key;

/// Returns when the leaves with these events are in memory, and the first `bytes_max` of each long
/// record are on their way.
pub(crate) fn prefetch_log_rows(
    pages: &dyn Pages,
    root: Subtree,
    mut seqs: Vec<Seq>,
    bytes_max: usize,
    residency: &Residency,
) {
    if !root.is_plausible() {
        return;
    }
    seqs.sort_unstable();
    let mut level = vec![(root.page, &seqs[..])];
    for _ in 1..root.depth {
        let branches: Vec<_> = level.iter().map(|(number, _)| *number).collect();
        if branches.len() > 1 {
            fetch(pages, coalesce(single_pages(&branches).collect(), 0), residency);
        }
        level = children(pages, &level);
    }
    let leaves: Vec<_> = level.iter().map(|(number, _)| *number).collect();
    // Between the leaves of a sparse selection lie other events, however dense the file is.
    let span = seqs.first().zip(seqs.last()).map_or(0, |(first, last)| last.0 - first.0);
    let gap_max = gap_max(residency.is_dense() && span <= 2 * seqs.len() as u64);
    fetch(pages, coalesce(single_pages(&leaves).collect(), gap_max), residency);

    let mut long_values = Vec::new();
    for (number, seqs) in level {
        let page = pages.page(number).unwrap_or_default();
        let rows = nodes(&page, number, LEAF).filter(|row| row.long_page().is_some());
        let rows = rows.filter(|row| row.seq().is_some_and(|seq| seqs.contains(&Seq(seq))));
        long_values.extend(rows.map(|row| long_pages(&row, page.len(), bytes_max)));
    }
    residency.set_dense(is_dense(single_pages(&leaves).chain(long_values.iter().cloned())));
    fetch(pages, coalesce(long_values, 0), residency);
}

/// Divides the sorted seqs of each branch among its children.
fn children<'s>(pages: &dyn Pages, branches: &[(u64, &'s [Seq])]) -> Vec<(u64, &'s [Seq])> {
    let mut below = Vec::new();
    for (number, seqs) in branches {
        let page = pages.page(*number).unwrap_or_default();
        let children: Vec<_> = nodes(&page, *number, BRANCH).collect();
        let position = |seq: &Seq| child_with(&children, &seq_key(*seq));
        for seqs in seqs.chunk_by(|a, b| position(a) == position(b)) {
            below.extend(children.get(position(&seqs[0])).map(|child| (child.page_below(), seqs)));
        }
    }
    below
}

/// Makes the requests in bursts, and waits for the last request of each burst.
fn fetch(pages: &dyn Pages, requests: Vec<Range<u64>>, residency: &Residency) {
    let mut cost = 0;
    let mut requests = requests.into_iter().peekable();
    while let Some(request) = requests.next() {
        cost += added_cost(None, &request, 0);
        pages.request(request.clone());
        if cost >= READ_AHEAD_PAGES || requests.peek().is_none() {
            cost = 0;
            let start = Instant::now();
            black_box(pages.page(request.start).map(|page| page[0]));
            if start.elapsed() >= SLOW_PAGE {
                residency.set_cold();
            }
        }
    }
}
