//! Persists a store's access restrictions, so that losing the configuration doesn't make it public.
//!
//! They are saved in two places, and the stricter copy wins. The access note in `data.mdb` travels
//! with the events. `access.json` survives corruption of that file, and can be written without
//! holding the store's lock.
//!
//! Commands and mirrors only add restrictions. A relay that has started replaces them with its own.
//!
//! `data.mdb` also records the private kinds that it was last opened with, even in older releases.
//! We assume that a relay served it with those, and save them if it is opened with different ones.

pub(crate) mod app_data;
mod served_kinds;
mod served_rules;

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Context;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_mirror::Settings;
use zeolite_policy::Moderation;
use zeolite_proto::{Filter, Kind, Seq, Viewer};
use zeolite_session::LoginTerms;
use zeolite_store::{RepairSource, Store, count};

pub use self::served_rules::check_served_rules;
use super::{read_json, relay_key, write_json};
use crate::config::Config;
use crate::system::clock;

pub(super) const FILE: &str = "access.json";

const KEEP_PRIVATE_ADVICE: &str = "restore its configuration, or set auth.members_only = true and \
                            policy.authors_only = true, as `init private` does";

const MAKE_PUBLIC_ADVICE: &str = "start or reload it once with auth.make_public = true";

/// The access restrictions that a configuration adds to the defaults.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Restrictions {
    members_only: bool,
    authors_only: bool,
    private_kinds: BTreeSet<u16>,
    /// How deep the web of trust of a members-only store may reach. 0 means no web of trust.
    #[serde(default, skip_serializing_if = "is_zero")]
    follow_steps: u32,
    /// The full `auth.private_kinds` of the last relay on this store. Empty if none has run.
    #[serde(flatten, with = "served_kinds")]
    served_kinds: Option<BTreeSet<u16>>,
    /// The last relay on this store ran with `policy.authors_only`. `authors_only` does not prove
    /// that: commands also set it, and it stays set while a relay runs without it and warns.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    served_authors_only: bool,
    /// Whether the last relay on this store had a size limit. Release 0.3.0 did not record that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    served_size_limit: Option<bool>,
    /// Only `served_kinds` is known, because an older release saved no restrictions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_only_kinds: bool,
}

impl Restrictions {
    const MEMBERS_ONLY: Self = Self {
        members_only: true,
        authors_only: true,
        private_kinds: BTreeSet::new(),
        follow_steps: 0,
        served_kinds: None,
        served_authors_only: false,
        served_size_limit: None,
        has_only_kinds: false,
    };

    fn of(config: &Config) -> Self {
        let added_kinds = config.auth.private_kinds.iter().filter(|kind| !kind.may_be_private());
        let follows_can_read = config.auth.members_only && !config.policy.follows_of.is_empty();
        Self {
            members_only: config.auth.members_only,
            authors_only: config.policy.authors_only,
            private_kinds: kind_numbers(added_kinds),
            follow_steps: if follows_can_read { config.policy.follow_steps } else { 0 },
            ..Self::default()
        }
    }

    fn was_served(&self) -> bool {
        self.served_kinds.as_ref().is_some_and(|served| !served.is_empty())
    }

    fn recorded_kinds(&self) -> impl Iterator<Item = Kind> {
        self.private_kinds.iter().chain(self.served_kinds.iter().flatten()).copied().map(Kind)
    }

    fn is_empty(&self) -> bool {
        !self.members_only && !self.authors_only && self.private_kinds.is_empty()
    }

    /// A new store records even "no restrictions", to avoid a warning if it gains members later. An
    /// existing store may have undetected corruption, so we don't risk a write just for that.
    fn is_worth_saving(&self, store: &Store) -> bool {
        !self.is_empty() || store.last_seq() == Seq::ZERO
    }

    fn union(self, other: Self) -> Self {
        let follow_steps = match (self.members_only, other.members_only) {
            (true, true) => self.follow_steps.min(other.follow_steps),
            (true, false) => self.follow_steps,
            (false, _) => other.follow_steps,
        };
        Self {
            members_only: self.members_only || other.members_only,
            authors_only: self.authors_only || other.authors_only,
            private_kinds: &self.private_kinds | &other.private_kinds,
            follow_steps,
            served_kinds: self
                .served_kinds
                .into_iter()
                .chain(other.served_kinds)
                .reduce(|a, b| &a | &b),
            served_authors_only: self.served_authors_only || other.served_authors_only,
            served_size_limit: self.served_size_limit.max(other.served_size_limit),
            has_only_kinds: self.has_only_kinds && other.has_only_kinds,
        }
    }

    /// Merges both saved copies, or returns `None` if neither exists. Unreadable means
    /// members-only.
    fn read(store: &Store) -> anyhow::Result<Option<Self>> {
        let note = store.access_note().context("read who may use the store")?;
        Ok(Self::from_copies(note, store.dir()))
    }

    /// Like [`Self::read`]. A store that cannot be read here is reported when it is opened.
    fn read_unopened(dir: &Path) -> Option<Self> {
        Self::from_copies(zeolite_store::access_note_of(dir).ok().flatten(), dir)
    }

    fn from_copies(note: Option<Vec<u8>>, dir: &Path) -> Option<Self> {
        let note = note.map(|note| serde_json::from_slice(&note).map_err(io::Error::from));
        let file = read_json(dir, FILE).transpose();
        if note.is_none() && file.is_none() {
            return None;
        }
        let readable = note.into_iter().chain(file).filter_map(Result::ok);
        Some(readable.reduce(Self::union).unwrap_or(Self::MEMBERS_ONLY))
    }

    /// Records that a store was last opened with the private kinds `former`.
    fn with_former_kinds(saved: Option<Self>, former: &[Kind]) -> Self {
        let mut saved = saved.unwrap_or(Self { has_only_kinds: true, ..Self::default() });
        if saved.served_kinds.get_or_insert_with(|| kind_numbers(former)).is_empty() {
            // A store that was never served may be a copy of a relay's private application data.
            let app_data = former.iter().filter(|kind| kind.is_app_data());
            saved.private_kinds.extend(kind_numbers(app_data));
        }
        saved
    }

    /// Saves both copies. Only logs errors: a store on a full disk must open to allow deletions.
    fn write(&self, store: &Store) {
        let written = [self.write_to_store(store), self.write_file(store.dir())];
        for error in written.into_iter().filter_map(Result::err) {
            tracing::error!(
                "the store may not remember who can use it: {error:#}; check the disk, and reload"
            );
        }
    }

    fn write_to_store(&self, store: &Store) -> anyhow::Result<()> {
        // Omit kinds that the store already records, to avoid writing to a possibly corrupt store.
        let implied = kind_numbers(&store.options().private_kinds);
        let served_kinds = self.served_kinds.clone().filter(|served| !served.is_subset(&implied));
        let note =
            serde_json::to_vec(&Self { served_kinds, served_size_limit: None, ..self.clone() })?;
        if store.access_note()?.as_ref() != Some(&note) {
            store.set_access_note(&note)?;
        }
        Ok(())
    }

    fn write_file(&self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(FILE);
        if self.is_empty() && self.served_kinds.is_none() {
            return match fs::remove_file(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.with_context(|| format!("cannot remove {}", path.display())),
            };
        }
        if read_json::<Self>(dir, FILE).is_ok_and(|saved| saved.as_ref() == Some(self)) {
            return Ok(());
        }
        write_json(dir, FILE, self).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Merges these restrictions into `access.json`. An unreadable file may be stricter, so is
    /// kept.
    fn add_to_file(self, dir: &Path) -> anyhow::Result<()> {
        match read_json(dir, FILE) {
            Ok(saved) => self.union(saved.unwrap_or_default()).write_file(dir),
            Err(_) => Ok(()),
        }
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn kind_numbers<'a>(kinds: impl IntoIterator<Item = &'a Kind>) -> BTreeSet<u16> {
    kinds.into_iter().map(|kind| kind.0).collect()
}

/// The error for a configuration that would expose events that the store has kept private.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ExposureError(String);

/// Whether a relay did not start because it would publish private events. Another start with the same
/// configuration would fail too.
pub fn is_exposure(error: &anyhow::Error) -> bool {
    error.is::<ExposureError>()
}

/// Fails if serving the store with this configuration would expose private events, or let
/// non-members write.
pub(crate) fn check(config: &Config, store: &Store) -> anyhow::Result<()> {
    check_readers(config, store)?;
    let is_confirmed = config.policy.authors_only || config.auth.make_public;
    if !is_confirmed && Restrictions::read(store)?.is_some_and(|saved| saved.served_authors_only) {
        let db = store.dir().display();
        anyhow::bail!(ExposureError(format!(
            "only members may write to the store {db}, and this configuration would let everybody \
             write. Start the relay with its own configuration (--config), or set \
             policy.authors_only = true. To open it to everybody, {MAKE_PUBLIC_ADVICE}"
        )));
    }
    Ok(())
}

/// Fails if serving the store with this configuration would expose private events.
pub(super) fn check_readers(config: &Config, store: &Store) -> anyhow::Result<()> {
    if config.auth.make_public {
        return Ok(());
    }
    let saved = Restrictions::read(store)?.unwrap_or_default();
    let db = store.dir().display();
    if saved.members_only && !config.auth.members_only {
        anyhow::bail!(ExposureError(format!(
            "the store {db} is for members only, and this configuration would let everybody read it. \
             To keep the relay private, {KEEP_PRIVATE_ADVICE}. To publish all that its members wrote, \
             {MAKE_PUBLIC_ADVICE}"
        )));
    }
    // During a reload, the store's options hold the running relay's private kinds.
    let mut private = kind_numbers(&store.options().private_kinds);
    private.extend(saved.recorded_kinds().map(|kind| kind.0));
    let mut exposed = exposed_kinds(config, &private, store)?;
    if !adds_private_kinds(config, &saved) {
        exposed.retain(|kind| !Kind(*kind).is_author_only());
    }
    if !exposed.is_empty() {
        let all = Vec::from_iter(&kind_numbers(&config.auth.private_kinds) | &private);
        let to_publish = if exposed.iter().all(|kind| Kind(*kind).is_author_only()) {
            "remove them from that list once the relay has run with it"
        } else {
            MAKE_PUBLIC_ADVICE
        };
        let exposed = Vec::from_iter(exposed);
        anyhow::bail!(ExposureError(format!(
            "the store {db} keeps the kinds {exposed:?} private, and this configuration would show \
             them to every reader. Restore the relay's configuration, or set auth.private_kinds = \
             {all:?}: the setting replaces the default list. To publish them, {to_publish}"
        )));
    }
    Ok(())
}

/// Whether `config` lists a private kind, other than application data, that is new to the store. If
/// it does, any kind that it lacks was probably forgotten. If not, the operator has opted out of private
/// application data or drafts, which needs no confirmation because some apps use those kinds publicly.
fn adds_private_kinds(config: &Config, saved: &Restrictions) -> bool {
    let was_served = |kind| saved.served_kinds.as_ref().is_some_and(|served| served.contains(kind));
    !Restrictions::of(config).private_kinds.iter().all(was_served)
}

/// Returns the formerly private kinds that `config` would expose, which requires `make_public`.
fn exposed_kinds(
    config: &Config,
    private: &BTreeSet<u16>,
    store: &Store,
) -> anyhow::Result<BTreeSet<u16>> {
    let configured = &config.auth.private_kinds;
    // An empty list is deliberate: it is the established way to make every kind public.
    if configured.is_empty() {
        return Ok(BTreeSet::new());
    }
    let dropped = private - &kind_numbers(configured);
    // The default list suggests a lost configuration file, so protect even kinds with no events.
    if app_data::has_default_kinds(config) {
        return Ok(dropped);
    }
    let mut exposed = BTreeSet::new();
    let viewer = Viewer::of_everything().into();
    for kind in dropped {
        let filters = [Filter::new().kinds([kind])];
        let stored = count(store, &filters, &viewer, clock::now(), &mut |so_far| so_far == 0);
        if stored.context("look for private events")? != Some(0) {
            exposed.insert(kind);
        }
    }
    Ok(exposed)
}

/// Saves the restrictions of a relay that has started. Returns a warning if they may be a mistake.
pub(crate) fn save_at_startup(
    config: &Config,
    store: &Store,
    moderation: &Moderation,
) -> Option<String> {
    save(config, store, moderation).unwrap_or_else(|error| Some(format!("{error:#}")))
}

/// Saves the restrictions. If the config looks wrong, keeps the member restrictions and says why.
fn save(config: &Config, store: &Store, moderation: &Moderation) -> anyhow::Result<Option<String>> {
    let served_kinds = Some(kind_numbers(&config.auth.private_kinds));
    let served_authors_only = config.policy.authors_only;
    let has_size_limit = config.store.events_bytes_max.is_some();
    let served_size_limit = Some(has_size_limit);
    let mut current = Restrictions {
        served_kinds,
        served_authors_only,
        served_size_limit,
        ..Restrictions::of(config)
    };
    let saved = Restrictions::read(store)?;
    let is_worth_saving = current.is_worth_saving(store) || has_size_limit;
    if saved.is_none() && !is_worth_saving && !has_members(&config.db, moderation) {
        return Ok(None);
    }
    let warning = lost_config_warning(config, saved.as_ref(), moderation)
        .or_else(|| web_of_trust_warning(config, saved.as_ref()?));
    if warning.is_some() {
        current.has_only_kinds =
            current.is_empty() && saved.as_ref().is_none_or(|saved| saved.has_only_kinds);
        let saved = saved.unwrap_or_default();
        current.members_only |= saved.members_only;
        current.authors_only |= saved.authors_only;
        current.follow_steps = saved.follow_steps;
    }
    current.write(store);
    Ok(warning)
}

pub(crate) fn public_messages_warning(config: &Config) -> Option<String> {
    let (configured, default) = (&config.auth.private_kinds, LoginTerms::default().private_kinds);
    let public =
        kind_numbers(default.difference(configured).filter(|kind| kind.is_private_message()));
    (!public.is_empty()).then(|| {
        format!(
            "auth.private_kinds lacks {:?}, so every reader can download other people's encrypted \
             messages and see who receives them. The setting replaces the default list; to keep \
             messages private, set it to {:?}",
            Vec::from_iter(public),
            Vec::from_iter(kind_numbers(default.union(configured))),
        )
    })
}

fn lost_config_warning(
    config: &Config,
    saved: Option<&Restrictions>,
    moderation: &Moderation,
) -> Option<String> {
    if config.auth.make_public || config.auth.members_only {
        return None;
    }
    match saved.filter(|saved| !saved.has_only_kinds) {
        Some(saved) if saved.authors_only && !config.policy.authors_only => Some(format!(
            "only members could write to this store, and this configuration lets everybody write. \
             Restore the relay's configuration, or set policy.authors_only = true. If it is meant to be \
             open, {MAKE_PUBLIC_ADVICE}"
        )),
        None if has_members(&config.db, moderation) => Some(format!(
            "this store has members but no record of whether it was for members only, and \
             everybody can read it. If the relay was private, {KEEP_PRIVATE_ADVICE}. If it is meant to \
             be public, {MAKE_PUBLIC_ADVICE}"
        )),
        _ => None,
    }
}

/// Warns if a members-only store gains a web of trust, or a deeper one, because members also read.
fn web_of_trust_warning(config: &Config, saved: &Restrictions) -> Option<String> {
    let steps = Restrictions::of(config).follow_steps;
    if config.auth.make_public || !saved.members_only || steps <= saved.follow_steps {
        return None;
    }
    let readers = if steps == 1 { "follow" } else { "follow, and everyone whom those follow," };
    let undo = match saved.follow_steps {
        0 => "remove policy.follows_of",
        _ => "set policy.follow_steps = 1",
    };
    Some(format!(
        "this store is for members only, and the web of trust lets everyone whom the keys in \
         policy.follows_of {readers} read all that its members wrote. To keep them out, {undo}. If \
         they are meant to read it, reload once with auth.make_public = true, and keep \
         auth.members_only set"
    ))
}

/// Whether the store shows signs of members. For `policy.authors`, the only sign is the relay key.
fn has_members(dir: &Path, moderation: &Moderation) -> bool {
    moderation.guests().count() > 0
        || moderation.allowed_pubkeys().next().is_some()
        || dir.join(relay_key::FILE).exists()
}

/// Adds the restrictions of this configuration to those of a store that is open for writing. Call it
/// before storing events without a relay.
pub fn remember_access(config: &Config, store: &Store) -> anyhow::Result<()> {
    let served_kinds = (store.last_seq() == Seq::ZERO).then(BTreeSet::new);
    let added = Restrictions { served_kinds, ..Restrictions::of(config) };
    if added.is_worth_saving(store) {
        added.union(Restrictions::read(store)?.unwrap_or_default()).write(store);
    }
    Ok(())
}

/// Records that a mirror is about to store another relay's members-only events.
pub(crate) fn make_members_only(store: &Store) {
    update(store, |saved| {
        saved.members_only = true;
        saved.has_only_kinds = false;
    });
}

fn update(store: &Store, change: impl FnOnce(&mut Restrictions)) {
    // The mirrors of one process would otherwise write the same temporary file.
    static WRITING: Mutex<()> = Mutex::new(());
    let _guard = WRITING.lock();
    let mut saved = Restrictions::read(store).ok().flatten().unwrap_or_default();
    change(&mut saved);
    saved.write(store);
}

/// Saves the previous private kinds, if opening the store has just overwritten them.
pub(super) fn remember_former_kinds(store: &Store, former: &[Kind]) -> anyhow::Result<()> {
    if former == store.options().private_kinds || store.last_seq() == Seq::ZERO {
        return Ok(());
    }
    Restrictions::with_former_kinds(Restrictions::read(store)?, former).write(store);
    Ok(())
}

/// Gives a `restored` store the restrictions of this configuration, and of the stores that it was
/// made from. Each of those is the directory with its `access.json`, and its data file.
pub(super) fn merge(
    config: &Config,
    restored: &Store,
    sources: [(&Path, Option<&RepairSource>); 2],
) -> anyhow::Result<()> {
    let saved = sources.into_iter().filter_map(|(dir, source)| {
        let saved = Restrictions::from_copies(source.and_then(RepairSource::access_note), dir);
        let used = source.filter(|source| source.last_seq() != Some(Seq::ZERO));
        match used.and_then(RepairSource::private_kinds) {
            Some(former) if former != restored.options().private_kinds => {
                Some(Restrictions::with_former_kinds(saved, &former))
            }
            _ => saved,
        }
    });
    let configured = Some(Restrictions::of(config)).filter(|it| !it.is_empty());
    if let Some(merged) = saved.chain(configured).reduce(Restrictions::union) {
        merged.write_to_store(restored)?;
        merged.write_file(restored.dir())?;
    }
    Ok(())
}

/// Like [`remember_access`], for an unopened copy in `dir` whose source may have saved none.
pub fn remember_access_in_copy(config: &Config, dir: &Path) -> anyhow::Result<()> {
    Restrictions::of(config).add_to_file(dir)
}

/// The kinds that a relay's mirrors may download while authenticated. `None` allows every kind.
pub(crate) fn authenticated_kinds(config: &Config) -> Option<BTreeSet<Kind>> {
    let auth = &config.auth;
    (!auth.members_only && !auth.republish).then(|| auth.private_kinds.clone())
}

/// Like [`authenticated_kinds`], for a standalone mirror. Its store is public if a relay last
/// served it publicly, `relay.urls` is set, or another mirror uploads from it. Any other store is a backup, and takes every kind.
pub(crate) fn standalone_authenticated_kinds(
    config: &Config,
    store: &Store,
    mirror: &Settings,
) -> Option<BTreeSet<Kind>> {
    let configured = authenticated_kinds(config)?;
    let Ok(saved) = Restrictions::read(store) else { return Some(configured) };
    let saved = saved.unwrap_or_default();
    if saved.members_only {
        return None;
    }
    if saved.was_served() {
        return Some(saved.recorded_kinds().collect());
    }
    let publishes = |other: &Settings| {
        other.dir.is_up() && !other.sends_private() && other.upstreams() != mirror.upstreams()
    };
    (!config.relay.urls.is_empty() || config.mirror.iter().any(publishes)).then_some(configured)
}

/// The kinds that the store is recorded to keep private. `None` if all of it may be private.
pub(crate) fn recorded_private_kinds(store: &Store) -> Option<BTreeSet<Kind>> {
    let saved = Restrictions::read(store).ok()?.unwrap_or_default();
    (!saved.members_only).then(|| saved.recorded_kinds().collect())
}

/// Whether a command stores protected events (NIP-70), because only members will read them. With
/// `make_public`, a configuration that is not members-only is about to open the store.
pub fn keeps_protected(config: &Config, store: &Store) -> bool {
    config.auth.members_only || (!config.auth.make_public && is_for_members(store).unwrap_or(false))
}

/// Whether the store, or the one that it is a copy of, is for members only.
pub fn is_for_members(store: &Store) -> anyhow::Result<bool> {
    Ok(Restrictions::read(store)?.is_some_and(|saved| saved.members_only))
}
