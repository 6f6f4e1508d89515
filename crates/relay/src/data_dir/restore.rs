//! Prepares the state files of a restored store, from the backup's files and the current store's.
//!
//! | files | come from |
//! |---|---|
//! | bans, allowlist and relay key | depends on the [`Relation`] |
//! | invitations, non-members' events, public ids and the audit log | both, since their lines only add facts |
//! | access restrictions | both; the stricter ones apply |
//! | the mark that the store archives | the current store if the backup is its own, or else either |
//! | consumers' cursors and eviction state | the store whose `Seq` numbers are kept |
//! | eviction watermark and cluster logs | the backup, because they must not disown its events |
//! | the operator's own files | the current store, or else the backup |

mod backup_files;
mod lineage;
mod members;
pub(super) mod origin;

use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, ensure};
use serde_json::Value;
use zeolite_policy::{Moderation, Policy, Rules};
use zeolite_proto::Seq;
use zeolite_store::{ARCHIVING_FILE, RepairSource, Store, is_archiving};

pub use self::lineage::{BackupAge, Lineage};
use self::members::Members;
pub use self::members::{check_members, has_only_own_events, is_unused};
use self::origin::Origin;
pub use self::origin::{LABEL_BYTES_MAX, LABEL_FILE};
use super::audit::{self, AuditLog};
use super::entries::{CONSUMERS_DIR, MIRRORS_DIR, PUBLIC_IDS_FILE};
use super::invitations::SavedLedger;
use super::policy::{PolicyState, SavedModeration};
use super::{
    EVICTION_FILE, FilesCopy, LOADS_FILE, access, backup_copies, invitations, non_member_file,
    read_file, relay_key, replace_file,
};
use crate::config::Config;
use crate::system::clock::now_ms;

/// How the current store relates to the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    backup_age: BackupAge,
    backup_urls: Vec<String>,
    backup_origin: Option<Origin>,
    current_origin: Option<Origin>,
    /// `None` if the origin is unreadable.
    backup_lineage: Option<Lineage>,
    current_lineage: Option<Lineage>,
}

impl StateFiles {
    /// Copies the backup's files to `staging`, and reads the members of both stores.
    /// `urls` are those of the relay that was backed up.
    pub fn stage(
        backup: &Path,
        age: BackupAge,
        urls: &[String],
        db: &Path,
        staging: &Path,
    ) -> anyhow::Result<Self> {
        backup_files::copy(backup, db, staging)?;
        let in_backup = Members::read(staging);
        ensure!(
            in_backup.lost.is_empty(),
            "the backup {} is corrupt: {} cannot be read. Name another backup, or remove that and \
             backup.json from a copy of this one",
            backup.display(),
            in_backup.lost.join(" and ")
        );
        Ok(Self {
            backup: in_backup,
            current: Members::read(db),
            backup_age: age,
            backup_urls: urls.to_vec(),
            backup_origin: Origin::read(staging).unwrap_or_default(),
            current_origin: Origin::read(db).unwrap_or_default(),
            backup_lineage: Lineage::read(staging),
            current_lineage: Lineage::read(db),
            db: db.into(),
            staging: staging.into(),
        })
    }

    /// If the current store was restored from a backup, the URLs of the relay that was backed up.
    pub fn urls_of_current_origin(&self) -> Option<&[String]> {
        self.current_origin.as_ref().map(|origin| &origin.urls[..])
    }

    /// Whether the current store has allowlisted or invited anyone whom the backup does not know.
    pub fn has_members_of_its_own(&self, relation: Relation) -> bool {
        let has_allowed = match (&self.current.moderation, &self.backup.moderation) {
            // The backup may have removed members that both once had.
            (Some(current), Some(backup)) if relation != Relation::Other => {
                current.has_member_unknown_to(backup)
            }
            (Some(current), backup) => (current.moderation.allowed_pubkeys())
                .any(|key| backup.as_ref().is_none_or(|it| !it.moderation.is_allowed(&key))),
            (None, _) => false,
        };
        has_allowed || self.current.ledger.has_admissions_unknown_to(&self.backup.ledger)
    }

    /// Whether the files prove that both are the same store, for one whose own id is lost.
    pub fn have_same_identity(&self) -> bool {
        let has_same_key =
            self.backup.relay_key.is_some() && self.backup.relay_key == self.current.relay_key;
        has_same_key || (self.current_origin.is_some() && !self.are_different_branches())
    }

    /// Whether the backup is part of the current store's history, given that both have the same id.
    pub fn is_backup_of_own_history(&self) -> bool {
        self.lineages().is_some_and(|(backup, own)| own.includes(backup, self.backup_age))
    }

    /// Whether the current store has gained no event since it was restored.
    pub fn is_current_unchanged(&self, last_seq: Seq) -> bool {
        self.current_lineage.as_ref().is_some_and(|own| own.is_unchanged(last_seq.0))
    }

    /// Whether the backup continues the history of the one that the current store was restored from,
    /// given that both have the same id.
    pub fn does_backup_continue_origin(&self) -> bool {
        self.lineages().is_some_and(|(backup, own)| backup.passes_start_of(own))
    }

    fn lineages(&self) -> Option<(&Lineage, &Lineage)> {
        self.backup_lineage.as_ref().zip(self.current_lineage.as_ref())
    }

    /// The current store's files of members, bans or its key that are corrupt, and are ignored.
    pub fn unreadable_files(&self) -> &[&str] {
        &self.current.lost
    }

    /// Whether both stores have a relay key, and the keys differ.
    pub fn have_different_keys(&self) -> bool {
        let keys = self.backup.relay_key.as_ref().zip(self.current.relay_key.as_ref());
        keys.is_some_and(|(backup, current)| backup != current)
    }

    /// Whether the current store lacks something that it would have if the backup was made from it.
    pub fn is_backup_ahead(&self) -> bool {
        if self.are_different_branches() {
            let own = Lineage::of(self.current_origin.as_ref());
            return !self.is_backup_of_own_history() && !own.may_descend_from(self.backup_age);
        }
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

    fn are_different_branches(&self) -> bool {
        let branch = |origin: &Option<Origin>| origin.as_ref().map(|origin| origin.branch);
        branch(&self.backup_origin) != branch(&self.current_origin)
    }

    /// The backup's own bans and allowlist.
    pub fn moderation_in_backup(&self) -> Option<&Moderation> {
        self.backup.moderation.as_ref().map(|saved| &saved.moderation)
    }

    /// Writes the combined members, bans and key to the staging directory, and returns them.
    /// `last_seq` is the end of the current store's log.
    pub fn merge(&self, relation: Relation, last_seq: Seq) -> anyhow::Result<Policy> {
        if let Some(moderation) = self.merged_moderation(relation)? {
            moderation.write(&self.staging)?;
        }
        // Write the ledger anew, since one of the backup's two copies may be corrupt.
        for dir in [self.staging.clone(), self.staging.join(backup_copies::DIR)] {
            remove_if_present(&dir.join(invitations::FILE))?;
        }
        self.backup.ledger.add_to(&self.staging)?;
        self.current.ledger.add_to(&self.staging)?;
        match self.origin_of_result(relation, last_seq) {
            Some(origin) => origin.write(&self.staging)?,
            None => remove_if_present(&self.staging.join(origin::FILE))?,
        }
        if let Some(key) = &self.current.relay_key
            && (relation == Relation::Same || self.backup.relay_key.is_none())
        {
            replace_file(&self.staging, relay_key::FILE, key)?;
        }
        if relation == Relation::Same && !is_archiving(&self.db) {
            remove_if_present(&self.staging.join(ARCHIVING_FILE))?;
        }
        for name in [non_member_file::FILE, PUBLIC_IDS_FILE, audit::FILE] {
            self.merge_lines(name).with_context(|| format!("cannot merge {name}"))?;
        }
        AuditLog::new(&self.staging, None).merge(&[]).context("cannot shorten the audit log")?;
        Ok(Policy::clone(&PolicyState::open(Rules::default(), &self.staging)?.current()))
    }

    /// Closes the open invitations that only the backup knows, because they may have been used up or
    /// revoked since. Returns their codes and creation times in Unix milliseconds. Call it after
    /// [`Self::merge`].
    pub fn close_invitations(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let merged = SavedLedger::read(&self.staging)?;
        merged.close_claims_unknown_to(&self.current.ledger, &self.staging, now_ms())
    }

    fn merged_moderation(&self, relation: Relation) -> anyhow::Result<Option<SavedModeration>> {
        let (Some(backup), Some(current)) = (&self.backup.moderation, &self.current.moderation)
        else {
            return Ok(self.current.moderation.clone().or_else(|| self.backup.moderation.clone()));
        };
        if relation == Relation::Same {
            return Ok(Some(current.clone()));
        }
        // A three-way merge, if it is known what the two stores had in common.
        let origin = self.current_origin.as_ref().or(self.backup_origin.as_ref());
        let has_diverged = relation == Relation::Behind && self.are_different_branches();
        let base = origin.filter(|_| has_diverged).map(|origin| &origin.moderation);
        let from_backup = backup.without_removals_of(current, base)?;
        let from_current = match relation {
            Relation::Behind => current.without_removals_of(backup, base)?,
            _ => current.clone(),
        };
        Ok(Some(from_backup.union(from_current)))
    }

    fn origin_of_result(&self, relation: Relation, last_seq: Seq) -> Option<Origin> {
        let branch = match (relation, &self.current_origin) {
            (Relation::Same, origin) => return origin.clone(),
            (Relation::Behind, Some(origin)) => origin.branch,
            _ => origin::new_branch(),
        };
        let mut ancestors = match (relation, &self.current_lineage) {
            (Relation::Behind, Some(own)) => {
                own.history_until(BackupAge::new(Some(now_ms()), last_seq.0))
            }
            _ => Vec::new(),
        };
        if let Some(backup) = &self.backup_lineage {
            let added = backup.history_until(self.backup_age);
            ancestors.retain(|ancestor| !added.contains(ancestor));
            ancestors.extend(added);
        }
        let moderation = self.backup.moderation.as_ref().map_or(Value::Null, |it| it.to_value());
        let urls = self.backup_urls.clone();
        Some(Origin { branch, backup: self.backup_age, ancestors, moderation, urls })
    }

    /// Appends the current store's lines that the backup's file lacks. Both start with a header.
    fn merge_lines(&self, name: &str) -> io::Result<()> {
        let read = |dir: &Path| match fs::read(dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            bytes => Ok::<_, io::Error>(String::from_utf8_lossy(&bytes?).into_owned()),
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
        remove_if_present(&self.staging.join(CONSUMERS_DIR))?;
        FilesCopy::for_repair(&self.db, same_through)?.write_cursors(&self.staging)?;
        for name in [EVICTION_FILE, LOADS_FILE] {
            match read_file(&self.db, name) {
                Ok(Some(state)) => replace_file(&self.staging, name, &state)?,
                _ => remove_if_present(&self.staging.join(name))?,
            }
        }
        Ok(())
    }

    /// Makes the mirrors read their upstreams again.
    pub fn discard_sync_state(&self) -> anyhow::Result<()> {
        Ok(remove_if_present(&self.staging.join(MIRRORS_DIR))?)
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
        match access::check_readers(config, restored) {
            Err(error) if access::is_exposure(&error) => {
                let (staging, db) = (self.staging.to_string_lossy(), self.db.to_string_lossy());
                Ok(Some(error.to_string().replace(&*staging, &db)))
            }
            checked => checked.map(|()| None),
        }
    }
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(entry) if entry.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}
