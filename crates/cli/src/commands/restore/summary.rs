//! What a restore did, in words.

use zeolite_policy::Moderation;
use zeolite_store::{MergeReport, RepairReport};

use super::source::date;
use crate::commands::backup::label::printable;
use crate::commands::terminal;

/// Which store the restored one was built from.
pub(super) enum Base {
    /// The current store, with the backup merged into it.
    Store { kept: RepairReport, from_backup: MergeReport },
    /// The backup, with the current store merged into it if there was one.
    Backup { from_store: Option<MergeReport> },
}

pub(super) struct Summary {
    pub(super) backup_events: u64,
    pub(super) base: Base,
    /// The base's events that were removed because of a ban.
    pub(super) banned: u64,
    pub(super) restored_events: u64,
    /// Sentences about the backup, and the members, bans and key.
    pub(super) notes: Vec<String>,
    /// Things that the operator has to act on. They make the exit code 3.
    pub(super) warnings: Vec<String>,
}

impl Summary {
    pub(super) fn print(&self) {
        count(self.backup_events, "events in the backup");
        let merged = match &self.base {
            Base::Store { kept, from_backup } => {
                count(kept.events.kept, "events kept from the store");
                count(from_backup.added, "events brought back");
                Some(from_backup)
            }
            Base::Backup { from_store } => {
                from_store.inspect(|it| count(it.added, "events added from the store"));
                from_store.as_ref()
            }
        };
        let merged = merged.copied().unwrap_or_default();
        let banned = self.banned + merged.unwanted;
        // Merging the store into the backup also removes events that it has deleted or replaced.
        let outdated = match &self.base {
            Base::Store { .. } => merged.outdated,
            Base::Backup { .. } => (self.backup_events + merged.added + merged.outdated)
                .saturating_sub(self.restored_events + self.banned),
        };
        count(outdated, "events left out as deleted, replaced or expired");
        count(banned, "events left out as banned");
        count(self.restored_events, "events in the restored store");
        if matches!(self.base, Base::Store { .. }) && merged.added > 0 {
            terminal::say(
                "The events brought back had been removed by `delete`, a lifted ban, retention or \
                 corruption.",
            );
        }
        if matches!(self.base, Base::Backup { .. }) && merged.unwanted > 0 {
            terminal::say(format_args!(
                "Only the old store has {} of the banned events. If a ban was a mistake, lift it, \
                 and then restore the old store's directory too.",
                merged.unwanted
            ));
        } else if banned > 0 {
            terminal::say("If a ban was a mistake, lift it, and then restore the backup again.");
        }
        self.notes.iter().for_each(terminal::say);
        self.warnings.iter().for_each(terminal::warn);
    }
}

fn count(number: u64, what: &str) {
    terminal::say(format_args!("{number:>12} {what}"));
}

/// Describes the restored members and bans, and how they differ from the backup's.
pub(super) fn describe_members(restored: &Moderation, backup: Option<&Moderation>) -> Vec<String> {
    let allowed = restored.allowed_pubkeys().count();
    let bans = restored.banned_pubkeys.len()
        + restored.banned_events.len()
        + restored.banned_event_addresses.len();
    let invited = restored.guests().count();
    let mut lines =
        vec![format!("Allowlisted keys: {allowed}. Invited members: {invited}. Bans: {bans}.")];
    let Some(backup) = backup else { return lines };
    let removed = backup.allowed_pubkeys().filter(|key| !restored.is_allowed(key)).count();
    let keys = backup.banned_pubkeys.keys().filter(|it| !restored.banned_pubkeys.contains_key(it));
    let ids = backup.banned_events.keys().filter(|it| !restored.banned_events.contains_key(it));
    let addresses = backup.banned_event_addresses.keys();
    let addresses = addresses.filter(|it| !restored.banned_event_addresses.contains_key(it));
    let lifted = keys.count() + ids.count() + addresses.count();
    if removed + lifted > 0 {
        lines.push(format!(
            "Keys removed from the allowlist since the backup: {removed}. Bans lifted since: \
             {lifted}. Those changes stand."
        ));
    }
    lines
}

/// Lists the invitations that the restore has closed, given as codes and creation times.
pub(super) fn describe_closed_invitations(closed: &[(String, u64)]) -> Option<String> {
    let line = |(code, at_ms): &(String, u64)| {
        format!("\n  {}, created on {}", printable(code), date(*at_ms))
    };
    (!closed.is_empty()).then(|| {
        format!(
            "These open invitations are now closed, because they may have been used or revoked since \
             the backup. Create new ones with `invite`:{}",
            String::from_iter(closed.iter().map(line))
        )
    })
}
