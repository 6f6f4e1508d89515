//! Prepares the state files of a restored store, from the backup's files and the current store's.
//!
//! | files | come from |
//! |---|---|
//! | bans, allowlist and relay key | depends on the [`Relation`] |
//! | invitations, non-members' events and public ids | both, since their lines only add facts |
//! | access restrictions | both; the stricter ones apply |
//! | consumers' cursors and eviction state | the store whose `Seq` numbers are kept |
//! | eviction watermark and cluster logs | the backup, because they must not disown its events |
//! | the operator's own files | the current store, or else the backup |

mod backup_files;

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use zeolite_policy::{Moderation, Policy, Rules};
use zeolite_proto::Seq;
use zeolite_store::{RepairSource, Store};

use super::copy::{CONSUMERS_DIR, MIRRORS_DIR, PUBLIC_IDS_FILE};
use super::invitations::SavedLedger;
use super::policy::{PolicyState, SavedModeration};
use super::{
    EVICTION_FILE, FilesCopy, access, backup_copies, non_member_file, read_file, relay_key,
    replace_file,
};
use crate::config::Config;

/// How the current store relates to the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// The backup was made from this store, so the store's decisions are the later ones.
    Same,
    /// A copy of the same store, but the backup has changes that it never had. This happens when a
    /// second backup is restored during a move to a new machine.
    Behind,
    /// An unrelated store, or none.
    Other,
}

/// The state files of both stores. The backup's have been copied to the staging directory.
pub struct StateFiles {
    db: PathBuf,
    staging: PathBuf,
    backup: Members,
    current: Members,
}

struct Members {
    moderation: Option<SavedModeration>,
    ledger: SavedLedger,
    relay_key: Option<String>,
}

impl Members {
    fn read(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            moderation: SavedModeration::read(dir)?,
            ledger: SavedLedger::read(dir)?,
            relay_key: relay_key::read(dir).ok().flatten().map(|key| key.to_hex()),
        })
    }
}

impl StateFiles {
    /// Copies the backup's files to `staging`, and reads the members of both stores.
    pub fn stage(backup: &Path, db: &Path, staging: &Path) -> anyhow::Result<Self> {
        backup_files::copy(backup, db, staging)?;
        // Name the backup in errors, since the staging directory will be gone.
        let in_backup = |error: anyhow::Error| {
            let text = format!("{error:#}");
            anyhow::anyhow!(text.replace(&*staging.to_string_lossy(), &backup.to_string_lossy()))
        };
        Ok(Self {
            backup: Members::read(staging).map_err(in_backup)?,
            current: Members::read(db).context("cannot read the store's members and bans")?,
            db: db.into(),
            staging: staging.into(),
        })
    }

    /// Whether both stores have a relay key, and the keys differ.
    pub fn have_different_keys(&self) -> bool {
        let keys = self.backup.relay_key.as_ref().zip(self.current.relay_key.as_ref());
        keys.is_some_and(|(backup, current)| backup != current)
    }

    /// Whether the current store lacks something that it would have if the backup was made from it.
    pub fn is_backup_ahead(&self) -> bool {
        // Releases without spare copies did not record who was removed from the allowlist.
        let records_removals = self.staging.join(backup_copies::DIR).exists();
        let has_unknown_decisions = match (&self.backup.moderation, &self.current.moderation) {
            (Some(backup), Some(current)) => {
                records_removals && backup.has_member_unknown_to(current)
            }
            (backup, _) => backup.is_some(),
        };
        has_unknown_decisions || self.backup.ledger.has_changes_unknown_to(&self.current.ledger)
    }

    /// The backup's own bans and allowlist.
    pub fn moderation_in_backup(&self) -> Option<&Moderation> {
        self.backup.moderation.as_ref().map(|saved| &saved.moderation)
    }

    /// Writes the combined members, bans and key to the staging directory, and returns them.
    pub fn merge(&self, relation: Relation) -> anyhow::Result<Policy> {
        if let Some(moderation) = self.merged_moderation(relation) {
            moderation.write(&self.staging)?;
        }
        self.current.ledger.add_to(&self.staging)?;
        if let Some(key) = &self.current.relay_key
            && (relation == Relation::Same || self.backup.relay_key.is_none())
        {
            replace_file(&self.staging, relay_key::FILE, key)?;
        }
        for name in [non_member_file::FILE, PUBLIC_IDS_FILE] {
            self.merge_lines(name).with_context(|| format!("cannot merge {name}"))?;
        }
        Ok(Policy::clone(&PolicyState::open(Rules::default(), &self.staging)?.current()))
    }

    fn merged_moderation(&self, relation: Relation) -> Option<SavedModeration> {
        let (backup, current) = (&self.backup.moderation, &self.current.moderation);
        let Some((backup, current)) = backup.as_ref().zip(current.as_ref()) else {
            return current.clone();
        };
        let (mut from_backup, mut from_current) = (backup.clone(), current.clone());
        match relation {
            Relation::Same => return Some(from_current),
            Relation::Behind => from_current.apply_removals_of(backup),
            Relation::Other => {}
        }
        from_backup.apply_removals_of(current);
        Some(from_backup.union(from_current))
    }

    /// Appends the current store's lines that the backup's file lacks. Both start with a header.
    fn merge_lines(&self, name: &str) -> std::io::Result<()> {
        let read = |dir: &Path| match fs::read(dir.join(name)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            bytes => Ok::<_, std::io::Error>(String::from_utf8_lossy(&bytes?).into_owned()),
        };
        let (backup, current) = (read(&self.staging)?, read(&self.db)?);
        if current.is_empty() {
            return Ok(());
        }
        let added = current.lines().skip(usize::from(!backup.is_empty()));
        let mut seen = HashSet::new();
        let lines = backup.lines().chain(added).filter(|line| seen.insert(*line));
        replace_file(&self.staging, name, &String::from_iter(lines.flat_map(|line| [line, "\n"])))
    }

    /// For a restored store that continues the current one's log, whose `Seq` numbers are the same
    /// up to `same_through`.
    pub fn keep_current_positions(&self, same_through: Seq) -> anyhow::Result<()> {
        self.remove_dir(CONSUMERS_DIR)?;
        FilesCopy::for_repair(&self.db, same_through)?.write_cursors(&self.staging)?;
        match read_file(&self.db, EVICTION_FILE) {
            Ok(Some(state)) => replace_file(&self.staging, EVICTION_FILE, &state)?,
            _ if self.staging.join(EVICTION_FILE).exists() => {
                fs::remove_file(self.staging.join(EVICTION_FILE))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Makes the mirrors read their upstreams again.
    pub fn discard_sync_state(&self) -> anyhow::Result<()> {
        self.remove_dir(MIRRORS_DIR)
    }

    fn remove_dir(&self, name: &str) -> anyhow::Result<()> {
        let path = self.staging.join(name);
        if path.exists() {
            fs::remove_dir_all(path)?;
        }
        Ok(())
    }

    /// Gives the `restored` store the restrictions of both stores and of `config`. Returns the
    /// reason if a relay would refuse to serve it with that configuration.
    pub fn restrict(
        &self,
        config: &Config,
        restored: &Store,
        backup: &RepairSource,
        current: Option<&RepairSource>,
    ) -> anyhow::Result<Option<String>> {
        access::merge(config, restored, [(&self.staging, Some(backup)), (&self.db, current)])?;
        match access::check(config, restored) {
            Err(error) if access::is_exposure(&error) => {
                let (staging, db) = (self.staging.to_string_lossy(), self.db.to_string_lossy());
                Ok(Some(error.to_string().replace(&*staging, &db)))
            }
            checked => checked.map(|()| None),
        }
    }
}
