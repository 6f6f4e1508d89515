//! Both sides of one connection: what the relay's reader does, and a client that reads the bytes.

use std::collections::{BTreeMap, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::Value;
use zeolite_proto::{RelayMsg, Timestamp};
use zeolite_session::{Effect, Input, LoginTerms, Session, SessionLimits, SubKey};
use zeolite_websocket::{Decoder, Message, Role};

use super::history::History;
use super::request::{End, Request};
use crate::conn::clients::ClientInfo;
use crate::conn::login::AuthService;
use crate::conn::outbox::{Drained, OutboxBounds, Taken};
use crate::conn::{Conn, ConnId};
use crate::live::subscription::Subscription;

/// A connection and its client.
pub(super) struct Client {
    pub(super) conn: Arc<Conn>,
    session: Session,
    subscriptions: HashMap<SubKey, Arc<Subscription>>,
    /// The REQ of each of the connection's subscriptions.
    pub(super) requests: BTreeMap<SubKey, usize>,
    /// The bytes that the writer took from the outbox, and the number that the socket took.
    taken: Vec<u8>,
    written: usize,
    /// The bytes that the socket took and the client has not read.
    unread: Vec<u8>,
    decoder: Decoder,
    /// The REQ of each subscription id, at the position where the client reads.
    open: HashMap<String, usize>,
}

/// A message that the reader passes on.
pub(super) enum Order {
    Query(Arc<Subscription>),
    Detach(SubKey),
}

impl Client {
    pub(super) fn new(id: u64, bounds: OutboxBounds) -> Self {
        let auth = AuthService::new(LoginTerms::default(), Arc::default());
        let info = ClientInfo { address: Ipv4Addr::LOCALHOST.into(), quota: None };
        let conn = Arc::new(Conn::new(ConnId(id), info, &auth, bounds, Arc::default()));
        let logins = conn.login.logins();
        Self {
            conn,
            session: Session::new(Arc::new(SessionLimits::default()), logins),
            subscriptions: HashMap::new(),
            requests: BTreeMap::new(),
            taken: Vec::new(),
            written: 0,
            unread: Vec::new(),
            decoder: Decoder::new(Role::Client, usize::MAX),
            open: HashMap::new(),
        }
    }

    /// Handles a message like the connection's reader. `request` is the number of the REQ, if it is
    /// one.
    pub(super) fn say(&mut self, now: Timestamp, message: &Value, request: usize) -> Vec<Order> {
        for key in self.conn.outbox.take_ended() {
            self.subscriptions.remove(&key);
            self.session.handle(now, Input::SubEnded(key));
        }
        self.session.handle(now, Input::Text(&message.to_string()));
        let mut orders = Vec::new();
        while let Some(effect) = self.session.poll() {
            orders.extend(self.apply(effect, request));
        }
        orders
    }

    /// Marks in the outbox show the client where one REQ of an id ends and the next begins.
    fn apply(&mut self, effect: Effect, request: usize) -> Option<Order> {
        match effect {
            Effect::Query { key, sub, filters } => {
                self.mark(&format!("open {request} {sub}"));
                self.requests.insert(key, request);
                let conn = Arc::clone(&self.conn);
                let subscription = Subscription::new(conn, key, sub, filters, &Arc::default());
                self.subscriptions.insert(key, Arc::clone(&subscription));
                Some(Order::Query(subscription))
            }
            Effect::Unsubscribe(key) => {
                let subscription = self.subscriptions.remove(&key)?;
                subscription.end();
                self.mark(&format!("close {}", subscription.sub));
                Some(Order::Detach(key))
            }
            other => panic!("the simulation sends nothing that asks for {other:?}"),
        }
    }

    fn mark(&self, text: &str) {
        self.conn.outbox.reply(&RelayMsg::Notice(text));
    }

    /// The socket takes up to `bytes_max` bytes. Says who may go on, and how many bytes it was.
    pub(super) fn write(&mut self, bytes_max: usize) -> (Drained, usize) {
        if self.written == self.taken.len() {
            self.taken.clear();
            self.written = 0;
            if self.conn.outbox.take(&mut self.taken) != Taken::Frames {
                return (Drained::default(), 0);
            }
        }
        let bytes = bytes_max.min(self.taken.len() - self.written);
        self.unread.extend_from_slice(&self.taken[self.written..self.written + bytes]);
        self.written += bytes;
        (self.conn.outbox.written(bytes), bytes)
    }

    /// The client reads what has arrived.
    pub(super) fn read(&mut self, requests: &mut [Request], history: &History) {
        let mut messages: Vec<Value> = Vec::new();
        let decoded = self.decoder.decode(&mut self.unread, |message| {
            let Message::Text(text) = message else { panic!("{message:?}") };
            messages.push(serde_json::from_slice(text).expect("JSON"));
        });
        decoded.expect("legal frames");
        self.unread.clear();
        for message in messages {
            self.receive(&message, requests, history);
        }
    }

    fn receive(&mut self, message: &Value, requests: &mut [Request], history: &History) {
        let text = |at: usize| message[at].as_str().unwrap_or_default();
        if text(0) == "NOTICE" {
            return self.receive_mark(text(1), requests);
        }
        let number = self.open.get(text(1)).unwrap_or_else(|| panic!("not open: {message}"));
        let request = &mut requests[*number];
        match text(0) {
            "EVENT" => request.event(&message[2], history),
            "EOSE" => request.eose(message[2][0].as_str().unwrap_or_default().to_owned()),
            "CLOSED" => {
                request.closed(text(2));
                self.open.remove(text(1));
            }
            _ => panic!("nothing asked for {message}"),
        }
    }

    fn receive_mark(&mut self, mark: &str, requests: &mut [Request]) {
        if let Some(sub) = mark.strip_prefix("close ") {
            if let Some(number) = self.open.remove(sub) {
                requests[number].end = Some(End::Client);
            }
            return;
        }
        let mut words = mark.splitn(3, ' ').skip(1);
        let number = words.next().and_then(|word| word.parse().ok()).expect("a number");
        let sub = words.next().expect("an id").to_owned();
        assert_eq!(self.open.insert(sub, number), None, "an id stands for one REQ at a time");
    }

    /// The connection is gone, and what the client did not get of its REQs with it.
    pub(super) fn abandon(&mut self, requests: &mut [Request]) {
        self.conn.outbox.abandon();
        for &number in self.requests.values() {
            requests[number].end.get_or_insert(End::Client);
        }
    }
}
