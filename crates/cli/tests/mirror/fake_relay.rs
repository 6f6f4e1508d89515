//! A fake upstream with configurable faults, which counts the messages that it receives.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message, WebSocket};
use zeolite_proto::EventId;
use zeolite_reconcile::{FrameLimit, SetItem, SortedSet, respond};
use zeolite_testkit::{id_of, ids_of, oracle_matches};

use crate::fake_relay_auth::{AuthPolicy, AuthState};
use crate::support::Ids;

/// Maximum number of results per REQ.
const RESULTS_MAX: usize = 500;

/// The differences from a correct relay.
#[derive(Clone, Debug, Default)]
pub(crate) struct Behaviour {
    /// Rejects every NEG-OPEN with this message.
    pub(crate) neg_error: Option<&'static str>,
    /// Closes every REQ with this message.
    pub(crate) closed: Option<&'static str>,
    /// Returns a rejection message for an uploaded event, or `None` to accept it.
    pub(crate) refuse: Option<fn(&Value) -> Option<&'static str>>,
    /// Requires NIP-42 authentication if set.
    pub(crate) policy: Option<AuthPolicy>,
    /// With `policy`, serves unauthenticated clients too, but shows them these events instead.
    pub(crate) anonymous_view: Option<fn(&[Value]) -> Vec<Value>>,
    /// Truncates NIP-77 sets to this many of the newest events.
    pub(crate) set_events_max: Option<usize>,
    /// A filter with more kinds gets a notice and an `EOSE`.
    pub(crate) kinds_max: Option<usize>,
    /// Its NIP-77 sets list events of this kind, but no REQ returns them.
    pub(crate) withheld_kind: Option<u64>,
    pub(crate) ignores_until: bool,
    pub(crate) omits_eose: bool,
    /// The NIP-67 hints in every `EOSE`.
    pub(crate) hints: &'static [&'static str],
}

impl Behaviour {
    pub(crate) fn without_negentropy() -> Self {
        Self { neg_error: Some("blocked: sync is off"), ..Self::default() }
    }
}

#[derive(Default)]
struct State {
    events: Vec<Value>,
    received: Vec<Value>,
    served: usize,
}

/// An in-process relay whose threads run until the test binary exits.
#[derive(Clone)]
pub(crate) struct FakeRelay {
    pub(crate) url: String,
    state: Arc<Mutex<State>>,
}

impl FakeRelay {
    pub(crate) fn start(behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("ws://{}", listener.local_addr().expect("it is bound"));
        let state = Arc::new(Mutex::new(State::default()));
        let (shared, own_url) = (Arc::clone(&state), url.clone());
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (state, behaviour) = (Arc::clone(&shared), behaviour.clone());
                let login = behaviour.policy.map(|policy| AuthState::new(policy, &own_url));
                thread::spawn(move || {
                    // NIP-11 requests fail the WebSocket handshake, and are dropped.
                    if let Ok(socket) = tungstenite::accept(stream) {
                        serve(socket, &state, &behaviour, login);
                    }
                });
            }
        });
        Self { url, state }
    }

    pub(crate) fn add_events(&self, events: &[Value]) {
        self.state.lock().expect("no thread failed").events.extend_from_slice(events);
    }

    pub(crate) fn ids(&self) -> Ids {
        ids_of(&self.state.lock().expect("no thread failed").events)
    }

    /// The number of events that it has sent since the last call.
    pub(crate) fn take_served(&self) -> usize {
        std::mem::take(&mut self.state.lock().expect("no thread failed").served)
    }

    /// The size of the messages that it has received, in bytes.
    pub(crate) fn received_bytes(&self) -> usize {
        let state = self.state.lock().expect("no thread failed");
        state.received.iter().map(|message| message.to_string().len()).sum()
    }

    /// The number of messages with this verb that it received.
    pub(crate) fn message_count(&self, verb: &str) -> usize {
        let state = self.state.lock().expect("no thread failed");
        state.received.iter().filter(|message| message[0] == verb).count()
    }
}

fn serve(
    mut socket: WebSocket<TcpStream>,
    state: &Mutex<State>,
    behaviour: &Behaviour,
    mut login: Option<AuthState>,
) {
    let mut sessions = HashMap::new();
    if let Some(greeting) = login.as_ref().and_then(AuthState::greeting)
        && socket.send(Message::text(greeting.to_string())).is_err()
    {
        return;
    }
    while let Ok(message) = socket.read() {
        let Message::Text(text) = message else { continue };
        let message: Value = serde_json::from_str(&text).expect("the mirror speaks JSON");
        let replies = {
            let mut state = state.lock().expect("no thread failed");
            state.received.push(message.clone());
            let turned_away = login.as_mut().and_then(|login| login.handle_message(&message));
            match (turned_away, behaviour.anonymous_view) {
                (Some(_), Some(view)) if message[0] != "AUTH" => {
                    let mut shown = State { events: view(&state.events), ..State::default() };
                    handle_message(&message, &mut shown, behaviour, &mut sessions)
                }
                (Some(replies), _) => replies,
                (None, _) => handle_message(&message, &mut state, behaviour, &mut sessions),
            }
        };
        for reply in replies {
            if socket.send(Message::text(reply.to_string())).is_err() {
                return;
            }
        }
    }
}

fn handle_message(
    message: &Value,
    state: &mut State,
    behaviour: &Behaviour,
    sessions: &mut HashMap<String, SortedSet>,
) -> Vec<Value> {
    let id = &message[1];
    match message[0].as_str() {
        Some("EVENT") => {
            let event = message[1].clone();
            if let Some(why) = behaviour.refuse.and_then(|refuse| refuse(&event)) {
                return vec![json!(["OK", event["id"], false, why])];
            }
            let reply = json!(["OK", event["id"], true, ""]);
            state.events.push(event);
            vec![reply]
        }
        Some("REQ") => {
            if let Some(why) = behaviour.closed {
                return vec![json!(["CLOSED", id, why])];
            }
            let mut filter = message[2].clone();
            let kinds = filter["kinds"].as_array().map_or(0, Vec::len);
            if behaviour.kinds_max.is_some_and(|max| kinds > max) {
                return vec![json!(["NOTICE", "too many kinds"]), json!(["EOSE", id])];
            }
            if behaviour.ignores_until {
                filter.as_object_mut().expect("a filter").remove("until");
            }
            let mut replies = query_responses(id, &filter, &state.events, behaviour.withheld_kind);
            state.served += replies.len() - 1;
            if !behaviour.hints.is_empty() {
                *replies.last_mut().expect("an EOSE") = json!(["EOSE", id, behaviour.hints]);
            }
            replies.pop_if(|_| behaviour.omits_eose);
            replies
        }
        Some("NEG-OPEN") => {
            if let Some(why) = behaviour.neg_error {
                return vec![json!(["NEG-ERR", id, why])];
            }
            let items = matches(&message[2], &state.events).map(|event| SetItem {
                timestamp: created_at(event),
                id: EventId::from_hex(&id_of(event)).expect("hex").0,
            });
            let mut items: Vec<SetItem> = items.collect();
            items.sort_unstable_by_key(|item| Reverse(*item));
            items.truncate(behaviour.set_events_max.unwrap_or(usize::MAX));
            sessions.insert(id.to_string(), SortedSet::new(items));
            reconcile_step(id, &message[3], sessions)
        }
        Some("NEG-MSG") => reconcile_step(id, &message[2], sessions),
        _ => Vec::new(),
    }
}

fn query_responses(
    id: &Value,
    filter: &Value,
    events: &[Value],
    withheld_kind: Option<u64>,
) -> Vec<Value> {
    let mut found: Vec<_> = matches(filter, events).collect();
    found.retain(|event| event["kind"].as_u64() != withheld_kind);
    found.sort_by_key(|event| (Reverse(created_at(event)), id_of(event)));
    let limit =
        filter["limit"].as_u64().map_or(RESULTS_MAX, |limit| RESULTS_MAX.min(limit as usize));
    let events = found.into_iter().take(limit).map(|event| json!(["EVENT", id, event]));
    events.chain([json!(["EOSE", id])]).collect()
}

fn created_at(event: &Value) -> u64 {
    event["created_at"].as_u64().expect("an event has a time")
}

fn matches<'e>(filter: &Value, events: &'e [Value]) -> impl Iterator<Item = &'e Value> {
    events.iter().filter(move |event| oracle_matches(event, filter))
}

fn reconcile_step(id: &Value, hex: &Value, sessions: &HashMap<String, SortedSet>) -> Vec<Value> {
    let Some(set) = sessions.get(&id.to_string()) else {
        return vec![json!(["NEG-ERR", id, "closed: unknown"])];
    };
    let mut message = vec![0; hex.as_str().expect("hex").len() / 2];
    faster_hex::hex_decode(hex.as_str().expect("hex").as_bytes(), &mut message).expect("hex");
    let response = respond(set, &message, FrameLimit::NONE).expect("the mirror reconciles");
    vec![json!(["NEG-MSG", id, faster_hex::hex_string(&response)])]
}
