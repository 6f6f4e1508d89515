//! Merges cached ephemeral events with the stored results of a `REQ`, in one sort order and under
//! each filter's limit.
//!
//! ```text
//! scan of the store --> stored --+
//!                                +--> the newer one --> limits --> sink
//! ephemeral cache ----> cached --+
//! ```

use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use zeolite_proto::{Event, EventRef, Filter, Seq, Timestamp, Viewer};
use zeolite_store::{ReadError, Scan, ScanOptions, ScanState, SliceBudget, Store};

use crate::data_dir::policy::PolicyState;
use crate::live::ephemeral_cache::{CachedEvent, EphemeralCache, ResultOrder};
use crate::live::subscription::Subscription;

type Sink<'a> = dyn FnMut(Seq, EventRef<'_>) -> bool + 'a;

/// The ephemeral cache, plus the policy and store to check for later bans and deletions.
#[derive(Clone)]
pub(crate) struct EphemeralSource {
    pub(crate) events: Arc<EphemeralCache>,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) store: Store,
}

pub(super) struct MergedScan {
    source: EphemeralSource,
    viewer: Arc<Viewer>,
    /// Ephemeral events with higher numbers are delivered live.
    ephemeral_seq: u64,
    limits: Limits,
    scan: Scan,
    scan_state: ScanState,
    /// The read position in the ephemeral cache, or `None` once it is exhausted.
    cursor: Option<Bound<ResultOrder>>,
    /// The next matching event from the cache.
    cached: Option<Event>,
    /// A stored event that is held back until the cached events before it have been sent.
    stored: Option<(Seq, Event)>,
}

/// Excludes cluster nodes, which got these events live, and searches, which are sorted differently.
pub(super) fn may_match_ephemerals(subscription: &Subscription) -> bool {
    let may_match = |filter: &Filter| {
        filter.kinds.as_deref().is_none_or(|kinds| kinds.iter().any(|kind| kind.is_ephemeral()))
    };
    subscription.filters.iter().any(may_match)
        && subscription.search.is_none()
        && !subscription.conn.auth.claims_to_be_node()
}

impl MergedScan {
    pub(super) fn new(
        source: &EphemeralSource,
        filters: &Arc<[Filter]>,
        options: ScanOptions,
        viewer: &Arc<Viewer>,
        ephemeral_seq: u64,
    ) -> Self {
        Self {
            source: source.clone(),
            viewer: Arc::clone(viewer),
            ephemeral_seq,
            limits: Limits::new(filters, options),
            scan: Scan::new(&source.store, filters, options, viewer),
            scan_state: ScanState::More,
            cursor: Some(Bound::Unbounded),
            cached: None,
            stored: None,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let waiting = self.stored.as_ref().map_or(0, |(_, event)| event.view().record().len());
        size_of::<Self>() + self.scan.memory_bytes() + size_of_val(&*self.limits.left) + waiting
    }

    pub(super) fn ceiling(&self) -> Seq {
        self.scan.ceiling()
    }

    /// Like [`Scan::slice`]. Cached events are passed to `sink` with [`Seq::ZERO`].
    pub(super) fn slice(
        &mut self,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut Sink<'_>,
    ) -> Result<ScanState, ReadError> {
        let start = Instant::now();
        let is_late = || start.elapsed() >= budget.time_max;
        loop {
            let has_room = if self.cached.is_none() && self.cursor.is_some() {
                self.find_next_cached(now, is_late)?;
                true
            } else if let Some((seq, event)) = self.take_next() {
                !self.limits.try_include(seq, event.view()) || sink(seq, event.view())
            } else if let ScanState::Done { complete } = self.scan_state {
                return Ok(ScanState::Done { complete: complete && !self.limits.is_truncated() });
            } else {
                self.scan_store(now, budget, sink)?
            };
            if !has_room || is_late() {
                return Ok(ScanState::More);
            }
        }
    }

    /// Takes the next event in result order. `None` if the store must be read first, or at the end.
    fn take_next(&mut self) -> Option<(Seq, Event)> {
        let is_cached_next = match &self.stored {
            Some((_, stored)) => precedes(self.cached.as_ref(), stored.view()),
            None => self.scan_state != ScanState::More,
        };
        if is_cached_next { Some((Seq::ZERO, self.cached.take()?)) } else { self.stored.take() }
    }

    /// Emits the stored events that precede the next cached one. Returns false to end the slice.
    fn scan_store(
        &mut self,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut Sink<'_>,
    ) -> Result<bool, ReadError> {
        let Self { scan, limits, cached, stored, .. } = self;
        let mut has_room = true;
        self.scan_state = scan.slice(now, budget, &mut |seq, event| {
            if precedes(cached.as_ref(), event) {
                *stored = Some((seq, Event::from_stored(event)));
                return false;
            }
            has_room = !limits.try_include(seq, event) || sink(seq, event);
            has_room
        })?;
        self.limits.first_ceiling.get_or_insert(self.scan.ceiling());
        Ok(has_room && (self.stored.is_some() || self.scan_state != ScanState::More))
    }

    /// Advances the cache cursor by at least one event, stopping at the next match.
    fn find_next_cached(
        &mut self,
        now: Timestamp,
        is_late: impl Fn() -> bool,
    ) -> Result<(), ReadError> {
        let Some(from) = self.cursor.take() else { return Ok(()) };
        for cached in self.source.events.read(from) {
            let view = cached.event.view();
            if !self.limits.may_accept_older(view.created_at()) {
                self.cursor = None;
                break;
            }
            self.cursor = Some(Bound::Excluded(ResultOrder::of(view)));
            if self.is_wanted(&cached, now)? {
                self.cached = Some(cached.event);
                break;
            }
            if is_late() {
                break;
            }
        }
        Ok(())
    }

    fn is_wanted(&self, cached: &CachedEvent, now: Timestamp) -> Result<bool, ReadError> {
        let view = cached.event.view();
        Ok(cached.number <= self.ephemeral_seq
            && self.limits.filters.iter().any(|filter| filter.matches(view))
            && self.viewer.may_read(view)
            && !has_expired(view, now)
            && !self.source.policy.current().moderation.bans(cached.event.view())
            && self.source.store.snapshot()?.tombstone_against(view)?.is_none())
    }
}

/// Checks the `expiration` tag (NIP-40), which [`EventRef::is_expired`] ignores for ephemeral
/// events. A wallet that subscribes late must not receive an expired request.
fn has_expired(event: EventRef<'_>, now: Timestamp) -> bool {
    event.expiration_tag().is_some_and(|at| now >= at)
}

fn precedes(cached: Option<&Event>, stored: EventRef<'_>) -> bool {
    cached.is_some_and(|cached| ResultOrder::of(cached.view()) < ResultOrder::of(stored))
}

/// Tracks each filter's remaining limit, following the rules of [`ScanOptions`].
struct Limits {
    filters: Arc<[Filter]>,
    /// One for each filter.
    left: Vec<RemainingLimit>,
    /// The scan's ceiling after its first slice.
    first_ceiling: Option<Seq>,
}

#[derive(Default)]
struct RemainingLimit {
    events: u64,
    /// How many events may exceed the limit if they have the same `created_at` as the last one.
    extra_for_ties: u64,
    /// The `created_at` of the event that reached the limit.
    cutoff_time: Option<Timestamp>,
    includes_cached: bool,
}

impl Limits {
    fn new(filters: &Arc<[Filter]>, options: ScanOptions) -> Self {
        let left = filters.iter().map(|filter| RemainingLimit::new(filter, options)).collect();
        Self { filters: Arc::clone(filters), left, first_ceiling: None }
    }

    /// Counts an event against the filters that it matches. Returns false if all are exhausted.
    fn try_include(&mut self, seq: Seq, event: EventRef<'_>) -> bool {
        // Always send an event stored during the scan, because the fan-out will not deliver it.
        let mut is_taken = self.first_ceiling.is_some_and(|ceiling| seq > ceiling);
        for (filter, left) in self.filters.iter().zip(&mut self.left) {
            if left.can_accept_at(event.created_at()) && filter.matches(event) {
                left.count_event(event);
                is_taken = true;
            }
        }
        is_taken
    }

    /// Whether any filter can still accept an event created at or before `time`.
    fn may_accept_older(&self, time: Timestamp) -> bool {
        let mut filters = self.filters.iter().zip(&self.left);
        filters.any(|(filter, left)| left.can_accept_at(time) && filter.since <= Some(time))
    }

    /// Whether a limit was reached partly through cached events. The scan reports the other cases.
    fn is_truncated(&self) -> bool {
        self.left.iter().any(|left| left.includes_cached && left.cutoff_time.is_some())
    }
}

impl RemainingLimit {
    fn new(filter: &Filter, options: ScanOptions) -> Self {
        let max = options.max_limit.unwrap_or(u64::MAX);
        let (events, extra_for_ties) = match filter.limit {
            Some(limit) if limit < max => (limit, 0),
            None if !filter.names_events() => (options.default_limit.unwrap_or(max), max),
            _ => (max, max),
        };
        Self { events, extra_for_ties, ..Self::default() }
    }

    fn can_accept_at(&self, time: Timestamp) -> bool {
        self.events > 0 && self.cutoff_time.is_none_or(|last| time >= last)
    }

    fn count_event(&mut self, event: EventRef<'_>) {
        self.includes_cached |= event.kind().is_ephemeral();
        self.events -= 1;
        if self.events == 0 {
            self.events = std::mem::take(&mut self.extra_for_ties);
            self.cutoff_time = Some(event.created_at());
        }
    }
}

#[cfg(test)]
mod tests;
