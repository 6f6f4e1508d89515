//! `origin.json`: the backup that a store was restored from.
//!
//! A restored store has the same id as the original, but the two then go their own ways. Backups
//! include this file, so it tells which of them a backup is of, and what they had in common.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::data_dir::{read_json, write_json};

pub(in crate::data_dir) const FILE: &str = "origin.json";

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    /// A random id for the restored store.
    pub(super) branch: u64,
    pub(super) backup: BackupAge,
    /// The backup's `moderation.json`.
    pub(super) moderation: Value,
    /// The URLs of the relay that was backed up.
    #[serde(default)]
    pub(super) urls: Vec<String>,
}

/// A backup's position in the history of its store.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BackupAge {
    made_at: Option<u64>,
    last_seq: u64,
}

impl BackupAge {
    /// `made_at` is from the backup's label, which earlier releases did not write.
    pub fn new(made_at: Option<u64>, last_seq: u64) -> Self {
        Self { made_at, last_seq }
    }

    /// False if it is later than `other`, or if that cannot be ruled out.
    pub(super) fn is_no_later_than(self, other: Self) -> bool {
        match self.made_at.zip(other.made_at) {
            Some((own, other)) => own <= other,
            None => self.last_seq < other.last_seq,
        }
    }
}

impl Origin {
    /// An unreadable file counts as missing, so that the bans of both stores apply.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        read_json(dir, FILE).ok()?
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        write_json(dir, FILE, self)
    }
}
