//! How the backup relates to the current store, and what the operator needs to know about that.
//!
//! A merge gives each side's members access to the other's events, so it needs proof that both are the
//! same relay. "Cannot tell" is no proof:
//!
//! | the backup is of | URLs overlap | URLs unknown | URLs differ |
//! |---|---|---|---|
//! | the store's own history | merge | merge | merge |
//! | anything else, and the store is unused | merge | merge | ask |
//! | anything else, and the store is in use | merge | ask | ask |

use anyhow::bail;
use zeolite_client::RelayAddress;
use zeolite_relay::cli::data_dir;
use zeolite_relay::cli::restore::{Relation, StateFiles, has_only_own_events};
use zeolite_relay::config::Config;
use zeolite_store::RepairSource;

use super::source::Backup;
use crate::commands::backup::label::{printable, relay_urls};

/// What two lists of URLs say about their relays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Urls {
    Overlap,
    Unknown,
    Differ,
}

/// Fails if the backup may be another relay's, unless the operator has said that it `may_merge`.
pub(super) fn decide(
    backup: &Backup,
    current: Option<&RepairSource>,
    files: &StateFiles,
    config: &Config,
    may_merge: bool,
) -> anyhow::Result<Relation> {
    let is_same_store = match current.and_then(RepairSource::id) {
        Some(id) => backup.store.id() == Some(id),
        // The data file is gone or unreadable, so only the other files can tell.
        None => files.have_same_identity(),
    };
    let last_seq = current.and_then(RepairSource::last_seq);
    let has_later_events = last_seq.is_some_and(|seq| backup.store.last_seq() > Some(seq));
    let relation = if !is_same_store {
        Relation::Other
    } else if has_later_events || files.is_backup_ahead() {
        Relation::Behind
    } else {
        Relation::Same
    };
    if may_merge || (is_same_store && files.is_backup_of_own_history()) {
        return Ok(relation);
    }

    let own_urls = relay_urls(config);
    let is_unchanged = last_seq.is_some_and(|seq| files.is_current_unchanged(seq));
    let has_no_events_of_its_own = current.is_none()
        || has_only_own_events(&config.db, last_seq)
        || (is_same_store && is_unchanged && files.does_backup_continue_origin());
    let is_unused = has_no_events_of_its_own && !files.has_members_of_its_own(relation);
    // The configuration says nothing about events that came from an unrelated store's backup.
    let origin = files.urls_of_current_origin().filter(|_| !is_same_store && !is_unused);
    let is_origin_doubtful = origin.is_some_and(|urls| match compare(urls, backup.urls()) {
        Urls::Overlap => false,
        Urls::Unknown => is_unchanged,
        Urls::Differ => true,
    });
    let (theirs, own, db) = (name(backup.urls()), name(&own_urls), config.db.display());
    let doubt = match compare(&own_urls, backup.urls()) {
        Urls::Differ => format!("the backup is of {theirs}, but this relay is {own}"),
        _ if is_origin_doubtful => format!(
            "the backup is of {theirs}, but {db} was restored from a backup of {}",
            name(origin.unwrap_or_default())
        ),
        Urls::Overlap => return Ok(relation),
        Urls::Unknown if is_unused => return Ok(relation),
        Urls::Unknown if is_same_store => format!(
            "the backup and {db} come from the same store, but have gone their own ways since, and no \
             common URL shows that they are the same relay"
        ),
        Urls::Unknown => format!(
            "the backup is not known to be of the store in {db}, and no common URL shows that they are \
             the same relay"
        ),
    };
    if is_unused {
        bail!(
            "{doubt}. Name this relay's backup, or add --merge-other-relay if its URL has changed"
        );
    }
    bail!(
        "{doubt}. A merge would give each side's members access to the other's events. To restore this \
         backup alone, move {db} aside first. If you do want one store with both, add \
         --merge-other-relay"
    )
}

fn name(urls: &[String]) -> String {
    if urls.is_empty() { "a relay without URLs".to_owned() } else { printable(&urls.join(", ")) }
}

/// The scheme makes no difference. Relays on different machines may share a loopback address, so one
/// can only tell relays apart.
fn compare(own: &[String], theirs: &[String]) -> Urls {
    let parse = |urls: &[String]| {
        let mut parsed = Vec::from_iter(urls.iter().filter_map(|it| RelayAddress::parse(it).ok()));
        if !parsed.iter().all(RelayAddress::is_loopback) {
            parsed.retain(|address| !address.is_loopback());
        }
        parsed
    };
    let (own, theirs) = (parse(own), parse(theirs));
    let is_shared = |one: &&RelayAddress| {
        theirs
            .iter()
            .any(|other| one.authority() == other.authority() && one.path() == other.path())
    };
    match own.iter().find(is_shared) {
        Some(shared) if !shared.is_loopback() => Urls::Overlap,
        None if !own.is_empty() && !theirs.is_empty() => Urls::Differ,
        _ => Urls::Unknown,
    }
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
            Relation::Other => {
                "The backup is of another store, so the members and bans of both apply."
            }
        });
    } else if data_dir::sign_of_lost_events(&config.db).is_some() {
        notes.push("The store's data file was gone, so any events since the backup are lost.");
    }
    if relation != Relation::Same || current.and_then(RepairSource::id).is_none() {
        notes.push(
            "Redo any bans, removals of members, revocations of invitations and deletions that were \
             made after the backup. Until then, removed members may have access again.",
        );
    }
    if relation != Relation::Same && files.have_different_keys() {
        notes.push("The relay will sign with the backup's key.");
    }
    if config.cluster.is_on() {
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
    fn urls_overlap_only_in_a_known_address_that_is_not_loopback() {
        use Urls::{Differ, Overlap, Unknown};
        for (own, theirs, expected) in [
            ("wss://a.example", "wss://b.example", Differ),
            ("wss://a.example/one", "wss://a.example/two", Differ),
            ("ws://localhost:1", "ws://localhost:2", Differ),
            ("wss://a.example ws://127.0.0.1:7447", "wss://b.example ws://127.0.0.1:7447", Differ),
            ("wss://a.example wss://b.example", "wss://b.example", Overlap),
            ("wss://a.example", "ws://a.example", Overlap),
            ("ws://localhost:7447", "ws://localhost:7447", Unknown),
            ("wss://a.example", "", Unknown),
            ("", "", Unknown),
        ] {
            let urls = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
            assert_eq!(compare(&urls(own), &urls(theirs)), expected, "{own} {theirs}");
            assert_eq!(compare(&urls(theirs), &urls(own)), expected, "{own} {theirs}");
        }
    }
}
