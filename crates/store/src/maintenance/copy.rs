//! Copies of a store that is in use: `backup` as it is, `compact` without free pages.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use heed::CompactionOption;

use crate::Store;
use crate::error::OpenError;
use crate::system::{create_private_dir, private_file};
use crate::tables::env::{DATA_FILE, Env, WriterLock, open_env_to_read};

/// Why a store could not be copied. The incomplete copy is deleted.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("{dir} is not empty", dir = .0.display())]
    NotEmpty(PathBuf),
    #[error("{path}: {source}", path = path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("lmdb: {0}")]
    Lmdb(#[from] heed::Error),
}

impl Store {
    /// Copies the store as of one moment into `dir`, which is created and must be empty. Writing
    /// continues meanwhile. Everything acknowledged before the call is in the copy, and the copy is
    /// on disk when this returns. Returns the bytes written.
    ///
    /// The copy holds one read transaction until it is done: pages freed meanwhile are not used
    /// again, so the store grows by what is written in that time. Directory and file are for their
    /// owner only.
    pub fn backup(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.0.env, dir, CompactionOption::Disabled)
    }

    /// The same without free pages, so that the copy takes no more than the events need. LMDB never
    /// gives pages back to the file system; this is how a store shrinks.
    pub fn compact(&self, dir: &Path) -> Result<u64, CopyError> {
        copy(&self.0.env, dir, CompactionOption::Enabled)
    }
}

/// A store that is opened only to be copied. The copy has the format of the store, whichever that is.
pub struct CopySource {
    env: Env,
    _lock: Option<WriterLock>,
}

impl CopySource {
    /// Another process may write to the store meanwhile.
    pub fn open(dir: &Path) -> Result<Self, OpenError> {
        let env = open_env_to_read(dir)?;
        // Only the first transaction finds out that another process has the same id.
        drop(env.read_txn()?);
        Ok(Self { env, _lock: None })
    }

    /// Fails if a process writes to the store, and keeps writers out while it lives.
    pub fn open_alone(dir: &Path) -> Result<Self, OpenError> {
        let Self { env, .. } = Self::open(dir)?;
        Ok(Self { env, _lock: Some(WriterLock::take_unnamed(dir)?) })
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
    let path = dir.join(DATA_FILE);
    let mut file = private_file().create_new(true).open(&path).map_err(at(&path))?;
    if let Err(error) = env.copy_to_file(&mut file, option) {
        fs::remove_file(&path).map_err(at(&path))?;
        return Err(error.into());
    }
    file.sync_all().map_err(at(&path))?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(at(dir))?;
    Ok(file.metadata().map_err(at(&path))?.len())
}
