//! A minimal HTTP/1 client for single requests on an open stream.

use std::pin::pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;

use super::{ConnectionError, Stream};
use crate::address::RelayAddress;

pub(super) fn request(
    address: &RelayAddress,
    method: Method,
    headers: impl IntoIterator<Item = (HeaderName, HeaderValue)>,
    body: Bytes,
) -> Request<Full<Bytes>> {
    let mut request = Request::builder()
        .method(method)
        .uri(address.path())
        .header(HOST, address.authority())
        .header(USER_AGENT, concat!("zeolite-mirror/", env!("CARGO_PKG_VERSION")))
        .body(Full::new(body))
        .expect("the address was checked");
    request.headers_mut().extend(headers);
    request
}

/// Sends a request and reads the response. A truncated or oversized body is returned as empty.
pub(super) async fn exchange(
    stream: &mut Stream,
    request: Request<Full<Bytes>>,
    body_bytes_max: usize,
) -> hyper::Result<Response<Bytes>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await;
        Ok(Response::from_parts(head, body.map(|body| body.to_bytes()).unwrap_or_default()))
    };
    drive(connection, exchange).await
}

/// Runs an HTTP connection until `exchange` ends. A task of its own could outlive a timeout.
pub(super) async fn drive<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    let mut answer = pin!(exchange);
    tokio::select! {
        biased;
        answer = &mut answer => return answer,
        // A connection error also fails the request, so it is reported below.
        _ = connection => {}
    }
    answer.await
}

/// Builds the user-facing error for a request that got no HTTP response.
pub(super) fn explain(address: &RelayAddress, error: &hyper::Error) -> ConnectionError {
    let what = if error.is_parse() { "does not speak HTTP" } else { "hung up without an answer" };
    let next_step = if address.is_tls() {
        "check the port, and that the relay is running"
    } else {
        // A TLS server answers plain text with an alert, or with nothing.
        "check the port and that the relay is running, or try wss://"
    };
    ConnectionError(format!("{address} {what}; unless it has answered before, {next_step}"))
}
