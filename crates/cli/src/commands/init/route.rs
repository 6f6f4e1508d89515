//! How clients reach the relay, and what follows from that: its URL, its addresses and whom it trusts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::ensure;
use zeolite_mirror::RelayAddress;
use zeolite_policy::Network;

use super::site::{Installation, Site};

/// The address from which a proxy on Docker's host reaches a container.
const DOCKER_GATEWAY: &str = "172.17.0.1";

/// For the metrics. The second is for a relay that has the first.
const METRICS_PORTS: [u16; 2] = [7448, 7449];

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
    pub metrics_listen: Option<SocketAddr>,
}

impl Route {
    /// `typed` is a domain, an address or a URL, which reads as `address`.
    pub(super) fn new(typed: &str, mut address: RelayAddress, site: &Site) -> anyhow::Result<Self> {
        ensure!(
            !host_ip(&address).is_some_and(|ip| ip.is_unspecified()) && address.port() != 0,
            "no app can connect to {address}; write a name or an address of this machine"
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
            metrics_listen: site.old.metrics.listen.or_else(|| choose_metrics(transport, listen)),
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

/// The relay's own address serves the metrics to this machine and to private networks, and that is where
/// these clients come from.
fn choose_metrics(transport: Transport, listen: SocketAddr) -> Option<SocketAddr> {
    let port = METRICS_PORTS.into_iter().find(|port| *port != listen.port())?;
    let is_needed = matches!(transport, Transport::Anonymous | Transport::Direct);
    is_needed.then_some(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
}
