//! The audit log, `audit.jsonl`: who made each moderation change or deletion, when and why.
//!
//! The log is a set of lines in no particular order, so cluster nodes and restores merge it by adding
//! the lines that they lack. A line is written after its change, and a failure to write it doesn't
//! undo the change: a relay with a full disk must still be able to ban and delete.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::PubKey;
use zeolite_settings::secrets::hide_secrets;

use super::line_log::{Flush, HEADER, LineLog, LogPage, LogPosition};
use super::replace_file;
use crate::system::clock;

pub(super) const FILE: &str = "audit.jsonl";

/// The size limit of the file: about 70,000 entries.
const BYTES_MAX: u64 = 16 << 20;

/// What a full log keeps of the entries from long lists, and again of all others. The budgets are
/// separate so that importing a blocklist cannot erase what moderators did by hand.
const KEPT_BYTES: usize = 4 << 20;
const LONG_LIST_ENTRIES_MIN: usize = 100;

/// Targets and reasons are truncated to this, which holds a filter with 60 ids.
const TEXT_BYTES_MAX: usize = 4 << 10;

/// One moderation change or deletion.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Unix time in milliseconds.
    pub at_ms: u64,
    /// The administrator's key, or `operator` for a command on the relay's machine.
    pub by: String,
    /// The admin method, `delete`, or `edit` for a file that was changed by hand.
    pub method: String,
    pub target: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// The number of events removed. A long `delete` repeats its entry with a growing count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<u64>,
    /// The length of the list that the target was part of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch: Option<usize>,
    /// The cluster node that acted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl AuditEntry {
    /// An entry for an action that happens now. `by` is `None` for the operator.
    pub fn new(by: Option<PubKey>, method: &str, target: &str) -> Self {
        Self {
            at_ms: clock::now_ms(),
            by: by.map_or_else(|| "operator".to_owned(), |key| key.to_string()),
            method: method.to_owned(),
            target: target.to_owned(),
            ..Self::default()
        }
    }
}

/// The audit log of a data directory. The file is opened on first use, and again if it has changed.
pub struct AuditLog {
    dir: PathBuf,
    node: Option<String>,
    file: Mutex<Option<OpenFile>>,
}

struct OpenFile {
    log: LineLog,
    line_hashes: HashSet<u64>,
}

impl AuditLog {
    /// In a cluster, `node` is the URL of this node.
    pub fn new(dir: &Path, node: Option<&str>) -> Self {
        Self { dir: dir.into(), node: node.map(str::to_owned), file: Mutex::default() }
    }

    /// Saves this node's entries, and returns when they are on disk. A failure is also logged.
    pub fn record(&self, mut entries: Vec<AuditEntry>) -> io::Result<()> {
        let mut lines = Vec::new();
        for entry in &mut entries {
            entry.node.clone_from(&self.node);
            for text in [&mut entry.target, &mut entry.reason] {
                *text = hide_secrets(text).into_owned();
                text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            }
            lines.push(serde_json::to_string(entry)?);
        }
        self.merge(&lines)
    }

    /// Adds the lines that the log lacks, and keeps it within its size limit.
    pub(crate) fn merge(&self, lines: &[String]) -> io::Result<()> {
        let merged = self.with_file(|file| {
            let is_new = |line: &&String| *line != HEADER && file.line_hashes.insert(hash(line));
            let new: Vec<_> = lines.iter().filter(is_new).cloned().collect();
            let new_bytes: usize = new.iter().map(|line| line.len() + 1).sum();
            if file.log.end().offset + (HEADER.len() + 1 + new_bytes) as u64 <= BYTES_MAX {
                return file.log.append(&new, Flush::ToDisk);
            }
            let old = self.read()?;
            let kept = newest_lines(old.lines().chain(new.iter().map(String::as_str)));
            replace_file(&self.dir, FILE, &kept)?;
            *file = self.open()?;
            Ok(())
        });
        merged.inspect_err(|error| tracing::error!(%error, "cannot write the audit log, {FILE}"))
    }

    /// The newest entries that satisfy the predicate, newest first.
    pub(crate) fn newest(
        &self,
        count: usize,
        predicate: impl Fn(&AuditEntry) -> bool,
    ) -> io::Result<Vec<AuditEntry>> {
        let text = self.read()?;
        let entries = text.lines().rev().filter_map(parse).filter(predicate);
        let mut entries: Vec<_> = entries.collect();
        entries.sort_by_key(|entry| (Reverse(entry.at_ms), Reverse(entry.events)));
        entries.dedup_by(|a, b| {
            (a.at_ms, &a.method, &a.target, &a.node) == (b.at_ms, &b.method, &b.target, &b.node)
        });
        entries.truncate(count);
        Ok(entries)
    }

    /// Where other nodes can read to. An unreadable log counts as empty.
    pub(crate) fn end(&self) -> LogPosition {
        self.with_file(|file| Ok(file.log.end())).unwrap_or_default()
    }

    pub(crate) fn page(&self, from: LogPosition) -> io::Result<LogPage> {
        self.with_file(|file| file.log.page(from))
    }

    /// After an error the file is opened anew, since the hashes may include unsaved lines.
    fn with_file<T>(&self, work: impl FnOnce(&mut OpenFile) -> io::Result<T>) -> io::Result<T> {
        let mut cached = self.file.lock();
        let bytes = fs::metadata(self.dir.join(FILE)).map_or(0, |file| file.len());
        let mut file = match cached.take() {
            Some(file) if file.log.end().offset == bytes => file,
            _ => self.open()?,
        };
        let result = work(&mut file)?;
        *cached = Some(file);
        Ok(result)
    }

    fn open(&self) -> io::Result<OpenFile> {
        let (path, mut line_hashes) = (self.dir.join(FILE), HashSet::new());
        let log = LineLog::open(&path, |line| _ = line_hashes.insert(hash(line)))?;
        // A crash or an editor has left out the last newline.
        if fs::metadata(&path).is_ok_and(|file| file.len() > log.end().offset) {
            replace_file(&self.dir, FILE, &(self.read()? + "\n"))?;
            return self.open();
        }
        Ok(OpenFile { log, line_hashes })
    }

    fn read(&self) -> io::Result<String> {
        match fs::read(self.dir.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            bytes => Ok(String::from_utf8_lossy(&bytes?).into_owned()),
        }
    }
}

fn parse(line: &str) -> Option<AuditEntry> {
    serde_json::from_str(line).ok()
}

fn hash(line: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(line)
}

/// The contents of a file with the newest of these lines, within [`KEPT_BYTES`] for each class.
fn newest_lines<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let is_bulk = |entry: &AuditEntry| entry.batch >= Some(LONG_LIST_ENTRIES_MIN);
    let classify = |line| parse(line).map(|entry| (entry.at_ms, is_bulk(&entry), line));
    let mut lines: Vec<_> = lines.filter_map(classify).collect();
    lines.sort_by_key(|(at_ms, ..)| *at_ms);
    let (mut bulk_bytes, mut other_bytes) = (0, 0);
    let mut kept = Vec::new();
    for (_, is_bulk, line) in lines.into_iter().rev() {
        let bytes = if is_bulk { &mut bulk_bytes } else { &mut other_bytes };
        *bytes += line.len() + 1;
        if *bytes <= KEPT_BYTES {
            kept.push(line);
        }
    }
    kept.push(HEADER);
    kept.into_iter().rev().flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(log: &AuditLog, count: usize) -> Vec<String> {
        log.newest(count, |_| true).unwrap().into_iter().map(|entry| entry.target).collect()
    }

    #[test]
    fn full_log_drops_its_oldest_entries_and_a_long_list_displaces_only_lists() {
        let dir = tempfile::tempdir().unwrap();
        let log = AuditLog::new(dir.path(), None);
        let entry = |at_ms, batch| AuditEntry {
            at_ms,
            batch,
            reason: "x".repeat(TEXT_BYTES_MAX),
            ..AuditEntry::new(None, "banpubkey", &at_ms.to_string())
        };
        log.record(vec![entry(0, None)]).unwrap();
        for (times, batch, keeps_first) in
            [(1..5_000, Some(100), true), (5_000..9_000, None, false)]
        {
            let newest = (times.end - 1).to_string();
            log.record(times.map(|at_ms| entry(at_ms, batch)).collect()).unwrap();
            assert!(dir.path().join(FILE).metadata().unwrap().len() <= BYTES_MAX);
            let kept = targets(&log, usize::MAX);
            assert_eq!((&kept[0], kept.contains(&"0".to_owned())), (&newest, keeps_first));
        }
    }

    #[test]
    fn torn_or_edited_or_removed_file_loses_no_later_entry() {
        let dir = tempfile::tempdir().unwrap();
        let (log, path) = (AuditLog::new(dir.path(), None), dir.path().join(FILE));
        let record = |target| log.record(vec![AuditEntry::new(None, "delete", target)]).unwrap();
        record("a");
        let whole = fs::read_to_string(&path).unwrap();
        for (text, expected) in [
            (whole.trim_end().to_owned(), &["b", "a"][..]),
            (format!("\u{feff}{}", whole.replace('\n', "\r\n")), &["b", "a"]),
            (format!("{whole}{{\"at_ms\":1"), &["b", "a"]),
            (String::new(), &["b"]),
        ] {
            fs::write(&path, &text).unwrap();
            record("b");
            assert_eq!(targets(&log, 9), expected, "{text}");
        }
    }
}
