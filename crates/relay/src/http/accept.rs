//! The accept loop, which serves each new socket, limits it to `/health`, or rejects it.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::overflow::{self, OverflowPermit, UNAVAILABLE_RESPONSE};
use super::tls::{Certificate, TlsTasks};
use super::{HttpState, routes, send_queue};
use crate::conn::rate_limits::ClientInfo;
use crate::conn::socket_limit::ConnectionGuard;
use crate::limits::{
    ACCEPT_RETRY_DELAY, LISTEN_BACKLOG, OVERFLOW_REQUEST_TIMEOUT, SUSPEND_HANDSHAKES_TIMEOUT,
};
use crate::server::AppState;
use crate::system::identity::as_root;

/// The state needed to terminate TLS without a proxy.
pub(crate) struct Tls {
    pub(crate) certificate: Arc<Certificate>,
    pub(crate) tasks: TlsTasks,
}

pub(crate) fn listen(addr: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    let listener = as_root(|| std::net::TcpListener::bind(addr))
        .with_context(|| format!("listen on {addr}"))?;
    rustix::net::listen(&listener, LISTEN_BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Accepts sockets until `stop` is cancelled; errors never end the loop. No WebSocket upgrade can
/// complete after this returns.
pub(crate) async fn accept(
    listener: TcpListener,
    tls: Option<Tls>,
    app: Arc<AppState>,
    http: Arc<HttpState>,
    stop: CancellationToken,
) {
    use std::io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    let mut handshakes = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(_) = handshakes.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((socket, from)) => {
                let peer = from.ip();
                let Some((socket, admission)) =
                    admit_socket(socket, peer, tls.as_ref(), &app, &http)
                else {
                    continue;
                };
                let (app, http) = (Arc::clone(&app), Arc::clone(&http));
                match admission {
                    Admission::Client(guard, client) => {
                        handshakes.spawn(routes::serve(app, http, socket, guard, client));
                    }
                    Admission::HealthOnly(permit) => {
                        handshakes.spawn(overflow::serve(app, http, socket, permit));
                    }
                }
            }
            // The peer left before it was accepted.
            Err(error)
                if matches!(
                    error.kind(),
                    ConnectionAborted | ConnectionRefused | ConnectionReset
                ) => {}
            Err(error) => {
                tracing::error!(%error, "could not accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    let finished = async { while handshakes.join_next().await.is_some() {} };
    let _elapsed = timeout(SUSPEND_HANDSHAKES_TIMEOUT, finished).await;
    handshakes.shutdown().await;
}

enum Admission {
    Client(ConnectionGuard, ClientInfo),
    /// The relay is at its connection limit, so this socket may only request `/health`.
    HealthOnly(OverflowPermit),
}

/// Registers a new socket and starts TLS if configured. Returns `None` if it is rejected.
fn admit_socket(
    mut socket: TcpStream,
    peer: IpAddr,
    tls: Option<&Tls>,
    app: &AppState,
    http: &HttpState,
) -> Option<(TcpStream, Admission)> {
    // With Nagle's algorithm, a CLOSE, which gets no response, delays the next REQ by 40 ms.
    socket.set_nodelay(true).ok()?;
    let is_blocked = app.policy.current().moderation.is_address_blocked(peer);
    let Some(admission) = (!is_blocked).then(|| register(app, http, peer)).flatten() else {
        app.metrics.connections_rejected.increment(1);
        if !is_blocked && tls.is_none() {
            // The 503 fits a new socket's buffer. Use std, as tokio won't write before polling.
            let _best_effort =
                socket.into_std().and_then(|mut socket| socket.write(UNAVAILABLE_RESPONSE));
        }
        return None;
    };
    send_queue::limit(&socket, &http.config.server);
    if let Some(Tls { certificate, tasks }) = tls {
        let handshake_max = match admission {
            Admission::Client(..) => Duration::from_secs(http.config.server.handshake_s_max),
            Admission::HealthOnly(_) => OVERFLOW_REQUEST_TIMEOUT,
        };
        let plain = tasks.terminate(socket, certificate, handshake_max);
        socket = plain.inspect_err(|error| tracing::error!(%error, "TLS cannot start")).ok()?;
        send_queue::limit(&socket, &http.config.server);
    }
    Some((socket, admission))
}

/// Applies the connection limits, and returns `None` to reject the socket. Trusted proxies have no
/// per-IP limit: their clients are registered later, from the forwarded IP.
fn register(app: &AppState, http: &HttpState, address: IpAddr) -> Option<Admission> {
    let is_proxy = http.config.clients.trusts(address);
    let quota = if is_proxy { None } else { Some(app.clients.register(address)?) };
    let guard = app.registry.sockets.open().and_then(|mut guard| {
        if !is_proxy {
            guard.assign(address)?;
        }
        Ok(guard)
    });
    match guard {
        Ok(guard) => Some(Admission::Client(guard, ClientInfo { address, quota })),
        Err(full) => {
            http.overflow.log(full, address, app.registry.connections_max());
            http.overflow.permit(address).map(Admission::HealthOnly)
        }
    }
}
