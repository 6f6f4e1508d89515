//! `origin.json`: the backup that a store started from, and so its [`Lineage`]. Backups include it.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeolite_store::Store;

use super::lineage::{Ancestor, BackupAge, Lineage};
use crate::data_dir::policy::SavedModeration;
use crate::data_dir::{read_json, write_json};
use crate::system::random_bytes;

pub(in crate::data_dir) const FILE: &str = "origin.json";

/// The label that `backup` puts in each copy.
pub const LABEL_FILE: &str = "backup.json";

/// The size limit of [`LABEL_FILE`]: enough to list about 50,000 files.
pub const LABEL_BYTES_MAX: u64 = 4 << 20;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Origin {
    /// A random id for the restored store.
    pub(super) branch: u64,
    pub(super) backup: BackupAge,
    #[serde(default)]
    pub(super) ancestors: Vec<Ancestor>,
    /// The backup's `moderation.json`.
    pub(super) moderation: Value,
    /// The URLs of the relay that was backed up.
    #[serde(default)]
    pub(super) urls: Vec<String>,
}

impl Origin {
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        read_json(dir, FILE)
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        write_json(dir, FILE, self)
    }
}

pub(super) fn new_branch() -> u64 {
    u64::from_ne_bytes(random_bytes())
}

#[derive(Deserialize)]
struct Label {
    made_at: u64,
    #[serde(default)]
    urls: Vec<String>,
}

/// Starts a new branch if `store` is a backup that was opened for writing in place of a restore. It
/// only logs an error, because a store on a full disk must open, and the next open tries again.
pub(in crate::data_dir) fn branch_off_if_backup(store: &Store) {
    let dir = store.dir();
    if !dir.join(LABEL_FILE).metadata().is_ok_and(|it| it.is_file() && it.len() <= LABEL_BYTES_MAX)
    {
        return;
    }
    let (Ok(Some(label)), Ok(parent)) = (read_json::<Label>(dir, LABEL_FILE), Origin::read(dir))
    else {
        return;
    };
    let made_at = Some(label.made_at);
    if parent.as_ref().is_some_and(|origin| origin.backup.made_at == made_at) {
        return;
    }
    let moderation = SavedModeration::read(dir).ok().flatten();
    let origin = Origin {
        branch: new_branch(),
        // An earlier release may have added events already, so the backup's own length is unknown.
        backup: BackupAge::new(made_at, 0),
        ancestors: Lineage::of(parent.as_ref())
            .history_until(BackupAge::new(made_at, store.last_seq().0)),
        moderation: moderation.map_or(Value::Null, |it| it.to_value()),
        urls: label.urls,
    };
    if let Err(error) = origin.write(dir) {
        tracing::warn!(%error, "cannot write {FILE}, which tells this store from its original");
    }
}
