//! Reads who belongs to a store, from the spare copies if its files are corrupt.

use std::path::Path;

use crate::data_dir::invitations::SavedLedger;
use crate::data_dir::policy::SavedModeration;
use crate::data_dir::{backup_copies, invitations, policy, relay_key};

pub(super) struct Members {
    pub(super) moderation: Option<SavedModeration>,
    pub(super) ledger: SavedLedger,
    pub(super) relay_key: Option<String>,
    /// The names of the files that are corrupt, along with any spare copy.
    pub(super) lost: Vec<&'static str>,
}

impl Members {
    pub(super) fn read(dir: &Path) -> Self {
        let moderation = SavedModeration::read(dir).or_else(|_| SavedModeration::read_spare(dir));
        let spare = dir.join(backup_copies::DIR);
        let has_spare_ledger = spare.join(invitations::FILE).exists();
        let ledger = SavedLedger::read(dir)
            .or_else(|error| if has_spare_ledger { SavedLedger::read(&spare) } else { Err(error) });
        let relay_key = relay_key::read(dir);
        let files = [
            (policy::FILE, moderation.is_err()),
            (invitations::FILE, ledger.is_err()),
            (relay_key::FILE, relay_key.is_err()),
        ];
        Self {
            moderation: moderation.unwrap_or_default(),
            ledger: ledger.unwrap_or_default(),
            relay_key: relay_key.unwrap_or_default().map(|key| key.to_hex()),
            lost: files.into_iter().filter_map(|(name, is_lost)| is_lost.then_some(name)).collect(),
        }
    }
}

/// Fails if `dir` has a file of members, bans or the relay's key that cannot be restored.
pub fn check_members(dir: &Path) -> anyhow::Result<()> {
    let lost = Members::read(dir).lost;
    anyhow::ensure!(lost.is_empty(), "{} cannot be read", lost.join(" and "));
    Ok(())
}
