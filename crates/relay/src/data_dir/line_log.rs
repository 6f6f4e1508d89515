//! An append-only file of lines, which other nodes fetch page by page.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use zeolite_store::inherit_owner;

use crate::system::random_bytes;

/// The first line of every log file.
pub(super) const HEADER: &str = r#"{"version":1}"#;

/// Maximum size of a page sent to another node: about 1,300 lines, and more than the longest line.
pub(super) const PAGE_BYTES: u64 = 256 << 10;

/// A byte offset in a node's log file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    /// A random id that changes whenever the log is opened, since the file may have been replaced.
    pub(crate) epoch: u64,
    pub(crate) offset: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogPage {
    pub(crate) lines: Vec<String>,
    pub(crate) next: LogPosition,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    ToDisk,
    /// Write without fsync, so a power loss may lose the lines.
    ToPageCache,
}

pub(crate) struct LineLog {
    path: PathBuf,
    epoch: u64,
    /// The offset after the last complete line. [`Flush::ToPageCache`] appends overwrite a torn line
    /// beyond it, but it must be truncated before a [`Flush::ToDisk`] append.
    end: AtomicU64,
}

impl LineLog {
    /// Opens the log and visits each complete line, including the header. The file need not exist.
    pub(super) fn open(path: &Path, visit: impl FnMut(&str)) -> io::Result<Self> {
        let end = read(path, 0, u64::MAX, visit)?;
        Ok(Self::with_end(path, end))
    }

    /// Opens the log without reading it. `end` is the offset after its last complete line.
    pub(super) fn with_end(path: &Path, end: u64) -> Self {
        Self { path: path.into(), epoch: u64::from_ne_bytes(random_bytes()), end: end.into() }
    }

    /// Updates the end offset, for example after the caller has rewritten the file.
    pub(super) fn set_end(&self, end: u64) {
        self.end.store(end, Ordering::Release);
    }

    /// Discards everything after the offset `end`.
    pub(super) fn truncate(&self, end: u64) -> io::Result<()> {
        let file = File::options().write(true).open(&self.path)?;
        file.set_len(end)?;
        self.set_end(end);
        file.sync_data()
    }

    pub(crate) fn end(&self) -> LogPosition {
        LogPosition { epoch: self.epoch, offset: self.end.load(Ordering::Acquire) }
    }

    /// Reads a page of lines starting at `from`, or at the beginning if its epoch is stale.
    pub(crate) fn page(&self, from: LogPosition) -> io::Result<LogPage> {
        let start = if from.epoch == self.epoch { from.offset } else { 0 };
        let bytes = self.end().offset.saturating_sub(start).min(PAGE_BYTES);
        let mut lines = Vec::new();
        let mut offset = read(&self.path, start, bytes, |line| lines.push(line.to_owned()))?;
        if lines.is_empty() {
            // Skip a whole page without a newline, which only corruption can cause.
            offset = start + bytes;
        }
        Ok(LogPage { lines, next: LogPosition { epoch: self.epoch, offset } })
    }

    /// Appends lines to the file. Callers must not append concurrently.
    pub(super) fn append(&self, lines: &[String], flush: Flush) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let end = self.end().offset;
        let mut text = if end == 0 { format!("{HEADER}\n") } else { String::new() };
        for line in lines {
            text += line;
            text.push('\n');
        }
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.path)?;
        if end == 0 {
            inherit_owner(&self.path);
        }
        // If the file's length changed, writing at `end` would leave a hole or overwrite lines.
        if flush == Flush::ToDisk && file.metadata()?.len() != end {
            let why = "it was removed or changed while the relay ran; reload the relay";
            return Err(io::Error::other(why));
        }
        // Truncate after a failed write, or its complete lines would be applied on the next start.
        let written = self.write(&file, &text, end, flush);
        written.inspect_err(|_| _ = file.set_len(end))?;
        self.set_end(end + text.len() as u64);
        Ok(())
    }

    fn write(&self, file: &File, text: &str, at: u64, flush: Flush) -> io::Result<()> {
        file.write_all_at(text.as_bytes(), at)?;
        if flush == Flush::ToDisk {
            file.sync_data()?;
            if let Some(dir) = self.path.parent().filter(|_| at == 0) {
                File::open(dir)?.sync_all()?;
            }
        }
        Ok(())
    }
}

/// The error message for a cluster log that cannot be read.
pub(super) fn unreadable_message(path: &Path) -> String {
    format!("cannot read {}; if it is removed, other nodes restore it", path.display())
}

/// Visits the complete lines in the `bytes_max` bytes at `start`, and returns their end offset.
fn read(path: &Path, start: u64, bytes_max: u64, mut visit: impl FnMut(&str)) -> io::Result<u64> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(start),
        file => file?,
    };
    file.seek(SeekFrom::Start(start))?;
    let mut reader = BufReader::new(file.take(bytes_max));
    let mut end = start;
    let mut line = Vec::new();
    loop {
        line.clear();
        reader.read_until(b'\n', &mut line)?;
        let Some(whole) = line.strip_suffix(b"\n") else { return Ok(end) };
        visit(&String::from_utf8_lossy(whole));
        end += line.len() as u64;
    }
}
