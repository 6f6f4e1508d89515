//! Persists each mirror's sync state, in the format given in `docs/internals/store-format.md`.
//!
//! Each file lists the store's latest events, so that an older backup or a different store is
//! detected. Code that removes events which should be fetched again logs their timestamps in a
//! journal. A lost or corrupt file only causes a resync.

mod keeper;
mod removals;

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeolite_proto::Seq;
use zeolite_store::{ReadError, Store, create_private_dir, create_private_file};

pub(super) use self::keeper::SyncStatePersister;
use crate::machine::Record;

const DIR: &str = "mirrors";

/// The file format version. Files with any other version are ignored.
const VERSION: u32 = 1;

/// How many recent events a checkpoint lists. It needs several, as some may be deleted later.
const CHECKPOINT_EVENTS: usize = 16;

/// Sync state files are deleted after this long without a write.
const UNUSED_FILE_TTL: Duration = Duration::from_secs(90 * 24 * 3600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// Storage for the sync state ([`Record`]) of a store's mirrors.
#[derive(Clone)]
pub struct Records {
    store: Store,
    rules: PolicyFingerprint,
}

/// A fingerprint of the store's write and retention policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PolicyFingerprint {
    digest: String,
    /// Whether the policy evicts events, which may have to be fetched again if it changes.
    evicts: bool,
}

impl Records {
    /// `rules` is any string that changes with the store's write policy. After a change, rejected
    /// events are fetched again, or all events if the old policy had `evicts` set.
    pub fn new(store: Store, rules: &str, evicts: bool) -> Self {
        Self { store, rules: PolicyFingerprint { digest: digest(rules), evicts } }
    }

    fn dir(&self) -> PathBuf {
        self.store.dir().join(DIR)
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// A string that changes with the store's rules, and when events are removed by hand. Blocks.
    pub(crate) fn revision(&self) -> String {
        let journal_bytes =
            removals::read_after(&self.dir(), u64::MAX).map_or(0, |(_, bytes)| bytes);
        format!("{} {journal_bytes}", self.rules.digest)
    }

    /// Reads a file in the sync state directory, where it is also backed up and expired. Blocks.
    pub(crate) fn read_file(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.dir().join(name))
    }

    /// Atomically replaces a file in the sync state directory. Blocks.
    pub(crate) fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()> {
        prepare_dir(&self.dir())?;
        replace_file(&self.dir().join(name), content)
    }
}

#[derive(Serialize, Deserialize)]
struct SyncStateFile {
    version: u32,
    store: StoreCheckpoint,
    rules: PolicyFingerprint,
    terms: Option<RejectionInputs>,
    /// The byte offset up to which the removal journal has been applied to `record`.
    removals: u64,
    record: Record,
}

/// Hashes of the policy state and settings. If either changes, rejected events are retried.
#[derive(Clone, Serialize, Deserialize)]
struct RejectionInputs {
    policy_state: String,
    settings: String,
    /// Like `settings`, but with the exact `since` and `until`, since a fixed date changes its age.
    exact_settings: Option<String>,
}

/// Identifies a store and a point in its history.
#[derive(Serialize, Deserialize)]
struct StoreCheckpoint {
    /// A hash of the store's secret id.
    id: String,
    seq: u64,
    /// The sequence numbers and hex ids of the store's latest events.
    anchors: Vec<(u64, String)>,
}

impl StoreCheckpoint {
    fn of(store: &Store) -> Result<Self, ReadError> {
        let snapshot = store.snapshot()?;
        let seq = snapshot.committed_seq()?.0;
        let mut anchors = Vec::new();
        let mut depth = CHECKPOINT_EVENTS as u64;
        // Search further back if the latest events have been removed.
        while anchors.is_empty() && depth / 16 <= seq {
            for entry in
                snapshot.committed_log(Seq(seq.saturating_sub(depth)))?.take(CHECKPOINT_EVENTS)
            {
                let (seq, event) = entry?;
                anchors.push((seq.0, event.id().to_string()));
            }
            depth *= 16;
        }
        Ok(Self { id: digest(store.id()), seq, anchors })
    }

    /// Whether this checkpoint is in the store's history. Eviction may have removed every anchor,
    /// because a newest-first sync stores the oldest events last.
    fn is_ancestor_of(&self, store: &Store, evicts: bool) -> Result<bool, ReadError> {
        let snapshot = store.snapshot()?;
        if self.id != digest(store.id()) || snapshot.committed_seq()?.0 < self.seq {
            return Ok(false);
        }
        let mut is_confirmed = evicts || self.anchors.is_empty();
        for (seq, id) in &self.anchors {
            match snapshot.get(Seq(*seq))? {
                Some(event) if event.id().to_string() != *id => return Ok(false),
                Some(_) => is_confirmed = true,
                None => {}
            }
        }
        Ok(is_confirmed)
    }
}

pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    faster_hex::hex_string(&Sha256::digest(bytes)[..16])
}

/// Replaces a file atomically. Skips fsync, since a file corrupted by power loss is just ignored.
fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    // Mirrors that differ only in `since` and `until` share a file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock();
    let fresh = path.with_extension("new");
    create_private_file(&fresh)?.write_all(content)?;
    fs::rename(&fresh, path)
}

fn state_file_paths(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    Ok(paths)
}

/// Creates the directory and removal journal. If the journal was missing, discards all sync state.
fn prepare_dir(dir: &Path) -> io::Result<()> {
    // Without this lock, one mirror could delete the file that another has just written.
    static PREPARING: Mutex<()> = Mutex::new(());
    let _preparing = PREPARING.lock();
    create_private_dir(dir)?;
    if !removals::exists(dir) {
        state_file_paths(dir)?.iter().for_each(|path| _ = fs::remove_file(path));
        removals::create(dir)?;
    }
    Ok(())
}

fn remove_unused(dir: &Path) -> io::Result<()> {
    // Rate-limit the sweep: a collector creates thousands of files, and each would trigger one.
    static LAST_SWEEP: Mutex<Option<(PathBuf, Instant)>> = Mutex::new(None);
    let mut latest = LAST_SWEEP.lock();
    if latest.as_ref().is_some_and(|(swept, at)| swept == dir && at.elapsed() < SWEEP_INTERVAL) {
        return Ok(());
    }
    *latest = Some((dir.to_owned(), Instant::now()));
    drop(latest);
    for path in state_file_paths(dir)? {
        if path.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNUSED_FILE_TTL) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// A snapshot of a store's sync state files, for inclusion in a backup.
pub struct RecordsCopy {
    from: PathBuf,
    files: Vec<(PathBuf, Vec<u8>)>,
}

impl RecordsCopy {
    /// Reads the sync state. Call this before copying the events, so that it is not ahead of them.
    pub fn read(store_dir: &Path) -> io::Result<Self> {
        let from = store_dir.join(DIR);
        let read = |path: PathBuf| fs::read(&path).map(|content| (path, content));
        let files = state_file_paths(&from)?.into_iter().map(read).collect::<io::Result<_>>()?;
        Ok(Self { from, files })
    }

    /// Writes the sync state. Call it after copying the events, so the journal has all removals.
    /// The caller's `open` opens the original journal, possibly as another user.
    pub fn write_with(
        self,
        store_dir: &Path,
        open: fn(&Path) -> io::Result<fs::File>,
    ) -> io::Result<()> {
        if self.files.is_empty() {
            return Ok(());
        }
        let to = store_dir.join(DIR);
        create_private_dir(&to)?;
        removals::copy(&self.from, &to, open)?;
        for (path, content) in &self.files {
            replace_file(&to.join(path.file_name().unwrap_or_default()), content)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Timestamp, Verified};
    use zeolite_store::{Options, open};
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn checkpoint_stays_valid_after_its_events_are_evicted() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut admitter, mut committer) = open(dir.path(), Options::default()).unwrap();
        let event = EventParser::new().parse(&Factory::unsigned(1).draft(0).json()).unwrap();
        let admitted = admitter.admit(vec![Verified::trusted(event)], Timestamp(0)).unwrap();
        committer.commit(vec![admitted.pending]).unwrap();
        let mark = StoreCheckpoint::of(&store).unwrap();
        committer.commit(vec![admitter.remove(&mut vec![Seq(mark.seq)]).unwrap().pending]).unwrap();
        assert!(mark.is_ancestor_of(&store, true).unwrap());
        assert!(!mark.is_ancestor_of(&store, false).unwrap());
    }
}
