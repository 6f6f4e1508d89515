//! Which entries of a segment can lie in a span of time.
//!
//! Entries are in the order of their arrival, which is mostly that of their times or its reverse, and a
//! merge joins several such series. So a search for the newest matches reads only small parts of a segment.

use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use tantivy::DocId;
use tantivy::columnar::Column;

use crate::limits::TIME_BLOCK_ENTRIES;

/// The oldest and the newest time in each block of entries. They are read at the first need, and clones
/// share them.
#[derive(Clone, Default)]
pub(super) struct TimeBlocks(Arc<OnceLock<Vec<RangeInclusive<u64>>>>);

impl TimeBlocks {
    /// Ascending ranges that have all entries of the `wanted` times.
    pub(super) fn entries(
        &self,
        times: &Column<u64>,
        wanted: &RangeInclusive<u64>,
    ) -> Vec<Range<DocId>> {
        let overlaps = |span: &RangeInclusive<u64>| {
            span.start() <= wanted.end() && wanted.start() <= span.end()
        };
        if !overlaps(&(times.min_value()..=times.max_value())) {
            return Vec::new();
        }
        if wanted.contains(&times.min_value()) && wanted.contains(&times.max_value()) {
            return Vec::from_iter(Some(0..times.num_docs()));
        }
        let blocks = self.0.get_or_init(|| read_blocks(times));
        let mut ranges: Vec<Range<DocId>> = Vec::new();
        for (number, _) in (0..).zip(blocks).filter(|(_, span)| overlaps(span)) {
            let start = number * TIME_BLOCK_ENTRIES;
            let end = times.num_docs().min(start + TIME_BLOCK_ENTRIES);
            match ranges.last_mut() {
                Some(last) if last.end == start => last.end = end,
                _ => ranges.push(start..end),
            }
        }
        ranges
    }
}

fn read_blocks(times: &Column<u64>) -> Vec<RangeInclusive<u64>> {
    let mut blocks = Vec::new();
    for start in (0..times.num_docs()).step_by(TIME_BLOCK_ENTRIES as usize) {
        let docs = start..times.num_docs().min(start + TIME_BLOCK_ENTRIES);
        let (mut oldest, mut newest) = (u64::MAX, 0);
        for time in docs.filter_map(|doc| times.first(doc)) {
            oldest = oldest.min(time);
            newest = newest.max(time);
        }
        blocks.push(oldest..=newest);
    }
    blocks
}
