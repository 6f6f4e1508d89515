//! Builds a new store from what can be read of a damaged one, which is only read.
//!
//! | step | what | how |
//! |---|---|---|
//! | 1 | the hash key, tombstones and the archive | copied row by row |
//! | 2 | events in the sound part of the log | stored under their seqs, without a decision |
//! | 3 | events that a search of all pages finds | admitted like new ones, since they may be outdated |
//!
//! Indexes and sums are made again.

mod rows;

use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use zeolite_proto::{Event, EventRef, Outcome, Seq, Timestamp, Verified};

use self::rows::{RemovedSeqs, copy_rows};
use super::salvage::{LogSalvage, Source};
use crate::deletion::Tombstone;
use crate::error::{OpenError, ReadError, WriterError};
use crate::limits::{MAP_BYTES_DEFAULT, REPAIR_BATCH_BYTES};
use crate::options::{Durability, Options};
use crate::tables::data_file::{DATA_FILE, DataFile};
use crate::tables::env::WriterLock;
use crate::tables::keys::FIVE_BYTES_MAX;
use crate::tables::meta::{PRIVATE_KINDS, decode_kinds};
use crate::write::admitter::Admitter;
use crate::write::backlog::Removal;
use crate::write::committer::Committer;
use crate::{Store, Writer};

/// What a repair has kept, and what it has lost.
#[derive(Debug)]
#[non_exhaustive]
pub struct RepairReport {
    pub events: RepairCount,
    pub archived: RepairCount,
    pub tombstones: RepairCount,
    /// Kept events that may have been removed before: the damaged store could not tell.
    pub maybe_removed: u64,
    /// A position in the old log means the same in the new one up to this seq.
    pub same_through: Seq,
}

#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RepairCount {
    pub kept: u64,
    /// `None` if the damaged store does not tell how many it had.
    pub lost: Option<u64>,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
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

/// A store that may be damaged. Nothing in its directory is changed or created, and no process can open
/// it to write while this lives.
pub struct RepairSource {
    source: Source,
    _lock: Option<WriterLock>,
}

impl RepairSource {
    /// Fails if a process writes to the store.
    pub fn open(dir: &Path) -> Result<Self, RepairError> {
        crate::tables::foreign::refuse(dir)?;
        let lock = WriterLock::take_existing(dir)?;
        let io = |source| RepairError::Io { path: dir.join(DATA_FILE), source };
        Ok(Self { source: Source::new(DataFile::open(dir).map_err(io)?), _lock: lock })
    }

    /// The number of events that the store had, if it tells.
    pub fn events(&self) -> Option<u64> {
        self.source.rows_of(&["log"])
    }

    /// Makes a store in `dir`, which is on disk when this returns. `options` are those with which it
    /// will be opened; they remove no event of the sound part of the log. `progress` gets the number
    /// of events so far. After an error the new store is incomplete.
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
        // The copy must tell which kinds its original kept private.
        let former_kinds = self.source.meta_bytes(PRIVATE_KINDS).as_deref().and_then(decode_kinds);
        let options = Options {
            private_kinds: former_kinds.unwrap_or(options.private_kinds),
            durability: Durability::Fast,
            map_bytes: options.map_bytes.max(MAP_BYTES_DEFAULT),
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
        let Restorer { admitter, committer, events, vanishes, misplaced, .. } = restorer;
        let same_through = store.last_seq();

        let mut writer = Writer::new(admitter, committer);
        if !copied.has_all_vanished {
            writer.remove(Removal::Tombstones(vanishes, now))?;
        }
        let mut found = FoundEvents { writer, now, batch: misplaced, bytes: 0, stored: 0 };
        let removed = RemovedSeqs::read(source);
        let knows_free_pages = log.is_whole() || rows::note_free_pages(source, &mut log);
        let searched = log.search(&mut |seq| removed.contains(seq), &mut |event| found.push(event));
        if let ControlFlow::Break(error) = searched {
            return Err(error.into());
        }
        found.insert()?;
        found.writer.flush()?;

        let count = |kept: u64, tables: &[&str]| RepairCount {
            kept,
            lost: source.rows_of(tables).map(|rows| rows.saturating_sub(kept)),
        };
        let knows_removals = source.is_current && removed.is_whole && knows_free_pages;
        Ok(RepairReport {
            events: count(events + found.stored, &["log"]),
            archived: count(copied.archived, &["archive"]),
            tombstones: count(
                count_tombstones(&store)?,
                &["deleted", "deleted_address", "vanished"],
            ),
            maybe_removed: if knows_removals { 0 } else { found.stored },
            same_through,
        })
    }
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

/// Stores the events of the sound part of the log.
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
    /// The tombstones that stored requests to vanish imply.
    vanishes: Vec<Tombstone>,
    /// Sound events whose seq is not.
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
        if self.store.0.own_urls.are_called_by(event) {
            let (author, until) = (event.pubkey(), event.created_at());
            self.vanishes.push(Tombstone::Vanish { author, until });
        }
        // A wrong high bit in the last seq would leave no seqs for new events.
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

/// Admits the events that the search finds.
struct FoundEvents {
    writer: Writer,
    now: Timestamp,
    batch: Vec<Verified<Event>>,
    bytes: usize,
    stored: u64,
}

impl FoundEvents {
    fn push(&mut self, event: EventRef<'_>) -> ControlFlow<WriterError> {
        self.bytes += event.record().len();
        self.batch.push(Verified::trusted(Event::from_stored(event)));
        if self.bytes < REPAIR_BATCH_BYTES {
            return ControlFlow::Continue(());
        }
        until_error(self.insert())
    }

    /// Also finishes the removals that the old store had begun.
    fn insert(&mut self) -> Result<(), WriterError> {
        let outcomes = self.writer.insert(std::mem::take(&mut self.batch), self.now)?;
        if outcomes.contains(&Outcome::Full) {
            return Err(WriterError::Full);
        }
        self.bytes = 0;
        self.stored +=
            outcomes.iter().filter(|outcome| **outcome == Outcome::Stored).count() as u64;
        Ok(())
    }
}
