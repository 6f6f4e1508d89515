//! Sets for reconciliation (NIP-77): the events that a filter matches, ordered by timestamp and id.
//!
//! - For all events, or all events in a time range, a [`LiveSet`] uses fingerprint accumulators
//!   that the store maintains incrementally, so the cost is independent of the number of events.
//! - For any other filter, the set is built by a scan and kept in memory until the session ends.
//!
//! A set never contains removed or expired events, or events that the viewer may not read. A live
//! set includes private kinds only for a viewer who may read everything.
//!
//! The memtable holds the accumulators for *all* events that have been admitted and not removed, so
//! a snapshot is all that a reconciliation set needs. Events that have expired but not yet been
//! removed are looked up and subtracted.
//!
//! A range's fingerprint is computed from the difference between two prefix sums.
//! For a viewer who may read everything, ranges are split at bucket edges, which requires no reads.
//! The edges are influenced by private events, so for all other viewers, ranges are split between
//! visible items instead.

mod hidden;
pub(crate) mod view;

use std::sync::Arc;

use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{Filter, Timestamp, Viewer};
use zeolite_reconcile::{SetItem, SortedSet};

use self::view::LiveView;
use crate::Store;
use crate::accumulators::Visibility;
use crate::error::ReadError;
use crate::limits::SET_SIZE_CHECK_ITEMS;
use crate::options::SliceBudget;
use crate::scan::count::{Count, is_matched_by_index};
use crate::scan::{Scan, ScanOptions, ScanState};

/// The options for [`Store::reconcile_set`].
#[derive(Clone, Copy, Debug)]
pub struct SetOptions<'a> {
    /// Who is reading. The set can only be live if the viewer may read everything, or everything
    /// except the store's [private kinds](crate::Options::private_kinds).
    pub viewer: &'a Arc<Viewer>,
    /// The maximum size of a set that has to be built. Live sets have no limit.
    pub items_max: usize,
}

/// The local side of a NIP-77 sync: the ids and timestamps of the events that match a filter.
#[allow(clippy::large_enum_variant, reason = "there is one for each session")]
pub enum ReconcileSet {
    /// The set is ready. Take a new view of it for each message.
    Live(LiveSet),
    /// The set must be built first.
    Build(SetBuild),
}

impl Store {
    /// The set of the events that `filter` matches. A `limit` selects the newest events, with ties
    /// broken by the lowest id (NIP-77). Nothing is read yet.
    pub fn reconcile_set(&self, filter: &Filter, options: SetOptions<'_>) -> ReconcileSet {
        match LiveSet::of(self, filter, options.viewer) {
            Some(live) => ReconcileSet::Live(live),
            None => ReconcileSet::Build(SetBuild::new(self, filter, options)),
        }
    }
}

/// A set that the store maintains incrementally. Holding it costs nothing.
#[derive(Clone)]
pub struct LiveSet {
    store: Store,
    since: Timestamp,
    until: Timestamp,
    part: Visibility,
    is_remote: bool,
}

impl LiveSet {
    fn of(store: &Store, filter: &Filter, viewer: &Viewer) -> Option<Self> {
        if viewer.is_remote() && store.0.signed_through.may_have_unsigned() {
            return None;
        }
        let without_kinds = viewer.private_kinds().kinds();
        let is_window = filter.ids.is_none()
            && filter.authors.is_none()
            && filter.kinds.is_none()
            && filter.tags.is_empty()
            && filter.search.is_none()
            && filter.limit.is_none();
        let part = if without_kinds.is_empty() { Visibility::All } else { Visibility::Public };
        let is_kept = part == Visibility::All || without_kinds == store.options().private_kinds;
        // A read-only store cannot update its accumulators when the writer removes events.
        (is_window && is_kept && !store.0.is_read_only).then(|| Self {
            store: store.clone(),
            since: filter.since.unwrap_or_default(),
            until: filter.until.unwrap_or(Timestamp(CREATED_AT_MAX)),
            part,
            is_remote: viewer.is_remote(),
        })
    }

    /// A snapshot of the set, without events that have expired at `now`: exactly what a scan would
    /// return. It holds a read transaction, so drop it after answering a message.
    ///
    /// Each call looks up the expired and vanished events that await removal. It fails with
    /// [`ReadError::Unsettled`] if there are more than 1,048,576 of them. It also fails for a
    /// remote viewer once an unsigned event is stored; request the set again in that case.
    pub fn view(&self, now: Timestamp) -> Result<LiveView<'_>, ReadError> {
        let view = LiveView::take(&self.store.0, (self.since, self.until), self.part, now)?;
        if self.is_remote && self.store.0.signed_through.may_have_unsigned() {
            return Err(ReadError::Unsettled);
        }
        Ok(view)
    }
}

/// A set that is being built for one session, in slices like those of a [`Scan`].
pub struct SetBuild {
    /// Counts index entries, to reject an oversized set without building it. `None` once that is
    /// done. Most sets are complete before they are large enough to need the count.
    count: Option<Count>,
    scan: Scan,
    items: Vec<SetItem>,
    items_max: usize,
    /// How many items are wanted, newest first.
    limit: usize,
}

/// The result of one [`SetBuild::slice`].
pub enum BuildState {
    /// There is more to do: call [`SetBuild::slice`] again.
    More,
    /// The set is complete.
    Done(SortedSet),
    /// The set has more items than [`SetOptions::items_max`].
    TooMany,
}

impl SetBuild {
    fn new(store: &Store, filter: &Filter, options: SetOptions<'_>) -> Self {
        let SetOptions { viewer, items_max } = options;
        let limit = filter.limit.map_or(usize::MAX, |limit| limit as usize);
        // Drop the limit, so that the scan can return one extra item to detect an oversized set.
        let filters = [Filter { limit: None, ..filter.clone() }];
        let is_counted = limit > items_max && is_matched_by_index(filter);
        Self {
            count: is_counted.then(|| Count::new(store, &filters, viewer)),
            scan: Scan::new(store, &filters, ScanOptions::default(), viewer).without_checksums(),
            items: Vec::new(),
            items_max,
            limit,
        }
    }

    /// Continues building, within the budget. Events that have expired at `now` are omitted. Call
    /// it again only after [`BuildState::More`].
    pub fn slice(&mut self, now: Timestamp, budget: SliceBudget) -> Result<BuildState, ReadError> {
        if self.items.len() >= SET_SIZE_CHECK_ITEMS
            && let Some(count) = &mut self.count
        {
            let total = count.slice(now, budget)?;
            if count.counted() > self.items_max as u64 {
                return Ok(BuildState::TooMany);
            }
            if total.is_some() {
                self.count = None;
            }
            return Ok(BuildState::More);
        }
        if !self.gather(now, budget)? {
            return Ok(BuildState::More);
        }
        let mut items = std::mem::take(&mut self.items);
        // A scan orders each second by ascending id. Fully descending items need no sorting.
        items.chunk_by_mut(|a, b| a.timestamp == b.timestamp).for_each(<[_]>::reverse);
        Ok(match items.len() > self.items_max {
            true => BuildState::TooMany,
            false => BuildState::Done(SortedSet::new(items)),
        })
    }

    /// The memory used by the index scans, which [`Self::memory_bytes`] excludes.
    pub fn scan_bytes(&self) -> usize {
        self.scan.memory_bytes() + self.count.as_ref().map_or(0, Count::memory_bytes)
    }

    /// The memory currently used by the set's items.
    pub fn memory_bytes(&self) -> usize {
        self.items.capacity() * size_of::<SetItem>()
    }

    /// Returns true once the set is complete, or has one item too many.
    fn gather(&mut self, now: Timestamp, budget: SliceBudget) -> Result<bool, ReadError> {
        let (items, is_counted) = (&mut self.items, self.count.is_none());
        let wanted = self.limit.min(self.items_max.saturating_add(1));
        if items.len() >= wanted {
            return Ok(true);
        }
        let state = self.scan.slice(now, budget, &mut |_, event| {
            items.push(SetItem { timestamp: event.created_at().0, id: event.id().0 });
            items.len() < wanted && (is_counted || items.len() < SET_SIZE_CHECK_ITEMS)
        })?;
        Ok(state != ScanState::More || items.len() >= wanted)
    }
}
