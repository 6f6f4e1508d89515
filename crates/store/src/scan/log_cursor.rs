//! Resumable reads of the log, for consumers and exports.

use std::fs::File;
use std::io::ErrorKind;
use std::path::Path;

use zeolite_proto::{EventRef, Filter, Seq, Timestamp};

use crate::Store;
use crate::error::{OpenError, ReadError};
use crate::journal::JOURNAL_FILE;
use crate::memtable::recovery::Indexing;
use crate::options::SliceBudget;
use crate::tables::env::{DATA_FILE, open_readable};
use crate::tables::epochs;

/// Reads the unexpired events that match any of its filters, in arrival order. It holds no
/// transaction between slices, and skips events that are removed before it reaches them.
#[derive(Clone, Debug)]
pub struct LogCursor {
    filters: Vec<Filter>,
    position: Seq,
}

impl LogCursor {
    /// Starts after the event at `position`. The filters' limits have no effect.
    pub fn new(filters: Vec<Filter>, position: Seq) -> Self {
        Self { filters, position }
    }

    /// The log has been read up to here.
    pub fn position(&self) -> Seq {
        self.position
    }

    /// Passes the next matches up to `through` to `sink`, until the budget is spent or `sink` returns
    /// false. That last event still counts as delivered.
    pub fn slice(
        &mut self,
        store: &Store,
        through: Seq,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<(), ReadError> {
        self.position = store.read_log(self.position, through, budget, &mut |seq, event| {
            let is_match = self.filters.iter().any(|filter| filter.matches(event));
            !is_match || event.is_expired(now) || sink(seq, event)
        })?;
        Ok(())
    }
}

/// The log of a store that another process may be writing to, as it was committed on opening. Unlike
/// [`Store::open_read_only`], opening it reads no events.
pub struct LogReader(Store);

impl LogReader {
    /// Opens the log of the store in `dir`, which may have any supported format.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        Store::reader(dir, open_readable(dir)?, Indexing::Nothing).map(Self)
    }

    /// As [`Store::id`].
    pub fn store_id(&self) -> [u8; 16] {
        self.0.id()
    }

    /// The seq of the newest event.
    pub fn last_seq(&self) -> Seq {
        self.0.last_seq()
    }

    /// Identifies the history that led up to `seq`: copies of a store agree on it as far as they have
    /// had the same events. `None` if thousands of writers have added events since.
    pub fn epoch_of(&self, seq: Seq) -> Result<Option<u64>, ReadError> {
        let inner = &self.0.0;
        Ok(epochs::of(&inner.tables, &*inner.read_txn()?, seq)?)
    }

    /// Forces the log to disk, since the writer's [`Durability`](crate::Durability) may not have.
    pub fn fsync(&self) -> Result<(), OpenError> {
        use ErrorKind::{InvalidInput, NotFound, ReadOnlyFilesystem};
        // The journal comes first: if it is gone, its events are in the data file.
        for path in [JOURNAL_FILE, DATA_FILE].map(|name| self.0.dir().join(name)) {
            match File::open(&path).and_then(|file| file.sync_data()) {
                Err(error) if error.kind() == NotFound && path.ends_with(JOURNAL_FILE) => {}
                // A read-only file system may not implement fsync.
                Err(error) if matches!(error.kind(), InvalidInput | ReadOnlyFilesystem) => {}
                synced => synced.map_err(|source| OpenError::Io { path, source })?,
            }
        }
        Ok(())
    }

    /// Runs [one slice](LogCursor::slice) of `cursor`, and returns how many corrupt events it skipped.
    pub fn slice(
        &self,
        cursor: &mut LogCursor,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<u64, ReadError> {
        let skipped = self.0.skipped();
        cursor.slice(&self.0, self.last_seq(), now, budget, sink)?;
        Ok(self.0.skipped() - skipped)
    }
}
