//! A page request with its response, and the reports that pagination produces.

use std::collections::HashSet;

use zeolite_client::Bounds;
use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{EoseHint, Filter, Timestamp};

use crate::machine::plan::span::Span;
use crate::machine::plan::window::EventKey;
use crate::machine::results::evidence::PagingFlaw;

#[derive(Debug)]
pub(super) enum PagerReport {
    /// The span has been read completely. Holds its events, sorted.
    Read(Span, Vec<EventKey>),
    Unread(Span, PagingFlaw),
    /// The relay returned no events at all.
    Empty,
    /// Start a separate pager for this span.
    Spawn(Span),
    /// Delay the next request, because the last response may reflect a transient failure.
    BackOff,
}

/// The page size limits for one relay.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageSizes {
    pub usual: usize,
    /// The largest `limit` to try when the usual one is too small.
    pub max: usize,
    /// Maximum filters per request. Each filter is one page.
    pub filters: usize,
}

/// A request for the newest events of a span.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub span: Span,
    pub limit: usize,
    /// The range is widened by a second at each end, for a relay with exclusive bounds.
    pub is_widened: bool,
    /// The first filter covers `span`. Any others are probes with an earlier `until`.
    filters: Vec<Filter>,
    untimed_filter: Filter,
    /// The received events, in arrival order. They may lie outside `span`.
    items: Vec<EventKey>,
    distinct: HashSet<EventKey>,
    repeats: usize,
    pub hint: EoseHint,
}

impl Page {
    pub(super) fn new(untimed_filter: &Filter, span: Span, limit: usize, bounds: Bounds) -> Self {
        let untimed_filter = &*untimed_filter.without_and_tags();
        let slack = u64::from(bounds == Bounds::Exclusive);
        // Some relays treat `until: 0` as unbounded.
        let until = (span.until + slack).clamp(1, CREATED_AT_MAX);
        let in_flight = Span { since: span.since.saturating_sub(slack), until };
        // Match as loosely as the relay does: events that the mirror drops still fill the page.
        let mut as_answered = untimed_filter.clone();
        as_answered.imply_empty_d();
        Self {
            span,
            limit,
            is_widened: slack > 0,
            filters: vec![in_flight.bound(untimed_filter).limit(limit as u64)],
            untimed_filter: as_answered,
            items: Vec::new(),
            distinct: HashSet::new(),
            repeats: 0,
            hint: EoseHint::None,
        }
    }

    /// Adds a filter for each of `untils`, as many as fit in one request.
    pub(super) fn with_probes(
        mut self,
        untils: impl Iterator<Item = u64>,
        filters_max: usize,
        bytes_max: usize,
    ) -> Self {
        let first = self.filters[0].clone();
        let filters_max = filters_max.min(bytes_max / (first.to_string().len() + 32));
        let extra_probes = untils.map(|until| first.clone().until(Timestamp(until.max(1))));
        self.filters.extend(extra_probes.take(filters_max.saturating_sub(1)));
        self
    }

    pub(super) fn filters(&self) -> &[Filter] {
        &self.filters
    }

    /// Counts a duplicate toward `limit`, and returns true if it did. khatru's LMDB backend sends
    /// an event once per matching tag value, and every copy uses a slot in the page.
    pub(super) fn count_duplicate(&mut self, item: &EventKey) -> bool {
        let is_repeat = self.contains(item) && self.slots_used() < self.limit;
        self.repeats += usize::from(is_repeat);
        is_repeat
    }

    /// Adds an event. Returns false for a duplicate, or a filter mismatch other than in time.
    pub(super) fn add(&mut self, event: zeolite_proto::EventRef<'_>) -> bool {
        self.untimed_filter.matches(event) && self.add_key((event.created_at(), event.id()))
    }

    /// Returns false for a duplicate.
    pub(super) fn add_key(&mut self, item: EventKey) -> bool {
        let is_new = self.distinct.insert(item);
        if is_new {
            self.items.push(item);
        }
        is_new
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    /// The number of events counted toward `limit`, including duplicates.
    pub(super) fn slots_used(&self) -> usize {
        self.len() + self.repeats
    }

    pub(super) fn contains(&self, item: &EventKey) -> bool {
        self.distinct.contains(item)
    }

    pub(super) fn within(&self, span: Span) -> impl Iterator<Item = EventKey> + Clone {
        self.items.iter().copied().filter(move |(time, _)| span.contains(time.0))
    }

    /// The time range of this page's events within `span`.
    pub(super) fn extent(&self, span: Span) -> Option<Span> {
        self.within(span).map(|(time, _)| Span::second(time.0)).reduce(Span::hull)
    }

    pub(super) fn has_older_than(&self, time: u64) -> bool {
        self.items.iter().any(|item| item.0.0 < time)
    }

    pub(super) fn has_event_at(&self, time: u64) -> bool {
        self.within(Span::second(time)).next().is_some()
    }

    /// Whether the page has events newer than `until`. One stray event among others is tolerated.
    pub(super) fn ignores_until(&self) -> bool {
        let until = self.filters[0].until.unwrap_or(Timestamp(u64::MAX));
        let above = self.items.iter().filter(|(time, _)| *time > until).count();
        above > 1 || (above == 1 && self.len() == 1)
    }

    /// Whether events arrived oldest first, in which case `limit` may have selected the oldest.
    pub(super) fn is_ascending(&self) -> bool {
        let times = || self.items.iter().map(|(time, _)| *time);
        times().is_sorted() && times().next() < times().next_back()
    }

    pub(super) fn is_full(&self) -> bool {
        self.slots_used() >= self.limit || self.hint == EoseHint::More
    }
}
