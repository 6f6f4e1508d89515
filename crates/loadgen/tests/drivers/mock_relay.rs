//! A minimal in-memory relay with fault injection.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::net::TcpListener;
use std::rc::Rc;

use futures_util::{SinkExt, StreamExt};
use negentropy::{Id, Negentropy, NegentropyStorageVector};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::{JoinHandle, LocalSet, spawn_local};
use tokio_tungstenite::accept_async;
use zeolite_loadgen::corpus::is_signed;
use zeolite_proto::{Event, EventParser, Filter};

/// A fault to inject into the mock relay. Some trigger only at the interval passed to [`start`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Healthy,
    /// An outgoing event is silently dropped.
    DropEvent,
    /// An event is sent twice.
    DuplicateEvent,
    /// An event is sent with an incorrect id.
    WrongId,
    /// The relay closes the connection instead of sending an event.
    Disconnect,
    /// An event is acknowledged, but neither stored nor forwarded to subscribers.
    AckWithoutStoring,
    /// An `OK` carries the wrong event id.
    WrongOk,
    /// An `OK` is sent twice.
    DuplicateOk,
    /// Live events go to every subscription, without regard to its filter.
    IgnoreLiveFilters,
    /// The relay never sends `EOSE`.
    NoEose,
    /// Query results are sent in reverse order.
    OldestFirst,
    /// `COUNT` results are too high by one.
    WrongCount,
    /// `COUNT` is rejected with a `NOTICE`, as in strfry 1.0.
    NoCount,
    /// Some events are omitted from the relay's NIP-77 set.
    OmitFromSync,
    /// All connections drop at the 300th event, by which time some events have been acknowledged.
    Crash,
    /// Like `Crash`, but all stored events are lost as well.
    CrashWithDataLoss,
    /// Gift wraps are served without authentication.
    PublicWraps,
    /// Gift wraps are served to any authenticated user.
    WrapsForAnyUser,
    /// Gift wraps are served to anyone who requests them by id.
    PublicById,
    /// Authentication always fails.
    RejectAuth,
    /// A filter that has been requested before is rejected.
    RejectRepeatedFilter,
    /// Only the first filter of a request is evaluated.
    FirstFilterOnly,
    /// `since` and `until` are ignored.
    IgnoreTimeRange,
    /// An event is sent with its original id but altered content.
    WrongContent,
}

const CHALLENGE: &str = "say/friend";

struct MockRelay {
    fault: Fault,
    fault_interval: u64,
    fault_opportunities: Cell<u64>,
    events: RefCell<Vec<Event>>,
    subscriptions: RefCell<Vec<Subscription>>,
    seen_filters: RefCell<HashSet<String>>,
    crash: Notify,
}

struct Subscription {
    id: String,
    filters: Vec<Filter>,
    queue: SendQueue,
}

/// Queues outgoing messages for one client. `None` closes the connection.
type SendQueue = UnboundedSender<Option<String>>;

/// Starts a relay and returns its URL. Intermittent faults trigger once per `fault_interval`.
pub(crate) fn start(events: Vec<Event>, fault: Fault, fault_interval: u64) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("ws://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        LocalSet::new().block_on(&runtime, serve(listener, events, fault, fault_interval))
    });
    url
}

async fn serve(listener: TcpListener, events: Vec<Event>, fault: Fault, fault_interval: u64) {
    let listener = tokio::net::TcpListener::from_std(listener).unwrap();
    let events = RefCell::new(events);
    let (fault_opportunities, subscriptions, crash) =
        (Cell::new(0), RefCell::default(), Notify::new());
    let seen_filters = RefCell::default();
    let relay = Rc::new(MockRelay {
        fault,
        fault_interval,
        fault_opportunities,
        events,
        subscriptions,
        seen_filters,
        crash,
    });
    let mut clients = Vec::new();
    loop {
        tokio::select! {
            stream = listener.accept() => {
                clients.push(spawn_local(serve_connection(stream.unwrap().0, relay.clone())));
            }
            () = relay.crash.notified() => {
                clients.iter().for_each(JoinHandle::abort);
                relay.subscriptions.take();
                if fault == Fault::CrashWithDataLoss {
                    relay.events.take();
                }
            }
        }
    }
}

async fn serve_connection(stream: TcpStream, relay: Rc<MockRelay>) {
    stream.set_nodelay(true).unwrap();
    let Ok(socket) = accept_async(stream).await else { return };
    let (mut write, mut read) = socket.split();
    let (queue, mut texts) = unbounded_channel::<Option<String>>();
    let writing = async move {
        while let Some(Some(text)) = texts.recv().await {
            if write.send(text.into()).await.is_err() {
                break;
            }
        }
    };
    let mut client = Client::default();
    let reading = async {
        while let Some(Ok(message)) = read.next().await {
            let Ok(Value::Array(message)) = serde_json::from_slice(&message.into_data()) else {
                break;
            };
            relay.handle_message(&message, &queue, &mut client);
        }
    };
    tokio::select! { () = writing => {}, () = reading => {} }
    relay.subscriptions.borrow_mut().retain(|other| !other.queue.same_channel(&queue));
}

#[derive(Default)]
struct Client {
    /// The pubkey that the client has authenticated as.
    auth_pubkey: Option<String>,
    sync_sessions: HashMap<String, Negentropy<'static, NegentropyStorageVector>>,
}

impl MockRelay {
    /// Counts an opportunity for `fault`, and returns whether to inject it this time.
    fn should_inject(&self, fault: Fault) -> bool {
        if self.fault != fault {
            return false;
        }
        self.fault_opportunities.set(self.fault_opportunities.get() + 1);
        self.fault_opportunities.get().is_multiple_of(self.fault_interval)
    }

    fn handle_message(&self, message: &[Value], queue: &SendQueue, client: &mut Client) {
        let Client { auth_pubkey, sync_sessions } = client;
        // The client may have disconnected.
        let reply = |message: Value| _ = queue.send(Some(message.to_string()));
        let id = message[1].as_str().unwrap_or_default();
        let filters = || -> Vec<_> {
            let filters = message[2..].iter().filter(|filter| filter.is_object());
            filters.map(|filter| Filter::from_json(&filter.to_string()).unwrap()).collect()
        };
        let verb = message[0].as_str().unwrap();
        if self.fault == Fault::RejectRepeatedFilter
            && let Some(filter) = message.get(2)
            && !self.seen_filters.borrow_mut().insert(filter.to_string())
        {
            return reply(json!(["CLOSED", id, "duplicate: asked before"]));
        }
        let needs_auth = message.get(2).is_some_and(|filter| filter["kinds"] == json!([1059]))
            && self.events.borrow().iter().any(|event| event.kind().0 == 1_059);
        if needs_auth && auth_pubkey.is_none() {
            reply(json!(["AUTH", CHALLENGE]));
            if self.fault != Fault::PublicWraps {
                let rejection = if verb == "REQ" { "CLOSED" } else { "NEG-ERR" };
                return reply(json!([rejection, id, "auth-required: who are you?"]));
            }
        }
        let readable = || {
            let filters = filters();
            let mut events = self.matching(&filters);
            events.retain(|event| self.may_read(event, &filters[0], auth_pubkey.as_deref()));
            events
        };
        match verb {
            "AUTH" => {
                let event = EventParser::new().parse(&message[1].to_string()).unwrap();
                let is_accepted = self.fault != Fault::RejectAuth
                    && is_signed(event.view())
                    && event.kind().0 == 22_242
                    && event.tag_values("challenge").eq([CHALLENGE]);
                *auth_pubkey = is_accepted.then(|| event.pubkey().to_string());
                reply(json!(["OK", event.id().to_string(), is_accepted, ""]));
            }
            "EVENT" => self.handle_event(&message[1], queue),
            "REQ" => {
                let mut events = readable();
                if self.fault == Fault::OldestFirst {
                    events.reverse();
                }
                events.iter().for_each(|event| self.send(queue, id, event));
                if self.fault != Fault::NoEose {
                    reply(json!(["EOSE", id]));
                }
                self.close(id, queue);
                let subscription =
                    Subscription { id: id.to_owned(), filters: filters(), queue: queue.clone() };
                self.subscriptions.borrow_mut().push(subscription);
            }
            "CLOSE" => self.close(id, queue),
            "COUNT" if self.fault == Fault::NoCount => {
                reply(json!(["NOTICE", "ERROR: bad msg: unknown cmd"]));
            }
            "COUNT" => {
                let wrong = usize::from(self.fault == Fault::WrongCount);
                reply(json!(["COUNT", id, {"count": self.matching(&filters()).len() + wrong}]));
            }
            "NEG-OPEN" | "NEG-MSG" => {
                let sync_session = sync_sessions
                    .entry(id.to_owned())
                    .or_insert_with(|| self.sync_session(&readable()));
                let hex = message.last().unwrap().as_str().unwrap();
                let mut bytes = vec![0; hex.len() / 2];
                faster_hex::hex_decode(hex.as_bytes(), &mut bytes).unwrap();
                reply(json!([
                    "NEG-MSG",
                    id,
                    faster_hex::hex_string(&sync_session.reconcile(&bytes).unwrap())
                ]));
            }
            _ => _ = sync_sessions.remove(id),
        }
    }

    fn close(&self, id: &str, queue: &SendQueue) {
        let mut subscriptions = self.subscriptions.borrow_mut();
        subscriptions.retain(|other| other.id != id || !other.queue.same_channel(queue));
    }

    fn handle_event(&self, event: &Value, queue: &SendQueue) {
        let event = EventParser::new().parse(&event.to_string()).unwrap();
        let is_known = self.events.borrow().contains(&event);
        if !is_known && !self.should_inject(Fault::AckWithoutStoring) {
            self.events.borrow_mut().push(event.clone());
            let crashes = matches!(self.fault, Fault::Crash | Fault::CrashWithDataLoss);
            if crashes && self.events.borrow().len() == 300 {
                self.crash.notify_one();
            }
            for subscription in self.subscriptions.borrow().iter() {
                let wants = |filter: &Filter| filter.matches(event.view());
                if self.fault == Fault::IgnoreLiveFilters || subscription.filters.iter().any(wants)
                {
                    self.send(&subscription.queue, &subscription.id, &event);
                }
            }
        }
        let mut id = event.view().id();
        id.0[31] ^= u8::from(self.should_inject(Fault::WrongOk));
        for _ in 0..1 + u8::from(self.should_inject(Fault::DuplicateOk)) {
            let _ = queue.send(Some(json!(["OK", id.to_string(), true, ""]).to_string()));
        }
    }

    fn send(&self, queue: &SendQueue, subscription: &str, event: &Event) {
        if self.should_inject(Fault::DropEvent) {
            return;
        }
        if self.should_inject(Fault::Disconnect) {
            let _ = queue.send(None);
            return;
        }
        let mut json: Value = serde_json::from_slice(event.json()).unwrap();
        if self.should_inject(Fault::WrongId) {
            json["id"] = "0".repeat(64).into();
        }
        if self.should_inject(Fault::WrongContent) {
            json["content"] = "forged".into();
        }
        for _ in 0..1 + u8::from(self.should_inject(Fault::DuplicateEvent)) {
            let _ = queue.send(Some(json!(["EVENT", subscription, json]).to_string()));
        }
    }

    /// Concatenates the results of all filters, without deduplication.
    fn matching(&self, filters: &[Filter]) -> Vec<Event> {
        let answered = if self.fault == Fault::FirstFilterOnly { &filters[..1] } else { filters };
        answered.iter().flat_map(|filter| self.newest(filter.clone())).collect()
    }

    fn newest(&self, mut filter: Filter) -> Vec<Event> {
        if self.fault == Fault::IgnoreTimeRange {
            (filter.since, filter.until) = (None, None);
        }
        let mut events = self.events.borrow().clone();
        events.retain(|event| filter.matches(event.view()));
        events.sort_by_key(|event| (Reverse(event.view().created_at()), event.view().id()));
        events.truncate(filter.limit.map_or(usize::MAX, |limit| limit as usize));
        events
    }

    fn may_read(&self, event: &Event, filter: &Filter, auth_pubkey: Option<&str>) -> bool {
        match (self.fault, auth_pubkey) {
            _ if event.kind().0 != 1_059 => true,
            (Fault::PublicWraps, _) | (Fault::WrapsForAnyUser, Some(_)) => true,
            (Fault::PublicById, _) if filter.ids.is_some() => true,
            (_, Some(key)) => {
                event.pubkey().to_string() == key || event.tag_values("p").any(|to| to == key)
            }
            (_, None) => false,
        }
    }

    fn sync_session(&self, events: &[Event]) -> Negentropy<'static, NegentropyStorageVector> {
        let mut set = NegentropyStorageVector::new();
        for event in events.iter().filter(|_| !self.should_inject(Fault::OmitFromSync)) {
            let view = event.view();
            set.insert(view.created_at().0, Id::from_byte_array(view.id().0)).unwrap();
        }
        set.seal().unwrap();
        Negentropy::owned(set, 0).unwrap()
    }
}
