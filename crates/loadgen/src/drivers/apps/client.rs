//! Pipelines an app's requests over one connection, and collects the replies for later checking.

use std::mem;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use negentropy::Negentropy;
use rustc_hash::FxHashMap;
use tokio::time::timeout;
use zeolite_proto::EventId;

use super::request::{Mode, Request};
use crate::drivers::sync::sealed_set;
use crate::message::Message;
use crate::null_server::cpu_baseline::ExchangeSize;
use crate::socket::{RequestRejected, Socket};

/// The initial NIP-77 message for an empty set: version 1, and one unbounded range with no ids.
const EMPTY_SET: &str = "6100000200";

/// The relay's response to one request.
#[derive(Default)]
pub(super) struct Reply {
    /// Event ids, in the order received.
    pub(super) ids: Vec<EventId>,
    /// The JSON of each event in `ids`. Empty for a NIP-77 request.
    pub(super) events: Vec<String>,
    /// The events that came after the `EOSE`.
    pub(super) live: Vec<EventId>,
    /// Latency from sending the request to the end of its response.
    pub(super) time: Duration,
    /// Byte counts for the request and its `CLOSE`. Reads are charged to the next reply to finish.
    pub(super) exchanges: Vec<ExchangeSize>,
}

/// Sends the requests in order, and returns one reply per request.
pub(super) async fn send_requests(
    socket: &mut Socket,
    requests: &[Request],
    silence: Duration,
) -> anyhow::Result<Vec<Reply>> {
    send_requests_for(socket, requests, silence, Duration::MAX).await
}

/// Like [`send_requests`], but stops sending after `time_max`. Returns a reply per request sent.
pub(super) async fn send_requests_for(
    socket: &mut Socket,
    requests: &[Request],
    silence: Duration,
    time_max: Duration,
) -> anyhow::Result<Vec<Reply>> {
    let start = Instant::now();
    let mut client = Client { requests, silence, ..Client::default() };
    for (index, request) in requests.iter().enumerate() {
        let id = client.subscription_id(index);
        while client.in_flight.len() >= request.in_flight_max || client.is_in_flight(&id) {
            client.read(socket).await?;
        }
        if index > 0 && start.elapsed() >= time_max {
            break;
        }
        client.send(socket, index).await?;
    }
    while !client.in_flight.is_empty() {
        client.read(socket).await?;
    }
    Ok(client.replies)
}

/// Tracks pipelined requests. A request and its reply share an index in `requests` and `replies`.
#[derive(Default)]
struct Client<'a> {
    requests: &'a [Request],
    silence: Duration,
    replies: Vec<Reply>,
    index_by_sub_id: FxHashMap<String, usize>,
    /// Send time of each outstanding request, by index.
    in_flight: FxHashMap<usize, Instant>,
    /// Indexes of the requests that the current socket read completed.
    completed: Vec<usize>,
    /// Bytes read since the last response completed.
    received_bytes: usize,
    notice: Option<String>,
}

impl Client<'_> {
    fn subscription_id(&self, index: usize) -> String {
        match &self.requests[index].mode {
            Mode::Subscribe(id) => id.clone(),
            Mode::Fetch | Mode::Reconcile => format!("sub:{index}"),
        }
    }

    fn is_in_flight(&self, id: &str) -> bool {
        self.index_by_sub_id.get(id).is_some_and(|index| self.in_flight.contains_key(index))
    }

    async fn send(&mut self, socket: &mut Socket, index: usize) -> anyhow::Result<()> {
        let id = self.subscription_id(index);
        let filters = self.requests[index].filters_json();
        let text = match self.requests[index].mode {
            Mode::Fetch | Mode::Subscribe(_) => format!(r#"["REQ","{id}",{filters}]"#),
            Mode::Reconcile => format!(r#"["NEG-OPEN","{id}",{filters},"{EMPTY_SET}"]"#),
        };
        self.index_by_sub_id.insert(id, index);
        self.in_flight.insert(index, Instant::now());
        self.replies.push(Reply::default());
        self.write(socket, index, &text).await
    }

    async fn write(&mut self, socket: &mut Socket, index: usize, text: &str) -> anyhow::Result<()> {
        let sending = timeout(self.silence, socket.send(text));
        let sent = sending.await.context("the relay does not read")??;
        self.replies[index].exchanges.push(ExchangeSize { sent, received: 0 });
        Ok(())
    }

    /// Reads from the socket once, and closes any one-off requests that have completed.
    async fn read(&mut self, socket: &mut Socket) -> anyhow::Result<()> {
        let silence = self.silence;
        let mut outcome = Ok(());
        let reading = socket.read(|message, now| {
            if outcome.is_ok() {
                outcome = self.on_message(message, now);
            }
        });
        let Ok(bytes) = timeout(silence, reading).await else {
            let oldest = self.in_flight.keys().min().expect("a request is in flight");
            let notice = self.notice.take().map_or(String::new(), |text| format!(" but {text:?}"));
            bail!("no answer to {:.80}{notice}", self.requests[*oldest].filters_json());
        };
        outcome?;
        self.received_bytes += bytes?;
        for index in mem::take(&mut self.completed) {
            self.replies[index].exchanges[0].received = mem::take(&mut self.received_bytes);
            let verb = match self.requests[index].mode {
                Mode::Fetch => "CLOSE",
                Mode::Reconcile => "NEG-CLOSE",
                Mode::Subscribe(_) => continue,
            };
            let text = format!(r#"["{verb}","{}"]"#, self.subscription_id(index));
            self.write(socket, index, &text).await?;
        }
        Ok(())
    }

    fn on_message(&mut self, message: Message<'_>, now: Instant) -> anyhow::Result<()> {
        match message {
            Message::Event(id, event, json) => {
                let index = self.request_index(id)?;
                let reply = &mut self.replies[index];
                if self.in_flight.contains_key(&index) {
                    reply.ids.push(event);
                    reply.events.push(json.to_owned());
                } else {
                    reply.live.push(event);
                }
            }
            Message::Eose(id) => self.on_response_end(self.request_index(id)?, now)?,
            Message::NegMsg(id, hex) => {
                let index = self.request_index(id)?;
                self.replies[index].ids = listed_ids(hex)?;
                self.on_response_end(index, now)?;
            }
            Message::Closed(id, reason) => {
                let request = &self.requests[self.request_index(id)?];
                // A later `CLOSED` is fine: it may confirm our `CLOSE`, or end a lookup by id.
                if self.is_in_flight(id) || matches!(request.mode, Mode::Subscribe(_)) {
                    bail!(RequestRejected {
                        request: request.filters_json(),
                        reason,
                        ids: Vec::new()
                    });
                }
            }
            Message::Notice(text) => self.notice = Some(text),
            _ => {}
        }
        Ok(())
    }

    fn on_response_end(&mut self, index: usize, now: Instant) -> anyhow::Result<()> {
        let sent_at = self.in_flight.remove(&index).context("the relay ended a response twice")?;
        self.replies[index].time = now - sent_at;
        self.completed.push(index);
        Ok(())
    }

    fn request_index(&self, id: &str) -> anyhow::Result<usize> {
        self.index_by_sub_id
            .get(id)
            .copied()
            .with_context(|| format!("no request has the id {id:?}"))
    }
}

/// Extracts the event ids from the relay's NIP-77 response to [`EMPTY_SET`].
fn listed_ids(hex: &str) -> anyhow::Result<Vec<EventId>> {
    let mut bytes = vec![0; hex.len() / 2];
    faster_hex::hex_decode(hex.as_bytes(), &mut bytes)
        .context("the NIP-77 response is not valid hex")?;
    let mut client = Negentropy::owned(sealed_set(&[])?, 0)?;
    client.initiate()?;
    let mut need = Vec::new();
    let next = client.reconcile_with_ids(&bytes, &mut Vec::new(), &mut need)?;
    ensure!(next.is_none(), "the relay did not list a small set in one message");
    Ok(need.iter().map(|id| EventId(id.to_bytes())).collect())
}
