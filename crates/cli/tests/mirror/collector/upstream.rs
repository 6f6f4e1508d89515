//! A real relay behind a proxy that records traffic and injects faults.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::io;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{self, Message};
use zeolite_testkit::{Ids, id_of};

use crate::support::{Relay, ids_at, publish};
use crate::tcp_server::{RequestHead, TcpServer, forward, respond};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    None,
    /// Every event has a wrong signature.
    ForgesSignatures,
    /// Never responds to a `REQ` with `ids`.
    IgnoresIdRequests,
    /// Rejects filters without kinds, using purplepag.es's error message.
    NeedsKinds,
    /// Rejects filters with `#p`.
    RejectsMentions,
    /// Filters that can match notes need authors, as with khatru's `AntiSyncBots` policy.
    NotesNeedAuthors,
    RejectsAll,
    /// Rejects filters whose first kind is 5.
    RejectsDeletions,
    /// Rejects filters with a long `#a` value, as strfry does.
    RejectsLongValues,
    /// Rejects filters with any `#a` value.
    RejectsAddresses,
    /// Rejects filters with kind 4, using `@nostr-relay/core`'s error message.
    RejectsDms,
    /// Rejects a `REQ` for any other kind, using strfry's error message.
    AllowsKinds(&'static [u64]),
    /// A filter for mentions matches nothing unless it has kinds.
    NeedsKindsForMentions,
    /// Only subscriptions with a limit of 0 get events, as at a members-only khatru.
    ServesOnlyLive,
    /// Truncates NIP-77 sets to this many of the newest events.
    TruncatesSets(u64),
    /// Each message to the client takes a millisecond or more.
    Slow,
    /// Discards uploads of this kind, and sends the given `OK` response.
    DropsKind(u16, OkResponse),
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum OkResponse {
    Accepted,
    Blocked,
    BlockedWithoutId,
    /// Reports a rejection, but stores the event anyway.
    BlockedAndStored,
}

impl Fault {
    /// The error message, if this fault rejects the filter of a `REQ` or `NEG-OPEN`.
    fn refusal(self, filter: &Value, is_req: bool) -> Option<String> {
        let mut kinds = filter["kinds"].as_array().into_iter().flatten().filter_map(Value::as_u64);
        match self {
            Self::NeedsKinds if is_req && filter["kinds"].is_null() => {
                Some("blocked: filters must specify at least one kind".into())
            }
            Self::RejectsMentions if filter["#p"].is_array() => {
                Some("restricted: mentions are private".into())
            }
            Self::NotesNeedAuthors if filter.is_object() && filter["authors"].is_null() => {
                (filter["kinds"].is_null() || kinds.any(|kind| kind == 1)).then(|| {
                    "blocked: an author must be specified to get their kind:1 notes".into()
                })
            }
            Self::RejectsLongValues | Self::RejectsAddresses => {
                let bytes_max = if self == Self::RejectsAddresses { 0 } else { 255 };
                let mut values = filter["#a"].as_array()?.iter().filter_map(Value::as_str);
                let is_rejected = values.any(|value| value.len() > bytes_max);
                is_rejected.then(|| "blocked: not this value".into())
            }
            Self::RejectsAll if filter.is_object() => Some("blocked: not today".into()),
            Self::RejectsDms => kinds
                .any(|kind| kind == 4)
                .then(|| "restricted: we can't serve DMs to unauthenticated users".into()),
            Self::AllowsKinds(allowed) if is_req => {
                let kind = kinds.find(|kind| !allowed.contains(kind))?;
                Some(format!("ERROR: bad req: filter validation failed: kind not allowed: {kind}"))
            }
            _ => None,
        }
    }
}

/// Traffic recorded by the proxy. The test's own requests bypass the proxy.
#[derive(Default)]
pub(crate) struct Traffic {
    /// The path of each WebSocket connection.
    pub(crate) connections: Vec<String>,
    pub(crate) open: usize,
    /// The ids of the events that went to the client, with repetitions.
    pub(crate) served: Vec<String>,
    pub(crate) published: Ids,
    /// The kind of each uploaded event, in upload order.
    pub(crate) published_kinds: Vec<Value>,
    pub(crate) requests_for_ids: usize,
    /// Total number of filters in all `REQ`s.
    pub(crate) filters: usize,
    /// All client messages, concatenated.
    pub(crate) requests: String,
    /// Error messages to inject, by subscription id. Event ids to reject map to an empty string.
    refusals: HashMap<String, String>,
}

#[derive(Clone)]
struct Proxy {
    /// The backend relay's address, or `None` during an outage.
    relay: watch::Sender<Option<SocketAddr>>,
    fault: Fault,
    seen: Arc<Mutex<Traffic>>,
    is_paused: watch::Sender<bool>,
}

pub(crate) struct Upstream {
    pub(crate) url: String,
    proxy: Proxy,
    server: TcpServer,
    relay: Relay,
}

impl Upstream {
    /// Starts a relay that supports NIP-77 and serves private kinds to anyone.
    pub(crate) fn start() -> Self {
        Self::with(Fault::None, "")
    }

    pub(crate) fn without_negentropy() -> Self {
        Self::with(Fault::None, "[negentropy]\nenabled = false")
    }

    pub(crate) fn with(fault: Fault, config: &str) -> Self {
        let is_paused = watch::Sender::new(false);
        let proxy =
            Proxy { relay: watch::Sender::new(None), fault, seen: Arc::default(), is_paused };
        let shared = proxy.clone();
        let server = TcpServer::start(move |client, log| {
            log.record("connected");
            shared.clone().serve(client)
        });
        let url = server.url();
        let relay = start_relay(&url, config);
        proxy.relay.send_replace(Some(relay.addr));
        Self { url, proxy, server, relay }
    }

    pub(crate) fn with_events(events: &[Value]) -> Self {
        let upstream = Self::start();
        upstream.add_events(events);
        upstream
    }

    #[track_caller]
    pub(crate) fn add_events<'e>(&self, events: impl IntoIterator<Item = &'e Value>) {
        publish(&self.relay.url, &events.into_iter().cloned().collect::<Vec<_>>());
    }

    pub(crate) fn ids(&self) -> Ids {
        ids_at(&self.relay.url)
    }

    pub(crate) fn seen(&self) -> MutexGuard<'_, Traffic> {
        self.proxy.seen()
    }

    /// The ids of the events that it has served since the last call.
    pub(crate) fn take_served(&self) -> Vec<String> {
        std::mem::take(&mut self.seen().served)
    }

    /// Whether anything has connected, also for plain HTTP.
    pub(crate) fn was_contacted(&self) -> bool {
        !self.server.log().is_empty()
    }

    /// Puts an empty relay behind the same URL.
    pub(crate) fn wipe(&mut self) {
        self.relay = start_relay(&self.url, "");
        self.come_back();
    }

    /// Responds to each new connection like a [`dead_server`].
    pub(crate) fn go_down(&self) {
        self.proxy.relay.send_replace(None);
    }

    pub(crate) fn come_back(&self) {
        self.proxy.relay.send_replace(Some(self.relay.addr));
    }

    /// Stops forwarding messages on new connections until `resume` is called.
    pub(crate) fn pause(&self) {
        self.proxy.is_paused.send_replace(true);
    }

    pub(crate) fn resume(&self) {
        self.proxy.is_paused.send_replace(false);
    }
}

/// Lets tests pass an upstream wherever a URL is expected.
impl AsRef<str> for Upstream {
    fn as_ref(&self) -> &str {
        &self.url
    }
}

impl Proxy {
    fn seen(&self) -> MutexGuard<'_, Traffic> {
        self.seen.lock().expect("no thread failed")
    }

    async fn serve(self, mut client: TcpStream) -> io::Result<()> {
        let relay = *self.relay.borrow();
        let Some(relay) = relay else { return not_found(client).await };
        let head = RequestHead::read(&mut client).await?;
        if !head.is_upgrade() {
            return forward(client, relay, &head.0).await;
        }
        let path = head.0.split(' ').nth(1).expect("a request has a path");
        self.seen().connections.push(path.to_owned());
        io::AsyncWriteExt::write_all(&mut client, head.upgrade_response("").as_bytes()).await?;
        self.seen().open += 1;
        let client = WebSocketStream::from_raw_socket(client, Role::Server, None).await;
        let passed = self.forward_messages(client, relay).await;
        self.seen().open -= 1;
        passed.map_err(io::Error::other)
    }

    async fn forward_messages(
        &self,
        client: WebSocketStream<TcpStream>,
        relay: SocketAddr,
    ) -> tungstenite::Result<()> {
        _ = self.is_paused.subscribe().wait_for(|is_paused| !is_paused).await;
        let socket = TcpStream::connect(relay).await?;
        socket.set_nodelay(true)?;
        let (relay, _) = tokio_tungstenite::client_async(format!("ws://{relay}"), socket).await?;
        let (mut to_relay, mut from_relay) = relay.split();
        let (mut to_client, mut from_client) = client.split();
        let up = async {
            while let Some(message) = from_client.next().await {
                if let Some(mut message) = parse(message?)
                    && self.inspect_request(&mut message)
                {
                    to_relay.send(Message::text(message.to_string())).await?;
                }
            }
            Ok(())
        };
        let down = async {
            while let Some(message) = from_relay.next().await {
                if let Some(mut message) = parse(message?) {
                    self.inspect_response(&mut message);
                    if self.fault == Fault::Slow {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    to_client.send(Message::text(message.to_string())).await?;
                }
            }
            Ok(())
        };
        tokio::select! { ended = up => ended, ended = down => ended }
    }

    /// Records a client message and applies the fault. Returns whether to forward the message.
    fn inspect_request(&self, message: &mut Value) -> bool {
        self.seen().requests += &message.to_string();
        if message[0] == "EVENT" {
            self.seen().published.insert(id_of(&message[1]));
            self.seen().published_kinds.push(message[1]["kind"].clone());
            if let Fault::DropsKind(kind, OkResponse::BlockedAndStored) = self.fault {
                if message[1]["kind"] == kind {
                    self.seen().refusals.insert(message[1]["id"].to_string(), String::new());
                }
            } else if matches!(self.fault, Fault::DropsKind(kind, _) if message[1]["kind"] == kind)
            {
                // Make the relay reject the event; `inspect_response` then rewrites the `OK`.
                message[1]["sig"] = "12".repeat(64).into();
            }
        }
        if message[0] == "REQ" || message[0] == "NEG-OPEN" {
            self.tamper_with_filters(message);
        }
        let mut filters = message.as_array().into_iter().flatten().skip(2);
        if let Some(text) =
            filters.find_map(|filter| self.fault.refusal(filter, message[0] == "REQ"))
        {
            // Make the relay reject the filter; `inspect_response` then substitutes `text`.
            self.seen().refusals.insert(message[1].to_string(), text);
            message[2]["kinds"] = "no list".into();
        }
        if self.fault == Fault::RejectsDeletions && message[2]["kinds"][0] == 5 {
            message[2]["kinds"] = "no list".into();
        }
        let asks_for_ids = message[0] == "REQ" && message[2]["ids"].is_array();
        self.seen().requests_for_ids += usize::from(asks_for_ids);
        !(asks_for_ids && self.fault == Fault::IgnoresIdRequests)
    }

    fn tamper_with_filters(&self, message: &mut Value) {
        let is_req = message[0] == "REQ";
        let parts = message.as_array_mut().into_iter().flatten();
        for filter in parts.filter(|part| part.is_object()) {
            self.seen().filters += usize::from(is_req);
            let matches_nothing = match self.fault {
                Fault::NeedsKindsForMentions => {
                    filter["#p"].is_array() && filter["kinds"].is_null()
                }
                Fault::ServesOnlyLive => filter["limit"] != 0,
                _ => false,
            };
            if matches_nothing {
                filter["kinds"] = json!([65_535]);
            }
            if let (Fault::TruncatesSets(cap), false) = (self.fault, is_req) {
                filter["limit"] = cap.into();
            }
        }
    }

    fn inspect_response(&self, message: &mut Value) {
        if let Fault::DropsKind(_, verdict) = self.fault
            && message[0] == "OK"
            && (message[2] == false || self.seen().refusals.contains_key(&message[1].to_string()))
        {
            let text = format!("blocked: {} is not paid for", message[1]);
            *message = match verdict {
                OkResponse::Accepted => json!(["OK", message[1], true, ""]),
                OkResponse::Blocked | OkResponse::BlockedAndStored => {
                    json!(["OK", message[1], false, text])
                }
                OkResponse::BlockedWithoutId => json!(["OK", "", false, text]),
            };
        }
        if (message[0] == "CLOSED" || message[0] == "NEG-ERR")
            && let Some(text) = self.seen().refusals.get(&message[1].to_string())
        {
            message[2] = text.as_str().into();
        }
        if message[0] == "EVENT" {
            self.seen().served.push(id_of(&message[2]));
            if self.fault == Fault::ForgesSignatures {
                message[2]["sig"] = "12".repeat(64).into();
            }
        }
    }
}

/// Starts the backend relay, which accepts `AUTH` events for the proxy's `url`.
fn start_relay(url: &str, config: &str) -> Relay {
    Relay::start(&format!("[relay]\nurls = ['{url}']\n[auth]\nprivate_kinds = []\n{config}"))
}

fn parse(message: Message) -> Option<Value> {
    let Message::Text(text) = message else { return None };
    Some(serde_json::from_str(&text).expect("both sides speak JSON"))
}

/// Responds with 404, a permanent error, so that the mirror doesn't spend time on retries.
async fn not_found(mut client: TcpStream) -> io::Result<()> {
    RequestHead::read(&mut client).await?;
    respond(&mut client, "404 Not Found", "").await
}

/// A server whose relay is gone. Its log has an entry for each connection.
pub(crate) fn dead_server() -> TcpServer {
    TcpServer::start(|client, log| {
        log.record("connected");
        not_found(client)
    })
}

/// A reverse proxy whose relay is down. Its log has an entry for each request.
pub(crate) fn bad_gateway() -> TcpServer {
    TcpServer::start(|mut client, log| async move {
        RequestHead::read(&mut client).await?;
        log.record("asked");
        respond(&mut client, "502 Bad Gateway", "").await
    })
}
