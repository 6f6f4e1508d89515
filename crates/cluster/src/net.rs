//! Connects a node to NATS.
//!
//! ```text
//! admitter --> PublishQueue --+--> subject "events" --> stream --> consumer --+
//!                             |          +------------------------------------+--> LocalNode
//!                             +--> subject "live" ----------------------------+
//! ```
//!
//! No error is fatal here: each task logs it and retries.

mod credentials;
mod follower;
mod kv_bucket;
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
use crate::limits::{
    LAGGING_AFTER, MESSAGE_OVERHEAD_BYTES, RETRY_AFTER, SERVER_CHECK_INTERVAL, TICK,
};
use crate::machine::{NodeState, Replicator, StreamPosition, StreamState};
use crate::message::EventBatch;

/// The name of both the JetStream stream and its subject.
const EVENTS_SUBJECT: &str = "events";

/// The NATS subject for ephemeral events.
const EPHEMERAL_SUBJECT: &str = "live";

/// The NATS header that carries the publisher's read restrictions. Older releases ignore it. It is
/// not signed, since a NATS server can read the events anyway.
const READERS_HEADER: &str = "Zeolite-Readers";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NatsError {
    /// A configuration error that retrying won't fix.
    #[error("{0}")]
    Misconfigured(String),
    #[error("{0}")]
    Unavailable(String),
}

fn unavailable_error(error: impl Display) -> NatsError {
    NatsError::Unavailable(error.to_string())
}

/// The interface through which [`StreamWorker`] delivers data to the local relay.
pub trait LocalNode: Send + Sync {
    /// Queues the events for ingest, waiting for capacity. The inner future resolves to true once
    /// every event is committed or permanently rejected.
    fn submit(
        &self,
        batch: EventBatch,
    ) -> impl Future<Output = impl Future<Output = bool> + Send + 'static> + Send;

    /// Applies admin decisions that any node has published with [`StreamWorker::put_decisions`].
    fn merge_decisions(&self, values: &[Vec<u8>]) -> impl Future<Output = io::Result<()>> + Send;

    fn now(&self) -> Timestamp;

    /// Whether this node may serve a message's events. `readers` is the value that the publisher
    /// passed to [`StreamWorker::new`]. If false, a message with a `position` is retried;
    /// one without (ephemeral, or the low-latency copy of a stream message) is dropped.
    fn may_serve(&self, readers: Option<&str>, position: Option<&StreamPosition>) -> bool;
}

/// A completion handle for a queued event. It is confirmed when the stream acknowledges the event,
/// or dropped if that doesn't happen in time.
pub trait Ticket: Send {
    fn confirm(self);
}

/// Events waiting to be published to NATS. No method blocks on the network.
pub struct PublishQueue<T> {
    replicator: Mutex<Replicator<T>>,
    start: Instant,
    /// Wakes the publisher task when there may be a message to send.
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

/// Replicates one node's data through NATS. Run [`Self::replicate`], [`Self::follow_events`] and
/// [`Self::follow_decisions`] in separate tasks; they never return.
pub struct StreamWorker<T> {
    servers: Servers,
    /// The node's name in NATS.
    name: String,
    /// The value of the header [`READERS_HEADER`].
    readers: String,
    queue: Arc<PublishQueue<T>>,
    state: watch::Sender<NodeState>,
    client: OnceCell<Client>,
    /// Whether we have verified that an acknowledgement means that two servers have fsynced.
    is_ack_durable: AtomicBool,
    lost_replicas: Mutex<Vec<String>>,
    /// When the consumer last reached the end of the stream.
    caught_up_at: Mutex<Option<Instant>>,
}

impl<T: Ticket> StreamWorker<T> {
    /// `readers` is one line that says who may read the published messages.
    pub fn new(
        servers: Servers,
        node: &str,
        readers: String,
        queue: Arc<PublishQueue<T>>,
        state: watch::Sender<NodeState>,
    ) -> Self {
        let name = node.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        let (client, is_ack_durable, lost_replicas, caught_up_at) = Default::default();
        Self {
            servers,
            name,
            readers,
            queue,
            state,
            client,
            is_ack_durable,
            lost_replicas,
            caught_up_at,
        }
    }

    /// Publishes queued events. Keeps running after `stopping`, so that the last ones get an `OK`.
    pub async fn replicate(&self, stopping: impl Future<Output = ()>) {
        let connected = async {
            let client = self.client().await;
            let publish = retry("publish", || self.publish(client));
            tokio::join!(publish, retry("use the stream", || self.monitor_stream(client)));
        };
        let stop = async {
            stopping.await;
            self.queue.replicator.lock().shorten_ack_timeout();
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

    /// Describes each stream replica that was missing at the last successful check.
    pub fn lost_replicas(&self) -> Vec<String> {
        self.lost_replicas.lock().clone()
    }

    /// Returns the NATS client, connecting on first use. The client reconnects automatically.
    async fn client(&self) -> &Client {
        let connect = || retry("connect to NATS", || self.servers.connect(&self.name));
        self.client.get_or_init(connect).await
    }

    async fn monitor_stream(&self, client: &Client) -> Result<Infallible, NatsError> {
        loop {
            let checked = self.servers.check_stream(client).await;
            if !matches!(checked, Err(NatsError::Unavailable(_))) {
                self.is_ack_durable.store(checked.is_ok(), Ordering::Relaxed);
                self.queue.wake.notify_one();
            }
            *self.lost_replicas.lock() = checked?;
            sleep(SERVER_CHECK_INTERVAL).await;
        }
    }

    async fn publish(&self, client: &Client) -> Result<Infallible, NatsError> {
        let PublishQueue { replicator, start, wake } = &*self.queue;
        let (key, inbox) = (&self.servers.key, client.new_inbox());
        let mut responses =
            client.subscribe(format!("{inbox}.*")).await.map_err(unavailable_error)?;
        let mut headers = HeaderMap::new();
        headers.insert(READERS_HEADER, self.readers.as_str());
        let overhead_bytes = MESSAGE_OVERHEAD_BYTES + self.readers.len();
        loop {
            // Publish only while connected, or the client would buffer messages indefinitely.
            while client.connection_state() == State::Connected {
                let bytes_max = client.max_payload().saturating_sub(overhead_bytes);
                let ephemeral = replicator.lock().poll_ephemeral(bytes_max);
                if let Some(batch) = &ephemeral {
                    let message = batch.encode(key, EPHEMERAL_SUBJECT).into();
                    let sent =
                        client.publish_with_headers(EPHEMERAL_SUBJECT, headers.clone(), message);
                    sent.await.map_err(unavailable_error)?;
                }
                let poll = || replicator.lock().poll(start.elapsed(), bytes_max);
                let stored = self.is_ack_durable.load(Ordering::Relaxed).then(poll).flatten();
                if let Some((number, batch)) = stored {
                    let (reply, message) =
                        (format!("{inbox}.{number}"), batch.encode(key, EVENTS_SUBJECT));
                    let sent = client.publish_with_reply_and_headers(
                        EVENTS_SUBJECT,
                        reply,
                        headers.clone(),
                        message.into(),
                    );
                    sent.await.map_err(unavailable_error)?;
                } else if ephemeral.is_none() {
                    break;
                }
            }
            let response = tokio::select! {
                response = next(&mut responses) => response?,
                () = wake.notified() => continue,
            };
            let number = response.subject.rsplit('.').next().and_then(|it| it.parse().ok());
            match (number, serde_json::from_slice::<Response<PublishAck>>(&response.payload)) {
                (Some(number), Ok(Response::Ok(_))) => {
                    let tickets = replicator.lock().acknowledge(start.elapsed(), number);
                    tickets.into_iter().for_each(T::confirm);
                }
                (_, Ok(Response::Err { error })) => {
                    tracing::error!(%error, "the stream refuses events");
                }
                // No valid ack, because the stream has no leader. The batch will be resent.
                _ => {}
            }
        }
    }

    async fn run_timers(&self) {
        let PublishQueue { replicator, start, wake } = &*self.queue;
        loop {
            sleep(TICK).await;
            wake.notify_one();
            let lost = replicator.lock().take_dropped(start.elapsed());
            let is_caught_up =
                self.caught_up_at.lock().is_some_and(|at| at.elapsed() < LAGGING_AFTER);
            let stream = if self.queue.is_away() {
                *self.caught_up_at.lock() = None;
                StreamState::Away
            } else if is_caught_up && replicator.lock().was_acknowledged() {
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
    subscriber.next().await.ok_or_else(|| unavailable_error("the connection is closed"))
}

/// Retries `attempt` until it succeeds. Consecutive identical errors are logged only once.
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
