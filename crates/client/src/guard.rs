//! SSRF protection for relay URLs that come from untrusted relay lists.
//!
//! Both the URL's host and the IP addresses it resolves to are checked. Anything that is not
//! clearly public is forbidden.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::address::RelayAddress;

/// Top-level domains of private networks, by standard (RFC 6761, 6762, 8375, 9476) or by custom.
const PRIVATE_TLDS: [&str; 12] = [
    "alt",
    "arpa",
    "corp",
    "home",
    "internal",
    "intranet",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "svc",
];

/// DNS length limits (RFC 1035, 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// Why a relay URL was blocked. The message also says how to allow it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}; if you trust the lists, set allow_private (--allow-private)")]
pub struct Forbidden(String);

/// The type of network that a relay is on. If its connections differ, the greatest variant wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Network {
    /// The public internet.
    #[default]
    Public,
    /// This machine.
    Loopback,
    /// Any other address, as in a home network or a VPN.
    Private,
}

impl Network {
    /// Classifies the peer's IP address, or the URL if the connection goes through a proxy.
    pub(crate) fn of(address: &RelayAddress, connected: Option<IpAddr>) -> Self {
        match connected {
            Some(ip) if check_resolved(ip).is_ok() => Self::Public,
            Some(ip) if ip.to_canonical().is_loopback() => Self::Loopback,
            None if check_url(address).is_ok() => Self::Public,
            None if address.is_loopback() => Self::Loopback,
            _ => Self::Private,
        }
    }
}

/// Checks that a URL's host is public, without a DNS lookup.
pub fn check_url(address: &RelayAddress) -> Result<(), Forbidden> {
    let host = address.host().to_ascii_lowercase();
    let has_brackets = address.authority().starts_with('[');
    let reason = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_ipv6() == has_brackets => why_ip_forbidden(ip),
        _ if has_brackets => Some("an IPv6 address with a zone, or an invalid one"),
        _ => why_name_forbidden(&host),
    };
    match reason {
        Some(reason) => Err(Forbidden(format!("its host is {reason}"))),
        None => Ok(()),
    }
}

/// Checks that an IP address returned by DNS is public.
pub(crate) fn check_resolved(ip: IpAddr) -> Result<(), Forbidden> {
    match why_ip_forbidden(ip) {
        Some(reason) => Err(Forbidden(format!("its name resolves to {reason}"))),
        None => Ok(()),
    }
}

/// Filters out non-public IP addresses. Fails if that removes them all.
pub(crate) fn keep_public(mut ips: Vec<IpAddr>) -> Result<Vec<IpAddr>, Forbidden> {
    let forbidden = ips.iter().find_map(|ip| check_resolved(*ip).err());
    ips.retain(|ip| why_ip_forbidden(*ip).is_none());
    match forbidden {
        Some(forbidden) if ips.is_empty() => Err(forbidden),
        _ => Ok(ips),
    }
}

/// The key for per-host limits. It omits a public host's port, so that a relay list cannot multiply
/// its quota by varying the port. Each port of a private host has its own key.
pub fn host_key(address: &RelayAddress) -> String {
    let host = address.host().to_ascii_lowercase();
    if check_url(address).is_err() {
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        return format!("{host}:{}", address.port());
    }
    match host.parse() {
        Ok(ip) => extract_embedded_ipv4(ip).to_string(),
        Err(_) => host.trim_end_matches('.').to_owned(),
    }
}

/// Why a lowercase host name is forbidden, or `None` if it is public.
fn why_name_forbidden(name: &str) -> Option<&'static str> {
    let name = name.strip_suffix('.').unwrap_or(name);
    let is_label = |label: &str| {
        (1..=LABEL_BYTES_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let top_level = name.rsplit('.').next().unwrap_or(name);
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
        Some("not a valid name")
    } else if top_level.starts_with(|first: char| first.is_ascii_digit()) {
        // No top-level domain begins with a digit. Resolvers and proxies disagree on what `010.1` or
        // `0x7f000001` mean, so no such spelling is trusted, whatever its value.
        Some("an IP address in an unusual spelling")
    } else if !name.contains('.') || PRIVATE_TLDS.contains(&top_level) {
        Some("a name of a private network")
    } else {
        None
    }
}

/// Why an IP address is forbidden, or `None` if it is public. The ranges are from RFC 6890.
fn why_ip_forbidden(ip: IpAddr) -> Option<&'static str> {
    match extract_embedded_ipv4(ip) {
        ip if ip.is_loopback() => Some("a loopback address"),
        ip if ip.is_unspecified() => Some("the unspecified address, which reaches this machine"),
        ip if ip.is_multicast() => Some("a multicast address"),
        IpAddr::V4(ip) => why_ipv4_forbidden(ip),
        IpAddr::V6(ip) => why_ipv6_forbidden(ip),
    }
}

fn why_ipv4_forbidden(ip: Ipv4Addr) -> Option<&'static str> {
    match ip.octets() {
        _ if ip.is_private() => Some("a private address"),
        _ if ip.is_link_local() => Some("a link-local address"),
        _ if ip.is_documentation() => Some("a reserved address"),
        [100, 64..=127, ..] => Some("an address of a carrier's private network"),
        // Azure exposes its platform services to every VM at this address.
        [168, 63, 129, 16] => Some("a private address"),
        [0 | 240..=255, ..] | [192, 0, 0, _] | [192, 88, 99, _] | [198, 18..=19, ..] => {
            Some("a reserved address")
        }
        _ => None,
    }
}

fn why_ipv6_forbidden(ip: Ipv6Addr) -> Option<&'static str> {
    match ip.segments() {
        // These are the unique-local and the site-local range.
        [0xfc00..=0xfdff | 0xfec0..=0xfeff, ..] => Some("a private address"),
        [0xfe80..=0xfebf, ..] => Some("a link-local address"),
        // These are for protocols such as Teredo, and for documentation.
        [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x3fff, 0..=0xfff, ..] => Some("a reserved address"),
        [0x2000..=0x3fff, ..] => None,
        _ => Some("a reserved address"),
    }
}

/// Extracts the IPv4 address from an IPv4-mapped, NAT64 or 6to4 address. Others are unchanged.
fn extract_embedded_ipv4(ip: IpAddr) -> IpAddr {
    let IpAddr::V6(ipv6) = ip else { return ip };
    match ipv6.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x2002, high, low, ..] => {
            Ipv4Addr::from((u32::from(high) << 16) | u32::from(low)).into()
        }
        _ => ip,
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    fn address(authority: &str) -> RelayAddress {
        RelayAddress::parse(&format!("ws://{authority}")).expect(authority)
    }

    #[test]
    fn hosts_that_are_not_public_are_forbidden_with_the_cause() {
        for (hosts, cause) in [
            ("127.0.0.1 127.255.0.9:7447 [::1] [::ffff:127.0.0.1] [64:ff9b::7f00:1]", "loopback"),
            ("0.0.0.0 [::] [::ffff:0:0]", "unspecified"),
            ("10.0.0.1 172.16.0.1 172.31.255.255 192.168.1.1 [2002:c0a8:101::1]", "private"),
            ("[fc00::1] [fdff::1] [fec0::1] 100.64.0.0 100.127.255.255", "private"),
            ("169.254.0.1 [fe80::1] [febf::1] [::ffff:a9fe:1]", "link-local"),
            ("224.0.0.1 239.1.1.1 [ff02::1]", "multicast"),
            ("0.1.2.3 240.0.0.1 255.255.255.255 192.0.0.8 192.0.2.1 198.19.0.1", "reserved"),
            ("[::10.0.0.1] [::ffff:0:a00:1] [64:ff9b:1::1] [2001::1] [2001:db8::1]", "reserved"),
            ("2130706433 0x7f000001 017700000001 127.1 0 0177.0.0.1 0X7F.0.0.0x1", "spelling"),
            ("127.0.0.1. 127.000.000.001 1.2.3.4.5", "spelling"),
            ("[fe80::1%25eth0] [2600::1%251]", "zone"),
            ("localhost LOCALHOST. a.localhost printer nas. a.local a.b.internal.", "network"),
            ("a.home.arpa localhost.localdomain router.lan", "network"),
            ("a..example a.example.. .example localhost.. a!b.example", "valid"),
        ] {
            for host in hosts.split(' ') {
                let text = check_url(&address(host)).expect_err(host).to_string();
                let (found, next_step) = text.split_once(';').unwrap();
                assert!(found.contains(cause), "{host}: {text}");
                assert!(next_step.contains("--allow-private"), "{text}");
            }
        }
    }

    #[test]
    fn public_hosts_are_allowed() {
        let hosts = "relay.example relay.example.:444 local.example 10.0.0.1.example 0x7f.example \
                     a_b.xn--p1ai abc.onion 9.255.255.255 11.0.0.0 100.63.255.255 100.128.0.0 \
                     172.15.255.255 172.32.0.0 198.20.0.0 223.255.255.255 [2600::1] [2001:200::1] \
                     [::ffff:11.0.0.1] [64:ff9b::b00:1] [2002:b00:1::]";
        for host in hosts.split(' ') {
            assert_eq!(check_url(&address(host)), Ok(()), "{host}");
        }
    }

    #[test]
    fn only_the_public_addresses_of_a_name_are_kept() {
        let ips = |text: &str| text.split(' ').map(|ip| ip.parse().unwrap()).collect::<Vec<_>>();
        assert_eq!(keep_public(ips("::1 11.0.0.1 10.0.0.1 2600::1")), Ok(ips("11.0.0.1 2600::1")));
        let text = keep_public(ips("10.0.0.1 ::1")).unwrap_err().to_string();
        assert!(text.starts_with("its name resolves to a private address;"), "{text}");
    }

    #[test]
    fn host_key_includes_port_only_for_private_hosts() {
        for (authority, expected) in [
            ("Relay.example.:444/path", "relay.example"),
            ("11.0.0.1:444", "11.0.0.1"),
            ("[::ffff:b00:1]", "11.0.0.1"),
            ("[2600:0::01]:444", "2600::1"),
            ("127.0.0.1:7447/path", "127.0.0.1:7447"),
            ("localhost", "localhost:80"),
            ("[::1]:7447", "[::1]:7447"),
        ] {
            assert_eq!(host_key(&address(authority)), expected);
        }
    }

    #[test]
    fn private_ip_is_forbidden_in_every_notation() {
        for_seeds(2000, |rng| {
            let networks: [(u32, u32); 7] = [
                (0x0000_0000, 8),
                (0x0a00_0000, 8),
                (0x6440_0000, 10),
                (0x7f00_0000, 8),
                (0xa9fe_0000, 16),
                (0xac10_0000, 12),
                (0xc0a8_0000, 16),
            ];
            let (network, prefix) = networks[rng.random_range(0..networks.len())];
            let bits = network | (rng.random::<u32>() >> prefix);

            // As for `inet_aton`, the last of one to four numbers holds all remaining bytes.
            let leading = rng.random_range(0..4_usize);
            let bytes = bits.to_be_bytes().map(u32::from);
            let mut numbers = bytes[..leading].to_vec();
            numbers.push(bits & (u32::MAX >> (8 * leading)));
            let spell = |number: &u32| match rng.random_range(0..3) {
                0 => format!("{number}"),
                1 => format!("0{number:o}"),
                _ => format!("0x{number:X}"),
            };
            let spelt = numbers.iter().map(spell).collect::<Vec<_>>().join(".");
            let pair = format!("{:x}:{:x}", bits >> 16, bits & 0xffff);
            let mut hosts = vec![format!("{spelt}."), spelt];
            for form in ["::ffff:X", "::X", "::ffff:0:X", "64:ff9b::X", "64:ff9b:1::X", "2002:X::1"]
            {
                let ip = form.replace('X', &pair);
                assert!(check_resolved(ip.parse().unwrap()).is_err(), "{ip}");
                hosts.push(format!("[{ip}]"));
            }
            for host in hosts {
                assert!(check_url(&address(&host)).is_err(), "{host}");
            }
        });
    }
}
