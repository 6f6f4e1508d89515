//! The file of invite codes, joins and leaves (NIP-43): one [`Change`] a line, in any order.
//!
//! A change appends a line, so its cost does not depend on the number of members. It is on disk before
//! it is in force.

pub(crate) mod ledger;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io;
use std::mem;
use std::path::Path;

use anyhow::{Context, bail};
use parking_lot::{Mutex, MutexGuard};
use zeolite_policy::Guests;
use zeolite_proto::PubKey;

use self::ledger::{Change, Ledger};
use super::line_log::{Flush, HEADER, LineLog};

pub(crate) const FILE: &str = "members.jsonl";

pub(crate) struct Invitations {
    log: LineLog,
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
    /// Fills `guests`. A line that cannot be read fails it: it may be one that removed somebody.
    pub(super) fn open(dir: &Path, guests: Guests) -> anyhow::Result<Self> {
        let path = dir.join(FILE);
        let mut ledger = Ledger::default();
        let mut number = 0;
        let mut unreadable = None;
        let log = LineLog::open(&path, |line| {
            number += 1;
            match serde_json::from_str(line) {
                Ok(change) => {
                    for key in ledger.apply(&change) {
                        guests.set(key, ledger.guest(&key));
                    }
                }
                Err(_) if [HEADER, ""].contains(&line.trim()) => {}
                Err(_) => _ = unreadable.get_or_insert(number),
            }
        });
        let log = log.with_context(|| format!("read {}", path.display()))?;
        if let Some(number) = unreadable {
            // The line may hold a code, so it is not shown.
            bail!(
                "line {number} of {} cannot be read. If a later version wrote it, use that version; \
                 else restore the file from a backup, or remove the line",
                path.display()
            );
        }
        Ok(Self { log, ledger: Mutex::new(ledger), guests, changed: Mutex::default() })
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
        let Invitations { log, guests, changed, .. } = self.invitations;
        let new: Vec<_> = changes.iter().filter(|change| self.ledger.is_new(change)).collect();
        let lines = new.iter().map(serde_json::to_string).collect::<Result<Vec<_>, _>>()?;
        log.append(&lines, Flush::ToDisk)
            .map_err(|error| io::Error::new(error.kind(), format!("{FILE}: {error}")))?;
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
