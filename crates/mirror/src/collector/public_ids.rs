//! Persists the ids of the people's events that a relay has served without authentication.
//!
//! The file is an append-only allowlist. An event missing from it, through corruption or because
//! another tool stored it, is not restored. See `docs/internals/store-format.md` for the format.

use std::collections::HashMap;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use zeolite_proto::EventId;
use zeolite_store::inherit_owner;

/// The name of the file in a store's directory.
pub const FILE: &str = "public-ids.txt";

/// The start of the file's first line, with the format version. The generation id follows it.
const HEADER: &str = "zeolite public ids 1 ";

pub(super) struct PublicIds {
    /// `None` if the file cannot be used. The ids then last as long as the process.
    path: Option<PathBuf>,
    generation: String,
    /// See [`Self::outlived_deletions`].
    ids: RwLock<HashMap<EventId, u64>>,
    has_warned: AtomicBool,
}

impl PublicIds {
    /// Reads the file in a store's directory, or creates it. Blocks.
    pub(super) fn open(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let (path, generation, ids) = match read_or_create(&path) {
            Ok((generation, ids)) => (Some(path), generation, ids),
            Err(error) => {
                warn(&path, &error);
                (None, new_generation(), HashMap::new())
            }
        };
        Self { path, generation, ids: RwLock::new(ids), has_warned: AtomicBool::new(false) }
    }

    /// A random id for this file. It keys the sync state, so recreating the file forces a resync.
    pub(super) fn generation(&self) -> &str {
        &self.generation
    }

    pub(super) fn contains(&self, id: &EventId) -> bool {
        self.ids.read().contains_key(id)
    }

    /// How many later deletion requests of an unknown kind were stored when a relay was last found to
    /// still serve the event. `None` if the event is not public.
    pub(super) fn outlived_deletions(&self, id: &EventId) -> Option<u64> {
        self.ids.read().get(id).copied()
    }

    /// Sets [`Self::outlived_deletions`] for events that are public. Blocks.
    pub(super) fn set_outlived_deletions(&self, counts: &[(EventId, u64)]) {
        self.ids.write().extend(counts.iter().copied());
        self.save(counts.iter().map(|(id, count)| format!("\n{id} {count}")).collect());
    }

    /// Blocks until the ids are on disk.
    pub(super) fn add(&self, mut ids: Vec<EventId>) {
        let mut known = self.ids.write();
        ids.retain(|id| !known.contains_key(id));
        known.extend(ids.iter().map(|id| (*id, 0)));
        drop(known);
        self.save(ids.iter().map(|id| format!("\n{id}")).collect());
    }

    /// Each of `lines` starts with its newline, so that a torn write cannot corrupt the next entry.
    fn save(&self, lines: String) {
        let append = |path| write_synced(OpenOptions::new().append(true).open(path)?, &lines);
        if let Some(path) = &self.path
            && !lines.is_empty()
            && let Err(error) = append(path)
            && !self.has_warned.swap(true, Ordering::Relaxed)
        {
            warn(path, &error);
        }
    }
}

fn warn(path: &Path, error: &io::Error) {
    let what =
        "a collector cannot remember which events are public, so a restore may hold them back";
    tracing::warn!(%error, file = %path.display(), "{what}");
}

fn new_generation() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

fn read_or_create(path: &Path) -> io::Result<(String, HashMap<EventId, u64>)> {
    // Several collectors of a process may start together.
    static OPENING: Mutex<()> = Mutex::new(());
    let _opening = OPENING.lock();
    let content = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        content => content?,
    };
    if !content.is_empty() {
        let why = "its first line is damaged, or of another version";
        return parse(&content).ok_or_else(|| io::Error::new(ErrorKind::InvalidData, why));
    }
    let generation = new_generation();
    let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    inherit_owner(path);
    write_synced(file, &format!("{HEADER}{generation}"))?;
    Ok((generation, HashMap::new()))
}

/// Returns the generation and the event ids, skipping malformed lines.
fn parse(content: &[u8]) -> Option<(String, HashMap<EventId, u64>)> {
    let text = String::from_utf8_lossy(content);
    let mut lines = text.lines();
    let generation = lines.next()?.strip_prefix(HEADER)?.to_owned();
    let entry = |line: &str| {
        let (id, outlived) = line.split_once(' ').unwrap_or((line, "0"));
        Some((EventId::from_hex(id).ok()?, outlived.parse().ok()?))
    };
    Some((generation, lines.filter_map(entry).collect()))
}

fn write_synced(mut file: File, text: &str) -> io::Result<()> {
    file.write_all(text.as_bytes())?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn truncated_file_keeps_all_complete_ids() {
        for_seeds(10, |rng| {
            let dir = tempfile::tempdir().expect("a directory");
            let path = dir.path().join(FILE);
            let ids: Vec<EventId> = (0..10).map(|_| EventId(rng.random())).collect();
            let first = PublicIds::open(dir.path());
            let header_bytes = fs::read(&path).expect("a file").len();
            first.add(ids[1..].to_vec());
            let kept_bytes = rng.random_range(0..=9 * 65);
            let content = fs::read(&path).expect("a file");
            fs::write(&path, &content[..header_bytes + kept_bytes]).expect("a file");

            PublicIds::open(dir.path()).add(vec![ids[0]]);
            let last = PublicIds::open(dir.path());
            assert_eq!(last.generation(), first.generation());
            let kept = ids[..=kept_bytes / 65].iter().map(|id| (*id, 0));
            assert_eq!(*last.ids.read(), kept.collect());
        });
    }

    #[test]
    fn file_of_another_version_is_neither_used_nor_changed() {
        let dir = tempfile::tempdir().expect("a directory");
        let listed = EventId([1; 32]);
        let added = EventId([2; 32]);
        for (version, is_used) in [(1, true), (2, false)] {
            let content = format!("zeolite public ids {version} 0123\n{listed}");
            fs::write(dir.path().join(FILE), &content).expect("a file");
            let ids = PublicIds::open(dir.path());
            ids.add(vec![added]);
            assert_eq!((ids.contains(&listed), ids.contains(&added)), (is_used, true));
            let now = fs::read_to_string(dir.path().join(FILE)).expect("a file");
            assert_eq!(now != content, is_used);
        }
    }
}
