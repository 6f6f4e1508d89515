//! The background indexer, which tails the store's log. No other thread waits for it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tantivy::indexer::{IndexWriterOptions, LogMergePolicy};
use tantivy::{Index, IndexSettings, IndexWriter, ReloadPolicy, TantivyError};
use zeolite_proto::{Seq, Timestamp};
use zeolite_store::{RemovedBlock, create_private_dir};

use super::checkpoint::{Checkpoint, UnindexedRange};
use super::commit_backoff::{CommitBackoff, Tail};
use super::directory::{IndexDirectory, disk_full, remove_index_files};
use super::disk_space::{SpaceLimitedMergePolicy, drop_segment, segment_to_drop};
use super::expunge::Expunger;
use super::followers::FollowerCounter;
use super::removals::{self, RemovalCounts};
use super::schema::{Segment, schema};
use super::segment_writer::add_segments;
use super::{CORRUPT, IndexError, Result, SearchIndex, View, catch_panic};
use crate::limits::{BULK_EVENTS_PER_S, COMMIT_PERIOD, MERGED_DOCUMENTS_MAX, RETRY_PERIOD};

pub struct Indexer {
    index: Arc<SearchIndex>,
    /// `None` before the first event, and after a failure.
    writer: Option<Writer>,
}

impl Indexer {
    pub(super) fn new(index: Arc<SearchIndex>) -> Self {
        let _first_step_reports_it = catch_panic(|| load(&index));
        Self { index, writer: None }
    }

    /// Runs until the index is [closed](SearchIndex::close). After a failure it tries again, and
    /// searches use the last commit meanwhile. [`SearchIndex::problem`] tells the cause.
    pub fn run(mut self, now: impl Fn() -> Timestamp) {
        let mut growth = BulkLoadDetector::default();
        let mut commit_backoff = CommitBackoff::default();
        let mut tail = Tail::default();
        let (mut is_unfinished, mut has_waited) = (false, false);
        while !self.index.is_closed() {
            let start = Instant::now();
            let newest = self.index.store.last_seq();
            // A commit reports the error, if the log is unreadable.
            let can_wait = catch_panic(|| tail.update(&self.index)).is_ok()
                && !is_unfinished
                && !self.needs_repair()
                && !self.index.needs_commit.load(Ordering::Relaxed)
                && commit_backoff.should_defer(tail, start);
            if growth.is_bulk_load(newest, start) {
                self.index.sleep_unless_closed(BulkLoadDetector::PERIOD_MIN);
                continue;
            }
            if can_wait {
                has_waited = true;
                self.index.sleep_unless_commit_is_requested(COMMIT_PERIOD);
                continue;
            }
            self.index.needs_commit.store(false, Ordering::Relaxed);
            let stepped = self.step(now());
            is_unfinished = !matches!(stepped, Ok(false));
            commit_backoff.record_commit(tail, !std::mem::take(&mut has_waited), start);
            let period = match stepped {
                Ok(true) => continue,
                Ok(false) => COMMIT_PERIOD,
                Err(IndexError::Io(error)) if error.kind() == io::ErrorKind::StorageFull => {
                    COMMIT_PERIOD
                }
                Err(_) => RETRY_PERIOD,
            };
            self.index.sleep_unless_closed(period.saturating_sub(start.elapsed()));
        }
    }

    fn needs_repair(&self) -> bool {
        self.index.needs_check.load(Ordering::Relaxed) || !self.index.is_on_disk()
    }

    /// Makes one commit, if the store has changed. True if more work is waiting.
    pub fn step(&mut self, now: Timestamp) -> Result<bool> {
        self.index.space.refresh(&self.index.store);
        let stepped = self.commit(now).and_then(|progress| match progress {
            Progress::CaughtUp => Ok(false),
            Progress::MoreToDo => Ok(true),
            Progress::NoSpace => catch_panic(|| self.make_space()),
        });
        if !self.index.is_closed() {
            *self.index.failure.lock() = stepped.as_ref().err().map(IndexError::to_string);
        }
        stepped
    }

    fn commit(&mut self, now: Timestamp) -> Result<Progress> {
        let needs_check = self.index.needs_check.swap(false, Ordering::Relaxed);
        if needs_check || !self.index.is_on_disk() {
            self.close_writer();
        }
        let Self { index, writer } = self;
        let stepped = catch_panic(|| match writer {
            Some(writer) => writer.step(index, now),
            None if index.store.snapshot()?.committed_seq()? == Seq::ZERO => Ok(Progress::CaughtUp),
            None => writer.insert(Writer::open(index)?).step(index, now),
        });
        stepped.inspect_err(|_| self.close_writer())
    }

    /// Drops segments to free disk space, returning true. If it can't, fails unless caught up.
    fn make_space(&mut self) -> Result<bool> {
        let index = Arc::clone(&self.index);
        if segment_to_drop(&index)?.is_none() {
            let is_behind = index.indexed_through() < index.store.snapshot()?.committed_seq()?;
            return if is_behind { Err(disk_full().into()) } else { Ok(false) };
        }
        self.close_writer();
        let (files, mut checkpoint) = load(&index)?;
        while !index.space.has_recovered()
            && let Some(segment) = segment_to_drop(&index)?
        {
            drop_segment(&index, &files, &mut checkpoint, segment)?;
        }
        Ok(true)
    }

    /// Joins tantivy's merge threads, so that they can't write concurrently with the next writer.
    fn close_writer(&mut self) {
        // Except at shutdown, something has gone wrong, so the next writer must verify the files.
        if !self.index.is_closed() {
            self.index.opener.is_verified.store(false, Ordering::Relaxed);
        }
        if let Some(writer) = self.writer.take() {
            let _nothing_is_lost = writer.tantivy.wait_merging_threads();
        }
    }
}

impl Drop for Indexer {
    fn drop(&mut self) {
        self.index.close();
        self.close_writer();
    }
}

/// Measures how fast the log grows.
#[derive(Default)]
struct BulkLoadDetector {
    last: Option<(Seq, Instant)>,
}

impl BulkLoadDetector {
    /// Minimum measurement window. In a shorter one, a single batch would look like a bulk load.
    const PERIOD_MIN: Duration = Duration::from_millis(200);

    fn is_bulk_load(&mut self, newest: Seq, now: Instant) -> bool {
        self.last.replace((newest, now)).is_some_and(|(seq, time)| {
            let seconds = (now - time).max(Self::PERIOD_MIN).as_secs_f64();
            newest.0.saturating_sub(seq.0) as f64 > BULK_EVENTS_PER_S * seconds
        })
    }
}

enum Progress {
    CaughtUp,
    MoreToDo,
    /// The disk is too full for a commit.
    NoSpace,
}

struct Writer {
    tantivy: IndexWriter,
    checkpoint: Checkpoint,
    removals: RemovalCounts,
    expunger: Expunger,
    followers: FollowerCounter,
}

impl Writer {
    /// Opens the existing index, or creates an empty one if it is missing or unusable.
    fn open(index: &SearchIndex) -> Result<Self> {
        let loaded = catch_panic(|| {
            let (files, checkpoint) = load(index)?;
            if !index.opener.is_verified.load(Ordering::Relaxed) {
                verify_checksums(index, &files)?;
            }
            Ok((files, checkpoint))
        });
        let (files, checkpoint) = match loaded {
            Ok(loaded) => loaded,
            Err(error) if index.is_closed() || matches!(error, IndexError::Store(_)) => {
                return Err(error);
            }
            Err(reason) => (create(index, &reason)?, Checkpoint::empty(index)),
        };
        index.opener.is_verified.store(true, Ordering::Relaxed);
        let options = IndexWriterOptions::builder().num_merge_threads(1).build();
        let tantivy = files.writer_with_options(options)?;
        let mut policy = LogMergePolicy::default();
        policy.set_max_docs_before_merge(MERGED_DOCUMENTS_MAX);
        // By default a quiet relay would rewrite 10,000 events after every seventh commit.
        policy.set_min_layer_size(500);
        policy.set_level_log_size(2.0);
        policy.set_del_docs_ratio_before_merge(0.2);
        let space = Arc::clone(&index.space);
        tantivy.set_merge_policy(Box::new(SpaceLimitedMergePolicy {
            policy,
            dir: index.dir(),
            space,
        }));
        // Delete leftovers from an interrupted commit, whose names the next commit may reuse.
        tantivy.garbage_collect_files().wait()?;
        let (removals, followers) = Default::default();
        Ok(Self { tantivy, checkpoint, removals, expunger: Expunger::default(), followers })
    }

    fn step(&mut self, index: &SearchIndex, now: Timestamp) -> Result<Progress> {
        if !index.space.allows_commit() {
            self.release_files(index, false)?;
            if !index.space.allows_commit() {
                return Ok(Progress::NoSpace);
            }
        }
        let newest = index.store.snapshot()?.committed_seq()?;
        let gap = self.checkpoint.gap.filter(|_| index.space.allows_backfill());
        let deletion = self.removals.find(index)?;
        let has_changes = deletion.is_some() || gap.is_some() || self.checkpoint.through < newest.0;
        if let Some(deletion) = deletion {
            self.tantivy.delete_query(Box::new(deletion))?;
        }
        self.add_new_events(index, newest)?;
        if let Some(gap) = gap {
            self.backfill(index, gap)?;
        }
        self.checkpoint.removed = removals::total_removed(&index.store.snapshot()?)?;
        if has_changes {
            let mut commit = self.tantivy.prepare_commit()?;
            commit.set_payload(&self.checkpoint.to_payload());
            commit.commit()?;
        }
        self.release_files(index, has_changes)?;
        self.expunger.step(index, &mut self.tantivy, now)?;
        let Checkpoint { through, removed, .. } = self.checkpoint;
        let has_more = through < newest.0
            || gap.is_some()
            || self.followers.step(index, (through, removed), now)?;
        Ok(if has_more { Progress::MoreToDo } else { Progress::CaughtUp })
    }

    /// Indexes the events after the checkpoint, and advances it.
    fn add_new_events(&mut self, index: &SearchIndex, newest: Seq) -> Result<()> {
        let checkpoint = &mut self.checkpoint;
        let after = checkpoint.through;
        let through = add_segments(&self.tantivy, index, after, newest.0, |seq, event| {
            checkpoint.add_anchor(seq, event);
            Ok(true)
        })?;
        checkpoint.through = through;
        Ok(())
    }

    /// Reindexes part of the gap, skipping events that an overlapping segment still holds.
    fn backfill(&mut self, index: &SearchIndex, gap: UnindexedRange) -> Result<()> {
        let (mut block, mut indexed) = (None, BTreeSet::new());
        let after = add_segments(&self.tantivy, index, gap.after, gap.through, |seq, _| {
            let number = RemovedBlock::number_of(seq);
            if block.replace(number) != Some(number) {
                indexed = removals::indexed_in_block(index, number)?;
            }
            Ok(seq.0 <= gap.through && !indexed.contains(&seq))
        })?;
        self.checkpoint.gap = (after < gap.through).then_some(UnindexedRange { after, ..gap });
        Ok(())
    }

    /// Makes searches use merged segments, and deletes the files that they replace.
    fn release_files(&self, index: &SearchIndex, has_committed: bool) -> Result<()> {
        let files = self.tantivy.index();
        if has_committed || has_merged(index, files)? {
            publish(index, files, &self.checkpoint)?;
        }
        self.tantivy.garbage_collect_files().wait()?;
        Ok(())
    }
}

/// Opens the on-disk index and publishes it to searches. Fails if it doesn't match the store.
fn load(index: &SearchIndex) -> Result<(Index, Checkpoint)> {
    let files = Index::open(IndexDirectory::open(index)?)?;
    let checkpoint = Checkpoint::parse(&files.load_metas()?.payload.unwrap_or_default(), index)?;
    if files.schema() != schema() {
        return Err(CORRUPT);
    }
    publish(index, &files, &checkpoint)?;
    Ok((files, checkpoint))
}

/// Unlike `Index::validate_checksum` it can be interrupted, and notices missing files.
fn verify_checksums(index: &SearchIndex, files: &Index) -> Result<()> {
    for path in files.load_metas()?.list_segment_files() {
        check_open(index)?;
        let is_optional = path.extension().is_some_and(|end| end == "del" || end == "temp");
        if is_optional && !index.dir().join(&path).exists() {
            continue;
        }
        if !files.directory().validate_checksum(&path).map_err(TantivyError::from)? {
            return Err(CORRUPT);
        }
    }
    Ok(())
}

fn create(index: &SearchIndex, reason: &IndexError) -> Result<Index> {
    *index.view.lock() = View::default();
    create_private_dir(&index.dir())?;
    if remove_index_files(&index.dir())? > 0 {
        tracing::info!(%reason, "rebuilding the search index");
    }
    let settings =
        IndexSettings { docstore_compress_dedicated_thread: false, ..IndexSettings::default() };
    Ok(Index::create(IndexDirectory::open(index)?, schema(), settings)?)
}

/// Makes searches use the last commit.
fn publish(index: &SearchIndex, files: &Index, checkpoint: &Checkpoint) -> Result<()> {
    let reader = files.reader_builder().reload_policy(ReloadPolicy::Manual).try_into()?;
    let searcher = reader.searcher();
    let segments = searcher.segment_readers().iter().map(Segment::open);
    let mut segments = segments.collect::<Result<Vec<_>, _>>()?;
    segments.sort_by_key(|segment| Reverse(segment.seqs.max_value()));
    // The old files are unmapped after the lock is released.
    let old = index.view();
    for segment in &mut segments {
        let id = segment.reader.segment_id();
        if let Some(same) = old.segments.iter().find(|old| old.reader.segment_id() == id) {
            segment.time_blocks.clone_from(&same.time_blocks);
        }
    }
    let (segments, through) = (segments.into(), Seq(checkpoint.through));
    let (has_gap, followers) = (checkpoint.gap.is_some(), Arc::clone(&old.followers));
    *index.view.lock() = View { segments, through, has_gap, followers };
    Ok(())
}

fn has_merged(index: &SearchIndex, files: &Index) -> Result<bool> {
    let current = files.searchable_segment_ids()?;
    Ok(index.view().segments.iter().any(|old| !current.contains(&old.reader.segment_id())))
}

pub(super) fn check_open(index: &SearchIndex) -> io::Result<()> {
    if index.is_closed() { Err(io::ErrorKind::Interrupted.into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Filter, Kind, Verified, Viewer};
    use zeolite_store::{Options, ScanOptions, ScanState, SliceBudget};
    use zeolite_testkit::{Factory, temp_dir};

    use super::*;
    use crate::{SearchKinds, SearchRequest, SearchScan};

    #[test]
    fn only_a_search_that_reads_a_long_tail_wakes_the_indexer() {
        for (notes, words, is_long) in [(3, 1, false), (100, 1, true), (1, 5_000, true)] {
            let (dir, now) = (temp_dir(), Timestamp(1_700_000_000));
            let options = Options { map_bytes: 1 << 28, ..Options::default() };
            let (store, mut admitter, mut committer) =
                zeolite_store::open(dir.path(), options).unwrap();
            let mut factory = Factory::unsigned(1);
            let note = |age| {
                let json = factory.note(0, now.0 - age, &"tea ".repeat(words)).to_string();
                Verified::trusted(EventParser::new().parse(&json).unwrap())
            };
            let admitted = admitter.admit((0..notes).map(note).collect(), now).unwrap();
            committer.commit(vec![admitted.pending]).unwrap();

            let kinds = Arc::new(SearchKinds::new([Kind(1)], Arc::default()));
            let filters = [Filter::from_json(r#"{"search":"tea"}"#).unwrap()].into();
            let request = Arc::new(SearchRequest::new(&filters, &kinds).unwrap());
            let (index, _indexer) = crate::IndexOpener::new(1).open(&store, kinds, Duration::MAX);
            let viewer = Arc::new(Viewer::anonymous(Arc::default()));
            let mut scan = SearchScan::new(&index, &request, ScanOptions::default(), &viewer);
            let mut slice = || scan.slice(now, SliceBudget::UNLIMITED, &mut |_, _| true).unwrap();
            while slice() == ScanState::More {}
            assert_eq!(index.needs_commit.load(Ordering::Relaxed), is_long, "{notes} {words}");
        }
    }

    #[test]
    fn bulk_load_lasts_while_the_log_grows_fast() {
        let (mut growth, start) = (BulkLoadDetector::default(), Instant::now());
        for (ms, seq, expected) in [
            (0, 900_000, false),
            (1, 900_500, false),
            (2_000, 930_000, true),
            (4_000, 990_000, true),
            (6_000, 995_000, false),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(growth.is_bulk_load(Seq(seq), now), expected, "at {ms} ms");
        }
    }
}
