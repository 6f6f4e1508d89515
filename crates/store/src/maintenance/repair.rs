//! Builds a new store from the readable parts of a corrupt one, which is left unchanged.
//!
//! | step | what | how |
//! |---|---|---|
//! | 1 | the hash key, tombstones and the archive | copied row by row |
//! | 2 | events in the intact part of the log and the journal | stored unconditionally, under their old seqs |
//! | 3 | events that a search of all pages finds | admitted like new ones, since they may be outdated |
//!
//! Step 3 skips a record if `removed` or the free list shows that its event had been removed. The
//! indexes and the `sums` table are rebuilt.

mod aux_tables;
pub(crate) mod merge;
mod source_info;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use zeolite_proto::{Event, EventRef, Outcome, Seq, Timestamp, Verified};

use self::aux_tables::{RemovedSeqs, copy_rows};
use super::salvage::{LogSalvage, Source};
use crate::deletion::Tombstone;
use crate::error::{OpenError, ReadError, WriterError};
use crate::limits::{MAP_BYTES_DEFAULT, REPAIR_BATCH_BYTES};
use crate::options::{Durability, Options};
use crate::tables::data_file::DATA_FILE;
use crate::tables::env::WriterLock;
use crate::tables::epochs::EPOCHS;
use crate::tables::keys::FIVE_BYTES_MAX;
use crate::tables::map_size::{self, MapUse};
use crate::tables::meta::{INDEXED_THROUGH, LAST_SEQ};
use crate::write::admitter::Admitter;
use crate::write::backlog::Removal;
use crate::write::committer::Committer;
use crate::{Store, Writer};

/// What a repair has kept, and what it has lost.
#[derive(Debug)]
pub struct RepairReport {
    pub events: RepairCount,
    pub archived: RepairCount,
    pub tombstones: RepairCount,
    /// Recovered events that may have been removed earlier, since the removal records are corrupt.
    pub maybe_removed: u64,
    /// Up to this seq, events have the same seqs in the new store as in the old one.
    pub same_through: Seq,
    /// No event with a higher seq in the old store was lost.
    pub lost_through: Seq,
}

/// How many items of one type a repair recovered and lost.
#[derive(Clone, Copy, Debug)]
pub struct RepairCount {
    pub kept: u64,
    /// The number lost, or `None` if the original count is unreadable.
    pub lost: Option<u64>,
}

/// Why a repair failed.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{dir} has a store already", dir = .0.display())]
    Exists(PathBuf),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriterError),
}

/// A possibly corrupt store, opened for repair. It locks out writers, and modifies no files.
pub struct RepairSource {
    dir: PathBuf,
    source: Source,
    _lock: Option<WriterLock>,
}

impl RepairSource {
    /// Opens the store in `dir`. Fails if a writer has it open.
    pub fn open(dir: &Path) -> Result<Self, RepairError> {
        let lock = WriterLock::take_existing(dir)?;
        Ok(Self { _lock: lock, ..Self::open_unlocked(dir)? })
    }

    /// Opens the store for a caller that holds its writer lock.
    pub(super) fn open_unlocked(dir: &Path) -> Result<Self, RepairError> {
        crate::tables::foreign::reject(dir)?;
        let io = |source| RepairError::Io { path: dir.join(DATA_FILE), source };
        let source = Source::open(dir).map_err(io)?;
        Ok(Self { dir: dir.into(), source, _lock: None })
    }

    /// The number of events that the store held, or `None` if the count is unreadable.
    pub fn events(&self) -> Option<u64> {
        let journal = &self.source.journal;
        let in_log = self.source.rows_of(&["log"]).filter(|_| journal.damage.is_none())?;
        let added = journal.changes.events.len() as u64;
        Some(in_log.saturating_add(added).saturating_sub(journal.changes.removed.len() as u64))
    }

    /// Builds a new store in `dir`, and syncs it to disk. Pass the `options` that it will be opened
    /// with; they never cause intact events to be dropped. `progress` receives the number of events
    /// restored so far. After an error, the new store is incomplete.
    pub fn repair(
        &self,
        dir: &Path,
        options: Options,
        now: Timestamp,
        progress: &mut dyn FnMut(u64),
    ) -> Result<RepairReport, RepairError> {
        if dir.join(DATA_FILE).exists() {
            return Err(RepairError::Exists(dir.into()));
        }
        // The new store may need more than the configured map, and about as much as the old file.
        let file_bytes = self.source.file.pages as usize * self.source.file.page_bytes;
        let map_bytes = |wanted| map_size::map_bytes(wanted, file_bytes, MapUse::Write);
        let options = Options {
            // Preserve the original's record of which kinds are private.
            private_kinds: self.private_kinds().unwrap_or(options.private_kinds),
            durability: Durability::Fast,
            map_bytes: map_bytes(options.map_bytes).max(map_bytes(MAP_BYTES_DEFAULT)),
            archive: false,
            ..options
        };
        let source = &self.source;
        let mut log = LogSalvage::new(source);
        let copied = copy_rows(source, &mut log, dir, options.clone())?;
        let (store, admitter, committer) = crate::open(dir, options)?;

        let mut restorer = Restorer::new(&store, admitter, committer, progress);
        if let ControlFlow::Break(error) = log.walk(&mut |seq, event| restorer.push(seq, event)) {
            return Err(error.into());
        }
        restorer.commit()?;
        let Restorer { admitter, mut committer, events, vanishes, misplaced, .. } = restorer;
        committer.adopt_epochs(&source.meta_bytes(EPOCHS).unwrap_or_default())?;
        let same_through = store.last_seq();

        let mut writer = Writer::new(admitter, committer);
        if !copied.has_all_vanished {
            writer.remove(Removal::Tombstones(vanishes, now))?;
        }
        let mut found = EventLoader::new(&mut writer, now, misplaced);
        let knows_removals = search_lost_events(source, &mut log, &mut |event| found.push(event))?;
        found.insert()?;
        found.writer.flush()?;

        let count = |kept: u64, held: Option<u64>| RepairCount {
            kept,
            lost: held.map(|held| held.saturating_sub(kept)),
        };
        let events = count(events + found.stored, self.events());
        if let Some(last_seq) = self.last_seq().filter(|seq| seq.0 <= FIVE_BYTES_MAX / 2) {
            // A loss takes a seq, so that a cursor that passes the gap is ahead of every backup.
            let has_lost_events = events.lost != Some(0);
            raise_last_seq(&store, Seq(last_seq.0 + u64::from(has_lost_events)))?;
        }
        Ok(RepairReport {
            events,
            archived: count(copied.archived, source.rows_of(&["archive"])),
            tombstones: count(
                count_tombstones(&store)?,
                source.rows_of(&["deleted", "deleted_address", "vanished"]),
            ),
            maybe_removed: if knows_removals { 0 } else { found.stored },
            same_through,
            lost_through: log.missed_through(),
        })
    }
}

/// Searches all pages for the events that the walk of the log missed. Returns false if those may
/// include removed events.
fn search_lost_events(
    source: &Source,
    log: &mut LogSalvage<'_>,
    visit: &mut dyn FnMut(EventRef<'_>) -> ControlFlow<WriterError>,
) -> Result<bool, WriterError> {
    let removed = RemovedSeqs::read(source);
    let knows_free_pages = log.found_all_events() || aux_tables::exclude_free_pages(source, log);
    match log.search(&mut |seq| removed.contains(seq), visit) {
        ControlFlow::Break(error) => Err(error),
        ControlFlow::Continue(()) => {
            Ok(source.is_current && removed.found_all_events && knows_free_pages)
        }
    }
}

/// Keeps the new store from reusing the seqs of removed events at the end of the old log, so that
/// it never seems older than a backup. No event may be written before the store is reopened.
fn raise_last_seq(store: &Store, last_seq: Seq) -> Result<(), ReadError> {
    if last_seq <= store.last_seq() {
        return Ok(());
    }
    let (env, meta) = (&store.0.env, store.0.tables.meta);
    let mut txn = env.write_txn()?;
    for name in [LAST_SEQ, INDEXED_THROUGH] {
        meta.put(&mut txn, name.as_bytes(), &last_seq.0.to_be_bytes())?;
    }
    txn.commit()?;
    Ok(env.force_sync()?)
}

fn count_tombstones(store: &Store) -> Result<u64, ReadError> {
    let (tables, txn) = (&store.0.tables, store.0.env.read_txn()?);
    let mut total = 0;
    for table in [tables.deleted, tables.deleted_address, tables.vanished] {
        total += table.len(&txn)?;
    }
    Ok(total)
}

fn until_error(result: Result<(), WriterError>) -> ControlFlow<WriterError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}

/// Copies the events from the intact part of the log, preserving their seqs.
struct Restorer<'a> {
    store: &'a Store,
    admitter: Admitter,
    committer: Committer,
    progress: &'a mut dyn FnMut(u64),
    batch: Vec<(Seq, Event)>,
    bytes: usize,
    last_seq: Seq,
    /// The number of committed events.
    events: u64,
    /// Tombstones reconstructed from the stored requests to vanish.
    vanishes: Vec<Tombstone>,
    /// Intact events whose seq is corrupt.
    misplaced: Vec<Verified<Event>>,
}

impl<'a> Restorer<'a> {
    fn new(
        store: &'a Store,
        admitter: Admitter,
        committer: Committer,
        progress: &'a mut dyn FnMut(u64),
    ) -> Self {
        Self {
            store,
            admitter,
            committer,
            progress,
            batch: Vec::new(),
            bytes: 0,
            last_seq: Seq::ZERO,
            events: 0,
            vanishes: Vec::new(),
            misplaced: Vec::new(),
        }
    }

    fn push(&mut self, seq: Seq, event: EventRef<'_>) -> ControlFlow<WriterError> {
        if self.store.0.own_urls.is_vanish_addressed_here(event) {
            let (author, until) = (event.pubkey(), event.created_at());
            self.vanishes.push(Tombstone::Vanish { author, until });
        }
        // Reject huge seqs too: a flipped high bit would exhaust the seq range.
        if seq <= self.last_seq || seq.0 > FIVE_BYTES_MAX / 2 {
            self.misplaced.push(Verified::trusted(Event::from_stored(event)));
            return ControlFlow::Continue(());
        }
        self.last_seq = seq;
        self.bytes += event.record().len();
        self.batch.push((seq, Event::from_stored(event)));
        if self.bytes < REPAIR_BATCH_BYTES {
            return ControlFlow::Continue(());
        }
        until_error(self.commit())
    }

    fn commit(&mut self) -> Result<(), WriterError> {
        let admitted = self.admitter.restore(std::mem::take(&mut self.batch))?;
        self.committer.commit(vec![admitted.pending])?;
        self.bytes = 0;
        self.events += admitted.stored.len() as u64;
        (self.progress)(self.events);
        Ok(())
    }
}

/// Inserts recovered events in batches, under the normal admission rules.
struct EventLoader<'a> {
    writer: &'a mut Writer,
    now: Timestamp,
    batch: Vec<Verified<Event>>,
    bytes: usize,
    stored: u64,
    /// The number of events that were rejected as deleted, replaced or expired.
    outdated: u64,
}

impl<'a> EventLoader<'a> {
    fn new(writer: &'a mut Writer, now: Timestamp, batch: Vec<Verified<Event>>) -> Self {
        Self { writer, now, batch, bytes: 0, stored: 0, outdated: 0 }
    }

    fn push(&mut self, event: EventRef<'_>) -> ControlFlow<WriterError> {
        self.bytes += event.record().len();
        self.batch.push(Verified::trusted(Event::from_stored(event)));
        if self.bytes < REPAIR_BATCH_BYTES {
            return ControlFlow::Continue(());
        }
        until_error(self.insert())
    }

    /// Inserts the buffered events, and finishes any removals that the old store had started.
    fn insert(&mut self) -> Result<(), WriterError> {
        let outcomes = self.writer.insert(std::mem::take(&mut self.batch), self.now)?;
        self.bytes = 0;
        for outcome in outcomes {
            match outcome {
                Outcome::Full => return Err(WriterError::Full),
                Outcome::Stored => self.stored += 1,
                Outcome::Duplicate => {}
                _ => self.outdated += 1,
            }
        }
        Ok(())
    }
}
