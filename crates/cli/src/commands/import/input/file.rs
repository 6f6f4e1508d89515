//! Opens input files, and reads them without filling the page cache.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use zeolite_relay::cli::identity::{at_named_path, open_named};

use super::format::directory_error;
use super::{Reader, STDIN};

/// Input is dropped from the page cache in blocks of this size.
const CACHE_DROP_BYTES: u64 = 8 << 20;

/// Opens a file, or standard input for `-`.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = if path.as_os_str() == STDIN {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else if cfg!(target_os = "linux") && is_fifo(path) {
        // A blocking open would ignore signals until a writer appears. `Reader` waits for it instead.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let fifo = at_named_path(path, || rustix::fs::open(path, flags, Mode::empty()))?;
        rustix::fs::fcntl_setfl(&fifo, OFlags::empty())?;
        File::from(fifo)
    } else {
        open_named(path)?
    };
    if file.metadata()?.is_dir() {
        return Err(at_named_path(path, || directory_error(path)));
    }
    Ok(file)
}

fn is_fifo(path: &Path) -> bool {
    at_named_path(path, || path.metadata()).is_ok_and(|file| file.file_type().is_fifo())
}

/// A file that is dropped from the page cache as it is read, to avoid evicting the store's pages.
pub(super) struct UncachedFile<'a> {
    file: &'a File,
    reader: &'a Reader,
    position: u64,
}

impl<'a> UncachedFile<'a> {
    pub(super) fn new(file: &'a File, reader: &'a Reader) -> Self {
        Self { file, reader, position: 0 }
    }
}

impl Read for UncachedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(self.file, buffer)?;
        let part = self.position / CACHE_DROP_BYTES;
        self.position += read as u64;
        if self.position / CACHE_DROP_BYTES > part {
            #[cfg(target_os = "linux")]
            let _best_effort = rustix::fs::fadvise(
                self.file,
                part * CACHE_DROP_BYTES,
                CACHE_DROP_BYTES.try_into().ok(),
                rustix::fs::Advice::DontNeed,
            );
        }
        Ok(read)
    }
}

impl Seek for UncachedFile<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.position = self.file.seek(to)?;
        Ok(self.position)
    }
}
