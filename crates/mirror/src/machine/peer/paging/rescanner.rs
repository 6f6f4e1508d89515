//! Rereads a limited number of events in a synced span, newest first, to find backdated events. It
//! does not establish completeness.

use zeolite_client::LearnedLimits;
use zeolite_proto::EoseHint;

use super::page::Page;
use crate::machine::plan::span::Span;

/// Half of the smallest page that the mirror ever asks for, so no relay's cap is this low.
const SHORT_PAGE_EVENTS: usize = super::PAGE_EVENTS_MIN / 2;

#[derive(Debug)]
pub(super) struct Rescanner {
    /// The part of the span not read yet.
    rest: Option<Span>,
    budget: usize,
    /// The lowest limit for a page. A few hidden events can empty a small page, which mimics the end.
    limit_min: usize,
    is_budget_spent: bool,
    /// A page with fewer events is the last. Otherwise only an empty page is.
    last_page_below: usize,
}

impl Rescanner {
    pub(super) fn new(span: Span, budget: usize) -> Self {
        Self {
            rest: Some(span),
            budget,
            limit_min: (budget / 2).min(16),
            is_budget_spent: false,
            last_page_below: 0,
        }
    }

    pub(super) fn of_one_page(span: Span, limit: usize) -> Self {
        Self { limit_min: limit, ..Self::new(span, 1) }
    }

    /// Reads all removal requests. Relays hide none of those, so a very short page is the last.
    pub(super) fn of_requests(span: Span) -> Self {
        Self { last_page_below: SHORT_PAGE_EVENTS, ..Self::new(span, usize::MAX) }
    }

    pub(super) fn rest(&self) -> Option<Span> {
        self.rest
    }

    /// The span and the limit of the next page; `None` at the end.
    pub(super) fn next(&self, usual: usize) -> Option<(Span, usize)> {
        self.rest
            .filter(|_| !self.is_budget_spent)
            .map(|rest| (rest, self.budget.max(self.limit_min).min(usual).max(2)))
    }

    /// Handles a page. Returns the timestamp of a possibly truncated second that it skips.
    pub(super) fn handle_page(&mut self, page: &Page, known: &LearnedLimits) -> Option<u64> {
        let rest = self.rest?;
        let is_last = page.hint == EoseHint::Finish
            || page.len() < self.last_page_below.min(page.limit)
            || page.has_older_than(rest.since);
        self.rest = page.extent(rest).filter(|_| !is_last).and_then(|extent| {
            // Reread the oldest second, which may be truncated, unless that would repeat the page.
            let step = u64::from(extent.since == rest.until);
            Span::new(rest.since, extent.since.checked_sub(step)?)
        });
        self.budget = self.budget.saturating_sub(page.len());
        self.is_budget_spent = self.budget == 0;
        let may_be_cut = page.is_full() || 2 * page.slots_used() >= known.largest_answer();
        (may_be_cut && page.slots_used() > 1 && !page.has_older_than(rest.until))
            .then_some(rest.until)
    }
}
