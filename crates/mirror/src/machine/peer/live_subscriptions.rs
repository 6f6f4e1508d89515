//! Manages the live subscriptions at a relay. They open before the catch-up, so that no event is
//! missed during it, and match any `created_at`, since events may be backdated.
//!
//! A subscription counts as live only once the relay has responded to it.

use std::cmp::Reverse;
use std::time::Duration;

use zeolite_client::{
    BACKOFF_MAX, Backoff, Client, Ending, ListLimits, LiveForm, NextStep, Refusal, Refused,
    RejectedRequest, RequestId, Requester, is_rare,
};
use zeolite_proto::{Event, Filter, Timestamp};

use super::probe::{ensure_condition, far_exceeds_limit};
use crate::machine::limits::{CLOCK_SKEW_MAX, FILTERS_MAX};
use crate::machine::plan::removals::is_for_requests;
use crate::machine::plan::scope::{is_gift_wraps, private_part};

/// Subscription slots reserved for the catch-up.
const RESERVED_SUBSCRIPTIONS: usize = 2;

/// How long to wait for `EOSE` with `limit: 0` before trying `limit: 1`. nostr-rs-relay sends none.
const LIMIT_ZERO_EOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// If a relay ignores `limit` and sends this many stored events, resubscribe in another form.
const STORED_EVENTS_MAX: usize = 2000;

/// Don't switch to `since` for fewer unwanted stored events than this: it misses backdated ones.
const STORED_EVENTS_TOLERATED: usize = 100;

#[derive(Debug, Default)]
enum State {
    /// Waiting until `retry_at` to send the `REQ`.
    Closed {
        retry_at: Duration,
    },
    /// Waiting for `EOSE`.
    Opening {
        id: RequestId,
        due_at: Duration,
        stored: usize,
    },
    /// `EOSE` timed out. The subscription may work anyway, so it stays open until it is resent.
    TimedOut {
        id: RequestId,
        retry_at: Duration,
    },
    Live {
        id: RequestId,
        since: Duration,
    },
    /// Disabled, because no subscription slot is free or authentication is required.
    #[default]
    Off,
}

#[derive(Debug, Default)]
struct Subscription {
    filters: Vec<Filter>,
    state: State,
    backoff: Backoff,
    /// Why the relay rejected or closed the subscription. If set, the catch-up does not wait.
    refusal: Option<Refused>,
    /// The subscription was live until `refusal`, and has not been retried since.
    was_live: bool,
    /// An attempt timed out, so the catch-up does not wait for this subscription.
    is_overdue: bool,
    /// When the subscription went live, if it has delivered no event since.
    quiet_since: Option<Duration>,
}

impl Subscription {
    fn new(filters: Vec<Filter>, now: Duration) -> Self {
        Self { filters, state: State::Closed { retry_at: now }, ..Self::default() }
    }

    fn id(&self) -> Option<RequestId> {
        match self.state {
            State::Opening { id, .. } | State::TimedOut { id, .. } | State::Live { id, .. } => {
                Some(id)
            }
            State::Closed { .. } | State::Off => None,
        }
    }

    /// Marks the subscription as live. Returns true if a catch-up may have started without it.
    fn go_live(&mut self, id: RequestId, now: Duration) -> bool {
        self.state = State::Live { id, since: now };
        self.quiet_since = Some(now);
        let was_overdue = std::mem::take(&mut self.is_overdue);
        self.refusal.take().is_some() || was_overdue
    }
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Tail {
    /// The filters to subscribe to. Empty if live streaming is off.
    filters: Vec<Filter>,
    /// How many filters at the end of the list are dropped if the relay rejects them.
    optional_filters: usize,
    jitter: f64,
    pub eose_max: Duration,
    subscriptions: Vec<Subscription>,
    /// Subscriptions for the previous filters, kept open until replaced to avoid a gap.
    retiring: Vec<RequestId>,
    /// The filters have changed since the subscriptions were made.
    is_outdated: bool,
    /// The list limits used to build the subscriptions. `None` if they need to be built.
    built_with_limits: Option<ListLimits>,
    /// How many times the number of filters per request has been halved.
    halvings: u32,
    /// A subscription was interrupted or lost, so events may have been missed.
    has_gap: bool,
}

impl Tail {
    pub(super) fn new(jitter: f64) -> Self {
        Self { jitter, ..Self::default() }
    }

    /// `removals` are optional: if the relay rejects them, their requests wait for a catch-up.
    pub(super) fn set_filters(&mut self, mut filters: Vec<Filter>, removals: &[Filter]) {
        filters.extend_from_slice(removals);
        self.optional_filters = removals.len();
        self.is_outdated |= self.built_with_limits.is_some() && self.filters != filters;
        self.filters = filters;
    }

    pub(in crate::machine) fn is_changing(&self) -> bool {
        self.is_outdated || !self.retiring.is_empty()
    }

    /// Whether the relay rejects every subscription. False if there are none.
    pub(in crate::machine) fn is_refused(&self) -> bool {
        !self.subscriptions.is_empty()
            && self.subscriptions.iter().all(|subscription| subscription.refusal.is_some())
    }

    /// Whether any subscription has timed out without a response or a rejection.
    pub(in crate::machine) fn is_overdue(&self) -> bool {
        // Ignore gift wrap subscriptions, which relays may stall until authentication.
        let mut overdue =
            self.subscriptions.iter().filter(|it| it.is_overdue && it.refusal.is_none());
        overdue.any(|it| self.subscriptions.len() == 1 || !is_gift_wraps(&it.filters[0]))
    }

    /// Whether a subscription that has been silent so far should have delivered this event.
    pub(in crate::machine) fn has_missed(
        &self,
        event: &Event,
        wall: Timestamp,
        now: Duration,
    ) -> bool {
        let age = Duration::from_secs(wall.0.saturating_sub(event.created_at().0));
        let was_open = |since| age > CLOCK_SKEW_MAX && age + CLOCK_SKEW_MAX < now - since;
        let quiet = self.subscriptions.iter().filter(|it| it.quiet_since.is_some_and(was_open));
        quiet.flat_map(|it| &it.filters).any(|filter| filter.matches(event.view()))
    }

    /// Schedules the subscriptions that have delivered no events to be resent.
    pub(in crate::machine) fn reopen_quiet(&mut self, now: Duration) {
        for subscription in &mut self.subscriptions {
            if let (State::Live { id, .. }, Some(_)) =
                (&subscription.state, subscription.quiet_since.take())
            {
                subscription.state = State::TimedOut { id: *id, retry_at: now };
            }
        }
    }

    /// Closes all subscriptions, so that the next `pump` rebuilds them.
    pub(super) fn restart(&mut self, client: &mut Client) {
        self.has_gap |= self.subscriptions.iter().any(|subscription| subscription.is_overdue);
        for id in self.subscriptions.drain(..).filter_map(|subscription| subscription.id()) {
            client.close(id);
        }
        self.close_old_subscriptions(client);
        self.built_with_limits = None;
        self.is_outdated = false;
    }

    fn close_old_subscriptions(&mut self, client: &mut Client) {
        self.retiring.drain(..).for_each(|id| client.close(id));
    }

    pub(super) fn take_gap(&mut self) -> bool {
        std::mem::take(&mut self.has_gap)
    }

    /// Whether the first attempt to subscribe is still in flight.
    pub(super) fn is_opening(&self) -> bool {
        let is_first = |subscription: &Subscription| {
            matches!(subscription.state, State::Closed { .. } | State::Opening { .. })
                && subscription.refusal.is_none()
                && !subscription.is_overdue
        };
        (self.built_with_limits.is_none() && !self.filters.is_empty())
            || self.is_outdated
            || self.subscriptions.iter().any(is_first)
    }

    /// Whether all subscriptions are live.
    pub(super) fn is_fully_live(&self) -> bool {
        let is_live = |it: &Subscription| matches!(it.state, State::Live { .. });
        !self.subscriptions.is_empty() && self.subscriptions.iter().all(is_live)
    }

    /// Whether the subscriptions are live, apart from any that the relay rejects for good.
    pub(in crate::machine) fn is_streaming(&self) -> bool {
        let is_live = |it: &Subscription| matches!(it.state, State::Live { .. });
        let is_lost = |it: &Subscription| {
            let is_rejected =
                it.refusal.as_ref().is_some_and(Refused::is_objection) && !it.was_live;
            let is_stalled = it.is_overdue && is_gift_wraps(&it.filters[0]);
            is_rejected || is_stalled || matches!(it.state, State::Off)
        };
        self.subscriptions.iter().any(is_live)
            && self.subscriptions.iter().all(|it| is_live(it) || is_lost(it))
    }

    /// The filter chunks of rejected subscriptions, each with its rejection.
    pub(in crate::machine) fn refusals(&self) -> impl Iterator<Item = (&Filter, &Refused)> {
        self.subscriptions.iter().flat_map(|Subscription { filters, refusal, .. }| {
            filters.iter().filter_map(|chunk| Some((chunk, refusal.as_ref()?)))
        })
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Duration> {
        self.subscriptions.iter().filter_map(|subscription| match subscription.state {
            State::Closed { retry_at } | State::TimedOut { retry_at, .. } => Some(retry_at),
            State::Opening { due_at, .. } => Some(due_at),
            State::Live { .. } | State::Off => None,
        })
    }

    pub(super) fn pump(&mut self, wall: Timestamp, client: &mut Client) {
        if (self.filters.is_empty() && !self.is_outdated) || !client.is_up() {
            return;
        }
        if self.built_with_limits != Some(client.known().lists()) {
            self.build_subscriptions(client);
        } else if self.is_outdated {
            self.update_subscriptions(client);
        }
        let slots = live_subscriptions_max(client);
        let form = client.known().quirks().live_form;
        let eose_max =
            if form == LiveForm::LimitZero { LIMIT_ZERO_EOSE_TIMEOUT } else { self.eose_max };
        let now = client.now();
        for (at, subscription) in self.subscriptions.iter_mut().enumerate() {
            match subscription.state {
                State::Off => {}
                _ if at >= slots => {
                    subscription.id().into_iter().for_each(|id| client.close(id));
                    let text = format!("the filter needs more than {slots} subscriptions");
                    subscription.refusal = Some(Refused::new(Refusal::Crowded, text));
                    subscription.state = State::Off;
                }
                State::Closed { retry_at } | State::TimedOut { retry_at, .. }
                    if now >= retry_at && client.may_ask() =>
                {
                    let filters = subscription
                        .filters
                        .iter()
                        .map(|filter| live_filter(&filter.without_and_tags(), form, wall));
                    let id = client.ask(Requester::Tail, &filters.collect::<Vec<_>>());
                    subscription.id().into_iter().for_each(|former| client.close(former));
                    let wait = if subscription.is_overdue {
                        client.timeout()
                    } else {
                        eose_max.min(client.timeout())
                    };
                    subscription.state = State::Opening { id, due_at: now + wait, stored: 0 };
                }
                State::Opening { id, due_at, stored: 0 } if now >= due_at => {
                    client.take_for_live(id);
                    if form == LiveForm::LimitZero {
                        client.known_mut().quirks_mut().live_form = LiveForm::LimitOne;
                    }
                    subscription.is_overdue = true;
                    let retry_at = now + subscription.backoff.next(self.jitter);
                    subscription.state = State::TimedOut { id, retry_at };
                }
                // Stored events have arrived, so the subscription works even without `EOSE`.
                State::Opening { id, due_at, .. } if now >= due_at => {
                    client.take_for_live(id);
                    self.has_gap |= subscription.go_live(id, now);
                }
                _ => {}
            }
        }
        if !self.is_opening() {
            self.close_old_subscriptions(client);
        }
    }

    fn build_subscriptions(&mut self, client: &mut Client) {
        self.has_gap |= !self.subscriptions.is_empty();
        self.restart(client);
        self.built_with_limits = Some(client.known().lists());
        self.pack_filters(client);
    }

    /// Rebuilds the subscriptions after a filter change, keeping the unchanged ones open.
    fn update_subscriptions(&mut self, client: &mut Client) {
        self.is_outdated = false;
        let former = std::mem::take(&mut self.subscriptions);
        self.pack_filters(client);
        for old in former {
            match self.subscriptions.iter_mut().find(|new| new.filters == old.filters) {
                Some(same) => *same = old,
                None => self.retiring.extend(old.id()),
            }
        }
        if self.subscriptions.len() + self.retiring.len() > client.known().subscriptions_max() {
            self.close_old_with_gap(client);
        }
    }

    /// Closes the old subscriptions early to free their slots, which causes a gap.
    fn close_old_with_gap(&mut self, client: &mut Client) {
        self.has_gap |= !self.retiring.is_empty();
        self.close_old_subscriptions(client);
    }

    /// Packs the filter chunks into as few requests as the relay allows. Gift wraps and rejected
    /// kinds get separate requests, since one bad filter fails a whole `REQ`.
    fn pack_filters(&mut self, client: &Client) {
        let lists = client.known().lists();
        let filters_max = (FILTERS_MAX >> self.halvings).max(1);
        let bytes_max = client.known().request_bytes_max() - 64;
        let mut bytes = 0;
        let mut chunks: Vec<_> =
            self.filters.iter().flat_map(|filter| lists.split(filter)).collect();
        // Leave rare kinds to audits: the relay would match every event against their long lists.
        chunks.retain(|chunk| !is_rare(chunk));
        let group = |chunk: &Filter| {
            let is_apart = lists.kind_rules.is_apart(chunk);
            let private = private_part(chunk).filter(|_| is_apart).and_then(|part| part.kinds);
            // Private kinds may be served, so they get a subscription before the kinds that are rejected.
            (is_apart, Reverse(private), is_gift_wraps(chunk))
        };
        chunks.sort_by_cached_key(group);
        for chunk in chunks {
            // Allow 32 bytes for the `limit` or `since` that is added later.
            let chunk_bytes = chunk.to_string().len() + 32;
            bytes += chunk_bytes;
            match self.subscriptions.last_mut() {
                Some(last)
                    if last.filters.len() < filters_max
                        && bytes <= bytes_max
                        && group(&last.filters[0]) == group(&chunk) =>
                {
                    last.filters.push(chunk);
                }
                _ => {
                    bytes = chunk_bytes;
                    self.subscriptions.push(Subscription::new(vec![chunk], client.now()));
                }
            }
        }
    }

    fn find(&self, id: RequestId) -> Option<usize> {
        self.subscriptions.iter().position(|subscription| subscription.id() == Some(id))
    }

    pub(super) fn record_event(&mut self, id: RequestId, client: &mut Client) {
        let Some(at) = self.find(id) else { return };
        let subscription = &mut self.subscriptions[at];
        if matches!(subscription.state, State::TimedOut { .. }) {
            self.has_gap |= subscription.go_live(id, client.now());
        }
        subscription.quiet_since = None;
        let State::Opening { stored, .. } = &mut subscription.state else { return };
        *stored += 1;
        if *stored >= STORED_EVENTS_MAX && try_next_live_filter_form(client) {
            self.restart(client);
        }
    }

    pub(super) fn handle_end(&mut self, id: RequestId, ending: Ending, client: &mut Client) {
        if matches!(ending, Ending::Again(_)) {
            self.close_old_with_gap(client);
        }
        let Some(at) = self.find(id) else { return };
        let subscription = &mut self.subscriptions[at];
        let now = client.now();
        match ending {
            Ending::Answered { .. } => {
                let is_zero = client.known().quirks().live_form == LiveForm::LimitZero;
                if let State::Opening { stored, .. } = subscription.state
                    && far_exceeds_limit(stored, subscription.filters.len())
                    && (is_zero || stored >= STORED_EVENTS_TOLERATED)
                {
                    try_next_live_filter_form(client);
                }
                self.has_gap |= subscription.go_live(id, now);
            }
            Ending::Again(kind) => {
                subscription.state = State::Closed { retry_at: now };
                if kind == Refusal::RateLimited {
                    self.adapt_to_refusal(at, &Refused::new(kind, ""), client);
                }
            }
            Ending::Refused(refused) => self.on_refused(at, refused, client),
        }
    }

    fn on_refused(&mut self, at: usize, refused: Refused, client: &mut Client) {
        client.trouble(format!("the live subscription is refused: {}", refused.text));
        let now = client.now();
        let is_zero = client.known().quirks().live_form == LiveForm::LimitZero;
        let subscription = &mut self.subscriptions[at];
        if let State::Live { since, .. } = subscription.state {
            if now >= since + BACKOFF_MAX {
                subscription.backoff.reset();
            } else if is_zero {
                // Some relays close a `limit: 0` subscription right after `EOSE`.
                try_next_live_filter_form(client);
            }
        } else if self.adapt_to_refusal(at, &refused, client) != NextStep::GiveUp {
            return;
        } else if self.optional_filters > 0
            && (refused.is_objection() || refused.kind == Refusal::Auth)
            && self.subscriptions[at].filters.iter().any(is_for_requests)
        {
            self.filters.truncate(self.filters.len() - std::mem::take(&mut self.optional_filters));
            return self.restart(client);
        }
        let subscription = &mut self.subscriptions[at];
        // Once the subscription is lost for good, a catch-up shows whether the relay can still be read.
        let is_live = matches!(subscription.state, State::Live { .. });
        let was_live = std::mem::replace(&mut subscription.was_live, is_live);
        self.has_gap |= if is_live { refused.kind == Refusal::Auth } else { was_live };
        subscription.state = if refused.kind == Refusal::Auth {
            State::Off
        } else {
            State::Closed { retry_at: now + subscription.backoff.next(self.jitter) }
        };
        subscription.refusal = Some(refused);
    }

    /// Adapts to a rejection by splitting that subscription or rebuilding all of them.
    fn adapt_to_refusal(&mut self, at: usize, refused: &Refused, client: &mut Client) -> NextStep {
        let subscription = &self.subscriptions[at];
        let request = RejectedRequest {
            is_retry: subscription.refusal.is_some(),
            is_logged_in: client.login().is_accepted(),
            has_spare_slot: self.subscriptions.len() < live_subscriptions_max(client),
            ..RejectedRequest::subscription(&self.filters, &subscription.filters)
        };
        let step = client.known_mut().take_next_step(request, refused);
        match step {
            NextStep::GiveUp => {}
            NextStep::Divide => self.split_subscription(at, client.now()),
            NextStep::PackFewerFilters => {
                self.halvings += 1;
                self.restart(client);
            }
            _ => self.restart(client),
        }
        step
    }

    fn split_subscription(&mut self, at: usize, now: Duration) {
        let Subscription { filters, is_overdue, refusal, .. } = &self.subscriptions[at];
        // A catch-up may have started while this subscription was down.
        self.has_gap |= *is_overdue || refusal.is_some();
        let halves = filters.chunks(filters.len().div_ceil(2));
        let halves: Vec<_> = halves.map(|half| Subscription::new(half.to_vec(), now)).collect();
        self.subscriptions.splice(at..=at, halves);
    }
}

/// The maximum number of live subscriptions.
fn live_subscriptions_max(client: &Client) -> usize {
    client.known().subscriptions_max().saturating_sub(RESERVED_SUBSCRIPTIONS).max(1)
}

/// Falls back from `limit: 0` to `limit: 1`, then to `since`. Returns false if no fallback is left.
fn try_next_live_filter_form(client: &mut Client) -> bool {
    let form = &mut client.known_mut().quirks_mut().live_form;
    let before = *form;
    *form = if before == LiveForm::LimitZero { LiveForm::LimitOne } else { LiveForm::SinceNow };
    *form != before
}

fn live_filter(filter: &Filter, form: LiveForm, wall: Timestamp) -> Filter {
    let limit = Some(u64::from(form != LiveForm::LimitZero));
    let since =
        if form == LiveForm::SinceNow { filter.since.max(Some(wall)) } else { filter.since };
    ensure_condition(Filter { limit, since, ..filter.clone() })
}
