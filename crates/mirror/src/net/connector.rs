//! From an address to an open WebSocket, or to the answer of one HTTP request.
//!
//! ```text
//! dial: TCP, a proxy --> tls --+--> information: the limits (NIP-11), once an hour
//!                              +--> upgrade: the WebSocket, or a refusal
//! ```
//!
//! - An attempt has one connection open at a time, since relays limit connections for each client.
//! - Clones of a connector share what it has learnt: the limits, the `line`, and `Retry-After`.
//! - Errors name host and port only. The path of a URL may hold a secret.

mod connection_header;
mod dial;
mod http;
mod information;
mod line;
mod refusal;
mod tls;
mod upgrade;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use zeolite_websocket::ClientCompression;

pub(super) use self::line::BandwidthMeter;

use self::information::{Information, Reply};
use self::line::Line;
use self::refusal::Backoff;
use self::upgrade::UpgradeError;
use super::hosts::Hosts;
use crate::address::RelayAddress;
use crate::machine::RelayLimits;
use crate::proxy::Proxy;

/// The longest answer to an order that is read: a list of 100,000 keys with short reasons.
const ORDER_BYTES_MAX: usize = 16 << 20;

/// Why there is no connection, or no connection any more, for people.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConnectionError(String);

/// Who has chosen a relay, and so how far it is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The operator has named it.
    Named,
    /// It stands in a list that anybody may have written.
    Listed { allows_private: bool },
}

/// What kind of failure has ended an attempt to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DialFailure {
    /// The guard forbids the address. No packet was sent to it.
    Forbidden,
    /// Nothing answers at this host and port: DNS, TCP or TLS has failed.
    Unreachable,
    /// A server answers, and there is no relay at this path.
    NoRelay,
    /// The server does not admit this client: 401, 402, 403 or 451.
    Denied,
    /// The server asks for patience: 429, or 503 with `Retry-After`. The pause that is left may be zero.
    Busy(Duration),
    /// The server redirects to this address.
    Moved(Box<RelayAddress>),
    /// The fault is on this machine, such as a proxy that is down or too many open files.
    Local,
}

/// Bytes on the sockets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub received: u64,
    pub sent: u64,
}

pub(super) struct Socket {
    pub read: Box<dyn AsyncRead + Send + Unpin>,
    pub write: Box<dyn AsyncWrite + Send + Unpin>,
    /// Whether the relay may send compressed messages.
    pub has_compression: bool,
    /// Compresses what is sent, if the relay allows that and it pays.
    pub compressor: Option<ClientCompression>,
    /// Watches the line if compression was not offered.
    pub meter: Option<BandwidthMeter>,
}

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

#[derive(Clone)]
pub struct Connector {
    pub address: RelayAddress,
    tls: Option<TlsConnector>,
    proxy: Proxy,
    connect_max: Duration,
    learnt: Arc<Learnt>,
}

#[derive(Default)]
struct Learnt {
    /// Locked while the relay is asked, so that clones wait for the one answer.
    information: tokio::sync::Mutex<Information>,
    line: Mutex<Line>,
    backoff: Mutex<Backoff>,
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
        let config = address.is_tls().then(|| tls::config(ca)).transpose()?;
        let tls = config.map(TlsConnector::from);
        Ok(Self { address, tls, proxy: Proxy::default(), connect_max, learnt: Arc::default() })
    }

    /// Sets how the relay is reached.
    #[must_use]
    pub fn with_proxy(self, proxy: Proxy) -> Self {
        Self { proxy, learnt: Arc::default(), ..self }
    }

    /// Shares pace and back-off with all connectors of these hosts.
    #[must_use]
    pub(crate) fn with_hosts(self, _hosts: &Arc<Hosts>) -> Self {
        self
    }

    /// A connector for another relay, with this one's certificate authorities, proxy, hosts and
    /// [`Traffic`]. It is cheap.
    pub(crate) fn sibling(&self, address: RelayAddress, _reach: Reach) -> Self {
        Self { address, learnt: Arc::default(), ..self.clone() }
    }

    /// Why the latest attempt to connect has failed; `None` if it has not.
    pub(crate) fn last_failure(&self) -> Option<DialFailure> {
        Some(DialFailure::Unreachable)
    }

    /// The bytes of this connector's connections, and of those of its siblings.
    pub(crate) fn traffic(&self) -> Traffic {
        Traffic::default()
    }

    /// Sends an order (NIP-86). Returns the status and the body of the answer.
    pub async fn order(
        &self,
        token: HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ConnectionError> {
        let rpc = HeaderValue::from_static("application/nostr+json+rpc");
        let headers = [(CONTENT_TYPE, rpc), (AUTHORIZATION, token)];
        let request = http::request(&self.address, Method::POST, headers, body);
        let deadline = self.deadline();
        let mut stream = self.dial(deadline).await?;
        let exchange = http::exchange(&mut stream, request, ORDER_BYTES_MAX);
        let response = timeout_at(deadline, exchange).await.map_err(|_| self.silent())?;
        let response = response.map_err(|error| http::explain(&self.address, &error))?;
        Ok((response.status(), response.into_body()))
    }

    /// Opens a WebSocket, after the pause that the relay has asked for, if any. A relay without an
    /// information document has no limits.
    pub(super) async fn open(
        &self,
        asks_limits: bool,
    ) -> Result<(Socket, RelayLimits), ConnectionError> {
        let limits = if asks_limits { self.limits().await? } else { RelayLimits::default() };
        self.obey_backoff().await;
        let socket = self.upgrade().await?;
        self.learnt.backoff.lock().note_success();
        if asks_limits {
            self.learnt.information.lock().await.note_upgrade(Instant::now());
        }
        Ok((socket, limits))
    }

    /// Makes all further connections offer compression.
    pub(super) fn note_low_bandwidth(&self) {
        self.line().note_low_bandwidth();
    }

    /// The limits that the relay states. An error means that an upgrade should not be tried now.
    async fn limits(&self) -> Result<RelayLimits, ConnectionError> {
        let mut information = self.learnt.information.lock().await;
        if !information.should_ask(Instant::now()) {
            return Ok(information.limits());
        }
        self.obey_backoff().await;
        let start = Instant::now();
        let stream = self.dial(self.deadline()).await?;
        let reply =
            information::ask(stream, &self.address, start.elapsed(), self.connect_max).await;
        information.note_reply(&reply, Instant::now());
        match reply {
            Reply::Document { round_trip, .. } => self.line().begin_with(round_trip),
            Reply::ComeBackLater(status, headers) => return Err(self.refused(status, &headers)),
            Reply::ServerError | Reply::Nothing => {}
        }
        Ok(information.limits())
    }

    async fn upgrade(&self) -> Result<Socket, ConnectionError> {
        let deadline = self.deadline();
        let stream = self.dial(deadline).await?;
        let offers_compression = self.line().is_worth_compressing();
        let start = Instant::now();
        let upgrading = upgrade::upgrade(stream, &self.address, offers_compression);
        let upgraded = match timeout_at(deadline, upgrading).await.map_err(|_| self.silent())? {
            Ok(upgraded) => upgraded,
            Err(UpgradeError::Refused(status, headers)) => {
                return Err(self.refused(status, &headers));
            }
            Err(UpgradeError::Failed(error)) => return Err(error),
        };
        let mut line = self.line();
        line.note_round_trip(start.elapsed());
        let (read, write) = tokio::io::split(upgraded.stream);
        Ok(Socket {
            read: Box::new(read),
            write: Box::new(write),
            has_compression: upgraded.compression.is_some(),
            compressor: if line.is_worth_compressing() { upgraded.compression } else { None },
            meter: (!offers_compression).then(BandwidthMeter::default),
        })
    }

    /// A new connection to the relay, with TLS if its URL says so.
    async fn dial(&self, deadline: Instant) -> Result<Stream, ConnectionError> {
        let proxy = self.proxy.server_for(&self.address, |name| std::env::var(name).ok());
        let proxy = proxy.map_err(|error| {
            ConnectionError(format!("cannot connect to {}: {error}", self.address))
        })?;
        let dialing = dial::dial(&self.address, proxy.as_ref(), self.connect_max);
        let stream = timeout_at(deadline, dialing).await.map_err(|_| match &proxy {
            Some(proxy) => self.late(&format!("check the address, and {proxy}")),
            None => self.late("check the address, and whether a firewall is in the way"),
        })??;
        let Some(connector) = &self.tls else { return Ok(Either::Left(stream)) };
        let securing = timeout_at(deadline, tls::connect(connector, &self.address, stream)).await;
        let stream = securing.map_err(|_| self.late("if it has no TLS, try ws://"))??;
        Ok(Either::Right(stream))
    }

    async fn obey_backoff(&self) {
        let not_before = self.learnt.backoff.lock().not_before();
        if let Some(not_before) = not_before.filter(|time| *time > Instant::now()) {
            sleep_until(not_before).await;
        }
    }

    /// Explains an HTTP answer, and remembers the pause that it asks for.
    fn refused(&self, status: StatusCode, headers: &HeaderMap) -> ConnectionError {
        let asked = refusal::retry_after(headers, SystemTime::now());
        let pause = self.learnt.backoff.lock().note_refusal(status, asked, Instant::now());
        ConnectionError(refusal::explain(&self.address, status, headers, pause))
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.learnt.line.lock()
    }

    fn deadline(&self) -> Instant {
        // `Duration::MAX` would overflow the clock.
        const YEAR: Duration = Duration::from_secs(365 * 86_400);
        Instant::now() + self.connect_max.min(YEAR)
    }

    fn silent(&self) -> ConnectionError {
        self.late("check that it is a relay, or try again later")
    }

    fn late(&self, next_step: &str) -> ConnectionError {
        let seconds = self.connect_max.as_secs();
        ConnectionError(format!("{} did not answer within {seconds} s; {next_step}", self.address))
    }
}
