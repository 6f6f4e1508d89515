//! Records the outcome of each WebSocket handshake, so that `status` can report lockouts.

use std::net::IpAddr;

use hyper::header::HeaderMap;

use crate::config::Config;
use crate::conn::hidden_ips::Forwarding;
use crate::conn::lockout_detection::{HandshakeSource, Lockouts};
use crate::conn::log::{log_failed_handshake, shorten};
use crate::system::random_bytes;

/// A path with one of these words comes from a Nostr app, not a scanner, so one attempt counts.
const RELAY_PATH_WORDS: [&str; 5] = ["nostr", "relay", "inbox", "outbox", "private"];

/// The attempts after which a visitor counts as an app that reconnects, rather than a web scanner.
const RECONNECT_ATTEMPTS_MIN: usize = 3;

/// Why a handshake did not become a connection. Bans and connection limits are reported elsewhere.
#[derive(Clone, Copy, Debug)]
pub(super) enum Failure<'a> {
    UnlistedPath(&'a str),
    NoUpgrade,
    Http10,
    Malformed,
    Interrupted,
}

/// Where a handshake came from.
#[derive(Clone, Copy)]
pub(super) struct Handshake {
    peer: IpAddr,
    /// The client IP, used only to count distinct clients: an untrusted proxy may have supplied it.
    client: IpAddr,
    /// Whether the peer is trusted or local. Any other host could forge proxy headers.
    may_be_proxy: bool,
    has_proxy_headers: bool,
}

impl Handshake {
    pub(super) fn new(config: &Config, peer: IpAddr, headers: &HeaderMap) -> Self {
        let clients = &config.clients;
        let client = if is_local(peer) && !clients.trusts(peer) {
            clients.claimed_client_ip(headers).unwrap_or(peer)
        } else {
            clients.client_ip(peer, headers)
        };
        Self {
            peer,
            client,
            may_be_proxy: is_local(peer) || clients.trusts(peer),
            has_proxy_headers: clients.forwarding(headers) != Forwarding::NoProxyHeaders,
        }
    }

    pub(super) fn on_failure(self, lockouts: &Lockouts, failure: Failure<'_>) {
        let Self { peer, client, .. } = self;
        let cause = failure.describe();
        log_failed_handshake(client, peer, &cause);
        let is_hidden = client == peer;
        let visitor =
            HandshakeSource { address: client, is_shared: is_hidden && self.is_proxied() };
        match failure {
            Failure::UnlistedPath(path) => {
                let is_for_relay = RELAY_PATH_WORDS.iter().any(|word| path.contains(word));
                let attempts_min = if is_for_relay { 1 } else { RECONNECT_ATTEMPTS_MIN };
                lockouts.unlisted_paths.on_failure(visitor, cause, attempts_min);
            }
            Failure::NoUpgrade | Failure::Http10 if self.may_be_proxy => {
                // Any client can omit a header, but the proxy chooses the HTTP version.
                let is_proxy_fault =
                    matches!(failure, Failure::Http10) && !lockouts.upgrade.has_succeeded();
                let counts_retries = is_hidden || is_proxy_fault;
                let attempt = counts_retries.then(random_bytes::<8>);
                let cause = format!("{cause}, from the proxy {peer}");
                lockouts.upgrade.on_failure((client, attempt), peer, cause);
            }
            _ => lockouts.broken_handshakes.on_failure(visitor, cause, RECONNECT_ATTEMPTS_MIN),
        }
    }

    /// Records a successful handshake, and checks that the relay is configured for any proxy used.
    pub(super) fn on_success(self, lockouts: &Lockouts, config: &Config) {
        let peer = self.peer;
        lockouts.upgrade.on_success();
        if self.is_proxied() {
            lockouts.unlisted_paths.on_proxied_success();
            lockouts.broken_handshakes.on_proxied_success();
        }
        for (streak, is_wrong, consequence) in [
            (
                &lockouts.missing_url,
                config.relay.urls.is_empty(),
                "and relay.urls is not set, so they cannot authenticate",
            ),
            (
                &lockouts.untrusted_proxy,
                !config.clients.trusts(peer),
                "which is not in clients.trusted_proxies, so they share its limits and bans",
            ),
        ] {
            if self.has_proxy_headers && is_wrong {
                let attempt = self.may_be_proxy.then(random_bytes::<8>);
                let cause = format!("clients arrive through the proxy {peer}, {consequence}");
                streak.on_failure((peer, attempt), peer, cause);
            } else {
                streak.on_success();
            }
        }
    }

    fn is_proxied(self) -> bool {
        self.may_be_proxy && self.has_proxy_headers
    }
}

impl Failure<'_> {
    fn describe(self) -> String {
        let outcome = match self {
            Self::UnlistedPath(path) => {
                &format!("get 404 at the path {:?}, which is not in relay.urls", shorten(path))
            }
            Self::NoUpgrade => "arrive without the Upgrade or Connection header",
            Self::Http10 => "arrive over HTTP/1.0",
            Self::Malformed => "arrive with a wrong method or without valid Sec-WebSocket headers",
            Self::Interrupted => "are cut off before the upgrade completes",
        };
        format!("WebSocket handshakes {outcome}")
    }
}

fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    }
}
