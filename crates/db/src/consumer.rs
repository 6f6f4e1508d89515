//! Consumers read the log in order, and keep their position across restarts.
//!
//! The position is in `consumers/NAME.cursor`: a `Seq` in 8 big-endian bytes and the file's version in
//! one, overwritten in place. A file that ends after the `Seq` has version 1.
//! It is not synced: a power cut can move it back, which repeats events and skips none.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::ops::Deref;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use zeolite_proto::{Event, Filter, Seq};
use zeolite_store::SliceBudget;

use crate::db::supported;
use crate::limits::BATCH_EVENTS;
use crate::{Db, Error};

const DIR: &str = "consumers";
const EXTENSION: &str = "cursor";
const VERSION: u8 = 1;

/// Gives each stored event that matches at least once, in the order of arrival.
///
/// Events that are removed before their turn are left out.
pub struct Consumer {
    db: Db,
    name: String,
    filters: Vec<Filter>,
    committed: watch::Receiver<Seq>,
    cursor: Cursor,
    /// The log was read up to here.
    read: Seq,
    /// The latest event that was delivered.
    delivered: Seq,
}

/// An event with its position in the log, for [`Consumer::done`].
#[derive(Clone, Debug)]
pub struct Delivery {
    pub event: Event,
    seq: Seq,
}

impl Deref for Delivery {
    type Target = Event;

    fn deref(&self) -> &Event {
        &self.event
    }
}

impl Db {
    /// Opens the consumer of this name. It continues after the last event that was
    /// [done](Consumer::done), also with other filters than before. A new one begins with the first
    /// stored event. Limits have no effect.
    pub fn consumer(&self, name: &str, filters: impl AsRef<[Filter]>) -> Result<Consumer, Error> {
        let (name, filters) = (name.to_owned(), supported(&filters)?.to_vec());
        // No capitals: some file systems ignore case.
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
        if !(1..=64).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Error::ConsumerName(name));
        }
        let mut open = self.shared.consumers.lock();
        if open.contains(&name) {
            return Err(Error::ConsumerInUse(name));
        }
        let path = self.shared.store.dir().join(DIR).join(&name).with_extension(EXTENSION);
        let cursor = Cursor::open(&path).map_err(Error::at(&path))?;
        open.insert(name.clone());
        let (db, committed, read) = (self.clone(), self.shared.committed.clone(), cursor.done);
        Ok(Consumer { db, name, filters, committed, cursor, read, delivered: read })
    }
}

impl Consumer {
    /// The next event, if there is one.
    pub fn poll(&mut self) -> Result<Option<Delivery>, Error> {
        let (store, now) = (&self.db.shared.store, self.db.shared.now());
        let through = *self.committed.borrow_and_update();
        let budget = SliceBudget { events_max: BATCH_EVENTS, ..SliceBudget::UNLIMITED };
        let mut found = None;
        while found.is_none() && self.read < through {
            self.read = store.read_log(self.read, through, budget, &mut |seq, event| {
                if self.filters.iter().any(|one| one.matches(event)) && !event.is_expired(now) {
                    found = Some(Delivery { event: Event::from_stored(event), seq });
                    self.delivered = seq;
                }
                found.is_none()
            })?;
        }
        // The next start need not read events again that do not match.
        if self.delivered <= self.cursor.done {
            self.cursor.advance(self.read)?;
        }
        Ok(found)
    }

    /// Waits for the next event. Cancelling loses nothing.
    pub async fn next(&mut self) -> Result<Delivery, Error> {
        loop {
            if let Some(delivery) = self.poll()? {
                return Ok(delivery);
            }
            self.committed.changed().await.map_err(|_| Error::Closed)?;
        }
    }

    /// Records that this event and all earlier ones of this consumer are processed.
    pub fn done(&mut self, event: &Delivery) -> Result<(), Error> {
        self.cursor.advance(event.seq.min(self.delivered))
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.db.shared.consumers.lock().remove(&self.name);
    }
}

struct Cursor {
    path: PathBuf,
    file: File,
    done: Seq,
}

impl Cursor {
    fn open(path: &Path) -> io::Result<Self> {
        let mut options = File::options();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let done = match bytes.split_first_chunk() {
            None => Seq::ZERO,
            Some((seq, [] | [VERSION])) => Seq(u64::from_be_bytes(*seq)),
            Some((_, [version, ..])) => {
                let name = path.file_name().unwrap_or_default().display();
                let why = format!("{name} has version {version}, this one reads {VERSION}");
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
        };
        Ok(Self { path: path.into(), file, done })
    }

    fn advance(&mut self, to: Seq) -> Result<(), Error> {
        if to > self.done { self.write(to).map_err(Error::at(&self.path)) } else { Ok(()) }
    }

    fn write(&mut self, done: Seq) -> io::Result<()> {
        self.file.rewind()?;
        let mut bytes = [VERSION; 9];
        bytes[..8].copy_from_slice(&done.0.to_be_bytes());
        self.file.write_all(&bytes)?;
        self.done = done;
        Ok(())
    }
}

/// Moves cursors back to the end of the log. With relaxed durability a power cut can undo a commit
/// that a consumer has read, and new events then get the same seqs.
pub(crate) fn rewind_cursors(store_dir: &Path, end: Seq) -> Result<(), Error> {
    let dir = store_dir.join(DIR);
    let rewind = || -> io::Result<()> {
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if path.extension().is_none_or(|extension| extension != EXTENSION) {
                continue;
            }
            let mut cursor = Cursor::open(&path)?;
            if cursor.done > end {
                cursor.write(end)?;
                cursor.file.sync_data()?;
            }
        }
        Ok(())
    };
    rewind().map_err(Error::at(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_read_with_this_version_or_none() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = dir.path().join("a.cursor");
        for (version, expected) in [(&[][..], Some(Seq(7))), (&[1], Some(Seq(7))), (&[2], None)] {
            fs::write(&path, [&7_u64.to_be_bytes(), version].concat()).expect("a file");
            assert_eq!(Cursor::open(&path).ok().map(|cursor| cursor.done), expected);
        }
    }
}
