//! Stored events that filters match: newest first, in slices.
//!
//! A [`Scan`] is the union of one stream for each filter. A stream walks the index groups that the
//! planner chose, reads their events in batches, and checks each against the filter. The answer
//! holds what was stored up to the scan's ceiling and is alive when it is given. At the end follow
//! the successors of versions that were replaced meanwhile.

pub(crate) mod count;
mod entry;
pub(crate) mod explanation;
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
use crate::options::{Meter, SliceBudget};

/// The operator's bounds for a filter's `limit`. `None` is unlimited.
///
/// A smaller `limit` of the client is exact. Where the operator's applies, the other matches of the
/// last event's second follow, at most `max_limit` of them: a client that continues with `until`
/// would miss them (NIP-67).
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
        Limit { events, rest_of_second: max }
    }
}

/// The stored answer to a REQ: the union of its filters' newest matches, each event once, newest
/// first and then lowest id first.
pub struct Scan {
    store: Store,
    /// Set by the first slice.
    ceiling: Option<Seq>,
    /// Whether events that replace one another are asked for.
    wants_versions: bool,
    union: Union,
}

impl Scan {
    /// The answer leaves out events that the viewer may not read. Nothing is read yet.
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

    /// For the relay itself: every event that matches, up to the limits of the filters.
    pub fn of_everything(store: &Store, filters: &[Filter]) -> Self {
        Self::new(store, filters, ScanOptions::default(), &Viewer::of_everything().into())
    }

    /// Leaves out all events that were stored after `ceiling`, successors too. To be called before
    /// the first slice.
    #[must_use]
    pub fn up_to(self, ceiling: Seq) -> Self {
        Self { ceiling: Some(ceiling), wants_versions: false, ..self }
    }

    /// For a reader of ids and times, from which no event leaves the store.
    pub(crate) fn without_checksums(self) -> Self {
        Self { union: self.union.with_checksums(Checksums::Skip), ..self }
    }

    /// The newest event that can be part of the answer. Later ones belong to the live feed. The
    /// first slice sets the ceiling, and the last one may raise it.
    pub fn ceiling(&self) -> Seq {
        self.ceiling.unwrap_or(Seq::ZERO)
    }

    /// Passes the next events to `sink`, up to the budget or until `sink` returns false; the event
    /// it returns false for counts as given. Events that are expired at `now` are left out.
    ///
    /// An answer of one slice is the store as of one moment. In a longer one, a version that is
    /// replaced before its turn is missing; its successor follows at the end, out of order, if the
    /// limits leave room. So every answer that no limit cuts has a version of each address that had
    /// one all along.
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
        let mut meter = Meter::start(budget);
        let mut has_room = true;
        let is_through = snapshot.read_log(*ceiling, newest, &mut |seq, event| {
            let taken = self.union.take_newer(seq, event, now);
            has_room = taken != Some(false);
            if !has_room {
                return false;
            }
            *ceiling = seq;
            let is_open = taken.is_none() || {
                meter.count_event();
                sink(seq, event)
            };
            is_open && !meter.is_over()
        })?;
        if is_through {
            *ceiling = newest;
        }
        Ok(if is_through || !has_room { state } else { ScanState::More })
    }

    /// The memory that it holds until its next slice. Finding out takes a step for each value of its filters.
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
