//! Paginates through one time span, newest first, and decides whether it was read completely.
//!
//! ```text
//!   Page --nothing new--> ProbeBoundary --nothing older--> Below --empty--> Search --> Narrow or Confirm
//!    ^ |                    |                                |                |          |
//!    +-+--------------------+------------ events ------------+----------------+----------+
//! ```
//!
//! Each page overlaps the previous one by a few events. This keeps events that share the last timestamp from being
//! skipped, and exposes a relay whose responses are inconsistent. A short page proves nothing. A span is complete when
//! a page reaches below it, when the relay says so (NIP-67), or when every way of requesting older events returns none
//! although the relay still returns a known event.

mod end_of_span;
mod stall;

use std::collections::HashSet;

use zeolite_client::{Bounds, LearnedLimits};
use zeolite_proto::{EoseHint, Event, Filter, Timestamp};

use super::backward_search::BackwardSearch;
use super::consistency::Consistency;
use super::page::{Page, PageSizes, PagerReport};
use super::search_effort::{SeenEvents, narrower};
use crate::machine::plan::span::Span;
use crate::machine::plan::window::{EventKey, Window};
use crate::machine::results::evidence::PagingFlaw;

/// The first `limit` for a chunk whose history is already synced, where little is usually new.
const SMALL_LIMIT: usize = 4;

/// The first `limit` for a recent gap. It is large, so that hidden events do not fill the page.
const RECENT_GAP_LIMIT: usize = 100;

/// The `limit` for requesting a known event again, which leaves room for some hidden events.
const CONFIRM_LIMIT: usize = 32;

/// The factor by which the limit grows after a page with new events.
const LIMIT_GROWTH: usize = 8;

/// Maximum consecutive requests that don't move the cursor. A [`BackwardSearch`] takes about 200.
const STALLS_MAX: u32 = 400;

/// Maximum events received but not yet reported: three pages of the largest size, or 5 MB including `overlap`.
const ITEMS_MAX: usize = 64 * 1024;

/// When a span is split, the newer part is sized to hold about this many pages.
const PAGES_BEFORE_SPLIT: u64 = 8;

/// The time range requested for a second with many events, and the consecutive failures that trigger this request. The
/// relay chorus accepts a large limit only for a range of less than two hours.
const SHORT_SPAN_S: u64 = 7_000;
const FAILURES_BEFORE_SHORT_SPAN: u32 = 2;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::machine) struct PagerOptions {
    pub past: Past,
    /// Whether to search past an empty page. With many chunks, only the first few do.
    pub is_thorough: bool,
}

/// Whether the history of a window's chunk has been synced before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::machine) enum Past {
    Unread,
    #[default]
    Read,
    /// The window is the short gap since a collector's last sync. An empty page ends it: searching
    /// further would refetch known events at every relay, and the next audit rereads the window.
    JustRead,
}

/// Statistics on the pages that contained new events.
#[derive(Debug, Default)]
struct PageStats {
    count: u64,
    /// The seconds spanned by the last page with new events.
    seconds: u64,
    /// The last page held fewer events than the relay could have returned.
    was_short: bool,
    /// The last page was at least half full. Hidden events make nearly every page a little short.
    was_large: bool,
}

#[derive(Debug)]
enum Step {
    Page,
    /// Requests the cursor's second again, without `since`, to see whether the response reaches older events. The limit
    /// allows for `repeats` events that the relay sends twice.
    ProbeBoundary {
        repeats: usize,
    },
    /// Requests a short range that ends at the cursor, because the relay fails on large pages over long ranges.
    ShortSpan,
    /// Requests the events below the cursor, without `since`. A non-zero `edge` is the size of a page that may have
    /// been truncated within the cursor's second.
    Below {
        edge: usize,
    },
    Search(BackwardSearch),
    /// Tries a narrower filter, because the relay has returned no events at all.
    Narrow,
    /// Requests the known event with this timestamp again. A broken relay returns nothing for any request.
    Confirm(u64),
    Done,
}

#[derive(Debug)]
pub(super) struct Pager {
    window: Window,
    options: PagerOptions,
    step: Step,
    /// Everything newer than this timestamp has been read.
    cursor: u64,
    /// The cursor before the last page. Everything newer has been reported.
    reported: u64,
    /// The timestamp at which the next page begins.
    until: u64,
    /// The received events up to `until`, which the next page should repeat.
    overlap: HashSet<EventKey>,
    /// The events received but not yet reported.
    items: Vec<EventKey>,
    /// The limit of the next page, if it is not the usual one.
    limit: Option<usize>,
    stats: PageStats,
    consistency: Consistency,
    stalls: u32,
    /// Consecutive pages that the relay has failed to serve.
    failures: u32,
    /// A page was requested on the assumption that `since` and `until` are inclusive.
    trusts_bounds: bool,
    seen: SeenEvents,
    /// The timestamp of the oldest event received by this pager, or by the one that it was split from.
    known_event: Option<u64>,
    /// The latest page held only known events and had room for more, so the relay was working at the cursor.
    has_seen_end: bool,
    /// The unreported part of the span is being read a second time, because its end was in doubt.
    is_rereading: bool,
}

impl Pager {
    pub(super) fn new(window: Window, options: PagerOptions) -> Self {
        let Span { since, until } = window.span;
        let is_continuation = options.past != Past::Unread && since > 0;
        let first_limit =
            if options.past == Past::JustRead { RECENT_GAP_LIMIT } else { SMALL_LIMIT };
        Self {
            window,
            options,
            step: Step::Page,
            cursor: until,
            reported: until,
            until,
            overlap: HashSet::new(),
            items: Vec::new(),
            limit: is_continuation.then_some(first_limit),
            stats: PageStats::default(),
            consistency: Consistency::default(),
            stalls: 0,
            failures: 0,
            trusts_bounds: false,
            seen: SeenEvents::default(),
            known_event: None,
            has_seen_end: false,
            is_rereading: false,
        }
    }

    fn since(&self) -> u64 {
        self.window.span.since
    }

    /// Whether an event is in the unreported part of the span, and is not a repeat from the overlap.
    pub(super) fn is_new(&self, item: &EventKey) -> bool {
        (self.since()..=self.reported).contains(&item.0.0)
            && !self.overlap.contains(item)
            && !matches!(self.step, Step::Confirm(_))
    }

    pub(super) fn record_seen(&mut self, event: &Event) {
        self.seen.add(event);
    }

    /// The next request; `None` at the end.
    pub(super) fn next(&self, sizes: PageSizes, known: &LearnedLimits) -> Option<Page> {
        let quirks = known.quirks();
        let page = |filter: &Filter, since, until, limit| {
            Page::new(filter, Span { since, until }, limit, quirks.bounds)
        };
        let filter = &self.window.chunk.filter;
        let since = self.since();
        // Without `since`, a relay that ignores `limit` would send its whole history.
        let open = if quirks.ignores_limit { since } else { 0 };
        Some(match &self.step {
            Step::Page => {
                page(filter, since, self.until, self.limit.unwrap_or(sizes.usual).min(sizes.max))
            }
            Step::ProbeBoundary { repeats } => {
                page(filter, open, self.cursor, sizes.max.min(self.overlap.len() + repeats + 2))
            }
            Step::ShortSpan => {
                page(filter, self.cursor.saturating_sub(SHORT_SPAN_S), self.cursor, sizes.max)
            }
            Step::Below { .. } => {
                // Until an event arrives, the relay's bounds may be exclusive, and all events may lie exactly on them.
                let may_be_exclusive =
                    quirks.bounds == Bounds::Unknown && self.has_seen_no_events();
                let bounds = if may_be_exclusive { Bounds::Exclusive } else { quirks.bounds };
                let limit = if since == 0 { sizes.usual } else { 2 };
                // nostr-relay returns nothing for an empty filter, so send a `since` of at least 1.
                let is_bare = filter.value_count() == 0 && self.until == Span::ALL.until;
                let open = if is_bare { open.max(2) } else { open };
                Page::new(filter, Span { since: open, until: self.until }, limit, bounds)
            }
            Step::Search(backward_search) => {
                page(filter, open, backward_search.until(), sizes.usual).with_probes(
                    backward_search.extra_probes(),
                    sizes.filters,
                    known.request_bytes_max(),
                )
            }
            Step::Narrow => page(&narrower(filter), since, self.reported, 2),
            Step::Confirm(time) => {
                let bounds = if quirks.bounds == Bounds::Inclusive {
                    quirks.bounds
                } else {
                    Bounds::Exclusive
                };
                let span = Span { since: open.min(*time), until: *time };
                Page::new(filter, span, CONFIRM_LIMIT.min(sizes.max), bounds)
            }
            Step::Done => return None,
        })
    }

    /// Requests fewer events or pages at once, after the relay has failed to serve `page`.
    pub(super) fn shrink_request(&mut self, page: &Page, usual: usize) {
        if let Step::Search(backward_search) = &mut self.step {
            return backward_search.disable_batching();
        }
        self.failures += 1;
        let at_cursor = self.overlap.iter().filter(|(time, _)| time.0 == self.cursor).count();
        let is_crowded =
            2 * at_cursor > usual && matches!(self.step, Step::Page | Step::ProbeBoundary { .. });
        if is_crowded && self.failures >= FAILURES_BEFORE_SHORT_SPAN {
            self.step = Step::ShortSpan;
        }
        self.limit = Some((page.limit / 2).min(usual).max(SMALL_LIMIT).max(2 * self.overlap.len()));
    }

    /// Splits off the part of the span below the next few pages, so that it can be read concurrently.
    pub(super) fn split(&mut self) -> Option<Self> {
        let kept = self.stats.seconds.checked_mul(PAGES_BEFORE_SPLIT)?;
        let is_steady =
            self.stats.count >= 2 && !self.consistency.has_mismatches() && self.limit.is_none();
        let is_long = self.cursor - self.since() > kept.checked_mul(2)?;
        if !matches!(self.step, Step::Page) || !is_steady || !self.stats.was_large || !is_long {
            return None;
        }
        let (older, newer) = self.window.span.cut(self.cursor - kept);
        self.window.span = newer;
        let older = self.spawn(older);
        Some(Self { limit: None, known_event: self.known_event, ..older })
    }

    /// A pager for another span of the same chunk.
    pub(super) fn spawn(&self, span: Span) -> Self {
        let past = if self.options.past == Past::Unread { Past::Read } else { self.options.past };
        Self::new(self.window.over(span), PagerOptions { past, ..self.options })
    }

    /// Handles the response to a page request. `wall` is the current Unix time.
    pub(super) fn handle_page(
        &mut self,
        page: &Page,
        sizes: PageSizes,
        wall: Timestamp,
        known: &mut LearnedLimits,
    ) -> Vec<PagerReport> {
        let mut reports = Vec::new();
        let out = &mut reports;
        let inside = Span { since: self.since(), until: page.span.until };
        self.items.extend(page.within(inside).filter(|item| !self.overlap.contains(item)));
        let extent = page.extent(inside);
        let bounds = &mut known.quirks_mut().bounds;
        self.stalls += 1;
        self.failures = 0;
        self.trusts_bounds |= !page.is_widened;
        if self.stalls > STALLS_MAX {
            self.give_up(PagingFlaw::Unsteady, out);
        } else if self.items.len() > ITEMS_MAX {
            self.give_up(PagingFlaw::Dense, out);
        } else if *bounds == Bounds::Exclusive
            && page.has_event_at(inside.until + 1)
            && !page.ignores_until()
        {
            *bounds = Bounds::Inclusive;
        } else {
            match &mut self.step {
                Step::Page | Step::ProbeBoundary { .. } => {
                    self.process_page(page, sizes, known, out)
                }
                Step::ShortSpan => self.handle_short_span(page, known, out),
                Step::Below { edge } => {
                    let edge = *edge;
                    self.handle_older_page(page, edge, (sizes, wall), known, out);
                }
                Step::Search(backward_search) => {
                    let outcome = backward_search.handle_response(
                        page.filters().len(),
                        page.extent(page.span).map(|extent| extent.until),
                    );
                    self.handle_search_outcome(outcome, known, out);
                }
                Step::Narrow => self.handle_fallback_page(extent.is_some(), out),
                Step::Confirm(time) => {
                    let time = *time;
                    self.handle_confirmation(page, time, out);
                }
                Step::Done => {}
            }
        }
        reports
    }

    fn process_page(
        &mut self,
        page: &Page,
        sizes: PageSizes,
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        if matches!(self.step, Step::Page)
            && !page.ignores_until()
            && !self.check_overlap(page, known, out)
        {
            return;
        }
        let inside = Span { since: self.since(), until: page.span.until };
        if self.stats.count == 0 && page.is_ascending() && page.hint != EoseHint::Finish {
            self.split_off_newer(page, out);
        }
        if page.hint == EoseHint::Finish || page.has_older_than(self.since()) {
            return self.finish(out);
        }
        let inside = Span { until: inside.until.min(self.reported), ..inside };
        if page.within(inside).any(|item| !self.overlap.contains(&item)) {
            self.advance(page, inside, sizes, known, out);
        } else if page.ignores_until() {
            if page.limit < sizes.max {
                self.step = Step::Page;
                self.until = self.cursor;
                self.limit = Some(sizes.max);
            } else {
                self.give_up(PagingFlaw::IgnoresUntil, out);
            }
        } else if !self.should_repeat_page() {
            self.handle_stall(page, sizes, known, out);
        }
    }

    /// Whether to repeat the last request, to see if a mismatch between pages was a one-off.
    fn should_repeat_page(&self) -> bool {
        matches!(self.step, Step::Page)
            && !self.overlap.is_empty()
            && self.consistency.is_undecided()
    }

    /// Checks a page's overlap with the previous page. If they disagree, the previous page is requested again.
    fn check_overlap(
        &mut self,
        page: &Page,
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) -> bool {
        if self.overlap.is_empty() || self.consistency.is_inconsistent() {
            return true;
        }
        let bounds = &mut known.quirks_mut().bounds;
        if *bounds == Bounds::Unknown {
            if page.has_event_at(self.until) {
                *bounds = Bounds::Inclusive;
            } else if !self.differs_before(self.until, page) {
                // Only the events at exactly `until` are missing, so the bound is exclusive.
                *bounds = Bounds::Exclusive;
            }
        }
        if *bounds == Bounds::Exclusive && std::mem::take(&mut self.trusts_bounds) {
            self.resume_at(self.reported);
            return false;
        }
        if !self.differs_before(self.until + 1, page) {
            self.consistency.record_agreement();
            return true;
        }
        self.consistency.record_disagreement();
        out.push(PagerReport::BackOff);
        if self.consistency.is_inconsistent() {
            out.push(PagerReport::Unread(self.window.span, PagingFlaw::Unsteady));
        }
        self.resume_at(self.reported);
        false
    }

    /// Whether this page and the previous one differ in the part of their overlap that is older than `end`.
    fn differs_before(&self, end: u64, page: &Page) -> bool {
        let is_new = |item: EventKey| item.0.0 > self.cursor && !self.overlap.contains(&item);
        let has_more = page.within(Span::ALL).filter(|(time, _)| time.0 < end).any(is_new);
        let oldest = page.extent(Span::ALL).map_or(0, |extent| extent.since);
        let is_lost = |item: &EventKey| item.0.0 > oldest && !page.contains(item);
        let has_less = self.overlap.iter().filter(|(time, _)| time.0 < end).any(is_lost);
        has_more || has_less
    }

    /// For a relay that returns the oldest events first, hands the span above this page to another pager.
    fn split_off_newer(&mut self, page: &Page, out: &mut Vec<PagerReport>) {
        let extent = page.extent(self.window.span);
        if let Some(newest) =
            extent.map(|extent| extent.until).filter(|newest| *newest > self.since())
        {
            let (older, newer) = self.window.span.cut(newest);
            out.push(PagerReport::Spawn(newer));
            self.window.span = older;
            self.reported = older.until;
            self.resume_at(older.until);
        }
    }

    /// Moves the cursor to the oldest event of a page that contained new events.
    fn advance(
        &mut self,
        page: &Page,
        inside: Span,
        sizes: PageSizes,
        known: &mut LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        let mut times: Vec<u64> = page.within(inside).map(|(time, _)| time.0).collect();
        times.sort_unstable();
        let (Some(&oldest), Some(&newest)) = (times.first(), times.last()) else { return };
        if oldest < self.cursor {
            known.quirks_mut().hides_events |= self.stats.was_short;
            self.report_newer_than(self.cursor, out);
            self.cursor = oldest;
        }
        self.known_event = Some(oldest);
        self.has_seen_end = false;
        // Use a large overlap on the first pages, and while the page size is reduced.
        let is_early = self.options.past == Past::Unread
            && (self.reported == self.window.span.until || self.limit.is_some());
        let overlap = self.consistency.overlap(times.len(), is_early);
        self.until = times[overlap].max(self.cursor);
        self.overlap.extend(page.within(inside));
        self.overlap.retain(|(time, _)| time.0 <= self.until);
        self.stats.count += 1;
        self.stats.seconds = (newest - oldest).max(1);
        let full = page.limit.min(known.largest_answer());
        self.stats.was_short = page.slots_used() < full;
        self.stats.was_large = 2 * page.slots_used() >= full;
        // The limit grows even after a short page, because small pages overlap too little to reveal lost events.
        let grown = self.limit.map(|limit| limit * LIMIT_GROWTH);
        self.limit = grown.filter(|limit| *limit < sizes.usual);
        self.step = Step::Page;
    }

    fn handle_short_span(
        &mut self,
        page: &Page,
        known: &LearnedLimits,
        out: &mut Vec<PagerReport>,
    ) {
        if page.ignores_until() {
            return self.give_up(PagingFlaw::IgnoresUntil, out);
        }
        let second = Span::second(self.cursor);
        let has_known =
            self.overlap.iter().all(|item| !second.contains(item.0.0) || page.contains(item));
        let may_be_cut = page.is_full() || known.is_cap(page.slots_used());
        if !has_known || (may_be_cut && !page.has_older_than(self.cursor)) {
            out.push(PagerReport::Unread(second, PagingFlaw::Dense));
        }
        self.limit = None;
        self.step_past_cursor(Step::Page, out);
    }

    /// Whether the relay has never returned an event for this chunk.
    fn has_seen_no_events(&self) -> bool {
        self.options.past == Past::Unread && self.stats.count == 0
    }

    fn resume_at(&mut self, until: u64) {
        self.cursor = until;
        self.until = until;
        self.overlap.clear();
        self.stats.was_short = false;
        self.step = Step::Page;
    }

    fn report_newer_than(&mut self, second: u64, out: &mut Vec<PagerReport>) {
        if let Some(span) = Span::new(second + 1, self.reported) {
            self.report(span, out);
            self.reported = second;
            self.stalls = 0;
            self.is_rereading = false;
        }
    }

    fn report(&mut self, span: Span, out: &mut Vec<PagerReport>) {
        let items = self.items.extract_if(.., |(time, _)| time.0 >= span.since);
        let mut items: Vec<EventKey> = items.filter(|(time, _)| span.contains(time.0)).collect();
        items.sort_unstable();
        items.dedup();
        out.push(PagerReport::Read(span, items));
    }

    fn finish(&mut self, out: &mut Vec<PagerReport>) {
        if self.has_seen_no_events() && self.items.is_empty() {
            out.push(PagerReport::Empty);
        } else {
            self.report(Span { since: self.since(), until: self.reported }, out);
        }
        self.step = Step::Done;
    }

    fn give_up(&mut self, flaw: PagingFlaw, out: &mut Vec<PagerReport>) {
        out.push(PagerReport::Unread(Span { since: self.since(), until: self.cursor }, flaw));
        self.report(Span { since: self.since(), until: self.reported }, out);
        self.step = Step::Done;
    }
}
