//! Hands sockets to the `client` module: new ones after the WebSocket handshake, and suspended ones
//! after a reload or a binary upgrade.

use std::net::IpAddr;
use std::sync::Arc;

use fastwebsockets::upgrade::{UpgradeFut, upgrade};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{self, HeaderMap, HeaderValue, SEC_WEBSOCKET_EXTENSIONS};
use hyper::{Request, StatusCode, Version};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio_util::task::task_tracker::TaskTrackerToken;
use zeolite_websocket::{Compression, breaks_compression};

use super::handshake::{Failure, Handshake};
use super::{HttpResponse, HttpState, empty, send_queue, text, with_connection_close};
use crate::config::Config;
use crate::conn::log::AppHeaders;
use crate::conn::rate_limits::ClientInfo;
use crate::conn::socket_limit::ConnectionGuard;
use crate::server::AppState;
use crate::server::suspend::{PendingInput, SuspendedConn};
use crate::{client, cluster};

/// An accepted WebSocket handshake whose 101 response may not have been sent yet.
pub(super) struct Upgrade {
    socket: UpgradeFut,
    handshake: Handshake,
    /// The forwarded client, if the handshake came through a trusted proxy.
    client: Option<ClientInfo>,
    headers: AppHeaders,
    compression: Option<Compression>,
    claims_to_be_node: bool,
    /// Makes a shutdown wait for this connection, so that it gets a close frame.
    _pending: TaskTrackerToken,
}

impl Upgrade {
    /// Waits for the upgrade, registers the connection and spawns its client task.
    pub(super) async fn finish(
        self,
        app: Arc<AppState>,
        http: &HttpState,
        guard: ConnectionGuard,
        peer: ClientInfo,
    ) {
        let Self { socket, handshake, client, headers, compression, claims_to_be_node, _pending } =
            self;
        let Some((socket, early)) = into_raw_socket(socket).await else {
            return handshake.on_failure(&app.lockouts, Failure::Interrupted);
        };
        let mut conn = app.registry.new_conn(client.unwrap_or(peer), &http.auth);
        conn.headers = headers;
        let conn = app.registry.insert(conn);
        http.admin.enforcer.close_if_blocked(&conn);
        if let Some(compression) = compression {
            conn.compression.get_or_init(|| compression);
        }
        if claims_to_be_node {
            conn.challenge_node();
        } else {
            handshake.on_success(&app.lockouts, &http.config);
        }
        let input = PendingInput { unread: early.into(), ..PendingInput::default() };
        tokio::spawn(client::run(app, Arc::clone(&http.admin), guard, conn, socket, input.into()));
    }
}

/// Returns the raw socket and any bytes read past the request. The bytes are copied, because even
/// an empty slice would keep hyper's 8 kB buffer alive.
async fn into_raw_socket(socket: UpgradeFut) -> Option<(TcpStream, Box<[u8]>)> {
    let socket = socket.await.ok()?.into_inner().into_inner();
    let parts = socket.downcast::<TokioIo<TcpStream>>().ok()?;
    Some((parts.io.into_inner(), parts.read_buf[..].into()))
}

/// Responds to a WebSocket handshake. On success, stores the pending upgrade in `upgrading`.
pub(super) fn start_upgrade(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &mut Request<Incoming>,
    guard: &Mutex<ConnectionGuard>,
    upgrading: &Mutex<Option<Upgrade>>,
) -> HttpResponse {
    const VERSION: HeaderValue = HeaderValue::from_static("13");
    let handshake = Handshake::new(&http.config, peer, request.headers());
    // Reject HTTP/1.0 explicitly: hyper would send a 101 and then close the connection.
    if request.version() < Version::HTTP_11 {
        handshake.on_failure(&app.lockouts, Failure::Http10);
        let reason = "a WebSocket handshake needs HTTP/1.1; in nginx, set proxy_http_version 1.1\n";
        return text(StatusCode::BAD_REQUEST, reason);
    }
    if request.headers().get(header::SEC_WEBSOCKET_VERSION) != Some(&VERSION) {
        handshake.on_failure(&app.lockouts, Failure::Malformed);
        let mut response = empty(StatusCode::UPGRADE_REQUIRED);
        response.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, VERSION);
        return response;
    }
    let pending = app.registry.upgrades.token();
    if app.registry.upgrades.is_closed() {
        let refusal = text(StatusCode::SERVICE_UNAVAILABLE, "the relay is stopping\n");
        return with_connection_close(refusal);
    }
    let client =
        match register_proxied_client(app, http, peer, request.headers(), &mut guard.lock()) {
            Ok(client) => client,
            Err(refusal) => {
                app.metrics.connections_rejected.increment(1);
                return *refusal;
            }
        };
    match upgrade(&mut *request) {
        Ok((mut response, socket)) => {
            let compression = if may_compress(&http.config, request.headers()) {
                negotiate(request.headers(), response.headers_mut())
            } else {
                None
            };
            let claims_to_be_node = request.uri().query() == Some(cluster::NODE_QUERY);
            let headers = AppHeaders::new(request.headers());
            *upgrading.lock() = Some(Upgrade {
                socket,
                handshake,
                client,
                headers,
                compression,
                claims_to_be_node,
                _pending: pending,
            });
            response.map(|_| Full::default())
        }
        Err(_) => {
            handshake.on_failure(&app.lockouts, Failure::Malformed);
            text(StatusCode::BAD_REQUEST, "not a WebSocket handshake\n")
        }
    }
}

/// Negotiates permessage-deflate, and adds the extension header to the response.
fn negotiate(request: &HeaderMap, response: &mut HeaderMap) -> Option<Compression> {
    let mut offers = request.get_all(SEC_WEBSOCKET_EXTENSIONS).iter();
    let compression = offers.find_map(|offer| Compression::negotiate(offer.to_str().ok()?))?;
    response.insert(SEC_WEBSOCKET_EXTENSIONS, compression.response_header().try_into().ok()?);
    Some(compression)
}

fn may_compress(config: &Config, headers: &HeaderMap) -> bool {
    let user_agent = headers.get(header::USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
    config.server.compression && !breaks_compression(&String::from_utf8_lossy(user_agent))
}

/// Registers the client forwarded by a trusted proxy. Returns `None` for any other peer.
fn register_proxied_client(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    headers: &HeaderMap,
    guard: &mut ConnectionGuard,
) -> Result<Option<ClientInfo>, Box<HttpResponse>> {
    if !http.config.clients.trusts(peer) {
        return Ok(None);
    }
    app.clients.hidden.record_request(peer, http.config.clients.forwarding(headers));
    let address = http.config.clients.client_ip(peer, headers);
    if app.policy.current().moderation.is_address_blocked(address) {
        return Err(text(StatusCode::FORBIDDEN, "this address is blocked\n").into());
    }
    let Some(quota) = app.clients.register(address) else {
        return Err(text(StatusCode::TOO_MANY_REQUESTS, "too many connections\n").into());
    };
    if let Err(full) = guard.assign(address) {
        http.overflow.log(full, address, app.registry.connections_max());
        return Err(with_connection_close(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "the relay is full\n",
        ))
        .into());
    }
    Ok(Some(ClientInfo { address, quota: Some(quota) }))
}

/// Resumes a suspended connection. Must be called within the tokio runtime.
pub(crate) fn resume(app: &Arc<AppState>, http: &HttpState, suspended: SuspendedConn) {
    let socket = match TcpStream::from_std(suspended.socket) {
        Ok(socket) => socket,
        Err(error) => return tracing::error!(%error, "a connection could not be resumed"),
    };
    send_queue::limit(&socket, &http.config.server);
    let (conn, input) = suspended.state.restore(app, &http.auth);
    http.admin.enforcer.close_if_blocked(&conn);
    let guard = app.registry.sockets.resume(conn.client.address);
    tokio::spawn(client::run(
        Arc::clone(app),
        Arc::clone(&http.admin),
        guard,
        conn,
        socket,
        input.into(),
    ));
}
