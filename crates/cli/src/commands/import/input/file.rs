//! Opens an input.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::path::Path;

use indicatif::ProgressBar;

use super::STDIN;
use super::format::directory_error;

/// Bytes that leave the cache at once.
const CACHED_BYTES: u64 = 8 << 20;

/// Opens a file, or standard input for `-`.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = if path.as_os_str() == STDIN {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(path)?
    };
    if file.metadata()?.is_dir() {
        return Err(directory_error(path));
    }
    Ok(file)
}

/// A file whose pages leave the system's cache once they are read. They would displace those of the store.
pub(super) struct UncachedFile<'a> {
    file: &'a File,
    /// Counts what was read, still compressed.
    bar: &'a ProgressBar,
    position: u64,
}

impl<'a> UncachedFile<'a> {
    pub(super) fn new(file: &'a File, bar: &'a ProgressBar) -> Self {
        Self { file, bar, position: 0 }
    }
}

impl Read for UncachedFile<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read(buffer)?;
        let part = self.position / CACHED_BYTES;
        self.position += read as u64;
        self.bar.inc(read as u64);
        if self.position / CACHED_BYTES > part {
            #[cfg(target_os = "linux")]
            let _only_advice = rustix::fs::fadvise(
                self.file,
                part * CACHED_BYTES,
                CACHED_BYTES.try_into().ok(),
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
