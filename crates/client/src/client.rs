//! The client of one relay, without IO: which requests are open, and when the next one may go.

mod answers;

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_proto::{EoseHint, EventId, Filter};

use crate::knowledge::Knowledge;
use crate::limits::RelayLimits;
use crate::login::Login;
use crate::pace::Pace;
use crate::refusal::{Refusal, Refused};
use crate::wire;

/// Timeouts for which a rate limit is waited out. The default makes it five minutes, since some relays refill
/// once a minute and several visits share that.
const RATE_PATIENCE_TIMEOUTS: u32 = 10;

/// The latest `CLOSE`s, which are sent again if the relay may have dropped them.
const CLOSES_KEPT: usize = 4;

/// A request of this size is never taken for the reason of a lost connection.
const SMALL_REQUEST_BYTES: usize = 8 << 10;

/// Begins the id of a live subscription, by which a shared connection knows that it stays open.
pub(crate) const LIVE_LETTER: char = 't';

/// What the caller of a client is to do, in this order.
#[derive(Debug)]
pub enum Action {
    /// Send this text message.
    Send(String),
    /// Sign a login (NIP-42) that answers this challenge.
    SignLogin { challenge: Box<str> },
    /// Read these events for an upload, up to the one that reaches so many bytes of records.
    ReadEvents { ids: Vec<EventId>, bytes_max: usize },
}

/// The part that has sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    LoginPrompt,
    Tail,
    Download,
    Lookup,
    Paging,
    Probe,
    Session,
    Upload,
}

const ASKERS: usize = Asker::Upload as usize + 1;

/// Names a request. Never used twice, so that late answers are recognised.
pub type RequestId = u64;

/// How a request has ended.
#[derive(Debug)]
pub enum Ending {
    /// `EOSE`. The answer is not clean if the relay has complained meanwhile.
    Answered {
        hint: EoseHint,
        is_clean: bool,
    },
    /// The relay may answer this request later. The client waits meanwhile.
    Again(Refusal),
    Refused(Refused),
}

#[derive(Debug)]
struct Request {
    id: RequestId,
    sub: Box<str>,
    asker: Asker,
    sent_at: Duration,
    bytes: usize,
    filters: usize,
    is_by_ids: bool,
    events: usize,
    /// A live subscription after its `EOSE`.
    is_live: bool,
    taint: Option<Taint>,
}

#[derive(Clone, Debug)]
struct Taint {
    /// `None` if the notice does not sound like a complaint.
    refusal: Option<Refusal>,
    text: String,
    /// No other request was unanswered, so the notice is about this one.
    is_certain: bool,
}

/// A complaint after which messages may stay unanswered.
#[derive(Debug)]
pub struct Complaint {
    pub refused: Refused,
    pub at: Duration,
}

/// How long a client asks again what a relay refuses for the moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Patience {
    pub fault: Duration,
    pub rate_limit: Duration,
}

/// Refusals in a row.
#[derive(Debug)]
struct RefusalStreak {
    since: Duration,
    /// The latest text, and when it came first.
    text: String,
    text_since: Duration,
}

#[derive(Debug, Default)]
pub struct Client {
    now: Duration,
    timeout: Duration,
    pub(crate) patience: Patience,
    is_up: bool,
    pub(crate) connected_at: Duration,
    actions: VecDeque<Action>,
    known: Knowledge,
    pace: Pace,
    login: Login,
    requests: Vec<Request>,
    last_id: RequestId,
    last_sent_at: Duration,
    /// `CLOSE`s that wait for their turn, and the latest that were sent.
    closes: VecDeque<String>,
    sent_closes: VecDeque<String>,
    complaint: Option<Complaint>,
    /// The text with which the relay ends answers from which it has left events out.
    redaction: Option<String>,
    /// A notice that has come with good answers.
    harmless_notice: Option<String>,
    /// For each asker that has got nothing but refusals of late.
    streaks: [Option<RefusalStreak>; ASKERS],
    refusals: u64,
    /// The largest request that the relay has answered.
    answered_bytes_max: usize,
    /// When the latest sign of progress came, or a message was sent while no answer was due.
    progress_at: Duration,
    trouble: Option<String>,
    is_fruitful: bool,
}

impl Client {
    pub fn new(timeout: Duration, has_key: bool, jitter: f64) -> Self {
        let patience = Patience { fault: timeout, rate_limit: timeout * RATE_PATIENCE_TIMEOUTS };
        Self {
            timeout,
            patience,
            login: Login::new(has_key),
            pace: Pace::new(jitter),
            ..Self::default()
        }
    }

    pub(crate) fn with_patience(self, patience: Patience) -> Self {
        Self { patience, ..self }
    }

    /// Whether any message has had a good answer, on any connection.
    pub(crate) fn has_answered(&self) -> bool {
        self.answered_bytes_max > 0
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

    pub fn known(&self) -> &Knowledge {
        &self.known
    }

    pub fn known_mut(&mut self) -> &mut Knowledge {
        &mut self.known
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
        self.known.state(limits);
        self.login.connect(self.now);
        self.note_progress();
    }

    /// Forgets the connection. A request that is larger than all answered ones may have ended it.
    pub fn disconnect(&mut self) {
        let unanswered =
            self.requests.iter().filter(|request| !request.is_live && request.events == 0);
        if let Some(bytes) = unanswered.map(|request| request.bytes).max() {
            self.suspect_size(bytes);
        }
        self.is_up = false;
        self.actions.retain(|action| matches!(action, Action::ReadEvents { .. }));
        self.requests.clear();
        self.closes.clear();
        self.sent_closes.clear();
        self.complaint = None;
    }

    /// Asks for less from now on, if a request of this size was never answered.
    pub fn suspect_size(&mut self, bytes: usize) {
        if bytes > self.answered_bytes_max.max(SMALL_REQUEST_BYTES) {
            self.known.note_lost_request(bytes);
        }
    }

    /// Gives everything another chance that the relay has refused for long.
    pub fn renew(&mut self) {
        self.streaks = Default::default();
        self.known.renew();
    }

    pub fn push_action(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Restarts the time after which a connection without progress is given up.
    pub fn note_progress(&mut self) {
        self.progress_at = self.now;
    }

    pub fn progress_at(&self) -> Duration {
        self.progress_at
    }

    /// Notes that a piece of work is done for good, so that this connection was worth making.
    pub fn note_gain(&mut self) {
        self.is_fruitful = true;
    }

    pub fn take_gain(&mut self) -> bool {
        std::mem::take(&mut self.is_fruitful)
    }

    pub fn trouble(&mut self, text: String) {
        self.trouble = Some(text);
    }

    pub fn take_trouble(&mut self) -> Option<String> {
        self.trouble.take()
    }

    /// When the pace and the login let the next message go.
    pub fn free_at(&self) -> Duration {
        self.pace.next_at().max(self.login.deadline().unwrap_or_default())
    }

    pub fn may_send(&self) -> bool {
        self.is_up && self.now >= self.free_at()
    }

    /// Whether another `REQ` may go. One subscription stays free for NIP-77.
    pub fn may_ask(&self) -> bool {
        let unanswered = self.unanswered();
        let has_room = unanswered < self.pace.unanswered_max()
            && self.requests.len() + 1 < self.known.subscriptions_max();
        self.may_send() && self.closes.is_empty() && (unanswered == 0 || has_room)
    }

    fn unanswered(&self) -> usize {
        self.requests.iter().filter(|request| !request.is_live).count()
    }

    /// Whether an answer is due that is worth waiting for. A live subscription has its own deadline.
    pub fn is_asking(&self) -> bool {
        self.requests.iter().any(|request| request.asker != Asker::Tail)
    }

    pub fn send(&mut self, text: String) {
        self.pace.note_sent(self.now);
        self.last_sent_at = self.now;
        self.actions.push_back(Action::Send(text));
    }

    pub fn new_sub(&mut self, letter: char) -> (RequestId, Box<str>) {
        self.last_id += 1;
        (self.last_id, format!("{letter}{}", self.last_id).into())
    }

    pub fn ask(&mut self, asker: Asker, filters: &[Filter]) -> RequestId {
        let (id, sub) = self.new_sub(match asker {
            Asker::Tail => LIVE_LETTER,
            Asker::Paging => 'p',
            Asker::LoginPrompt | Asker::Probe => 'c',
            _ => 'f',
        });
        let text = wire::req(&sub, filters);
        let (sent_at, bytes) = (self.now, text.len());
        let request = Request {
            id,
            sub,
            asker,
            sent_at,
            bytes,
            filters: filters.len(),
            is_by_ids: asker != Asker::Tail && filters.iter().all(|filter| filter.ids.is_some()),
            events: 0,
            is_live: false,
            taint: None,
        };
        self.requests.push(request);
        self.send(text);
        id
    }

    /// Ends a request whose answer is not wanted any more.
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
            request.taint = None;
        }
    }

    /// Sends a `CLOSE` or `NEG-CLOSE` in its turn.
    pub fn close_sub(&mut self, message: String) {
        self.closes.push_back(message);
        self.flush_closes();
    }

    pub fn flush_closes(&mut self) {
        while self.may_send()
            && let Some(message) = self.closes.pop_front()
        {
            if self.sent_closes.len() == CLOSES_KEPT {
                self.sent_closes.pop_front();
            }
            self.sent_closes.push_back(message.clone());
            self.send(message);
        }
    }
}

/// The end of a request, for the part that has sent it.
#[derive(Debug)]
pub struct Reply {
    pub asker: Asker,
    pub id: RequestId,
    pub ending: Ending,
}
