//! The machine's client for one relay. It queues requests and uploads, and reports their results.
//!
//! ```text
//!   auth_trigger  tail  probe  session  download  lookup  paging  upload     each owns its work
//!        +---------+-----+-------+--------+--------+-------+-------+
//!                                  client                                    open requests, rejections, pacing
//! ```
//!
//! Work survives a reconnect: each component resends its pending requests.

mod auth_trigger;
pub(super) mod claims;
mod download;
mod live_subscriptions;
mod operations;
mod paging;
mod probe;
pub(super) mod query;
mod receive;
mod session;

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_client::{
    Action, Client, LearnedLimits, ReconnectPolicy, Refusal, RelayLimits, RelayRole, Requester,
    Upload, UploadEvent, UploadLimits, wire,
};
use zeolite_proto::{Event, EventId, Filter, PubKey, Timestamp};

use self::auth_trigger::AuthTrigger;
use self::download::Download;
pub(super) use self::download::DownloadEvent;
use self::live_subscriptions::Tail;
use self::paging::Paging;
pub(super) use self::paging::{PageEvent, PagerOptions, Past};
use self::probe::Probe;
pub(super) use self::probe::ProbeResult;
use self::session::Session;
pub(super) use self::session::SessionEvent;
use super::interface::Effect;
use super::limits::IN_FLIGHT_EVENTS_MIN;
use super::plan::scope::Scope;
use super::plan::window::Role;
use crate::settings::Settings;

/// How long to wait after `NEG-OPEN` before sending a liveness `REQ` to a so far silent relay.
const LIVENESS_PROBE_DELAY: Duration = Duration::from_secs(2);

/// nostream drops messages until its connection setup is done. Messages sent within this period
/// after the handshake, and before any response, are resent once if the relay stays silent.
const SETUP_PERIOD: Duration = Duration::from_millis(1500);

/// The delay before resending early messages if the relay has sent nothing, and may just be slow.
const FIRST_RESEND_DELAY: Duration = Duration::from_secs(4);

/// A notification from a peer to its owner.
#[derive(Debug)]
pub(super) enum PeerEvent {
    /// An event from the live subscription, not yet checked against the filters.
    Live(Event),
    Unsolicited,
    Download(DownloadEvent),
    /// The result of checking whether the relay has a local event.
    Lookup(DownloadEvent),
    Page(PageEvent),
    /// An outcome comes with its event, if that was loaded.
    Upload(UploadEvent, Option<Event>),
    Session(SessionEvent),
    ProbeResult(ProbeResult),
    /// Authentication succeeded, so the relay may serve more events.
    LoggedIn,
    LoginRefused {
        text: String,
        /// The relay still serves the mirror without authentication.
        is_served: bool,
    },
    /// The live subscription was interrupted, so events may have been missed.
    Gap,
    /// The connection is unusable and must be closed.
    Fault(String),
}

/// The free capacity of the local side's ingest queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub events: usize,
    /// The unused bytes in this machine's share of the pool's memory.
    pub bytes: usize,
    /// The queue is empty, so waiting will not free more capacity.
    pub is_empty: bool,
    /// False while backpressure keeps the socket from being read.
    pub may_read_socket: bool,
}

pub(super) struct Peer {
    pub client: Client,
    /// Outgoing effects, interleaved in order with the client's actions.
    effects: VecDeque<Effect>,
    auth_trigger: AuthTrigger,
    /// The pubkey of the latest auth event.
    login_key: Option<PubKey>,
    pub tail: Tail,
    pub probe: Probe,
    pub session: Session,
    pub download: Download,
    /// Requests by id that only check whether the relay has an event.
    pub lookup: Download,
    /// The relay rejects `ids` filters that have no `kinds`.
    pub rejects_ids_only: bool,
    pub paging: Paging,
    pub upload: Upload,
    pub scope: Scope,
    /// Live filters for the requests that are copied only if they remove an event.
    pub removal_filters: Vec<Filter>,
    pub has_key: bool,
    waiting_ids_max: usize,
    pub reconnect_policy: ReconnectPolicy,
    /// The Unix time and the monotonic time of the latest connect.
    connected_at: (Timestamp, Duration),
    last_message_at: Duration,
    /// Messages sent before this time may have been dropped during setup. `None` once resent.
    setup_until: Option<Duration>,
    pub has_answered: bool,
    first_response_max: Option<Duration>,
    /// Whether a response was pending at the last `pump`.
    was_awaiting_response: bool,
    unasked: u64,
    /// The relay has sent an authentication challenge.
    pub has_challenged: bool,
    /// The relay has hinted that it serves more events after authentication (NIP-67).
    pub has_auth_hint: bool,
    events: VecDeque<PeerEvent>,
}

impl Peer {
    /// Creates a peer whose first effect requests a connection.
    pub(super) fn new(settings: &Settings, scope: Scope, jitter: f64) -> Self {
        let has_key = settings.auth_key_file.is_some();
        let client = Client::new(Duration::from_secs(settings.timeout_s), has_key, jitter);
        let role = if settings.is_one_shot() { RelayRole::Sole } else { RelayRole::Followed };
        let is_timeout_raised = settings.timeout_s > Settings::default().timeout_s;
        let reconnect_policy =
            ReconnectPolicy::new(role, client.timeout(), is_timeout_raised, jitter);
        let limits = &settings.limits;
        Self {
            client,
            effects: [Effect::Reconnect { after: Duration::ZERO }].into(),
            auth_trigger: AuthTrigger::default(),
            login_key: None,
            tail: Tail::new(jitter),
            probe: Probe::default(),
            session: Session::default(),
            download: Download::new(Requester::Download, limits),
            lookup: Download::new(Requester::Lookup, limits),
            rejects_ids_only: false,
            paging: Paging::new(limits),
            upload: Upload::new(
                UploadLimits {
                    waiting_ids_max: limits.waiting_ids_max,
                    send_events_max: limits.send_events_max,
                    send_bytes_max: limits.send_bytes_max,
                },
                jitter,
            )
            .ignoring_age_cutoffs(settings.full),
            scope,
            removal_filters: Vec::new(),
            has_key,
            waiting_ids_max: limits.waiting_ids_max,
            reconnect_policy,
            connected_at: Default::default(),
            last_message_at: Duration::ZERO,
            setup_until: None,
            has_answered: false,
            first_response_max: None,
            was_awaiting_response: false,
            unasked: 0,
            has_challenged: false,
            has_auth_hint: false,
            events: VecDeque::new(),
        }
    }

    pub(super) fn poll(&mut self) -> Option<PeerEvent> {
        self.events
            .pop_front()
            .or_else(|| self.download.poll().map(PeerEvent::Download))
            .or_else(|| self.paging.poll().map(PeerEvent::Page))
            .or_else(|| {
                self.upload
                    .poll_with_event()
                    .map(|(update, event)| PeerEvent::Upload(update, event))
            })
            .or_else(|| self.lookup.poll().map(PeerEvent::Lookup))
            .or_else(|| self.session.poll().map(PeerEvent::Session))
            .or_else(|| self.poll_probe().map(PeerEvent::ProbeResult))
            .or_else(|| self.tail.take_gap().then_some(PeerEvent::Gap))
    }

    fn poll_probe(&mut self) -> Option<ProbeResult> {
        let probed = self.probe.poll()?;
        probed.iter().flatten().for_each(|event| self.download.record_served(event));
        Some(probed)
    }

    pub(super) fn next_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front().or_else(|| self.client.next_action().map(effect))
    }

    /// Queues an effect after the client's pending actions.
    pub(super) fn push_effect(&mut self, next: Effect) {
        self.effects.extend(std::iter::from_fn(|| self.client.next_action()).map(effect));
        self.effects.push_back(next);
    }

    pub(super) fn known(&self) -> &LearnedLimits {
        self.client.known()
    }

    pub(super) fn known_mut(&mut self) -> &mut LearnedLimits {
        self.client.known_mut()
    }

    pub(super) fn now(&self) -> Duration {
        self.client.now()
    }

    pub(super) fn wall(&self) -> Timestamp {
        self.wall_at(self.now())
    }

    fn wall_at(&self, now: Duration) -> Timestamp {
        let (wall, then) = self.connected_at;
        wall.saturating_add(now.saturating_sub(then).as_secs())
    }
}

/// Connection lifecycle.
impl Peer {
    pub(super) fn is_up(&self) -> bool {
        self.client.is_up()
    }

    pub(super) fn connect(&mut self, wall: Timestamp, limits: RelayLimits) {
        self.connected_at = (wall, self.now());
        self.setup_until = Some(self.now() + SETUP_PERIOD);
        self.client.connect(limits);
        self.was_awaiting_response = false;
        if self.has_key {
            let chunks = |role| -> Vec<Filter> {
                let windows = self.scope.windows(role, self.known().lists());
                windows.iter().map(|window| window.chunk.filter.clone()).collect()
            };
            self.auth_trigger = AuthTrigger::new(&chunks(Role::Main), &chunks(Role::Private), wall);
        }
    }

    /// Resets the connection state.
    pub(super) fn disconnect(&mut self, reason: &str) {
        let in_flight = self.in_flight();
        let client = &mut self.client;
        if client.is_up() {
            if in_flight > 0 {
                client.known_mut().note_lost_flight(in_flight);
            }
            if !self.auth_trigger.is_done() {
                client.login_mut().note_hang_up();
            }
            self.session.disconnect(client);
            self.upload.disconnect(reason, client);
            client.disconnect();
            self.effects.retain(Effect::is_local);
            self.tail.restart(client);
            self.probe.requeue();
            self.download.requeue_in_flight();
            self.lookup.requeue_in_flight();
            self.paging.requeue_in_flight();
        }
        self.reconnect_policy.on_disconnected(client.take_gain(), client.now());
    }

    /// Stops using the connection, without counting that as a relay failure.
    pub(super) fn suspend(&mut self) {
        self.upload.clear();
        self.client.note_gain();
        self.disconnect("");
    }

    /// Requests a new connection, after the delay that the policy sets.
    pub(super) fn reconnect(&mut self) {
        let after = self.reconnect_policy.next_delay(self.now());
        self.push_effect(Effect::Reconnect { after });
    }

    /// Clears persistent rejections, so that the affected requests and uploads are retried.
    pub(super) fn allow_retries(&mut self) {
        self.client.renew();
        self.upload.renew();
    }

    /// Whether authentication and the first attempt to open the live subscription have finished.
    pub(super) fn is_ready(&self) -> bool {
        self.is_auth_done() && !self.tail.is_opening()
    }

    fn is_auth_done(&self) -> bool {
        let is_logging_in = self.client.login().deadline().is_some_and(|at| self.now() < at);
        self.is_up() && self.auth_trigger.is_done() && !is_logging_in
    }

    pub(super) fn is_logged_in(&self) -> bool {
        self.client.login().is_accepted()
    }

    /// The authenticated pubkey, or `None` if unauthenticated.
    pub(super) fn login_key(&self) -> Option<PubKey> {
        if self.is_logged_in() { self.login_key } else { None }
    }

    pub(super) fn send_login(&mut self, id: EventId, event: &str) {
        let login: serde_json::Value = serde_json::from_str(event).unwrap_or_default();
        self.login_key = login["pubkey"].as_str().and_then(|key| PubKey::from_hex(key).ok());
        if self.is_up() {
            self.client.login_mut().note_sent(id);
            self.client.send(wire::auth(event));
        }
    }

    /// Sends as many requests and uploads as `capacity` allows, and checks the timeouts.
    pub(super) fn pump(&mut self, capacity: Capacity) {
        self.fail_dropped_requests();
        self.resend_setup_messages();
        self.client.flush_closes();
        self.auth_trigger.pump(&mut self.client);
        if self.is_auth_done() {
            let wall = self.wall();
            self.tail.pump(wall, &mut self.client);
        }
        if self.is_ready() {
            self.pump_work(capacity);
        }
        if self.liveness_deadline().is_some_and(|at| self.now() >= at) && self.client.may_ask() {
            let windows = self.scope.windows(Role::Main, self.known().lists());
            if let Some(window) = windows.first() {
                let filter = auth_trigger::minimal_filter(&window.chunk.filter, self.wall());
                self.client.ask(Requester::LoginPrompt, &[filter]);
            }
        }
        // Suspend the idle timeout while backpressure keeps the socket from being read.
        let is_asking = self.awaits_response() && capacity.may_read_socket;
        if is_asking && !self.was_awaiting_response {
            self.client.note_progress();
        }
        self.was_awaiting_response = is_asking;
        if self.idle_deadline().is_some_and(|at| self.now() >= at) {
            let text = format!("no progress for {} s", self.timeout().as_secs());
            // Don't blame this disconnect on `NEG-OPEN`.
            self.session.open_disconnects = 0;
            self.was_awaiting_response = false;
            self.events.push_back(PeerEvent::Fault(text));
        }
    }

    fn pump_work(&mut self, capacity: Capacity) {
        self.session.pump(&mut self.client);
        self.probe.pump(&mut self.client);
        let space = |peer: &Self| {
            let in_flight = peer.in_flight();
            let share = peer.known().events_within(capacity.bytes).max(IN_FLIGHT_EVENTS_MIN);
            let events = capacity.events.min(peer.known().flight_events_max()).min(share);
            let events = events.saturating_sub(in_flight);
            (events, in_flight == 0 && capacity.is_empty)
        };
        let (events, is_alone) = space(self);
        self.download.pump(events, is_alone, &mut self.client);
        if self.has_room() {
            let (events, is_alone) = space(self);
            self.paging.pump(events, is_alone, &mut self.client);
        }
        if self.upload.catch_up_events() <= self.waiting_ids_max / 4 {
            let (events, is_alone) = space(self);
            self.lookup.pump(events, is_alone, &mut self.client);
        }
        self.upload.pump(&mut self.client);
    }

    /// Fails the requests that got no response after an error `NOTICE`.
    fn fail_dropped_requests(&mut self) {
        let Some((complaint, replies)) = self.client.take_dropped() else { return };
        replies.into_iter().for_each(|reply| self.handle_reply(reply));
        self.upload.take_dropped(&complaint, &mut self.client);
        let is_too_fast = complaint.refused.kind == Refusal::RateLimited;
        if is_too_fast && self.client.login().is_unanswered(self.now()) {
            // Reconnect for a new challenge, since the relay would hide events without auth.
            let text = format!("the login was dropped: {}", complaint.refused.text);
            self.events.push_back(PeerEvent::Fault(text));
        }
        if self.session.requested_at().is_some_and(|at| at <= complaint.at) {
            self.session.give_up(complaint.refused, &mut self.client);
        }
    }

    fn resend_deadline(&self) -> Option<Duration> {
        let (_, connected_at) = self.connected_at;
        let silent_at = connected_at + FIRST_RESEND_DELAY.min(self.timeout() * 3 / 4);
        self.setup_until.map(|_| {
            if self.last_message_at > connected_at {
                self.last_message_at + SETUP_PERIOD
            } else {
                silent_at
            }
        })
    }

    fn resend_setup_messages(&mut self) {
        let is_due = self.resend_deadline().is_some_and(|at| self.now() >= at);
        let Some(until) = self.setup_until.take_if(|_| is_due) else { return };
        self.client.take_unanswered(until).into_iter().for_each(|reply| self.handle_reply(reply));
        self.session.resend_open(until, &mut self.client);
    }

    /// The number of events requested but not yet received.
    pub(super) fn in_flight(&self) -> usize {
        self.download.in_flight() + self.lookup.in_flight() + self.paging.in_flight()
    }

    fn awaits_response(&self) -> bool {
        let is_reconciling = self.session.requested_at().is_some() && !self.session.is_opening();
        let awaits_proof = self.awaits_first_response()
            && (self.client.login().is_sent() || self.session.requested_at().is_some());
        self.client.is_asking() || self.upload.is_asking() || is_reconciling || awaits_proof
    }

    /// Whether the shorter timeout for the relay's first response still applies.
    fn awaits_first_response(&self) -> bool {
        self.first_response_max.is_some() && !self.has_answered
    }

    fn idle_deadline(&self) -> Option<Duration> {
        self.was_awaiting_response.then(|| self.client.progress_at() + self.timeout())
    }

    /// The idle timeout. Until the relay first responds, it grows with each connection.
    fn timeout(&self) -> Duration {
        match self.first_response_max {
            Some(first) if !self.has_answered => {
                self.client.timeout().min(first * (self.reconnect_policy.stalled_connections() + 1))
            }
            _ => self.client.timeout(),
        }
    }

    /// When to send a `REQ` to tell a dead relay from one that merely ignores `NEG-OPEN`.
    fn liveness_deadline(&self) -> Option<Duration> {
        let needs_proof = self.awaits_first_response() && !self.client.is_asking();
        let is_in_doubt = self.tail.is_overdue() || self.reconnect_policy.stalled_connections() > 0;
        let wait = if is_in_doubt { Duration::ZERO } else { LIVENESS_PROBE_DELAY };
        if needs_proof { Some(self.session.requested_at()? + wait) } else { None }
    }

    /// The earliest pending timer of any component.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let client = &self.client;
        let own = [
            Some(client.free_at()),
            client.login().deadline(),
            client.complaint_deadline(),
            self.idle_deadline(),
            self.liveness_deadline(),
            self.resend_deadline(),
            self.session.deadline(client),
            self.download.deadline(),
            self.upload.deadline(),
        ];
        let deadlines = own.into_iter().flatten().chain(self.tail.deadlines());
        deadlines.filter(|at| self.is_up() && *at > self.now()).min()
    }
}

fn effect(action: Action) -> Effect {
    match action {
        Action::Send(text) => Effect::Send(text),
        Action::SignLogin { challenge } => Effect::SignLogin { challenge },
        Action::ReadEvents { ids, bytes_max } => Effect::FetchLocal { ids, bytes_max },
    }
}
