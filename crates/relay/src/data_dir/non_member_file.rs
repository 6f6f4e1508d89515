//! The file that lists the stored events sent by non-members. An event's author doesn't reveal
//! this, because members also sign gift wraps and group messages with one-time keys.
//!
//! Each line holds an event id and its [`SenderGroup`], in hex, then `q` if it counts toward the quota,
//! and the Unix time of its arrival. Unlisted events count as members', so losing a line or the file evicts nothing, and appends
//! need no fsync.

use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use zeolite_proto::{EventId, Timestamp};
use zeolite_store::inherit_owner;

use crate::data_dir::write_temp_file;

pub(crate) const FILE: &str = "strangers.txt";

const FIRST_LINE: &str = "version 1\n";

const COUNTED: &str = "q";

/// One of 256 hash buckets of senders. Each bucket has its own share of the quota.
/// Millions of IP addresses share each bucket, so the file doesn't reveal who sent a gift wrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SenderGroup(u8);

impl SenderGroup {
    pub(crate) const COUNT: usize = 256;

    /// `sender` is a client's IP address or an upstream's URL.
    pub(crate) fn of(sender: &str) -> Self {
        Self(Sha256::digest(sender)[0])
    }

    pub(crate) fn index(self) -> usize {
        self.0.into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) id: EventId,
    pub(crate) group: SenderGroup,
    /// False for the events of release 0.2.4 and earlier. Their quota evicted to make space, so it
    /// may be full, and counting them would reject every message after the upgrade.
    pub(crate) is_counted: bool,
    /// `None` for the events of release 0.3.0 and earlier.
    pub(crate) arrived_at: Option<Timestamp>,
}

/// Reads the file's entries, skipping corrupt lines and duplicate ids.
pub(crate) fn read(dir: &Path) -> io::Result<Vec<Entry>> {
    let bytes = match fs::read(dir.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let Some(lines) = text.strip_prefix(FIRST_LINE) else {
        tracing::warn!(
            "{FILE} has an unknown version, so its events are treated as members' events"
        );
        return Ok(Vec::new());
    };
    let mut entries: Vec<_> = lines.lines().filter_map(parse).collect();
    entries.sort_unstable_by_key(|entry| entry.id);
    entries.dedup_by_key(|entry| entry.id);
    Ok(entries)
}

/// Writes the non-member event list. The admitter appends before each commit, so a crash leaves no
/// event unlisted. Appends don't wait for the retention thread's full rewrites.
pub(crate) struct NonMemberFile {
    dir: PathBuf,
    state: Mutex<FileState>,
}

struct FileState {
    /// Appended entries that the retention thread may not have seen yet.
    appended: Vec<Entry>,
    is_stale: bool,
}

impl NonMemberFile {
    pub(crate) fn new(dir: &Path) -> Self {
        // Start as stale, because a crash may have torn the file's last line.
        Self {
            dir: dir.to_owned(),
            state: Mutex::new(FileState { appended: Vec::new(), is_stale: true }),
        }
    }

    /// Whether the file may be missing entries, and so needs a rewrite.
    pub(crate) fn is_stale(&self) -> bool {
        self.state.lock().is_stale
    }

    pub(crate) fn append(&self, entries: &[Entry]) {
        let mut state = self.state.lock();
        state.is_stale |= append(&self.dir.join(FILE), entries).is_err();
        state.appended.extend(entries);
    }

    /// Stops tracking the appended entries. The caller must include them in later rewrites itself.
    pub(crate) fn forget_appended(&self) {
        self.state.lock().appended.clear();
    }

    /// Replaces the file with `entries` plus recent appends, or deletes it if there are none.
    pub(crate) fn rewrite(&self, entries: &[Entry]) -> io::Result<()> {
        let temp_file =
            write_temp_file(&self.dir, FILE, &format!("{FIRST_LINE}{}", format_lines(entries)));

        let mut state = self.state.lock();
        state.is_stale = true;
        let temp_file = temp_file?;
        append(&temp_file, &state.appended)?;
        fs::rename(temp_file, self.dir.join(FILE))?;
        if entries.is_empty() && state.appended.is_empty() {
            fs::remove_file(self.dir.join(FILE))?;
        }
        state.is_stale = false;
        drop(state);
        File::open(&self.dir)?.sync_all()
    }
}

fn append(path: &Path, entries: &[Entry]) -> io::Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    inherit_owner(path);
    let first_line = if file.metadata()?.len() == 0 { FIRST_LINE } else { "" };
    file.write_all(format!("{first_line}{}", format_lines(entries)).as_bytes())
}

fn format_lines(entries: &[Entry]) -> String {
    let mut text = String::new();
    for Entry { id, group, is_counted, arrived_at } in entries {
        let suffix = match (is_counted, arrived_at) {
            (false, _) => String::new(),
            (true, None) => format!(" {COUNTED}"),
            (true, Some(Timestamp(time))) => format!(" {COUNTED} {time}"),
        };
        writeln!(text, "{id} {:02x}{suffix}", group.0).expect("a string takes any text");
    }
    text
}

fn parse(line: &str) -> Option<Entry> {
    let mut fields = line.split(' ');
    Some(Entry {
        id: EventId::from_hex(fields.next()?).ok()?,
        group: SenderGroup(u8::from_str_radix(fields.next()?, 16).ok()?),
        is_counted: fields.next() == Some(COUNTED),
        arrived_at: fields.next().and_then(|time| time.parse().ok()).map(Timestamp),
    })
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn appended_entry_is_written_immediately_and_survives_rewrite() {
        let dir = tempfile::tempdir().unwrap();
        let [gone, kept, late] = [1, 2, 3].map(|byte| Entry {
            id: EventId([byte; 32]),
            group: SenderGroup(0),
            is_counted: true,
            arrived_at: Some(Timestamp(7)),
        });
        let file = NonMemberFile::new(dir.path());
        file.append(&[gone, kept]);
        file.forget_appended();
        file.append(&[late]);
        assert_eq!(read(dir.path()).unwrap(), [gone, kept, late]);
        file.rewrite(&[kept]).unwrap();
        assert_eq!(read(dir.path()).unwrap(), [kept, late]);
    }

    #[test]
    fn corruption_loses_only_the_affected_lines() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        for_seeds(30, |rng| {
            let mut random = || {
                let is_counted = rng.random();
                let has_time = is_counted && rng.random();
                Entry {
                    id: EventId(rng.random()),
                    group: SenderGroup(rng.random()),
                    is_counted,
                    arrived_at: has_time.then(|| Timestamp(rng.random())),
                }
            };
            let entries: Vec<_> = (0..20).map(|_| random()).collect();
            let file = NonMemberFile::new(dir.path());
            file.rewrite(&[]).unwrap();
            assert!(!path.exists());
            file.append(&entries[..5]);
            file.append(&entries[3..]);
            let whole = read(dir.path()).unwrap();
            assert!(whole.len() == 20 && entries.iter().all(|entry| whole.contains(entry)));

            let mut bytes = fs::read(&path).unwrap();
            let at = rng.random_range(FIRST_LINE.len()..bytes.len());
            bytes[at] = rng.random();
            bytes.truncate(bytes.len() - rng.random_range(0..60));
            fs::write(&path, bytes).unwrap();
            let left = read(dir.path()).unwrap();
            assert!(entries.iter().filter(|entry| left.contains(entry)).count() >= 17);
        });
    }
}
