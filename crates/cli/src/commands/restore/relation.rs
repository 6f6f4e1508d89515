//! How the backup relates to the current store, and what the operator needs to know about that.

use std::path::Path;

use anyhow::bail;
use zeolite_client::RelayAddress;
use zeolite_proto::Seq;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir;
use zeolite_relay::data_dir::restore::{Relation, StateFiles};
use zeolite_store::RepairSource;

use super::source::Backup;
use crate::commands::backup::label::relay_urls;

pub(super) fn of(
    backup: &Backup,
    current: Option<&RepairSource>,
    files: &StateFiles,
    db: &Path,
) -> Relation {
    let is_related = match current.and_then(RepairSource::id) {
        Some(id) => backup.store.id() == Some(id),
        // The data file is gone or unreadable, so only the other files can tell.
        None => {
            let had_store = current.is_some() || data_dir::sign_of_lost_events(db).is_some();
            had_store && !files.have_different_keys()
        }
    };
    if !is_related {
        return Relation::Other;
    }
    let last_seq = current.and_then(RepairSource::last_seq);
    let has_later_events = last_seq.is_some_and(|seq| backup.store.last_seq() > Some(seq));
    if has_later_events || files.is_backup_ahead() { Relation::Behind } else { Relation::Same }
}

/// Compares the backup's URLs with the configured ones, and with those of the backup that the current
/// store was restored from. If they are another relay's, returns a note, or fails if the current store
/// has events or members that would be mixed with the backup's without consent.
pub(super) fn check_same_relay(
    backup: &Backup,
    current: Option<&RepairSource>,
    files: &StateFiles,
    config: &Config,
    may_merge: bool,
) -> anyhow::Result<Option<String>> {
    let is_same_store = match current.and_then(RepairSource::id) {
        Some(id) => backup.store.id() == Some(id),
        None => files.have_same_key(),
    };
    let known = [&relay_urls(config)[..], files.urls_of_current_origin()];
    let own = known.into_iter().find(|own| are_other_relays(own, backup.urls()));
    let Some(own) = own.filter(|_| !is_same_store) else { return Ok(None) };
    let (theirs, own) = (backup.urls().join(", "), own.join(", "));
    let has_events = current.is_some_and(|current| current.last_seq() != Some(Seq::ZERO));
    if (has_events || files.has_current_members()) && !may_merge {
        bail!(
            "the backup is of {theirs}, but {} holds the store of {own}. Restoring it would give each \
             relay's members access to the other's events. Name this relay's backup, or add \
             --merge-other-relay if you do want one store with both",
            config.db.display()
        );
    }
    Ok(Some(format!("The backup is of {theirs}, and this relay is {own}.")))
}

/// Whether both lists are known, and have no address in common. The scheme makes no difference.
fn are_other_relays(own: &[String], theirs: &[String]) -> bool {
    let addresses = |urls: &[String]| {
        let mut parsed = Vec::from_iter(urls.iter().filter_map(|it| RelayAddress::parse(it).ok()));
        // Relays on different machines may share a loopback address.
        if !parsed.iter().all(RelayAddress::is_loopback) {
            parsed.retain(|address| !address.is_loopback());
        }
        Vec::from_iter(parsed.iter().map(|it| (it.authority().to_owned(), it.path())))
    };
    let (own, theirs) = (addresses(own), addresses(theirs));
    !own.is_empty() && !theirs.is_empty() && !own.iter().any(|address| theirs.contains(address))
}

pub(super) fn describe(
    relation: Relation,
    current: Option<&RepairSource>,
    files: &StateFiles,
    config: &Config,
) -> Vec<String> {
    let mut notes = Vec::new();
    if current.is_some() {
        notes.push(match relation {
            Relation::Same => "The backup is of this store, so the store's members and bans apply.",
            Relation::Behind => {
                "The backup has changes that this store never had, so the members and bans of both \
                 apply."
            }
            _ => "The backup is of another store, so the members and bans of both apply.",
        });
    } else if data_dir::sign_of_lost_events(&config.db).is_some() {
        notes.push("The store's data file was gone, so any events since the backup are lost.");
    }
    if relation != Relation::Same || current.and_then(RepairSource::id).is_none() {
        notes.push(
            "Redo any bans, removals of members, revocations of invitations and deletions that were \
             made after the backup. Until then, removed members and revoked links may work again.",
        );
    }
    if relation != Relation::Same && files.have_different_keys() {
        notes.push("The relay will sign with the backup's key.");
    }
    if !config.cluster.nodes.is_empty() {
        notes.push(
            "The other cluster nodes will remove again what was removed with `delete`. To keep \
             such events, `import` them on a running node.",
        );
    }
    notes.into_iter().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_differ_only_if_their_known_addresses_do() {
        for (own, theirs, expected) in [
            ("wss://a.example", "wss://b.example", true),
            ("wss://a.example/one", "wss://a.example/two", true),
            ("ws://localhost:1", "ws://localhost:2", true),
            ("wss://a.example ws://127.0.0.1:7447", "wss://b.example ws://127.0.0.1:7447", true),
            ("wss://a.example wss://b.example", "wss://b.example", false),
            ("wss://a.example", "ws://a.example", false),
            ("wss://a.example", "", false),
        ] {
            let urls = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
            assert_eq!(are_other_relays(&urls(own), &urls(theirs)), expected, "{own} {theirs}");
            assert_eq!(are_other_relays(&urls(theirs), &urls(own)), expected, "{own} {theirs}");
        }
    }
}
