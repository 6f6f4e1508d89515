//! A Nostr event store on LMDB: an event log with LSM-style indexes. It handles replaceable events,
//! deletion (NIP-09), expiration (NIP-40) and requests to vanish (NIP-62).
//!
//! ```
//! use zeolite_proto::{EventParser, Filter, Outcome, Timestamp, Verified};
//! use zeolite_store::{Options, Scan, SliceBudget, Writer};
//!
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path();
//! # let json = zeolite_testkit::Factory::unsigned(1).draft(0).kind(1).json();
//! let (store, admitter, committer) = zeolite_store::open(dir, Options::default())?;
//! let mut writer = Writer::new(admitter, committer);
//!
//! // For untrusted events, check the signatures with `Store::verify_new` instead.
//! let note = Verified::trusted(EventParser::new().parse(&json)?);
//! let now = Timestamp(1_700_000_000);
//! assert_eq!(writer.insert(vec![note.clone()], now)?, [Outcome::Stored]);
//!
//! let mut ids = Vec::new();
//! let mut scan = Scan::of_everything(&store, &[Filter::new().kinds([1])]);
//! scan.slice(now, SliceBudget::UNLIMITED, &mut |_seq, event| {
//!     ids.push(event.id());
//!     true // Keep going.
//! })?;
//! assert_eq!(ids, [note.id()]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! | to | use |
//! |---|---|
//! | query or count events | [`Scan`], [`count`] |
//! | look up events by id or sequence number | [`Store::snapshot`] |
//! | read events in arrival order | [`Store::read_log`], [`LogCursor`], [`LogReader`] |
//! | sync with NIP-77 | [`Store::reconcile_set`] |
//! | read while another process writes | [`Store::open_read_only`] |
//! | import in bulk | [`Writer::load`] |
//! | write on your own threads | [`Admitter`] and [`Backlog`], [`Committer`] and [`GroupCommit`] |
//! | back up, check or repair | [`Store::backup`], [`check_store`], [`RepairSource`] |
//!
//! Most applications should use `zeolite-db`, which adds a writer thread, signature verification
//! and live feeds. The on-disk format is specified in `docs/internals/store-format.md`.

// From the bottom up: `tables` (LMDB), `journal`, `memtable`, `snapshot` (a view of them), `scan` and
// `reconcile` (reads), `write` (admit and commit), `writer` (drives them), `maintenance`.
mod accumulators;
mod archive;
mod deletion;
mod error;
mod journal;
pub mod limits;
mod maintenance;
mod memtable;
mod op_counters;
mod options;
mod reconcile;
mod request_effect;
mod scan;
mod snapshot;
mod system;
mod tables;
mod unsigned;
mod verify;
mod write;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use zeolite_proto::{EventId, EventRef, Kind, Seq};

pub use self::archive::{
    ARCHIVING_FILE, ArchiveCause, ArchivePart, ArchiveWalk, VersionKeeper, is_archiving,
};
pub use self::deletion::{Tombstone, removes};
pub use self::error::{
    CommitError, Damage, JournalDamage, OpenError, ReadError, WriteError, WriterError,
};
pub use self::journal::JOURNAL_FILE;
pub use self::maintenance::access::{access_note_of, private_kinds_of};
pub use self::maintenance::check::pages::{DamagedPage, check_pages};
pub use self::maintenance::check::pages_and_entries::{StoreCheck, check_store};
pub use self::maintenance::check::{CheckProgress, CheckReport, CheckStep, Problem};
pub use self::maintenance::copy::{CopyError, CopySource};
pub use self::maintenance::journal::{note_readmission, note_removal};
pub use self::maintenance::repair::merge::MergeReport;
pub use self::maintenance::repair::{RepairCount, RepairError, RepairReport, RepairSource};
pub use self::maintenance::salvage::salvage;
pub use self::maintenance::stats::{Stats, TableStats};
pub use self::maintenance::swap::{Swap, finish_swap};
pub use self::memtable::batch::{PendingBatch, RemovedEvent};
pub use self::op_counters::Work;
pub use self::options::{Durability, Exempt, Options, SliceBudget};
pub use self::reconcile::view::LiveView;
pub use self::reconcile::{BuildState, LiveSet, ReconcileSet, SetBuild, SetOptions};
pub use self::request_effect::RequestEffect;
pub use self::scan::count::{Count, count};
pub use self::scan::explanation::{Considered, Dimension, Estimate, Explanation};
pub use self::scan::log_cursor::{LogCursor, LogReader};
pub use self::scan::unfiltered::OldestFirst;
pub use self::scan::{Scan, ScanOptions, ScanState};
pub use self::snapshot::Snapshot;
pub use self::system::{create_private_dir, create_private_file, free_on_disk, inherit_owner};
pub use self::tables::env::{DATA_FILE, format_of};
pub use self::tables::foreign::foreign_tables;
pub use self::tables::map_size::usable_map_bytes;
pub use self::tables::meta::FORMAT_VERSION;
pub use self::tables::removed::RemovedBlock;
pub use self::tables::stored_bytes::event_bytes;
pub use self::verify::Duplicates;
pub use self::write::admitter::{Admitted, Admitter};
pub use self::write::backlog::{Backlog, BacklogStep, Removal, RemovalStep};
pub use self::write::committer::Committer;
pub use self::write::group_commit::GroupCommit;
pub use self::writer::{WriteObserver, Writer};

use self::deletion::OwnUrls;
use self::error::CorruptionCounter;
use self::memtable::MemtableCell;
use self::memtable::recovery::{
    Indexing, memtable_without_index, read_with_journal, rebuild_memtable,
};
use self::tables::Tables;
use self::tables::env::{Env, WriterLock, open_readable, open_writable};
use self::tables::keys::KeyBuilder;
use self::tables::map::Map;
use self::tables::meta::Meta;
use self::tables::tree::TreeTxn;
use self::unsigned::SignedThrough;
use self::write::failure::Failure;
use self::write::free_space::FreeSpace;

/// The state that readers and writers of one store share.
struct Inner {
    dir: PathBuf,
    env: Env,
    tables: Tables,
    map: Map,
    keys: KeyBuilder,
    memtable: MemtableCell,
    own_urls: OwnUrls,
    options: Options,
    archived_authors: archive::ArchivedAuthors,
    /// Free space as of the last commit.
    free_space: Mutex<FreeSpace>,
    /// Set from a failed commit until writes work again.
    failure: ArcSwapOption<Failure>,
    skipped: CorruptionCounter,
    signed_through: SignedThrough,
    /// By how many the stale entries that reads skipped outnumbered live ones. Triggers sweeps.
    stale_entry_hits: AtomicU64,
    /// Whether the admitter's Bloom filter of tombstones is fully loaded.
    has_tombstone_filter: AtomicBool,
    /// Another process may write to the store; this one does not.
    is_read_only: bool,
}

impl Inner {
    fn read_txn(&self) -> Result<TreeTxn<'_>, heed::Error> {
        TreeTxn::begin(&self.env, &self.tables, &self.map)
    }
}

/// A handle for reading. Cheap to clone; the store closes when the last one is dropped.
#[derive(Clone)]
pub struct Store(Arc<Inner>);

/// Opens a store for writing, creating it if necessary. Only one process can write at a time, but
/// others may [read](Store::open_read_only) concurrently. An older format is converted, with a
/// logged warning. If the disk or the map is too small for that, the store is left unchanged. The
/// journal of a relay that was killed is replayed.
pub fn open(dir: &Path, mut options: Options) -> Result<(Store, Admitter, Committer), OpenError> {
    options.private_kinds.sort_unstable();
    options.private_kinds.dedup();
    tables::foreign::reject(dir)?;
    create_private_dir(dir).map_err(|source| OpenError::Io { path: dir.into(), source })?;
    let lock = Arc::new(WriterLock::take(dir)?);
    maintenance::swap::recover(dir)?;
    let map_bytes = usable_map_bytes(dir, options.map_bytes);
    if map_bytes != options.map_bytes {
        options.map_bytes = map_bytes;
        tracing::warn!(
            "this system cannot map 1 TiB, so the store is limited to {} MiB; set store.map_bytes \
             for another size",
            map_bytes >> 20
        );
    }
    let explain = |error: OpenError| error.explain_out_of_space(dir, "start again");
    let (env, tables) = open_writable(dir, &options).map_err(explain)?;
    let map = Map::locate(&env, &tables)?;
    let signed_through = SignedThrough::load(&env, &tables, &map)?;
    write::reindex::reindex(&env, &tables, &map, &options).map_err(|error| {
        error.explain_out_of_space(
            dir,
            "start again: the conversion then continues, and no event is lost",
        )
    })?;
    accumulators::table::prepare(&env, &tables, &options).map_err(explain)?;
    let (store, meta) =
        Store::assemble(dir, (env, tables, map), options, signed_through, Indexing::ForWriter)?;
    let mut admitter = Admitter::new(&store, Arc::clone(&lock));
    let mut committer = Committer::new(&store, lock, &meta)?;
    // A corrupt store, or one on a full disk, must still open. A later commit retries the fold.
    let _is_logged = committer.close_journal();
    if let Err(error) = write::stored_requests::apply(&store, &mut admitter, &mut committer) {
        tracing::error!(%error, "cannot apply the stored requests to vanish; restart to try again");
    }
    Ok((store, admitter, committer))
}

impl Store {
    /// Opens a store that another process may be writing to. New events only become visible after a
    /// [refresh](Self::refresh), but removals are visible immediately.
    ///
    /// Older formats are read without conversion. Formats 1 to 4 require a scan of all events, to
    /// build an index in memory.
    pub fn open_read_only(dir: &Path) -> Result<Self, OpenError> {
        Self::read_only(dir, open_readable(dir)?)
    }

    fn read_only(dir: &Path, opened: (Env, Tables)) -> Result<Self, OpenError> {
        Self::reader(dir, opened, Indexing::ForReader)
    }

    fn reader(
        dir: &Path,
        (env, tables): (Env, Tables),
        indexing: Indexing,
    ) -> Result<Self, OpenError> {
        let map = Map::locate(&env, &tables)?;
        let (store, _) = Self::assemble(
            dir,
            (env, tables, map),
            Options::default(),
            SignedThrough::default(),
            indexing,
        )?;
        Ok(store)
    }

    fn assemble(
        dir: &Path,
        (env, tables, map): (Env, Tables, Map),
        options: Options,
        signed_through: SignedThrough,
        indexing: Indexing,
    ) -> Result<(Self, Meta), OpenError> {
        let (txn, journaled) = read_with_journal(dir, (&env, &tables, &map))?;
        let meta = Meta::read(&tables, &txn)?;
        let keys = KeyBuilder::new(meta.hash_key, tables.format);
        let is_read_only = indexing != Indexing::ForWriter;
        let memtable = if indexing == Indexing::Nothing {
            memtable_without_index(&tables, &txn, &meta, journaled)?
        } else {
            let options = (!is_read_only).then_some(&options);
            rebuild_memtable(&tables, &txn, &keys, options, &meta, journaled)?
        };
        drop(txn);
        let inner = Inner {
            dir: dir.into(),
            map,
            env,
            tables,
            keys,
            memtable: MemtableCell::new(memtable),
            own_urls: if is_read_only { OwnUrls::Unknown } else { OwnUrls::new(&options.own_urls) },
            options,
            archived_authors: archive::ArchivedAuthors::default(),
            free_space: Mutex::default(),
            failure: ArcSwapOption::empty(),
            skipped: CorruptionCounter::default(),
            signed_through,
            stale_entry_hits: AtomicU64::new(0),
            has_tombstone_filter: AtomicBool::new(false),
            is_read_only,
        };
        Ok((Self(Arc::new(inner)), meta))
    }

    /// Forces all commits so far to disk, whatever the [`Durability`] setting.
    pub fn fsync(&self) -> Result<(), CommitError> {
        Ok(self.0.env.force_sync()?)
    }

    /// Makes the writer's latest commits visible to a read-only store, by rereading the tail of the
    /// log. Does nothing for a writable store.
    ///
    /// Call this at the end of a long log scan. Otherwise, an event that was replaced during the
    /// scan is missed in both versions: the old one is gone, and the new one is not yet visible.
    pub fn refresh(&self) -> Result<(), OpenError> {
        let inner = &self.0;
        if !inner.is_read_only {
            return Ok(());
        }
        let (txn, journaled) =
            read_with_journal(&inner.dir, (&inner.env, &inner.tables, &inner.map))?;
        let meta = Meta::read(&inner.tables, &txn)?;
        if inner.tables.rows.is_some() && meta.last_seq == inner.memtable.load().last_seq {
            return Ok(());
        }
        let memtable = rebuild_memtable(&inner.tables, &txn, &inner.keys, None, &meta, journaled)?;
        inner.memtable.update(|current| *current = memtable);
        Ok(())
    }

    /// Takes a consistent, point-in-time view of the store.
    pub fn snapshot(&self) -> Result<Snapshot<'_>, ReadError> {
        Snapshot::take(&self.0)
    }

    /// The `Seq` of the newest event that was admitted. Unlike a snapshot it reads nothing.
    pub fn last_seq(&self) -> Seq {
        self.0.memtable.load().last_seq
    }

    /// Whether the event is stored and not removed.
    pub fn contains(&self, id: &EventId) -> Result<bool, ReadError> {
        Ok(self.snapshot()?.by_id(id)?.is_some())
    }

    /// Frees the LMDB reader slots of dead processes, which prevent page reuse, and returns their
    /// number. The committer also does this periodically.
    pub fn clear_stale_readers(&self) -> Result<usize, ReadError> {
        Ok(self.0.env.clear_stale_readers()?)
    }

    /// The space reserved for deletions in a full store. Uncommitted events must total less than
    /// this.
    pub fn reserve_bytes(&self) -> usize {
        self.0.free_space().reserve_bytes
    }

    /// A secret that only this store and its copies have.
    pub fn id(&self) -> [u8; 16] {
        self.0.keys.store_id()
    }

    /// The directory that holds the store's files.
    pub fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// The size of the data file, including free pages.
    pub fn file_bytes(&self) -> usize {
        tables::env::file_bytes(&self.0.env)
    }

    /// The size to which the file can grow, within `map_bytes` and the disk.
    pub fn capacity_bytes(&self) -> usize {
        write::free_space::capacity(&self.0)
    }

    /// The space left for new events as of the last commit, including free pages in the file but
    /// not [the reserve](Self::reserve_bytes). 0 if the store [is full](Self::is_full) or
    /// read-only.
    pub fn room_bytes(&self) -> usize {
        self.0.free_space().room_bytes()
    }

    /// Whether the event is a request to vanish (NIP-62) that names neither `ALL_RELAYS` nor one of
    /// [`Options::own_urls`]. It takes effect only once the store is opened with such a URL.
    pub fn ignores_request(&self, event: EventRef<'_>) -> bool {
        event.kind() == Kind::VANISH && !self.0.own_urls.is_vanish_addressed_here(event)
    }

    /// The options in effect.
    pub fn options(&self) -> &Options {
        &self.0.options
    }

    /// How many times a corrupt event was omitted from a result.
    pub fn skipped(&self) -> u64 {
        self.0.skipped.count()
    }

    /// Whether the store is out of space, and accepts only deletions.
    pub fn is_full(&self) -> bool {
        self.0.is_full()
    }
}
