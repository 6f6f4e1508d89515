//! A simulated relay. Its NIP-77 support uses the `negentropy` crate, independently of our code.

mod chorus;
mod khatru;
pub(crate) mod kind_rejection;
mod nosflare;
mod nosfry;
mod nostr_relay_core;
mod nostr_relay_py;
mod nostr_rs_relay;
mod nostr_sdk;
mod nostream;
mod profile;
mod rnostr;
mod strfry;
mod writes;
mod zeolite;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use negentropy::{Id, NegentropyStorageVector};
use rand::RngExt;
use zeolite_proto::{
    ClientMsg, EoseHint, Event, EventParser, Filter, Outcome, Prefix, Reason, RelayMsg, SubId,
    Timestamp,
};
use zeolite_reconcile::{Body, Ranges};
use zeolite_testkit::TestRng;

pub(crate) use self::profile::Profile;
use self::profile::RateCounter;
pub(crate) use self::writes::EventRate;
use crate::store::Store;
use crate::upstream_behaviour::{AndTags, Behaviour, Negentropy, OversizeResponse, RejectionStyle};

const PRIVATE_KINDS: [u16; 2] = [4, 1059];

/// The reaction of a relay to a message.
pub(crate) enum Reaction {
    /// Send a message. Messages with the same `lane` arrive in order; others may be reordered.
    Send { lane: String, text: String },
    /// Close the connection.
    Drop,
}

pub(crate) struct Upstream {
    pub store: Store,
    pub behaviour: Behaviour,
    live: BTreeMap<SubId, Vec<Filter>>,
    sessions: BTreeMap<SubId, negentropy::Negentropy<'static, NegentropyStorageVector>>,
    is_authenticated: bool,
    has_sent_challenge: bool,
    connections: u64,
    /// Number of messages received.
    pub received: u64,
    /// Number of messages rejected with `auth-required`.
    pub auth_required_count: u64,
    pub neg_opens: u64,
    /// Hex-encoded NIP-77 bytes sent since the mirror last started.
    pub neg_bytes: usize,
    /// Number of NIP-77 fingerprints computed since the mirror last started.
    pub fingerprints: usize,
    /// Total record size of the accepted uploads.
    pub accepted_bytes: usize,
    /// An event that matches no mirror's filter.
    pub unasked: Option<Event>,
    /// Number of stored events sent to the mirror.
    pub served: usize,
    /// Number of `REQ`s received.
    pub requests: usize,
    /// The filters of all `REQ`s.
    pub requested: Vec<Filter>,
    /// The time of each rejected request.
    pub rejections: Vec<Duration>,
    now: Duration,
    /// Arrival times of the messages accepted in the last minute, for rate limiting.
    recent_message_times: VecDeque<Duration>,
    rate: RateCounter,
    event_rate: RateCounter,
    /// Number of `OK` rejections sent with an empty id on this connection.
    rejections_without_id: u32,
}

impl Upstream {
    pub(crate) fn new(behaviour: Behaviour) -> Self {
        Self {
            store: Store::new(),
            behaviour,
            live: BTreeMap::new(),
            sessions: BTreeMap::new(),
            is_authenticated: false,
            has_sent_challenge: false,
            connections: 0,
            received: 0,
            auth_required_count: 0,
            neg_opens: 0,
            neg_bytes: 0,
            fingerprints: 0,
            accepted_bytes: 0,
            unasked: None,
            served: 0,
            requests: 0,
            requested: Vec::new(),
            rejections: Vec::new(),
            now: Duration::ZERO,
            recent_message_times: VecDeque::new(),
            rate: RateCounter::default(),
            event_rate: RateCounter::default(),
            rejections_without_id: 0,
        }
    }

    pub(crate) fn connect(&mut self) -> Vec<Reaction> {
        self.live.clear();
        self.sessions.clear();
        self.rejections_without_id = 0;
        self.is_authenticated = false;
        self.has_sent_challenge = false;
        self.connections += 1;
        if let Some(profile) = self.behaviour.profile {
            return self.greet_as(profile);
        }
        let mut out = Vec::new();
        if self.behaviour.disconnects_before_auth {
            self.challenge(&mut out);
        }
        out
    }

    fn challenge(&mut self, out: &mut Vec<Reaction>) {
        if !std::mem::replace(&mut self.has_sent_challenge, true) {
            send("login", &RelayMsg::Auth(&self.connections.to_string()), out);
        }
    }

    fn can_match(&self, filter: &Filter) -> bool {
        let has_time = filter.since.max(filter.until) > Some(Timestamp(0));
        !self.behaviour.ignores_empty_filter || filter.value_count() > 0 || has_time
    }

    /// Drops all subscriptions without sending `CLOSED`.
    pub(crate) fn lose_subscriptions(&mut self) {
        self.live.clear();
    }

    /// The events that match `filter` once this relay's quirks are applied, newest first.
    fn visible(&self, filter: &Filter) -> Vec<Event> {
        let behaviour = &self.behaviour;
        let mut filter = Filter { limit: None, ..filter.clone() };
        filter.authors =
            filter.authors.map(|keys| keys.iter().take(behaviour.author_cutoff).copied().collect());
        let is_unbounded = behaviour.ignores_zero_until && filter.until == Some(Timestamp(0));
        if behaviour.ignores_until || is_unbounded {
            filter.until = None;
        }
        if behaviour.and_tags == AndTags::Ignored {
            filter.tags = filter.tags.into_iter().filter(|tag| !tag.all).collect();
        }
        if behaviour.ignores_since {
            filter.since = None;
        }
        let mut events = self.store.query(&filter);
        if behaviour.has_exclusive_bounds {
            events
                .retain(|event| ![filter.since, filter.until].contains(&Some(event.created_at())));
        }
        events
            .retain(|event| self.is_authenticated || !behaviour.members_only.contains(&event.id()));
        events
    }

    /// The peak number of rejected requests in any one second.
    pub(crate) fn peak_rejections_per_second(&self) -> usize {
        let within = |(at, start): (usize, &Duration)| {
            self.rejections[at..].partition_point(|time| *time < *start + Duration::from_secs(1))
        };
        self.rejections.iter().enumerate().map(within).max().unwrap_or(0)
    }

    pub(crate) fn handle_message(
        &mut self,
        text: &str,
        now: Duration,
        rng: &mut TestRng,
    ) -> Vec<Reaction> {
        self.now = now;
        let mut out = self.respond(text, rng);
        for reaction in out.iter_mut().filter(|_| self.behaviour.has_nonstandard_spelling) {
            if let Reaction::Send { text, .. } = reaction {
                *text = text.replacen(r#"["EOSE","#, r#"[ "eose", "#, 1);
                *text = text.replacen(r#"["NEG-ERR","#, r#"["NEG-ERROR","#, 1);
                for prefix in ["auth-required:", "blocked:", "rate-limited:"] {
                    *text = text.replacen(&format!("\"{prefix}"), &format!("\"ERROR: {prefix}"), 1);
                }
            }
        }
        out
    }

    /// Whether a message exceeds the rate limit.
    fn is_rate_limited(&mut self) -> bool {
        let now = self.now;
        while self
            .recent_message_times
            .pop_front_if(|at| *at + Duration::from_secs(60) <= now)
            .is_some()
        {}
        let is_rate_limited = self.recent_message_times.len() >= self.behaviour.messages_per_minute;
        if !is_rate_limited {
            self.recent_message_times.push_back(now);
        }
        is_rate_limited
    }

    fn respond(&mut self, text: &str, rng: &mut TestRng) -> Vec<Reaction> {
        self.received += 1;
        if text.len() > self.behaviour.message_bytes_max {
            return vec![match self.behaviour.oversize {
                OversizeResponse::Disconnects => Reaction::Drop,
                OversizeResponse::Notice => notice("ok", "event exceeded max size"),
            }];
        }
        if self.is_rate_limited() {
            if text.starts_with(r#"["REQ""#) {
                self.rejections.push(self.now);
            }
            return vec![notice("ok", "rate limited")];
        }
        if happens(self.behaviour.disconnect_one_in, rng) {
            return vec![Reaction::Drop];
        }
        if happens(self.behaviour.ignore_one_in, rng) {
            return Vec::new();
        }
        let message = ClientMsg::parse(text, &mut EventParser::new());
        let message = message.unwrap_or_else(|error| panic!("{error}: {text}"));
        if let Some(rejection) = self.reject_with_retry_after(&message) {
            return vec![rejection];
        }
        if let ClientMsg::Event(event) = &message
            && let Some(rejection) = self.reject_write(event)
        {
            return rejection;
        }
        if let Some(rejection) = self.reject_kinds(&message) {
            return rejection;
        }
        if let Some(profile) = self.behaviour.profile {
            return self.respond_as(profile, message);
        }
        let mut out = Vec::new();
        let hangs_up = match &message {
            ClientMsg::Event(event) => self.behaviour.poison == Some(event.id()),
            ClientMsg::Auth(_) => false,
            _ => self.behaviour.disconnects_before_auth && !self.is_authenticated,
        };
        if hangs_up {
            return vec![Reaction::Drop];
        }
        if self.behaviour.requires_auth
            && !self.is_authenticated
            && self.reject_unauthenticated(&message, &mut out)
        {
            return out;
        }
        if let ClientMsg::Req(sub, _) | ClientMsg::NegOpen(sub, ..) = &message
            && !self.behaviour.members_only.is_empty()
            && !std::mem::replace(&mut self.has_sent_challenge, true)
        {
            // Send a challenge, but serve this request without waiting for `AUTH`.
            send(sub.as_str(), &RelayMsg::Auth(&self.connections.to_string()), &mut out);
        }
        match message {
            ClientMsg::Event(event) => self.handle_event(&event, &mut out, rng),
            ClientMsg::Req(sub, filters) => self.query(&sub, filters, &mut out, rng),
            ClientMsg::Close(sub) => _ = self.live.remove(&sub),
            ClientMsg::NegOpen(sub, filter, hex) => self.open(&sub, &filter, &hex, &mut out),
            ClientMsg::NegMsg(sub, hex) => self.reconcile(&sub, &hex, &mut out),
            ClientMsg::NegClose(sub) => _ = self.sessions.remove(&sub),
            ClientMsg::Auth(event) if self.sends_challenges() => self.handle_auth(&event, &mut out),
            ClientMsg::Auth(_) | ClientMsg::Count(..) => panic!("a mirror does not send {text}"),
        }
        out
    }

    /// Rejects a message with `auth-required`. Returns false if its type needs no authentication.
    fn reject_unauthenticated(&mut self, message: &ClientMsg, out: &mut Vec<Reaction>) -> bool {
        let reason = Reason::new(Prefix::AuthRequired, "who are you?");
        let lane = "login";
        match message {
            ClientMsg::Event(event) => {
                let id = event.view().id().to_string();
                send(lane, &RelayMsg::Ok(&id, Err(reason)), out);
            }
            ClientMsg::Req(sub, _) => send(lane, &RelayMsg::Closed(sub.as_str(), reason), out),
            ClientMsg::NegOpen(sub, ..) => {
                send(lane, &RelayMsg::NegErr(sub.as_str(), reason, None), out);
            }
            _ => return false,
        }
        self.auth_required_count += 1;
        self.challenge(out);
        true
    }

    fn sends_challenges(&self) -> bool {
        self.has_sent_challenge
    }

    fn handle_auth(&mut self, login: &Event, out: &mut Vec<Reaction>) {
        self.is_authenticated = true;
        send("ok", &RelayMsg::Ok(&login.view().id().to_string(), Ok(None)), out);
    }

    /// Stores and broadcasts an event from a client other than the mirror.
    pub(crate) fn publish(&mut self, event: &Event) -> Vec<Reaction> {
        let mut out = Vec::new();
        if matches!(self.store.publish(event), Outcome::Stored | Outcome::Ephemeral) {
            self.fan_out(event, &mut out);
        }
        out
    }

    pub(crate) fn fan_out(&self, event: &Event, out: &mut Vec<Reaction>) {
        let hides_private =
            matches!(self.behaviour.profile, Some(Profile::Strfry | Profile::Zeolite));
        if hides_private && PRIVATE_KINDS.contains(&event.kind().0) {
            return;
        }
        for (sub, filters) in &self.live {
            if filters.iter().any(|filter| self.can_match(filter) && filter.matches(event.view())) {
                send_event(sub, event, out);
            }
        }
    }

    fn handle_event(&mut self, event: &Event, out: &mut Vec<Reaction>, rng: &mut TestRng) {
        let id = event.view().id();
        let outcome = if happens(self.behaviour.throttle_event_one_in, rng) {
            Err(Reason::new(Prefix::RateLimited, "slow down"))
        } else if self.behaviour.refused.contains(&id) {
            Err(Reason::blocked("not here; try again as a member"))
        } else if self.behaviour.silently_dropped.contains(&id) {
            Ok(None)
        } else {
            match self.store.publish(event) {
                Outcome::Stored | Outcome::Ephemeral => {
                    self.accepted_bytes += event.record_bytes();
                    self.fan_out(event, out);
                    Ok(None)
                }
                Outcome::Duplicate => Ok(Some(Reason::new(Prefix::Duplicate, "have it"))),
                Outcome::Superseded => Err(Reason::new(Prefix::Duplicate, "have a newer one")),
                Outcome::Failed => Err(Reason::error("the store is full")),
                other => Err(Reason::blocked(other.name())),
            }
        };
        send("ok", &RelayMsg::Ok(&id.to_string(), outcome), out);
    }

    fn query(
        &mut self,
        sub: &SubId,
        filters: Vec<Filter>,
        out: &mut Vec<Reaction>,
        rng: &mut TestRng,
    ) {
        self.requested.extend(filters.iter().cloned());
        self.requests += 1;
        if self.behaviour.bare_requests.contains(&(self.requests - 1)) {
            return send(sub.as_str(), &RelayMsg::Eose(sub, EoseHint::None), out);
        }
        if let Some(reason) = filters.iter().find_map(|filter| self.rejection_reason(filter, out)) {
            return self.reject_request(sub, reason, out);
        }
        if self.live.len() >= self.behaviour.subscriptions_max {
            self.rejections.push(self.now);
            return out.push(notice(sub.as_str(), "too many concurrent REQs"));
        }
        if self.behaviour.sends_welcome_notice {
            out.push(notice(sub.as_str(), "welcome to this relay"));
        }
        if happens(self.behaviour.throttle_req_one_in, rng) {
            self.rejections.push(self.now);
            let reason = Reason::new(Prefix::RateLimited, "too many requests");
            return send(sub.as_str(), &RelayMsg::Closed(sub.as_str(), reason), out);
        }
        if filters.iter().any(|filter| filter.limit == Some(0))
            && !self.behaviour.accepts_limit_zero
        {
            let reason = Reason::invalid("limit must be positive");
            return send(sub.as_str(), &RelayMsg::Closed(sub.as_str(), reason), out);
        }
        let (mut events, is_complete) = self.stored(&filters);
        events.retain(|_| !happens(self.behaviour.omit_event_one_in, rng));
        self.served += events.len();
        let hint = match (self.behaviour.gives_eose_hints, is_complete) {
            (false, _) => EoseHint::None,
            (true, true) => EoseHint::Finish,
            (true, false) => EoseHint::More,
        };
        let is_early = happens(self.behaviour.early_eose_one_in, rng);
        if is_early {
            send(sub.as_str(), &RelayMsg::Eose(sub, hint), out);
        }
        for event in events {
            let unasked = self.unasked.as_ref();
            if let Some(unasked) =
                unasked.filter(|_| happens(self.behaviour.extra_event_one_in, rng))
            {
                send_event(sub, unasked, out);
            }
            send_event(sub, &event, out);
        }
        if !is_early {
            send(sub.as_str(), &RelayMsg::Eose(sub, hint), out);
        }
        let is_limited = |filter: &Filter| filter.limit.is_some_and(|limit| limit < 2);
        if self.behaviour.closes_low_limit_reqs && filters.iter().any(is_limited) {
            let reason = Reason::error("that was all");
            return send(sub.as_str(), &RelayMsg::Closed(sub.as_str(), reason), out);
        }
        self.live.insert(sub.clone(), filters);
    }

    /// Returns the reason if this relay rejects `filter`. May also send an auth challenge.
    fn rejection_reason(&mut self, filter: &Filter, out: &mut Vec<Reaction>) -> Option<Reason> {
        let behaviour = &self.behaviour;
        let kinds = filter.kinds.as_deref().unwrap_or_default();
        let is_private =
            !kinds.is_empty() && kinds.iter().all(|kind| PRIVATE_KINDS.contains(&kind.0));
        if behaviour.outage.contains(&self.now) {
            Some(Reason::error("the database is restarting"))
        } else if kinds.len() > behaviour.kinds_max {
            Some(Reason::error("too many kinds"))
        } else if filter.authors.as_deref().is_some_and(|keys| keys.len() > behaviour.authors_max) {
            Some(Reason::invalid("this filter is not allowed"))
        } else if behaviour.and_tags == AndTags::Rejected && filter.tags.iter().any(|tag| tag.all) {
            Some(Reason::invalid("unrecognised filter item"))
        } else if behaviour.rejects_empty_filter && filter.value_count() == 0 {
            Some(Reason::blocked("no empty filters"))
        } else if behaviour.rejects_id_filters && filter.ids.is_some() {
            Some(Reason::blocked("no such requests"))
        } else if behaviour.guards_private_kinds && is_private && !self.is_authenticated {
            self.challenge(out);
            Some(Reason::new(Prefix::AuthRequired, "these are private"))
        } else {
            None
        }
    }

    fn reject_request(&mut self, sub: &SubId, reason: Reason, out: &mut Vec<Reaction>) {
        let lane = sub.as_str();
        let style = if reason.prefix == Prefix::AuthRequired {
            RejectionStyle::Closed
        } else {
            self.behaviour.style
        };
        if style != RejectionStyle::Eose {
            self.rejections.push(self.now);
        }
        match style {
            RejectionStyle::Closed => send(lane, &RelayMsg::Closed(lane, reason), out),
            RejectionStyle::Notice => out.push(notice(lane, &reason.to_string())),
            RejectionStyle::NoticeAndEose => out.push(notice(lane, &reason.text)),
            RejectionStyle::Eose => {}
        }
        if matches!(style, RejectionStyle::NoticeAndEose | RejectionStyle::Eose) {
            send(lane, &RelayMsg::Eose(sub, EoseHint::None), out);
        }
    }

    fn is_guarded(&self, event: &Event) -> bool {
        self.behaviour.guards_private_kinds && PRIVATE_KINDS.contains(&event.kind().0)
    }

    /// The stored matches, and whether they are complete.
    fn stored(&self, filters: &[Filter]) -> (Vec<Event>, bool) {
        let behaviour = &self.behaviour;
        let (mut events, mut is_complete): (Vec<Event>, bool) = (Vec::new(), true);
        for filter in filters {
            let limit = filter.limit.filter(|_| !behaviour.ignores_limit);
            let limit = limit.unwrap_or(u64::MAX).min(behaviour.results_max);
            let mut all = self.visible(filter);
            all.retain(|_| self.can_match(filter));
            all.retain(|event| self.is_authenticated || !self.is_guarded(event));
            if behaviour.sends_oldest_first {
                all.reverse();
            }
            is_complete &= all.len() as u64 <= limit;
            events.extend(all.into_iter().take(usize::try_from(limit).unwrap_or(usize::MAX)));
        }
        events.retain(|event| !behaviour.hidden.contains(&event.view().id()));
        (events, is_complete)
    }

    fn open(&mut self, sub: &SubId, filter: &Filter, hex: &str, out: &mut Vec<Reaction>) {
        self.neg_opens += 1;
        let (cap, reports_cap, frame_bytes_max) = match &self.behaviour.negentropy {
            Negentropy::Supported { cap, reports_cap, frame_bytes_max } => {
                (*cap, *reports_cap, *frame_bytes_max)
            }
            Negentropy::RespondsWith(text) => {
                let text = text.replace("SUB", sub.as_str());
                return out.push(Reaction::Send { lane: sub.to_string(), text });
            }
            Negentropy::Silent => return,
            Negentropy::Disconnects => return out.push(Reaction::Drop),
        };
        let mut events = self.visible(filter);
        events.retain(|event| !self.behaviour.unlisted.contains(&event.id()));
        events.retain(|event| filter.kinds.is_none() || !self.is_guarded(event));
        events.truncate(self.behaviour.set_events_max);
        match self.rejection_reason(filter, out) {
            // Model a relay that treats a failed query as an empty NIP-77 set.
            Some(reason)
                if self.behaviour.style != RejectionStyle::Closed
                    && reason.prefix != Prefix::AuthRequired =>
            {
                events.clear()
            }
            Some(reason) => {
                self.rejections.push(self.now);
                return send(sub.as_str(), &RelayMsg::NegErr(sub.as_str(), reason, None), out);
            }
            None => {}
        }
        if events.len() > cap {
            self.rejections.push(self.now);
            let reason = match self.behaviour.large_set_rate_limit {
                Some(text) => Reason::new(Prefix::RateLimited, text),
                None => Reason::blocked("too many query results"),
            };
            let stated = reports_cap.then_some(cap as u64);
            return send(sub.as_str(), &RelayMsg::NegErr(sub.as_str(), reason, stated), out);
        }
        self.begin_session(sub, &events, frame_bytes_max, hex, out);
    }

    fn begin_session(
        &mut self,
        sub: &SubId,
        events: &[Event],
        frame_bytes_max: u64,
        hex: &str,
        out: &mut Vec<Reaction>,
    ) {
        let mut storage = NegentropyStorageVector::new();
        for event in events {
            let view = event.view();
            storage
                .insert(view.created_at().0, Id::from_byte_array(view.id().0))
                .expect("the storage is open");
        }
        storage.seal().expect("the storage is open");
        let session = negentropy::Negentropy::owned(storage, frame_bytes_max).expect("a limit");
        self.sessions.insert(sub.clone(), session);
        self.reconcile(sub, hex, out);
    }

    fn reconcile(&mut self, sub: &SubId, hex: &str, out: &mut Vec<Reaction>) {
        let Some(session) = self.sessions.get_mut(sub) else {
            let reason = RelayMsg::NegErr(sub.as_str(), Reason::new(Prefix::Error, "closed"), None);
            return send(sub.as_str(), &reason, out);
        };
        let mut message = vec![0; hex.len() / 2];
        faster_hex::hex_decode(hex.as_bytes(), &mut message).expect("a mirror writes hex");
        let answer = session.reconcile(&message).expect("a mirror writes good frames");
        self.neg_bytes += 2 * answer.len();
        let ranges = [Ranges::new(&message), Ranges::new(&answer)].into_iter().flatten().flatten();
        self.fingerprints += ranges.filter(|it| matches!(it.body, Body::Fingerprint(_))).count();
        send(sub.as_str(), &RelayMsg::NegMsg(sub, &answer), out);
    }
}

fn notice(lane: &str, text: &str) -> Reaction {
    Reaction::Send { lane: lane.to_owned(), text: serde_json::json!(["NOTICE", text]).to_string() }
}

fn send_event(sub: &SubId, event: &Event, out: &mut Vec<Reaction>) {
    let text = String::from_utf8([&*sub.event_head(), event.json(), b"]"].concat());
    let text = text.expect("messages are UTF-8");
    out.push(Reaction::Send { lane: sub.as_str().to_owned(), text });
}

fn send(lane: &str, message: &RelayMsg<'_>, out: &mut Vec<Reaction>) {
    let mut text = Vec::new();
    message.encode(&mut text);
    let text = String::from_utf8(text).expect("messages are UTF-8");
    out.push(Reaction::Send { lane: lane.to_owned(), text });
}

pub(crate) fn happens(one_in: u32, rng: &mut TestRng) -> bool {
    one_in > 0 && rng.random_ratio(1, one_in)
}
