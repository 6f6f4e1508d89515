//! A relay that belongs to another program, such as a test.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use anyhow::Context;
use tokio_util::sync::CancellationToken;

use super::{Loader, Service};
use crate::config::{Config, Resolved};
use crate::http::accept::listen;
use crate::http::own_urls;

pub(super) const NO_UPGRADE: &str =
    "a temporary relay cannot be upgraded, since its store ends with its process; start a new one";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Lifetime {
    Permanent,
    /// The caller handles SIGTERM and SIGINT, SIGHUP stops the relay, and upgrades are refused.
    Temporary,
}

/// What a temporary relay has before it starts.
pub(super) struct Temporary {
    pub(super) stop: CancellationToken,
    pub(super) listener: TcpListener,
}

/// Runs a relay until `stop` is cancelled or SIGHUP arrives. It handles no other signal, and refuses
/// upgrades.
///
/// `ready` gets the relay's URL as soon as it serves. Logins and requests to vanish may name that URL,
/// besides those of `relay.urls`.
///
/// # Errors
///
/// Those of [`serve`](super::serve), and that of `ready`.
pub fn serve_temporarily(
    mut resolved: Resolved,
    load: Loader<'_>,
    stop: CancellationToken,
    ready: impl FnOnce(&str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let listener = listen(resolved.config.listen)?;
    let addr = reachable(listener.local_addr().context("read the listening address")?);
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

/// The address at which a client on this machine finds a listener.
fn reachable(addr: SocketAddr) -> SocketAddr {
    match addr {
        _ if !addr.ip().is_unspecified() => addr,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, addr.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, addr.port()).into(),
    }
}

/// Adds the names of `addr` to `relay.urls`, where no configuration can put a port that was free.
fn add_urls(config: &mut Config, addr: SocketAddr) {
    let without_urls = Config { tls: config.tls.clone(), ..Config::default() };
    for url in own_urls(&without_urls, addr) {
        if !config.relay.urls.contains(&url) {
            config.relay.urls.push(url);
        }
    }
}
