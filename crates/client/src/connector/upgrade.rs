//! The opening handshake of a WebSocket (RFC 6455, 4.1).
//!
//! It uses hyper directly. The client of fastwebsockets discards the headers of a rejection, and
//! accepts no list such as `keep-alive, Upgrade` in `Connection`.

use std::pin::Pin;

use bytes::Bytes;
use fastwebsockets::handshake;
use http_body_util::Full;
use hyper::client::conn::http1;
use hyper::header::{
    CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::{HeaderMap, Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use zeolite_websocket::ClientCompression;

use super::{DialError, DialFailure, Stream, http};
use crate::address::RelayAddress;

pub(super) struct Upgraded {
    pub stream: TokioIo<hyper::upgrade::Upgraded>,
    /// Present if the relay agreed to compression.
    pub compression: Option<ClientCompression>,
}

pub(super) enum UpgradeError {
    /// The response status was not 101 Switching Protocols.
    Rejected(StatusCode, HeaderMap),
    Failed(DialError),
}

pub(super) async fn upgrade(
    stream: Stream,
    address: &RelayAddress,
    offers_compression: bool,
) -> Result<Upgraded, UpgradeError> {
    let mut request = request(address, offers_compression);
    let expected_accept = expected_accept_header(&mut request);

    let failed = |error: hyper::Error| {
        let failed = DialFailure::NoRelay.with_message(http::explain(address, &error));
        UpgradeError::Failed(failed.transient_if(!error.is_parse()))
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let exchange = async {
        let mut response = sender.send_request(request).await.map_err(failed)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(UpgradeError::Rejected(response.status(), response.headers().clone()));
        }
        let upgraded = hyper::upgrade::on(&mut response).await.map_err(failed)?;
        Ok((upgraded, response))
    };
    // Without the box, the compiler cannot prove that this function's future is `Send`.
    let connection: Pin<Box<dyn Future<Output = _> + Send>> = Box::pin(connection.with_upgrades());
    let (upgraded, response) = http::drive(connection, exchange).await?;

    let invalid = |what: &str| {
        UpgradeError::Failed(DialFailure::NoRelay.with_message(format!(
            "{address} answers the request for a WebSocket with {what}; \
             check the address, and any proxy in front of the relay"
        )))
    };
    if !has_token(response.headers(), UPGRADE, "websocket")
        || !has_token(response.headers(), CONNECTION, "upgrade")
    {
        return Err(invalid("invalid headers"));
    }
    if response.headers().get(SEC_WEBSOCKET_ACCEPT) != Some(&expected_accept) {
        return Err(invalid("a wrong Sec-WebSocket-Accept"));
    }
    let extensions = response.headers().get_all(SEC_WEBSOCKET_EXTENSIONS);
    let extensions: Vec<_> = extensions.iter().filter(|value| !value.is_empty()).collect();
    let compression = match extensions[..] {
        [] => None,
        [answer] if offers_compression => {
            let agreed = answer.to_str().ok().and_then(ClientCompression::from_answer);
            Some(agreed.ok_or_else(|| invalid("invalid terms of compression"))?)
        }
        _ => return Err(invalid("an extension that was not offered")),
    };
    Ok(Upgraded { stream: TokioIo::new(upgraded), compression })
}

fn request(address: &RelayAddress, offers_compression: bool) -> Request<Full<Bytes>> {
    let key = HeaderValue::try_from(handshake::generate_key()).expect("base 64 is plain text");
    let mut headers = vec![
        (UPGRADE, HeaderValue::from_static("websocket")),
        (CONNECTION, HeaderValue::from_static("Upgrade")),
        (SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13")),
        (SEC_WEBSOCKET_KEY, key),
    ];
    if offers_compression {
        headers
            .push((SEC_WEBSOCKET_EXTENSIONS, HeaderValue::from_static(ClientCompression::OFFER)));
    }
    http::request(address, Method::GET, headers, Bytes::new())
}

/// The `Sec-WebSocket-Accept` that a server must answer with. The client of fastwebsockets does not
/// check it, and only its server computes it.
fn expected_accept_header(request: &mut Request<Full<Bytes>>) -> HeaderValue {
    let (answer, _) =
        fastwebsockets::upgrade::upgrade(request).expect("it has a key and a version");
    answer.headers()[SEC_WEBSOCKET_ACCEPT].clone()
}

/// Whether the comma-separated lists in the header `name` include `token`, in any case.
fn has_token(headers: &HeaderMap, name: HeaderName, token: &str) -> bool {
    let lists = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|entry| entry.trim().eq_ignore_ascii_case(token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header_matches_rfc_6455_example() {
        let mut request = request(&RelayAddress::parse("ws://a.example").unwrap(), false);
        let key = HeaderValue::from_static("dGhlIHNhbXBsZSBub25jZQ==");
        request.headers_mut().insert(SEC_WEBSOCKET_KEY, key);
        assert_eq!(expected_accept_header(&mut request), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
