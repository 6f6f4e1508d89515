//! Counts stored events that match a filter (NIP-45).
//!
//! A count that spans several slices misses events that are replaced before it reaches them.

mod index_only;

use std::sync::Arc;
use std::time::Duration;

use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{Filter, Hll, Kind, Reach, Seq, Timestamp, Viewer};

use self::index_only::{IndexOnlyCount, Total};
use super::entry::Entry;
use super::memory::{filter_bytes, vec_bytes};
use super::merge::{Cursor, Window};
use super::stream::{Checksums, Limit, ScanState, Union};
use crate::Store;
use crate::error::ReadError;
use crate::limits::{
    COUNT_CHUNK_ENTRIES, COUNT_EXPIRED_MAX, PROBED_GROUPS_MAX, QUICK_COUNT_AUTHORS_MAX,
};
use crate::options::{BudgetTracker, SliceBudget};
use crate::snapshot::{RemovedEvents, Snapshot};

/// The time slice for [`count`]. It amortises a snapshot's cost, but keeps transactions short.
const SLICE: SliceBudget =
    SliceBudget { events_max: usize::MAX, time_max: Duration::from_millis(20) };

/// Counts the distinct events that match any of `filters`, ignoring their limits. Excludes expired
/// events, and events that the viewer may not read.
///
/// Calls `keep_going` with the running total every 20 ms. Returns `None` if that returns false.
pub fn count(
    store: &Store,
    filters: &[Filter],
    viewer: &Arc<Viewer>,
    now: Timestamp,
    keep_going: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<u64>, ReadError> {
    let mut count = Count::new(store, filters, viewer);
    loop {
        if let Some(total) = count.slice(now, SLICE)? {
            return Ok(Some(total));
        }
        if !keep_going(count.counted()) {
            return Ok(None);
        }
    }
}

/// A resumable `COUNT` (NIP-45), which runs in time slices like a [`Scan`](super::Scan).
///
/// Filters on kinds and time are counted from the index alone, as are most with authors or one tag
/// value. Other filters read the start of each event. A count that takes one slice is exact; a
/// longer one misses events that are replaced before it reaches them.
pub struct Count {
    store: Store,
    filters: Box<[Filter]>,
    viewer: Arc<Viewer>,
    ceiling: Seq,
    total: Total,
    /// The number of private events, which is subtracted from the total.
    private: u64,
    /// Chosen in the first slice.
    method: Option<Method>,
}

enum Method {
    /// Counts kind or time index entries. Cursors paired with `true` are subtracted instead.
    Entries(Vec<(bool, Cursor)>, Window),
    Groups(Box<IndexOnlyCount>),
    /// Reads every event.
    Events(Union),
}

impl Count {
    /// Prepares a count of the events that the viewer may read, up to the time of the first slice.
    pub fn new(store: &Store, filters: &[Filter], viewer: &Arc<Viewer>) -> Self {
        // NIP-45 defines HyperLogLog only for a single filter.
        let offset = match filters {
            [filter] => filter.hll_offset(),
            _ => None,
        };
        Self {
            store: store.clone(),
            filters: filters.into(),
            viewer: Arc::clone(viewer),
            ceiling: Seq::ZERO,
            total: Total { events: 0, authors: offset.map(|offset| (offset, Box::default())) },
            private: 0,
            method: None,
        }
    }

    /// The memory that the count holds between slices.
    pub fn memory_bytes(&self) -> usize {
        let method = match &self.method {
            None => 0,
            Some(Method::Entries(cursors, _)) => vec_bytes(cursors),
            Some(Method::Groups(count)) => count.memory_bytes(),
            Some(Method::Events(union)) => union.memory_bytes(),
        };
        let filters = self.filters.iter().map(|filter| size_of_val(filter) + filter_bytes(filter));
        method + filters.sum::<usize>() + self.hll().map_or(0, size_of_val)
    }

    /// The count so far.
    pub fn counted(&self) -> u64 {
        self.total.events.saturating_sub(self.private)
    }

    /// The HyperLogLog of the authors so far (NIP-45). Requires a single filter with a tag
    /// condition.
    pub fn hll(&self) -> Option<&Hll> {
        self.total.authors.as_ref().map(|(_, hll)| &**hll)
    }

    /// Continues counting, and returns the total when done. Excludes events that have expired at
    /// `now`. The budget's `events_max` only applies if the count has to read every event.
    pub fn slice(&mut self, now: Timestamp, budget: SliceBudget) -> Result<Option<u64>, ReadError> {
        let snapshot = self.store.snapshot()?;
        let method = match &mut self.method {
            Some(method) => method,
            None => {
                let method = choose_method(&self.filters, &self.viewer, &snapshot)?;
                self.ceiling = snapshot.ceiling();
                self.method.insert(method)
            }
        };
        let snapshot = snapshot.with_ceiling(self.ceiling);
        let total = &mut self.total;
        if let Method::Groups(count) = method {
            let is_done = count.slice(&snapshot, now, &BudgetTracker::start(budget), total)?;
            return Ok(is_done.then_some(total.events));
        }
        if let Method::Entries(cursors, window) = method {
            if let Some(excluded_events) = excluded_events(&snapshot, Some(now))? {
                let (all, private) =
                    count_entries(cursors, &snapshot, *window, excluded_events, budget)?;
                total.events += all;
                self.private += private;
                return Ok(cursors.is_empty().then_some(total.events.saturating_sub(self.private)));
            }
            // The index alone cannot exclude the hidden events, so restart and read each event.
            total.events = 0;
            self.private = 0;
            *method = event_scan_method(&self.filters, &self.viewer);
        }
        let Method::Events(union) = method else { unreachable!("other methods returned above") };
        let state = union.slice(&snapshot, now, budget, &mut |_, event| {
            total.add(&event.pubkey());
            true
        })?;
        Ok(matches!(state, ScanState::Done { .. }).then_some(total.events))
    }
}

/// Whether the filter has only kind and time conditions, whose indexes have no false positives.
pub(crate) fn is_matched_by_index(filter: &Filter) -> bool {
    filter.ids.is_none() && filter.authors.is_none() && filter.tags.is_empty()
}

/// Whether the viewer's read access to this filter's events depends only on their kind.
fn is_allowed_by_kind(filter: &Filter, viewer: &Viewer) -> bool {
    viewer.is_anonymous() || viewer.reach(filter) == Reach::Everything
}

fn choose_method(
    filters: &[Filter],
    viewer: &Arc<Viewer>,
    snapshot: &Snapshot<'_>,
) -> Result<Method, ReadError> {
    let [filter] = filters else { return Ok(event_scan_method(filters, viewer)) };
    if viewer.is_remote() && snapshot.inner.signed_through.may_have_unsigned() {
        return Ok(event_scan_method(filters, viewer));
    }
    let newest = filter.until.unwrap_or(Timestamp(CREATED_AT_MAX));
    let oldest = filter.since.unwrap_or_default();
    let window = Window { below: Entry::newest_at(newest), oldest };
    if is_matched_by_index(filter) && is_allowed_by_kind(filter, viewer) {
        return Ok(index_scan_method(filter, viewer, snapshot, window));
    }
    // Seeking to an author costs more than reading two events, so a small kind index is cheaper.
    let groups = filter.authors.as_deref().map_or(1, <[_]>::len);
    if oldest <= window.below.time()
        && (groups <= QUICK_COUNT_AUTHORS_MAX || has_entries(filter, snapshot, window, 2 * groups)?)
        && let Some(count) = IndexOnlyCount::new(filter, viewer, &snapshot.inner.keys, window)
    {
        return Ok(Method::Groups(Box::new(count)));
    }
    Ok(event_scan_method(filters, viewer))
}

/// Whether at least `least` entries (capped at two chunks) match the filter's kinds and time range.
fn has_entries(
    filter: &Filter,
    snapshot: &Snapshot<'_>,
    window: Window,
    least: usize,
) -> Result<bool, ReadError> {
    let of_kind = |kind: &Kind| Cursor::group(snapshot.inner.keys.kind(*kind).into(), window);
    let cursors = match filter.kinds.as_deref() {
        Some(kinds) if kinds.len() <= PROBED_GROUPS_MAX => kinds.iter().map(of_kind).collect(),
        _ => vec![Cursor::time_index(window)],
    };
    let mut missing = least.min(2 * COUNT_CHUNK_ENTRIES);
    for mut cursor in cursors {
        missing = missing.saturating_sub(cursor.next_chunk(snapshot, window, missing)?.len());
        if missing == 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn event_scan_method(filters: &[Filter], viewer: &Arc<Viewer>) -> Method {
    Method::Events(Union::new(filters, |_| Limit::NONE, viewer).with_checksums(Checksums::Skip))
}

fn index_scan_method(
    filter: &Filter,
    viewer: &Viewer,
    snapshot: &Snapshot<'_>,
    window: Window,
) -> Method {
    let private_kinds = viewer.private_kinds();
    let of_kind = |is_subtracted, kind: Kind| {
        (is_subtracted, Cursor::group(snapshot.inner.keys.kind(kind).into(), window))
    };
    let cursors = match &filter.kinds {
        _ if filter.matches_nothing() => Vec::new(),
        None => {
            // Cursors run last to first. Subtracting first keeps the running total from
            // overshooting.
            let private = private_kinds.kinds().iter().map(|kind| of_kind(true, *kind));
            [(false, Cursor::time_index(window))].into_iter().chain(private).collect()
        }
        Some(kinds) => {
            let public = kinds.iter().filter(|kind| !private_kinds.cover(**kind));
            public.map(|kind| of_kind(false, *kind)).collect()
        }
    };
    Method::Entries(cursors, window)
}

/// Counts the entries not in `excluded_events` until time runs out, popping each exhausted cursor. Returns
/// the amounts to add and to subtract.
fn count_entries(
    cursors: &mut Vec<(bool, Cursor)>,
    snapshot: &Snapshot<'_>,
    window: Window,
    mut excluded_events: RemovedEvents<'_>,
    budget: SliceBudget,
) -> Result<(u64, u64), ReadError> {
    let meter = BudgetTracker::start(budget);
    let (mut counted, mut subtracted) = (0, 0);
    while let Some((is_subtracted, cursor)) = cursors.last_mut() {
        let total = if *is_subtracted { &mut subtracted } else { &mut counted };
        let entries = cursor.next_chunk(snapshot, window, COUNT_CHUNK_ENTRIES)?;
        for entry in &entries {
            *total += u64::from(!excluded_events.contains(entry.seq())?);
        }
        if entries.is_empty() {
            cursors.pop();
        }
        if meter.is_out_of_time() {
            break;
        }
    }
    Ok((counted, subtracted))
}

/// The removed and expired events that an index-only count must exclude. `None` if they cannot be
/// listed: too many have expired, a vanish job is running, or the store is read-only.
fn excluded_events<'t>(
    snapshot: &'t Snapshot<'_>,
    now: Option<Timestamp>,
) -> Result<Option<RemovedEvents<'t>>, ReadError> {
    if !snapshot.memtable.vanishing.is_empty() || snapshot.inner.is_read_only {
        return Ok(None);
    }
    let Some(now) = now else { return Ok(Some(snapshot.removed())) };
    let Some(expired) = snapshot.expired_seqs(now, COUNT_EXPIRED_MAX)? else { return Ok(None) };
    let mut excluded_events = snapshot.removed();
    excluded_events.add(expired.into_iter());
    Ok(Some(excluded_events))
}
