//! The consistency check, which verifies every reference between tables in both directions.
//!
//! One pass over the log verifies that each record is well formed and not covered by a tombstone,
//! and hashes the index entries that it should have. That hash must match the entries on disk;
//! individual entries are only looked up where it doesn't. The time index is also compared with the
//! `sums` table, and the archive with its index. For all other tables, only the key and value
//! lengths are checked.

mod fingerprint;
mod log;
mod other_tables;
mod page_barrier;
pub(crate) mod pages;
pub(crate) mod pages_and_entries;
mod records;

use zeolite_proto::{EventId, Kind, Outcome, Seq};

use self::page_barrier::PageBarrier;
use crate::Store;
use crate::error::{Damage, ReadError};
use crate::limits::{CHECK_PROGRESS_ENTRIES, PROBLEMS_MAX};
use crate::snapshot::Snapshot;
use crate::tables::Table;
use crate::tables::meta::{Meta, private_kinds};
use crate::tables::removed::Removed;
use crate::tables::stored_bytes::persisted_total;
use crate::write::tombstone_filter::TombstoneFilter;

/// The result of [`Store::check`].
#[derive(Debug, Default)]
pub struct CheckReport {
    /// Events in the log and the journal.
    pub events: u64,
    pub index_entries: u64,
    pub timeline_entries: u64,
    /// Events in the archive.
    pub archived: u64,
    /// The number of problems found, including any that `problems` omits.
    pub problems_total: u64,
    /// The first 100 problems.
    pub problems: Vec<Problem>,
}

impl CheckReport {
    /// Whether no problem was found.
    pub fn is_clean(&self) -> bool {
        self.problems_total == 0
    }
}

/// A notification from a running check.
#[derive(Debug)]
pub enum CheckStep<'c> {
    /// A periodic progress report.
    Progress(CheckProgress),
    /// A problem that the report will list. It is sent early, as a corrupt page may crash the
    /// process.
    Found(&'c Problem),
}

/// How far a check has got in one table.
#[derive(Clone, Copy, Debug)]
pub struct CheckProgress {
    /// The table that is being read.
    pub table: &'static str,
    /// Entries read.
    pub done: u64,
    /// Entries in the table.
    pub total: u64,
}

/// A broken reference or a corrupt entry.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error("the indexes claim to cover events that were never stored")]
    IndexedPastLast,
    /// A key or value of this table has a wrong length or content.
    #[error("table {0} has an entry that is malformed")]
    Malformed(&'static str),
    #[error("event {0} lies above the last seq")]
    PastLast(Seq),
    #[error("event {seq}: {source}")]
    Damaged { seq: Seq, source: Damage },
    /// An event is missing from an index that should contain it.
    #[error("event {seq} lacks an entry in the {family} family of the index")]
    MissingEntry { seq: Seq, family: &'static str },
    #[error("event {0} is not in the timeline")]
    MissingInTimeline(Seq),
    #[error("the index has an entry for event {0}, which does not have that value")]
    DanglingEntry(Seq),
    #[error("the timeline has an entry for event {0}, which is not there")]
    DanglingInTimeline(Seq),
    #[error("{0} of the sums differ from the timeline")]
    WrongSums(u64),
    #[error("the events take {found} bytes, but the recorded total is {kept}")]
    WrongBytes { kept: u64, found: u64 },
    #[error("event {0} is in the log and marked as removed")]
    MarkedAsRemoved(Seq),
    #[error("the archive's event {0} is damaged")]
    DamagedInArchive(EventId),
    #[error("event {0} of the archive lacks an entry in its index")]
    MissingInArchive(EventId),
    #[error("the archive's index has an entry for event {0}, which does not have that value")]
    DanglingInArchive(EventId),
    #[error("event {0} is archived although its owner has vanished")]
    ArchivedThoughVanished(EventId),
    #[error("events {older} and {newer} are versions of the same address")]
    TwoVersions { older: Seq, newer: Seq },
    /// A stored event should have been removed: the admitter would reject it.
    #[error("event {seq} is stored although it is {}", .outcome.name())]
    Refused { seq: Seq, outcome: Outcome },
}

struct Check<'c, 's> {
    snapshot: &'c Snapshot<'s>,
    meta: Meta,
    /// Removed events, which may or may not still have index entries.
    removed: Removed<'c>,
    tombstones: TombstoneFilter,
    /// Some entries on disk could not be read.
    is_unreadable: bool,
    /// The kinds that the `sums` table counts as private.
    private_kinds: Vec<Kind>,
    /// The sorted seqs of all events of a private kind.
    private_seqs: Vec<Seq>,
    /// The names of the tables checked so far.
    walked: Vec<&'static str>,
    report: CheckReport,
    watch: &'c mut dyn FnMut(CheckStep<'_>),
}

impl Store {
    /// Checks the store as of this moment, while another process may write to it.
    ///
    /// Holds one read transaction throughout, which prevents page reuse. Assumes that LMDB's pages
    /// are intact; use [`check_pages`](crate::check_pages) to verify them.
    pub fn check(&self, watch: &mut dyn FnMut(CheckStep<'_>)) -> Result<CheckReport, ReadError> {
        self.check_with_barrier(None, watch)
    }

    /// Runs the check. With a `barrier`, it reads only log pages that the page check has verified.
    fn check_with_barrier(
        &self,
        barrier: Option<PageBarrier>,
        watch: &mut dyn FnMut(CheckStep<'_>),
    ) -> Result<CheckReport, ReadError> {
        let snapshot = self.snapshot()?;
        let tables = &snapshot.inner.tables;
        let mut check = Check {
            snapshot: &snapshot,
            meta: snapshot.meta()?,
            removed: Removed::new(tables, &snapshot.txn),
            tombstones: TombstoneFilter::default(),
            is_unreadable: false,
            private_kinds: private_kinds(tables, &snapshot.txn)?,
            private_seqs: Vec::new(),
            walked: Vec::new(),
            report: CheckReport::default(),
            watch,
        };
        if check.meta.indexed_through > check.meta.last_seq {
            check.add(Problem::IndexedPastLast);
        }
        let expected = check.check_log(barrier)?;
        if let Some((kept, found)) =
            persisted_total(tables, &snapshot.txn)?.zip(expected.stored_bytes)
            && kept != found
        {
            check.add(Problem::WrongBytes { kept, found });
        }
        check.check_journal()?;
        check.check_runs(&expected)?;
        check.check_archive()?;
        for table in tables.all() {
            if !check.walked.contains(&table.name) {
                check.scan_table(table, |_, _, _| Ok(()))?;
            }
        }
        Ok(check.report)
    }
}

impl Check<'_, '_> {
    fn add(&mut self, problem: Problem) {
        self.report.problems_total += 1;
        if self.report.problems.len() < PROBLEMS_MAX {
            (self.watch)(CheckStep::Found(&problem));
            self.report.problems.push(problem);
        }
    }

    fn check_journal(&mut self) -> Result<(), ReadError> {
        let Some(journaled) = self.snapshot.journaled()? else { return Ok(()) };
        for (seq, event) in journaled.events() {
            self.report.events += 1;
            if let Err(error) = event.view().check() {
                self.add(Problem::Damaged { seq: *seq, source: error.into() });
            }
        }
        self.report.events = self.report.events.saturating_sub(journaled.removed.len() as u64);
        Ok(())
    }

    /// Passes each well-formed entry of a table to `visit`. Returns the number of all entries.
    fn scan_table(
        &mut self,
        table: Table,
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<(), ReadError>,
    ) -> Result<u64, ReadError> {
        if !table.exists() {
            return Ok(0);
        }
        let is_first = !self.walked.contains(&table.name);
        self.walked.push(table.name);
        let total = table.len(&self.snapshot.txn)?;
        let mut done = 0;
        let show = |check: &mut Self, done| {
            let progress = CheckProgress { table: table.name, done, total };
            (check.watch)(CheckStep::Progress(progress));
        };
        let txn = &self.snapshot.txn;
        for entry in txn.with_read_ahead(table, table.iter(txn)?) {
            let (key, value) = entry?;
            if table.is_well_formed(key, value) {
                visit(self, key, value)?;
            } else if is_first {
                self.add(Problem::Malformed(table.name));
            }
            done += 1;
            if done % CHECK_PROGRESS_ENTRIES == 0 {
                show(self, done);
            }
        }
        show(self, done);
        Ok(done)
    }
}
