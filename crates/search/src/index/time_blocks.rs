//! Which entries of a segment can lie in a span of time.
//!
//! Entries are in the order of their arrival, which is mostly that of their times or its reverse. So a
//! search for the newest matches reads only a small part of a segment.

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
    /// A range that has all entries of the `wanted` times.
    pub(super) fn entries(
        &self,
        times: &Column<u64>,
        wanted: &RangeInclusive<u64>,
    ) -> Range<DocId> {
        let overlaps = |span: &RangeInclusive<u64>| {
            span.start() <= wanted.end() && wanted.start() <= span.end()
        };
        if !overlaps(&(times.min_value()..=times.max_value())) {
            return 0..0;
        }
        if wanted.contains(&times.min_value()) && wanted.contains(&times.max_value()) {
            return 0..times.num_docs();
        }
        let blocks = self.0.get_or_init(|| read_blocks(times));
        let first = blocks.iter().position(overlaps).unwrap_or(0) as DocId;
        let end = blocks.iter().rposition(overlaps).map_or(0, |last| last + 1) as DocId;
        first * TIME_BLOCK_ENTRIES..times.num_docs().min(end * TIME_BLOCK_ENTRIES)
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
