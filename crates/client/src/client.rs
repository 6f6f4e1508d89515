//! The client of one relay, without IO: which requests are open, when the next one may go, and what a refusal
//! means for the part that asked.
//!
//! A `NOTICE` names no request. So it taints all that are unanswered: an empty answer after it is a
//! refusal, and so is no answer at all.

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_proto::{EoseHint, Event, EventId, Filter};

use crate::knowledge::Knowledge;
use crate::limits::RelayLimits;
use crate::login::Login;
use crate::pace::Pace;
use crate::refusal::{Refusal, Refused};
use crate::wire;

/// How long a relay is silent after a notice until the unanswered messages count as dropped. The
/// second is for a notice that does not say that anything was dropped.
const DROPPED_AFTER: Duration = Duration::from_millis(500);
const MAYBE_DROPPED_AFTER: Duration = Duration::from_secs(3);

/// How long refusals without a known meaning are met by asking again, while their texts differ.
const UNCLEAR_PATIENCE: Duration = Duration::from_secs(6);

/// Timeouts for which a rate limit is waited out. The default makes it two minutes.
const RATE_PATIENCE_TIMEOUTS: u32 = 4;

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
    patience: Patience,
    is_up: bool,
    connected_at: Duration,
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

    pub(crate) fn patience(&self) -> Patience {
        self.patience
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

    pub(crate) fn connected_at(&self) -> Duration {
        self.connected_at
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

    fn find(&self, sub: &str) -> Option<usize> {
        self.requests.iter().position(|request| *request.sub == *sub)
    }

    /// Finds who has asked for an event.
    pub fn take_event(&mut self, sub: &str, event: &Event) -> Option<(Asker, RequestId)> {
        let at = self.find(sub)?;
        let request = &mut self.requests[at];
        request.events += 1;
        self.known.note_event(event);
        Some((request.asker, request.id))
    }

    pub fn take_eose(&mut self, sub: &str, hint: EoseHint) -> Option<Reply> {
        let at = self.find(sub).filter(|at| !self.requests[*at].is_live)?;
        self.note_progress();
        let request = &mut self.requests[at];
        let Request { id, asker, sent_at, bytes, filters, events, .. } = *request;
        let mut taint = request.taint.take();
        if let Some(Taint { refusal: None, text, .. }) = &taint {
            if events > 0 {
                self.harmless_notice = Some(text.clone());
            }
            if asker == Asker::Tail || self.harmless_notice.as_ref() == Some(text) {
                taint = None;
            }
        }
        if let Some(taint) = taint.take_if(|_| events == 0) {
            let ending = self.judge_taint(asker, sent_at, taint);
            self.close(id);
            return Some(Reply { asker, id, ending });
        }
        self.note_answer(asker, sent_at, bytes);
        if asker == Asker::Tail {
            self.requests[at].is_live = true;
        } else {
            // An answer to several filters says nothing about the cap of one.
            self.known.note_answer(if filters == 1 { events } else { 0 });
            self.close(id);
        }
        let is_clean = taint.is_none();
        let hint = if is_clean { hint } else { EoseHint::None };
        Some(Reply { asker, id, ending: Ending::Answered { hint, is_clean } })
    }

    pub fn take_closed(&mut self, sub: &str, text: &str) -> Option<Reply> {
        let at = self.find(sub)?;
        self.note_progress();
        let request = self.requests.remove(at);
        let Request { id, asker, sent_at, is_live, .. } = request;
        let refused = Refused::new(Refusal::of_request(text, None), text);
        if self.ends_answer(&request, &refused) {
            self.note_answer(asker, sent_at, request.bytes);
            self.known.note_answer(if request.filters == 1 { request.events } else { 0 });
            let is_clean = request.taint.is_none();
            return Some(Reply {
                asker,
                id,
                ending: Ending::Answered { hint: EoseHint::None, is_clean },
            });
        }
        self.trouble(format!("REQ refused: {text}"));
        let ending =
            if is_live { Ending::Refused(refused) } else { self.judge(asker, sent_at, refused) };
        Some(Reply { asker, id, ending })
    }

    /// Whether a `CLOSED` stands in place of the `EOSE`. chorus sends one without a text after the events of ids,
    /// and `auth-required` after an answer from which it has left events out.
    fn ends_answer(&mut self, request: &Request, refused: &Refused) -> bool {
        if refused.text.is_empty() {
            return request.is_by_ids;
        }
        let may_be_redacted = request.asker != Asker::Tail
            && refused.may_be_redaction()
            && !self.login.may_come_after(request.sent_at);
        if may_be_redacted && request.events > 0 && request.filters == 1 && self.redaction.is_none()
        {
            self.redaction = Some(refused.text.clone());
        }
        may_be_redacted && self.redaction() == Some(&refused.text)
    }

    pub fn redaction(&self) -> Option<&str> {
        self.redaction.as_deref()
    }

    /// Takes a notice. `is_shared` if other messages than requests are unanswered too.
    pub fn take_notice(&mut self, text: &str, is_shared: bool) {
        let refusal = Refusal::of_notice(text);
        let is_certain = self.unanswered() == 1 && !is_shared;
        for request in self.requests.iter_mut().filter(|request| !request.is_live) {
            if refusal.is_some() || request.taint.is_none() {
                request.taint = Some(Taint { refusal, text: text.to_owned(), is_certain });
            }
        }
        let Some(kind) = refusal else { return };
        if matches!(kind, Refusal::RateLimited | Refusal::Crowded) {
            self.pace.slow_down(self.now, self.last_sent_at);
            self.closes.append(&mut self.sent_closes);
        }
        self.complaint = Some(Complaint { refused: Refused::new(kind, text), at: self.now });
    }

    pub fn complaint_deadline(&self) -> Option<Duration> {
        let Complaint { refused, at } = self.complaint.as_ref()?;
        let is_vague = matches!(refused.kind, Refusal::Unclear | Refusal::Failed | Refusal::Final);
        let silence = if is_vague { MAYBE_DROPPED_AFTER } else { DROPPED_AFTER };
        Some(self.progress_at.max(*at) + silence)
    }

    /// The complaint, once the relay has been silent after it, and the requests that it ends.
    pub fn take_dropped(&mut self) -> Option<(Complaint, Vec<Reply>)> {
        self.complaint_deadline().filter(|at| self.now >= *at)?;
        let complaint = self.complaint.take()?;
        let is_dropped = |request: &Request| {
            request.events == 0
                && request.taint.as_ref().is_some_and(|taint| taint.refusal.is_some())
        };
        let mut replies = Vec::new();
        while let Some(request) = self.requests.iter_mut().find(|request| is_dropped(request)) {
            let Request { id, asker, sent_at, bytes, .. } = *request;
            let taint = request.taint.take().expect("it was found by its taint");
            if taint.refusal == Some(Refusal::TooLarge) {
                self.suspect_size(bytes);
            }
            replies.push(Reply { asker, id, ending: self.judge_taint(asker, sent_at, taint) });
            self.close(id);
        }
        Some((complaint, replies))
    }

    /// Closes the requests from before this time to which the relay has not reacted, so that they are sent again.
    /// Some relays drop what comes right after the handshake.
    pub fn take_unanswered(&mut self, sent_before: Duration) -> Vec<Reply> {
        let early = self.requests.iter().filter(|request| request.sent_at < sent_before);
        let replies: Vec<Reply> = early
            .filter(|request| !request.is_live && request.events == 0 && request.taint.is_none())
            .map(|&Request { asker, id, .. }| Reply {
                asker,
                id,
                ending: Ending::Again(Refusal::RateLimited),
            })
            .collect();
        replies.iter().for_each(|reply| self.close(reply.id));
        replies
    }

    fn judge_taint(&mut self, asker: Asker, sent_at: Duration, taint: Taint) -> Ending {
        let kind = match taint.refusal {
            Some(kind @ (Refusal::RateLimited | Refusal::Crowded | Refusal::Failed)) => kind,
            Some(kind) if taint.is_certain => kind,
            _ => Refusal::Unclear,
        };
        self.judge(asker, sent_at, Refused::new(kind, taint.text))
    }

    /// Notes that a message of so many bytes, which was sent at `sent_at`, has a good answer.
    pub fn note_answer(&mut self, asker: Asker, sent_at: Duration, bytes: usize) {
        self.streaks[asker as usize] = None;
        self.answered_bytes_max = self.answered_bytes_max.max(bytes);
        self.pace.note_answer(sent_at);
    }

    /// Waits a moment, since an answer may be the work of a passing fault.
    pub fn pause(&mut self) {
        self.pace.pause(self.now);
    }

    /// Decides whether what was sent at `sent_at` is worth sending again, and slows down.
    pub fn judge(&mut self, asker: Asker, sent_at: Duration, refused: Refused) -> Ending {
        let now = self.now;
        if asker != Asker::Upload {
            self.refusals += 1;
            self.pace.note_refusal(now);
            if refused.is_about_kinds() {
                self.pace.restrain();
            }
        }
        if self.login.may_change(refused.kind, &refused.text, sent_at, now) {
            let was_early = self.login.deadline().is_some();
            if !was_early {
                self.pace.hold(now, sent_at);
            }
            return Ending::Again(Refusal::Auth);
        }
        let patience = match refused.kind {
            Refusal::RateLimited | Refusal::Crowded => self.patience.rate_limit,
            Refusal::Failed => self.patience.fault,
            Refusal::Unclear => self.timeout.min(UNCLEAR_PATIENCE),
            Refusal::TooLarge | Refusal::LongList | Refusal::Auth | Refusal::Final => {
                return Ending::Refused(refused);
            }
        };
        let streak = self.streaks[asker as usize].get_or_insert_with(|| RefusalStreak {
            since: now,
            text: refused.text.clone(),
            text_since: now,
        });
        if streak.text != refused.text {
            streak.text.clone_from(&refused.text);
            streak.text_since = now;
        }
        // Requests that were under way together have met the same moment, which proves nothing.
        let is_repeated = sent_at > streak.text_since;
        if now - streak.since >= patience || (is_repeated && refused.kind == Refusal::Unclear) {
            return Ending::Refused(refused);
        }
        if refused.kind == Refusal::Crowded {
            self.known.note_crowd(self.requests.len());
        }
        if refused.kind == Refusal::RateLimited {
            self.pace.slow_down(now, sent_at);
        } else {
            self.pace.hold(now, sent_at);
        }
        Ending::Again(refused.kind)
    }
}

/// The end of a request, for the part that has sent it.
#[derive(Debug)]
pub struct Reply {
    pub asker: Asker,
    pub id: RequestId,
    pub ending: Ending,
}
