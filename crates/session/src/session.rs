//! The state machine of one connection.

use std::cell::RefCell;
use std::sync::Arc;

use zeolite_proto::{
    Blame, ClientMsg, Event, EventId, EventParser, EventRef, Filter, MsgError, Prefix, PubKey,
    Reason, RelayMsg, SubId, Timestamp, UnhashedEvent, Viewer,
};

use crate::event_rules::{Publisher, check_event};
use crate::limits::SessionLimits;
use crate::login::Logins;
use crate::subscriptions::{NegKey, SubKey, Subscriptions, count_values};

#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    Text(&'a str),
    /// A binary message. It is read as text if it is UTF-8.
    Binary(&'a [u8]),
    /// The relay closed this subscription and sent the `CLOSED` itself: its id is free.
    SubEnded(SubKey),
    /// The relay ended this reconciliation and sent the `NEG-ERR` itself: its id is free.
    NegEnded(NegKey),
    /// The result of the signature check requested by [`Effect::CheckLogin`].
    LoginChecked {
        id: EventId,
        key: PubKey,
        is_signed: bool,
    },
}

/// An action that the caller must perform. Effects must be executed in order.
#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Send this JSON text.
    Reply(Vec<u8>),
    /// Send this `auth-required` rejection, preceded by the NIP-42 challenge if not yet sent.
    Demand(Vec<u8>),
    /// Verify this AUTH event's signature, and report back with [`Input::LoginChecked`].
    CheckLogin(Event),
    /// The client has authenticated: use this viewer for further access checks.
    LoggedIn(Arc<Viewer>),
    /// An event was rejected: send its `OK false`. If the prefix is `auth-required`, send the
    /// challenge first, as for [`Effect::Demand`].
    Refuse { id: String, reason: Reason },
    /// Send `reply`, which rejects an AUTH only because its relay URL doesn't match ours. This
    /// usually indicates a misconfiguration.
    WrongLoginUrl { reply: Vec<u8>, url: String },
    /// Verify this event's signature, store or broadcast it, and send its `OK`. Join and leave
    /// requests ([`zeolite_proto::Kind::is_membership_request`]) are never stored or broadcast.
    Ingest(Event),
    /// Send the stored matches and `EOSE`, then live events until [`Effect::Unsubscribe`].
    Query { key: SubKey, sub: SubId, filters: Arc<[Filter]> },
    /// Send the number of stored events that match any filter. This opens no subscription.
    Count {
        /// The COUNT's id, which may coincide with an open subscription's id.
        sub: SubId,
        filters: Arc<[Filter]>,
    },
    /// Send nothing more for this subscription.
    Unsubscribe(SubKey),
    /// Start a NIP-77 reconciliation, and respond to its first message.
    Reconcile {
        key: NegKey,
        sub: SubId,
        /// Selects the events to reconcile.
        filter: Box<Filter>,
        message: Vec<u8>,
    },
    /// Respond to a reconciliation's next `NEG-MSG`, in arrival order.
    ReconcileMore { key: NegKey, message: Vec<u8> },
    /// Send nothing more for this reconciliation and forget its set.
    ReconcileEnd(NegKey),
    /// Close the connection with this WebSocket status.
    Close {
        /// The WebSocket close code (RFC 6455, section 7.4.1).
        code: u16,
        /// The close reason, at most 123 bytes to fit a control frame.
        reason: &'static str,
    },
}

/// WebSocket status "message too big".
const CLOSE_TOO_BIG: u16 = 1009;

/// The rejection sent when NIP-77 is disabled.
const NIP77_DISABLED: Reason = Reason::fixed(Prefix::Blocked, "reconciliation is not offered");

/// The relay's side of one connection.
///
/// Call [`Self::handle`], then [`Self::poll`] until it returns `None`. An input yields at most two
/// effects. The first is stored inline, so an idle session allocates only for its subscriptions.
pub struct Session {
    limits: Arc<SessionLimits>,
    logins: Logins,
    subscriptions: Subscriptions,
    /// Open NIP-77 reconciliations, whose ids are a separate namespace from subscriptions.
    reconciliations: Subscriptions,
    first_effect: Option<Effect>,
    second_effect: Option<Box<Effect>>,
}

impl Session {
    pub fn new(limits: Arc<SessionLimits>, logins: Logins) -> Self {
        Self {
            limits,
            logins,
            subscriptions: Subscriptions::default(),
            reconciliations: Subscriptions::default(),
            first_effect: None,
            second_effect: None,
        }
    }

    /// # Panics
    ///
    /// If the previous input's effects have not all been polled.
    pub fn handle(&mut self, now: Timestamp, input: Input<'_>) {
        assert!(
            self.first_effect.is_none() && self.second_effect.is_none(),
            "effects are taken first"
        );
        match input {
            Input::Text(text) => self.handle_text(now, text),
            Input::Binary(bytes) => match std::str::from_utf8(bytes) {
                Ok(text) => self.handle_text(now, text),
                Err(_) => self.notice(&Reason::invalid("message is not UTF-8")),
            },
            Input::SubEnded(SubKey(key)) => self.subscriptions.remove_key(key),
            Input::NegEnded(NegKey(key)) => self.reconciliations.remove_key(key),
            Input::LoginChecked { id, key, is_signed } => self.finish_login(id, key, is_signed),
        }
    }

    pub fn poll(&mut self) -> Option<Effect> {
        self.first_effect.take().or_else(|| self.second_effect.take().map(|effect| *effect))
    }

    /// Fast path for `EVENT`: applies the checks of [`Self::handle`] except for the id, which the
    /// caller must verify before ingesting. On `None`, pass the message to `handle` instead.
    pub fn read_unhashed(&self, now: Timestamp, text: &str) -> Option<UnhashedEvent> {
        if text.len() > self.limits.message_bytes_max {
            return None;
        }
        let event = PARSER.with_borrow_mut(|parser| UnhashedEvent::from_message(text, parser))?;
        let is_for_store = !event.view().kind().is_membership_request();
        (is_for_store && self.check_published(now, event.view()).is_ok()).then_some(event)
    }

    pub fn subscriptions(&self) -> usize {
        self.subscriptions.len()
    }

    pub fn reconciliations(&self) -> usize {
        self.reconciliations.len()
    }

    fn handle_text(&mut self, now: Timestamp, text: &str) {
        if text.len() > self.limits.message_bytes_max {
            return self.push(Effect::Close { code: CLOSE_TOO_BIG, reason: "message is too big" });
        }
        match parse(text) {
            Ok(ClientMsg::Event(event)) => self.handle_event(now, event),
            Ok(ClientMsg::Req(sub, filters)) => self.handle_req(sub, filters),
            Ok(ClientMsg::Close(sub)) => self.unsubscribe(sub.as_str()),
            Ok(ClientMsg::Count(sub, filters)) => self.handle_count(sub, filters),
            Ok(ClientMsg::Auth(event)) => self.handle_auth(now, event),
            Ok(ClientMsg::NegOpen(sub, filter, hex)) => self.handle_neg_open(sub, filter, &hex),
            Ok(ClientMsg::NegMsg(sub, hex)) => self.handle_neg_msg(&sub, &hex),
            Ok(ClientMsg::NegClose(sub)) => self.end_reconciliation(sub.as_str()),
            Err(error) => self.reject_malformed(error),
        }
    }

    fn handle_event(&mut self, now: Timestamp, event: Event) {
        match self.check_published(now, event.view()) {
            Ok(()) => self.push(Effect::Ingest(event)),
            Err(reason) => self.push(Effect::Refuse { id: event.id().to_string(), reason }),
        }
    }

    fn check_published(&self, now: Timestamp, event: EventRef<'_>) -> Result<(), Reason> {
        self.logins.check_publisher(event)?;
        check_event(&self.limits, event, now, Publisher::Client(self.logins.viewer()))
    }

    /// Validates an AUTH (NIP-42). A failure gets an `OK false`, and leaves the state unchanged.
    fn handle_auth(&mut self, now: Timestamp, event: Event) {
        let rejection = |reason| encode(&RelayMsg::Ok(&event.view().id().to_string(), Err(reason)));
        if let Err(reason) = self.logins.check_auth_event(event.view(), now) {
            self.push(Effect::Reply(rejection(reason)));
        } else if let Err((reason, url)) = self.logins.check_url(event.view()) {
            self.push(Effect::WrongLoginUrl { reply: rejection(reason), url });
        } else {
            self.push(Effect::CheckLogin(event));
        }
    }

    fn finish_login(&mut self, id: EventId, key: PubKey, is_signed: bool) {
        let added = match is_signed {
            true => self.logins.add(key).map(Arc::clone),
            false => Err(Reason::invalid("the signature is wrong")),
        };
        match added {
            Ok(viewer) => {
                self.push(Effect::LoggedIn(viewer));
                self.reply(&RelayMsg::Ok(&id.to_string(), Ok(None)));
            }
            Err(reason) => self.reply(&RelayMsg::Ok(&id.to_string(), Err(reason))),
        }
    }

    /// Even a rejected REQ closes any existing subscription with the same id (NIP-01).
    fn handle_req(&mut self, sub: SubId, filters: Vec<Filter>) {
        self.unsubscribe(sub.as_str());
        let values = count_values(&filters);
        let SessionLimits { subscriptions_max, filter_values_max, .. } = *self.limits;
        let admitted = self
            .subscriptions
            .check_capacity("subscriptions", values, subscriptions_max, filter_values_max)
            .map_err(Reason::blocked)
            .and_then(|()| self.check_filters(filters, true))
            .and_then(|filters| self.logins.check_subscriber(&filters).map(|()| filters));
        match admitted {
            Ok(filters) => {
                let key = SubKey(self.subscriptions.insert(sub.clone(), values));
                self.push(Effect::Query { key, sub, filters });
            }
            Err(reason) => self.close_sub(sub.as_str(), reason),
        }
    }

    /// A COUNT doesn't affect an open subscription with the same id (NIP-45).
    fn handle_count(&mut self, sub: SubId, filters: Vec<Filter>) {
        let admitted = self.check_filters(filters, false).and_then(|filters| {
            self.logins.check_read_access(&filters)?;
            self.logins.check_count_access(&filters).map(|()| filters)
        });
        match admitted {
            Ok(filters) => self.push(Effect::Count { sub, filters }),
            Err(reason) => self.close_sub(sub.as_str(), reason),
        }
    }

    /// Even a rejected NEG-OPEN closes any existing reconciliation with the same id (NIP-77).
    fn handle_neg_open(&mut self, sub: SubId, mut filter: Filter, hex: &str) {
        self.end_reconciliation(sub.as_str());
        let values = count_values(std::slice::from_ref(&filter));
        let admitted = self
            .check_neg_capacity(values)
            .and_then(|()| self.check_filter(&mut filter, false))
            .and_then(|()| {
                self.logins.check_read_access(std::slice::from_ref(&filter))?;
                Ok((filter, decode_hex(hex)?))
            });
        match admitted {
            Ok((filter, message)) => {
                let key = NegKey(self.reconciliations.insert(sub.clone(), values));
                self.push(Effect::Reconcile { key, sub, filter: Box::new(filter), message });
            }
            Err(reason) => self.neg_err(sub.as_str(), reason),
        }
    }

    /// A broken message ends the reconciliation (NIP-77).
    fn handle_neg_msg(&mut self, sub: &SubId, hex: &str) {
        let Some(key) = self.reconciliations.key(sub.as_str()).map(NegKey) else {
            let reason = match self.limits.reconciliations_max {
                0 => NIP77_DISABLED,
                _ => Reason::new(Prefix::Closed, "no reconciliation is open under this id"),
            };
            return self.neg_err(sub.as_str(), reason);
        };
        match self.logins.check_reader().and_then(|()| decode_hex(hex)) {
            Ok(message) => self.push(Effect::ReconcileMore { key, message }),
            Err(reason) => {
                self.end_reconciliation(sub.as_str());
                self.neg_err(sub.as_str(), reason);
            }
        }
    }

    fn end_reconciliation(&mut self, sub: &str) {
        if let Some(key) = self.reconciliations.remove(sub) {
            self.push(Effect::ReconcileEnd(NegKey(key)));
        }
    }

    fn check_neg_capacity(&self, values: usize) -> Result<(), Reason> {
        let SessionLimits { reconciliations_max, filter_values_max, .. } = *self.limits;
        if reconciliations_max == 0 {
            return Err(NIP77_DISABLED);
        }
        self.reconciliations
            .check_capacity("reconciliations", values, reconciliations_max, filter_values_max)
            .map_err(|text| Reason::new(Prefix::Closed, text))
    }

    fn check_filters(
        &self,
        mut filters: Vec<Filter>,
        is_req: bool,
    ) -> Result<Arc<[Filter]>, Reason> {
        let filters_max = self.limits.filters_max;
        if filters.len() > filters_max {
            return Err(Reason::invalid(format!("more than {filters_max} filters")));
        }
        filters.iter_mut().try_for_each(|filter| self.check_filter(filter, is_req))?;
        Ok(filters.into())
    }

    fn check_filter(&self, filter: &mut Filter, is_req: bool) -> Result<(), Reason> {
        filter.imply_empty_d();
        // Treat a blank search string as absent (NIP-50).
        filter.search.take_if(|search| search.trim().is_empty());
        match filter.search {
            Some(_) if !self.limits.offers_search => {
                Err(Reason::unsupported("search is not offered"))
            }
            Some(_) if !is_req => Err(Reason::unsupported("search works only in a REQ")),
            _ => Ok(()),
        }
    }

    fn reject_malformed(&mut self, MsgError { blame, reason }: MsgError) {
        match blame {
            Blame::Event(id) => self.push(Effect::Refuse { id, reason }),
            Blame::Sub(sub) => {
                self.unsubscribe(&sub);
                self.close_sub(&sub, reason);
            }
            Blame::Count(sub) => self.close_sub(&sub, reason),
            Blame::Neg(sub) => {
                self.end_reconciliation(&sub);
                self.neg_err(&sub, reason);
            }
            Blame::Message => self.notice(&reason),
        }
    }

    fn unsubscribe(&mut self, sub: &str) {
        if let Some(key) = self.subscriptions.remove(sub) {
            self.push(Effect::Unsubscribe(SubKey(key)));
        }
    }

    fn close_sub(&mut self, sub: &str, reason: Reason) {
        let prefix = reason.prefix;
        self.send_rejection(prefix, &RelayMsg::Closed(sub, reason));
    }

    fn neg_err(&mut self, sub: &str, reason: Reason) {
        let prefix = reason.prefix;
        self.send_rejection(prefix, &RelayMsg::NegErr(sub, reason, None));
    }

    fn send_rejection(&mut self, prefix: Prefix, rejection: &RelayMsg<'_>) {
        match prefix {
            Prefix::AuthRequired => self.push(Effect::Demand(encode(rejection))),
            _ => self.reply(rejection),
        }
    }

    fn notice(&mut self, reason: &Reason) {
        self.reply(&RelayMsg::Notice(&reason.to_string()));
    }

    fn reply(&mut self, message: &RelayMsg<'_>) {
        self.push(Effect::Reply(encode(message)));
    }

    fn push(&mut self, effect: Effect) {
        if self.first_effect.is_none() {
            self.first_effect = Some(effect);
        } else {
            assert!(self.second_effect.is_none(), "an input has at most two effects");
            self.second_effect = Some(Box::new(effect));
        }
    }
}

fn encode(message: &RelayMsg<'_>) -> Vec<u8> {
    let mut json = Vec::new();
    message.encode(&mut json);
    json
}

/// Decodes the hex payload of a NIP-77 message, in upper or lower case.
fn decode_hex(hex: &str) -> Result<Vec<u8>, Reason> {
    if !hex.len().is_multiple_of(2) {
        return Err(Reason::invalid("message has an odd number of hex digits"));
    }
    let mut bytes = vec![0; hex.len() / 2];
    faster_hex::hex_decode(hex.as_bytes(), &mut bytes)
        .map_err(|_| Reason::invalid("message is not hex"))?;
    Ok(bytes)
}

thread_local! {
    /// One parser per thread, so that idle sessions hold no parse buffers.
    static PARSER: RefCell<EventParser> = RefCell::new(EventParser::new());
}

fn parse(text: &str) -> Result<ClientMsg, MsgError> {
    PARSER.with_borrow_mut(|parser| ClientMsg::parse(text, parser))
}
