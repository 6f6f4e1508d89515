//! Reads and writes `moderation.json` and its [backup copy](crate::data_dir::backup_copies).
//!
//! The operator may edit the file, but only an admin request can restore a banned or removed key's
//! access. An edit that does so is indistinguishable from a stale or corrupt file.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use zeolite_policy::Moderation;
use zeolite_proto::PubKey;

use super::FILE;
use crate::data_dir::audit::{AuditEntry, AuditLog};
use crate::data_dir::{backup_copies, read_file, read_json, replace_file, write_json};

#[derive(Serialize, Deserialize)]
struct BackupFile<M> {
    /// The last applied contents of `moderation.json`.
    moderation: M,
    removed_pubkeys: BTreeSet<PubKey>,
}

pub(super) struct ModerationFile {
    dir: PathBuf,
    /// Keys that have been removed from the allowlist.
    removed: BTreeSet<PubKey>,
    /// The files that existed on opening. Cleared by [`Self::repair`].
    found: Option<StateAtOpen>,
}

/// Which of the main file and its backup copy [`ModerationFile::open`] found.
enum StateAtOpen {
    OnlyMain,
    OnlyBackup,
    Both { spare: Box<Moderation> },
}

impl ModerationFile {
    /// Loads the file, or its backup copy if it is missing. Writes nothing.
    pub(super) fn open(dir: &Path) -> anyhow::Result<(Self, Moderation)> {
        let path = dir.join(FILE);
        let spare = read_backup(dir);
        let moderation = read(dir).map_err(|error| {
            let advice = match spare {
                Ok(Some(_)) => backup_copies::restore_advice(FILE),
                _ => "Repair it: it holds the bans, and the store has no other copy".to_owned(),
            };
            anyhow!("{} cannot be read: {error:#}. {advice}", path.display())
        })?;
        let spare = match spare {
            Err(error) if moderation.is_some() => {
                tracing::warn!("{}/{FILE} cannot be read, and is not used: {error:#}", backup_copies::DIR);
                None
            }
            spare => spare.with_context(|| {
                format!(
                    "{} is missing, and {}/{FILE} cannot be read. Repair one of them: they hold the \
                     bans",
                    path.display(),
                    backup_copies::DIR
                )
            })?,
        };
        let (spare, removed) = spare.unzip();
        let (moderation, found) = match (moderation, spare) {
            (None, None) => (Moderation::default(), None),
            (Some(moderation), None) => (moderation, Some(StateAtOpen::OnlyMain)),
            (None, Some(spare)) => (spare, Some(StateAtOpen::OnlyBackup)),
            (Some(moderation), Some(spare)) => {
                (moderation, Some(StateAtOpen::Both { spare: spare.into() }))
            }
        };
        Ok((Self { dir: dir.into(), removed: removed.unwrap_or_default(), found }, moderation))
    }

    /// Writes both files for a new data directory.
    pub(super) fn create(
        dir: &Path,
        moderation: &Moderation,
        removed: &BTreeSet<PubKey>,
    ) -> io::Result<()> {
        let json = moderation.to_json();
        replace_file(dir, FILE, &json)?;
        Self { dir: dir.into(), removed: removed.clone(), found: None }.try_write_backup(&json)
    }

    /// The keys that were on the allowlist before the loaded `moderation`. `None` if neither file
    /// exists.
    pub(super) fn into_removed_keys(mut self, moderation: &Moderation) -> Option<BTreeSet<PubKey>> {
        if let StateAtOpen::Both { spare } = self.found.take()? {
            self.record_removed_keys(&spare, moderation);
        }
        Some(self.removed)
    }

    /// Fails if the loaded `moderation` restores access to a key that the backup copy excludes.
    pub(super) fn check(&self, moderation: &Moderation) -> anyhow::Result<()> {
        let Some(StateAtOpen::Both { spare }) = &self.found else { return Ok(()) };
        backup_copies::reject_readmitted_keys(
            &self.dir,
            FILE,
            &self.readmitted_keys(spare, moderation),
        )
    }

    /// Brings both files in line with the loaded `moderation`. Later calls do nothing.
    pub(super) fn repair(&mut self, moderation: &Moderation) -> anyhow::Result<()> {
        match self.found.take() {
            None => return Ok(()),
            Some(StateAtOpen::OnlyMain) => {}
            Some(StateAtOpen::OnlyBackup) => {
                replace_file(&self.dir, FILE, &moderation.to_json())
                    .with_context(|| format!("{FILE} is missing, and cannot be restored"))?;
                tracing::warn!(
                    "{FILE} was missing, and is restored from {}/{FILE}",
                    backup_copies::DIR
                );
                return Ok(());
            }
            Some(StateAtOpen::Both { spare }) => {
                if spare.to_json() == moderation.to_json() {
                    return Ok(());
                }
                log_outside_change(&spare, moderation);
                // A failure is logged, and must not keep the relay from starting.
                _ = AuditLog::new(&self.dir, None)
                    .record(vec![AuditEntry::new(None, "edit", FILE)]);
                self.record_removed_keys(&spare, moderation);
            }
        }
        self.write_backup(&moderation.to_json());
        Ok(())
    }

    /// Saves `new` to the file and its backup copy. On error, the file still holds `old`.
    pub(super) fn write(&mut self, old: &Moderation, new: &Moderation) -> io::Result<()> {
        // If a crash left a backup that is stricter than the file, the relay would not start.
        if !self.readmitted_keys(old, new).is_empty() {
            backup_copies::remove(&self.dir, FILE)?;
        }
        let json = new.to_json();
        if let Err(error) = replace_file(&self.dir, FILE, &json) {
            self.write_backup(&old.to_json());
            return Err(error);
        }
        self.record_removed_keys(old, new);
        self.write_backup(&json);
        Ok(())
    }

    /// Returns the banned or removed keys whose access `new` restores.
    fn readmitted_keys(&self, old: &Moderation, new: &Moderation) -> Vec<PubKey> {
        let unbanned = old.banned_pubkeys.keys().copied();
        let returned = self.removed.iter().copied().filter(|key| new.is_allowed(key));
        let keys = unbanned.chain(returned).filter(|key| !new.banned_pubkeys.contains_key(key));
        keys.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn record_removed_keys(&mut self, old: &Moderation, new: &Moderation) {
        self.removed.retain(|key| !new.is_allowed(key));
        self.removed.extend(old.allowed_pubkeys().filter(|key| !new.is_allowed(key)));
    }

    fn write_backup(&self, json: &str) {
        if let Err(error) = self.try_write_backup(json) {
            backup_copies::log_failure(FILE, &error);
        }
    }

    fn try_write_backup(&self, json: &str) -> io::Result<()> {
        let dir = backup_copies::create_dir(&self.dir)?;
        let moderation: &RawValue = serde_json::from_str(json)?;
        write_json(&dir, FILE, &BackupFile { moderation, removed_pubkeys: self.removed.clone() })
    }
}

fn read(dir: &Path) -> anyhow::Result<Option<Moderation>> {
    let Some(json) = read_file(dir, FILE)? else { return Ok(None) };
    Ok(Some(Moderation::from_json(&json)?))
}

pub(super) fn read_backup(dir: &Path) -> anyhow::Result<Option<(Moderation, BTreeSet<PubKey>)>> {
    let spare_dir = dir.join(backup_copies::DIR);
    if !spare_dir.is_dir() {
        return Ok(None);
    }
    let copy = read_json::<BackupFile<Map<String, Value>>>(&spare_dir, FILE)?;
    let Some(copy) = copy else { return Ok(None) };
    Ok(Some((Moderation::from_fields(copy.moderation)?, copy.removed_pubkeys)))
}

fn log_outside_change(old: &Moderation, new: &Moderation) {
    let events = old.banned_events.keys().filter(|id| !new.banned_events.contains_key(id));
    let addresses = old.banned_event_addresses.keys();
    let addresses = addresses.filter(|address| !new.banned_event_addresses.contains_key(address));
    let blocked: BTreeSet<_> = new.blocked_networks().collect();
    tracing::warn!(
        unbanned_events = events.count() + addresses.count(),
        unblocked_ranges = old.blocked_networks().filter(|range| !blocked.contains(range)).count(),
        kinds_no_longer_disallowed = old.disallowed_kinds.difference(&new.disallowed_kinds).count(),
        added_members = new.allowed_pubkeys().filter(|key| !old.is_allowed(key)).count(),
        removed_members = old.allowed_pubkeys().filter(|key| !new.is_allowed(key)).count(),
        "{FILE} was edited or replaced, and has been applied as it is"
    );
}
