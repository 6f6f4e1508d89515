//! Chooses the port that serves a relay's metrics.
//!
//! The metrics show when a private message arrives, and a client behind Tor or a tunnel looks just
//! like a local one. They are therefore never served on the clients' port.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Context;
use hyper::StatusCode;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::{HttpResponse, text};
use crate::config::Config;
use crate::system::identity::as_root;

/// Where a relay on the default port serves its metrics. The packaged `prometheus.yml` scrapes it.
const USUAL_PORT: u16 = 7448;

/// The port to use if `metrics.listen` is not set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefaultMetricsPort {
    /// An embedded relay opens no port that its application did not ask for.
    None,
    /// `previous` is the metrics address before a reload or an upgrade, which scrapers still use.
    Loopback { previous: Option<SocketAddr> },
}

/// Opens the metrics port of a relay whose clients connect to `clients`. Fails only if
/// `metrics.listen` is set and cannot be used.
pub(crate) fn open(
    config: &Config,
    clients: SocketAddr,
    default: DefaultMetricsPort,
    runtime: &Runtime,
) -> anyhow::Result<Option<TcpListener>> {
    if let Some(addr) = config.metrics.listen {
        return listen(addr, runtime).map(Some);
    }
    let DefaultMetricsPort::Loopback { previous } = default else { return Ok(None) };
    for port in default_ports(clients, previous) {
        match runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, port))) {
            Ok(listener) => return Ok(Some(listener)),
            Err(error) => tracing::warn!(
                "cannot serve the metrics on port {port}: {error}; to choose a port, set metrics.listen"
            ),
        }
    }
    Ok(None)
}

/// Listens on the address in `metrics.listen`.
pub(crate) fn listen(addr: SocketAddr, runtime: &Runtime) -> anyhow::Result<TcpListener> {
    let listener = as_root(|| runtime.block_on(TcpListener::bind(addr)));
    listener.with_context(|| format!("listen on {addr} (metrics.listen)"))
}

/// The loopback ports to try, in order. The last is 0, for which the system picks a free one.
fn default_ports(clients: SocketAddr, previous: Option<SocketAddr>) -> Vec<u16> {
    let usual = (clients.port() == Config::default().listen.port()).then_some(USUAL_PORT);
    let mut ports: Vec<_> = usual.into_iter().chain(previous.map(|addr| addr.port())).collect();
    ports.dedup();
    ports.push(0);
    ports
}

pub(crate) fn url(addr: SocketAddr) -> String {
    format!("http://{addr}/metrics")
}

/// The response to `/metrics` on the clients' port. Anyone can read it, so it names only a loopback
/// address: any other could reveal where an onion service runs.
pub(super) fn not_found(metrics: Option<SocketAddr>) -> HttpResponse {
    let place = match metrics {
        Some(addr) if addr.ip().is_loopback() => format!("at {} on the relay's machine", url(addr)),
        Some(_) => "at the address in metrics.listen".to_owned(),
        None => "only if metrics.listen is set".to_owned(),
    };
    text(StatusCode::NOT_FOUND, format!("metrics are served {place}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_relay_on_the_default_port_tries_the_usual_metrics_port() {
        let addr = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        for (clients, previous, expected) in [
            (7447, None, vec![7448, 0]),
            (7447, Some(7448), vec![7448, 0]),
            (7447, Some(40_000), vec![7448, 40_000, 0]),
            (7446, None, vec![0]),
            (8000, Some(40_000), vec![40_000, 0]),
        ] {
            assert_eq!(default_ports(addr(clients), previous.map(addr)), expected);
        }
    }
}
