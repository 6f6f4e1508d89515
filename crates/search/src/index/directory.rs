//! The files of the index: tantivy's `MmapDirectory` with four changes.
//!
//! - Writes fail once the index is closed. That is the only way to abort a merge, and a relay
//!   reload cannot wait for one.
//! - Writes fail before they use the disk space that the store needs for deletions.
//! - The list of managed files comes from a directory listing. tantivy would rewrite and fsync it
//!   for each new file, delaying event commits on the same disk. The directory may be the root of a
//!   file system or the target of a link, so only the names that tantivy uses are listed.
//! - The writer takes no lock file, since the store has one. A child process would briefly inherit
//!   the lock while being spawned, and make the next writer fail.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tantivy::directory::error::{DeleteError, LockError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, Directory, DirectoryLock, FileHandle, INDEX_WRITER_LOCK, Lock, MmapDirectory,
    TerminatingWrite, WatchCallback, WatchHandle, WritePtr,
};
use zeolite_store::inherit_owner;

use super::SearchIndex;
use super::disk_space::DiskSpace;

/// tantivy deletes the files in this list that it no longer needs.
const FILE_LIST: &str = ".managed.json";

/// Lists the segments of the last commit.
pub(super) const META_FILE: &str = "meta.json";

/// A segment's files are named after its id, in 32 hex digits, and end with one of these.
const SEGMENT_EXTENSIONS: [&str; 8] =
    ["idx", "pos", "term", "store", "fast", "fieldnorm", "del", "temp"];

/// How many bytes may be written to a file between calls to `check_writable`.
const BYTES_PER_WRITABLE_CHECK: usize = 64 << 10;

#[derive(Clone, Debug)]
pub(super) struct IndexDirectory {
    files: MmapDirectory,
    path: PathBuf,
    is_closed: Arc<AtomicBool>,
    space: Arc<DiskSpace>,
}

impl IndexDirectory {
    pub(super) fn open(index: &SearchIndex) -> tantivy::Result<Self> {
        Ok(Self {
            files: MmapDirectory::open(index.dir())?,
            path: index.dir(),
            is_closed: Arc::clone(&index.is_closed),
            space: Arc::clone(&index.space),
        })
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(io::Error::other("the relay stops or reloads"));
        }
        if self.space.available_bytes() == 0 {
            return Err(disk_full());
        }
        Ok(())
    }

    fn list_files(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&index_files(&self.path)?)?)
    }
}

fn index_files(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in dir.read_dir()? {
        names.extend(entry?.file_name().into_string().ok().filter(|name| is_index_file(name)));
    }
    Ok(names)
}

fn is_index_file(name: &str) -> bool {
    let is_id = |text: &str| text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_of_segment = name.split_once('.').is_some_and(|(id, _)| is_id(id))
        && name.rsplit_once('.').is_some_and(|(_, end)| SEGMENT_EXTENSIONS.contains(&end));
    // A new `META_FILE` is written under a temporary name, which a crash can leave behind.
    let is_draft = name.starts_with(".tmp") && name.len() == ".tmpXXXXXX".len();
    is_of_segment || is_draft || name == META_FILE
}

/// Deletes the index, but not its directory or anything else in it. Returns the number of files.
pub(super) fn remove_index_files(dir: &Path) -> io::Result<usize> {
    let names = index_files(dir)?;
    for name in &names {
        fs::remove_file(dir.join(name))?;
    }
    Ok(names.len())
}

pub(super) fn disk_full() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the disk is nearly full")
}

impl Directory for IndexDirectory {
    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        self.check_writable().map_err(|error| OpenWriteError::wrap_io_error(error, path.into()))?;
        let (file, directory) = (self.files.open_write(path)?, self.clone());
        // A directory that the operator has linked may be readable by others.
        fs::set_permissions(self.path.join(path), PermissionsExt::from_mode(0o600))
            .map_err(|error| OpenWriteError::wrap_io_error(error, path.into()))?;
        inherit_owner(&self.path.join(path));
        Ok(WritePtr::new(Box::new(CheckedFile { file, directory, unchecked_bytes: 0 })))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        if path != Path::new(FILE_LIST) {
            return self.files.atomic_read(path);
        }
        self.list_files().map_err(|error| OpenReadError::wrap_io_error(error, path.into()))
    }

    fn atomic_write(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        if path != Path::new(FILE_LIST) {
            self.files.atomic_write(path, data)?;
            inherit_owner(&self.path.join(path));
        }
        Ok(())
    }

    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        self.files.get_file_handle(path)
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        self.files.delete(path)
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        self.files.exists(path)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.files.sync_directory()
    }

    fn acquire_lock(&self, lock: &Lock) -> Result<DirectoryLock, LockError> {
        match lock.filepath == INDEX_WRITER_LOCK.filepath {
            true => Ok(Box::new(()).into()),
            false => self
                .files
                .acquire_lock(lock)
                .inspect(|_| inherit_owner(&self.path.join(&lock.filepath))),
        }
    }

    fn watch(&self, callback: WatchCallback) -> tantivy::Result<WatchHandle> {
        self.files.watch(callback)
    }
}

struct CheckedFile {
    file: WritePtr,
    directory: IndexDirectory,
    unchecked_bytes: usize,
}

impl Write for CheckedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked_bytes += bytes.len();
        if self.unchecked_bytes >= BYTES_PER_WRITABLE_CHECK {
            self.directory.check_writable()?;
            self.unchecked_bytes = 0;
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl TerminatingWrite for CheckedFile {
    fn terminate_ref(&mut self, token: AntiCallToken) -> io::Result<()> {
        self.file.terminate_ref(token)
    }
}
