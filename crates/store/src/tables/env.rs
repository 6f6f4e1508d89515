//! Opens the LMDB environment, and holds the single-writer lock.

use std::cmp::Ordering;
use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Read, Seek, Write};
use std::path::Path;

use heed::types::Bytes;
use heed::{CommitOrAbort, Comparator, EnvFlags, EnvOpenOptions, MdbError, RoTxn, WithoutTls};

pub use super::data_file::DATA_FILE;
use super::legacy_index::{self, LegacyIndex};
use super::map::check_catalog;
use super::map_size::{self, MapUse};
use super::meta::{self, FORMAT_CONVERTING, FORMAT_VERSION, FORMAT_WITHOUT_TIMES, Meta};
use super::{NAMES, Tables, foreign, upgrade};
use crate::error::OpenError;
use crate::limits::{
    MAP_BYTES_DEFAULT, MAP_STEP_BYTES, PAGE_BYTES, READERS_MAX, UNWRITTEN_BYTES_MAX,
};
use crate::options::{Durability, Options};
use crate::system::{inherit_owner, private_file, try_lock};

const LOCK_FILE: &str = "zeolite.lock";

pub(crate) type Env = heed::Env<WithoutTls>;
pub(crate) type ReadTxn<'a> = RoTxn<'a, WithoutTls>;

/// An exclusive file lock for writing to a store, released on drop.
pub(crate) struct WriterLock {
    file: File,
}

impl WriterLock {
    pub(crate) fn take(dir: &Path) -> Result<Self, OpenError> {
        let mut lock = Self::take_without_pid(dir)?;
        // The PID is only for error messages, and a store on a full disk must still open to shrink.
        let _may_lack_room = lock.write_process_id();
        Ok(lock)
    }

    fn write_process_id(&mut self) -> std::io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()?;
        writeln!(self.file, "{}", std::process::id())
    }

    /// Acquires the lock without writing our PID to the lock file.
    pub(crate) fn take_without_pid(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(LOCK_FILE);
        let io = |source| OpenError::Io { path: path.clone(), source };
        let file =
            private_file().read(true).create(true).truncate(false).open(&path).map_err(io)?;
        inherit_owner(&path);
        Self::lock(dir, file)
    }

    /// Acquires the lock without creating the lock file. `None` if that doesn't exist.
    pub(crate) fn take_existing(dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(LOCK_FILE);
        match File::open(&path) {
            Ok(file) => Self::lock(dir, file).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(source) => Err(OpenError::Io { path, source }),
        }
    }

    /// Removes the lock file of a store that no process can open meanwhile.
    pub(crate) fn remove_file(dir: &Path) -> std::io::Result<()> {
        match fs::remove_file(dir.join(LOCK_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn lock(dir: &Path, mut file: File) -> Result<Self, OpenError> {
        match try_lock(&file) {
            Ok(()) => Ok(Self { file }),
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                // A holder that has not written its pid yet is reported as 0.
                let _ = file.read_to_string(&mut holder);
                let pid = holder.trim().parse().unwrap_or(0);
                Err(OpenError::InUse { dir: dir.into(), pid })
            }
            Err(TryLockError::Error(source)) => {
                Err(OpenError::Io { path: dir.join(LOCK_FILE), source })
            }
        }
    }
}

impl Drop for WriterLock {
    /// Unlocks explicitly, because a child process being spawned may hold a copy of the descriptor.
    fn drop(&mut self) {
        let _closing_follows = self.file.unlock();
    }
}

/// LMDB's default lexicographic order, but faster, as it mostly avoids calling `memcmp`. Opening a
/// table with this comparator once sets it for all handles to that table.
enum ByteOrder {}

impl Comparator for ByteOrder {
    #[inline]
    fn compare(a: &[u8], b: &[u8]) -> Ordering {
        match (a.first_chunk(), b.first_chunk()) {
            (Some(a), Some(b)) if a != b => u64::from_be_bytes(*a).cmp(&u64::from_be_bytes(*b)),
            _ => a.cmp(b),
        }
    }
}

/// Opens for writing. Creates tables that are missing.
pub(crate) fn open_writable(dir: &Path, options: &Options) -> Result<(Env, Tables), OpenError> {
    let env = open_env(dir, options.map_bytes, flags_of(options.durability))?;
    inherit_owner(&dir.join(DATA_FILE));
    check_catalog(&env)?;
    // The reader slots of dead processes would prevent page reuse.
    env.clear_stale_readers()?;
    // Ignore errors here: the code below reports them, or creates what is missing.
    if let Ok(Some(..FORMAT_VERSION)) = format_in(&env)
        && let Ok((_, old)) = existing_tables(dir, env.clone())
        && !meta::has_current_index(old.format)
    {
        upgrade::space_check::check(dir, &env, &old)?;
    }
    let is_empty = env.unnamed_database_stat().entries == 0;
    let txn = env.write_txn()?;
    let databases = env
        .create_databases_and_commit(txn, |opener, txn| {
            // Check again for a foreign database, as `foreign::reject` accepts an unreadable
            // catalog.
            let exists =
                |name| matches!(opener.open_database::<Bytes, Bytes>(txn, Some(name)), Ok(Some(_)));
            if !is_empty && !foreign::DISTINCTIVE_NAMES.into_iter().any(exists) {
                return Err(heed::Error::Mdb(MdbError::Corrupted).into());
            }
            let mut databases = Vec::with_capacity(NAMES.len());
            for name in NAMES {
                databases.push(opener.create_database::<Bytes, Bytes>(txn, Some(name))?);
                opener.database_options().key_comparator::<ByteOrder>().name(name).open(txn)?;
            }
            let databases: [_; NAMES.len()] = databases.try_into().expect("one for each name");
            let [.., meta] = &databases;
            if meta.is_empty(txn)? {
                meta::create(*meta, txn)?;
            }
            meta::known_format(*meta, txn)?;
            Ok::<_, OpenError>(CommitOrAbort::<_, ()>::Commit(databases))
        })?
        .unwrap_commit();
    let tables = Tables::new(databases.map(Some));
    upgrade::begin(dir, &env, &tables)?;
    with_meta(env, tables)
}

/// The format of the store in `dir`, or `None` if there is no store. It is 0 after a conversion was
/// interrupted. This changes nothing, and fails if the store is open in this process.
pub fn format_of(dir: &Path) -> Result<Option<u32>, OpenError> {
    match open_env_to_read(dir) {
        Err(OpenError::Missing(_)) => Ok(None),
        env => format_in(&env?),
    }
}

fn format_in(env: &Env) -> Result<Option<u32>, OpenError> {
    let txn = env.read_txn()?;
    let format = env.open_databases_and_commit(txn, |opener, txn| {
        let meta = opener.open_database::<Bytes, Bytes>(txn, Some("meta"))?;
        let format = match meta {
            Some(meta) if meta::is_converting(meta, txn)? => Some(FORMAT_CONVERTING),
            Some(meta) => Some(meta::format(meta, txn)?),
            None => None,
        };
        Ok::<_, OpenError>(CommitOrAbort::<(), _>::Abort(format))
    })?;
    Ok(format.unwrap_abort())
}

pub(crate) fn open_env_to_read(dir: &Path) -> Result<Env, OpenError> {
    open_read_only(dir, EnvFlags::READ_ONLY)
}

/// Opens read-only without kernel read-ahead, for callers that do [their own](super::read_ahead).
/// When memory is short, the kernel's would evict the pages that ours has requested.
pub(crate) fn open_env_to_scan(dir: &Path) -> Result<Env, OpenError> {
    // Our file read-ahead only works on Linux, so keep the kernel's on other systems.
    if !cfg!(target_os = "linux") {
        return open_env_to_read(dir);
    }
    open_read_only(dir, EnvFlags::READ_ONLY | EnvFlags::NO_READ_AHEAD)
}

/// Opens read-only without using `lock.mdb`. The caller must have locked out writers.
pub(crate) fn open_env_without_lock_file(dir: &Path) -> Result<Env, OpenError> {
    open_read_only(dir, EnvFlags::READ_ONLY | EnvFlags::NO_LOCK)
}

/// Opens a new copy of a data file, which no other process has open, to add up to `bytes` to it. The
/// caller must fsync it.
pub(crate) fn open_copy(dir: &Path, bytes: usize) -> Result<(Env, Tables), OpenError> {
    let map_bytes = map_size::data_file_bytes(dir) + bytes;
    existing_tables(dir, open_env(dir, map_bytes, EnvFlags::NO_LOCK | flags_of(Durability::Fast))?)
}

fn open_read_only(dir: &Path, flags: EnvFlags) -> Result<Env, OpenError> {
    let file_bytes = map_size::data_file_bytes(dir);
    if file_bytes == 0 {
        return Err(OpenError::Missing(dir.into()));
    }
    foreign::reject(dir)?;
    open_env(dir, map_size::map_bytes(MAP_BYTES_DEFAULT, file_bytes, MapUse::Read), flags)
}

/// Opens a store of any supported format read-only. Another process may be writing to it.
pub(crate) fn open_readable(dir: &Path) -> Result<(Env, Tables), OpenError> {
    existing_tables(dir, open_env_to_scan(dir)?)
}

pub(crate) fn existing_tables(dir: &Path, env: Env) -> Result<(Env, Tables), OpenError> {
    let txn = env.read_txn()?;
    let mut format = 0;
    let opened = env.open_databases_and_commit(txn, |opener, txn| {
        let open = |name| opener.open_database::<Bytes, Bytes>(txn, Some(name));
        let meta = open("meta")?.ok_or_else(|| OpenError::Missing(dir.into()))?;
        format = meta::known_format(meta, txn)?;
        let mut databases = [None; NAMES.len()];
        let mut row_databases = [None; legacy_index::NAMES.len()];
        let names = NAMES.into_iter().chain(legacy_index::NAMES);
        for (database, name) in databases.iter_mut().chain(&mut row_databases).zip(names) {
            *database = open(name)?;
        }
        Ok::<_, OpenError>(CommitOrAbort::<_, ()>::Commit((databases, row_databases)))
    })?;
    let (databases, row_databases) = opened.unwrap_commit();
    let rows = (format < FORMAT_WITHOUT_TIMES).then(|| LegacyIndex::new(row_databases));
    let tables = Tables { format, rows, ..Tables::new(databases) };
    if !tables.is_complete() {
        return Err(OpenError::Missing(dir.into()));
    }
    with_meta(env, tables)
}

fn with_meta(env: Env, mut tables: Tables) -> Result<(Env, Tables), OpenError> {
    let txn = env.read_txn()?;
    tables.unchecked_through = Meta::read_of_any_format(&tables, &txn)?.unchecked_through;
    let catalog = env.open_databases_and_commit(txn, |opener, txn| {
        let catalog = opener.open_database::<Bytes, Bytes>(txn, None)?;
        Ok::<_, OpenError>(CommitOrAbort::<_, ()>::Commit(catalog))
    })?;
    tables.catalog = catalog.unwrap_commit();
    Ok((env, tables))
}

#[allow(unsafe_code, reason = "LMDB maps a file that other programs could change under it")]
fn open_env(dir: &Path, map_bytes: usize, flags: EnvFlags) -> Result<Env, OpenError> {
    if !flags.contains(EnvFlags::NO_LOCK) {
        allocate_reader_table(dir)?;
    }
    let mut options = EnvOpenOptions::new().read_txn_without_tls();
    let map_bytes = map_bytes.next_multiple_of(MAP_STEP_BYTES);
    let tables_max = NAMES.len() + legacy_index::NAMES.len();
    options.map_size(map_bytes).max_dbs(tables_max as u32).max_readers(READERS_MAX);
    // SAFETY: the flags are those of `flags_of` or of a reader; none of them (unlike WRITE_MAP)
    // lets safe code break LMDB's isolation. NO_LOCK is only passed while there is no other writer.
    unsafe { options.flags(flags) };
    // SAFETY: the files of a store directory are changed through LMDB only; `docs/internals/store-format.md`
    // says so to operators. Writers exclude each other by the lock file, and LMDB keeps readers and
    // the writer apart by its own lock file.
    let env = unsafe { options.open(dir)? };
    check_length(&env, dir, flags)?;
    Ok(env)
}

/// Preallocates `lock.mdb`. LMDB would map a sparse file, and on a full disk the first access would
/// raise `SIGBUS`. One page holds the header and the first 62 reader slots.
fn allocate_reader_table(dir: &Path) -> Result<(), OpenError> {
    let path = dir.join("lock.mdb");
    // Don't open an existing file: closing it would release LMDB's POSIX locks on it.
    if fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
        return Ok(());
    }
    // Append, so as not to overwrite the data of a process that opens the store concurrently.
    let file = private_file().append(true).create(true).open(&path);
    inherit_owner(&path);
    match file.and_then(|mut file| file.write_all(&[0; PAGE_BYTES])) {
        Err(source) if source.kind() == ErrorKind::StorageFull => {
            Err(OpenError::Io { path, source })
        }
        // Leave other errors to LMDB, which needs no lock file on a read-only file system.
        _ => Ok(()),
    }
}

/// The file's page size, which was fixed by the system that created it. At most 32 KiB.
pub(crate) fn page_bytes(env: &Env) -> usize {
    env.unnamed_database_stat().page_size as usize
}

/// The size of the data file, including free pages.
pub(crate) fn file_bytes(env: &Env) -> usize {
    (env.info().last_page_number + 1).saturating_mul(page_bytes(env))
}

/// Rejects a truncated file, since reading the map past its end raises `SIGBUS`. If only a few
/// unwritten pages are missing, a writer extends the file.
fn check_length(env: &Env, dir: &Path, flags: EnvFlags) -> Result<(), OpenError> {
    let path = dir.join(DATA_FILE);
    let io = |source| OpenError::Io { path: path.clone(), source };
    // In this order, a concurrent commit that grows the file cannot make it look truncated.
    let expected = file_bytes(env) as u64;
    let found = fs::metadata(&path).map_err(io)?.len();
    let unwritten_max = UNWRITTEN_BYTES_MAX * (page_bytes(env) / PAGE_BYTES) as u64;
    if found + unwritten_max < expected {
        return Err(OpenError::Truncated { found, expected });
    }
    if found < expected && !flags.contains(EnvFlags::READ_ONLY) {
        let file = File::options().write(true).open(&path);
        file.and_then(|file| file.set_len(expected)).map_err(io)?;
    }
    Ok(())
}

/// The LMDB flags for a writable store. Kernel read-ahead is disabled, because reading 128 kB
/// around each random lookup thrashes once the store exceeds RAM.
fn flags_of(durability: Durability) -> EnvFlags {
    let flags = match durability {
        Durability::Durable => EnvFlags::empty(),
        Durability::Relaxed => EnvFlags::NO_META_SYNC,
        Durability::Fast => EnvFlags::NO_SYNC,
    };
    flags | EnvFlags::NO_READ_AHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_lock_is_free_while_a_copy_of_its_descriptor_is_open() {
        let dir = tempfile::tempdir().unwrap();
        let lock = WriterLock::take(dir.path()).unwrap();
        let _copy = lock.file.try_clone().unwrap();
        assert!(WriterLock::take(dir.path()).is_err());
        drop(lock);
        assert!(WriterLock::take(dir.path()).is_ok());
    }
}
