//! Connects a node to NATS.
//!
//! ```text
//! admitter --> PublishQueue --+--> subject "events" --> stream --> consumer --+
//!                             |          +------------------------------------+--> LocalNode
//!                             +--> subject "live" ----------------------------+
//! ```
//!
//! Nothing here ends on an error: each part logs it and tries again.

mod bucket;
mod follower;
mod login;
mod server_errors;
mod servers;

use std::convert::Infallible;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_nats::connection::State;
use async_nats::jetstream::publish::PublishAck;
use async_nats::jetstream::response::Response;
use async_nats::{Client, HeaderMap};
use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, watch};
use tokio::time::{Instant, sleep};
use zeolite_proto::{Event, Timestamp};

use self::follower::Follower;
pub use self::servers::Servers;
use crate::limits::{BEHIND_AFTER, CHECK_EVERY, MESSAGE_OVERHEAD_BYTES, RETRY_AFTER, TICK};
use crate::machine::{NodeState, Replicator, StreamPosition, StreamState};
use crate::message::EventBatch;

/// The stream, and its subject.
const EVENTS: &str = "events";

/// The subject of ephemeral events.
const LIVE: &str = "live";

/// The header that says who may read the events of a message. Older releases ignore it. It is not
/// signed, since a NATS server can read the events anyway.
const READERS: &str = "Zeolite-Readers";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NatsError {
    /// Only the operator can repair this.
    #[error("{0}")]
    Misconfigured(String),
    #[error("{0}")]
    Unavailable(String),
}

fn unavailable(error: impl Display) -> NatsError {
    NatsError::Unavailable(error.to_string())
}

/// The relay, as the stream needs it.
pub trait LocalNode: Send + Sync {
    /// Waits for room and queues the events. The second future is true when all are on disk or
    /// refused for good.
    fn submit(
        &self,
        batch: EventBatch,
    ) -> impl Future<Output = impl Future<Output = bool> + Send + 'static> + Send;

    /// Applies what was given to [`StreamWorker::put_decisions`] on any node.
    fn merge_decisions(&self, values: &[Vec<u8>]) -> impl Future<Output = io::Result<()>> + Send;

    fn now(&self) -> Timestamp;

    /// Whether this node may serve the events of a message. `readers` is what the publisher passed
    /// to [`StreamWorker::with_readers`]. A message with a `position` is offered again until the
    /// answer is yes; one without is an early copy or ephemeral, and is dropped.
    fn may_serve(&self, _readers: Option<&str>, _position: Option<&StreamPosition>) -> bool {
        true
    }
}

/// Accompanies an event. It is dropped unconfirmed if the stream does not acknowledge the event in
/// time.
pub trait Ticket: Send {
    fn confirm(self);
}

/// Events on their way to the stream. No call waits for the network.
pub struct PublishQueue<T> {
    replicator: Mutex<Replicator<T>>,
    start: Instant,
    /// There may be a message to publish.
    wake: Notify,
}

impl<T> Default for PublishQueue<T> {
    fn default() -> Self {
        Self { replicator: Mutex::default(), start: Instant::now(), wake: Notify::new() }
    }
}

impl<T> PublishQueue<T> {
    pub fn push(&self, admitted_at: Timestamp, events: Vec<(Event, T)>) {
        let (now, mut replicator) = (self.start.elapsed(), self.replicator.lock());
        for (event, ticket) in events {
            match event.kind().is_ephemeral() {
                true => replicator.push_ephemeral(now, admitted_at, event),
                false => replicator.push(now, admitted_at, event, ticket),
            }
        }
        drop(replicator);
        self.wake.notify_one();
    }

    pub fn is_away(&self) -> bool {
        self.replicator.lock().is_away(self.start.elapsed())
    }
}

/// One node's use of the stream. [`Self::replicate`], [`Self::follow_events`] and
/// [`Self::follow_decisions`] each need a task, and run until they are dropped.
pub struct StreamWorker<T> {
    servers: Servers,
    /// The node's name in NATS.
    name: String,
    /// The value of the header [`READERS`].
    readers: Option<String>,
    queue: Arc<PublishQueue<T>>,
    state: watch::Sender<NodeState>,
    client: OnceCell<Client>,
    /// Whether an acknowledgement is known to mean "on the disks of two servers".
    is_checked: AtomicBool,
    lost_replicas: Mutex<Vec<String>>,
    /// When the consumer last had no more messages.
    drained_at: Mutex<Option<Instant>>,
}

impl<T: Ticket> StreamWorker<T> {
    pub fn new(
        servers: Servers,
        node: &str,
        queue: Arc<PublishQueue<T>>,
        state: watch::Sender<NodeState>,
    ) -> Self {
        let name = node.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        let (client, is_checked, lost_replicas, drained_at) = Default::default();
        Self {
            servers,
            name,
            readers: None,
            queue,
            state,
            client,
            is_checked,
            lost_replicas,
            drained_at,
        }
    }

    /// Labels each published message with one line that says who may read its events.
    #[must_use]
    pub fn with_readers(self, readers: String) -> Self {
        Self { readers: Some(readers), ..self }
    }

    /// Publishes the queue. It continues after `stopping`, so that the last events get their `OK`.
    pub async fn replicate(&self, stopping: impl Future<Output = ()>) {
        let connected = async {
            let client = self.client().await;
            let publish = retry("publish", || self.publish(client));
            tokio::join!(publish, retry("use the stream", || self.check(client)));
        };
        let stop = async {
            stopping.await;
            self.queue.replicator.lock().shorten_waits();
        };
        tokio::join!(connected, self.run_timers(), stop);
    }

    pub async fn follow_events(&self, node: &impl LocalNode) {
        Follower::new(self, self.client().await, node).run().await;
    }

    pub async fn follow_decisions(&self, node: &impl LocalNode) {
        let client = self.client().await;
        retry("use the bucket", || self.follow_bucket(client, node)).await;
    }

    /// A sentence for each replica that the stream had lost when it last worked.
    pub fn lost_replicas(&self) -> Vec<String> {
        self.lost_replicas.lock().clone()
    }

    /// Waits for the first connection. The client renews it by itself.
    async fn client(&self) -> &Client {
        let connect = || retry("connect to NATS", || self.servers.connect(&self.name));
        self.client.get_or_init(connect).await
    }

    async fn check(&self, client: &Client) -> Result<Infallible, NatsError> {
        loop {
            let checked = self.servers.check_stream(client).await;
            if !matches!(checked, Err(NatsError::Unavailable(_))) {
                self.is_checked.store(checked.is_ok(), Ordering::Relaxed);
                self.queue.wake.notify_one();
            }
            *self.lost_replicas.lock() = checked?;
            sleep(CHECK_EVERY).await;
        }
    }

    async fn publish(&self, client: &Client) -> Result<Infallible, NatsError> {
        let PublishQueue { replicator, start, wake } = &*self.queue;
        let (key, inbox) = (&self.servers.key, client.new_inbox());
        let mut answers = client.subscribe(format!("{inbox}.*")).await.map_err(unavailable)?;
        let mut headers = HeaderMap::new();
        let mut overhead_bytes = MESSAGE_OVERHEAD_BYTES;
        if let Some(readers) = &self.readers {
            headers.insert(READERS, readers.as_str());
            overhead_bytes += readers.len();
        }
        loop {
            // The client would keep messages for any length of time while it is disconnected.
            while client.connection_state() == State::Connected {
                let bytes_max = client.max_payload().saturating_sub(overhead_bytes);
                let ephemeral = replicator.lock().poll_ephemeral(bytes_max);
                if let Some(batch) = &ephemeral {
                    let message = batch.encode(key, LIVE).into();
                    let sent = client.publish_with_headers(LIVE, headers.clone(), message);
                    sent.await.map_err(unavailable)?;
                }
                let poll = || replicator.lock().poll(start.elapsed(), bytes_max);
                let stored = self.is_checked.load(Ordering::Relaxed).then(poll).flatten();
                if let Some((number, batch)) = stored {
                    let (reply, message) = (format!("{inbox}.{number}"), batch.encode(key, EVENTS));
                    let sent = client.publish_with_reply_and_headers(
                        EVENTS,
                        reply,
                        headers.clone(),
                        message.into(),
                    );
                    sent.await.map_err(unavailable)?;
                } else if ephemeral.is_none() {
                    break;
                }
            }
            let answer = tokio::select! {
                answer = next(&mut answers) => answer?,
                () = wake.notified() => continue,
            };
            let number = answer.subject.rsplit('.').next().and_then(|it| it.parse().ok());
            match (number, serde_json::from_slice::<Response<PublishAck>>(&answer.payload)) {
                (Some(number), Ok(Response::Ok(_))) => {
                    let tickets = replicator.lock().acknowledge(start.elapsed(), number);
                    tickets.into_iter().for_each(T::confirm);
                }
                (_, Ok(Response::Err { error })) => {
                    tracing::error!(%error, "the stream refuses events");
                }
                // The stream has no leader.
                _ => {}
            }
        }
    }

    async fn run_timers(&self) {
        let PublishQueue { replicator, start, wake } = &*self.queue;
        loop {
            sleep(TICK).await;
            wake.notify_one();
            let lost = replicator.lock().take_lost(start.elapsed());
            let is_drained = self.drained_at.lock().is_some_and(|at| at.elapsed() < BEHIND_AFTER);
            let stream = if self.queue.is_away() {
                *self.drained_at.lock() = None;
                StreamState::Away
            } else if is_drained && replicator.lock().was_acknowledged() {
                StreamState::Following
            } else {
                StreamState::Reading
            };
            self.state.send_modify(|state| {
                state.set_stream(stream);
                if !lost.is_empty() {
                    state.next_epoch();
                }
            });
        }
    }
}

async fn next(subscriber: &mut async_nats::Subscriber) -> Result<async_nats::Message, NatsError> {
    subscriber.next().await.ok_or_else(|| unavailable("the connection is closed"))
}

/// Repeats `attempt` until it succeeds. An error that repeats the last one is not logged.
async fn retry<T, F>(what: &str, attempt: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, NatsError>>,
{
    let mut last = None;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) if last.as_ref() != Some(&error) => {
                tracing::warn!(%error, "cannot {what}; trying again");
                last = Some(error);
            }
            Err(_) => {}
        }
        sleep(RETRY_AFTER).await;
    }
}
