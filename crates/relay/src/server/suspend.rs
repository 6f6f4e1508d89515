//! Stops a relay and keeps its connections, so that another relay can continue them.
//!
//! 1. Readers stop between two messages.
//! 2. Events that were read are committed and answered, or recalled from the plugin's queue. Queries get a
//!    moment to finish.
//! 3. Writers stop, even within a frame, and the threads end.
//! 4. Nothing changes any more. Each connection becomes its socket and a [`ConnState`].

use std::net::{IpAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};
use zeolite_proto::Timestamp;
use zeolite_websocket::Compression;

use super::threads::Threads;
use super::{AppState, Core, OpenStore};
use crate::conn::Conn;
use crate::conn::clients::ClientInfo;
use crate::conn::log::AppHeaders;
use crate::conn::login::{AuthService, LoginState};
use crate::ingest::plugin::{Recall, RecallCause};
use crate::limits::{CLOSE_LINGER_MAX, SUSPEND_ANSWERS_MAX, SUSPEND_QUERIES_MAX};
use crate::live::subscription::Subscription;
use crate::live::withheld::Answered;
use crate::query::reconcile::Reconciliation;
use crate::query::{QueryScheduler, request_text};

pub(crate) struct SuspendedConn {
    pub(crate) socket: TcpStream,
    pub(crate) state: ConnState,
}

/// In an upgrade another version of the program reads this: give new fields a default.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConnState {
    address: IpAddr,
    #[serde(default)]
    headers: AppHeaders,
    /// As an offer in the handshake.
    compression: Option<String>,
    login: LoginState,
    since: u64,
    #[serde(default)]
    idle_s: u16,
    events: u64,
    queries: u64,
    received_bytes: u64,
    sent_bytes: u64,
    /// Frames for the client, of which the first may be sent in part.
    #[serde(with = "faster_hex")]
    unsent: Vec<u8>,
    pub(crate) input: PendingInput,
}

/// What a reader handles before it reads from its socket.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PendingInput {
    pub(crate) requests: Vec<OpenRequest>,
    /// All permits of the ingest queue, shared by the resumed connections. If events came before the
    /// subscriptions are attached, each of thousands would have to replay the log.
    #[serde(skip)]
    pub(crate) ingest_permits: Option<Arc<[OwnedSemaphorePermit]>>,
    /// Frames from the client, of which the last may be cut.
    #[serde(with = "faster_hex")]
    pub(crate) unread: Vec<u8>,
}

/// A request that is not finished, as a client would send it. So the limits and rules of the relay
/// that resumes it apply.
#[derive(Serialize, Deserialize)]
pub(crate) struct OpenRequest {
    pub(crate) text: String,
    /// For a `REQ` that has its `EOSE`: the `Seq` up to which it has all events.
    pub(crate) position: Option<u64>,
    /// For such a `REQ`: the logins whose earlier events it has.
    #[serde(default)]
    pub(crate) answered: Option<Answered>,
}

/// What a reader holds when it stops.
pub(crate) struct StoppedReader {
    pub(crate) unread: Vec<u8>,
    pub(crate) subscriptions: Vec<Arc<Subscription>>,
    pub(crate) reconciliations: Vec<Arc<Reconciliation>>,
}

impl Drop for StoppedReader {
    fn drop(&mut self) {
        self.reconciliations.iter().for_each(|one| one.end());
    }
}

/// A connection whose tasks have ended. Threads may still add to its outbox.
pub(crate) struct StoppedConn {
    pub(crate) conn: Arc<Conn>,
    pub(crate) socket: TcpStream,
    pub(crate) reader: Box<StoppedReader>,
    /// The buffer that the writer had taken from the outbox.
    pub(crate) frames: Vec<u8>,
}

impl Core {
    /// Returns the connections, and the store unless it has failed.
    pub(crate) fn suspend(&mut self) -> (Vec<SuspendedConn>, Option<OpenStore>) {
        self.stopping.cancel();
        let stopped = self.runtime().block_on(stop_connections(self.app()));
        let scheduler = Arc::clone(&self.app().scheduler);
        let recall = Arc::clone(&self.app().ingest.recall);
        let store = self.end_tasks().and_then(Threads::stop);
        (stopped.into_iter().filter_map(|conn| conn.save(&scheduler, &recall)).collect(), store)
    }
}

async fn stop_connections(app: &AppState) -> Vec<StoppedConn> {
    app.registry.suspend_readers();
    app.ingest.recall.begin(RecallCause::Suspend);
    let answered = async {
        until(|| app.registry.are_readers_stopped()).await;
        app.ingest.idle().await;
    };
    if timeout(SUSPEND_ANSWERS_MAX, answered).await.is_err() {
        tracing::warn!("some events were not answered in time");
    }
    let _rest_begins_again = timeout(SUSPEND_QUERIES_MAX, until(|| app.scheduler.is_idle())).await;
    app.registry.stop_writers.cancel();
    if timeout(CLOSE_LINGER_MAX, until(|| app.registry.are_all_closing())).await.is_err() {
        tracing::warn!("some connections did not stop in time and are closed");
    }
    std::mem::take(&mut app.stopped.lock())
}

/// Polls, so that connections need not report their state while the relay runs.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(1)).await;
    }
}

impl StoppedConn {
    /// `None` if the relay has closed it meanwhile.
    fn save(self, scheduler: &QueryScheduler, recall: &Recall) -> Option<SuspendedConn> {
        let Self { conn, socket, reader, frames } = self;
        let mut requests = Vec::new();
        for open in reader.subscriptions.iter().filter(|one| one.is_active()) {
            let text = request_text("REQ", &open.sub, &open.filters);
            let position = open.position().map(|seq| seq.0);
            requests.push(OpenRequest { text, position, answered: open.withheld.save() });
        }
        let open = reader.reconciliations.iter().filter(|one| one.is_active());
        let others = open.map(|one| one.request()).chain(scheduler.unanswered(conn.id));
        requests.extend(others.map(|text| OpenRequest { text, position: None, answered: None }));
        let state = ConnState {
            address: conn.client.address,
            headers: conn.headers.clone(),
            compression: conn.compression.get().map(|agreed| agreed.response_header()),
            login: conn.login.save(),
            since: conn.usage.since.0,
            idle_s: conn.idle_s.load(Ordering::Relaxed),
            events: conn.usage.events.load(Ordering::Relaxed),
            queries: conn.usage.queries.load(Ordering::Relaxed),
            received_bytes: conn.usage.received_bytes.load(Ordering::Relaxed),
            sent_bytes: conn.outbox.sent_bytes(),
            unsent: conn.outbox.unsent(&frames),
            input: PendingInput {
                requests,
                ingest_permits: None,
                unread: [&recall.take_carried(conn.id)[..], &reader.unread[..]].concat(),
            },
        };
        (!conn.outbox.is_closing()).then_some(SuspendedConn { socket, state })
    }
}

impl ConnState {
    /// Registers the connection, even if the limits on connections are lower now.
    pub(crate) fn restore(
        self,
        app: &AppState,
        auth: &Arc<AuthService>,
    ) -> (Arc<Conn>, PendingInput) {
        let client = ClientInfo {
            address: self.address,
            quota: app.clients.register_up_to(self.address, None),
        };
        let mut conn = app.registry.new_conn(client, auth);
        if let Some(compression) = self.compression.as_deref().and_then(Compression::negotiate) {
            conn.compression = compression.into();
        }
        conn.idle_s = self.idle_s.into();
        conn.login.restore(self.login, app.newest_at_start);
        conn.headers = self.headers;
        conn.usage.since = Timestamp(self.since);
        conn.usage.events = self.events.into();
        conn.usage.queries = self.queries.into();
        conn.usage.received_bytes = self.received_bytes.into();
        conn.outbox.restore(self.unsent, self.sent_bytes);
        let _reported_when_it_stopped = conn.take_unreported();
        (app.registry.insert(conn), self.input)
    }
}
