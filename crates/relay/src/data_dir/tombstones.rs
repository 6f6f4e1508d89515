//! The tombstones that other nodes cannot derive from stored events, in a file beside the store.
//!
//! A request that deletes a version by its id does not name the address, and the version is gone. A
//! node that never saw it would keep an older one. The store's tables cannot be copied instead:
//! they have addresses only as hashes under the store's own secret.
//!
//! ```text
//! admitter: a version was deleted by its id ------+
//! mirror: a node keeps what is deleted here ------+--> log --> pulled by every other node
//! the log of another node, applied to the store --+
//! ```
//!
//! The log only grows, has each line once, and its order does not matter. It is not synced: the
//! store has the tombstones too, and lost lines come back from the other nodes.

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::{Address, EventId, Kind, PubKey, Timestamp};
use zeolite_store::Tombstone;

use crate::system::random_bytes;

const FILE: &str = "cluster-tombstones.jsonl";

/// The first line. A reader skips the lines that it does not understand, and keeps them.
const HEADER: &str = "{\"version\":1}\n";

/// The longest `d` that is logged, so that the file is no place for a stranger's text.
const D_BYTES_MAX: usize = 1_024;

/// Bytes of one answer to another node: about 1,300 lines, and many times the longest one.
const PAGE_BYTES: u64 = 256 << 10;

/// A place in the log of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogPosition {
    /// Changes whenever the log is opened, since it may be another file by then.
    pub(crate) epoch: u64,
    pub(crate) offset: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogPage {
    pub(crate) lines: Vec<String>,
    pub(crate) next: LogPosition,
}

pub(crate) struct TombstoneLog {
    path: PathBuf,
    epoch: u64,
    hasher: RandomState,
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// The end of the last whole line. A torn one after it is overwritten.
    bytes: u64,
    /// A hash of each line.
    lines: HashSet<u64>,
}

impl TombstoneLog {
    /// The file is created with its first tombstone.
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let log = Self {
            path: dir.join(FILE),
            epoch: u64::from_ne_bytes(random_bytes()),
            hasher: RandomState::new(),
            written: Mutex::default(),
        };
        let mut written = Written::default();
        let end = log.read(0, u64::MAX, |line| _ = written.lines.insert(log.hash(line)));
        written.bytes = end.with_context(|| {
            format!("cannot read {}; if it is removed, other nodes restore it", log.path.display())
        })?;
        Ok(Self { written: Mutex::new(written), ..log })
    }

    pub(crate) fn end(&self) -> LogPosition {
        LogPosition { epoch: self.epoch, offset: self.written.lock().bytes }
    }

    /// The lines from `from` on, or from the beginning if that is of another epoch.
    pub(crate) fn page(&self, from: LogPosition) -> io::Result<LogPage> {
        let start = if from.epoch == self.epoch { from.offset } else { 0 };
        let bytes = self.end().offset.saturating_sub(start).min(PAGE_BYTES);
        let mut lines = Vec::new();
        let mut offset = self.read(start, bytes, |line| lines.push(line.to_owned()))?;
        if lines.is_empty() {
            // Damage has joined more lines than a page holds.
            offset = start + bytes;
        }
        Ok(LogPage { lines, next: LogPosition { epoch: self.epoch, offset } })
    }

    /// Appends the tombstones that are new and [fit](fits). A failure is logged.
    pub(crate) fn add(&self, tombstones: &[Tombstone]) {
        if tombstones.is_empty() {
            return;
        }
        let mut written = self.written.lock();
        let mut text = String::new();
        let mut new = HashSet::new();
        for line in tombstones.iter().filter(|it| fits(it)).filter_map(to_line) {
            let hash = self.hash(&line);
            if !written.lines.contains(&hash) && new.insert(hash) {
                text += &line;
                text.push('\n');
            }
        }
        if text.is_empty() {
            return;
        }
        if written.bytes == 0 {
            text.insert_str(0, HEADER);
        }
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&self.path);
        match file.and_then(|file| file.write_all_at(text.as_bytes(), written.bytes)) {
            Ok(()) => {
                written.bytes += text.len() as u64;
                written.lines.extend(new);
            }
            Err(error) => tracing::error!(
                %error,
                "{FILE} cannot be written, so other nodes may keep events that are deleted here"
            ),
        }
    }

    fn hash(&self, line: &str) -> u64 {
        self.hasher.hash_one(line)
    }

    /// Visits the whole lines in `bytes_max` bytes from `start` on. Returns where they end.
    fn read(&self, start: u64, bytes_max: u64, mut visit: impl FnMut(&str)) -> io::Result<u64> {
        let mut file = match File::open(&self.path) {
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
}

/// Whether the log takes this tombstone.
pub(crate) fn fits(tombstone: &Tombstone) -> bool {
    !matches!(tombstone, Tombstone::Versions { address, .. } if address.d.len() > D_BYTES_MAX)
}

/// A [`Tombstone`] as JSON. Keys and ids are hex, and `d` is base64.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Event { id: String, deleter: String },
    Versions { kind: u16, author: String, d: String, created_at: u64, id: String },
    Vanish { author: String, until: u64 },
}

fn to_line(tombstone: &Tombstone) -> Option<String> {
    let line = match tombstone {
        Tombstone::Event { id, deleter } => {
            Line::Event { id: id.to_string(), deleter: deleter.to_string() }
        }
        Tombstone::Versions { address, created_at, id } => Line::Versions {
            kind: address.kind.0,
            author: address.author.to_string(),
            d: STANDARD.encode(&address.d),
            created_at: created_at.0,
            id: id.to_string(),
        },
        Tombstone::Vanish { author, until } => {
            Line::Vanish { author: author.to_string(), until: until.0 }
        }
        _ => return None,
    };
    Some(serde_json::to_string(&line).expect("strings and numbers become JSON"))
}

/// `None` for the header, a damaged line, or one of a later release.
pub(crate) fn from_line(line: &str) -> Option<Tombstone> {
    let key = |hex: String| PubKey::from_hex(&hex).ok();
    let event = |hex: String| EventId::from_hex(&hex).ok();
    Some(match serde_json::from_str(line).ok()? {
        Line::Event { id, deleter } => Tombstone::Event { id: event(id)?, deleter: key(deleter)? },
        Line::Versions { kind, author, d, created_at, id } => {
            let d = STANDARD.decode(d).ok()?.into();
            let address = Address { kind: Kind(kind), author: key(author)?, d };
            Tombstone::Versions { address, created_at: Timestamp(created_at), id: event(id)? }
        }
        Line::Vanish { author, until } => {
            Tombstone::Vanish { author: key(author)?, until: Timestamp(until) }
        }
    })
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::run_seeds;

    use super::*;

    fn random(rng: &mut impl RngExt) -> Tombstone {
        let id = EventId(rng.random());
        let author = PubKey(rng.random());
        match rng.random_range(0..3) {
            0 => Tombstone::Event { id, deleter: author },
            1 => Tombstone::Vanish { author, until: Timestamp(rng.random()) },
            _ => {
                let d = (0..rng.random_range(0..=D_BYTES_MAX)).map(|_| rng.random()).collect();
                let address = Address { kind: Kind(rng.random()), author, d };
                Tombstone::Versions { address, created_at: Timestamp(rng.random()), id }
            }
        }
    }

    fn read_all(log: &TombstoneLog) -> Vec<Tombstone> {
        let mut position = LogPosition { epoch: !log.epoch, offset: 7 };
        let mut all = Vec::new();
        while position != log.end() {
            let page = log.page(position).unwrap();
            all.extend(page.lines.iter().filter_map(|line| from_line(line)));
            position = page.next;
        }
        all
    }

    #[test]
    fn log_that_is_torn_anywhere_has_each_tombstone_once_after_they_are_added_again() {
        run_seeds("log_that_is_torn_anywhere", 4, |rng| {
            let dir = tempfile::tempdir().unwrap();
            let tombstones: Vec<_> = (0..1_000).map(|_| random(rng)).collect();
            let log = TombstoneLog::open(dir.path()).unwrap();
            log.add(&tombstones);
            assert!(log.end().offset > PAGE_BYTES);
            let file = File::options().write(true).open(&log.path).unwrap();
            file.set_len(rng.random_range(0..log.end().offset)).unwrap();

            let log = TombstoneLog::open(dir.path()).unwrap();
            assert!(tombstones.starts_with(&read_all(&log)));
            log.add(&[&tombstones[..], &tombstones].concat());
            assert_eq!(read_all(&log), tombstones);
        });
    }

    #[test]
    fn damaged_and_unknown_lines_are_skipped_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut unknown = b"{\"version\":2}\n{\"later\":{}}\n\xff".to_vec();
        unknown.resize(2 * PAGE_BYTES as usize, 0);
        unknown.push(b'\n');
        std::fs::write(dir.path().join(FILE), &unknown).unwrap();
        let log = TombstoneLog::open(dir.path()).unwrap();
        let tombstones = [Tombstone::Vanish { author: PubKey([1; 32]), until: Timestamp(2) }];
        log.add(&tombstones);
        assert_eq!(read_all(&log), tombstones);
        assert!(std::fs::read(&log.path).unwrap().starts_with(&unknown));
    }
}
