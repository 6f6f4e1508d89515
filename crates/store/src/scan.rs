//! Finds the stored events that match a request's filters, newest first.
//!
//! A [`Scan`] is the union of one stream per filter. A stream merges the key groups that the
//! planner chose, one per filter value, and reads their events in batches. The scan runs in time
//! slices, and holds no transaction between them. These rules apply to every plan:
//!
//! - **Ceiling.** The first slice fixes the highest seq that the scan will return; later events are
//!   left to the live subscription. An event that is removed between slices is omitted, and doesn't
//!   count toward a limit.
//! - **Versions.** A profile can be replaced between slices, which puts the new version above the
//!   ceiling. For replaceable and addressable kinds, the last slice therefore also reads the log
//!   from the ceiling to the end, and raises the ceiling. A result may contain both the old and the
//!   new version, but never neither.
//! - **Every index hit is matched again** against the record, so a hash collision or a shared class
//!   costs only an extra lookup.
//! - **Limits.** Each filter has its own limit, and an event that matches several filters counts
//!   toward each of them. The scan never reads past a limit to see whether there are more results,
//!   because the next event might be private and the response must not reveal it.
//! - **Plans may differ.** The planner samples index keys, which depend on `hash_key`. Two stores
//!   with the same events may therefore choose different indexes, but they return the same results.

pub(crate) mod count;
mod entry;
pub(crate) mod explanation;
pub(crate) mod log_cursor;
mod memory;
mod merge;
mod plan;
mod second_index;
mod stream;
pub(crate) mod unfiltered;

use std::sync::Arc;

use zeolite_proto::{EventRef, Filter, Kind, KindClass, Seq, Timestamp, Viewer};

use self::explanation::Explanation;
pub use self::stream::ScanState;
use self::stream::{Checksums, Limit, Union};
use crate::Store;
use crate::error::ReadError;
use crate::options::{BudgetTracker, SliceBudget};

/// The operator's default and maximum for a filter's `limit`. `None` is unlimited.
///
/// A lower `limit` set by the client is applied exactly. If the operator's limit truncates a
/// result, up to `max_limit` more matches with the last event's timestamp follow, because a client
/// that paginates with `until` would miss them (NIP-67).
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanOptions {
    /// For filters without a limit that do not [name their events](Filter::names_events).
    pub default_limit: Option<u64>,
    /// Larger limits are lowered to this one.
    pub max_limit: Option<u64>,
}

impl ScanOptions {
    fn limit(self, filter: &Filter) -> Limit {
        let max = self.max_limit.unwrap_or(u64::MAX);
        if let Some(limit) = filter.limit.filter(|limit| *limit < max) {
            return Limit::exact(Some(limit));
        }
        let is_default = filter.limit.is_none() && !filter.names_events();
        let events = self.default_limit.filter(|_| is_default).or(self.max_limit);
        Limit { events, extra_ties: max }
    }
}

/// The stored events for a `REQ`: the union of its filters' newest matches, without duplicates,
/// ordered newest first and then by lowest id.
pub struct Scan {
    store: Store,
    /// The highest seq to return. Set by the first slice.
    ceiling: Option<Seq>,
    /// Whether the filters can match replaceable or addressable events.
    wants_versions: bool,
    union: Union,
}

impl Scan {
    /// Prepares a scan of the events that the viewer may read. Nothing is read yet.
    pub fn new(
        store: &Store,
        filters: &[Filter],
        options: ScanOptions,
        viewer: &Arc<Viewer>,
    ) -> Self {
        Self {
            store: store.clone(),
            ceiling: None,
            wants_versions: filters.iter().any(wants_versions),
            union: Union::new(filters, |filter| options.limit(filter), viewer),
        }
    }

    /// A scan for the relay's own use, which includes private events and applies only the filters'
    /// own limits.
    pub fn of_everything(store: &Store, filters: &[Filter]) -> Self {
        Self::new(store, filters, ScanOptions::default(), &Viewer::of_everything().into())
    }

    /// Omits all events stored after `ceiling`, including new versions of replaced events. Call
    /// this before the first slice.
    #[must_use]
    pub fn up_to(self, ceiling: Seq) -> Self {
        Self { ceiling: Some(ceiling), wants_versions: false, ..self }
    }

    /// Skips checksums, for a caller that needs only ids and timestamps.
    pub(crate) fn without_checksums(self) -> Self {
        Self { union: self.union.with_checksums(Checksums::Skip), ..self }
    }

    /// The highest `Seq` that the scan can return. Later events belong to the live subscription.
    /// The first slice sets the ceiling, and the last one may raise it.
    pub fn ceiling(&self) -> Seq {
        self.ceiling.unwrap_or(Seq::ZERO)
    }

    /// Passes the next events to `sink`, until the budget is spent or `sink` returns false. In that
    /// case, the last event still counts as delivered. Events that have expired at `now` are
    /// omitted.
    ///
    /// A scan that takes one slice sees a single snapshot. In a longer scan, a version that is
    /// replaced before its turn is omitted, and the new version follows at the end, out of order,
    /// if the limits allow. A result that is not truncated therefore has a version of every event
    /// address that existed throughout.
    pub fn slice(
        &mut self,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<ScanState, ReadError> {
        let snapshot = self.store.snapshot()?;
        let newest = snapshot.ceiling();
        let ceiling = self.ceiling.get_or_insert(newest);
        let snapshot = snapshot.with_ceiling(*ceiling);
        let state = self.union.slice(&snapshot, now, budget, sink)?;
        if state == ScanState::More || newest == *ceiling || !self.wants_versions {
            return Ok(state);
        }
        let mut meter = BudgetTracker::start(budget);
        let mut has_room = true;
        let is_through = snapshot.read_log(*ceiling, newest, &mut |seq, event| {
            let taken = self.union.count_late_event(seq, event, now);
            has_room = taken != Some(false);
            if !has_room {
                return false;
            }
            *ceiling = seq;
            let is_open = taken.is_none() || {
                meter.count_event();
                sink(seq, event)
            };
            is_open && !meter.is_spent()
        })?;
        if is_through {
            *ceiling = newest;
        }
        Ok(if is_through || !has_room { state } else { ScanState::More })
    }

    /// The memory that the scan holds between slices. Computing it takes one step per filter value.
    pub fn memory_bytes(&self) -> usize {
        self.union.memory_bytes()
    }

    /// The plan for each filter, and its cost so far.
    pub fn explain(&self) -> Vec<Explanation> {
        self.union.explain()
    }
}

fn wants_versions(filter: &Filter) -> bool {
    let has_versions =
        |kind: &Kind| matches!(kind.class(), KindClass::Replaceable | KindClass::Addressable);
    filter.kinds.as_deref().is_none_or(|kinds| kinds.iter().any(has_versions))
}
