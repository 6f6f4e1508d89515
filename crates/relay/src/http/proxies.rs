//! Determines the client IP behind trusted reverse proxies.

use std::net::IpAddr;

use hyper::header::HeaderMap;

use crate::config::ClientsConfig;
use crate::conn::hidden_ips::Forwarding;

/// Headers that proxies add to a request.
const PROXY_HEADERS: [&str; 5] =
    ["x-forwarded-for", "x-forwarded-proto", "x-real-ip", "forwarded", "via"];

impl ClientsConfig {
    /// Returns the client IP: `peer`, unless that is a trusted proxy. Each proxy appends its own
    /// peer to the header, so we read from the right up to the first untrusted address. Anything
    /// further left could be forged by the client.
    pub(super) fn client_ip(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let mut client = peer;
        for entry in self.entries(headers) {
            match parse_address(entry) {
                Some(address) if self.trusts(client) => client = address,
                _ => break,
            }
        }
        client
    }

    /// The client IP that the peer reports, whether or not the peer is trusted.
    pub(super) fn claimed_client_ip(&self, headers: &HeaderMap) -> Option<IpAddr> {
        self.entries(headers).next().and_then(parse_address)
    }

    pub(super) fn forwarding(&self, headers: &HeaderMap) -> Forwarding {
        if self.claimed_client_ip(headers).is_some() {
            Forwarding::WithAddress
        } else if PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
            || headers.contains_key(&self.address_header)
        {
            Forwarding::WithoutAddress
        } else {
            Forwarding::NoProxyHeaders
        }
    }

    /// The entries of the client IP header, last first. Each is decoded separately, or a client
    /// could use invalid UTF-8 to hide the proxy's entry and pass as the proxy.
    fn entries<'a>(&self, headers: &'a HeaderMap) -> impl Iterator<Item = &'a str> {
        let lists = headers.get_all(&self.address_header).iter().rev();
        let entries = lists.flat_map(|list| list.as_bytes().rsplit(|byte| *byte == b','));
        entries.map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
    }

    pub(super) fn trusts(&self, address: IpAddr) -> bool {
        self.trusted_proxies.iter().any(|network| network.contains(address))
    }
}

/// Parses an IP address, with or without a port. An IPv6 address may be in brackets either way.
fn parse_address(text: &str) -> Option<IpAddr> {
    if let Some(address) = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        return address.parse().ok().map(IpAddr::V6);
    }
    let parsed = text.parse::<IpAddr>().ok();
    parsed.or_else(|| text.parse::<std::net::SocketAddr>().ok().map(|socket| socket.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_ip_is_used_only_from_trusted_proxies() {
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
            ("127.0.0.1", &["[2001:db8::1]"], "2001:db8::1"),
            ("127.0.0.1", &["6.6.6.6, [2001:db8::1], 10.1.2.3"], "2001:db8::1"),
            ("192.0.2.1", &["[2001:db8::1]"], "192.0.2.1"),
            ("127.0.0.1", &["[2001:db8::1"], "127.0.0.1"),
            ("127.0.0.1", &["[]"], "127.0.0.1"),
            ("127.0.0.1", &[""], "127.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            for list in lists {
                headers.append("x-forwarded-for", list.parse().unwrap());
            }
            let found = config.client_ip(peer.parse().unwrap(), &headers);
            assert_eq!(found, client.parse::<IpAddr>().unwrap(), "{peer} {lists:?}");
        }
    }
}
