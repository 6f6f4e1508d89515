//! The replicated log of tombstones that other nodes cannot derive from stored events.
//!
//! Deleting a replaceable event by id doesn't reveal its event address, so a node that never saw
//! that version would keep an older one. We can't replicate the store's tables instead, because
//! they hash event addresses with a per-store secret.
//!
//! ```text
//! admitter: a version was deleted by its id ------+
//! mirror: a node keeps what is deleted here ------+--> log --> pulled by every other node
//! the log of another node, applied to the store --+
//! ```
//!
//! The log is append-only, deduplicated and order-independent. It is not fsynced, because the store
//! also has the tombstones and peers restore lost lines. Unknown lines are skipped but preserved.
//!
//! A tombstone enters the log only through a mirror if it predates the cluster, comes from an
//! `import` into a stopped node, has lost its deletion request, or has a `d` tag longer than 1,024
//! bytes.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::{Address, EventId, Kind, PubKey, Timestamp};
use zeolite_store::Tombstone;

use super::line_log::{self, Flush, LineLog};

const FILE: &str = "cluster-tombstones.jsonl";

/// Maximum length of a logged `d` tag, so that clients cannot fill the file with arbitrary data.
const D_TAG_BYTES_MAX: usize = 1_024;

pub(crate) struct TombstoneLog {
    pub(crate) file: LineLog,
    hasher: RandomState,
    /// A hash of each logged line, for deduplication.
    lines: Mutex<HashSet<u64>>,
}

impl TombstoneLog {
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let hasher = RandomState::new();
        let mut lines = HashSet::new();
        let file = LineLog::open(&path, |line| _ = lines.insert(hasher.hash_one(line)));
        let file = file.with_context(|| line_log::unreadable_message(&path))?;
        Ok(Self { file, hasher, lines: Mutex::new(lines) })
    }

    /// Appends the tombstones that are new and not too large. A failure is logged.
    pub(crate) fn add(&self, tombstones: &[Tombstone]) {
        if tombstones.is_empty() {
            return;
        }
        let mut known = self.lines.lock();
        let mut new = HashSet::new();
        let mut lines: Vec<_> =
            tombstones.iter().filter(|it| is_loggable(it)).map(to_line).collect();
        lines.retain(|line| {
            let hash = self.hasher.hash_one(line);
            !known.contains(&hash) && new.insert(hash)
        });
        match self.file.append(&lines, Flush::ToPageCache) {
            Ok(()) => known.extend(new),
            Err(error) => tracing::error!(
                %error,
                "{FILE} cannot be written, so other nodes may keep events that are deleted here"
            ),
        }
    }
}

/// Whether the tombstone is small enough to be logged.
pub(crate) fn is_loggable(tombstone: &Tombstone) -> bool {
    !matches!(tombstone, Tombstone::Versions { address, .. } if address.d.len() > D_TAG_BYTES_MAX)
}

/// A [`Tombstone`] as JSON. Keys and ids are hex, and `d` is base64.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    Event { id: EventId, deleter: PubKey },
    Versions { kind: u16, author: PubKey, d: String, created_at: Timestamp, id: EventId },
    Vanish { author: PubKey, until: Timestamp },
}

fn to_line(tombstone: &Tombstone) -> String {
    let line = match *tombstone {
        Tombstone::Event { id, deleter } => Line::Event { id, deleter },
        Tombstone::Versions { ref address, created_at, id } => {
            let d = STANDARD.encode(&address.d);
            Line::Versions { kind: address.kind.0, author: address.author, d, created_at, id }
        }
        Tombstone::Vanish { author, until } => Line::Vanish { author, until },
    };
    serde_json::to_string(&line).expect("strings and numbers become JSON")
}

/// Parses a log line. Returns `None` for the header, corruption or a later release's format.
pub(crate) fn from_line(line: &str) -> Option<Tombstone> {
    Some(match serde_json::from_str(line).ok()? {
        Line::Event { id, deleter } => Tombstone::Event { id, deleter },
        Line::Versions { kind, author, d, created_at, id } => {
            let address = Address { kind: Kind(kind), author, d: STANDARD.decode(d).ok()?.into() };
            Tombstone::Versions { address, created_at, id }
        }
        Line::Vanish { author, until } => Tombstone::Vanish { author, until },
    })
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;
    use crate::data_dir::line_log::{LogPosition, PAGE_BYTES};

    fn random(rng: &mut impl RngExt) -> Tombstone {
        let id = EventId(rng.random());
        let author = PubKey(rng.random());
        match rng.random_range(0..3) {
            0 => Tombstone::Event { id, deleter: author },
            1 => Tombstone::Vanish { author, until: Timestamp(rng.random()) },
            _ => {
                let d = (0..rng.random_range(0..=D_TAG_BYTES_MAX)).map(|_| rng.random()).collect();
                let address = Address { kind: Kind(rng.random()), author, d };
                Tombstone::Versions { address, created_at: Timestamp(rng.random()), id }
            }
        }
    }

    fn read_all(log: &TombstoneLog) -> Vec<Tombstone> {
        let mut position = LogPosition { epoch: !log.file.end().epoch, offset: 7 };
        let mut all = Vec::new();
        while position != log.file.end() {
            let page = log.file.page(position).unwrap();
            all.extend(page.lines.iter().filter_map(|line| from_line(line)));
            position = page.next;
        }
        all
    }

    #[test]
    fn readding_tombstones_to_truncated_log_creates_no_duplicates() {
        for_seeds(4, |rng| {
            let dir = tempfile::tempdir().unwrap();
            let tombstones: Vec<_> = (0..1_000).map(|_| random(rng)).collect();
            let log = TombstoneLog::open(dir.path()).unwrap();
            log.add(&tombstones);
            assert!(log.file.end().offset > PAGE_BYTES);
            let file = std::fs::File::options().write(true).open(dir.path().join(FILE)).unwrap();
            file.set_len(rng.random_range(0..log.file.end().offset)).unwrap();

            let log = TombstoneLog::open(dir.path()).unwrap();
            assert!(tombstones.starts_with(&read_all(&log)));
            log.add(&[&tombstones[..], &tombstones].concat());
            assert_eq!(read_all(&log), tombstones);
        });
    }

    #[test]
    fn corrupt_and_unknown_lines_are_skipped_and_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let mut unknown = b"{\"version\":2}\n{\"later\":{}}\n\xff".to_vec();
        unknown.resize(2 * PAGE_BYTES as usize, 0);
        unknown.push(b'\n');
        std::fs::write(dir.path().join(FILE), &unknown).unwrap();
        let log = TombstoneLog::open(dir.path()).unwrap();
        let tombstones = [Tombstone::Vanish { author: PubKey([1; 32]), until: Timestamp(2) }];
        log.add(&tombstones);
        assert_eq!(read_all(&log), tombstones);
        assert!(std::fs::read(dir.path().join(FILE)).unwrap().starts_with(&unknown));
    }
}
