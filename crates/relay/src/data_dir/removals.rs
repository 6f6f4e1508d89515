//! The replicated log of events that operators have removed from a cluster.
//!
//! A removed event may be published again, as on a single relay, but a node's old copy must not
//! bring it back. So each event is a last-writer-wins register: removed, or republished.
//!
//! ```text
//! `delete`, `deleteeventsfrom`, a lifted ban --> removed -----+
//! a client, a mirror or an import sends it ----> republished -+--> log --> every other node
//! ```
//!
//! The log is append-only and order-independent. Unknown lines are skipped but preserved.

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

use super::line_log::{self, Flush, LineLog};

const FILE: &str = "cluster-removals.jsonl";

/// Maximum number of ids per line: 175 kB, which fits in both a log page and a request.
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
    /// Removes all of the author's events dated up to `at_ms`.
    RemovedAuthor { at_ms: u64, key: PubKey },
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
    /// The timestamp at which this arrival undoes a removal, or `None` if it may be a stale copy.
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

/// A last-writer-wins value: a millisecond timestamp, with "removed" in the low bit. Greater wins.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LwwRegister(u64);

impl LwwRegister {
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

/// The latest mark for each id or pubkey, keyed by its first 16 bytes. Takes 25 bytes per slot.
#[derive(Default)]
struct RegisterTable {
    marks: HashMap<[u8; 16], LwwRegister>,
    /// A hash of the content that does not depend on the order of changes.
    digest: u64,
}

impl RegisterTable {
    fn get(&self, subject: &[u8; 32]) -> Option<LwwRegister> {
        self.marks.get(subject.first_chunk::<16>()?).copied()
    }

    /// Stores `mark` if it is newer than the current one, and returns whether it was.
    fn set_if_newer(&mut self, subject: &[u8; 32], mark: LwwRegister) -> bool {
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
struct RemovalState {
    events: RegisterTable,
    authors: RegisterTable,
}

impl RemovalState {
    /// Applies an entry, and returns the part of it that was new.
    fn merge(&mut self, mut entry: Entry) -> Option<Entry> {
        let (mark, ids) = match &mut entry {
            Entry::Removed { at_ms, ids } => (LwwRegister::removed(*at_ms), ids),
            Entry::Republished { at_ms, ids } => (LwwRegister::republished(*at_ms), ids),
            Entry::RemovedAuthor { at_ms, key } => {
                let is_new = self.authors.set_if_newer(&key.0, LwwRegister::removed(*at_ms));
                return is_new.then_some(entry);
            }
        };
        ids.retain(|id| self.events.set_if_newer(&id.0, mark));
        let is_new = !ids.is_empty();
        is_new.then_some(entry)
    }

    /// When the event was removed, unless it has been republished since.
    fn removed_at_ms(&self, event: EventRef<'_>) -> Option<u64> {
        // Requests to vanish are exempt from author removals, as they are from bans.
        let covers = |mark: &LwwRegister| {
            event.created_at().0 <= mark.at_ms() / 1000 && event.kind() != Kind::VANISH
        };
        let with_author = self.authors.get(&event.pubkey().0).filter(covers);
        let mark = self.events.get(&event.id().0).max(with_author)?;
        mark.is_removed().then_some(mark.at_ms())
    }
}

pub(crate) struct RemovalLog {
    pub(crate) file: LineLog,
    marks: RwLock<RemovalState>,
    /// Lines that are applied but not yet written. The lock also serialises writes.
    unsaved: Mutex<Vec<String>>,
    /// The last write failed. Used to log the error only once.
    is_failing: AtomicBool,
}

impl RemovalLog {
    pub(crate) fn open(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let mut marks = RemovalState::default();
        let open = LineLog::open(&path, |line| _ = Entry::parse(line).map(|it| marks.merge(it)));
        let open = open.and_then(|file| {
            // A crash may have torn the last line.
            if path.metadata().is_ok_and(|metadata| metadata.len() > file.end().offset) {
                file.truncate(file.end().offset)?;
            }
            Ok(file)
        });
        let file = open.with_context(|| line_log::unreadable_message(&path))?;
        Ok(Self {
            file,
            marks: RwLock::new(marks),
            unsaved: Mutex::default(),
            is_failing: false.into(),
        })
    }

    /// Fails if the file is unreadable. Unlike [`Self::open`], this never truncates it, so it is safe
    /// while a running node appends.
    pub(crate) fn check(dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(FILE);
        LineLog::open(&path, |_| {}).with_context(|| line_log::unreadable_message(&path))?;
        Ok(())
    }

    /// An order-independent hash, equal on nodes that have the same removal state.
    pub(crate) fn digest(&self) -> u64 {
        let marks = self.marks.read();
        marks.events.digest.wrapping_add(marks.authors.digest)
    }

    pub(crate) fn is_removed(&self, event: EventRef<'_>) -> bool {
        self.marks.read().removed_at_ms(event).is_some()
    }

    /// Returns false for a stale copy of a removed event. Any other arrival of a removed event
    /// undoes the removal, so call [`Self::save`] afterwards.
    pub(crate) fn admit(&self, event: EventRef<'_>, arrival: Arrival, now_ms: fn() -> u64) -> bool {
        let Some(removed_at_ms) = self.marks.read().removed_at_ms(event) else { return true };
        let Some(at_ms) = arrival.republished_at(removed_at_ms, now_ms()) else { return false };
        self.merge(vec![Entry::Republished { at_ms, ids: vec![event.id()] }]);
        true
    }

    /// Builds the entries that remove these events, dated to win over their current marks even with
    /// clock skew.
    pub(crate) fn removal_of(&self, ids: &[EventId], now_ms: u64) -> Vec<Entry> {
        let marks = self.marks.read();
        let latest = ids.iter().filter_map(|id| marks.events.get(&id.0)).max();
        let at_ms = latest.map_or(now_ms, |mark| now_ms.max(mark.at_ms() + 1));
        ids.chunks(LINE_IDS_MAX).map(|ids| Entry::Removed { at_ms, ids: ids.to_vec() }).collect()
    }

    /// Applies the entries in memory, and returns the new parts. Call [`Self::save`] afterwards.
    pub(crate) fn merge(&self, entries: Vec<Entry>) -> Vec<Entry> {
        // Lock once per entry, to avoid blocking the admitter for long.
        let new_entries: Vec<_> =
            entries.into_iter().filter_map(|it| self.marks.write().merge(it)).collect();
        let lines =
            new_entries.iter().map(|it| serde_json::to_string(it).expect("an entry becomes JSON"));
        self.unsaved.lock().extend(lines);
        new_entries
    }

    /// Writes unsaved entries, and returns whether that succeeded. A failure is logged and retried
    /// on the next call, because events must remain removable on a full disk.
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
