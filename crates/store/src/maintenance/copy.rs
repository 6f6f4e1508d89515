//! Online backups: `backup` copies every page, and `compact` omits the free ones.
//!
//! Both fold the journal into the copy, which is then complete by itself, and fsync it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use heed::CompactionOption;

use super::copy_read_ahead::copy_to_file;
use super::repair::RepairSource;
use super::salvage::Source;
use crate::Store;
use crate::accumulators::table::SumsTable;
use crate::error::OpenError;
use crate::journal::{Image, JOURNAL_FILE};
use crate::memtable::journaled::Journaled;
use crate::options::Options;
use crate::system::{create_private_dir, free_on_disk, inherit_owner, private_file, sync_dir};
use crate::tables::data_file::DataFile;
use crate::tables::env::{
    DATA_FILE, Env, WriterLock, existing_tables, file_bytes, open_copy, open_env_to_scan,
    page_bytes,
};
use crate::tables::keys::KeyBuilder;
use crate::tables::map::data_file;
use crate::tables::meta::{JOURNAL, LAST_SEQ, Meta, private_kinds, put_seq};
use crate::tables::stored_bytes::StoredBytes;

/// Address space for a fold into a copy, which may have no free pages.
const COPY_MAP_MARGIN_BYTES: usize = 64 << 20;

/// Why a store could not be copied. The incomplete copy is deleted.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("{dir} is not empty", dir = .0.display())]
    NotEmpty(PathBuf),
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("lmdb: {0}")]
    Lmdb(#[from] heed::Error),
    /// The journal is unreadable, or could not be added to the copy.
    #[error(transparent)]
    Journal(#[from] OpenError),
}

impl Store {
    /// Copies the store as of one moment into `dir`, which is created and must be empty. Writing
    /// continues meanwhile. Everything acknowledged before the call is in the copy, and the copy is
    /// on disk when this returns. Returns the bytes written.
    ///
    /// Holds one read transaction throughout, which prevents page reuse, so concurrent writes grow
    /// the store. Only the owner can access the new directory and file.
    pub fn backup(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.0.env, dir, CompactionOption::Disabled)
    }

    /// Like [`Self::backup`], but omits free pages. LMDB never returns pages to the file system, so
    /// this is the only way to shrink a store.
    pub fn compact(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.0.env, dir, CompactionOption::Enabled)
    }
}

/// A store opened only for copying. The copy keeps the store's format version.
pub struct CopySource {
    env: Env,
    _lock: Option<WriterLock>,
}

impl CopySource {
    /// Opens the store without locking it, so another process may write to it concurrently.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let env = open_env_to_scan(dir)?;
        // A PID clash with another container is only detected by the first transaction.
        drop(env.read_txn()?);
        Ok(Self { env, _lock: None })
    }

    /// Opens the store and locks out writers until dropped. Fails if a writer has it open.
    pub fn open_alone(dir: &Path) -> Result<Self, OpenError> {
        let Self { env, .. } = Self::open(dir)?;
        Ok(Self { env, _lock: Some(WriterLock::take_without_pid(dir)?) })
    }

    /// As [`Store::id`], but safe on a corrupt store. `None` if the id is unreadable.
    pub fn id(&self) -> Option<[u8; 16]> {
        let (env, dir) = (&self.env, self.env.path());
        if data_file(env).ok()?.is_none() {
            // Only LMDB can read the pages on this platform.
            return Some(Store::read_only(dir, existing_tables(dir, env.clone()).ok()?).ok()?.id());
        }
        // The transaction stops a writer from overwriting the pages.
        let _txn = env.read_txn().ok()?;
        RepairSource::open_unlocked(dir).ok()?.id()
    }

    /// As [`Store::backup`].
    pub fn backup(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.env, dir, CompactionOption::Disabled)
    }

    /// As [`Store::compact`].
    pub fn compact(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.env, dir, CompactionOption::Enabled)
    }
}

fn copy(env: &Env, dir: &Path, option: CompactionOption) -> Result<u64, CopyError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| CopyError::Io { path, source }
    };
    create_private_dir(dir).map_err(at(dir))?;
    if fs::read_dir(dir).map_err(at(dir))?.next().is_some() {
        return Err(CopyError::NotEmpty(dir.into()));
    }
    check_free_space(env, dir, option).map_err(at(dir))?;
    // Read the journal first. If it is folded meanwhile, the copy has its events anyway.
    let journal = read_journal(env)?;
    let path = dir.join(DATA_FILE);
    let file = private_file().create_new(true).open(&path).map_err(at(&path))?;
    inherit_owner(&path);
    let copied = copy_to_file(env, &file, option).map_err(CopyError::from);
    let folded = copied.and_then(|()| journal.map_or(Ok(()), |it| Ok(fold_into(dir, &it)?)));
    if let Err(error) = folded.and_then(|()| file.sync_all().map_err(at(&path))) {
        // Check before deleting the partial copy, which frees the space again.
        let is_disk_full = free_on_disk(dir) == Some(0);
        fs::remove_file(&path).map_err(at(&path))?;
        return Err(if is_disk_full {
            at(dir)(out_of_space(copy_bytes(env, option), dir))
        } else {
            error
        });
    }
    sync_dir(dir).map_err(at(dir))?;
    Ok(file.metadata().map_err(at(&path))?.len())
}

/// Fails if the store needs a journal that is missing or corrupt. `None` on systems that write none.
fn read_journal(env: &Env) -> Result<Option<Image>, OpenError> {
    let dir = env.path();
    let io = |source| OpenError::Io { path: dir.join(JOURNAL_FILE), source };
    // The transaction stops a writer from overwriting the pages of `meta`.
    let _txn = env.read_txn()?;
    if data_file(env)?.is_none() {
        return Ok(None);
    }
    match Source::open(dir).map_err(io)?.journal.damage {
        Some(damage) => Err(damage.into()),
        None => Image::read(dir).map(Some).map_err(io),
    }
}

/// Applies the journal to the copy in `dir`, whose first writer then recounts its size totals.
fn fold_into(dir: &Path, journal: &Image) -> Result<(), OpenError> {
    // Avoid LMDB where possible, since the store may be corrupt.
    let file = DataFile::open(dir).map_err(|source| OpenError::Io { path: dir.into(), source })?;
    let Some(position) = Source::without_journal(file).journal_position() else { return Ok(()) };
    let (env, tables) = open_copy(dir, COPY_MAP_MARGIN_BYTES)?;
    let mut txn = env.write_txn()?;
    let journaled = Journaled::default().with(&journal.tail(position).changes, &tables, &txn)?;
    let Meta { hash_key, indexed_through, last_seq, .. } = Meta::read(&tables, &txn)?;
    let options = Options { private_kinds: private_kinds(&tables, &txn)?, ..Options::default() };
    let sum_changes = journaled.sum_removals(&tables, &txn, &options, indexed_through)?;
    journaled.fold(&tables, &mut txn, &options, &mut StoredBytes::default())?;
    let keys = KeyBuilder::new(hash_key, tables.format);
    SumsTable::new(&tables, &mut txn, &keys, &options, indexed_through).change(&sum_changes)?;
    put_seq(&tables, &mut txn, LAST_SEQ, journaled.last_seq().unwrap_or(last_seq))?;
    tables.meta.delete(&mut txn, JOURNAL.as_bytes())?;
    Ok(txn.commit()?)
}

/// Fails early if the copy won't fit, instead of filling a disk that a relay may be using.
fn check_free_space(env: &Env, dir: &Path, option: CompactionOption) -> io::Result<()> {
    let needed = copy_bytes(env, option);
    // Some network file systems always report 0. If it really is 0, the first write fails.
    match free_on_disk(dir) {
        Some(free) if (1..needed).contains(&free) => Err(out_of_space(needed, dir)),
        _ => Ok(()),
    }
}

fn out_of_space(needed: usize, dir: &Path) -> io::Error {
    let text = format!(
        "the disk is full: the copy needs {} MiB, and {} MiB are free; make room, or name a directory \
         on another disk",
        needed.div_ceil(1 << 20),
        free_on_disk(dir).unwrap_or(0) >> 20
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

fn copy_bytes(env: &Env, option: CompactionOption) -> usize {
    match option {
        CompactionOption::Enabled => used_bytes(env).unwrap_or(usize::MAX).min(file_bytes(env)),
        CompactionOption::Disabled => file_bytes(env),
    }
}

/// The bytes of all pages that are not free, in a store of any format.
fn used_bytes(env: &Env) -> Option<usize> {
    const META_PAGES: u64 = 2;
    // The transaction stops a writer from overwriting the catalog's pages.
    let _txn = env.read_txn().ok()?;
    let file = data_file(env).ok()??;
    let catalog = file.catalog(*file.commits().first()?).ok()?;
    let roots = catalog.tables.iter().map(|(_, root)| root).chain([&catalog.commit.catalog]);
    let pages = roots.map(|root| root.pages).fold(META_PAGES, u64::saturating_add);
    usize::try_from(pages).ok()?.checked_mul(page_bytes(env))
}
