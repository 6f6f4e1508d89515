//! The events that operators have removed from a cluster, in a file beside the store.
//!
//! A removed event may be published again, as on a single relay, but a node's old copy must not
//! bring it back. So each event is a last-writer-wins register: removed, or republished.
//!
//! ```text
//! `delete`, `deleteeventsfrom`, a lifted ban --> removed -----+
//! a client, a mirror or an import sends it ----> republished -+--> log --> every other node
//! ```
//!
//! The log only grows, and its order does not matter. A reader skips the lines that it does not
//! understand, and keeps them.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use zeolite_cluster::limits::CLOCK_SKEW_S_MAX;
use zeolite_proto::{EventId, EventRef, Kind, PubKey, Timestamp};

use super::invitations::ledger::AsText;
use super::line_log::{Flush, LineLog};

const FILE: &str = "cluster-removals.jsonl";

/// Ids in one line: 175 kB, which fit into a page of the log and into a request.
const LINE_IDS_MAX: usize = 4_096;

/// One line of the log. Times are milliseconds since 1970.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    Removed {
        at_ms: u64,
        #[serde(with = "base64_ids")]
        ids: Vec<EventId>,
    },
    Republished {
        at_ms: u64,
        #[serde(with = "base64_ids")]
        ids: Vec<EventId>,
    },
    /// Removes the events that the key had created by then.
    RemovedAuthor { at_ms: u64, key: AsText<PubKey> },
}

impl Entry {
    /// `None` for the header, a corrupt line, or a line from a later release.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }
}

/// How an event reaches this node.
#[derive(Clone, Copy)]
pub(crate) enum Arrival {
    /// From a client, a mirror or an import.
    Published,
    /// From the stream. Another node admitted it at this time.
    Streamed(Timestamp),
    /// From the store of another node.
    Copied,
}

impl Arrival {
    /// The time at which this arrival undoes a removal. `None` if it may be an old copy.
    fn republished_at(self, removed_at_ms: u64, now_ms: u64) -> Option<u64> {
        match self {
            Self::Published => Some(now_ms.max(removed_at_ms + 1)),
            Self::Streamed(at) => {
                (at.0 > removed_at_ms / 1000 + CLOCK_SKEW_S_MAX).then_some(at.0 * 1000)
            }
            Self::Copied => None,
        }
    }
}

/// A time in milliseconds, followed by one bit for "removed". The greater mark wins.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Mark(u64);

impl Mark {
    fn removed(at_ms: u64) -> Self {
        Self(at_ms << 1 | 1)
    }

    fn republished(at_ms: u64) -> Self {
        Self(at_ms << 1)
    }

    fn at_ms(self) -> u64 {
        self.0 >> 1
    }

    fn is_removed(self) -> bool {
        self.0 & 1 == 1
    }
}

/// The latest marks, by the first half of an id or key: 25 bytes for each slot of the table.
#[derive(Default)]
struct MarkTable {
    marks: HashMap<[u8; 16], Mark>,
    /// A hash of the content that does not depend on the order of changes.
    digest: u64,
}

impl MarkTable {
    fn get(&self, subject: &[u8; 32]) -> Option<Mark> {
        self.marks.get(subject.first_chunk::<16>()?).copied()
    }

    /// False if this mark, or a later one, is known.
    fn raise(&mut self, subject: &[u8; 32], mark: Mark) -> bool {
        let known = self.marks.entry(*subject.first_chunk().expect("it is longer")).or_default();
        if mark <= *known {
            return false;
        }
        let factor = u64::from_be_bytes(*subject.first_chunk().expect("it is longer")) | 1;
        self.digest = self.digest.wrapping_add(factor.wrapping_mul(mark.0 - known.0));
        *known = mark;
        true
    }
}

#[derive(Default)]
struct Marks {
    events: MarkTable,
    authors: MarkTable,
}

impl Marks {
    /// Returns the part of the entry that is new.
    fn merge(&mut self, mut entry: Entry) -> Option<Entry> {
        let (mark, ids) = match &mut entry {
            Entry::Removed { at_ms, ids } => (Mark::removed(*at_ms), ids),
            Entry::Republished { at_ms, ids } => (Mark::republished(*at_ms), ids),
            Entry::RemovedAuthor { at_ms, key } => {
                let is_new = self.authors.raise(&key.0.0, Mark::removed(*at_ms));
                return is_new.then_some(entry);
            }
        };
        ids.retain(|id| self.events.raise(&id.0, mark));
        let is_new = !ids.is_empty();
        is_new.then_some(entry)
    }

    /// When the event was removed, unless it has been republished since.
    fn removed_at_ms(&self, event: EventRef<'_>) -> Option<u64> {
        // A ban does not keep out a request to vanish.
        let covers = |mark: &Mark| {
            event.created_at().0 <= mark.at_ms() / 1000 && event.kind() != Kind::VANISH
        };
        let with_author = self.authors.get(&event.pubkey().0).filter(covers);
        let mark = self.events.get(&event.id().0).max(with_author)?;
        mark.is_removed().then_some(mark.at_ms())
    }
}

pub(crate) struct RemovalLog {
    pub(crate) file: LineLog,
    marks: RwLock<Marks>,
    /// Lines that are in force, and not yet in the file. Locked for each write.
    unsaved: Mutex<Vec<String>>,
    /// The last write has failed, and was logged.
    is_failing: AtomicBool,
}

impl RemovalLog {
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let mut marks = Marks::default();
        let open = LineLog::open(&path, |line| _ = Entry::parse(line).map(|it| marks.merge(it)));
        let open = open.and_then(|file| {
            // A crash may have torn the last line.
            if path.metadata().is_ok_and(|metadata| metadata.len() > file.end().offset) {
                file.truncate(file.end().offset)?;
            }
            Ok(file)
        });
        let file = open.with_context(|| {
            format!("cannot read {}; if it is removed, other nodes restore it", path.display())
        })?;
        Ok(Self {
            file,
            marks: RwLock::new(marks),
            unsaved: Mutex::default(),
            is_failing: false.into(),
        })
    }

    /// Equal on nodes that know the same, whatever the order of their logs.
    pub(crate) fn digest(&self) -> u64 {
        let marks = self.marks.read();
        marks.events.digest.wrapping_add(marks.authors.digest)
    }

    pub(crate) fn is_removed(&self, event: EventRef<'_>) -> bool {
        self.marks.read().removed_at_ms(event).is_some()
    }

    /// False for an old copy of a removed event. Any other arrival undoes the removal, and
    /// [`Self::save`] must follow.
    pub(crate) fn admit(&self, event: EventRef<'_>, arrival: Arrival, now_ms: fn() -> u64) -> bool {
        let Some(removed_at_ms) = self.marks.read().removed_at_ms(event) else { return true };
        let Some(at_ms) = arrival.republished_at(removed_at_ms, now_ms()) else { return false };
        self.merge(vec![Entry::Republished { at_ms, ids: vec![event.id()] }]);
        true
    }

    /// The entries that remove these events. They override all that this node knows, even if another
    /// clock is ahead.
    pub(crate) fn removal_of(&self, ids: &[EventId], now_ms: u64) -> Vec<Entry> {
        let marks = self.marks.read();
        let latest = ids.iter().filter_map(|id| marks.events.get(&id.0)).max();
        let at_ms = latest.map_or(now_ms, |mark| now_ms.max(mark.at_ms() + 1));
        ids.chunks(LINE_IDS_MAX).map(|ids| Entry::Removed { at_ms, ids: ids.to_vec() }).collect()
    }

    /// Puts the entries into force, and returns what was new in them. [`Self::save`] must follow.
    pub(crate) fn merge(&self, entries: Vec<Entry>) -> Vec<Entry> {
        // One entry at a time, since the admitter waits for the lock.
        let news: Vec<_> =
            entries.into_iter().filter_map(|it| self.marks.write().merge(it)).collect();
        let lines = news.iter().map(|it| serde_json::to_string(it).expect("an entry becomes JSON"));
        self.unsaved.lock().extend(lines);
        news
    }

    /// Whether all entries are on disk now. After a failure, which is logged, the next call tries
    /// again: on a full disk, events must still be removable.
    pub(crate) fn save(&self) -> bool {
        let mut unsaved = self.unsaved.lock();
        let written = self.file.append(&unsaved, Flush::ToDisk);
        let was_failing = self.is_failing.swap(written.is_err(), Ordering::Relaxed);
        match written {
            Ok(()) => unsaved.clear(),
            Err(_) if was_failing => {}
            Err(error) => tracing::error!(%error, "{FILE} cannot be written"),
        }
        unsaved.is_empty()
    }
}

/// Ids as one base64 string, which takes a third less space than a list in hex.
mod base64_ids {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use zeolite_proto::EventId;

    pub(super) fn serialize<S: Serializer>(ids: &[EventId], out: S) -> Result<S::Ok, S::Error> {
        let ids: Vec<[u8; 32]> = ids.iter().map(|id| id.0).collect();
        out.serialize_str(&STANDARD.encode(ids.as_flattened()))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<EventId>, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(from)?).map_err(D::Error::custom)?;
        let (ids, _) = bytes.as_chunks::<32>();
        Ok(ids.iter().copied().map(EventId).collect())
    }
}
