//! Reads who belongs to a store, from the spare copies if its files are corrupt.

use std::path::Path;

use zeolite_proto::Seq;
use zeolite_store::salvage;

use crate::data_dir::invitations::SavedLedger;
use crate::data_dir::policy::SavedModeration;
use crate::data_dir::secret_key::SecretKey;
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

/// Whether the store in `dir`, whose log ends at `last_seq`, has no events but those that its relay
/// signs by itself, such as its profile. False if that is unknown.
pub fn has_only_own_events(dir: &Path, last_seq: Option<Seq>) -> bool {
    if last_seq == Some(Seq::ZERO) {
        return true;
    }
    // `relay_key::read` would change the mode of a backup's file.
    let text = std::fs::read_to_string(dir.join(relay_key::FILE)).unwrap_or_default();
    let Ok(key) = SecretKey::parse(&text) else { return false };
    let mut is_own = true;
    let is_intact = salvage(dir, &mut |event| {
        is_own &= event.pubkey() == key.pubkey();
        is_own
    });
    is_own && is_intact.unwrap_or(false)
}

/// Whether the copy in `dir` has neither users' events nor members. False if that is unknown.
pub fn is_unused(dir: &Path, last_seq: Option<Seq>) -> bool {
    let has_no_allowlist = |saved: Option<SavedModeration>| {
        saved.is_none_or(|saved| saved.moderation.allowed_pubkeys().next().is_none())
    };
    has_only_own_events(dir, last_seq)
        && SavedModeration::read(dir).is_ok_and(has_no_allowlist)
        && SavedLedger::read(dir).is_ok_and(|it| !it.has_admissions_unknown_to(&Default::default()))
}
