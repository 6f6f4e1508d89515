//! Error types, one per operation, and the counter of corrupt events that reads have skipped.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_proto::{LogThrottle, RecordError, Seq};

use crate::system::free_on_disk;

/// A disk with less free space counts as full, since writes fail before the last block is used.
const DISK_FULL_THRESHOLD_BYTES: usize = 1 << 20;

/// Why a store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has the store open for writing. `pid` is 0 if it is unknown.
    #[error("the store at {dir} is in use by process {pid}", dir = dir.display())]
    InUse { dir: PathBuf, pid: u32 },
    /// A process in another container has the store open, and has the same PID as this one.
    #[error(
        "a process of another container has this store open and the same id, {0}, by which LMDB tells \
         readers apart; let the containers share their ids (--pid=container:NAME), or run this in \
         the other one"
    )]
    SameId(u32),
    /// The directory holds no store.
    #[error("there is no store at {dir}", dir = .0.display())]
    Missing(PathBuf),
    /// A newer release wrote the store, or has converted it since it was opened.
    #[error("the store has format {found}, this version reads format {expected}")]
    Format { found: u32, expected: u32 },
    /// The end of the data file was cut off.
    #[error("the store's data file has {found} bytes and should have {expected}")]
    Truncated { found: u64, expected: u64 },
    /// An entry of the `meta` table is missing or has the wrong length.
    #[error("the store's meta entry {0} is damaged")]
    DamagedMeta(&'static str),
    #[error(transparent)]
    Journal(#[from] JournalDamage),
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The OS could not provide a random hash key for a new store.
    #[error("no random bytes: {0}")]
    Random(getrandom::Error),
    #[error("lmdb: {0}")]
    Lmdb(heed::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl From<heed::Error> for OpenError {
    fn from(error: heed::Error) -> Self {
        match error {
            // An LMDB reader locks the lock file's byte at offset PID, so a conflict means equal
            // PIDs.
            heed::Error::Io(error) if error.kind() == ErrorKind::WouldBlock => {
                Self::SameId(std::process::id())
            }
            error => Self::Lmdb(error),
        }
    }
}

impl OpenError {
    pub(crate) fn out_of_space(dir: &Path, text: String) -> Self {
        Self::Io { path: dir.into(), source: io::Error::new(ErrorKind::StorageFull, text) }
    }

    /// Rewords a disk-full or map-full error, and appends `next_step`. Other errors pass through.
    pub(crate) fn explain_out_of_space(self, dir: &Path, next_step: &str) -> Self {
        // LMDB reports a short write as a generic I/O error, so check the free space too.
        let is_disk_full = |error: &io::Error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => true,
            ErrorKind::OutOfMemory
            | ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem => false,
            _ => free_on_disk(dir).is_some_and(|free| free < DISK_FULL_THRESHOLD_BYTES),
        };
        let cause = match self.lmdb_error() {
            Some(heed::Error::Mdb(heed::MdbError::MapFull)) => {
                "the store is full; raise store.map_bytes"
            }
            Some(heed::Error::Io(error)) if is_disk_full(error) => {
                "the disk is full; free some disk space"
            }
            _ => return self,
        };
        Self::out_of_space(dir, format!("{cause}, and {next_step}"))
    }

    fn lmdb_error(&self) -> Option<&heed::Error> {
        match self {
            Self::Lmdb(error) | Self::Read(ReadError::Lmdb(error)) => Some(error),
            _ => None,
        }
    }

    /// Whether the process ran out of memory or address space, which does not imply corruption.
    pub fn is_out_of_memory(&self) -> bool {
        self.lmdb_error().is_some_and(is_out_of_memory)
    }

    /// Whether the error means that the store's files are corrupt.
    pub fn is_damage(&self) -> bool {
        use heed::MdbError::{Corrupted, Invalid, PageNotFound, VersionMismatch};
        match self {
            Self::Truncated { .. } | Self::DamagedMeta(_) | Self::Journal(_) => true,
            Self::Lmdb(error) | Self::Read(ReadError::Lmdb(error)) => matches!(
                error,
                heed::Error::Mdb(Corrupted | Invalid | PageNotFound | VersionMismatch)
            ),
            Self::Read(_) => true,
            Self::InUse { .. }
            | Self::SameId(_)
            | Self::Missing(_)
            | Self::Format { .. }
            | Self::Io { .. }
            | Self::Random(_) => false,
        }
    }
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("lmdb: {0}")]
    Lmdb(#[from] heed::Error),
    /// A stored event is corrupt.
    #[error("event {seq} of the log: {source}")]
    Damaged { seq: Seq, source: Damage },
    /// An entry in the named table has the wrong length, or is inconsistent with another entry.
    #[error("an entry of table {0} is damaged")]
    DamagedEntry(&'static str),
    /// Too many hidden events are awaiting removal to compute the visible set in reasonable time.
    #[error("too many events are awaiting removal")]
    Unsettled,
}

impl ReadError {
    /// Whether the process ran out of memory, which does not imply corruption.
    pub fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Lmdb(error) if is_out_of_memory(error))
    }
}

fn is_out_of_memory(error: &heed::Error) -> bool {
    matches!(error, heed::Error::Io(error) if error.kind() == ErrorKind::OutOfMemory)
}

/// How a stored event is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The record cannot be decoded, or its id does not match its hash.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// The record does not match its CRC-32.
    #[error("its checksum is wrong")]
    Checksum,
}

/// Why the journal of a store that was not stopped cleanly cannot be replayed in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JournalDamage {
    #[error(
        "data.journal is missing, and may hold the last second's events; put it back if you can"
    )]
    Missing,
    #[error(
        "data.journal is corrupt or belongs to another data.mdb, so the last second's events may be \
         missing"
    )]
    Foreign,
    #[error("data.journal is truncated, so the last second's events may be missing")]
    Truncated,
    /// The events after this seq are unreadable.
    #[error("data.journal is corrupt after event {0}, so acknowledged events are missing")]
    Gap(Seq),
}

/// Why events were not admitted.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// Writes are suspended because a commit failed or a page is corrupt.
    #[error("writing fails: {0}")]
    Stopped(String),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Why a commit failed. None of its batches were stored.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// An earlier commit failed, which rolled back all uncommitted batches.
    #[error("an earlier commit failed")]
    Stopped,
    #[error("lmdb: {0}")]
    Lmdb(#[from] heed::Error),
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Why a [`Writer`](crate::Writer) operation failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriterError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Admit(#[from] WriteError),
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The store is full. Only [`Writer::load`](crate::Writer::load) returns this error.
    #[error("the store is full: free disk space, remove events or raise Options::map_bytes")]
    Full,
    #[error("cannot start a thread: {0}")]
    Thread(io::Error),
}

/// Counts the corrupt events that were omitted from results, and logs them at a limited rate.
pub(crate) struct CorruptionCounter {
    count: AtomicU64,
    throttle: Mutex<LogThrottle>,
}

/// Minimum interval between log lines, since every query may hit the same corrupt event.
const LOG_PERIOD: Duration = Duration::from_secs(60);

impl Default for CorruptionCounter {
    fn default() -> Self {
        Self { count: AtomicU64::new(0), throttle: Mutex::new(LogThrottle::new(1, LOG_PERIOD)) }
    }
}

impl CorruptionCounter {
    pub(crate) fn add(&self, what: &dyn Display) {
        self.count.fetch_add(1, Ordering::Relaxed);
        if self.throttle.lock().allows((), Instant::now()) {
            tracing::error!("skipped data that is damaged; run `check` to list all of it: {what}");
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}
