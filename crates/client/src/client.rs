//! Sans-IO client state for one relay: tracks open requests and paces outgoing messages.

mod responses;

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_proto::{EoseHint, EventId, Filter};

use crate::learned_limits::LearnedLimits;
use crate::limits::RelayLimits;
use crate::login::Login;
use crate::pacer::RequestPacer;
use crate::refusal::{Refusal, Refused};
use crate::wire;

/// How long to retry a rate-limited request, as a multiple of the timeout (five minutes by
/// default). Some relays refill their quota once a minute, and several sync sessions may share it.
const RATE_LIMIT_TIMEOUT_FACTOR: u32 = 10;

/// How many recent `CLOSE`s are remembered, to resend if the relay may have dropped them.
const RECENT_CLOSES_MAX: usize = 4;

/// Requests up to this size are never suspected of causing a disconnect.
const SAFE_REQUEST_BYTES: usize = 8 << 10;

/// Prefix of live subscription ids, which tells a shared connection that they stay open.
pub(crate) const LIVE_SUB_PREFIX: char = 't';

/// IO that the caller must perform for a [`Client`], in the order returned.
#[derive(Debug)]
pub enum Action {
    /// Send this text message.
    Send(String),
    /// Sign a NIP-42 auth event for this challenge.
    SignLogin { challenge: Box<str> },
    /// Load these events for upload, stopping once their records total at least `bytes_max`.
    ReadEvents { ids: Vec<EventId>, bytes_max: usize },
}

/// The component that sent a request, and to which the response is routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    LoginPrompt,
    Tail,
    Download,
    Lookup,
    Paging,
    Probe,
    Session,
    Upload,
}

const REQUESTER_COUNT: usize = Requester::Upload as usize + 1;

/// Identifies a request. Ids are never reused, so late responses can be recognised.
pub type RequestId = u64;

/// The outcome of a request.
#[derive(Debug)]
pub enum Ending {
    /// The relay sent `EOSE`. `is_clean` is false if a `NOTICE` may have reported an error first.
    Answered {
        hint: EoseHint,
        is_clean: bool,
    },
    /// The rejection is transient, so retry the request. The client applies the backoff.
    Again(Refusal),
    Refused(Refused),
}

#[derive(Debug)]
struct OpenRequest {
    id: RequestId,
    sub: Box<str>,
    requester: Requester,
    sent_at: Duration,
    bytes: usize,
    filters: usize,
    is_by_ids: bool,
    events: usize,
    /// Whether this is a live subscription that is past its `EOSE`.
    is_live: bool,
    notice: Option<NoticeDuringRequest>,
}

#[derive(Clone, Debug)]
struct NoticeDuringRequest {
    /// `None` if the notice does not look like an error.
    refusal: Option<Refusal>,
    text: String,
    /// Whether this was the only pending request, so that the notice must refer to it.
    is_unambiguous: bool,
}

/// An error `NOTICE`, which may mean that the relay has dropped pending messages.
#[derive(Debug)]
pub struct Complaint {
    pub refused: Refused,
    pub at: Duration,
}

/// How long to keep retrying after each type of transient rejection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RetryTimeouts {
    pub relay_error: Duration,
    pub rate_limit: Duration,
}

/// A series of consecutive rejections.
#[derive(Debug)]
struct RejectionStreak {
    since: Duration,
    /// The latest rejection message, first seen at `text_since`.
    text: String,
    text_since: Duration,
}

#[derive(Debug, Default)]
pub struct Client {
    now: Duration,
    timeout: Duration,
    pub(crate) retry_timeouts: RetryTimeouts,
    is_up: bool,
    pub(crate) connected_at: Duration,
    actions: VecDeque<Action>,
    learned: LearnedLimits,
    pacer: RequestPacer,
    login: Login,
    requests: Vec<OpenRequest>,
    last_id: RequestId,
    last_sent_at: Duration,
    /// `CLOSE` messages that the pacer has not yet let through.
    queued_closes: VecDeque<String>,
    recent_closes: VecDeque<String>,
    complaint: Option<Complaint>,
    /// The `CLOSED` message that this relay sends instead of `EOSE` when it has withheld events.
    redaction_message: Option<String>,
    /// A notice that has accompanied successful responses, and so is not treated as an error.
    harmless_notice: Option<String>,
    /// The current series of rejections for each `Requester`, cleared by a successful response.
    rejection_streaks: [Option<RejectionStreak>; REQUESTER_COUNT],
    refusals: u64,
    /// The largest request that the relay has answered.
    largest_accepted_bytes: usize,
    /// When the stall timer last restarted: on progress, or on sending with nothing pending.
    progress_at: Duration,
    last_error: Option<String>,
    has_completed_work: bool,
}

impl Client {
    pub fn new(timeout: Duration, has_key: bool, jitter: f64) -> Self {
        let retry_timeouts =
            RetryTimeouts { relay_error: timeout, rate_limit: timeout * RATE_LIMIT_TIMEOUT_FACTOR };
        Self {
            timeout,
            retry_timeouts,
            login: Login::new(has_key),
            pacer: RequestPacer::new(jitter),
            ..Self::default()
        }
    }

    /// Whether the relay has responded successfully to any message, on any connection.
    pub(crate) fn has_responded(&self) -> bool {
        self.largest_accepted_bytes > 0
    }

    pub fn now(&self) -> Duration {
        self.now
    }

    pub fn set_now(&mut self, now: Duration) {
        self.now = now.max(self.now);
    }

    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    pub fn known(&self) -> &LearnedLimits {
        &self.learned
    }

    pub fn known_mut(&mut self) -> &mut LearnedLimits {
        &mut self.learned
    }

    pub fn login(&self) -> &Login {
        &self.login
    }

    pub fn login_mut(&mut self) -> &mut Login {
        &mut self.login
    }

    pub fn refusals(&self) -> u64 {
        self.refusals
    }

    pub fn is_up(&self) -> bool {
        self.is_up
    }

    pub fn connect(&mut self, limits: RelayLimits) {
        self.is_up = true;
        self.connected_at = self.now;
        self.learned.set_advertised_limits(limits);
        self.login.connect(self.now);
        self.note_progress();
    }

    /// Resets per-connection state, and lowers the request size limit if size may be the cause.
    pub fn disconnect(&mut self) {
        let unanswered =
            self.requests.iter().filter(|request| !request.is_live && request.events == 0);
        if let Some(bytes) = unanswered.map(|request| request.bytes).max() {
            self.suspect_size(bytes);
        }
        self.is_up = false;
        self.actions.retain(|action| matches!(action, Action::ReadEvents { .. }));
        self.requests.clear();
        self.queued_closes.clear();
        self.recent_closes.clear();
        self.complaint = None;
    }

    /// Lowers the request size limit, unless `bytes` is small or such a size has succeeded before.
    pub fn suspect_size(&mut self, bytes: usize) {
        if bytes > self.largest_accepted_bytes.max(SAFE_REQUEST_BYTES) {
            self.learned.lower_request_size_limit(bytes);
        }
    }

    /// Clears rejection streaks and inferred limits, so that abandoned requests can be retried.
    pub fn renew(&mut self) {
        self.rejection_streaks = Default::default();
        self.learned.reset_inferred_limits();
    }

    pub fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Restarts the stall timer, whose expiry drops the connection.
    pub fn note_progress(&mut self) {
        self.progress_at = self.now;
    }

    pub fn progress_at(&self) -> Duration {
        self.progress_at
    }

    /// Records that this connection has completed some work, so it does not count as a failure.
    pub fn note_gain(&mut self) {
        self.has_completed_work = true;
    }

    pub fn take_gain(&mut self) -> bool {
        std::mem::take(&mut self.has_completed_work)
    }

    pub fn trouble(&mut self, text: String) {
        self.last_error = Some(text);
    }

    pub fn take_trouble(&mut self) -> Option<String> {
        self.last_error.take()
    }

    /// The earliest time at which pacing and pending authentication allow the next message.
    pub fn free_at(&self) -> Duration {
        self.pacer.next_send_at().max(self.login.deadline().unwrap_or_default())
    }

    pub fn may_send(&self) -> bool {
        self.is_up && self.now >= self.free_at()
    }

    /// Whether another `REQ` may be sent. One subscription slot is reserved for NIP-77.
    pub fn may_ask(&self) -> bool {
        let unanswered = self.pending_requests();
        let has_room = unanswered < self.pacer.in_flight_max()
            && self.requests.len() + 1 < self.learned.subscriptions_max();
        self.may_send() && self.queued_closes.is_empty() && (unanswered == 0 || has_room)
    }

    fn pending_requests(&self) -> usize {
        self.requests.iter().filter(|request| !request.is_live).count()
    }

    /// Whether any request is pending, apart from live subscriptions, which have their own timeout.
    pub fn is_asking(&self) -> bool {
        self.requests.iter().any(|request| request.requester != Requester::Tail)
    }

    pub fn send(&mut self, text: String) {
        self.pacer.on_sent(self.now);
        self.last_sent_at = self.now;
        self.actions.push_back(Action::Send(text));
    }

    pub fn new_sub(&mut self, letter: char) -> (RequestId, Box<str>) {
        self.last_id += 1;
        (self.last_id, format!("{letter}{}", self.last_id).into())
    }

    pub fn ask(&mut self, requester: Requester, filters: &[Filter]) -> RequestId {
        let (id, sub) = self.new_sub(match requester {
            Requester::Tail => LIVE_SUB_PREFIX,
            Requester::Paging => 'p',
            Requester::LoginPrompt | Requester::Probe => 'c',
            _ => 'f',
        });
        let text = wire::req(&sub, filters);
        let (sent_at, bytes) = (self.now, text.len());
        let request = OpenRequest {
            id,
            sub,
            requester,
            sent_at,
            bytes,
            filters: filters.len(),
            is_by_ids: requester != Requester::Tail
                && filters.iter().all(|filter| filter.ids.is_some()),
            events: 0,
            is_live: false,
            notice: None,
        };
        self.requests.push(request);
        self.send(text);
        id
    }

    /// Cancels a request and sends its `CLOSE`.
    pub fn close(&mut self, id: RequestId) {
        if let Some(at) = self.requests.iter().position(|request| request.id == id) {
            let request = self.requests.remove(at);
            self.close_sub(wire::close(&request.sub));
        }
    }

    /// Stops waiting for the `EOSE` of a live subscription.
    pub fn take_for_live(&mut self, id: RequestId) {
        for request in self.requests.iter_mut().filter(|request| request.id == id) {
            request.is_live = true;
            request.notice = None;
        }
    }

    /// Queues a `CLOSE` or `NEG-CLOSE`, and sends it as soon as pacing allows.
    pub fn close_sub(&mut self, message: String) {
        self.queued_closes.push_back(message);
        self.flush_closes();
    }

    pub fn flush_closes(&mut self) {
        while self.may_send()
            && let Some(message) = self.queued_closes.pop_front()
        {
            if self.recent_closes.len() == RECENT_CLOSES_MAX {
                self.recent_closes.pop_front();
            }
            self.recent_closes.push_back(message.clone());
            self.send(message);
        }
    }
}

/// The outcome of a request, addressed to the component that sent it.
#[derive(Debug)]
pub struct Reply {
    pub requester: Requester,
    pub id: RequestId,
    pub ending: Ending,
}
