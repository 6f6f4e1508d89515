//! Serves HTTP on one socket, and routes each request.
//!
//! | request | handler |
//! |---|---|
//! | `POST` with the media type of NIP-86 | `admin` |
//! | `/cluster` | `cluster` |
//! | `GET` with the header `Invite-Code` | `admin`, for the web UI |
//! | `/health` | `monitor` |
//! | `/metrics` | `metrics_port`, which says where they are |
//! | WebSocket handshake | `upgrade` |
//! | `GET` that accepts the information document | `nip11` |
//! | any other `GET` | `page` |

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use fastwebsockets::upgrade::is_upgrade_request;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use percent_encoding::percent_decode;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::handshake::{Failure, Handshake};
use super::upgrade::{Upgrade, start_upgrade};
use super::{
    HttpResponse, HttpState, content, empty, metrics_port, nip11, page, paths, text,
    with_connection_close, with_cors,
};
use crate::conn::rate_limits::ClientInfo;
use crate::conn::send_limit::SendLimit;
use crate::conn::socket_limit::ConnectionGuard;
use crate::limits::{ADMIN_BODY_BYTES_MAX, HTTP_BUFFER_BYTES_MAX};
use crate::server::AppState;
use crate::{admin, cluster};

/// Serves HTTP on one socket for up to `server.handshake_s_max`. After an upgrade, the WebSocket
/// runs in a new task, which frees the HTTP state.
///
/// We need our own timeout: hyper's starts at a request's first byte and only covers the headers.
pub(super) async fn serve(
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
                    handle_admin_request(http, address, request).await
                } else if http.config.cluster.is_on() && request.uri().path() == cluster::PATH {
                    handle_node_request(http, request).await
                } else if let Some(code) = previewed_code(http, &request) {
                    let client = http.config.clients.client_ip(address, request.headers());
                    respond_blocking(http, move |http| invite_preview(http, &code, client)).await
                } else {
                    let response = route(app, http, address, &mut request, guard, upgrading);
                    if let Some(limit) = send_limit(app, http, address, &request) {
                        limit.pay(response.body().size_hint().lower() as usize).await;
                    }
                    response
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
        Err(_) => return tracing::debug!("HTTP connection timed out"),
    }
    if let Some(upgrade) = upgrading.into_inner() {
        upgrade.finish(app, &http, guard.into_inner(), peer).await;
    }
}

/// The bandwidth limit for this request's response. `HEAD` and `/health` are exempt.
fn send_limit(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &Request<Incoming>,
) -> Option<Arc<SendLimit>> {
    if request.method() == Method::HEAD || request.uri().path() == "/health" {
        return None;
    }
    app.clients.send_limit(http.config.clients.client_ip(peer, request.headers()))
}

fn route(
    app: &AppState,
    http: &HttpState,
    peer: IpAddr,
    request: &mut Request<Incoming>,
    guard: &Mutex<ConnectionGuard>,
    upgrading: &Mutex<Option<Upgrade>>,
) -> HttpResponse {
    let is_upgrade = is_upgrade_request(request);
    let record_failure = |failure: Failure<'_>| {
        if is_upgrade || request.headers().contains_key(header::SEC_WEBSOCKET_KEY) {
            let handshake = Handshake::new(&http.config, peer, request.headers());
            handshake.on_failure(&app.lockouts, failure);
        }
    };
    match (request.method(), request.uri().path()) {
        (_, "/metrics") if !is_upgrade => metrics_port::not_found(http.addrs.metrics),
        (_, "/health") if !is_upgrade => http.monitor.respond(request),
        (_, path) if !http.paths.contains(path) => {
            record_failure(Failure::UnlistedPath(path));
            text(StatusCode::NOT_FOUND, paths::NOT_FOUND)
        }
        (&Method::GET, _) if is_upgrade => {
            start_upgrade(app, http, peer, request, guard, upgrading)
        }
        (_, _) if is_upgrade => {
            record_failure(Failure::Malformed);
            text(StatusCode::NOT_FOUND, "a WebSocket handshake must use GET\n")
        }
        (&Method::OPTIONS, _) => with_cors(empty(StatusCode::NO_CONTENT)),
        (&Method::GET | &Method::HEAD, _) if wants_nip11(request.headers()) => {
            record_failure(Failure::NoUpgrade);
            let policy = app.policy.current();
            let info = http.relay_info(&policy.moderation);
            let document =
                nip11::document(&http.config, &info, &policy.rules, http.admin.own_pubkey());
            with_connection_close(with_cors(content(nip11::MEDIA_TYPE, document.into())))
        }
        (&Method::GET | &Method::HEAD, _) => {
            record_failure(Failure::NoUpgrade);
            with_connection_close(with_cors(page::respond(app, http, request)))
        }
        _ => empty(StatusCode::METHOD_NOT_ALLOWED),
    }
}

/// Whether this is a NIP-86 management request.
fn is_admin_request(http: &HttpState, request: &Request<Incoming>) -> bool {
    let media_type = request.headers().get(header::CONTENT_TYPE);
    let media_type = media_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let media_type = media_type.split(';').next().unwrap_or_default().trim();
    request.method() == Method::POST
        && http.paths.contains(request.uri().path())
        && media_type.eq_ignore_ascii_case(admin::MEDIA_TYPE)
}

/// Runs a handler that may block on the disk or on other nodes.
async fn respond_blocking(
    http: &Arc<HttpState>,
    handler: impl FnOnce(&HttpState) -> HttpResponse + Send + 'static,
) -> HttpResponse {
    let http = Arc::clone(http);
    let response = tokio::task::spawn_blocking(move || handler(&http)).await;
    response.unwrap_or_else(|_| text(StatusCode::INTERNAL_SERVER_ERROR, "the request failed\n"))
}

async fn handle_admin_request(
    http: &Arc<HttpState>,
    peer: IpAddr,
    request: Request<Incoming>,
) -> HttpResponse {
    let client = http.config.clients.client_ip(peer, request.headers());
    let origin = admin::HttpOrigin { peer, client };
    let token = request.headers().get(header::AUTHORIZATION);
    let token = token.and_then(|value| value.to_str().ok()).map(str::to_owned);
    let Ok(body) = Limited::new(request.into_body(), ADMIN_BODY_BYTES_MAX).collect().await else {
        return with_cors(text(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n"));
    };
    let handler = move |http: &HttpState| {
        let (status, body) = http.admin.handle_http(token.as_deref(), &body.to_bytes(), origin);
        // 200 implies an authenticated administrator, so it is safe to include the problems.
        let body = if status == StatusCode::OK { with_problems(http, body) } else { body };
        let mut response = content("application/json", body.into());
        *response.status_mut() = status;
        with_connection_close(with_cors(response))
    };
    respond_blocking(http, handler).await
}

/// Adds the current problems to a NIP-86 response, so that the admin UI needs no extra signature for them.
fn with_problems(http: &HttpState, response: String) -> String {
    let problems = http.monitor.problems();
    if problems.is_empty() {
        return response;
    }
    let mut response: serde_json::Value = serde_json::from_str(&response).unwrap_or_default();
    response["problems"] = serde_json::json!(problems);
    response.to_string()
}

/// The invite code that the web UI wants to preview. It is a header to stay out of proxy logs.
fn previewed_code(http: &HttpState, request: &Request<Incoming>) -> Option<String> {
    let escaped = request.headers().get("invite-code")?;
    let is_meant = http.config.invites.enabled
        && request.method() == Method::GET
        && http.paths.contains(request.uri().path());
    is_meant.then(|| percent_decode(escaped.as_bytes()).decode_utf8_lossy().into_owned())
}

fn invite_preview(http: &HttpState, code: &str, client: IpAddr) -> HttpResponse {
    let preview = http.admin.preview_invitation(code, client);
    let mut response = content("application/json", preview.to_string().into());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    with_connection_close(response)
}

async fn handle_node_request(http: &Arc<HttpState>, request: Request<Incoming>) -> HttpResponse {
    let forbidden_response =
        || text(StatusCode::FORBIDDEN, "this is for the nodes of the cluster\n");
    let token = request.headers().get(header::AUTHORIZATION);
    if !http.admin.node.as_ref().zip(token).is_some_and(|(node, token)| node.accepts(token)) {
        return forbidden_response();
    }
    let Ok(body) = Limited::new(request.into_body(), ADMIN_BODY_BYTES_MAX).collect().await else {
        return text(StatusCode::PAYLOAD_TOO_LARGE, "the request is too large\n");
    };
    let handler = move |http: &HttpState| match http.admin.handle_node_request(&body.to_bytes()) {
        Some(response) => content("application/octet-stream", response.into()),
        None => forbidden_response(),
    };
    respond_blocking(http, handler).await
}

fn wants_nip11(headers: &HeaderMap) -> bool {
    let mut accepts = headers.get_all(header::ACCEPT).iter();
    accepts.any(|accept| accept.to_str().is_ok_and(nip11::is_accepted))
}
