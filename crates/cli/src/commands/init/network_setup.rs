//! Chooses the relay's URL, listen address and trusted proxies, based on how clients reach it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::ensure;
use zeolite_mirror::RelayAddress;
use zeolite_policy::Network;

use super::deployment::{Deployment, Installation};

/// The source IP that a container sees for a reverse proxy on the Docker host.
const DOCKER_GATEWAY: &str = "172.17.0.1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// A reverse proxy terminates TLS and forwards each client's IP address.
    Proxy,
    /// Tor or I2P: all clients appear to be local, and their headers can't be trusted.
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

pub(super) struct NetworkSetup {
    pub transport: Transport,
    /// The public URL that users enter in their apps.
    pub address: RelayAddress,
    pub listen: SocketAddr,
    pub trusted_proxies: Vec<String>,
}

impl NetworkSetup {
    /// `typed` is the domain, IP address or URL as the user entered it. `address` is its parsed
    /// form.
    pub(super) fn new(
        typed: &str,
        mut address: RelayAddress,
        deployment: &Deployment,
    ) -> anyhow::Result<Self> {
        ensure!(
            !host_ip(&address).is_some_and(|ip| ip.is_unspecified()) && address.port() != 0,
            "no app can connect to {address}; use this machine's host name or IP address"
        );
        let transport = Transport::of(&address);
        // URL parsing drops port 80, so check the raw text to see if it was given explicitly.
        let after_ipv6 = typed.rsplit(']').next().unwrap_or(typed);
        let lacks_port = address.port() == 80 && !after_ipv6.contains(":80");
        if lacks_port && !transport.is_forwarded() {
            let port = deployment.old.listen.port();
            address = RelayAddress::parse(&format!("ws://{address}:{port}{}", address.path()))?;
        }
        let listen = if deployment.overrides.is_given("listen") {
            deployment.overrides.config.listen
        } else {
            choose_listen(transport, &address, deployment.old.listen)
        };
        let trusted_proxies = choose_proxies(transport, deployment);
        Ok(Self { transport, address, listen, trusted_proxies })
    }

    /// Whether the public URL reaches `listen` directly, without a proxy or tunnel.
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
        // The proxy listens on the public port, so the relay needs a different one.
        (Transport::Proxy, _) if old.port() == port => {
            (Ipv4Addr::LOCALHOST, if port == 7447 { 7446 } else { 7447 }).into()
        }
        (Transport::Proxy, _) => old,
        // Bind to loopback only: a public listener would reveal the hidden service's location.
        (Transport::Anonymous, _) => (Ipv4Addr::LOCALHOST, old.port()).into(),
        (Transport::Loopback, ip) => (ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port).into(),
        (Transport::Direct, Some(ip)) if ip == old.ip() => (ip, port).into(),
        // Bind all interfaces: the URL's IP may be a router's, or not yet assigned at startup.
        (Transport::Direct, Some(IpAddr::V6(_))) => (Ipv6Addr::UNSPECIFIED, port).into(),
        (Transport::Direct, _) => (Ipv4Addr::UNSPECIFIED, port).into(),
    }
}

fn choose_proxies(transport: Transport, deployment: &Deployment) -> Vec<String> {
    let (given, default) = match transport {
        // Trust no proxy by default: Tor passes headers through, so clients could spoof their IP.
        Transport::Anonymous => (&deployment.overrides.config, None),
        // The daily per-IP quota needs a trusted proxy. Loopback is safe, as clients are remote.
        Transport::Direct => (&deployment.overrides.config, Some("127.0.0.1")),
        _ if deployment.installation == Installation::Container => {
            (&deployment.old, Some(DOCKER_GATEWAY))
        }
        _ => (&deployment.old, Some("127.0.0.1")),
    };
    match &given.clients.trusted_proxies[..] {
        [] => Vec::from_iter(default.map(str::to_owned)),
        proxies => proxies.iter().map(Network::to_string).collect(),
    }
}
