//! The on-disk index in the store's `search` directory. It can always be rebuilt from the log.
//!
//! | | modules |
//! |---|---|
//! | on disk | `schema`: fields and keys; `checkpoint`: progress; `directory`: its files; `disk_space`: a full disk |
//! | writing | `indexer`: follows the log; `segment_writer`; `builder`: one new segment; `commit_backoff`; `removals`; `expunge`; `followers` |
//! | reading | `scan`: a `REQ`; `search`: one filter; `segment_search`: postings; `hits`; `rank`; `time_blocks`; `timer` |

mod builder;
mod checkpoint;
mod commit_backoff;
mod directory;
mod disk_space;
mod expunge;
mod followers;
mod hits;
mod indexer;
mod rank;
mod removals;
mod scan;
mod schema;
mod search;
mod segment_search;
mod segment_writer;
mod time_blocks;
mod timer;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tantivy::TantivyError;
use zeolite_proto::{Filter, Seq, Viewer};
use zeolite_store::{ReadError, Scan, ScanOptions, Store};

use self::disk_space::DiskSpace;
use self::followers::Followers;
pub use self::indexer::Indexer;
pub use self::scan::SearchScan;
use self::schema::{KeyHasher, Segment};
use crate::document::SearchKinds;

#[derive(Debug, thiserror::Error)]
pub enum IndexError {
    #[error(transparent)]
    Store(#[from] ReadError),
    #[error(transparent)]
    Tantivy(#[from] TantivyError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Unusable(&'static str),
}

/// The index's directory in the store. It may be a mount point or a symbolic link.
const DIR: &str = "search";

const CORRUPT: IndexError = IndexError::Unusable("a file is damaged");

type Result<T, E = IndexError> = std::result::Result<T, E>;

/// A store's full-text index. Searches read it, and the [`Indexer`] updates it.
pub struct SearchIndex {
    store: Store,
    kinds: Arc<SearchKinds>,
    keys: KeyHasher,
    /// The time budget per filter, after which a search returns the results found so far.
    time_max: Duration,
    view: Mutex<View>,
    space: Arc<DiskSpace>,
    /// Why the indexer's last step failed.
    failure: Mutex<Option<String>>,
    /// Set by a search that failed. The indexer then verifies the files.
    needs_check: AtomicBool,
    /// Set by a search that read a long tail. The indexer then does not defer its next commit.
    needs_commit: AtomicBool,
    opener: IndexOpener,
    is_closed: Arc<AtomicBool>,
    /// Notified when `is_closed` or `needs_commit` is set. Used with the `view` mutex.
    wakeup: Condvar,
}

/// The index as of one commit.
#[derive(Clone, Default)]
struct View {
    /// Newest first, so that a search that runs out of time has seen the new events.
    segments: Arc<[Segment]>,
    /// All events up to and including this `Seq` are indexed.
    through: Seq,
    /// Whether older events are missing because segments were dropped to free disk space.
    has_gap: bool,
    followers: Arc<Followers>,
}

/// Opens the index of one store repeatedly, as a relay does on each reload. Verifying the checksums
/// reads the whole index, so an opener and its clones do that only once, and again after a failure.
#[derive(Clone, Debug)]
pub struct IndexOpener {
    threads_max: usize,
    is_verified: Arc<AtomicBool>,
}

impl IndexOpener {
    /// A backlog is indexed by at most `threads_max` threads.
    pub fn new(threads_max: usize) -> Self {
        Self { threads_max, is_verified: Arc::default() }
    }

    /// Memory-maps any existing index files, without writing. All slow or fallible work is left to
    /// the returned indexer, which needs its own thread.
    pub fn open(
        &self,
        store: &Store,
        kinds: Arc<SearchKinds>,
        time_max: Duration,
    ) -> (Arc<SearchIndex>, Indexer) {
        let index = Arc::new(SearchIndex {
            store: store.clone(),
            kinds,
            keys: KeyHasher::new(store),
            time_max,
            view: Mutex::default(),
            space: Arc::new(DiskSpace::new(store, store.dir().join(DIR))),
            failure: Mutex::default(),
            needs_check: AtomicBool::new(false),
            needs_commit: AtomicBool::new(false),
            opener: self.clone(),
            is_closed: Arc::default(),
            wakeup: Condvar::new(),
        });
        (Arc::clone(&index), Indexer::new(index))
    }
}

impl SearchIndex {
    /// Makes [`Indexer::run`] return, aborting any commit or merge in progress.
    pub fn close(&self) {
        let _lock = self.view.lock();
        self.is_closed.store(true, Ordering::Relaxed);
        self.wakeup.notify_all();
    }

    /// The highest `Seq` that the index covers.
    pub fn indexed_through(&self) -> Seq {
        self.view.lock().through
    }

    /// The number of events in the index.
    pub fn events(&self) -> u64 {
        self.view().segments.iter().map(|segment| u64::from(segment.reader.num_docs())).sum()
    }

    /// Why the index is falling behind or is missing older events. `None` if it is healthy.
    pub fn problem(&self) -> Option<String> {
        if let Some(failure) = &*self.failure.lock() {
            return Some(format!("the search index cannot be written: {failure}"));
        }
        let gap = "the search index ran out of disk space, so it lacks older events";
        self.view.lock().has_gap.then(|| gap.to_owned())
    }

    fn dir(&self) -> PathBuf {
        self.store.dir().join(DIR)
    }

    /// False once the operator has deleted or emptied the directory.
    fn is_on_disk(&self) -> bool {
        self.dir().join(directory::META_FILE).exists()
    }

    fn view(&self) -> View {
        self.view.lock().clone()
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    fn sleep_unless_closed(&self, time: Duration) {
        self.wakeup.wait_while_for(&mut self.view.lock(), |_| !self.is_closed(), time);
    }

    fn sleep_unless_commit_is_requested(&self, time: Duration) {
        let is_idle =
            |_: &mut View| !self.is_closed() && !self.needs_commit.load(Ordering::Relaxed);
        self.wakeup.wait_while_for(&mut self.view.lock(), is_idle, time);
    }

    fn request_commit(&self) {
        if !self.needs_commit.swap(true, Ordering::Relaxed) {
            let _lock = self.view.lock();
            self.wakeup.notify_all();
        }
    }

    /// Scans as an anonymous viewer, so that private events never affect results or ranking.
    fn public_scan(&self, filter: Filter) -> Scan {
        let viewer = Viewer::anonymous(Arc::clone(&self.kinds.private));
        Scan::new(&self.store, &[filter], ScanOptions::default(), &viewer.into())
    }
}

/// Turns a panic into an error, since tantivy may panic on a corrupt file.
fn catch_panic<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(CORRUPT))
}
