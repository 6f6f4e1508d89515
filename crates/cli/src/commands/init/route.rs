//! How clients reach the relay, and what follows from that: its URL, its addresses and whom it trusts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use anyhow::ensure;
use zeolite_mirror::RelayAddress;
use zeolite_policy::Network;
use zeolite_relay::config::Config;

use super::site::{Installation, Site};

/// The address from which a proxy on Docker's host reaches a container.
const DOCKER_GATEWAY: &str = "172.17.0.1";

/// The port that the packaged `prometheus.yml` scrapes.
const METRICS_PORT: u16 = 7448;

/// How far the metrics port of any further relay lies from its own. Relays often have adjacent ports.
const METRICS_PORT_OFFSET: u16 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// A reverse proxy adds TLS, and names the address of each client.
    Proxy,
    /// Tor or I2P: all clients come from this machine, and write their own headers.
    Anonymous,
    /// Other machines connect to the relay itself, without TLS.
    Direct,
    /// Only this machine connects.
    Loopback,
}

impl Transport {
    fn of(address: &RelayAddress) -> Self {
        if address.is_anonymous() {
            Self::Anonymous
        } else if address.is_tls() {
            Self::Proxy
        } else if address.is_loopback() {
            Self::Loopback
        } else {
            Self::Direct
        }
    }

    fn is_forwarded(self) -> bool {
        matches!(self, Self::Proxy | Self::Anonymous)
    }
}

pub(super) struct Route {
    pub transport: Transport,
    /// What people enter in their apps.
    pub address: RelayAddress,
    pub listen: SocketAddr,
    pub trusted_proxies: Vec<String>,
    pub metrics_listen: SocketAddr,
}

impl Route {
    /// `typed` is a domain, an address or a URL, which reads as `address`.
    pub(super) fn new(typed: &str, mut address: RelayAddress, site: &Site) -> anyhow::Result<Self> {
        ensure!(
            !host_ip(&address).is_some_and(|ip| ip.is_unspecified()) && address.port() != 0,
            "no app can connect to {address}; use this machine's host name or IP address"
        );
        let transport = Transport::of(&address);
        // A URL drops the port 80, so only the text tells whether it was asked for.
        let after_ipv6 = typed.rsplit(']').next().unwrap_or(typed);
        let lacks_port = address.port() == 80 && !after_ipv6.contains(":80");
        if lacks_port && !transport.is_forwarded() {
            let port = site.old.listen.port();
            address = RelayAddress::parse(&format!("ws://{address}:{port}{}", address.path()))?;
        }
        let listen = if site.chosen.is_given("listen") {
            site.chosen.config.listen
        } else {
            choose_listen(transport, &address, site.old.listen)
        };
        Ok(Self {
            transport,
            address,
            listen,
            trusted_proxies: choose_proxies(transport, site),
            metrics_listen: site.old.metrics.listen.unwrap_or_else(|| choose_metrics(listen, site)),
        })
    }

    /// Whether the URL leads to `listen` without another program.
    pub(super) fn is_listening_at_url(&self) -> bool {
        !self.transport.is_forwarded()
            && self.listen.port() == self.address.port()
            && (self.transport == Transport::Loopback || !self.listen.ip().is_loopback())
    }
}

fn host_ip(address: &RelayAddress) -> Option<IpAddr> {
    address.host().parse().ok()
}

fn choose_listen(transport: Transport, address: &RelayAddress, old: SocketAddr) -> SocketAddr {
    let port = address.port();
    match (transport, host_ip(address)) {
        // The proxy needs that port itself.
        (Transport::Proxy, _) if old.port() == port => {
            (Ipv4Addr::LOCALHOST, if port == 7447 { 7446 } else { 7447 }).into()
        }
        (Transport::Proxy, _) => old,
        // A relay that answers on a public address too gives away where it runs.
        (Transport::Anonymous, _) => (Ipv4Addr::LOCALHOST, old.port()).into(),
        (Transport::Loopback, ip) => (ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port).into(),
        (Transport::Direct, Some(ip)) if ip == old.ip() => (ip, port).into(),
        // The address in the URL may be a router's, or be assigned after the relay has started.
        (Transport::Direct, Some(IpAddr::V6(_))) => (Ipv6Addr::UNSPECIFIED, port).into(),
        (Transport::Direct, _) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

fn choose_proxies(transport: Transport, site: &Site) -> Vec<String> {
    let (given, default) = match transport {
        // Tor passes on the client's own header, so trust would let clients choose their addresses.
        Transport::Anonymous => (&site.chosen.config, None),
        // No client comes from there, and the daily quota of addresses is on only with a trusted proxy.
        Transport::Direct => (&site.chosen.config, Some("127.0.0.1")),
        _ if site.installation == Installation::Container => (&site.old, Some(DOCKER_GATEWAY)),
        _ => (&site.old, Some("127.0.0.1")),
    };
    match &given.clients.trusted_proxies[..] {
        [] => Vec::from_iter(default.map(str::to_owned)),
        proxies => proxies.iter().map(Network::to_string).collect(),
    }
}

/// The relay's own address would serve the metrics to this machine and to private networks, and so to all
/// clients of Tor, of a LAN, or of a proxy that forwards no client IP.
fn choose_metrics(listen: SocketAddr, site: &Site) -> SocketAddr {
    let is_first_relay = listen.port() == Config::default().listen.port()
        || (site.installation == Installation::Service && !site.chosen.is_given("listen"));
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (Ipv4Addr::LOCALHOST, metrics_port(listen.port(), is_first_relay, is_free)).into()
}

fn metrics_port(listen: u16, is_first_relay: bool, is_free: impl Fn(u16) -> bool) -> u16 {
    // A relay that lets the system choose its port wants no fixed one.
    if listen == 0 {
        return 0;
    }
    let usual = is_first_relay.then_some(METRICS_PORT);
    let nearby = listen.checked_add(METRICS_PORT_OFFSET);
    let nearby = nearby.unwrap_or_else(|| listen - METRICS_PORT_OFFSET);
    let mut ports = usual.into_iter().chain(nearby..=u16::MAX);
    ports.find(|port| *port != listen && is_free(*port)).unwrap_or(nearby)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_get_the_port_of_the_packaged_prometheus_unless_another_relay_may_need_it() {
        for (listen, is_first_relay, taken, expected) in [
            (7447, true, 0, 7448),
            (0, false, 0, 0),
            (80, true, 0, 7448),
            (7447, true, 7448, 8447),
            (7448, true, 0, 8448),
            (8000, false, 0, 9000),
            (8000, false, 9000, 9001),
            (65_000, false, 0, 64_000),
        ] {
            assert_eq!(metrics_port(listen, is_first_relay, |port| port != taken), expected);
        }
    }
}
