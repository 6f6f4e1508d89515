//! Chooses the port that serves a relay's metrics.
//!
//! The metrics show when a private message arrives, and a client behind Tor or a tunnel looks just
//! like a local one. They are therefore never served on the clients' port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use anyhow::Context;
use hyper::StatusCode;

use super::{HttpResponse, text};
use crate::config::Config;
use crate::system::identity::as_root;

/// Where a relay on the default port serves its metrics. The packaged `prometheus.yml` scrapes it.
const USUAL_PORT: u16 = 7448;

/// A relay's metrics port. It stays open during a reload, so that a scrape waits instead of being refused.
#[derive(Default)]
pub(crate) struct MetricsPort {
    /// Whether to use a loopback port if `metrics.listen` is not set. An embedded relay does not.
    has_default: bool,
    /// Where the metrics were served before a reload or an upgrade, which scrapers still use.
    pub(crate) previous: Option<SocketAddr>,
    listener: Option<TcpListener>,
}

impl MetricsPort {
    pub(crate) fn with_default(previous: Option<SocketAddr>) -> Self {
        Self { has_default: true, previous, listener: None }
    }

    /// Returns the listener for a relay whose clients connect to `clients`. Fails only if
    /// `metrics.listen` is set and cannot be used.
    pub(crate) fn open(
        &mut self,
        config: &Config,
        clients: SocketAddr,
    ) -> anyhow::Result<Option<TcpListener>> {
        if let Some(addr) = config.metrics.listen {
            return self.listen(addr).map(Some);
        }
        if !self.has_default {
            return Ok(None);
        }
        for port in default_ports(clients, self.previous) {
            match self.bind((Ipv4Addr::LOCALHOST, port).into()) {
                Ok(listener) => return Ok(Some(listener)),
                Err(error) => tracing::warn!(
                    "cannot serve the metrics on port {port}: {error}; to choose a port, set metrics.listen"
                ),
            }
        }
        Ok(None)
    }

    /// Listens on the address in `metrics.listen`.
    pub(crate) fn listen(&mut self, addr: SocketAddr) -> anyhow::Result<TcpListener> {
        as_root(|| self.bind(addr)).with_context(|| format!("listen on {addr} (metrics.listen)"))
    }

    /// Frees the port for another process.
    pub(crate) fn close(&mut self) {
        self.listener = None;
    }

    fn bind(&mut self, addr: SocketAddr) -> io::Result<TcpListener> {
        if let Some(listener) = &self.listener {
            let bound = listener.local_addr()?;
            if bound == addr {
                return listener.try_clone();
            } else if bound.port() == addr.port() {
                self.close();
            }
        }
        let listener = TcpListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        self.listener.insert(listener).try_clone()
    }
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
