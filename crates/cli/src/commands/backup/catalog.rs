//! The copies in a backup directory, and which of them are newer than others.
//!
//! Neither measure can be trusted alone. A clock may be wrong, and a log may have been restored from
//! an older copy. So one copy is newer than another only if its time and its log agree.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use zeolite_proto::Seq;
use zeolite_relay::cli::data_dir::is_unfinished_copy;
use zeolite_relay::cli::restore::{BackupAge, LABEL_FILE, Lineage};
use zeolite_store::{DATA_FILE, RepairSource};

use super::label::{self, Label, store_hash};

/// The name prefix of the copies that `--keep` makes.
const DATED_PREFIX: &str = "backup-";

/// The name prefix of the copies made by the cron script in earlier releases' manuals.
const SCRIPT_PREFIX: &str = "daily-";

/// The name prefix of a copy that `--keep` is still writing or removing.
pub(super) const SCRATCH_PREFIX: &str = "unfinished-";

/// The UTC time in a copy's name. The cron script uses the same format.
const DATE_FORMAT: &str = "%Y-%m-%dT%H%M%S%.3f";

/// A copy of a store. It has not been verified.
#[derive(Clone, Debug, Default)]
pub(in crate::commands) struct Copy {
    pub(in crate::commands) path: PathBuf,
    pub(in crate::commands) label: Option<Label>,
    /// The [`store_hash`] of the original.
    pub(in crate::commands) store: Option<String>,
    /// `None` if it is unknown.
    pub(in crate::commands) lineage: Option<Lineage>,
    /// Unix time in milliseconds, from the label or else the name.
    pub(in crate::commands) made_at: Option<u64>,
    pub(in crate::commands) last_seq: Option<Seq>,
    pub(in crate::commands) events: Option<u64>,
    /// The files that are known to be missing or cut short.
    pub(in crate::commands) missing: Vec<String>,
    /// Whether a writer has opened it as a store, so that it may have changed since it was made.
    is_used: bool,
}

impl Copy {
    pub(in crate::commands) fn read(path: &Path) -> Self {
        let label = Label::read(path);
        let source = RepairSource::open(path).ok();
        let is_used = path.join("zeolite.lock").exists();
        let missing = match &label {
            _ if label::is_too_large(path) => vec![LABEL_FILE.to_owned()],
            _ if is_used => Vec::new(),
            Some(label) if !label.files.is_empty() => label.missing_files(path),
            _ if !path.join(DATA_FILE).exists() => vec![DATA_FILE.to_owned()],
            None if time_in_name(path, DATED_PREFIX).is_some() => vec![LABEL_FILE.to_owned()],
            _ => Vec::new(),
        };
        let store = source.as_ref().and_then(RepairSource::id).map(store_hash);
        let named_at = time_in_name(path, DATED_PREFIX).or(time_in_name(path, SCRIPT_PREFIX));
        // Without its origin, a restored store's copy would pass for one of the original.
        let has_origin = !missing.iter().any(|name| name == "origin.json");
        Self {
            path: path.into(),
            lineage: Lineage::read(path).filter(|_| has_origin),
            store: store.or_else(|| label.as_ref()?.store.clone()),
            made_at: label.as_ref().map(|label| label.made_at).or(named_at),
            last_seq: source.as_ref().and_then(RepairSource::last_seq),
            events: source.as_ref().and_then(RepairSource::events),
            label,
            missing,
            is_used,
        }
    }

    pub(in crate::commands) fn age(&self) -> BackupAge {
        BackupAge::new(self.made_at, self.last_seq.unwrap_or(Seq::ZERO).0)
    }

    /// Whether it is known to be part of this history of its store.
    pub(in crate::commands) fn is_part_of(&self, history: Option<&Lineage>) -> bool {
        history.zip(self.lineage.as_ref()).is_some_and(|(it, own)| it.includes(own, self.age()))
    }

    /// Whether it has all its files, and its log can be measured.
    pub(in crate::commands) fn is_whole(&self) -> bool {
        self.missing.is_empty() && self.last_seq.is_some()
    }

    /// Whether this is a whole copy of the same store as `other`, and at least as new by both measures.
    pub(in crate::commands) fn supersedes(&self, other: &Self) -> bool {
        let is_no_older = match self.made_at.zip(other.made_at) {
            Some((own, theirs)) => own >= theirs && self.last_seq >= other.last_seq,
            None => self.made_at.is_some() && other.is_whole() && self.last_seq > other.last_seq,
        };
        let is_other_store = other.store.is_some() && other.store != self.store;
        self.is_whole() && is_no_older && !is_other_store
    }

    /// Whether `--keep` made this copy of `store`, and it has not been renamed or used since.
    pub(super) fn is_prunable_copy_of(&self, store: &str) -> bool {
        time_in_name(&self.path, DATED_PREFIX).is_some()
            && self.label.as_ref().is_some_and(|label| label.is_rotated)
            && self.store.as_deref() == Some(store)
            && !self.is_used
            && !self.path.is_symlink()
    }
}

/// Whether `path` is a copy or part of one, or a directory that is inaccessible and so may be one.
pub(in crate::commands) fn is_copy(path: &Path) -> bool {
    let has = |name: &str| {
        path.join(name).metadata().err().is_none_or(|error| error.kind() != ErrorKind::NotFound)
    };
    let is_dated = time_in_name(path, DATED_PREFIX).is_some();
    path.is_dir() && (is_dated || has(LABEL_FILE) || has(DATA_FILE))
}

/// Lists the copies in `dir`, oldest first by their time.
pub(in crate::commands) fn list(dir: &Path) -> io::Result<Vec<Copy>> {
    let mut copies = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        let is_unfinished = name.starts_with(SCRATCH_PREFIX) || is_unfinished_copy(&path);
        if is_copy(&path) && !is_unfinished && name != "lost+found" {
            copies.push(Copy::read(&path));
        }
    }
    copies.sort_by(|a, b| (a.made_at, &a.path).cmp(&(b.made_at, &b.path)));
    Ok(copies)
}

/// Completes a `lineage` with what the `copies` of its store reveal about its ancestors.
pub(in crate::commands) fn with_known_ancestors(
    lineage: Option<Lineage>,
    copies: &[Copy],
) -> Option<Lineage> {
    let mut lineage = lineage?;
    for copy in copies {
        copy.lineage.iter().for_each(|parent| lineage.learn_from(parent, copy.age()));
    }
    Some(lineage)
}

/// Pairs each of the [listed](list) `copies` of one store with the number of others that supersede it,
/// and sorts them by that number, highest first. Copies dated after `now` were made with another clock,
/// and count as the oldest, so that they don't stay until that date.
pub(super) fn rank(mut copies: Vec<Copy>, now: u64) -> Vec<(usize, Copy)> {
    copies.sort_by_key(|copy| copy.made_at <= Some(now));
    // The log lengths of the later copies, longest first. A new one nearly always goes at the end.
    let mut later: Vec<Option<Seq>> = Vec::new();
    let mut ranked = Vec::new();
    for copy in copies.into_iter().rev() {
        let newer = later.partition_point(|last_seq| *last_seq >= copy.last_seq);
        if copy.is_whole() {
            later.insert(newer, copy.last_seq);
        }
        ranked.push((newer, copy));
    }
    ranked.sort_by_key(|(newer, _)| *newer);
    ranked.reverse();
    ranked
}

fn time_in_name(path: &Path, prefix: &str) -> Option<u64> {
    let date = path.file_name()?.to_str()?.strip_prefix(prefix)?;
    let time = TimeZone::UTC.to_timestamp(DateTime::strptime(DATE_FORMAT, date).ok()?).ok()?;
    time.as_millisecond().try_into().ok()
}

/// Returns an unused `backup-DATE` path in `dir`, for the Unix time `made_at` in milliseconds.
pub(super) fn new_path(dir: &Path, mut made_at: u64) -> anyhow::Result<PathBuf> {
    loop {
        let date = Timestamp::from_millisecond(made_at.try_into()?)?.strftime(DATE_FORMAT);
        let path = dir.join(format!("{DATED_PREFIX}{date}"));
        if path.symlink_metadata().is_err() {
            return Ok(path);
        }
        made_at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_is_superseded_only_by_those_that_are_as_new_by_both_measures() {
        for (name, times_and_seqs, expected) in [
            ("in order", &[(1, 10), (2, 20), (3, 30)][..], &[2, 1, 0][..]),
            ("no new events", &[(1, 10), (2, 10), (2, 10)], &[2, 1, 0]),
            ("an old machine still runs", &[(1, 10), (2, 60), (3, 10), (4, 10)], &[3, 0, 1, 0]),
            ("a clock was behind", &[(0, 30), (2, 20), (3, 40)], &[1, 1, 0]),
            ("a clock was ahead", &[(2, 20), (3, 30), (900, 10)], &[1, 0, 2]),
            ("the longest log is in the future", &[(2, 20), (3, 30), (900, 40)], &[1, 0, 0]),
        ] {
            let copies = times_and_seqs.iter().enumerate().map(|(nth, (time, seq))| Copy {
                path: nth.to_string().into(),
                made_at: Some(*time),
                last_seq: Some(Seq(*seq)),
                ..Copy::default()
            });
            let mut ranked = rank(copies.collect(), 100);
            ranked.sort_by_key(|(_, copy)| copy.path.clone());
            assert_eq!(Vec::from_iter(ranked.iter().map(|(newer, _)| *newer)), expected, "{name}");
        }
    }
}
