//! The outcome of scheduled backups (`backup DIR --keep N`), which `status` reports as problems.
//!
//! Each `DIR` has a file in `backup-status/`. A run locks the file, records that it was killed, and
//! corrects that when it ends. The file is overwritten in place, so that a backup which fails on a
//! full disk can still say so.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf, absolute};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeolite_store::create_private_dir;

use super::FILE_VERSION;
use crate::metrics::problems::{Condition, Problem, Problems};
use crate::system::clock::now;

pub(super) const DIR: &str = "backup-status";

/// Files are padded with spaces to this size, which reserves disk space for an error message.
const FILE_BYTES: usize = 4096;

/// How many runs the interval is inferred from: enough to span a weekend without daily backups.
const RUNS_MAX: usize = 8;

const HOUR_S: u64 = 3600;

/// The shortest interval to assume, so that a few manual runs are not mistaken for a schedule.
const INTERVAL_S_MIN: u64 = 24 * HOUR_S;

#[derive(Default, Deserialize, Serialize)]
struct Record {
    version: u64,
    dir: String,
    /// When the latest runs started, in Unix seconds, oldest first.
    started_at: Vec<u64>,
    /// Why the latest run failed.
    error: Option<String>,
    /// What the latest run found the disk too small for.
    shortage: Option<String>,
}

/// A backup in progress. If it is dropped without [`Self::finish`], it counts as killed.
pub struct BackupRun {
    file: File,
    record: Record,
}

impl BackupRun {
    /// Records that a backup of the store in `db` to `dir` has started.
    pub fn begin(db: &Path, dir: &Path) -> io::Result<Self> {
        create_private_dir(&db.join(DIR))?;
        let dir: PathBuf = absolute(dir)?.components().collect();
        let name = faster_hex::hex_string(&Sha256::digest(dir.as_os_str().as_bytes())[..8]);
        let path = db.join(DIR).join(format!("{name}.json"));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).mode(0o600).open(&path)?;
        file.lock()?;
        let (mut started_at, now) = (Record::read(&file).unwrap_or_default().started_at, now().0);
        // Forget runs that a wrong clock has dated in the future.
        started_at.retain(|&start| start <= now);
        started_at.push(now);
        started_at.drain(..started_at.len().saturating_sub(RUNS_MAX));
        let error = Some("it was interrupted or killed, or it crashed".to_owned());
        let dir = dir.display().to_string();
        let record = Record { version: FILE_VERSION, dir, started_at, error, shortage: None };
        let run = Self { file, record };
        run.save()?;
        Ok(run)
    }

    /// Adds what the disk is too small for, if anything, to the outcome.
    #[must_use]
    pub fn with_shortage(mut self, shortage: Option<String>) -> Self {
        self.record.shortage = shortage;
        self
    }

    /// Records the outcome: `None` for success, or the reason for a failure.
    pub fn finish(mut self, error: Option<String>) -> io::Result<()> {
        self.record.error = error;
        self.save()
    }

    fn save(&self) -> io::Result<()> {
        let json = format!("{:FILE_BYTES$}", serde_json::to_string(&self.record)?);
        self.file.write_all_at(json.as_bytes(), 0)?;
        self.file.set_len(json.len() as u64)?;
        self.file.sync_all()
    }
}

impl Record {
    fn read(file: &File) -> Option<Self> {
        let record: Self = serde_json::from_str(&io::read_to_string(file).ok()?).ok()?;
        (record.version == FILE_VERSION).then_some(record)
    }

    /// The seconds since the latest run, if that is over 1.5 times the longest recent interval.
    fn overdue_s(&self, now: u64) -> Option<u64> {
        let intervals = self.started_at.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        let interval = intervals.fold(INTERVAL_S_MIN, u64::max);
        let age = now.saturating_sub(*self.started_at.last()?);
        (age > interval.saturating_add(interval / 2)).then_some(age)
    }
}

/// Raises a problem for each backup directory whose last run failed, is overdue or lacked space.
pub(crate) fn report(db: &Path, problems: &Problems) {
    let (mut failed, mut overdue, mut short) = (Vec::new(), Vec::new(), Vec::new());
    for entry in fs::read_dir(db.join(DIR)).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(file) = File::open(&path) else { continue };
        let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        let Some(record) = Record::read(&file) else { continue };
        let (dir, source) = (&record.dir, format!("recorded in {}", path.display()));
        if let Some(error) = record.error.as_ref().filter(|_| !is_running) {
            failed.push(format!("the last backup to {dir} failed: {error} ({source})"));
        } else if let Some(age_s) = record.overdue_s(now().0) {
            overdue.push(format!("no backup to {dir} for {} hours ({source})", age_s / HOUR_S));
        }
        short.extend(record.shortage.map(|shortage| format!("in {dir}, {shortage} ({source})")));
    }
    problems.set(Condition::BackupSpaceLow, short);
    problems.set(Condition::BackupFailed, failed);
    problems.set(Condition::BackupOverdue, overdue);
}

/// The problems that a relay would report about the backups of the store in `db`.
pub fn problems(db: &Path) -> Vec<Problem> {
    let problems = Problems::default();
    report(db, &problems);
    problems.list()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_overdue_after_one_and_a_half_intervals() {
        for (name, hours, last_hour_in_time) in [
            ("one run", &[0][..], 36),
            ("trial runs", &[0, 0, 1], 37),
            ("daily", &[0, 24, 48], 84),
            ("weekdays", &[0, 72, 96], 204),
            ("weekly, then a manual run", &[0, 168, 170], 422),
        ] {
            let started_at = hours.iter().map(|hour| hour * HOUR_S).collect();
            let record = Record { started_at, ..Record::default() };
            assert_eq!(record.overdue_s(0), None, "{name}");
            assert_eq!(record.overdue_s(last_hour_in_time * HOUR_S), None, "{name}");
            assert!(record.overdue_s(last_hour_in_time * HOUR_S + 1).is_some(), "{name}");
        }
    }
}
