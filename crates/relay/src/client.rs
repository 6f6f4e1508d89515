//! One client's WebSocket, from the handshake to its end. The relay's main loop is in `dispatch`.
//!
//! ```text
//!          reader task                                              other threads
//! socket --> read --> dispatch <--> session (no IO)
//!             |        | | +-- EVENT --------------------------> ingest queue ---+
//!             |        | +---- REQ, COUNT, NEG-OPEN -----------> query workers --+
//!          rate_limiter+------ CLOSE --------------------------> fan-out --------+
//!                                                                                |
//! socket <-- write <-- outbox <--------------- OK, EVENT, EOSE, CLOSED ----------+
//!          writer task
//! ```
//!
//! | file | job |
//! |---|---|
//! | `read` | reads the socket, and decodes its frames into messages (`payload`) |
//! | `dispatch` | gives each message to the session, and carries out the effects |
//! | `logins` | checks logins, and continues the requests that wait for one (`held`) |
//! | `membership` | answers requests to join, to leave and for an invitation; lets remote signers through |
//! | `rate_limiter` | charges for messages, and pauses a client that is above its limits |
//! | `write` | writes the outbox to the socket |
//! | `suspend` | stops the reader for a reload or an upgrade, and resumes it |
//!
//! [`run`] is the writer task. It starts the reader task, and cleans up after both. The reader's
//! files share one state, [`ConnReader`]. An idle connection holds no buffer.

mod dispatch;
mod held;
mod logins;
mod membership;
mod payload;
mod rate_limiter;
mod read;
mod rules;
mod suspend;
mod write;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zeolite_session::{Session, SubKey};
use zeolite_websocket::{Close, Decoder, Role};

use self::held::HeldRequests;
use self::rate_limiter::{LimiterState, RateLimiter};
use crate::admin::Admin;
use crate::conn::Conn;
use crate::conn::outbox::Following;
use crate::conn::sockets::ConnectionGuard;
use crate::ingest::SubmissionBatch;
use crate::limits::CLOSE_LINGER_MAX;
use crate::live::fanout::FanoutIn;
use crate::live::subscription::Subscription;
use crate::query::reconcile::Reconciliation;
use crate::server::AppState;
use crate::server::suspend::{PendingInput, StoppedConn};

/// Serves one socket until it ends or is suspended.
pub(crate) async fn run(
    app: Arc<AppState>,
    admin: Arc<Admin>,
    _guard: ConnectionGuard,
    conn: Arc<Conn>,
    socket: TcpStream,
    input: Box<PendingInput>,
) {
    tracing::debug!(conn = %conn.id, "connected");
    conn.greet();
    let (read_half, write_half) = socket.into_split();
    let write_half = Arc::new(write_half);
    conn.outbox.set_socket(Some(Arc::clone(&write_half)));
    let reader = read::run(Arc::clone(&app), admin, Arc::clone(&conn), read_half, input);
    let mut reader = tokio::spawn(reader);
    let mut frames = Vec::new();
    let written = tokio::select! {
        biased;
        written = write::run(&app, &conn, &write_half, &mut frames) => written,
        Ok(Some((read_half, reader))) = &mut reader => {
            conn.outbox.set_socket(None);
            let socket = Arc::into_inner(write_half).and_then(|half| half.reunite(read_half).ok());
            if let Some(Ok(socket)) = socket.map(TcpStream::into_std) {
                let conn = Arc::clone(&conn);
                app.stopped.lock().push(StoppedConn { conn, socket, reader, frames });
            }
            return app.registry.unregister(&conn);
        }
    };
    // These were the last references, so the stream ends.
    conn.outbox.set_socket(None);
    drop((write_half, frames));
    if let Err(error) = &written {
        tracing::debug!(conn = %conn.id, %error, "write failed");
        conn.outbox.abandon();
    }
    // The client may still answer the close frame.
    if written.is_ok() && !reader.is_finished() {
        let _elapsed = timeout(CLOSE_LINGER_MAX, &mut reader).await;
    }
    reader.abort();
    app.scheduler.clear(conn.id);
    app.tell_fanout(FanoutIn::Disconnect(conn.id)).await;
    app.registry.unregister(&conn);
    conn.log_end();
}

/// Why the relay reads no further message.
enum End {
    Gone,
    /// The client sent a close frame with this code, or broke the protocol: the code and reason to
    /// answer.
    Close(u16, &'static str),
    /// The relay closes the connection.
    Closing,
    /// The connection is to be suspended. These frames were decoded and not handled.
    Suspended(Vec<u8>),
}

impl From<Close> for End {
    fn from(Close(code, reason): Close) -> Self {
        Self::Close(code, reason)
    }
}

/// The state of a connection's reader task.
struct ConnReader<'a> {
    app: &'a AppState,
    admin: &'a Arc<Admin>,
    conn: &'a Arc<Conn>,
    /// Events that are not in the ingest queue yet.
    batch: &'a SubmissionBatch,
    session: Session,
    decoder: Decoder,
    /// How long the relay has waited for the rest of the current message.
    message_time: Duration,
    state: LimiterState,
    /// What follows the current message.
    following: Following,
    subscriptions: HashMap<SubKey, Arc<Subscription>, FxBuildHasher>,
    /// A few at most.
    reconciliations: Vec<Arc<Reconciliation>>,
    /// `None` unless a request waits for a login.
    held: Option<Box<HeldRequests>>,
    /// The number of logins that open requests were told of.
    applied_logins: usize,
}

impl<'a> ConnReader<'a> {
    fn new(
        app: &'a AppState,
        admin: &'a Arc<Admin>,
        conn: &'a Arc<Conn>,
        batch: &'a SubmissionBatch,
    ) -> Self {
        Self {
            session: Session::new(Arc::clone(&app.session), conn.login.logins()),
            decoder: Decoder::new(Role::Server, app.session.message_bytes_max)
                .with_compression(conn.compression.get().is_some()),
            message_time: Duration::ZERO,
            state: LimiterState::default(),
            following: Following::Nothing,
            subscriptions: HashMap::default(),
            reconciliations: Vec::new(),
            held: None,
            applied_logins: 0,
            app,
            admin,
            conn,
            batch,
        }
    }

    fn limiter(&mut self) -> RateLimiter<'_> {
        RateLimiter {
            state: &mut self.state,
            quota: self.conn.client.quota.as_ref().filter(|_| !self.conn.login.is_node()),
            counters: &self.app.metrics.over_budget,
        }
    }
}

impl Drop for ConnReader<'_> {
    fn drop(&mut self) {
        self.app.metrics.subscriptions.decrement(self.subscriptions.len() as f64);
        self.reconciliations.iter().for_each(|one| one.end());
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::tcp::OwnedReadHalf;

    use super::*;

    /// 15,000 idle connections have to fit in little memory, so what a future needs only while it
    /// works is boxed.
    #[test]
    fn idle_connections_are_small() {
        fn of_writer<F>(
            _: fn(
                Arc<AppState>,
                Arc<Admin>,
                ConnectionGuard,
                Arc<Conn>,
                TcpStream,
                Box<PendingInput>,
            ) -> F,
        ) -> usize {
            size_of::<F>()
        }
        fn of_reader<F>(
            _: fn(Arc<AppState>, Arc<Admin>, Arc<Conn>, OwnedReadHalf, Box<PendingInput>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        let bytes = of_writer(run) + of_reader(read::run) + size_of::<Conn>();
        assert!(bytes <= 2000, "{bytes} bytes");
    }
}
