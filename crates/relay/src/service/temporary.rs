//! Runs a short-lived relay on behalf of another process, such as a test suite.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use anyhow::Context;
use tokio_util::sync::CancellationToken;

use super::{Loader, Service};
use crate::config::{Config, Resolved};
use crate::http::accept::listen;

pub(super) const NO_UPGRADE_ERROR: &str =
    "a temporary relay cannot be upgraded, since its store ends with its process; start a new one";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Permanent,
    /// The caller handles SIGTERM and SIGINT, SIGHUP stops the relay, and upgrades are rejected.
    Temporary,
}

/// The stop token and pre-bound listener that a temporary relay starts with.
pub(super) struct Temporary {
    pub(super) stop: CancellationToken,
    pub(super) listener: TcpListener,
}

/// Runs a relay until `stop` is cancelled or SIGHUP arrives. It handles no other signals, and
/// rejects upgrades.
///
/// `ready` is called with the relay's URL once it is serving. That URL is added to `relay.urls`, so
/// it is valid in auth events and requests to vanish.
///
/// # Errors
///
/// Fails as [`serve`](super::serve) does, or if `ready` returns an error.
pub fn serve_temporarily(
    mut resolved: Resolved,
    load: Loader<'_>,
    stop: CancellationToken,
    ready: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let listener = listen(resolved.config.listen)?;
    let addr = connectable_addr(listener.local_addr().context("cannot get the listen address")?);
    let url = format!("{}://{addr}", resolved.config.tls.scheme());
    add_urls(&mut resolved.config, addr);
    let load = || {
        let mut resolved = load()?;
        add_urls(&mut resolved.config, addr);
        Ok(resolved)
    };
    let service = Service::start(resolved, &load, None, Some(Temporary { stop, listener }))?;
    ready(&url)?;
    service.run()
}

/// Replaces a wildcard listen address with loopback, so that local clients can connect to it.
fn connectable_addr(addr: SocketAddr) -> SocketAddr {
    match addr {
        _ if !addr.ip().is_unspecified() => addr,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, addr.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, addr.port()).into(),
    }
}

/// Adds the URLs for `addr` to `relay.urls`, since an ephemeral port can't be configured up front.
fn add_urls(config: &mut Config, addr: SocketAddr) {
    for url in config.local_urls(addr) {
        if !config.relay.urls.contains(&url) {
            config.relay.urls.push(url);
        }
    }
}
