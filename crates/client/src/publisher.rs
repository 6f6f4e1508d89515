//! Sends events to one relay, until each has an outcome.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use zeolite_proto::{Event, EventId, FromRelay};

use crate::client::{Action, Client, RetryTimeouts};
use crate::connection::Connection;
use crate::connector::Connector;
use crate::incoming::Incoming;
use crate::reconnect::{ReconnectPolicy, RelayRole};
use crate::upload::{SizeBound, Upload, UploadEvent, UploadLimits, UploadOutcome, clock_origin};

/// How long to wait for any response before reconnecting.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Relay errors are retried for as long as a mirror does by default. Rate limits are waited out.
const RETRY_TIMEOUTS: RetryTimeouts =
    RetryTimeouts { relay_error: Duration::from_secs(30), rate_limit: Duration::MAX };

/// At 40,000 events/s and a round trip of 10 ms, 400 events keep a relay busy.
const UPLOAD_LIMITS: UploadLimits =
    UploadLimits { waiting_ids_max: 0, send_events_max: 1024, send_bytes_max: 4 << 20 };

/// A single publisher needs no jitter. Zero gives the shortest backoff.
const JITTER: f64 = 0.0;

/// A progress update from a [`Publisher`].
#[derive(Debug)]
pub enum Published {
    Done {
        id: EventId,
        outcome: UploadOutcome,
    },
    Notice(String),
    /// The connection failed for this reason. Unacknowledged events are resent on the next one.
    Reconnecting(String),
}

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// The initial connection failed. Only transient failures are retried at that stage.
    #[error("{0}")]
    Unreachable(String),
    #[error("the connection was lost again and again: {0}")]
    Unsteady(String),
}

pub struct Publisher {
    connection: Connection,
    client: Client,
    upload: Upload,
    start: Instant,
    has_connected: bool,
    policy: ReconnectPolicy,
}

impl Publisher {
    /// Starts connecting in the background. Must be called within a tokio runtime.
    pub fn new(connector: Connector) -> Self {
        let policy =
            ReconnectPolicy::new(RelayRole::Published, connector.connect_timeout(), false, JITTER);
        let mut upload = Upload::new(UPLOAD_LIMITS, JITTER);
        upload.tries_every_event = true;
        upload.share_throttle(&connector.address);
        let mut connection = Connection::new(connector, true);
        connection.reconnect(Duration::ZERO);
        let mut client = Client::new(RESPONSE_TIMEOUT, false, JITTER);
        client.retry_timeouts = RETRY_TIMEOUTS;
        Self { connection, client, upload, start: clock_origin(), has_connected: false, policy }
    }

    /// Queues an event, unless it is already pending. Check [`Self::has_room`] first.
    pub fn push(&mut self, event: Event) {
        self.upload.push_event(event);
    }

    pub fn has_room(&self) -> bool {
        self.upload.has_room(1)
    }

    /// Whether the publisher has connected, and has reported an outcome for every event.
    pub fn is_done(&self) -> bool {
        self.has_connected && self.upload.is_idle()
    }

    /// Whether the relay has proved to accept no event, so that all others fail without being sent.
    pub fn has_given_up(&self) -> bool {
        self.upload.has_given_up()
    }

    /// Why a message of this size is too large for the relay, if it is known to be.
    pub fn size_bound(&self, bytes: usize) -> Option<SizeBound> {
        self.upload.size_bound(bytes, self.client.known())
    }

    /// Drives the upload, and returns the next updates, if any. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<Published>, PublishError> {
        let mut updates = Vec::new();
        self.pump();
        self.drain_outcomes(&mut updates);
        if !updates.is_empty() {
            return Ok(updates);
        }
        let deadline = self.deadline();
        let batch = tokio::select! {
            batch = self.connection.next(true) => batch,
            () = sleep_until(self.start + deadline.unwrap_or_default()), if deadline.is_some() => Vec::new(),
        };
        self.client.set_now(self.start.elapsed());
        for incoming in batch {
            self.handle_incoming(incoming, &mut updates)?;
        }
        if self.response_deadline().is_some_and(|at| self.client.now() >= at) {
            self.reconnect("the relay answers nothing".to_owned(), &mut updates)?;
        }
        self.drain_outcomes(&mut updates);
        Ok(updates)
    }

    pub async fn close(&mut self) {
        self.connection.close().await;
    }

    fn pump(&mut self) {
        self.client.set_now(self.start.elapsed());
        if !self.upload.is_asking() {
            self.client.note_progress();
        }
        if let Some((complaint, _no_requests)) = self.client.take_dropped() {
            self.upload.take_dropped(&complaint, &mut self.client);
        }
        self.upload.pump(&mut self.client);
        while let Some(action) = self.client.next_action() {
            // Other actions cannot occur: a publisher never authenticates or loads events by id.
            if let Action::Send(text) = action {
                self.connection.send(text);
            }
        }
    }

    fn response_deadline(&self) -> Option<Duration> {
        self.upload.is_asking().then(|| self.client.progress_at() + RESPONSE_TIMEOUT)
    }

    fn deadline(&self) -> Option<Duration> {
        let client = &self.client;
        let times = [
            Some(client.free_at()),
            client.complaint_deadline(),
            self.upload.deadline(),
            self.response_deadline(),
        ];
        times.into_iter().flatten().filter(|at| *at > client.now()).min()
    }

    fn handle_incoming(
        &mut self,
        incoming: Incoming,
        updates: &mut Vec<Published>,
    ) -> Result<(), PublishError> {
        match incoming {
            Incoming::Connected { limits, .. } => {
                self.has_connected = true;
                self.policy.on_connected();
                self.client.connect(limits);
            }
            Incoming::Disconnected { reason } => self.reconnect(reason, updates)?,
            Incoming::Received(FromRelay::Ok { id, accepted, text }) => {
                self.upload.take_answer(&id, accepted, &text, &mut self.client);
                if let Some(reason) = self.upload.take_reconnect_reason() {
                    self.reconnect(reason, updates)?;
                }
            }
            Incoming::Received(FromRelay::Notice { text }) => {
                self.client.take_notice(&text, true);
                self.upload.take_notice(&text, &self.client);
                updates.push(Published::Notice(text.into()));
            }
            Incoming::Received(_)
            | Incoming::AuthHint(_)
            | Incoming::InvalidEvent(..)
            | Incoming::Unreadable(_) => {}
        }
        Ok(())
    }

    fn drain_outcomes(&mut self, updates: &mut Vec<Published>) {
        while let Some((event, _)) = self.upload.poll_with_event() {
            let UploadEvent::Done { id, outcome, .. } = event else { continue };
            updates.push(Published::Done { id, outcome });
        }
    }

    fn reconnect(
        &mut self,
        reason: String,
        updates: &mut Vec<Published>,
    ) -> Result<(), PublishError> {
        self.upload.disconnect(&reason, &mut self.client);
        self.client.disconnect();
        let (now, connector) = (self.start.elapsed(), self.connection.connector());
        if let Some(failure) = connector.last_failure() {
            if !self.policy.on_dial_failed(&failure, connector.is_failure_transient(), now) {
                return Err(if self.has_connected {
                    PublishError::Unsteady(reason)
                } else {
                    PublishError::Unreachable(reason)
                });
            }
        } else {
            self.policy.on_disconnected(self.client.take_gain(), now);
            if self.policy.is_exhausted(self.client.has_responded(), now) {
                return Err(PublishError::Unsteady(reason));
            }
        }
        self.connection.reconnect(self.policy.next_delay(now));
        updates.push(Published::Reconnecting(reason));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;
    use crate::address::RelayAddress;
    use crate::connector::DialError;
    use crate::limits::RelayLimits;
    use crate::proxy::Proxy;

    const HOUR: Duration = Duration::from_secs(3600);

    /// A publisher for a closed port, and the error from dialling it. It does not dial unless the test yields.
    async fn fixture(timeout: Duration) -> (Publisher, DialError, TcpSocket) {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let url = format!("ws://{}", closed.local_addr().unwrap());
        let connector = Connector::new(RelayAddress::parse(&url).unwrap(), None, timeout).unwrap();
        let connector = connector.with_proxy(Proxy::NONE);
        assert!(connector.open(false).await.is_err());
        let refused = connector.last_error().unwrap();
        (Publisher::new(connector), refused, closed)
    }

    fn survives(publisher: &mut Publisher, failure: Option<&DialError>) -> bool {
        publisher.connection.connector().set_last_failure(failure.cloned());
        publisher.reconnect(String::new(), &mut Vec::new()).is_ok()
    }

    fn survives_lost_connection(publisher: &mut Publisher) -> bool {
        let wall = zeolite_proto::Timestamp(0);
        let connected = Incoming::Connected { wall, limits: RelayLimits::default() };
        publisher.handle_incoming(connected, &mut Vec::new()).unwrap();
        survives(publisher, None)
    }

    #[tokio::test]
    async fn failed_dials_do_not_count_as_lost_connections() {
        let (mut publisher, refused, _port) = fixture(HOUR).await;
        let transient = DialError { is_transient: true, ..refused };
        assert!((0..10).all(|_| survives(&mut publisher, Some(&transient))));
        assert!((1..5).all(|_| survives_lost_connection(&mut publisher)));
        assert!(!survives_lost_connection(&mut publisher));
    }

    #[tokio::test]
    async fn closed_port_is_retried_only_after_a_connection() {
        let (mut publisher, refused, _port) = fixture(HOUR).await;
        assert!(!survives(&mut publisher, Some(&refused)));
        assert!(survives_lost_connection(&mut publisher));
        assert!((0..10).all(|_| survives(&mut publisher, Some(&refused))));
    }

    #[tokio::test]
    async fn retries_end_at_the_timeout() {
        let (mut publisher, _, _port) = fixture(Duration::from_millis(50)).await;
        publisher.policy.on_connected();
        let mut retries = 0;
        while let Ok(updates) = publisher.next().await {
            retries += updates.len();
        }
        assert!(retries <= 1, "{retries}");
    }
}
