//! One request of a reader, its answer, and what a reader reports.

use std::collections::HashSet;

use zeolite_client::Bounds;
use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{EoseHint, Filter, Timestamp};

use crate::machine::span::Span;
use crate::machine::window::Item;

/// Why a span cannot be read whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Flaw {
    /// One second has more events than a page.
    Dense,
    IgnoresUntil,
    /// The same request has different answers.
    Unsteady,
    /// Pages are empty because the relay hides all their events.
    Hidden,
    /// The relay answers the filter with nothing, and a narrower one with events.
    OnlyNarrow,
}

#[derive(Debug)]
pub(super) enum Report {
    /// All events of the span have come. They are sorted.
    Read(Span, Vec<Item>),
    Unread(Span, Flaw),
    /// The relay has shown no event at all.
    Empty,
    /// This span needs a reader of its own.
    Spawn(Span),
    /// The latest answer may be the work of a passing fault.
    Doubt,
}

/// The sizes of pages at this relay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub usual: usize,
    /// What may be tried where a usual page is not enough.
    pub most: usize,
    /// Pages in one request.
    pub filters: usize,
}

/// A request for the newest events of a span.
#[derive(Clone, Debug)]
pub(super) struct Page {
    pub span: Span,
    pub limit: usize,
    /// The request is a second wider on both sides, for a relay that leaves the bounds out.
    pub is_widened: bool,
    /// The first is for the span. Others are for parts of it.
    filters: Vec<Filter>,
    timeless: Filter,
    /// The events that have come, in their order. Their times need not match.
    items: Vec<Item>,
    distinct: HashSet<Item>,
    repeats: usize,
    pub hint: EoseHint,
}

impl Page {
    pub(super) fn new(timeless: &Filter, span: Span, limit: usize, bounds: Bounds) -> Self {
        let slack = u64::from(bounds == Bounds::Exclusive);
        // Some relays take an `until` of 0 for no bound.
        let until = (span.until + slack).clamp(1, CREATED_AT_MAX);
        let asked = Span { since: span.since.saturating_sub(slack), until };
        // Whatever the relay takes for a match fills the page, also if the mirror drops it.
        let mut as_answered = timeless.clone();
        as_answered.imply_empty_d();
        Self {
            span,
            limit,
            is_widened: slack > 0,
            filters: vec![asked.bound(timeless).limit(limit as u64)],
            timeless: as_answered,
            items: Vec::new(),
            distinct: HashSet::new(),
            repeats: 0,
            hint: EoseHint::None,
        }
    }

    /// Also asks for the pages that begin at these earlier seconds, as far as one request has room.
    pub(super) fn with_further(
        mut self,
        untils: impl Iterator<Item = u64>,
        filters_max: usize,
        bytes_max: usize,
    ) -> Self {
        let first = self.filters[0].clone();
        let filters_max = filters_max.min(bytes_max / (first.to_string().len() + 32));
        let further = untils.map(|until| first.clone().until(Timestamp(until.max(1))));
        self.filters.extend(further.take(filters_max.saturating_sub(1)));
        self
    }

    pub(super) fn filters(&self) -> &[Filter] {
        &self.filters
    }

    /// Counts an event that has come before, up to the limit. khatru's LMDB backend sends an event once for each
    /// tag value that it matches, and every copy takes a place in the page.
    pub(super) fn take_repeat(&mut self, item: &Item) -> bool {
        let is_repeat = self.contains(item) && self.places() < self.limit;
        self.repeats += usize::from(is_repeat);
        is_repeat
    }

    /// Notes an event of the answer. False if it has come before, or does not match at any time.
    pub(super) fn take(&mut self, event: zeolite_proto::EventRef<'_>) -> bool {
        let item = (event.created_at(), event.id());
        let is_good = self.timeless.matches(event) && self.distinct.insert(item);
        if is_good {
            self.items.push(item);
        }
        is_good
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    /// How much of the limit the relay has used.
    pub(super) fn places(&self) -> usize {
        self.len() + self.repeats
    }

    pub(super) fn contains(&self, item: &Item) -> bool {
        self.distinct.contains(item)
    }

    pub(super) fn within(&self, span: Span) -> impl Iterator<Item = Item> + Clone {
        self.items.iter().copied().filter(move |(time, _)| span.contains(time.0))
    }

    /// The oldest and the newest time of its events in the span.
    pub(super) fn extent(&self, span: Span) -> Option<Span> {
        self.within(span).map(|(time, _)| Span::second(time.0)).reduce(Span::hull)
    }

    pub(super) fn reaches_below(&self, time: u64) -> bool {
        self.items.iter().any(|item| item.0.0 < time)
    }

    pub(super) fn has_second(&self, time: u64) -> bool {
        self.within(Span::second(time)).next().is_some()
    }

    /// Whether it has more events above its `until` than one that has gone astray.
    pub(super) fn ignores_until(&self) -> bool {
        let until = self.filters[0].until.unwrap_or(Timestamp(u64::MAX));
        let above = self.items.iter().filter(|(time, _)| *time > until).count();
        above > 1 || (above == 1 && self.len() == 1)
    }

    /// Whether the oldest event has come first. The relay may have chosen the oldest ones then.
    pub(super) fn is_ascending(&self) -> bool {
        let times = || self.items.iter().map(|(time, _)| *time);
        times().is_sorted() && times().next() < times().next_back()
    }

    pub(super) fn is_full(&self) -> bool {
        self.places() >= self.limit || self.hint == EoseHint::More
    }
}
