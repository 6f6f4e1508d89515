//! Replaces the store in a data directory with a new one, so that a kill leaves one or the other.
//!
//! The directory may be a mount point, which cannot be renamed. So both stores live inside it, and
//! their files are moved one by one, under a redo journal:
//!
//! ```text
//! build the new store in swap-unfinished/      after a kill, the next writer discards it
//! write swap-journal                           the commit point
//! move the old files to before-COMMAND-DATE/   after a kill, the next writer finishes these steps
//! move the new files in, data.mdb last
//! remove swap-journal
//! ```
//!
//! The journal's lines are a header, the directory for the old store, and the files to move there.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::{Component, Path, PathBuf};

use super::repair::{RepairError, RepairSource};
use crate::error::OpenError;
use crate::system::{create_private_dir, private_file, sync_dir};
use crate::tables::env::{DATA_FILE, WriterLock};

const STAGING_DIR: &str = "swap-unfinished";
const INTERIM_DIR: &str = "created-during-swap";
const JOURNAL: &str = "swap-journal";
const JOURNAL_HEADER: &str = "zeolite swap 1";

/// A replacement in progress. It locks out writers, and discards the new store unless committed.
pub struct Swap {
    dir: PathBuf,
    /// The directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    _lock: WriterLock,
}

impl Swap {
    /// Locks the data directory `dir`, and creates an empty [staging directory](Self::staging_dir).
    pub fn begin(dir: &Path) -> Result<Self, OpenError> {
        let io = |source| OpenError::Io { path: dir.into(), source };
        let missing = dir.ancestors().take_while(|it| !exists(it) && *it != Path::new(""));
        let created = missing.map(Path::to_owned).collect();
        create_private_dir(dir).map_err(io)?;
        let lock = WriterLock::take_without_pid(dir)?;
        recover(dir)?;
        let swap = Self { dir: dir.into(), created, _lock: lock };
        create_private_dir(&swap.staging_dir()).map_err(io)?;
        Ok(swap)
    }

    /// Whether files are being moved in `dir`, or were until a kill, so that `data.mdb` may be missing.
    pub fn is_unfinished(dir: &Path) -> bool {
        exists(&dir.join(JOURNAL))
    }

    /// The directory to build the new store in.
    pub fn staging_dir(&self) -> PathBuf {
        self.dir.join(STAGING_DIR)
    }

    /// Opens the store that is being replaced, which may be corrupt.
    pub fn old_store(&self) -> Result<RepairSource, RepairError> {
        RepairSource::open_unlocked(&self.dir)
    }

    /// Moves the new store in, which must be closed and on disk. The entries that it replaces, and
    /// the `obsolete` ones, go to the new subdirectory `old_name`. Returns that directory, unless
    /// there was nothing to keep.
    pub fn commit(
        mut self,
        old_name: &str,
        obsolete: &[&str],
    ) -> Result<Option<PathBuf>, OpenError> {
        let io = |source| OpenError::Io { path: self.dir.join(JOURNAL), source };
        self.write_journal(old_name, obsolete).map_err(io)?;
        self.created.clear();
        recover(&self.dir)
    }

    fn write_journal(&self, old_name: &str, obsolete: &[&str]) -> io::Result<()> {
        let staging = self.staging_dir();
        if exists(&self.dir.join(old_name)) {
            return Err(io::Error::new(ErrorKind::AlreadyExists, format!("{old_name} exists")));
        }
        // Our lock file has to stay in place, or another writer could lock the new one.
        WriterLock::remove_file(&staging)?;
        let mut retired: Vec<String> = obsolete.iter().map(|name| (*name).to_owned()).collect();
        for entry in fs::read_dir(&staging)? {
            retired.extend(entry?.file_name().into_string());
        }
        retired.retain(|name| exists(&self.dir.join(name)));
        retired.sort_by_key(|name| name != DATA_FILE);
        let draft = staging.join(JOURNAL);
        let mut file = private_file().create_new(true).open(&draft)?;
        let mut text = format!("{JOURNAL_HEADER}\n{old_name}\n");
        text.extend(retired.iter().flat_map(|name| [name, "\n"]));
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        sync_dir(&staging)?;
        fs::rename(draft, self.dir.join(JOURNAL))?;
        sync_dir(&self.dir)
    }
}

impl Drop for Swap {
    fn drop(&mut self) {
        if !exists(&self.dir.join(JOURNAL)) {
            let _the_next_writer_retries = fs::remove_dir_all(self.staging_dir());
        }
        if !self.created.is_empty() {
            let _best_effort = WriterLock::remove_file(&self.dir);
            for dir in &self.created {
                let _fails_unless_empty = fs::remove_dir(dir);
            }
        }
    }
}

/// Completes a swap that was killed after its commit point. Returns the directory of the old store,
/// if that kept anything. Call it before reading any file in the data directory.
pub fn finish_swap(dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    if !exists(&dir.join(JOURNAL)) {
        return Ok(None);
    }
    let _lock = WriterLock::take_without_pid(dir)?;
    recover(dir)
}

/// Completes a committed swap, or discards any other. The caller must hold the writer lock.
pub(crate) fn recover(dir: &Path) -> Result<Option<PathBuf>, OpenError> {
    let journal = dir.join(JOURNAL);
    if !exists(&journal) {
        let _only_costs_space = fs::remove_dir_all(dir.join(STAGING_DIR));
        return Ok(None);
    }
    let redone = fs::read_to_string(&journal).and_then(|text| redo(dir, &text));
    redone.map_err(|source| OpenError::Io { path: journal, source })
}

/// Idempotent: a file is in the old store's directory exactly if it has been moved there.
fn redo(dir: &Path, journal: &str) -> io::Result<Option<PathBuf>> {
    let Some((old_name, retired)) = parse(journal) else {
        let why = "it is corrupt, or a later version wrote it; use that version";
        return Err(io::Error::new(ErrorKind::InvalidData, why));
    };
    let (old, staging) = (dir.join(old_name), dir.join(STAGING_DIR));
    if !retired.is_empty() {
        create_private_dir(&old)?;
        for name in &retired {
            if !exists(&old.join(name)) && exists(&dir.join(name)) {
                fs::rename(dir.join(name), old.join(name))?;
            }
        }
        sync_dir(&old)?;
        sync_dir(dir)?;
    }
    if exists(&staging) {
        let mut entries = fs::read_dir(&staging)?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(|entry| entry.file_name() == DATA_FILE);
        for entry in entries {
            let target = dir.join(entry.file_name());
            // An earlier release ignores the journal, and may have started a new store meanwhile.
            if exists(&target) {
                create_private_dir(&old.join(INTERIM_DIR))?;
                fs::rename(&target, old.join(INTERIM_DIR).join(entry.file_name()))?;
            }
            fs::rename(entry.path(), target)?;
        }
        fs::remove_dir(&staging)?;
    }
    sync_dir(dir)?;
    fs::remove_file(dir.join(JOURNAL))?;
    sync_dir(dir)?;
    Ok(exists(&old).then_some(old))
}

/// Returns the name of the old store's directory, and the entries to move there.
fn parse(journal: &str) -> Option<(&str, Vec<&str>)> {
    let is_entry_name = |name: &&str| {
        let mut components = Path::new(name).components();
        matches!((components.next(), components.next()), (Some(Component::Normal(_)), None))
    };
    let mut lines = journal.strip_prefix(JOURNAL_HEADER)?.strip_prefix('\n')?.lines();
    let old_name = lines.next().filter(is_entry_name)?;
    let retired: Vec<&str> = lines.collect();
    retired.iter().all(is_entry_name).then_some((old_name, retired))
}

/// Unlike [`Path::exists`], this is also true for a dangling symlink.
fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

#[cfg(test)]
mod tests;
