//! Reads the configured people's stored events, and decides which of them a restore may send.
//!
//! An event is *confirmed* as public only when a relay returns it for an unauthenticated query. Its
//! kind, live delivery, presence in a NIP-77 set and this store's read policy prove nothing.

pub(super) mod withdrawn;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use tokio::task::spawn_blocking;
use zeolite_client::wall_clock;
use zeolite_proto::{EventId, EventRef, Filter, PubKey, Seq};
use zeolite_reconcile::{SetItem, SortedSet};
use zeolite_store::{ReadError, Scan, SliceBudget, Store};

use self::withdrawn::StillServed;
use super::failure::LocalFailure;
use super::list_history::ListHistory;
use super::public_ids::PublicIds;
use crate::machine::ReconcileError;
use crate::net::LocalSet;
use crate::settings::{RestoreAnyway, Settings};

/// Whether an event is meant for the public, and anyone may republish it.
fn is_public(event: EventRef<'_>) -> bool {
    let kind = event.kind();
    // An `h` tag binds an event to a group on one relay (NIP-29), and `-` protects it (NIP-70).
    let is_bound = [b"h", b"-"].iter().any(|name| event.tags_named(*name).next().is_some());
    !kind.is_confidential() && !is_bound && !kind.is_ephemeral() && event.has_signature()
}

/// Whether every newer version of an event that the filter matches is matched too.
fn shows_newer_versions(filter: &Filter) -> bool {
    filter.until.is_none() && filter.ids.is_none() && filter.tags.is_empty()
}

/// Why a restore does not send an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WithholdReason {
    /// The event's kind or tags make it private. No setting overrides this.
    Private,
    Unconfirmed,
    /// The event is replaceable, and the filters would hide a newer version.
    UncheckedVersion,
    /// The event is a list that has lost most of its entries.
    ShrunkList,
}

/// The stored events that a restore withholds, grouped by [`WithholdReason`].
#[derive(Clone, Debug, Default)]
pub(super) struct WithheldEvents {
    pub private: u64,
    pub unconfirmed: Vec<EventId>,
    pub unchecked_versions: Vec<EventId>,
    pub shrunk_lists: Vec<EventId>,
    /// See [`OwnEvents::withdrawn`].
    pub withdrawn: Vec<EventId>,
}

pub(super) struct OwnEvents {
    pub store: Store,
    pub people: BTreeSet<PubKey>,
    /// The configured filters.
    pub templates: Vec<Filter>,
    pub public_ids: PublicIds,
    pub history: ListHistory,
    still_served: StillServed,
}

impl OwnEvents {
    /// Loads the public ids, and starts archiving the people's replaced events. Blocks.
    pub(super) fn open(store: Store, settings: &Settings) -> Self {
        Self {
            people: settings.people.iter().copied().collect(),
            templates: settings.all_filters().to_vec(),
            public_ids: PublicIds::open(store.dir()),
            history: ListHistory::new(store.clone(), &settings.people),
            still_served: StillServed::default(),
            store,
        }
    }

    /// Whether the settings narrow what is collected.
    pub(super) fn is_filtered(&self) -> bool {
        !self.templates.contains(&Filter::default())
    }

    fn is_restorable(&self, event: EventRef<'_>) -> bool {
        self.people.contains(&event.pubkey())
            && is_public(event)
            && !self.store.options().private_kinds.contains(&event.kind())
    }

    /// Whether a restore would send the event once it is confirmed.
    pub(super) fn needs_confirmation(&self, event: EventRef<'_>) -> bool {
        self.is_restorable(event) && !self.public_ids.contains(&event.id())
    }

    /// Why a restore must withhold the event, or `None` if it may be sent.
    pub(super) fn withhold_reason(
        &self,
        event: EventRef<'_>,
        anyway: RestoreAnyway,
    ) -> Option<WithholdReason> {
        let is_checked = |filter: &Filter| shows_newer_versions(filter) && filter.matches(event);
        if !self.is_restorable(event) {
            Some(WithholdReason::Private)
        } else if !anyway.sends_unconfirmed() && self.needs_confirmation(event) {
            Some(WithholdReason::Unconfirmed)
        } else if !anyway.ignores_unread()
            && event.address().is_some()
            && !self.templates.iter().any(is_checked)
        {
            Some(WithholdReason::UncheckedVersion)
        } else if !anyway.sends_shrunk_lists() && self.history.detect_shrinkage(event).is_some() {
            Some(WithholdReason::ShrunkList)
        } else {
            None
        }
    }

    /// The events that a restore also withholds, because their author may have withdrawn them. Blocks.
    pub(super) fn withdrawn(&self, anyway: RestoreAnyway) -> Result<HashSet<EventId>, ReadError> {
        if anyway.sends_withdrawn() { Ok(HashSet::new()) } else { withdrawn::find(self) }
    }

    /// Finds the matching events that a restore withholds. Blocks.
    pub(super) fn withheld_events(
        &self,
        filters: &[Filter],
        anyway: RestoreAnyway,
    ) -> Result<WithheldEvents, ReadError> {
        let mut held = WithheldEvents::default();
        let withdrawn = self.withdrawn(anyway)?;
        self.scan(filters, |event| match self.withhold_reason(event, anyway) {
            Some(WithholdReason::Private) => held.private += 1,
            Some(WithholdReason::Unconfirmed) => held.unconfirmed.push(event.id()),
            Some(WithholdReason::UncheckedVersion) => held.unchecked_versions.push(event.id()),
            Some(WithholdReason::ShrunkList) => held.shrunk_lists.push(event.id()),
            None if withdrawn.contains(&event.id()) => held.withdrawn.push(event.id()),
            None => {}
        })?;
        Ok(held)
    }

    /// Builds a NIP-77 set of the signed events that match both `filter` and `is_in`. Blocks.
    pub(super) fn reconcile_set(
        &self,
        filter: &Filter,
        is_in: impl Fn(EventRef<'_>) -> bool,
    ) -> Result<LocalSet, ReconcileError> {
        let mut items = Vec::new();
        let scanned = self.scan(std::slice::from_ref(filter), |event| {
            if event.has_signature() && is_in(event) {
                items.push(SetItem { timestamp: event.created_at().0, id: event.id().0 });
            }
        });
        scanned.map_err(|error| ReconcileError::Failed(error.to_string()))?;
        let set = SortedSet::new(items);
        Ok(Box::new(move |step| step.over(&set)))
    }

    /// Calls `found` for every stored event that matches the filters. Blocks.
    pub(super) fn scan(
        &self,
        filters: &[Filter],
        mut found: impl FnMut(EventRef<'_>),
    ) -> Result<(), ReadError> {
        self.scan_with_seqs(filters, |_, event| found(event))
    }

    /// Like [`Self::scan`], with each event's place in the arrival order.
    pub(super) fn scan_with_seqs(
        &self,
        filters: &[Filter],
        mut found: impl FnMut(Seq, EventRef<'_>),
    ) -> Result<(), ReadError> {
        let mut scan = Scan::of_everything(&self.store, filters);
        scan.slice(wall_clock(), SliceBudget::UNLIMITED, &mut |seq, event| {
            found(seq, event);
            true
        })?;
        Ok(())
    }

    /// Like `Iterator::find_map`, over the stored events that match the filters. Blocks.
    pub(super) fn find_map<T>(
        &self,
        filters: &[Filter],
        mut find: impl FnMut(EventRef<'_>) -> Option<T>,
    ) -> Result<Option<T>, ReadError> {
        let mut found = None;
        let mut scan = Scan::of_everything(&self.store, filters);
        scan.slice(wall_clock(), SliceBudget::UNLIMITED, &mut |_, event| {
            found = find(event);
            found.is_none()
        })?;
        Ok(found)
    }

    /// Reads the store on a thread that may block.
    pub(super) async fn spawn_read<T: Send + 'static>(
        self: &Arc<Self>,
        reading: impl FnOnce(&Self) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, LocalFailure> {
        let own = Arc::clone(self);
        Ok(spawn_blocking(move || reading(&own)).await??)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;

    #[test]
    fn confidential_group_and_protected_events_are_not_public() {
        for (kind, tags, expected) in [
            (1, json!([["t", "h"]]), true),
            (5, json!([]), true),
            (10_002, json!([]), true),
            (4, json!([]), false),
            (14, json!([]), false),
            (1059, json!([]), false),
            (30_024, json!([["d", "draft"]]), false),
            (37_375, json!([["d", "wallet"]]), false),
            (9, json!([["h", "group"]]), false),
            (1, json!([["-"]]), false),
        ] {
            let json = Factory::new(1).draft(0).kind(kind).tags(tags).json();
            let event = EventParser::new().parse(&json).expect("an event");
            assert_eq!(is_public(event.view()), expected, "{json}");
        }
    }
}
