//! Persists invite codes, joins and leaves (NIP-43), as one [`Change`] per line in any order.
//!
//! The file is append-only, so the cost of a change is independent of the number of members. A
//! change is fsynced before it takes effect.

mod files;
pub(crate) mod ledger;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::mem;
use std::path::Path;

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use zeolite_policy::Guests;
use zeolite_proto::PubKey;

use self::files::LedgerFiles;
use self::ledger::{Change, InviteId, InviteState, Ledger};
use super::line_log::LineLog;

pub(crate) const FILE: &str = "members.jsonl";

pub(crate) struct Invitations {
    log: LineLog,
    files: Mutex<LedgerFiles>,
    ledger: Mutex<Ledger>,
    /// The policy's view of the invited members. Reading it never waits for the disk.
    guests: Guests,
    /// Keys that became or ceased to be invited members since the last [`Self::take_changed`].
    changed: Mutex<HashSet<PubKey>>,
}

/// Exclusive access to the invitation ledger.
pub(crate) struct LedgerGuard<'a> {
    pub(crate) ledger: MutexGuard<'a, Ledger>,
    invitations: &'a Invitations,
}

impl Invitations {
    /// Loads the ledger and populates `guests`, without writing to disk.
    pub(super) fn open(dir: &Path, guests: Guests) -> anyhow::Result<Self> {
        let (files, log, ledger) = LedgerFiles::open(dir)?;
        for key in ledger.people() {
            guests.set(key, ledger.guest(&key));
        }
        Ok(Self {
            log,
            files: Mutex::new(files),
            ledger: Mutex::new(ledger),
            guests,
            changed: Mutex::default(),
        })
    }

    /// Repairs the file and its backup. Fails if the file would restore a former member's access.
    pub(super) fn repair(&self) -> anyhow::Result<()> {
        let mut files = self.files.lock();
        files.check()?;
        files.repair(&self.log).with_context(|| format!("{FILE} cannot be repaired"))
    }

    pub(crate) fn log(&self) -> &LineLog {
        &self.log
    }

    /// Locks the ledger, blocking while another change is being written.
    pub(crate) fn lock(&self) -> LedgerGuard<'_> {
        LedgerGuard { ledger: self.ledger.lock(), invitations: self }
    }

    pub(crate) fn take_changed(&self) -> HashSet<PubKey> {
        mem::take(&mut self.changed.lock())
    }
}

impl LedgerGuard<'_> {
    /// Persists and applies the changes that are new. Nothing changes if the write fails. Returns
    /// whether an invited member was removed.
    pub(super) fn commit(mut self, changes: &[Change]) -> io::Result<bool> {
        let Invitations { log, files, guests, changed, .. } = self.invitations;
        let new: Vec<_> = changes.iter().filter(|change| self.ledger.is_new(change)).collect();
        let lines = new.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
        let appended = files.lock().append(log, &lines);
        appended.map_err(|error| io::Error::new(error.kind(), format!("{FILE}: {error}")))?;
        let mut keys = HashSet::new();
        for change in new {
            keys.extend(self.ledger.apply(change));
        }
        let mut has_removed = false;
        for key in keys {
            let guest = self.ledger.guest(&key);
            let was_guest = guests.get(&key).is_some();
            has_removed |= was_guest && guest.is_none();
            let has_changed = was_guest != guest.is_some();
            guests.set(key, guest);
            if has_changed {
                changed.lock().insert(key);
            }
        }
        Ok(has_removed)
    }
}

/// The invitations, joins and leaves that are saved in a data directory.
#[derive(Default)]
pub(super) struct SavedLedger {
    ledger: Ledger,
    changes: Vec<Change>,
}

impl SavedLedger {
    pub(super) fn read(dir: &Path) -> anyhow::Result<Self> {
        let (ledger, changes) = files::read_changes(dir)?;
        Ok(Self { ledger, changes })
    }

    pub(super) fn has_changes_unknown_to(&self, other: &Self) -> bool {
        self.changes.iter().any(|change| other.ledger.is_new(change))
    }

    /// Whether it has an invitation or a join that `other` lacks.
    pub(super) fn has_admissions_unknown_to(&self, other: &Self) -> bool {
        let is_admission = |it: &&Change| matches!(it, Change::Claim(_) | Change::Join { .. });
        self.changes.iter().filter(is_admission).any(|change| other.ledger.is_new(change))
    }

    /// Closes the open codes that `other` lacks, in the files in `dir`. Returns each code and its
    /// creation time, oldest first.
    pub(super) fn close_claims_unknown_to(
        &self,
        other: &Self,
        dir: &Path,
        now_ms: u64,
    ) -> anyhow::Result<Vec<(String, u64)>> {
        let mut closed = Vec::new();
        for (terms, claim) in self.ledger.claims() {
            let is_open = claim.state(now_ms, |_| true) == InviteState::Open;
            if is_open && other.ledger.claim(&terms.code).is_none() {
                closed.push((terms.code.clone(), terms.at_ms));
            }
        }
        closed.sort_by_key(|(_, at_ms)| *at_ms);
        let deletions = closed.iter().map(|(code, _)| Change::Delete(InviteId::of(code)));
        Invitations::open(dir, Guests::default())?.lock().commit(&Vec::from_iter(deletions))?;
        Ok(closed)
    }

    /// Adds these changes to the files in `dir`.
    pub(super) fn add_to(&self, dir: &Path) -> anyhow::Result<()> {
        Invitations::open(dir, Guests::default())?.lock().commit(&self.changes)?;
        Ok(())
    }
}
