//! The file of invite codes, joins and leaves (NIP-43): one [`Change`] a line, in any order.
//!
//! A change appends a line, so its cost does not depend on the number of members. It is on disk before
//! it is in force.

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
use self::ledger::{Change, Ledger};
use super::line_log::LineLog;

pub(crate) const FILE: &str = "members.jsonl";

pub(crate) struct Invitations {
    log: LineLog,
    files: Mutex<LedgerFiles>,
    ledger: Mutex<Ledger>,
    /// What the policy sees of the ledger. Its readers never wait for the disk.
    guests: Guests,
    /// The keys that have become guests or ceased to be, since [`Self::take_changed`].
    changed: Mutex<HashSet<PubKey>>,
}

/// The ledger, which nobody else changes meanwhile.
pub(crate) struct LedgerTurn<'a> {
    pub(crate) ledger: MutexGuard<'a, Ledger>,
    invitations: &'a Invitations,
}

impl Invitations {
    /// Fills `guests`, and writes nothing.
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

    /// Fails if the file gives a former member access again. Else it repairs the file and its spare copy.
    pub(super) fn settle(&self) -> anyhow::Result<()> {
        let mut files = self.files.lock();
        files.check()?;
        files.settle(&self.log).with_context(|| format!("{FILE} cannot be repaired"))
    }

    pub(crate) fn log(&self) -> &LineLog {
        &self.log
    }

    /// Blocks while another change is written.
    pub(crate) fn turn(&self) -> LedgerTurn<'_> {
        LedgerTurn { ledger: self.ledger.lock(), invitations: self }
    }

    pub(crate) fn take_changed(&self) -> HashSet<PubKey> {
        mem::take(&mut self.changed.lock())
    }
}

impl LedgerTurn<'_> {
    /// Writes the changes that are new, and puts them in force. If the file cannot be written, nothing
    /// changes. Returns whether a guest was removed.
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
