//! Closes the invite codes that removed or banned people joined with, and so still know.
//!
//! An admin request closes them itself. This module covers every other way to be removed:
//! `policy.authors_denied`, an edited or restored `moderation.json`, an older release, and a cluster
//! node that made the decision before it learned of the join.

use std::collections::BTreeSet;

use zeolite_proto::PubKey;

use super::PolicyState;
use crate::data_dir::invitations::ledger::{Change, closures};
use crate::system::clock;

impl PolicyState {
    /// Checks everyone who has ever joined.
    pub(crate) fn close_codes_of_removed_members(&self) {
        let keys: Vec<_> = self.invitations.lock().ledger.people().collect();
        self.close_codes_if_removed(keys);
    }

    /// Checks the people whose joins and leaves were just saved, here or on another node.
    pub(super) fn close_codes_after(&self, changes: &[Change]) {
        let keys = Vec::from_iter(changes.iter().filter_map(|change| match change {
            Change::Join { key, .. } | Change::Leave { key, .. } => Some(*key),
            Change::Claim(_) | Change::Delete(_) | Change::Revoke(_) => None,
        }));
        if !keys.is_empty() {
            self.close_codes_if_removed(keys);
        }
    }

    /// Only logs an error, because a relay on a full disk must start. The next start tries again.
    fn close_codes_if_removed(&self, keys: Vec<PubKey>) {
        let guard = self.invitations.lock();
        let policy = self.current.load_full();
        let removed_ms = |key: &PubKey| policy.moderation.last_removal_ms(key);
        let was_removed = |key: &PubKey| policy.is_denied(key) || removed_ms(key).is_some();
        let removed: BTreeSet<_> = keys.into_iter().filter(was_removed).collect();
        let mut used = guard.ledger.open_codes_used_by(&removed, clock::now_ms());
        used.retain(|(key, id)| {
            let readmission = removed_ms(key).and_then(|ms| guard.ledger.readmission(key, ms));
            policy.is_denied(key) || readmission != Some(*id)
        });
        let changes = closures(&used);
        if changes.is_empty() {
            return;
        }
        let what = "the invite codes that removed or banned people had joined with";
        match self.commit_invitations(guard, &changes) {
            Ok(()) => tracing::info!(codes = changes.len(), "closed {what}"),
            Err(error) => {
                tracing::error!("cannot close {what}: {error}; check the disk, and reload")
            }
        }
    }
}
