//! Opens a WebSocket to a relay, or sends it a single HTTP request.
//!
//! ```text
//! open_stream: guard, DNS --> dial: TCP, a proxy --> tls --+--> nip11: the advertised limits
//!                                                          +--> upgrade: a WebSocket, or a rejection
//! ```
//!
//! - An attempt has one connection open at a time, since relays limit connections for each client.
//! - Clones of a connector share the cached limits, the `bandwidth` estimate and the backoff.
//! - Siblings connect to other relays, and share the CAs, host rate limits and `traffic` counters.
//! - Errors name host and port only. The path of a URL may hold a secret.

mod bandwidth;
mod cached_limits;
mod dial;
mod environment;
mod failure;
mod http;
mod nip11;
mod open_stream;
mod rejection;
#[cfg(test)]
mod tests;
mod tls;
mod traffic;
mod upgrade;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use zeolite_websocket::ClientCompression;

pub(crate) use self::bandwidth::BandwidthMeter;
pub use self::cached_limits::ConnectionHints;
pub use self::environment::Environment;
pub use self::failure::ConnectionError;
pub(crate) use self::failure::DialError;
pub use self::failure::DialFailure;
pub use self::traffic::Traffic;

use self::bandwidth::LinkEstimate;
use self::cached_limits::Hints;
use self::nip11::{Nip11Cache, Nip11Response};
use self::open_stream::DialedStream;
use self::rejection::DialBackoff;
use self::tls::TlsConfigCache;
use self::traffic::{CountedStream, TrafficCounter};
use self::upgrade::UpgradeError;
use crate::address::RelayAddress;
use crate::guard::Network;
use crate::hosts::{BackoffRemaining, Hosts, wait_for_backoff};
use crate::limits::RelayLimits;
use crate::proxy::{InvalidProxyVariable, Proxy, ProxyServer};

/// Maximum size of a NIP-86 response: enough for 100,000 pubkeys with short reasons.
const NIP86_RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Caps the connect timeout and the backoff wait for relays found in relay lists. Nearly half of
/// them are dead, and each attempt occupies one of a limited number of sockets.
const LISTED_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a relay's URL came from, which determines how far it is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The operator configured the relay.
    Named,
    /// The relay was found in an untrusted relay list.
    Listed { allows_private: bool },
}

pub(crate) struct Socket {
    pub read: Box<dyn AsyncRead + Send + Unpin>,
    pub write: Box<dyn AsyncWrite + Send + Unpin>,
    /// Whether the relay may send compressed messages.
    pub has_compression: bool,
    /// Compresses outgoing messages. Present if the relay allows it and the link is slow.
    pub compressor: Option<ClientCompression>,
    /// Detects a slow link. Present only if compression was not offered.
    pub meter: Option<BandwidthMeter>,
}

type Stream = Either<CountedStream, TlsStream<CountedStream>>;

#[derive(Clone)]
pub struct Connector {
    pub address: RelayAddress,
    reach: Reach,
    tls_config: Arc<TlsConfigCache>,
    proxy: Proxy,
    /// Replaces the variables of this process.
    proxy_variables: Option<Arc<BTreeMap<String, String>>>,
    connect_max: Duration,
    /// Whether [`LISTED_CONNECT_TIMEOUT`] shortens `connect_max`.
    has_short_timeout: bool,
    hosts: Option<Arc<Hosts>>,
    traffic: Arc<TrafficCounter>,
    shared: Arc<SharedState>,
}

#[derive(Default)]
struct SharedState {
    /// Locked during the NIP-11 request, so that clones share one fetch.
    nip11: tokio::sync::Mutex<Nip11Cache>,
    hints: Mutex<Hints>,
    link: Mutex<LinkEstimate>,
    backoff: Mutex<DialBackoff>,
    network: Mutex<Network>,
    /// Why the latest attempt has failed, and when.
    failure: Mutex<Option<(DialError, Instant)>>,
}

impl Connector {
    /// Trusts the system's certificate authorities, and the certificates in the PEM file `ca`. A
    /// connection must be made and upgraded within `connect_max`. The environment chooses the
    /// [`Proxy`].
    pub fn new(
        address: RelayAddress,
        ca: Option<&Path>,
        connect_max: Duration,
    ) -> Result<Self, ConnectionError> {
        Self::with_tls_config(address, TlsConfigCache::new(ca), connect_max)
    }

    /// Like [`Self::new`], but with the certificates and proxy variables of another process.
    pub fn on_behalf_of(
        environment: &Environment,
        address: RelayAddress,
        connect_max: Duration,
    ) -> Result<Self, ConnectionError> {
        let tls_config = TlsConfigCache::trusting(environment.certificates.clone());
        let proxy_variables = Some(Arc::new(environment.proxy_variables.clone()));
        Ok(Self { proxy_variables, ..Self::with_tls_config(address, tls_config, connect_max)? })
    }

    fn with_tls_config(
        address: RelayAddress,
        tls_config: TlsConfigCache,
        connect_max: Duration,
    ) -> Result<Self, ConnectionError> {
        if address.is_tls() {
            tls_config.connector()?;
        }
        Ok(Self {
            address,
            reach: Reach::Named,
            tls_config: Arc::new(tls_config),
            proxy: Proxy::default(),
            proxy_variables: None,
            connect_max,
            has_short_timeout: false,
            hosts: None,
            traffic: Arc::default(),
            shared: Arc::default(),
        })
    }

    /// Sets the proxy through which to connect.
    #[must_use]
    pub fn with_proxy(self, proxy: Proxy) -> Self {
        Self { proxy, shared: Arc::default(), ..self }
    }

    /// Shares connection rate limits and backoff with all other connectors that use `hosts`.
    #[must_use]
    pub fn with_hosts(self, hosts: &Arc<Hosts>) -> Self {
        Self { hosts: Some(Arc::clone(hosts)), ..self }
    }

    /// A connector for another relay, with this one's certificate authorities, proxy, hosts and
    /// [`Traffic`]. It is cheap.
    pub fn sibling(&self, address: RelayAddress, reach: Reach) -> Self {
        let has_short_timeout = reach != Reach::Named;
        Self { address, reach, has_short_timeout, shared: Arc::default(), ..self.clone() }
    }

    /// Gives a listed relay the full connect timeout, instead of at most ten seconds. It also
    /// ignores cached DNS failures, and treats a DNS timeout as transient.
    #[must_use]
    pub fn with_full_timeout(self) -> Self {
        Self { has_short_timeout: false, ..self }
    }

    /// Whether the relay came from a relay list rather than from the configuration.
    pub(crate) fn is_listed(&self) -> bool {
        self.reach != Reach::Named
    }

    /// Identifies the URL, proxy and CA file, to decide which connectors can share a socket. It may
    /// contain secrets, so never log it.
    pub(crate) fn sharing_key(&self) -> String {
        let proxy = self.proxy_server().map(|server| server.as_ref().map(ProxyServer::key));
        let ca = if self.address.is_tls() { self.tls_config.ca() } else { None };
        format!("{:?}", (self.address.url(), proxy, ca))
    }

    /// Why the latest attempt to connect has failed; `None` if it has not.
    pub fn last_failure(&self) -> Option<DialFailure> {
        Some(self.last_error()?.kind)
    }

    /// Whether the latest attempt failed transiently: HTTP 408, 429 or 5xx, a temporary DNS
    /// failure, a reset, a missing route, or a proxy that cannot reach the relay. A silent relay is
    /// excluded.
    pub fn is_failure_transient(&self) -> bool {
        self.last_error().is_some_and(|failed| failed.is_transient)
    }

    pub(crate) fn last_error(&self) -> Option<DialError> {
        let (mut failed, at) = self.shared.failure.lock().clone()?;
        if let DialFailure::Busy(pause) = &mut failed.kind {
            *pause = pause.saturating_sub(at.elapsed());
        }
        Some(failed)
    }

    /// Records the result of a connection attempt, which another connector may have made.
    pub(crate) fn set_last_failure(&self, failure: Option<DialError>) {
        *self.shared.failure.lock() = failure.map(|failure| (failure, Instant::now()));
    }

    /// The type of network that this connector and its clones have connected to so far.
    pub fn network(&self) -> Network {
        *self.shared.network.lock()
    }

    pub(crate) fn record_network(&self, network: Network) {
        let mut known = self.shared.network.lock();
        *known = network.max(*known);
    }

    /// The total bytes transferred by this connector and its siblings.
    pub fn traffic(&self) -> Traffic {
        self.traffic.total()
    }

    /// Sends a NIP-86 management request, and returns the response's status and body.
    pub async fn order(
        &self,
        token: HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ConnectionError> {
        let rpc = HeaderValue::from_static("application/nostr+json+rpc");
        let headers = [(CONTENT_TYPE, rpc), (AUTHORIZATION, token)];
        let request = http::request(&self.address, Method::POST, headers, body);
        let dialed = self.dial(self.connect_timeout()).await;
        let DialedStream { mut stream, deadline, .. } = dialed.map_err(|failed| failed.error)?;
        let exchange = http::exchange(&mut stream, request, NIP86_RESPONSE_BYTES_MAX);
        let response =
            timeout_at(deadline, exchange).await.map_err(|_| self.no_response_error().error)?;
        let response = response.map_err(|error| http::explain(&self.address, &error))?;
        Ok((response.status(), response.into_body()))
    }

    /// Waits out any backoff, then opens a WebSocket. The returned limits are empty if the relay
    /// has no NIP-11 document.
    pub(crate) async fn open(
        &self,
        fetches_limits: bool,
    ) -> Result<(Socket, RelayLimits), ConnectionError> {
        let opened = self.try_open(fetches_limits).await;
        self.set_last_failure(opened.as_ref().err().cloned());
        opened.map_err(|failed| failed.error)
    }

    async fn try_open(&self, fetches_limits: bool) -> Result<(Socket, RelayLimits), DialError> {
        let (limits, time_left) = if fetches_limits {
            self.limits().await?
        } else {
            (RelayLimits::default(), self.connect_timeout())
        };
        self.await_backoff().await?;
        let socket = self.upgrade(time_left).await?;
        self.shared.backoff.lock().on_success();
        if fetches_limits {
            self.shared.nip11.lock().await.on_websocket_opened(Instant::now());
        }
        Ok((socket, limits))
    }

    /// Makes all further connections offer compression.
    pub(crate) fn mark_low_bandwidth(&self) {
        self.link().mark_low_bandwidth();
    }

    /// Returns the relay's NIP-11 limits and the time left for the WebSocket handshake. After an
    /// error, the handshake should not be attempted.
    async fn limits(&self) -> Result<(RelayLimits, Duration), DialError> {
        let mut time_left = self.connect_timeout();
        if let Some(limits) = self.take_hinted_limits() {
            return Ok((limits, time_left));
        }
        let mut nip11 = self.shared.nip11.lock().await;
        if !nip11.should_fetch(Instant::now()) {
            return Ok((nip11.limits(), time_left));
        }
        self.await_backoff().await?;
        let DialedStream { stream, start, .. } = self.dial(time_left).await?;
        // For a listed relay both requests share one timeout, so a silent host costs only one.
        let response_timeout = if self.is_listed() { time_left / 3 } else { time_left };
        let requested_at = Instant::now();
        let reply = nip11::fetch(stream, &self.address, start.elapsed(), response_timeout).await;
        nip11.on_response(&reply, Instant::now());
        match reply {
            Nip11Response::Document { limits, round_trip } => {
                self.link().reset_round_trip(round_trip);
                self.record_hints(limits, round_trip);
            }
            Nip11Response::RetryLater(status, headers) => {
                return Err(self.on_http_rejection(status, &headers));
            }
            Nip11Response::NoResponse if self.is_listed() => {
                time_left -= requested_at.elapsed().min(response_timeout)
            }
            Nip11Response::ServerError | Nip11Response::NoResponse => {}
        }
        Ok((nip11.limits(), time_left))
    }

    async fn upgrade(&self, time_max: Duration) -> Result<Socket, DialError> {
        let DialedStream { stream, deadline, .. } = self.dial(time_max).await?;
        let offers_compression = self.link().is_worth_compressing();
        let start = Instant::now();
        let upgrading = upgrade::upgrade(stream, &self.address, offers_compression);
        let upgraded =
            match timeout_at(deadline, upgrading).await.map_err(|_| self.no_response_error())? {
                Ok(upgraded) => upgraded,
                Err(UpgradeError::Rejected(status, headers)) => {
                    return Err(self.on_http_rejection(status, &headers));
                }
                Err(UpgradeError::Failed(error)) => return Err(error),
            };
        let mut link = self.link();
        link.record_round_trip(start.elapsed());
        let (read, write) = tokio::io::split(upgraded.stream);
        Ok(Socket {
            read: Box::new(read),
            write: Box::new(write),
            has_compression: upgraded.compression.is_some(),
            compressor: if link.is_worth_compressing() { upgraded.compression } else { None },
            meter: (!offers_compression).then(BandwidthMeter::default),
        })
    }

    async fn await_backoff(&self) -> Result<(), DialError> {
        let Some(not_before) = self.shared.backoff.lock().not_before() else { return Ok(()) };
        wait_for_backoff(not_before, self.backoff_wait_max())
            .await
            .map_err(|held| self.backoff_error(&held))
    }

    /// Converts an HTTP rejection into an error, and records any backoff that it requires.
    fn on_http_rejection(&self, status: StatusCode, headers: &HeaderMap) -> DialError {
        let asked = rejection::retry_after(headers, SystemTime::now());
        let pause = self.shared.backoff.lock().on_rejection(status, asked, Instant::now());
        let kind = rejection::classify(&self.address, status, headers, pause);
        if let (DialFailure::Busy(pause), Some(hosts)) = (&kind, &self.hosts) {
            hosts.back_off(&self.address, *pause);
        }
        kind.with_message(rejection::explain(&self.address, status, headers, pause))
            .transient_if(status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT)
    }

    fn link(&self) -> MutexGuard<'_, LinkEstimate> {
        self.shared.link.lock()
    }

    fn proxy_server(&self) -> Result<Option<ProxyServer>, InvalidProxyVariable> {
        self.proxy.server_for(&self.address, |name| match &self.proxy_variables {
            Some(variables) => variables.get(name).cloned(),
            None => std::env::var(name).ok(),
        })
    }

    /// The timeout for connecting and completing the WebSocket handshake.
    pub(crate) fn connect_timeout(&self) -> Duration {
        // `Duration::MAX` would overflow the clock.
        const YEAR: Duration = Duration::from_secs(365 * 86_400);
        self.connect_max.min(if self.has_short_timeout { LISTED_CONNECT_TIMEOUT } else { YEAR })
    }

    /// The longest backoff that an attempt waits for. With a longer one it fails immediately.
    fn backoff_wait_max(&self) -> Duration {
        if self.is_listed() { LISTED_CONNECT_TIMEOUT } else { Duration::MAX }
    }

    fn backoff_error(&self, BackoffRemaining(left): &BackoffRemaining) -> DialError {
        let seconds = left.as_secs_f64().ceil();
        let text = format!("{} has asked for a pause; try again in {seconds} s", self.address);
        DialFailure::Busy(*left).with_message(text)
    }

    fn no_response_error(&self) -> DialError {
        self.timeout_error("check that it is a relay, or try again later")
    }

    fn timeout_error(&self, next_step: &str) -> DialError {
        let seconds = self.connect_timeout().as_secs();
        let text = format!("{} did not answer within {seconds} s; {next_step}", self.address);
        DialFailure::Unreachable.with_message(text)
    }
}
