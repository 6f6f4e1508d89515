//! Builds a write batch. Events are admitted one by one, and each sees the earlier ones' effects.

use std::collections::HashMap;
use std::sync::Arc;

use zeolite_proto::{
    Address, Event, EventId, EventRef, Kind, Outcome, PubKey, RemovalCause, Seq, Timestamp,
    Verified,
};

use super::decision::{Lookups, decide};
use super::free_space::removal_cost_max;
use super::inexact_expirations::MALFORMED_EXPIRATION;
use super::tombstone_filter::TombstoneFilter;
use crate::accumulators::{ItemKey, SumItem};
use crate::archive::{ArchiveCause, ArchivePart};
use crate::deletion::{
    AddressTombstone, Target, Tombstone, Vanish, Version, counted_tags, is_vanished, may_delete,
    targets,
};
use crate::error::ReadError;
use crate::limits::{DELETION_TARGET_COST, REFILL_KEYS_MAX, REMOVAL_COST_OF_EVENT};
use crate::memtable::batch::{Batch, RemovedEvent};
use crate::op_counters::Step;
use crate::snapshot::Snapshot;
use crate::snapshot::tombstones::{has_tombstone, newest_vanish};
use crate::tables::keys::{Classes, FIVE_BYTES_MAX, IndexKey};
use crate::tables::new_tombstones::tombstone_key;
use crate::tables::tombstone_pins::{
    OrphanedPins, Pin, TombstoneRef, request_prefix, target_count,
};

/// Where a live event was found.
enum Location {
    /// In the batch being built, at this position.
    InBatch(usize),
    /// In an earlier batch.
    Stored(Seq, SumItem),
}

/// An event that awaits admission.
pub(super) struct IncomingEvent {
    pub(super) event: Verified<Event>,
    /// The arrival time, at which expiration is evaluated.
    pub(super) at: Timestamp,
    /// For a deletion request, the number of targets that earlier batches have processed.
    targets_done: usize,
}

impl IncomingEvent {
    pub(crate) fn new(event: Verified<Event>, at: Timestamp) -> Self {
        Self { event, at, targets_done: 0 }
    }
}

pub(crate) struct BatchBuilder<'a> {
    pub(crate) snapshot: &'a Snapshot<'a>,
    tombstones: &'a TombstoneFilter,
    /// The batch's new events. An event becomes `None` if the same batch removes it.
    events: Vec<(Seq, Option<Event>)>,
    by_id: HashMap<EventId, usize>,
    by_address: HashMap<Address, usize>,
    removed: HashMap<Seq, RemovedEvent>,
    /// Everything else that the batch changes.
    changes: Batch,
    /// Requests to vanish whose removals have not begun, sorted by author.
    pub(crate) new_vanishes: Vec<Vanish>,
    /// Deletion requests that exceeded the removal budget, and continue in a later batch.
    pub(super) deferred: Vec<IncomingEvent>,
    /// Address tombstones for the replaceable events that were deleted by id.
    pub(super) deleted_versions: Vec<Tombstone>,
    /// Where the next search for expired events starts, once this batch is published.
    pub(super) expiry_cursor: Option<IndexKey>,
    /// The number of targets of deletion requests that this batch removed, or applied without
    /// storing.
    released_targets: OrphanedPins,
    /// The remaining work budget for deferrable removals.
    removal_budget: usize,
}

impl<'a> BatchBuilder<'a> {
    /// Starts a batch whose events get the seqs after `last_seq`.
    pub(crate) fn new(
        snapshot: &'a Snapshot<'a>,
        tombstones: &'a TombstoneFilter,
        last_seq: Seq,
    ) -> Self {
        Self {
            snapshot,
            tombstones,
            events: Vec::new(),
            by_id: HashMap::new(),
            by_address: HashMap::new(),
            removed: HashMap::new(),
            changes: Batch { last_seq, ..Batch::default() },
            new_vanishes: Vec::new(),
            deferred: Vec::new(),
            deleted_versions: Vec::new(),
            expiry_cursor: snapshot.memtable.expiry_cursor,
            released_targets: OrphanedPins::default(),
            removal_budget: removal_cost_max(snapshot),
        }
    }

    pub(super) fn reserve(&mut self, events: usize) {
        self.events.reserve(events);
        self.by_id.reserve(events);
    }

    /// Accepts or rejects an event, and applies its effects. Returns `None` for a deletion request
    /// that is deferred to a later batch. `is_new` skips the duplicate lookup in the snapshot.
    pub(crate) fn admit(
        &mut self,
        arrival: IncomingEvent,
        is_new: bool,
    ) -> Result<Option<Outcome>, ReadError> {
        let view = arrival.event.view();
        let is_deletion = view.kind() == Kind::DELETION;
        if is_deletion && self.is_spent() {
            self.deferred.push(arrival);
            return Ok(None);
        }
        let (now, targets_done) = (arrival.at, arrival.targets_done);
        let address = view.address();
        let is_own_vanish = self.snapshot.inner.own_urls.is_vanish_addressed_here(view);
        let may_be_stored = !is_new || self.by_id.contains_key(&view.id());
        let stored = if may_be_stored { self.find_id(&view.id())? } else { None };
        let is_stored = stored.is_some();
        // The author now publishes an event that was only kept for them.
        if let Some((location, _)) = stored.filter(|(_, copy)| copy.is_unpublished())
            && !view.is_unpublished()
            && !view.is_expired(now)
        {
            if !self.has_space_for(view, is_own_vanish)? {
                return Ok(Some(Outcome::Full));
            }
            self.remove_and_archive(location, RemovalCause::Replaced, None);
            self.push(arrival.event.into_inner(), address);
            return Ok(Some(Outcome::Stored));
        }
        let mut replaced = None;
        let newest = |address: &Address| {
            let Some((location, event)) = self.find_address(address)? else { return Ok(None) };
            replaced = Some(location);
            Ok((!event.is_expired(now)).then(|| Version::of(event)))
        };
        let outcome = decide(view, address.as_ref(), is_stored, is_own_vanish, now, self, newest)?;
        if outcome == Outcome::Stored && view.has_malformed_expiration() {
            return Ok(Some(MALFORMED_EXPIRATION));
        }
        // Deletions stay in effect after their author vanishes. So that arrival order doesn't
        // matter, apply a deletion request even if it is rejected because its author has vanished.
        let deletes = is_deletion && matches!(outcome, Outcome::Stored | Outcome::Vanished);
        if (deletes || outcome == Outcome::Stored)
            && targets_done == 0
            && !self.has_space_for(view, is_own_vanish)?
        {
            return Ok(Some(Outcome::Full));
        }
        if deletes && let Some(targets_done) = self.delete_targets(view, now, targets_done)? {
            self.deferred.push(IncomingEvent { targets_done, ..arrival });
            return Ok(None);
        }
        match (&outcome, address) {
            (Outcome::Stored, address) => {
                if let Some(location) = replaced {
                    self.replace(location, &view.pubkey());
                }
                if is_own_vanish {
                    self.vanish(Vanish { author: view.pubkey(), until: view.created_at() });
                }
                self.push(arrival.event.into_inner(), address);
            }
            (Outcome::Superseded, _)
                if self.snapshot.inner.archived_authors.contains(&view.pubkey()) =>
            {
                self.changes.archived.push((ArchiveCause::Replaced, arrival.event.into_inner()));
            }
            // Deleting by id also deletes older versions. The request arrived before this event, so
            // the address is only known now.
            (Outcome::Deleted, Some(address))
                if self.is_tombstoned(&view.id(), &[address.author])? =>
            {
                self.delete_versions(&address, Version::of(view), None)?;
                self.deleted_versions.push(Tombstone::of_versions(address, Version::of(view)));
            }
            (Outcome::Vanished, _) => self.released_targets.vanished += target_count(view),
            _ => {}
        }
        Ok(Some(outcome))
    }

    /// Restores an event during repair. A deletion request only recreates its tombstones, because
    /// its targets were already removed from the source log.
    pub(super) fn restore(&mut self, seq: Seq, event: Event) -> Result<(), ReadError> {
        let view = event.view();
        if view.kind() == Kind::DELETION {
            for target in targets(view) {
                match target {
                    Target::Event(id) => {
                        self.changes.tombstones.events.insert(tombstone_key(&id, &view.pubkey()));
                    }
                    Target::Address(address) => {
                        let through = Version::newest_at(view.created_at());
                        self.put_address_tombstone(&address, through, None)?;
                    }
                }
            }
        }
        self.changes.last_seq = seq;
        self.events.push((seq, Some(event)));
        Ok(())
    }

    /// Imports another store's tombstone, and removes the events that it covers.
    pub(super) fn add_tombstone(
        &mut self,
        tombstone: &Tombstone,
        now: Timestamp,
    ) -> Result<(), ReadError> {
        self.charge_removal_cost(DELETION_TARGET_COST);
        if !self.has_space_for_tombstone(tombstone)? {
            return Ok(());
        }
        match *tombstone {
            Tombstone::Event { id, deleter } => self.delete_event(&id, &deleter, now, None),
            Tombstone::Versions { ref address, created_at, id } => {
                self.delete_versions(address, Version { time: created_at, id }, None)
            }
            Tombstone::Vanish { author, until } => {
                if self.vanished_until(&[author])? < Some(until) {
                    self.vanish(Vanish { author, until });
                }
                Ok(())
            }
        }
    }

    /// Like [`Self::has_space_for`], for an imported tombstone.
    fn has_space_for_tombstone(&self, tombstone: &Tombstone) -> Result<bool, ReadError> {
        if self.snapshot.inner.free_space().has_half_of_reserve() {
            return Ok(true);
        }
        match tombstone {
            Tombstone::Event { id, .. } => Ok(self.find_id(id)?.is_some()),
            Tombstone::Versions { address, .. } => Ok(self.find_address(address)?.is_some()),
            Tombstone::Vanish { author, .. } => self.has_events_by(author),
        }
    }

    /// Whether there is space for the event. Deletion and vanish requests may use the reserve, but
    /// its second half only if they free space, so that a flood of them cannot exhaust it.
    fn has_space_for(&self, event: EventRef<'_>, is_own_vanish: bool) -> Result<bool, ReadError> {
        let inner = self.snapshot.inner;
        if !inner.is_full() {
            return Ok(true);
        }
        let has_reserve = inner.free_space().has_half_of_reserve();
        match event.kind() {
            Kind::DELETION => Ok(has_reserve || self.deletion_frees_space(event)?),
            _ if is_own_vanish => Ok(has_reserve || self.has_events_by(&event.pubkey())?),
            _ => Ok(false),
        }
    }

    /// Whether at least half of the request's targets are stored and may be deleted by its author.
    fn deletion_frees_space(&self, request: EventRef<'_>) -> Result<bool, ReadError> {
        let deleter = request.pubkey();
        let targets = targets(request);
        let mut found = 0;
        for target in &targets {
            let is_found = match target {
                Target::Event(id) => {
                    self.find_id(id)?.is_some_and(|(_, event)| may_delete(&deleter, event))
                }
                Target::Address(address) => self.find_address(address)?.is_some(),
            };
            found += usize::from(is_found);
        }
        Ok(found > 0 && 2 * found >= targets.len())
    }

    /// A bounded check for events by `author`. Ignores gift wraps, which authors rarely may delete.
    fn has_events_by(&self, author: &PubKey) -> Result<bool, ReadError> {
        let classes = Classes::ALL.without(&[Kind::GIFT_WRAP]);
        let group = self.snapshot.inner.keys.author(author, classes);
        let newest = Timestamp(u64::MAX);
        let (seqs, _) = self.snapshot.newest_seqs(group, newest, REFILL_KEYS_MAX)?;
        for seq in seqs {
            if self.snapshot.get(seq)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn push(&mut self, event: Event, address: Option<Address>) {
        let seq = self.changes.last_seq.next();
        assert!(seq.0 <= FIVE_BYTES_MAX, "the store has used all 2^40 sequence numbers");
        self.changes.last_seq = seq;
        self.by_id.insert(event.view().id(), self.events.len());
        if let Some(address) = address {
            self.by_address.insert(address, self.events.len());
        }
        self.events.push((seq, Some(event)));
    }

    /// Deletes a request's targets, skipping the first `done`. Returns the position to resume from
    /// if the budget runs out, or `None` when finished.
    fn delete_targets(
        &mut self,
        request: EventRef<'_>,
        now: Timestamp,
        done: usize,
    ) -> Result<Option<usize>, ReadError> {
        let deleter = request.pubkey();
        for (at, target) in targets(request).iter().enumerate().skip(done) {
            if self.is_spent() {
                return Ok(Some(at));
            }
            self.charge_removal_cost(DELETION_TARGET_COST);
            match target {
                Target::Event(id) => self.delete_event(id, &deleter, now, Some(request.id()))?,
                Target::Address(address) => {
                    let through = Version::newest_at(request.created_at());
                    self.delete_versions(address, through, Some(request.id()))?;
                }
            }
        }
        Ok(None)
    }

    /// Deletes an event by id. If nothing is removed, the tombstone only lasts as long as
    /// `request`.
    fn delete_event(
        &mut self,
        id: &EventId,
        deleter: &PubKey,
        now: Timestamp,
        request: Option<EventId>,
    ) -> Result<(), ReadError> {
        let key = tombstone_key(id, deleter);
        self.changes.tombstones.events.insert(key);
        let has_removed = self.remove_target(id, deleter, now)?;
        self.pin(TombstoneRef::of_event(&key), request.filter(|_| !has_removed));
        Ok(())
    }

    /// False if the event is not stored, or `deleter` may not delete it.
    fn remove_target(
        &mut self,
        id: &EventId,
        deleter: &PubKey,
        now: Timestamp,
    ) -> Result<bool, ReadError> {
        let Some((location, event)) = self.find_id(id)? else { return Ok(false) };
        let cost = removal_cost(event);
        // An expired version creates no address tombstone, just as if it were already removed.
        let address = event.address().filter(|_| !event.is_expired(now));
        let address = address.map(|address| (address, Version::of(event)));
        let may_delete = may_delete(deleter, event);
        // Charge even if deletion is denied, since the permission check read all of the tags.
        self.charge_removal_cost(cost);
        if !may_delete {
            return Ok(false);
        }
        self.remove(location, RemovalCause::Deleted);
        if let Some((address, version)) = address {
            self.put_address_tombstone(&address, version, None)?;
            self.deleted_versions.push(Tombstone::of_versions(address, version));
        }
        Ok(true)
    }

    /// Deletes and tombstones an address's versions up to `through`. If nothing is removed, the
    /// tombstone only lasts as long as `request`.
    fn delete_versions(
        &mut self,
        address: &Address,
        through: Version,
        request: Option<EventId>,
    ) -> Result<(), ReadError> {
        // Look up first: once the tombstone exists, the search skips the versions that it covers.
        let found = self.find_address(address)?;
        let found =
            found.map(|(location, event)| (location, Version::of(event), removal_cost(event)));
        if let Some((location, version, cost)) = found
            && !version.is_newer_than(&through)
        {
            self.charge_removal_cost(cost);
            self.remove(location, RemovalCause::Deleted);
            return self.put_address_tombstone(address, through, None);
        }
        self.put_address_tombstone(address, through, request)
    }

    /// Blocks versions up to `through`. The caller must already have removed any stored one.
    fn put_address_tombstone(
        &mut self,
        address: &Address,
        through: Version,
        request: Option<EventId>,
    ) -> Result<(), ReadError> {
        let covering = self.address_tombstone(address)?.filter(|known| known.covers(&through));
        // Rewrite an existing tombstone too, since an uncommitted batch may garbage-collect it.
        if covering.is_none() || request.is_some() {
            let key = self.snapshot.inner.keys.address_key(address);
            let tombstone = covering.unwrap_or(AddressTombstone { through, is_obsolete: false });
            self.changes.tombstones.addresses.insert(key, tombstone);
            self.pin(TombstoneRef::of_address(&key), request);
        }
        Ok(())
    }

    /// Ties the tombstone's lifetime to a deletion request, or makes it permanent if there is none.
    fn pin(&mut self, tombstone: TombstoneRef, request: Option<EventId>) {
        match request {
            Some(id) => {
                self.changes.tombstones.pins.push(Pin { tombstone, request: request_prefix(&id) })
            }
            None => self.changes.tombstones.permanent.push(tombstone),
        }
    }

    pub(super) fn remove_pin(&mut self, pin: Pin) {
        self.charge_removal_cost(DELETION_TARGET_COST);
        self.changes.removed_pins.push(pin);
    }

    /// An upper bound on the tombstone pins that this batch orphans by removing their requests.
    pub(super) fn orphaned_pins(&self) -> OrphanedPins {
        if self.new_vanishes.is_empty() {
            return self.released_targets;
        }
        let events = self.events.iter().filter_map(|(_, event)| event.as_ref().map(Event::view));
        let vanished =
            events.filter(|event| event.kind() == Kind::DELETION && self.is_vanished(*event));
        let mut orphaned_pins = self.released_targets;
        orphaned_pins.vanished += vanished.map(target_count).sum::<u64>();
        orphaned_pins
    }

    /// Immediately hides the events that a request to vanish covers. [`Self::finish`] drops the
    /// ones in this batch, and [`VanishJobs`](super::vanish_job::VanishJobs) removes the stored
    /// ones.
    fn vanish(&mut self, vanish: Vanish) {
        self.changes.vanished.insert(vanish.author, vanish.until);
        let earlier = self.new_vanishes.binary_search_by_key(&vanish.author, |v| v.author);
        match earlier {
            Ok(at) => self.new_vanishes[at] = vanish,
            Err(at) => self.new_vanishes.insert(at, vanish),
        }
    }

    fn charge_removal_cost(&mut self, cost: usize) {
        self.removal_budget = self.removal_budget.saturating_sub(cost);
        self.changes.removal_cost += cost;
    }

    /// Whether the removal budget is used up, so that further removals must be deferred.
    pub(crate) fn is_spent(&self) -> bool {
        self.removal_budget == 0
    }

    /// Resets the removal budget, so that one type of removal cannot starve the next.
    pub(crate) fn reset_budget(&mut self) {
        self.removal_budget = removal_cost_max(self.snapshot);
    }

    fn replace(&mut self, location: Location, author: &PubKey) {
        if self.snapshot.inner.archived_authors.contains(author) {
            self.remove_and_archive(location, RemovalCause::Replaced, Some(ArchiveCause::Replaced));
        } else {
            self.remove(location, RemovalCause::Replaced);
        }
    }

    fn remove(&mut self, location: Location, cause: RemovalCause) {
        let archive_as = match cause {
            RemovalCause::Replaced => Some(ArchiveCause::Replaced),
            RemovalCause::Deleted => Some(ArchiveCause::Deleted),
            RemovalCause::Vanished | RemovalCause::Expired | RemovalCause::Evicted => None,
        };
        let archive_as = archive_as.filter(|_| self.snapshot.inner.options.archive);
        self.remove_and_archive(location, cause, archive_as);
    }

    fn remove_and_archive(
        &mut self,
        location: Location,
        cause: RemovalCause,
        archive_as: Option<ArchiveCause>,
    ) {
        match location {
            Location::InBatch(at) => {
                if let Some(event) = self.events[at].1.take() {
                    self.by_id.remove(&event.view().id());
                    if let Some(address) = event.view().address() {
                        self.by_address.remove(&address);
                    }
                    self.changes.archived.extend(archive_as.map(|cause| (cause, event)));
                }
            }
            Location::Stored(seq, item) => {
                self.removed.insert(seq, RemovedEvent { seq, cause, item, archive_as });
            }
        }
    }

    /// Removes an event of an earlier batch permanently.
    pub(crate) fn remove_stored(&mut self, seq: Seq, event: EventRef<'_>, cause: RemovalCause) {
        self.charge_removal_cost(removal_cost(event));
        if cause == RemovalCause::Vanished {
            self.released_targets.vanished += target_count(event);
        } else {
            self.released_targets.removed += target_count(event);
        }
        self.remove(self.stored(seq, event), cause);
    }

    /// Charges the budget for reading the tags of an event that was then not removed.
    pub(crate) fn charge_for_read(&mut self, event: EventRef<'_>) {
        self.charge_removal_cost(removal_cost(event));
    }

    fn stored(&self, seq: Seq, event: EventRef<'_>) -> Location {
        let is_private = self.snapshot.inner.options.is_private(event.kind());
        let item = SumItem { key: ItemKey::of(event), is_private };
        Location::Stored(seq, item)
    }

    /// Whether this batch removes the stored event.
    pub(crate) fn removes(&self, seq: Seq) -> bool {
        self.removed.contains_key(&seq)
    }

    pub(crate) fn wipe_archive(&mut self, part: ArchivePart) {
        self.changes.archive_wipes.push(part);
    }

    /// Records that the author's vanish job has started (`Some`) or finished (`None`).
    pub(crate) fn set_vanishing(&mut self, author: PubKey, until: Option<Timestamp>) {
        self.changes.vanishing.insert(author, until);
    }

    fn event_in_batch(&self, at: usize) -> Option<EventRef<'_>> {
        self.events[at].1.as_ref().map(Event::view).filter(|event| !self.is_vanished(*event))
    }

    fn find_id(&self, id: &EventId) -> Result<Option<(Location, EventRef<'_>)>, ReadError> {
        if let Some(at) = self.by_id.get(id) {
            return Ok(self.event_in_batch(*at).map(|event| (Location::InBatch(*at), event)));
        }
        Step::Lookup.count(1);
        let found = self.snapshot.by_id(id)?;
        let found = found.filter(|(seq, event)| !self.removes(*seq) && !self.is_vanished(*event));
        Ok(found.map(|(seq, event)| (self.stored(seq, event), event)))
    }

    fn find_address(
        &self,
        address: &Address,
    ) -> Result<Option<(Location, EventRef<'_>)>, ReadError> {
        if let Some(at) = self.by_address.get(address) {
            return Ok(self.event_in_batch(*at).map(|event| (Location::InBatch(*at), event)));
        }
        let is_live = |seq, event: EventRef<'_>| !self.removes(seq) && !self.is_vanished(event);
        let removed_through = || {
            let tombstone = self.address_tombstone(address)?.filter(|found| !found.is_obsolete);
            let deleted = tombstone.map(|tombstone| tombstone.through);
            let vanished = self.vanished_until(&[address.author])?.map(Version::newest_at);
            let newer = |a: Version, b: Version| if b.is_newer_than(&a) { b } else { a };
            Ok(deleted.into_iter().chain(vanished).reduce(newer))
        };
        let found = self.snapshot.newest_version(address, is_live, removed_through)?;
        Ok(found.map(|(seq, event)| (self.stored(seq, event), event)))
    }

    /// Whether a request to vanish in this batch covers the event.
    fn is_vanished(&self, event: EventRef<'_>) -> bool {
        is_vanished(&self.new_vanishes, event, &self.snapshot.inner.own_urls)
    }

    pub(super) fn finish(self, number: u64) -> Batch {
        let (vanishes, own_urls) = (&self.new_vanishes, &self.snapshot.inner.own_urls);
        let live = self.events.into_iter().filter_map(|(seq, event)| Some((seq, event?)));
        let live = live.filter(|(_, event)| !is_vanished(vanishes, event.view(), own_urls));
        let events: Arc<[_]> = live.collect();
        let record_bytes = events.iter().map(|(_, event)| event.record_bytes()).sum();
        let mut removed: Vec<_> = self.removed.into_values().collect();
        removed.sort_unstable_by_key(|removed| removed.seq);
        Batch { number, events, record_bytes, removed: removed.into(), ..self.changes }
    }
}

/// The cost of removing an event: one per tag, plus a constant for its record and accumulators.
fn removal_cost(event: EventRef<'_>) -> usize {
    REMOVAL_COST_OF_EVENT + counted_tags(event).count()
}

impl Lookups for BatchBuilder<'_> {
    fn is_tombstoned(&self, id: &EventId, deleters: &[PubKey]) -> Result<bool, ReadError> {
        let is_here = has_tombstone(&self.changes.tombstones.events, id, deleters);
        Ok(is_here
            || (self.tombstones.may_contain(id) && self.snapshot.is_tombstoned(id, deleters)?))
    }

    fn address_tombstone(&self, address: &Address) -> Result<Option<AddressTombstone>, ReadError> {
        let key = self.snapshot.inner.keys.address_key(address);
        match self.changes.tombstones.addresses.get(&key) {
            Some(found) => Ok(Some(*found)),
            None => self.snapshot.address_tombstone(&key, address),
        }
    }

    fn vanished_until(&self, keys: &[PubKey]) -> Result<Option<Timestamp>, ReadError> {
        let here = newest_vanish(&self.changes.vanished, keys);
        Ok(here.max(self.snapshot.vanished_until(keys)?))
    }
}
