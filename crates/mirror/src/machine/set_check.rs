//! Cross-checks a relay's NIP-77 set against its `REQ` results. Some relays build the set from a
//! truncated or unauthenticated query, in which case equal sets prove nothing.
//!
//! 1. Sample the newest events by `REQ`.
//! 2. Find the set's oldest events (the anchors), by descending into its first range.
//! 3. `REQ` all events up to their timestamp. If one second fills the response, go past it too.
//! 4. Check that the set contains each returned event. A missing one may just be newer than the
//!    set. It is a contradiction if a fresh set also omits it and the relay still serves it.
//!
//! If the relay rejects step 3 or ignores its `until`, a NIP-77 set up to that timestamp is used
//! instead. That set is also requested if hidden events may have filled the response.
//!
//! The oldest timestamp rarely changes, so a later check requests step 3 during the comparison, and sends steps 2
//! and 4 in one message. It repeats step 3 only if the anchors turn out to have another timestamp.

mod expected_oldest;
mod membership;
mod sampler;

use zeolite_client::{Refusal, Refused};
use zeolite_proto::{Event, EventId, Filter};
use zeolite_reconcile::{Body, Bound, Ranges, Writer};

use self::expected_oldest::ExpectedOldest;
use self::membership::{MembershipCheck, Next};
pub(super) use self::sampler::{SAMPLE_EVENTS_BRIEF, SAMPLE_EVENTS_MIN};
use self::sampler::{Sample, Sampler};
use super::peer::{Peer, ProbeResult, SessionEvent};
use super::plan::span::Span;
use super::plan::window::Window;
use super::sync_state::digest::MISMATCH;

/// A brief check assumes that a smaller set is complete, unless its size is a round number. No
/// known relay truncates sets below 100 ids.
const SMALL_SET_IDS_MAX: usize = 32;

/// How many of a set's oldest ids are retained, and how many are fetched at first and at most.
const OLDEST_IDS_MAX: usize = 4096;
const OLDEST_EVENTS_INITIAL: usize = 2;
const PROBE_IDS_MAX: usize = 64;

/// Maximum round trips to find the oldest ids. Each one divides the range by 16.
const DESCENTS_MAX: u32 = 16;

/// The limit of the request for the oldest events. chorus rejects a higher one.
const OLDER_EVENTS_LIMIT: u64 = 100;

/// This many events in one second may have crowded older events out of a response.
const DENSE_SECOND_EVENTS: usize = 10;

/// An event up to this old may have arrived during the comparison.
const NEW_EVENT_AGE_S: u64 = 600;

/// Interrupted sessions after which the check is inconclusive.
const INTERRUPTIONS_MAX: u32 = 16;

#[derive(Debug)]
pub(super) enum SetVerdict {
    Whole,
    /// The compared set omits events that a later set has. `is_explained` is true if they are new.
    Outdated {
        is_explained: bool,
    },
    Contradicted(String),
    /// The check could not be completed.
    Inconclusive(Refused),
}

/// The oldest range of a relay's set.
#[derive(Debug)]
struct OldestRange {
    /// The ids, oldest first. Empty only if the set is empty.
    ids: Vec<EventId>,
    /// The range's exclusive upper bound.
    upper: Bound,
    /// Whether the range was found by repeatedly splitting the first range, so that it is small.
    is_descended: bool,
}

/// The NIP-77 session for the window.
#[derive(Debug)]
struct SessionState {
    /// Whether the session is open at the relay.
    is_open: bool,
    interruptions: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Descend {
        below: Bound,
        rounds: u32,
    },
    /// Fetches this many of the oldest listed ids to learn their timestamps.
    Anchor {
        ids: usize,
    },
    Older {
        until: u64,
    },
    /// Lists the NIP-77 set up to `until`. `page` is the size of a response that ignored `until`.
    Narrow {
        until: u64,
        page: Option<usize>,
    },
    Membership,
    Confirm,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingResponse {
    Nothing,
    Sample(Sample),
    ExpectedOldest,
    Probe,
    Answer,
}

#[derive(Debug)]
pub(super) struct SetCheck {
    window: Window,
    sampler: Sampler,
    stage: Stage,
    awaited: PendingResponse,
    session: SessionState,
    oldest_range: Option<OldestRange>,
    /// The timestamp of the oldest listed event, once the relay has served it.
    oldest: Option<u64>,
    expected_oldest: ExpectedOldest,
    /// The relay rejects `ids` filters that have no `kinds`.
    rejects_ids_only: bool,
    /// Uploads are running concurrently, and may add events older than the whole set.
    is_growing: bool,
    /// The relay withholds some of its oldest listed events.
    hides_oldest: bool,
    /// The events below the oldest second of the set have been requested.
    is_past_dense_second: bool,
    membership: MembershipCheck,
    /// The relay's rejection count at the start of the check.
    earlier_refusals: u64,
    /// Why the check is inconclusive. A contradiction takes precedence.
    inconclusive_reason: Option<Refused>,
    verdict: Option<SetVerdict>,
}

impl SetCheck {
    /// `is_open` is true if a NIP-77 session for the window is already open.
    pub(super) fn new(window: Window, sample_events: u64, is_open: bool, peer: &Peer) -> Self {
        Self {
            sampler: Sampler::new(&window, sample_events, peer),
            window,
            stage: Stage::Descend { below: Bound::INFINITY, rounds: 0 },
            awaited: PendingResponse::Nothing,
            session: SessionState { is_open, interruptions: 0 },
            oldest_range: None,
            oldest: None,
            expected_oldest: ExpectedOldest::default(),
            is_growing: false,
            rejects_ids_only: peer.rejects_ids_only,
            hides_oldest: false,
            is_past_dense_second: false,
            membership: MembershipCheck::default(),
            earlier_refusals: peer.client.refusals(),
            inconclusive_reason: None,
            verdict: None,
        }
    }

    /// Starts the search for the oldest event at the timestamp that a previous check found.
    pub(super) fn expecting_oldest(mut self, oldest: Option<u64>) -> Self {
        if let Some(oldest) = oldest.filter(|oldest| self.window.span.contains(*oldest)) {
            self.stage = Stage::Descend { below: Bound::at_time(oldest + 1), rounds: 0 };
            self.expected_oldest = ExpectedOldest::at(oldest);
        }
        self
    }

    pub(super) fn oldest(&self) -> Option<u64> {
        self.oldest
    }

    /// Extracts the set's size and oldest ids from a response in the main comparison.
    pub(super) fn observe(&mut self, response: &[u8]) {
        if let Ok(ranges) = Ranges::new(response) {
            self.sampler.record_ranges(ranges);
        }
        // Record an empty set immediately: a transient failure may be over by the next request.
        if self.oldest_range.is_none() && lists_nothing(response) {
            self.membership.record_whole_set(&[]);
            return self.set_oldest_range(&[], Bound::INFINITY, false);
        }
        let first = Ranges::new(response).ok().and_then(|mut ranges| ranges.next());
        let Some(range) = first.filter(|_| self.oldest_range.is_none()) else { return };
        let Body::Ids(ids) = range.body else { return };
        if range.upper.is_infinity() {
            self.membership.record_whole_set(ids);
        }
        if range.upper.is_infinity() || !ids.is_empty() {
            self.set_oldest_range(ids, range.upper, false);
        }
        let is_round = ids.len().is_multiple_of(10) || ids.len() == 25;
        if self.sampler.is_brief()
            && range.upper.is_infinity()
            && ids.len() < SMALL_SET_IDS_MAX
            && !is_round
        {
            self.stage = Stage::Membership;
        }
    }

    pub(super) fn record_upload(&mut self) {
        self.is_growing = true;
    }

    fn set_oldest_range(&mut self, ids: &[[u8; 32]], upper: Bound, is_descended: bool) {
        let ids: Vec<_> = ids.iter().take(OLDEST_IDS_MAX).copied().map(EventId).collect();
        self.stage = if ids.is_empty() {
            Stage::Older { until: self.window.span.until }
        } else {
            Stage::Anchor { ids: OLDEST_EVENTS_INITIAL }
        };
        if ids.is_empty() {
            self.sampler.record_empty_set();
        }
        self.oldest_range = Some(OldestRange { ids, upper, is_descended });
    }

    /// Requests the events up to the expected oldest timestamp. This needs no open session.
    pub(super) fn request_expected_oldest(&mut self, peer: &mut Peer) {
        if self.awaited == PendingResponse::Nothing
            && let Some(until) = self.expected_oldest.unanswered()
        {
            peer.probe(self.filter_until(until).limit(OLDER_EVENTS_LIMIT));
            self.awaited = PendingResponse::ExpectedOldest;
        }
    }

    /// Requests the next sample. This can run concurrently with the main comparison.
    pub(super) fn sample(&mut self, peer: &mut Peer) {
        self.request_expected_oldest(peer);
        if self.awaited == PendingResponse::Nothing
            && let Some(sample) = self.sampler.send_request(peer)
        {
            self.awaited = PendingResponse::Sample(sample);
        }
    }

    /// Advances the check, which needs exclusive use of the session. Returns the verdict once.
    pub(super) fn pump(
        &mut self,
        peer: &mut Peer,
        is_withheld: &dyn Fn(&EventId) -> bool,
    ) -> Option<SetVerdict> {
        self.sample(peer);
        while self.awaited == PendingResponse::Nothing && self.verdict.is_none() {
            match self.stage {
                Stage::Descend { below, .. } => {
                    let mut request = Writer::default();
                    request.push(&below, &MISMATCH);
                    self.membership.push_queries(&mut request, below);
                    self.send_request(request.finish(), peer);
                }
                Stage::Anchor { ids } => self.fetch_oldest_events(ids, peer, is_withheld),
                Stage::Older { until } => self.request_older(until, peer),
                Stage::Narrow { until, .. } => {
                    peer.begin_session(self.filter_until(until));
                    self.session.is_open = true;
                    let mut request = Writer::default();
                    request.push(&Bound::INFINITY, &Body::Ids(&[]));
                    self.send_request(request.finish(), peer);
                    self.session.is_open = false;
                }
                Stage::Membership => self.check_membership(peer),
                Stage::Confirm => {
                    self.probe(
                        Filter::new().ids(self.membership.suspect_ids().take(PROBE_IDS_MAX)),
                        peer,
                    );
                }
            }
        }
        self.verdict.take()
    }

    fn send_request(&mut self, request: Vec<u8>, peer: &mut Peer) {
        if !std::mem::replace(&mut self.session.is_open, true) {
            peer.begin_session(self.window.filter());
        }
        peer.session.send_request(request);
        self.awaited = PendingResponse::Answer;
    }

    fn probe(&mut self, mut filter: Filter, peer: &mut Peer) {
        let limit = filter.limit.unwrap_or(filter.value_count() as u64);
        if self.rejects_ids_only && filter.limit.is_none() {
            filter = Filter { ids: filter.ids, ..self.window.chunk.filter.clone() };
        }
        peer.probe(filter.limit(limit));
        self.awaited = PendingResponse::Probe;
    }

    fn oldest_ids(&self) -> &[EventId] {
        self.oldest_range.as_ref().map_or(&[], |oldest_range| &oldest_range.ids)
    }

    fn filter_until(&self, until: u64) -> Filter {
        // Some relays treat `until: 0` as unbounded.
        let until = until.max(self.window.span.since).max(1);
        self.window.over(Span { until, ..self.window.span }).filter()
    }

    fn fetch_oldest_events(
        &mut self,
        ids: usize,
        peer: &mut Peer,
        is_withheld: &dyn Fn(&EventId) -> bool,
    ) {
        self.hides_oldest |=
            !self.sampler.is_recheck() && self.oldest_ids().iter().any(is_withheld);
        let anchors: Vec<_> =
            self.oldest_ids().iter().filter(|id| !is_withheld(id)).take(ids).collect();
        match anchors.first().map(|anchor| self.expected_oldest.timestamp_of(anchor)) {
            None => self.fall_back_to_range_bound(),
            Some(Some(oldest)) => self.set_oldest(oldest),
            Some(None) => self.probe(Filter::new().ids(anchors), peer),
        }
    }

    fn set_oldest(&mut self, oldest: u64) {
        self.oldest = Some(oldest);
        self.stage = self.older_events_stage(oldest);
    }

    /// Falls back to the oldest range's upper bound when the relay serves none of its events.
    fn fall_back_to_range_bound(&mut self) {
        let Some(OldestRange { ids, upper, is_descended }) = &self.oldest_range else { return };
        self.stage = if ids.len() > PROBE_IDS_MAX && !is_descended {
            Stage::Descend { below: Bound::INFINITY, rounds: 0 }
        } else {
            self.older_events_stage(upper.timestamp.min(self.window.span.until))
        };
    }

    fn older_events_stage(&self, until: u64) -> Stage {
        match self.sampler.refusal {
            Some(_) => Stage::Narrow { until, page: None },
            None => Stage::Older { until },
        }
    }

    fn request_older(&mut self, until: u64, peer: &mut Peer) {
        if !self.oldest_ids().is_empty() {
            return match self.expected_oldest.take_events(until) {
                Some(events) => self.handle_older(&events, until, peer),
                None => self.probe(self.filter_until(until).limit(OLDER_EVENTS_LIMIT), peer),
            };
        }
        // The set is empty, so any served event contradicts it.
        if let Some(refused) = self.sampler.refusal.take() {
            self.verdict = Some(SetVerdict::Inconclusive(refused));
        } else if peer.known().quirks().ignores_limit && self.membership.is_empty() {
            self.probe(self.window.filter().limit(1), peer);
        } else if peer.client.refusals() > self.earlier_refusals && self.membership.is_empty() {
            // Some relays report a failed query as an empty set, so request a fresh set.
            self.stage = Stage::Narrow { until, page: None };
        } else {
            self.stage = Stage::Membership;
        }
    }

    fn check_membership(&mut self, peer: &mut Peer) {
        let listed = self.oldest_range.as_ref().map_or(&[][..], |oldest_range| &oldest_range.ids);
        match self.membership.next(listed) {
            Next::Query(request) => self.send_request(request.finish(), peer),
            Next::QueryNewSet => self.session.is_open = false,
            Next::Confirm => self.stage = Stage::Confirm,
            Next::Pass => self.pass(peer),
        }
    }

    fn pass(&mut self, peer: &Peer) {
        self.verdict =
            Some(match (self.inconclusive_reason.take(), self.membership.oldest_suspect()) {
                (Some(inconclusive_reason), _) => SetVerdict::Inconclusive(inconclusive_reason),
                (None, Some(oldest)) => {
                    // An empty set may be a relay failure, so new events do not explain it.
                    let is_new = oldest.saturating_add(NEW_EVENT_AGE_S) >= peer.wall();
                    SetVerdict::Outdated { is_explained: is_new && !self.oldest_ids().is_empty() }
                }
                (None, None) => SetVerdict::Whole,
            });
    }

    fn fail(&mut self, why: &str) {
        self.verdict = Some(SetVerdict::Inconclusive(Refused::new(Refusal::Final, why)));
    }

    pub(super) fn handle_probe(&mut self, probed: ProbeResult, peer: &Peer) {
        let awaited = std::mem::replace(&mut self.awaited, PendingResponse::Nothing);
        match (awaited, probed, self.stage) {
            (PendingResponse::ExpectedOldest, probed, _) => {
                self.expected_oldest.on_response(probed)
            }
            (PendingResponse::Sample(sample), Ok(events), _) if events.is_empty() => {
                self.sampler.record_empty(sample, &self.window);
            }
            (PendingResponse::Sample(sample), Ok(events), _) => {
                self.membership.add(&events, self.window.span);
                if sample == Sample::Whole {
                    self.sampler.record_page(&events, &self.window);
                }
            }
            (PendingResponse::Sample(Sample::Private), Err(_), _) => {}
            (PendingResponse::Probe, Err(refused), Stage::Anchor { .. } | Stage::Confirm)
                if refused.may_be_about_kinds() && !self.rejects_ids_only =>
            {
                self.rejects_ids_only = true;
            }
            (_, Err(refused), _) if matches!(refused.kind, Refusal::Auth | Refusal::LongList) => {
                self.verdict = Some(SetVerdict::Inconclusive(refused));
            }
            (PendingResponse::Sample(Sample::Whole), Err(refused), _) => {
                self.sampler.refusal = Some(refused)
            }
            (_, Ok(events), Stage::Anchor { ids }) => {
                self.hides_oldest |= events.is_empty();
                match events.iter().map(|event| event.created_at().0).min() {
                    Some(oldest) => self.set_oldest(oldest),
                    None if ids < PROBE_IDS_MAX => {
                        self.stage = Stage::Anchor { ids: PROBE_IDS_MAX }
                    }
                    None => self.fall_back_to_range_bound(),
                }
            }
            (_, Ok(events), Stage::Older { until }) => self.handle_older(&events, until, peer),
            (_, Err(_), Stage::Older { until }) if !self.oldest_ids().is_empty() => {
                self.stage = Stage::Narrow { until, page: None };
            }
            (_, Ok(events), Stage::Confirm) => match events.first() {
                Some(event) => {
                    let how = format!("it serves the event {} and does not list it", event.id());
                    self.verdict = Some(SetVerdict::Contradicted(how));
                }
                None if self.oldest.is_none() => {
                    self.fail("it serves events that it does not list")
                }
                // Repeat the check: an unreliable relay can easily drop a one-event sample.
                None if self.sampler.is_brief() && self.inconclusive_reason.is_none() => {
                    self.verdict = Some(SetVerdict::Outdated { is_explained: false });
                }
                // The events were replaced or deleted meanwhile.
                None => self.pass(peer),
            },
            (_, Err(refused), _) => self.verdict = Some(SetVerdict::Inconclusive(refused)),
            (_, Ok(_), _) => {}
        }
    }

    fn handle_older(&mut self, events: &[Event], until: u64, peer: &Peer) {
        self.membership.add(events, self.window.span);
        self.stage =
            if self.hides_oldest { Stage::Narrow { until, page: None } } else { Stage::Membership };
        let times = || events.iter().map(|event| event.created_at().0);
        let Some(oldest) = times().min().filter(|_| !self.oldest_ids().is_empty()) else { return };
        if times().filter(|time| *time > until.max(1)).count() > 1 {
            let may_be_cut = oldest <= until && peer.known().is_cap(events.len());
            self.stage = Stage::Narrow { until, page: may_be_cut.then_some(events.len()) };
        } else if self.stage == Stage::Membership
            && events.len() >= DENSE_SECOND_EVENTS
            && oldest == until
            && until > self.window.span.since.max(1)
            && !std::mem::replace(&mut self.is_past_dense_second, true)
        {
            self.stage = Stage::Older { until: until - 1 };
        }
    }

    pub(super) fn handle_session(&mut self, event: SessionEvent) {
        let is_awaited = self.awaited == PendingResponse::Answer;
        if is_awaited {
            self.awaited = PendingResponse::Nothing;
        }
        match event {
            SessionEvent::Response(response) => match Ranges::new(&response) {
                Ok(ranges) if is_awaited => self.handle_response(ranges),
                Ok(_) => {}
                Err(error) => self.fail(&error.to_string()),
            },
            // The set has grown since it was compared.
            SessionEvent::Refused(Refused { kind: Refusal::TooLarge, .. })
                if self.membership.oldest_suspect().is_some() =>
            {
                self.verdict = Some(SetVerdict::Outdated { is_explained: false });
            }
            SessionEvent::Refused(refused) if is_awaited && self.session.interruptions > 0 => {
                self.verdict = Some(SetVerdict::Inconclusive(refused));
            }
            _ if self.session.interruptions >= INTERRUPTIONS_MAX => {
                self.fail("its sessions end early")
            }
            // The relay may have closed the session while it was idle.
            SessionEvent::Interrupted | SessionEvent::Refused(_) => {
                self.session.interruptions += 1;
                self.session.is_open = false;
            }
        }
    }

    fn handle_response(&mut self, ranges: Ranges<'_>) {
        match self.stage {
            Stage::Descend { below, rounds } => self.handle_descent(ranges, below, rounds),
            Stage::Narrow { page, .. } => {
                let lists = ranges.filter_map(|range| match range.body {
                    Body::Ids(ids) => Some(ids),
                    Body::Skip | Body::Fingerprint(_) => None,
                });
                let ids: Vec<EventId> = lists.flatten().copied().map(EventId).collect();
                self.stage = Stage::Membership;
                let has_older =
                    ids.first().is_some_and(|oldest| !self.oldest_ids().contains(oldest));
                if has_older && (self.oldest_ids().is_empty() || self.is_growing) {
                    self.verdict = Some(SetVerdict::Outdated { is_explained: false });
                } else if has_older {
                    let how = "a set of older events has some that the set of all lacks";
                    self.verdict = Some(SetVerdict::Contradicted(how.to_owned()));
                } else if page == Some(ids.len()) {
                    let why = "it ignores `until`, and its set is as large as a full page";
                    self.inconclusive_reason = Some(Refused::new(Refusal::Final, why));
                }
            }
            Stage::Membership => {
                if !self.membership.handle_response(&ranges) {
                    self.fail("it does not say which events it lists");
                }
            }
            Stage::Anchor { .. } | Stage::Older { .. } | Stage::Confirm => {}
        }
    }

    fn handle_descent(&mut self, ranges: Ranges<'_>, below: Bound, rounds: u32) {
        self.membership.handle_response(&ranges);
        let mut ranges = ranges.take_while(|range| range.lower < below);
        let first = ranges.find(|range| !matches!(range.body, Body::Ids([]) | Body::Skip));
        let rounds = rounds + 1;
        match first.map(|range| (range.body, range.upper)) {
            Some((Body::Ids(ids), upper)) => self.set_oldest_range(ids, upper, true),
            None if below.is_infinity() => self.set_oldest_range(&[], below, true),
            _ if rounds >= DESCENTS_MAX => self.fail("it does not list its oldest events"),
            Some((_, upper)) => self.stage = Stage::Descend { below: upper, rounds },
            // The range is empty, so the set has changed. Restart from the full range.
            None => self.stage = Stage::Descend { below: Bound::INFINITY, rounds },
        }
    }
}

/// Whether a response has several ranges, which cover everything and are all empty.
fn lists_nothing(response: &[u8]) -> bool {
    let Ok(mut ranges) = Ranges::new(response) else { return false };
    let last = ranges.clone().skip(1).last();
    last.is_some_and(|last| last.upper.is_infinity())
        && ranges.all(|range| range.body == Body::Ids(&[]))
}
