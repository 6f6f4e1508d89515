//! Suspends a relay's connections, so that another instance can resume them.
//!
//! # Hot reload and zero-downtime upgrades
//!
//! No component changes its settings while it is running. Instead, `service.rs` replaces the entire
//! relay instance while keeping the sockets open:
//!
//! 1. **Validate** (`service/setup.rs`). While still serving clients, read every configuration file
//!    and test-run the write policy plugins. In an upgrade, the new process also rejects a store
//!    that has a different format.
//! 2. **Suspend**. Stop reading, acknowledge the events that have been read, and stop all threads.
//!    Events still waiting for the plugin are turned back into unread input
//!    (`ingest/stages/plugin/recall.rs`). Each connection is reduced to its socket plus plain data:
//!    its authenticated keys, its open requests with their `Seq`, and any unprocessed or unsent
//!    bytes.
//! 3. **Open** a new instance with the new configuration. In an upgrade, the new process does this
//!    (`service/handover.rs`). If that fails, the old process reopens an instance with the
//!    configuration, keys and bans that it still has in memory.
//! 4. **Resume** (`client/suspend.rs`). Replay the open requests through a new session, and
//!    reattach each subscription at its `Seq`. New events wait until all subscriptions are
//!    attached.
//!
//! Mirrors configured with `[[mirror]]` have their own runtime, and keep running during a reload
//! (`mirrors/set.rs`). They continue to read the store, and anything they submit waits for the new
//! instance (`mirrors/core_link.rs`). The channels that notify them of new events are handed from
//! the old instance to the new one. A mirror is restarted if its configuration table or its key has
//! changed (`mirrors/setup.rs`). If the store has to be reopened, all mirrors are stopped first,
//! because a process can't open the same LMDB database twice.
//!
//! As a result, a new setting is reloadable without any extra code, but new per-connection state
//! must be added to `ConnState`.
//!
//! # The order of suspension
//!
//! 1. Readers stop between two messages.
//! 2. Events that were read are committed and answered, or recalled from the plugin's queue.
//!    Queries get a moment to finish.
//! 3. Writers stop, even in the middle of a frame, and the threads exit.
//! 4. Now that nothing can change, each connection is reduced to its socket and a [`ConnState`].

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
use crate::conn::auth::{AuthService, SavedAuth};
use crate::conn::log::AppHeaders;
use crate::conn::rate_limits::ClientInfo;
use crate::ingest::plugin::{Recall, RecallCause};
use crate::limits::{CLOSE_LINGER_MAX, SUSPEND_INGEST_TIMEOUT, SUSPEND_QUERIES_TIMEOUT};
use crate::live::auth_backfill::SavedBackfill;
use crate::live::subscription::Subscription;
use crate::query::reconcile::Reconciliation;
use crate::query::{QueryScheduler, request_text};

pub(crate) struct SuspendedConn {
    pub(crate) socket: TcpStream,
    pub(crate) state: ConnState,
}

/// A suspended connection. In an upgrade, another version reads this, so give new fields a default.
#[derive(Serialize, Deserialize)]
pub(crate) struct ConnState {
    address: IpAddr,
    headers: AppHeaders,
    /// The negotiated compression, in the syntax of a handshake offer.
    compression: Option<String>,
    login: SavedAuth,
    since: u64,
    idle_s: u16,
    events: u64,
    queries: u64,
    received_bytes: u64,
    sent_bytes: u64,
    /// Frames for the client. The first may have been partly sent.
    #[serde(with = "faster_hex")]
    unsent: Vec<u8>,
    pub(crate) input: PendingInput,
}

/// The input that a resumed reader handles before it reads from its socket.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct PendingInput {
    pub(crate) requests: Vec<OpenRequest>,
    /// All of the ingest queue's permits, shared by the resumed connections. If events were
    /// admitted before the subscriptions are attached, thousands of them would each have to replay
    /// the log.
    #[serde(skip)]
    pub(crate) ingest_permits: Option<Arc<[OwnedSemaphorePermit]>>,
    /// Frames from the client. The last may be incomplete.
    #[serde(with = "faster_hex")]
    pub(crate) unread: Vec<u8>,
}

/// An unfinished request, saved as the client would send it, so that the new instance applies its
/// own limits and rules.
#[derive(Serialize, Deserialize)]
pub(crate) struct OpenRequest {
    pub(crate) text: String,
    /// For a `REQ` past its `EOSE`: the `Seq` up to which all events have been sent.
    pub(crate) position: Option<u64>,
    /// For a `REQ` past its `EOSE`: the progress of backfilling private events after an `AUTH`.
    pub(crate) answered: Option<SavedBackfill>,
}

/// The state that a reader leaves behind when it stops.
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

/// A connection whose tasks have ended. Threads may still add to its send buffer.
pub(crate) struct StoppedConn {
    pub(crate) conn: Arc<Conn>,
    pub(crate) socket: TcpStream,
    pub(crate) reader: Box<StoppedReader>,
    /// The buffer that the writer had taken from the send buffer.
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
        wait_until(|| app.registry.are_readers_stopped()).await;
        app.ingest.idle().await;
    };
    if timeout(SUSPEND_INGEST_TIMEOUT, answered).await.is_err() {
        tracing::warn!("some in-flight events did not finish in time");
    }
    let _rest_begins_again =
        timeout(SUSPEND_QUERIES_TIMEOUT, wait_until(|| app.scheduler.is_idle())).await;
    app.registry.stop_writers.cancel();
    if timeout(CLOSE_LINGER_MAX, wait_until(|| app.registry.are_all_closing())).await.is_err() {
        tracing::warn!("closing connections that did not suspend in time");
    }
    std::mem::take(&mut app.stopped.lock())
}

/// Polls, so that connections need not report their state while the relay runs.
async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(1)).await;
    }
}

impl StoppedConn {
    /// Returns `None` if the relay has closed the connection in the meantime.
    fn save(self, scheduler: &QueryScheduler, recall: &Recall) -> Option<SuspendedConn> {
        let Self { conn, socket, reader, frames } = self;
        let mut requests = Vec::new();
        for open in reader.subscriptions.iter().filter(|one| one.is_active()) {
            let text = request_text("REQ", &open.sub, &open.filters);
            let position = open.position().map(|seq| seq.0);
            requests.push(OpenRequest { text, position, answered: open.backfill.save() });
        }
        let open = reader.reconciliations.iter().filter(|one| one.is_active());
        let others = open.map(|one| one.request()).chain(scheduler.pending_requests(conn.id));
        requests.extend(others.map(|text| OpenRequest { text, position: None, answered: None }));
        let state = ConnState {
            address: conn.client.address,
            headers: conn.headers.clone(),
            compression: conn.compression.get().map(|agreed| agreed.response_header()),
            login: conn.auth.save(),
            since: conn.usage.since.0,
            idle_s: conn.idle_s.load(Ordering::Relaxed),
            events: conn.usage.events.load(Ordering::Relaxed),
            queries: conn.usage.queries.load(Ordering::Relaxed),
            received_bytes: conn.usage.received_bytes.load(Ordering::Relaxed),
            sent_bytes: conn.send_buffer.sent_bytes(),
            unsent: conn.send_buffer.unsent(&frames),
            input: PendingInput {
                requests,
                ingest_permits: None,
                unread: [&recall.take_carried_frames(conn.id)[..], &reader.unread[..]].concat(),
            },
        };
        (!conn.send_buffer.is_closing()).then_some(SuspendedConn { socket, state })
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
        conn.auth.restore(self.login, app.newest_at_start);
        conn.headers = self.headers;
        conn.usage.since = Timestamp(self.since);
        conn.usage.events = self.events.into();
        conn.usage.queries = self.queries.into();
        conn.usage.received_bytes = self.received_bytes.into();
        conn.send_buffer.restore(self.unsent, self.sent_bytes);
        let _reported_when_it_stopped = conn.take_unreported();
        (app.registry.insert(conn), self.input)
    }
}
