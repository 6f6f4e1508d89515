//! Decides which of a store's events a mirror may upload: those that an anonymous client may read,
//! unless the mirror has `private` set.
//!
//! The other events are left out of its NIP-77 sets too, so the upstream learns nothing about them
//! and the sync state holds no verdict on them. Setting `private` adds them to the sets, and the next
//! comparison finds them like any other new events.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, bail};
use zeolite_mirror::{
    Direction, Finding, LocalSet, ReconcileError, SetStep, Settings, visible_set,
};
use zeolite_proto::{EventId, EventRef, Filter, Kind, PrivateKinds, Viewer};
use zeolite_reconcile::SortedSet;
use zeolite_store::{ReadError, Store, count};

use crate::config::Config;
use crate::data_dir::{access, with_kept_app_data};
use crate::system::clock;

/// The events of a store that one mirror may send to its upstream.
#[derive(Clone, Debug, PartialEq)]
pub struct UploadView {
    /// `None` if the mirror may send nothing.
    viewer: Option<Arc<Viewer>>,
    /// Whether the mirror also downloads, and so must recognise the hidden events that it already has.
    skips_stored: bool,
}

impl UploadView {
    pub(super) fn unrestricted() -> Self {
        Self { viewer: Some(Arc::new(Viewer::of_everything().remote())), skips_stored: false }
    }

    /// For a mirror in a relay, whose configuration has been checked against its store.
    pub fn in_relay(config: &Config, mirror: &Settings) -> Self {
        Self::new(mirror, public_viewer(config, BTreeSet::new()))
    }

    /// For `zeolite-mirror`, which may have been given the store without the relay's configuration.
    pub fn standalone(config: &Config, store: &Store, mirror: &Settings) -> Self {
        let config = &with_kept_app_data(config, Some(store));
        let recorded = access::recorded_private_kinds(store);
        Self::new(mirror, recorded.and_then(|kinds| public_viewer(config, kinds)))
    }

    fn new(mirror: &Settings, public: Option<Viewer>) -> Self {
        if !mirror.dir.is_up() || mirror.sends_private() {
            return Self::unrestricted();
        }
        Self { viewer: public.map(Arc::new), skips_stored: mirror.dir == Direction::Both }
    }

    /// Fails if the mirror is meant to upload, but may send nothing.
    pub fn check(&self, mirror: &Settings) -> anyhow::Result<()> {
        if self.viewer.is_none() {
            bail!(
                "mirror {} would upload events that only members or authenticated clients may read \
                 here, so nothing was done. If the upstream is your own replica, add --private, or \
                 set private = true in the [[mirror]] table",
                mirror.name
            );
        }
        Ok(())
    }

    pub(super) fn contains(&self, event: EventRef<'_>) -> bool {
        self.viewer.as_ref().is_some_and(|viewer| viewer.may_read(event))
    }

    /// The NIP-77 set of the events in this view that match the filter. Blocks.
    pub fn set(&self, store: &Store, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        let mut set: LocalSet = match &self.viewer {
            Some(viewer) => visible_set(store, filter, viewer, clock::now)?,
            None => Box::new(|step: SetStep<'_>| step.over(&SortedSet::default())),
        };
        if !self.skips_stored {
            return Ok(set);
        }
        let (view, store) = (self.clone(), store.clone());
        Ok(Box::new(move |step| {
            let mut differences = set(step)?;
            let needed = view.without_hidden(&store, &differences.need);
            let needed = needed.map_err(|error| ReconcileError::Failed(error.to_string()))?;
            differences.hidden = differences.need.len() - needed.len();
            differences.need = needed;
            Ok(differences)
        }))
    }

    /// Drops the ids of the stored events that are outside this view.
    fn without_hidden(&self, store: &Store, ids: &[EventId]) -> Result<Vec<EventId>, ReadError> {
        let snapshot = store.snapshot()?;
        let mut kept = Vec::with_capacity(ids.len());
        for id in ids {
            if snapshot.by_id(id)?.is_none_or(|(_, event)| self.contains(event)) {
                kept.push(*id);
            }
        }
        Ok(kept)
    }

    /// Reports the stored events that match the filters, but are of this view's private kinds. Blocks.
    pub fn held_back(&self, store: &Store, filters: &[Filter]) -> anyhow::Result<Option<Finding>> {
        let everything = Arc::new(Viewer::of_everything().remote());
        let mut events = 0;
        let mut kinds = BTreeSet::new();
        for kind in self.viewer.iter().flat_map(|viewer| viewer.private_kinds().kinds()) {
            let is_wanted = |it: &&Filter| it.kinds.as_ref().is_none_or(|it| it.contains(kind));
            let held: Vec<_> =
                filters.iter().filter(is_wanted).map(|it| it.clone().kinds([kind.0])).collect();
            let counted = count(store, &held, &everything, clock::now(), &mut |_| true);
            if let Some(counted @ 1..) = counted.context("cannot count the private events")? {
                events += counted;
                kinds.insert(*kind);
            }
        }
        Ok(Finding::private_held_back(events, &kinds))
    }
}

/// An anonymous client, from which `more_kinds` are hidden too. `None` if it may read nothing.
fn public_viewer(config: &Config, more_kinds: BTreeSet<Kind>) -> Option<Viewer> {
    let auth = &config.auth;
    let kinds = PrivateKinds::new(&auth.private_kinds | &more_kinds, []);
    (!auth.members_only && !auth.required).then(|| Viewer::anonymous(Arc::new(kinds)).remote())
}

/// Returns a warning if the mirror's table does not say whether to upload private events.
pub(crate) fn held_back_warning(config: &Config, mirror: &Settings) -> Option<String> {
    if !mirror.dir.is_up() || mirror.private.is_some() {
        return None;
    }
    let what = match UploadView::in_relay(config, mirror).viewer {
        Some(_) => {
            format!("holds back the private {}", Kind::describe_all(&config.auth.private_kinds))
        }
        None => "uploads nothing, because anonymous clients may not read this relay".to_owned(),
    };
    Some(format!("mirror {} {what}", mirror.name))
}
