//! Paginates through several windows concurrently with `REQ`.

mod backward_search;
mod consistency;
mod page;
mod pager;
mod rescanner;
mod search_effort;

use std::collections::VecDeque;

use zeolite_client::{Client, Ending, Refusal, Refused, RequestId, Requester, is_rare};
use zeolite_proto::{EoseHint, Event, Timestamp};

use self::page::{Page, PageSizes, PagerReport};
use self::pager::Pager;
pub(in crate::machine) use self::pager::{PagerOptions, Past};
use self::rescanner::Rescanner;
use super::probe::far_exceeds_limit;
use crate::limits::Limits;
use crate::machine::limits::{FILTERS_MAX, PAGES_IN_FLIGHT_MAX};
use crate::machine::plan::span::Span;
use crate::machine::plan::window::{ChunkKey, EventKey, Window};
use crate::machine::results::evidence::PagingFlaw;

/// The page size for a relay that advertises no `max_limit`.
const PAGE_EVENTS_DEFAULT: usize = 500;

/// The minimum page size, and the divisor applied to the size after each rejection.
const PAGE_EVENTS_MIN: usize = 10;
const PAGE_SHRINK_FACTOR: usize = 5;

/// The page size after a larger page fails. chorus rejects larger ones as scraping, with `error:`.
const PAGE_EVENTS_REDUCED: usize = 100;

/// Exponential backoff base: after the nth failure of a large page, 8^n pages stay small.
const SMALL_PAGE_BACKOFF_BASE: u64 = 8;

/// Maximum events accepted beyond a page's `limit`, which some relays ignore. 16 Ki items of 40 B
/// in three lists take 2 MB.
const EXCESS_EVENTS_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub(in crate::machine) enum PageEvent {
    Requested,
    Received(Event, ChunkKey),
    /// The window has been read completely. Holds its events, sorted.
    Read(Window, Vec<EventKey>),
    Unread(Window, PagingFlaw),
    /// The relay returned no events for a chunk that has never been synced.
    Empty(Window),
    /// A [`Paging::rescan`] has finished. Holds the span that it did not reach.
    Rescanned(Window, Option<Span>),
    /// A rescan skipped the rest of a second whose events fill a whole page.
    Crowded(Window),
    Refused(Window, Refused),
}

/// The result of adding a received event to its page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddEventResult {
    Accepted,
    Unsolicited,
    /// The relay has far exceeded `limit`, and only disconnecting will stop it.
    Overflow,
}

#[derive(Debug)]
enum Method {
    Whole(Box<Pager>),
    Rescan(Rescanner),
}

#[derive(Debug)]
struct Reader {
    window: Window,
    method: Method,
    in_flight: Option<(RequestId, Page)>,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Paging {
    limits: Limits,
    /// One reader per window. Only the first `PAGES_IN_FLIGHT_MAX` are active.
    readers: VecDeque<Reader>,
    /// The reduced page size limit after a rejection.
    page_events_max: Option<usize>,
    /// The reduced number of filters per request, after a larger request was rate-limited.
    filters_max: Option<usize>,
    /// How many more pages use the reduced size, and how often that size has been imposed.
    reduced_pages_left: u64,
    reductions: u32,
    /// How many pages have held an event.
    pub pages_with_events: u64,
    events: VecDeque<PageEvent>,
}

impl Paging {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { limits: limits.clone(), ..Self::default() }
    }

    pub(super) fn poll(&mut self) -> Option<PageEvent> {
        self.events.pop_front()
    }

    pub(in crate::machine) fn read(&mut self, window: Window, options: PagerOptions) {
        let method = Method::Whole(Box::new(Pager::new(window.clone(), options)));
        self.readers.push_back(Reader { window, method, in_flight: None });
    }

    /// Reads about `budget` of the newest events of a window.
    pub(in crate::machine) fn rescan(&mut self, window: Window, budget: usize) {
        let method = Method::Rescan(Rescanner::new(window.span, budget));
        self.readers.push_back(Reader { window, method, in_flight: None });
    }

    /// Like [`Self::rescan`], with a single request.
    pub(in crate::machine) fn rescan_one_page(&mut self, window: Window, limit: usize) {
        let method = Method::Rescan(Rescanner::of_one_page(window.span, limit));
        self.readers.push_back(Reader { window, method, in_flight: None });
    }

    /// Like [`Self::rescan`] without a budget, for a window of removal requests.
    pub(in crate::machine) fn read_requests(&mut self, window: Window) {
        let method = Method::Rescan(Rescanner::of_requests(window.span));
        self.readers.push_back(Reader { window, method, in_flight: None });
    }

    pub(in crate::machine) fn is_idle(&self) -> bool {
        self.readers.is_empty() && self.events.is_empty()
    }

    fn pages(&self) -> impl Iterator<Item = &(RequestId, Page)> {
        self.readers.iter().take(PAGES_IN_FLIGHT_MAX).filter_map(|reader| reader.in_flight.as_ref())
    }

    /// The number of events requested but not yet received.
    pub(super) fn in_flight(&self) -> usize {
        self.pages().map(|(_, page)| page.limit.saturating_sub(page.len())).sum()
    }

    /// Discards the pages in flight, so that they are requested again.
    pub(super) fn requeue_in_flight(&mut self) {
        self.readers.iter_mut().for_each(|reader| reader.in_flight = None);
    }

    pub(super) fn clear(&mut self, client: &mut Client) {
        self.pages().for_each(|(request, _)| client.close(*request));
        let Self { filters_max, pages_with_events, .. } = *self;
        *self = Self { filters_max, pages_with_events, ..Self::new(&self.limits) };
    }

    fn sizes(&self, client: &Client) -> PageSizes {
        let known = client.known();
        let own = self.limits.page_events_max.min(self.limits.ingest_events_max);
        let others = [known.results_max(), self.page_events_max].into_iter().flatten();
        let max = others.fold(own, usize::min).max(1);
        let mut usual = known.results_max().unwrap_or(PAGE_EVENTS_DEFAULT);
        if self.reduced_pages_left > 0 {
            usual = usual.min(PAGE_EVENTS_REDUCED);
        }
        let usual = usual.min(max).min(known.flight_events_max().max(PAGE_EVENTS_MIN));
        PageSizes { usual, max, filters: self.filters_max.unwrap_or(FILTERS_MAX) }
    }

    /// Requests each window's next page, if it fits in `capacity` or nothing else is in flight.
    pub(super) fn pump(&mut self, mut capacity: usize, mut is_alone: bool, client: &mut Client) {
        let sizes = self.sizes(client);
        let mut at = 0;
        while at < self.readers.len().min(PAGES_IN_FLIGHT_MAX) {
            if self.readers[at].in_flight.is_some() {
                at += 1;
                continue;
            }
            self.split(at);
            let reader = &mut self.readers[at];
            let page = reader.next(sizes, client).expect("a reader is removed after its last page");
            if !client.may_ask() || (capacity < page.limit && !is_alone) {
                return;
            }
            capacity = capacity.saturating_sub(page.limit);
            is_alone = false;
            let request = client.ask(Requester::Paging, page.filters());
            reader.in_flight = Some((request, page));
            self.events.push_back(PageEvent::Requested);
        }
    }

    fn split(&mut self, at: usize) {
        let has_room = self.readers.len() < PAGES_IN_FLIGHT_MAX;
        if let Reader { window, method: Method::Whole(pager), .. } = &mut self.readers[at]
            && has_room
            && let Some(older) = pager.split()
        {
            let method = Method::Whole(Box::new(older));
            let window = window.clone();
            self.readers.push_back(Reader { window, method, in_flight: None });
        }
    }

    fn remove(&mut self, at: usize) {
        if let Some(Reader { window, method: Method::Rescan(rescanner), .. }) =
            self.readers.remove(at)
        {
            self.events.push_back(PageEvent::Rescanned(window, rescanner.rest()));
        }
    }

    fn find(&self, request: RequestId) -> Option<usize> {
        let owns =
            |reader: &Reader| reader.in_flight.as_ref().is_some_and(|(id, _)| *id == request);
        self.readers.iter().take(PAGES_IN_FLIGHT_MAX).position(owns)
    }

    pub(super) fn handle_event(
        &mut self,
        request: RequestId,
        event: Event,
        wall: Timestamp,
        client: &mut Client,
    ) -> AddEventResult {
        let Some(at) = self.find(request) else { return AddEventResult::Unsolicited };
        let Reader { window, method, in_flight: Some((_, page)) } = &mut self.readers[at] else {
            return AddEventResult::Unsolicited;
        };
        let item = (event.created_at(), event.id());
        if page.count_duplicate(&item) {
            return AddEventResult::Accepted;
        }
        if !page.add(event.view()) {
            return AddEventResult::Unsolicited;
        }
        client.note_progress();
        let is_new = match method {
            Method::Whole(pager) => pager.is_new(&item),
            Method::Rescan(_) => page.span.contains(item.0.0),
        };
        if is_new {
            if let Method::Whole(pager) = method {
                pager.record_seen(&event);
            }
            self.events.push_back(PageEvent::Received(event, window.chunk.key));
        }
        if page.len() <= page.limit + EXCESS_EVENTS_MAX {
            return AddEventResult::Accepted;
        }
        // Treat the events received so far as a normal page.
        client.close(request);
        self.handle_end(
            request,
            Ending::Answered { hint: EoseHint::More, is_clean: true },
            wall,
            client,
        );
        AddEventResult::Overflow
    }

    /// Lets an event that can never be valid take its place in the page. Returns true if it is new.
    pub(super) fn handle_invalid(&mut self, request: RequestId, item: EventKey) -> bool {
        let Some(at) = self.find(request) else { return false };
        let Reader { method, in_flight: Some((_, page)), .. } = &mut self.readers[at] else {
            return false;
        };
        page.len() < page.limit + EXCESS_EVENTS_MAX
            && page.add_key(item)
            && matches!(method, Method::Whole(pager) if pager.is_new(&item))
    }

    pub(super) fn handle_end(
        &mut self,
        request: RequestId,
        ending: Ending,
        wall: Timestamp,
        client: &mut Client,
    ) {
        let Some(at) = self.find(request) else { return };
        let Some((_, mut page)) = self.readers[at].in_flight.take() else { return };
        // Treat a rejection of the pager's fallback query for common kinds as an empty page.
        let is_trial = page.filters()[0].kinds != self.readers[at].window.chunk.filter.kinds;
        let ending = match ending {
            Ending::Refused(refused)
                if is_trial && (refused.is_objection() || !refused.kind.may_pass()) =>
            {
                Ending::Answered { hint: EoseHint::None, is_clean: false }
            }
            ending => ending,
        };
        match ending {
            Ending::Answered { hint, .. } => {
                page.hint = hint;
                self.reduced_pages_left = self.reduced_pages_left.saturating_sub(1);
                self.handle_page(at, &page, wall, client);
                if self.readers[at].next(self.sizes(client), client).is_none() {
                    self.remove(at);
                }
            }
            Ending::Refused(refused) if page.filters().len() == 1 => {
                let may_be_size = !refused.is_about_kinds()
                    && !is_rare(&page.filters()[0])
                    && !matches!(
                        refused.kind,
                        Refusal::Auth | Refusal::LongList | Refusal::RateLimited | Refusal::Crowded
                    );
                if may_be_size && page.limit > PAGE_EVENTS_MIN {
                    self.page_events_max =
                        Some(PAGE_EVENTS_MIN.max(page.limit / PAGE_SHRINK_FACTOR));
                } else if let Some(Reader { window, .. }) = self.readers.remove(at) {
                    self.page_events_max = None;
                    self.events.push_back(PageEvent::Refused(window.over(page.span), refused));
                }
            }
            // Some relays rate-limit per filter, and would never accept this many in one request.
            Ending::Again(Refusal::RateLimited) if page.filters().len() > 1 => {
                self.filters_max = Some(page.filters().len() / 2);
            }
            // Keep the page size, since smaller pages would only need more requests.
            Ending::Again(Refusal::RateLimited | Refusal::Crowded | Refusal::Auth) => {}
            Ending::Again(_) | Ending::Refused(_) => {
                if page.limit > PAGE_EVENTS_REDUCED && self.reduced_pages_left == 0 {
                    self.reductions += 1;
                    self.reduced_pages_left =
                        SMALL_PAGE_BACKOFF_BASE.saturating_pow(self.reductions);
                }
                let usual = self.sizes(client).usual;
                if let Method::Whole(pager) = &mut self.readers[at].method {
                    pager.shrink_request(&page, usual);
                }
            }
        }
    }

    fn handle_page(&mut self, at: usize, page: &Page, wall: Timestamp, client: &mut Client) {
        if far_exceeds_limit(page.len(), page.limit * page.filters().len()) {
            client.known_mut().quirks_mut().ignores_limit = true;
        }
        self.pages_with_events += u64::from(page.len() > 0);
        // Every page counts as progress, because a reader's page count is bounded.
        client.note_gain();
        let sizes = self.sizes(client);
        let Reader { window, method, .. } = &mut self.readers[at];
        let pager = match method {
            Method::Whole(pager) => pager,
            Method::Rescan(rescanner) => {
                let second = rescanner.handle_page(page, client.known()).map(Span::second);
                return self
                    .events
                    .extend(second.map(|span| PageEvent::Crowded(window.over(span))));
            }
        };
        let mut spawned = Vec::new();
        for report in pager.handle_page(page, sizes, wall, client.known_mut()) {
            match report {
                PagerReport::Read(span, items) => {
                    self.events.push_back(PageEvent::Read(window.over(span), items));
                }
                PagerReport::Unread(span, flaw) => {
                    self.events.push_back(PageEvent::Unread(window.over(span), flaw));
                }
                PagerReport::Empty => self.events.push_back(PageEvent::Empty(window.clone())),
                PagerReport::Spawn(span) => {
                    let method = Method::Whole(Box::new(pager.spawn(span)));
                    spawned.push(Reader { window: window.over(span), method, in_flight: None });
                }
                PagerReport::BackOff => client.pause(),
            }
        }
        self.readers.extend(spawned);
    }
}

impl Reader {
    fn next(&self, sizes: PageSizes, client: &Client) -> Option<Page> {
        match &self.method {
            Method::Whole(pager) => pager.next(sizes, client.known()),
            Method::Rescan(rescanner) => {
                let (span, limit) = rescanner.next(sizes.usual)?;
                Some(Page::new(
                    &self.window.chunk.filter,
                    span,
                    limit,
                    client.known().quirks().bounds,
                ))
            }
        }
    }
}
