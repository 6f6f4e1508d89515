//! Listens, and decides for each new socket whether it is served, only monitored or refused.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::overflow::{self, FULL, OverflowPermit};
use super::tls::{Certificate, TlsTasks};
use super::{HttpState, routes, send_queue};
use crate::conn::clients::ClientInfo;
use crate::conn::sockets::ConnectionGuard;
use crate::limits::{ACCEPT_PAUSE, LISTEN_BACKLOG, OVERFLOW_REQUEST_MAX, SUSPEND_HANDSHAKES_MAX};
use crate::server::AppState;

/// What a relay needs to end TLS itself.
pub(crate) struct Tls {
    pub(crate) certificate: Arc<Certificate>,
    pub(crate) tasks: TlsTasks,
}

pub(crate) fn listen(addr: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    let listener =
        std::net::TcpListener::bind(addr).with_context(|| format!("listen on {addr}"))?;
    rustix::net::listen(&listener, LISTEN_BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

pub(crate) fn listen_for_metrics(
    addr: SocketAddr,
    runtime: &Runtime,
) -> anyhow::Result<TcpListener> {
    let listener = runtime.block_on(TcpListener::bind(addr));
    listener.with_context(|| format!("listen on {addr} (metrics.listen)"))
}

/// Accepts sockets until `stop`. An error ends one socket, never the loop. When this returns, no
/// socket becomes a WebSocket any more.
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
                let Some((socket, admission)) = let_in(socket, peer, tls.as_ref(), &app, &http)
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
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    let finished = async { while handshakes.join_next().await.is_some() {} };
    let _elapsed = timeout(SUSPEND_HANDSHAKES_MAX, finished).await;
    handshakes.shutdown().await;
}

enum Admission {
    Client(ConnectionGuard, ClientInfo),
    /// The relay has no room for it.
    HealthOnly(OverflowPermit),
}

/// Registers a new socket and starts its TLS. `None` if it is refused.
fn let_in(
    mut socket: TcpStream,
    peer: IpAddr,
    tls: Option<&Tls>,
    app: &AppState,
    http: &HttpState,
) -> Option<(TcpStream, Admission)> {
    // Without it a CLOSE, which has no answer, holds back the next REQ for 40 ms.
    socket.set_nodelay(true).ok()?;
    let is_blocked = app.policy.current().moderation.is_address_blocked(peer);
    let Some(admission) = (!is_blocked).then(|| register(app, http, peer)).flatten() else {
        app.metrics.connections_refused.increment(1);
        if !is_blocked && tls.is_none() {
            // A new socket has room for this. Tokio would not write before it has polled it.
            let _best_effort = socket.into_std().and_then(|mut socket| socket.write(FULL));
        }
        return None;
    };
    send_queue::bound(&socket, &http.config.server);
    if let Some(Tls { certificate, tasks }) = tls {
        let handshake_max = match admission {
            Admission::Client(..) => Duration::from_secs(http.config.server.handshake_s_max),
            Admission::HealthOnly(_) => OVERFLOW_REQUEST_MAX,
        };
        let plain = tasks.terminate(socket, certificate, handshake_max);
        socket = plain.inspect_err(|error| tracing::error!(%error, "TLS cannot start")).ok()?;
        send_queue::bound(&socket, &http.config.server);
    }
    Some((socket, admission))
}

/// `None` if the relay or this client has too many connections. A trusted proxy has no limit: its
/// clients are registered when it names them.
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
