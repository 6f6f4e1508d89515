//! HTTP on the relay's one address: the upgrade to WebSocket, and the pages for browsers and
//! monitors.

mod exposure;
mod monitor;
mod nip11;
mod overflow;
mod page;
mod paths;
mod proxies;
mod send_queue;
pub(crate) mod status;
pub(crate) mod tls;

use std::convert::Infallible;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use fastwebsockets::upgrade::{UpgradeFut, is_upgrade_request, upgrade};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use zeolite_policy::Moderation;
use zeolite_proto::normalise_relay_url;
use zeolite_session::LoginTerms;
use zeolite_websocket::{Compression, breaks_compression};

pub use self::monitor::Monitor;
use self::overflow::{Overflow, OverflowPermit};
use self::paths::RelayPaths;
use self::proxies::ProxyWarnings;
use crate::admin::{self, Admin, Enforcer};
use crate::client;
use crate::cluster::{self, Node};
use crate::config::{Config, RelayConfig};
use crate::conn::clients::ClientInfo;
use crate::conn::login::AuthService;
use crate::conn::send_limit::SendLimit;
use crate::conn::sockets::ConnectionGuard;
use crate::limits::{
    ACCEPT_PAUSE, ADMIN_BODY_BYTES_MAX, HTTP_BUFFER_BYTES_MAX, OVERFLOW_REQUEST_MAX,
    SUSPEND_HANDSHAKES_MAX,
};
use crate::mirrors::MirrorStatus;
use crate::server::suspend::{PendingInput, SuspendedConn};
use crate::server::{AppState, Core};

type Answer = Response<Full<Bytes>>;

pub(crate) struct HttpState {
    config: Config,
    monitor: Monitor,
    mirrors: Vec<MirrorStatus>,
    pub(crate) admin: Admin,
    auth: Arc<AuthService>,
    paths: RelayPaths,
    proxy_warnings: ProxyWarnings,
    overflow: Overflow,
    event_count: page::EventCountCache,
}

impl HttpState {
    pub(crate) fn new(
        config: Config,
        addr: SocketAddr,
        core: &Core,
        mirrors: Vec<MirrorStatus>,
        enforcer: Enforcer,
        node: Option<Arc<Node>>,
    ) -> Self {
        if let Some(warning) = exposure::warning(&config, addr) {
            tracing::warn!("{warning}");
        }
        warn_of_overridden_texts(&config.relay, &core.app().policy.current().moderation);
        let own_urls = own_urls(&config, addr);
        let admin = Admin::new(&config, own_urls.clone(), core, enforcer, node.clone());
        let login = node.as_ref().map(|node| (node.pubkey, node.url.clone()));
        let terms = LoginTerms { own_urls, node: login, ..config.auth.clone() };
        Self {
            monitor: Monitor::of_relay(core, node),
            mirrors,
            admin,
            auth: AuthService::new(terms, config.private_kinds()),
            paths: RelayPaths::new(&config.relay.urls),
            proxy_warnings: ProxyWarnings::new(),
            overflow: Overflow::default(),
            event_count: page::EventCountCache::default(),
            config,
        }
    }

    /// The texts of the configuration, with the changes of administrators.
    fn relay_texts(&self, moderation: &Moderation) -> RelayConfig {
        let mut texts = self.config.relay.clone();
        for (text, change) in [
            (&mut texts.name, moderation.relay_name.as_deref()),
            (&mut texts.description, moderation.relay_description.as_deref()),
            (&mut texts.icon, moderation.safe_relay_icon()),
        ] {
            if let Some(change) = change.filter(|change| !change.is_empty()) {
                *text = Some(change.to_owned());
            }
        }
        texts
    }
}

/// An edit of such a setting has no effect, which nothing else would tell.
fn warn_of_overridden_texts(texts: &RelayConfig, moderation: &Moderation) {
    for (name, text, change) in [
        ("name", &texts.name, &moderation.relay_name),
        ("description", &texts.description, &moderation.relay_description),
        ("icon", &texts.icon, &moderation.relay_icon),
    ] {
        if text.is_some() && text != change && change.as_ref().is_some_and(|it| !it.is_empty()) {
            tracing::warn!(
                "relay.{name} has no effect, since an administrator has set another; to use the \
                 setting, run `zeolite-relay admin changerelay{name} ''`"
            );
        }
    }
}

/// The URLs by which logins and administrators may name this relay: those of the configuration,
/// else the address itself, and its names on this machine.
pub(crate) fn own_urls(config: &Config, addr: SocketAddr) -> Vec<String> {
    let urls = config.relay.urls.iter().filter_map(|url| normalise_relay_url(url));
    let urls: Vec<_> = urls.collect();
    if !urls.is_empty() {
        return urls;
    }
    let scheme = config.tls.scheme();
    let mut names = vec![format!("{scheme}://{addr}")];
    if addr.ip().is_loopback() || addr.ip().is_unspecified() {
        let port = addr.port();
        names.extend(
            ["localhost", "127.0.0.1", "[::1]"].map(|host| format!("{scheme}://{host}:{port}")),
        );
    }
    names
}

const FULL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

pub(crate) type Tls = (Arc<tls::Certificate>, tls::TlsTasks);

/// Continues a suspended connection. Must be called within the runtime.
pub(crate) fn resume(app: &Arc<AppState>, http: &HttpState, suspended: SuspendedConn) {
    let socket = match TcpStream::from_std(suspended.socket) {
        Ok(socket) => socket,
        Err(error) => return tracing::error!(%error, "a connection could not be resumed"),
    };
    send_queue::bound(&socket, &http.config.server);
    let (conn, input) = suspended.state.restore(app, &http.auth);
    http.admin.enforcer.close_if_blocked(&conn);
    let guard = app.registry.sockets.resume(conn.client.address);
    tokio::spawn(client::run(Arc::clone(app), guard, conn, socket, input.into()));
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
                        handshakes.spawn(serve(app, http, socket, guard, client));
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
                tracing::error!(%error, "no socket could be accepted");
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
    if let Some((certificate, tasks)) = tls {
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

/// Serves one socket: HTTP for `server.handshake_s_max`, then, if it asked for an upgrade,
/// WebSocket in another task, so that HTTP's memory is free again.
///
/// hyper's own time-out counts from a request's first byte, and only while headers are read.
async fn serve(
    app: Arc<AppState>,
    http: Arc<HttpState>,
    socket: TcpStream,
    guard: ConnectionGuard,
    peer: ClientInfo,
) {
    let upgrading = Mutex::new(None);
    let guard = Mutex::new(guard);
    let address = peer.address;
    let service = service_fn(|mut request| {
        let (app, http, guard, upgrading) = (&app, &http, &guard, &upgrading);
        async move {
            Ok::<_, Infallible>(
                if !http.config.admin.pubkeys.is_empty() && is_admin_request(http, &request) {
                    answer_admin(http, request).await
                } else if http.config.cluster.is_on() && request.uri().path() == cluster::PATH {
                    answer_node(http, request).await
                } else {
                    let answer = answer(app, http, address, &mut request, guard, upgrading);
                    if let Some(limit) = send_limit(app, http, address, &request) {
                        limit.pay(answer.body().size_hint().lower() as usize).await;
                    }
                    answer
                },
            )
        }
    });
    let handshake_max = Duration::from_secs(http.config.server.handshake_s_max);
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(handshake_max)
        .max_buf_size(HTTP_BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(socket), service)
        .with_upgrades();
    match timeout(handshake_max, connection).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => return tracing::debug!(%error, "http failed"),
        Err(_) => return tracing::debug!("http took too long"),
    }
    if let Some(Upgrade { socket, client, compression, claims_node }) = upgrading.into_inner()
        && let Some((socket, early)) = upgraded(socket).await
    {
        let conn = app.registry.register(client.unwrap_or(peer), &http.auth);
        http.admin.enforcer.close_if_blocked(&conn);
        if let Some(compression) = compression {
            conn.compression.get_or_init(|| compression);
        }
        if claims_node {
            conn.greet_node();
        }
        let input = PendingInput { unread: early.into(), ..PendingInput::default() };
        tokio::spawn(client::run(app, guard.into_inner(), conn, socket, input.into()));
    }
}

/// The limit that the answer to this request counts against. Monitors never wait.
fn send_limit(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &Request<Incoming>,
) -> Option<Arc<SendLimit>> {
    if request.method() == Method::HEAD || matches!(request.uri().path(), "/health" | "/metrics") {
        return None;
    }
    app.clients.send_limit(http.config.clients.client_behind(peer, request.headers()))
}

struct Upgrade {
    socket: UpgradeFut,
    /// If a proxy asked for it.
    client: Option<ClientInfo>,
    compression: Option<Compression>,
    claims_node: bool,
}

/// The socket itself, and what was read of it beyond the request: a copy, since even an empty view
/// of HTTP's buffer would keep its 8 kB.
async fn upgraded(socket: UpgradeFut) -> Option<(TcpStream, Box<[u8]>)> {
    let socket = socket.await.ok()?.into_inner().into_inner();
    let parts = socket.downcast::<TokioIo<TcpStream>>().ok()?;
    Some((parts.io.into_inner(), parts.read_buf[..].into()))
}

fn answer(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &mut Request<Incoming>,
    guard: &Mutex<ConnectionGuard>,
    upgrading: &Mutex<Option<Upgrade>>,
) -> Answer {
    let is_upgrade = is_upgrade_request(request);
    match (request.method(), request.uri().path()) {
        (_, "/metrics") if !is_upgrade => monitor::refusal(&http.config, peer, request.headers())
            .unwrap_or_else(|| http.monitor.answer(request)),
        (_, "/health") if !is_upgrade => http.monitor.answer(request),
        (_, path) if !http.paths.contain(path) => text(StatusCode::NOT_FOUND, paths::NOT_FOUND),
        (&Method::GET, _) if is_upgrade => {
            start_upgrade(app, http, peer, request, guard, upgrading)
        }
        (_, _) if is_upgrade => text(StatusCode::NOT_FOUND, "a WebSocket begins with GET\n"),
        (&Method::OPTIONS, _) => with_cors(empty(StatusCode::NO_CONTENT)),
        (&Method::GET | &Method::HEAD, _) if wants_document(request.headers()) => {
            let policy = app.policy.current();
            let texts = http.relay_texts(&policy.moderation);
            let document = nip11::document(&http.config, &texts, &policy.rules);
            with_close(with_cors(content(nip11::MEDIA_TYPE, document.into())))
        }
        (&Method::GET | &Method::HEAD, _) => {
            with_close(with_cors(page::answer(app, http, request)))
        }
        _ => empty(StatusCode::METHOD_NOT_ALLOWED),
    }
}

fn start_upgrade(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &mut Request<Incoming>,
    guard: &Mutex<ConnectionGuard>,
    upgrading: &Mutex<Option<Upgrade>>,
) -> Answer {
    const VERSION: HeaderValue = HeaderValue::from_static("13");
    if request.headers().get(header::SEC_WEBSOCKET_VERSION) != Some(&VERSION) {
        let mut answer = empty(StatusCode::UPGRADE_REQUIRED);
        answer.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, VERSION);
        return answer;
    }
    let client = match client_of_proxy(app, http, peer, request.headers(), &mut guard.lock()) {
        Ok(client) => client,
        Err(refusal) => {
            app.metrics.connections_refused.increment(1);
            return *refusal;
        }
    };
    match upgrade(&mut *request) {
        Ok((mut answer, socket)) => {
            let compression = if may_compress(&http.config, request.headers()) {
                client::negotiate(request.headers(), answer.headers_mut())
            } else {
                None
            };
            let claims_node = request.uri().query() == Some(cluster::NODE_QUERY);
            *upgrading.lock() = Some(Upgrade { socket, client, compression, claims_node });
            answer.map(|_| Full::default())
        }
        Err(_) => text(StatusCode::BAD_REQUEST, "not a WebSocket handshake\n"),
    }
}

fn may_compress(config: &Config, headers: &HeaderMap) -> bool {
    let user_agent = headers.get(header::USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
    config.server.compression && !breaks_compression(&String::from_utf8_lossy(user_agent))
}

/// Registers the client that a trusted proxy names; `None` if the peer is no such proxy.
fn client_of_proxy(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    headers: &HeaderMap,
    guard: &mut ConnectionGuard,
) -> Result<Option<ClientInfo>, Box<Answer>> {
    http.proxy_warnings.check(&http.config, peer, headers);
    if !http.config.clients.trusts(peer) {
        return Ok(None);
    }
    let address = http.config.clients.client_behind(peer, headers);
    if app.policy.current().moderation.is_address_blocked(address) {
        return Err(text(StatusCode::FORBIDDEN, "this address is blocked\n").into());
    }
    let Some(quota) = app.clients.register(address) else {
        return Err(text(StatusCode::TOO_MANY_REQUESTS, "too many connections\n").into());
    };
    if let Err(full) = guard.assign(address) {
        http.overflow.log(full, address, app.registry.connections_max());
        return Err(with_close(text(StatusCode::SERVICE_UNAVAILABLE, "the relay is full\n")).into());
    }
    Ok(Some(ClientInfo { address, quota: Some(quota) }))
}

/// NIP-86.
fn is_admin_request(http: &HttpState, request: &Request<Incoming>) -> bool {
    let media_type = request.headers().get(header::CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = media_type.split(';').next().unwrap_or_default().trim();
    request.method() == Method::POST
        && http.paths.contain(request.uri().path())
        && media_type.eq_ignore_ascii_case(admin::MEDIA_TYPE)
}

async fn answer_admin(http: &Arc<HttpState>, request: Request<Incoming>) -> Answer {
    let token = request.headers().get(header::AUTHORIZATION);
    let token = token.and_then(|value| value.to_str().ok()).map(str::to_owned);
    let body = Limited::new(request.into_body(), ADMIN_BODY_BYTES_MAX).collect().await;
    let Ok(body) = body.map(|body| body.to_bytes()) else {
        return with_cors(text(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n"));
    };
    let state = Arc::clone(http);
    // It writes to the disk.
    let done = tokio::task::spawn_blocking(move || state.admin.answer(token.as_deref(), &body));
    let Ok((status, body)) = done.await else {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "the request failed\n");
    };
    let mut answer = content("application/json", body.into());
    *answer.status_mut() = status;
    with_close(with_cors(answer))
}

async fn answer_node(http: &Arc<HttpState>, request: Request<Incoming>) -> Answer {
    let refusal = || text(StatusCode::FORBIDDEN, "this is for the nodes of the cluster\n");
    let token = request.headers().get(header::AUTHORIZATION);
    if !http.admin.node.as_ref().zip(token).is_some_and(|(node, token)| node.accepts(token)) {
        return refusal();
    }
    let Ok(body) = Limited::new(request.into_body(), ADMIN_BODY_BYTES_MAX).collect().await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n");
    };
    let state = Arc::clone(http);
    match tokio::task::spawn_blocking(move || state.admin.answer_node(&body.to_bytes())).await {
        Ok(Some(answer)) => content("application/octet-stream", answer.into()),
        Ok(None) => refusal(),
        Err(_) => text(StatusCode::INTERNAL_SERVER_ERROR, "the request failed\n"),
    }
}

fn wants_document(headers: &HeaderMap) -> bool {
    let mut accepts = headers.get_all(header::ACCEPT).iter();
    accepts.any(|accept| accept.to_str().is_ok_and(nip11::is_accepted))
}

/// A socket ends `server.handshake_s_max` after it was opened. A browser that reused it could lose
/// the answer to a signed request, which it cannot repeat.
fn with_close(mut answer: Answer) -> Answer {
    answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    answer
}

/// NIP-11: pages of any site may read the document.
fn with_cors(mut answer: Answer) -> Answer {
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "*"),
        (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, OPTIONS, POST"),
        (header::VARY, "Accept"),
    ] {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}

fn content(media_type: &'static str, body: Bytes) -> Answer {
    let mut answer = Response::new(Full::new(body));
    answer.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    answer
}

fn text(status: StatusCode, text: impl Into<Bytes>) -> Answer {
    let mut answer = content("text/plain; charset=utf-8", text.into());
    *answer.status_mut() = status;
    answer
}

fn empty(status: StatusCode) -> Answer {
    let mut answer = Response::new(Full::default());
    *answer.status_mut() = status;
    answer
}
