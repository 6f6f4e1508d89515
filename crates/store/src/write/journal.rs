//! Writes the [journal](crate::journal), which makes a small batch durable with a single flush.
//!
//! The file is written in full when it is created, so that a flush changes no file system metadata.
//!
//! ```text
//!          create the file, then      append, fold,       fold, delete the id,
//! closed ---- put its id in meta ---> open ... open ---- then delete the file ---> closed
//! ```
//!
//! An IO error only closes the journal. The batch then goes to LMDB, as large ones always do.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Instant;

use zeolite_proto::Seq;

use crate::Inner;
use crate::error::CommitError;
use crate::journal::{Changes, JOURNAL_FILE, Position, encode};
use crate::limits::{JOURNAL_BYTES, JOURNAL_FOLD_BYTES_MAX, JOURNAL_RETRY_INTERVAL, PAGE_BYTES};
use crate::options::Durability;
use crate::system::{create_private_file, sync_dir, write_at};
use crate::tables::env::file_bytes;
use crate::tables::meta::JOURNAL;

pub(super) struct Journal {
    path: PathBuf,
    /// Set while entries may be appended.
    open: Option<OpenFile>,
    /// Whether `meta` may name a journal.
    is_recorded: bool,
    /// Set after a relaxed LMDB commit, which a power cut could still undo.
    is_log_unsynced: bool,
    failed_at: Option<Instant>,
}

struct OpenFile {
    file: File,
    id: u64,
    /// The offset of the next entry.
    end: usize,
    /// The lowest seq that may be in the file, in any lap, and the end of the longest lap since.
    written: Option<(Seq, usize)>,
    /// The size of the data file up to which a fold has space.
    claimed_through: usize,
    buffer: Vec<u8>,
}

impl OpenFile {
    /// Keeps other programs from taking the disk space that the next fold needs. False if they have.
    fn claim_space_for_fold(&mut self, inner: &Inner) -> bool {
        let bytes = file_bytes(&inner.env);
        if bytes < self.claimed_through {
            return true;
        }
        // Each call changes file system metadata, so claim enough for many laps of usual size.
        let claimed = inner.preallocate(JOURNAL_FOLD_BYTES_MAX + JOURNAL_BYTES);
        let is_full = claimed.is_err_and(|error| error.kind() == ErrorKind::StorageFull);
        self.claimed_through = if is_full { 0 } else { bytes + JOURNAL_BYTES };
        !is_full
    }
}

impl Journal {
    pub(super) fn new(inner: &Inner, is_recorded: bool) -> Self {
        let path = inner.dir.join(JOURNAL_FILE);
        if !is_recorded {
            // Left by a crash while the journal was being closed, or by the store that was here before.
            let _usually_absent = fs::remove_file(&path);
        }
        Self { path, open: None, is_recorded, is_log_unsynced: true, failed_at: None }
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Starts a journal, unless there is one or the last attempt has just failed.
    pub(super) fn open(&mut self, inner: &Inner, now: Instant) {
        let must_wait = self.failed_at.is_some_and(|at| now - at < JOURNAL_RETRY_INTERVAL);
        if !self.is_recorded
            && !must_wait
            && let Err(error) = self.create(inner)
        {
            self.fail(&error);
            self.close_if_retired(inner);
        }
    }

    fn create(&mut self, inner: &Inner) -> Result<(), CommitError> {
        let id = getrandom::u64().map_err(|error| io_error(io::Error::other(error)))?;
        self.is_recorded = true;
        let file = create_private_file(&self.path).map_err(io_error)?;
        let mut buffer = Vec::new();
        encode(Position { id, last_seq: Seq::ZERO }, &Changes::default(), &mut buffer);
        write_at(&file, &buffer, 0).map_err(io_error)?;
        write_zeros(&file, JOURNAL_BYTES).map_err(io_error)?;
        file.sync_data().and_then(|()| sync_dir(&inner.dir)).map_err(io_error)?;
        self.record(inner, Some(id))?;
        self.open =
            Some(OpenFile { file, id, end: PAGE_BYTES, written: None, claimed_through: 0, buffer });
        Ok(())
    }

    /// Makes the changes after `last_seq` durable. Returns false if they have to go to LMDB instead.
    pub(super) fn append(&mut self, inner: &Inner, last_seq: Seq, changes: &Changes) -> bool {
        self.try_append(inner, last_seq, changes)
            .inspect_err(|error| self.fail(error))
            .unwrap_or(false)
    }

    fn try_append(
        &mut self,
        inner: &Inner,
        last_seq: Seq,
        changes: &Changes,
    ) -> Result<bool, CommitError> {
        self.sync_log(inner)?;
        let events = &changes.events[..];
        let (Some(open), [(first, _), ..], [.., (last, _)]) = (&mut self.open, events, events)
        else {
            return Ok(false);
        };
        if open.end == PAGE_BYTES {
            // Someone may have deleted the file, and a crash would then lose its entries.
            fs::metadata(&self.path).map_err(io_error)?;
            if !open.claim_space_for_fold(inner) {
                return Ok(false);
            }
        }
        encode(Position { id: open.id, last_seq }, changes, &mut open.buffer);
        let end = open.end + open.buffer.len();
        if end >= JOURNAL_BYTES {
            return Ok(false);
        }
        let (oldest, written_end) = open.written.unwrap_or((*first, end));
        open.written = Some((oldest, written_end.max(end)));
        write_at(&open.file, &open.buffer, open.end).map_err(io_error)?;
        open.file.sync_data().map_err(io_error)?;
        open.end = end;
        // An empty entry marks the end, so that corruption of the last one is not taken for a torn
        // write. It needs no flush, and the next entry overwrites it.
        encode(Position { id: open.id, last_seq: *last }, &Changes::default(), &mut open.buffer);
        write_at(&open.file, &open.buffer, end).map_err(io_error)?;
        Ok(true)
    }

    /// Starts a new lap after an LMDB commit, which has folded all entries. `removed` is the highest
    /// seq that the commit removed: if that event may be in the file, the file is erased.
    pub(super) fn on_commit(&mut self, inner: &Inner, removed: Option<Seq>) {
        self.is_log_unsynced = true;
        if let Err(error) = self.begin_lap(inner, removed) {
            self.fail(&error);
        }
        self.close_if_retired(inner);
    }

    fn begin_lap(&mut self, inner: &Inner, removed: Option<Seq>) -> Result<(), CommitError> {
        let Some(open) = &mut self.open else { return Ok(()) };
        open.end = PAGE_BYTES;
        let Some((_, end)) = open.written.take_if(|(oldest, _)| removed >= Some(*oldest)) else {
            return Ok(());
        };
        self.sync_log(inner)?;
        let erase = |open: &OpenFile| write_zeros(&open.file, end).and(open.file.sync_data());
        self.open.as_ref().map_or(Ok(()), erase).map_err(io_error)
    }

    /// Takes no more entries. The journal is closed once they are folded.
    pub(super) fn retire(&mut self) {
        self.open = None;
    }

    /// Deletes a retired journal, which leaves the data file complete by itself. It must be folded.
    pub(super) fn close_if_retired(&mut self, inner: &Inner) {
        if self.open.is_some() || !self.is_recorded {
            return;
        }
        match self.record(inner, None) {
            Ok(()) => {
                self.is_recorded = false;
                let _the_next_writer_retries = fs::remove_file(&self.path);
            }
            Err(error) => tracing::warn!(%error, "cannot close {JOURNAL_FILE}"),
        }
    }

    fn record(&mut self, inner: &Inner, id: Option<u64>) -> Result<(), CommitError> {
        let (meta, mut txn) = (inner.tables.meta, inner.env.write_txn()?);
        match id {
            Some(id) => meta.put(&mut txn, JOURNAL.as_bytes(), &id.to_be_bytes())?,
            None => _ = meta.delete(&mut txn, JOURNAL.as_bytes())?,
        }
        txn.commit()?;
        self.is_log_unsynced = true;
        self.sync_log(inner)
    }

    /// Call this before changing the file, since that relies on LMDB's last commit.
    fn sync_log(&mut self, inner: &Inner) -> Result<(), CommitError> {
        if self.is_log_unsynced && inner.options.durability != Durability::Durable {
            inner.env.force_sync()?;
        }
        self.is_log_unsynced = false;
        Ok(())
    }

    fn fail(&mut self, error: &CommitError) {
        tracing::warn!(%error, "cannot write {JOURNAL_FILE}; commits are slower for a minute");
        self.failed_at = Some(Instant::now());
        self.retire();
    }
}

/// Clears everything between the header and `end`. Larger writes would make Linux cache the file in
/// larger units, which slows down each later flush.
fn write_zeros(file: &File, end: usize) -> io::Result<()> {
    (PAGE_BYTES..end).step_by(PAGE_BYTES).try_for_each(|at| write_at(file, &[0; PAGE_BYTES], at))
}

fn io_error(error: io::Error) -> CommitError {
    heed::Error::Io(error).into()
}
