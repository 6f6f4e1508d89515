//! Keeps application data (NIP-78) private in a store that has already kept it private.
//!
//! It is public by default, but its authors may have relied on the store. So unless the operator sets
//! `auth.private_kinds`, the kinds in force are the default ones plus those that the store records.

use std::collections::BTreeSet;
use std::path::Path;

use zeolite_proto::Kind;
use zeolite_session::LoginTerms;
use zeolite_store::Store;

use super::{Restrictions, kind_numbers, update};
use crate::config::Config;

/// Whether the operator has left `auth.private_kinds` to the store.
pub(crate) fn inherits_app_data(config: &Config) -> bool {
    !config.auth.has_explicit_private_kinds && has_default_kinds(config)
}

/// Whether the private kinds are the default ones, apart from application data.
pub(super) fn has_default_kinds(config: &Config) -> bool {
    let others = config.auth.private_kinds.iter().filter(|kind| !kind.is_app_data());
    others.eq(&LoginTerms::default().private_kinds)
}

/// The configuration that is in force for its store. Pass the `store` if this process has it open.
pub fn with_kept_app_data(config: &Config, store: Option<&Store>) -> Config {
    let mut config = config.clone();
    if inherits_app_data(&config) {
        let kept = store.map_or_else(|| kept_in_dir(&config.db), kept_app_data);
        config.auth.private_kinds.extend(kept);
    }
    config
}

/// The kinds of application data that an open store keeps private.
pub(crate) fn kept_app_data(store: &Store) -> BTreeSet<Kind> {
    let saved = Restrictions::from_copies(store.access_note().ok().flatten(), store.dir());
    kept(saved, &store.options().private_kinds)
}

fn kept_in_dir(dir: &Path) -> BTreeSet<Kind> {
    let saved = Restrictions::read_unopened(dir);
    kept(saved, &zeolite_store::private_kinds_of(dir).ok().flatten().unwrap_or_default())
}

/// The kinds that are private under this configuration, for a command that does not open the store.
pub fn private_kinds_in_force(config: &Config) -> BTreeSet<Kind> {
    let saved = Restrictions::from_copies(None, &config.db).filter(|_| inherits_app_data(config));
    &config.auth.private_kinds | &kept(saved, &[])
}

fn kept(saved: Option<Restrictions>, last_opened_with: &[Kind]) -> BTreeSet<Kind> {
    let saved = Restrictions::with_former_kinds(saved, last_opened_with);
    saved.recorded_kinds().filter(|kind| kind.is_app_data()).collect()
}

/// Records that the store is about to receive application data that is private at its source.
pub(crate) fn keep_app_data_private(store: &Store, kinds: &BTreeSet<Kind>) {
    update(store, |saved| saved.private_kinds.extend(kind_numbers(kinds)));
}

/// Says how to opt out, if application data is private only because the store keeps it so.
pub(crate) fn kept_app_data_warning(config: &Config) -> Option<String> {
    let default = LoginTerms::default().private_kinds;
    let kept = &config.auth.private_kinds - &default;
    (inherits_app_data(config) && !kept.is_empty()).then(|| {
        format!(
            "application data ({}) stays private, as it was in this store or its source, and many \
             apps cannot load it. To serve it to everyone, set auth.private_kinds = {:?}. To keep it \
             private, set auth.private_kinds = {:?}",
            Kind::describe_all(&kept),
            Vec::from_iter(kind_numbers(&default)),
            Vec::from_iter(kind_numbers(&config.auth.private_kinds)),
        )
    })
}
