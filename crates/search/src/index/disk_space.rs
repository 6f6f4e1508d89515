//! How the index shares a nearly full disk with the store, whose file never shrinks.
//!
//! 1. Merges become smaller, so that their output fits.
//! 2. Commits wait. Searches read the newest events from the log meanwhile.
//! 3. Before the log's tail gets too long for that, the oldest segments are dropped, which takes no
//!    space. The checkpoint records the gap, and the indexer fills it when there is space again.

use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tantivy::index::SegmentId;
use tantivy::indexer::{LogMergePolicy, MergeCandidate, MergePolicy};
use tantivy::{Directory, DocId, Index, SegmentMeta, TantivyError};
use zeolite_proto::Seq;
use zeolite_store::{Snapshot, Store, free_on_disk};

use super::checkpoint::Checkpoint;
use super::directory::META_FILE;
use super::schema::Segment;
use super::{Result, SearchIndex};
use crate::limits::{COMMIT_DISK_BYTES_MIN, SAMPLED_ENTRIES, TAIL_EVENTS_MAX};

/// Tracks the disk space available to the index. It caches the store's space requirements, because
/// tantivy's threads may outlive the store.
#[derive(Debug)]
pub(super) struct DiskSpace {
    store_dir: PathBuf,
    index_dir: PathBuf,
    store_needs: AtomicUsize,
    store_reserve: AtomicUsize,
}

impl DiskSpace {
    pub(super) fn new(store: &Store, index_dir: PathBuf) -> Self {
        Self {
            index_dir,
            store_dir: store.dir().to_owned(),
            store_needs: store.disk_bytes_needed().into(),
            store_reserve: store.reserve_bytes().into(),
        }
    }

    pub(super) fn refresh(&self, store: &Store) {
        self.store_needs.store(store.disk_bytes_needed(), Ordering::Relaxed);
        self.store_reserve.store(store.reserve_bytes(), Ordering::Relaxed);
    }

    pub(super) fn available_bytes(&self) -> usize {
        self.available_bytes_after_freeing(0)
    }

    fn available_bytes_after_freeing(&self, bytes: usize) -> usize {
        let (dir, store_needs) = if is_on_another_disk(&self.index_dir, &self.store_dir) {
            (&self.index_dir, 0)
        } else {
            (&self.store_dir, self.store_needs.load(Ordering::Relaxed))
        };
        free_on_disk(dir).unwrap_or(usize::MAX).saturating_add(bytes).saturating_sub(store_needs)
    }

    /// The store's reserve on the index's disk.
    fn reserve_bytes(&self) -> usize {
        let is_apart = is_on_another_disk(&self.index_dir, &self.store_dir);
        if is_apart { 0 } else { self.store_reserve.load(Ordering::Relaxed) }
    }

    /// The minimum free space. With less, merges would be too small to limit the segment count.
    fn free_bytes_min(&self) -> usize {
        COMMIT_DISK_BYTES_MIN.max(self.reserve_bytes() / 16)
    }

    pub(super) fn allows_commit(&self) -> bool {
        self.available_bytes() >= self.free_bytes_min()
    }

    /// Whether to stop dropping segments. The backfill threshold is higher, for hysteresis.
    pub(super) fn has_recovered(&self) -> bool {
        self.available_bytes() >= 2 * self.free_bytes_min()
    }

    pub(super) fn allows_backfill(&self) -> bool {
        self.available_bytes() >= 3 * self.free_bytes_min()
    }

    /// The maximum output size of a merge. Merges may use only a small part of the store's reserve,
    /// because the store rejects events while its reserve is in use.
    pub(super) fn merge_bytes_max(&self) -> usize {
        let (spare, reserve) = (self.available_bytes(), self.reserve_bytes());
        (spare.saturating_sub(reserve / 2) / 2).max(reserve / 8).min(spare / 2)
    }
}

fn is_on_another_disk(dir: &Path, other: &Path) -> bool {
    matches!((dir.metadata(), other.metadata()), (Ok(dir), Ok(other)) if dir.dev() != other.dev())
}

/// The sizes of the index's files, summed by the segment id that their names start with.
pub(super) struct SegmentSizes(HashMap<String, u64>);

impl SegmentSizes {
    /// Files that cannot be read count as empty: the write that follows reports the error.
    pub(super) fn read(dir: &Path) -> Self {
        let mut sizes = HashMap::new();
        for entry in dir.read_dir().into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let id = name.split('.').next().unwrap_or_default().to_owned();
            *sizes.entry(id).or_default() += entry.metadata().map_or(0, |file| file.len());
        }
        Self(sizes)
    }

    /// The segment's estimated size without its deleted documents.
    pub(super) fn live_bytes(&self, segment: &SegmentMeta) -> usize {
        let bytes = self.0.get(&segment.id().uuid_string()).copied().unwrap_or(0);
        (bytes * u64::from(segment.num_docs()) / u64::from(segment.max_doc().max(1))) as usize
    }

    fn total_bytes(&self) -> usize {
        self.0.values().sum::<u64>() as usize
    }
}

/// Proposes the merges of `policy` that fit on the disk.
#[derive(Debug)]
pub(super) struct SpaceLimitedMergePolicy {
    pub(super) policy: LogMergePolicy,
    pub(super) dir: PathBuf,
    pub(super) space: Arc<DiskSpace>,
}

impl MergePolicy for SpaceLimitedMergePolicy {
    fn compute_merge_candidates(&self, segments: &[SegmentMeta]) -> Vec<MergeCandidate> {
        let (sizes, mut bytes_left) = (SegmentSizes::read(&self.dir), self.space.merge_bytes_max());
        let mut small = segments.to_vec();
        small.retain(|segment| sizes.live_bytes(segment) <= bytes_left / 2);
        let mut merges = Vec::new();
        for MergeCandidate(ids) in self.policy.compute_merge_candidates(&small) {
            let mut fitting = Vec::new();
            for segment in small.iter().filter(|segment| ids.contains(&segment.id())) {
                if let Some(rest) = bytes_left.checked_sub(sizes.live_bytes(segment)) {
                    bytes_left = rest;
                    fitting.push(segment.id());
                }
            }
            // Don't merge a single segment, unless that is what the policy proposed.
            if fitting.len() >= ids.len().min(2) {
                merges.push(MergeCandidate(fitting));
            }
        }
        merges
    }
}

/// Picks a segment to drop: one whose events are mostly removed or, if urgent, the oldest.
pub(super) fn segment_to_drop(index: &SearchIndex) -> Result<Option<SegmentId>> {
    let (view, snapshot) = (index.view(), index.store.snapshot()?);
    for segment in view.segments.iter().rev() {
        let entries = segment.reader.max_doc() as usize;
        let sample = (0..entries as DocId).step_by(entries.div_ceil(SAMPLED_ENTRIES).max(1));
        if 2 * sample.clone().filter(|doc| is_stored(&snapshot, segment, *doc)).count()
            < sample.len()
        {
            return Ok(Some(segment.reader.segment_id()));
        }
    }
    let is_urgent = snapshot.ceiling().0.saturating_sub(view.through.0) > TAIL_EVENTS_MAX / 2;
    let index_bytes = SegmentSizes::read(&index.dir()).total_bytes();
    let helps =
        index.space.available_bytes_after_freeing(index_bytes) >= index.space.free_bytes_min();
    let oldest = view.segments.last().filter(|_| is_urgent && helps);
    Ok(oldest.map(|segment| segment.reader.segment_id()))
}

/// Removes a segment from searches and from disk. No writer may be open.
///
/// The files go first, since the disk may have no space even for `meta.json`. A crash in between leads
/// to a rebuild.
pub(super) fn drop_segment(
    index: &SearchIndex,
    files: &Index,
    checkpoint: &mut Checkpoint,
    id: SegmentId,
) -> Result<()> {
    let mut view = index.view();
    let (dropped, kept): (Vec<_>, Vec<_>) =
        view.segments.iter().cloned().partition(|segment| segment.reader.segment_id() == id);
    for segment in dropped {
        let snapshot = index.store.snapshot()?;
        if (0..segment.reader.max_doc()).any(|doc| is_stored(&snapshot, &segment, doc)) {
            checkpoint.widen_gap(segment.seqs.min_value(), segment.seqs.max_value());
        }
    }
    view.segments = kept.into();
    view.has_gap = checkpoint.gap.is_some();
    *index.view.lock() = view;

    let mut meta = files.load_metas()?;
    meta.segments.retain(|segment| segment.id() != id);
    meta.payload = Some(checkpoint.to_payload());
    for entry in index.dir().read_dir()? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(&id.uuid_string()) {
            fs::remove_file(entry.path())?;
        }
    }
    let json = serde_json::to_vec(&meta).map_err(TantivyError::from)?;
    Ok(files.directory().atomic_write(Path::new(META_FILE), &json)?)
}

/// An event that cannot be read counts as stored.
fn is_stored(snapshot: &Snapshot<'_>, segment: &Segment, doc: DocId) -> bool {
    segment.seqs.first(doc).is_some_and(|seq| !matches!(snapshot.get(Seq(seq)), Ok(None)))
}
