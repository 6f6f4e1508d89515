//! The address of a client behind trusted proxies, and the mistakes that a proxy's requests show.

use std::net::IpAddr;

use hyper::header::{CONNECTION, HeaderMap, SEC_WEBSOCKET_KEY};

use crate::config::{ClientsConfig, Config};
use crate::conn::hidden::Forwarding;
use crate::conn::lockouts::Lockouts;
use crate::system::random_bytes;

/// Headers that proxies add to a request.
const PROXY_HEADERS: [&str; 5] =
    ["x-forwarded-for", "x-forwarded-proto", "x-real-ip", "forwarded", "via"];

/// Notes whether a WebSocket handshake fits the configuration, or has lost its `Upgrade` header.
pub(super) fn note_handshake(
    lockouts: &Lockouts,
    config: &Config,
    peer: IpAddr,
    headers: &HeaderMap,
    is_upgrade: bool,
) {
    if !headers.contains_key(SEC_WEBSOCKET_KEY) {
        return;
    }
    let Config { clients, relay, .. } = config;
    let is_proxied = clients.forwarding(headers) != Forwarding::Unmarked;
    // A remote host can forge proxy headers, so it is one client however often it tries.
    let client = || (peer, (is_local(peer) || clients.trusts(peer)).then(random_bytes::<8>));

    if is_upgrade {
        lockouts.upgrade.on_success();
    } else if is_proxied || headers.get(CONNECTION).is_some_and(|value| value == "close") {
        // By default, nginx adds no header but that one.
        let cause = format!("the proxy {peer} forwards WebSocket handshakes without the upgrade");
        let address = clients.client_behind(peer, headers);
        if address != peer && lockouts.upgrade.has_succeeded() {
            lockouts.upgrade.on_failure(address, peer, cause);
        } else {
            lockouts.upgrade.on_failure(client(), peer, cause);
        }
    }
    for (streak, is_wrong, consequence) in [
        (
            &lockouts.missing_url,
            relay.urls.is_empty(),
            "and relay.urls is not set, so they cannot authenticate",
        ),
        (
            &lockouts.untrusted_proxy,
            !clients.trusts(peer),
            "which is not in clients.trusted_proxies, so they share its limits and bans",
        ),
    ] {
        if is_proxied && is_wrong {
            streak.on_failure(
                client(),
                peer,
                format!("clients arrive through the proxy {peer}, {consequence}"),
            );
        } else {
            streak.on_success();
        }
    }
}

fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_private(),
        IpAddr::V6(address) => address.is_loopback() || address.is_unique_local(),
    }
}

impl ClientsConfig {
    /// The client's address: `peer`, unless that is a trusted proxy that names another. Each proxy
    /// appends its own peer, so the list is read from its end up to the first address that is no
    /// trusted proxy. The client itself may have written what is before that.
    pub(super) fn client_behind(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut client = peer;
        for entry in self.entries(headers) {
            match address(entry) {
                Some(address) if self.trusts(client) => client = address,
                _ => break,
            }
        }
        client
    }

    pub(super) fn forwarding(&self, headers: &HeaderMap) -> Forwarding {
        if self.entries(headers).next().and_then(address).is_some() {
            Forwarding::WithAddress
        } else if PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
            || headers.contains_key(&self.address_header)
        {
            Forwarding::WithoutAddress
        } else {
            Forwarding::Unmarked
        }
    }

    /// The entries of the address header, last first. Each is decoded by itself: otherwise a client could
    /// hide what the proxy has appended, and pass for the proxy.
    fn entries<'a>(&self, headers: &'a HeaderMap) -> impl Iterator<Item = &'a str> {
        let lists = headers.get_all(&self.address_header).iter().rev();
        let entries = lists.flat_map(|list| list.as_bytes().rsplit(|byte| *byte == b','));
        entries.map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
    }

    pub(super) fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(address))
    }
}

/// An address, with or without a port.
fn address(text: &str) -> Option<IpAddr> {
    let parsed = text.parse::<IpAddr>().ok();
    parsed.or_else(|| text.parse::<std::net::SocketAddr>().ok().map(|socket| socket.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_address_of_a_client() {
        let trusted_proxies = ["127.0.0.1", "10.0.0.0/8"].map(|range| range.parse().unwrap());
        let config =
            ClientsConfig { trusted_proxies: trusted_proxies.into(), ..ClientsConfig::default() };
        for (peer, lists, client) in [
            ("192.0.2.1", &["198.51.100.7"][..], "192.0.2.1"),
            ("127.0.0.1", &[], "127.0.0.1"),
            ("127.0.0.1", &["198.51.100.7"], "198.51.100.7"),
            ("127.0.0.1", &["6.6.6.6, 198.51.100.7"], "198.51.100.7"),
            ("127.0.0.1", &["é, 198.51.100.7"], "198.51.100.7"),
            ("127.0.0.1", &["6.6.6.6", "198.51.100.7"], "198.51.100.7"),
            ("127.0.0.1", &["6.6.6.6, 198.51.100.7, 10.1.2.3"], "198.51.100.7"),
            ("127.0.0.1", &["10.9.9.9, 10.1.2.3"], "10.9.9.9"),
            ("127.0.0.1", &["198.51.100.7, nonsense"], "127.0.0.1"),
            ("127.0.0.1", &["[2001:db8::1]:443"], "2001:db8::1"),
            ("127.0.0.1", &[""], "127.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            for list in lists {
                headers.append("x-forwarded-for", list.parse().unwrap());
            }
            let found = config.client_behind(peer.parse().unwrap(), &headers);
            assert_eq!(found, client.parse::<IpAddr>().unwrap(), "{peer} {lists:?}");
        }
    }
}
