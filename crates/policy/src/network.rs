//! Ranges of IP addresses.

use core::net::{IpAddr, SocketAddr};
use std::fmt;
use std::iter::successors;
use std::str::FromStr;

use ipnet::IpNet;
use zeolite_settings::read::{ValueError, tidy};

/// A CIDR range such as `192.0.2.0/24` or `2001:db8::/32`, or a single IP address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Network(IpNet);

impl Network {
    /// An IPv4 address that is mapped to IPv6 (`::ffff:192.0.2.1`) counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.0, address.to_canonical()) {
            (IpNet::V6(range), IpAddr::V4(address)) => {
                range.addr().to_ipv4_mapped().is_some() && range.contains(&address.to_ipv6_mapped())
            }
            (range, address) => range.contains(&address),
        }
    }

    /// Every range that [contains](Self::contains) this address, so that a list needs no scan.
    pub(crate) fn all_containing(address: IpAddr) -> impl Iterator<Item = Self> {
        let address = address.to_canonical();
        let mapped = match address {
            IpAddr::V4(address) => Some(IpAddr::V6(address.to_ipv6_mapped())),
            IpAddr::V6(_) => None,
        };
        let supernets = |host: IpAddr| successors(Some(IpNet::from(host)), IpNet::supernet);
        let ranges = [address].into_iter().chain(mapped).flat_map(supernets).map(Self);
        ranges.filter(move |range| range.contains(address))
    }

    /// Whether every address of `other` is in this range.
    pub fn covers(&self, other: Self) -> bool {
        self.contains(other.0.network()) && self.contains(other.0.broadcast())
    }

    /// Parses leniently, also accepting forms found in logs, such as `[::1]` and `192.0.2.7:50312`.
    pub fn read(text: &str) -> Result<Self, ValueError> {
        let text = tidy(text);
        if let Ok(address) = text.parse::<SocketAddr>() {
            return Ok(Self(address.ip().into()));
        }
        let text = text.replace(['[', ']'], "");
        text.parse().map_err(|_| match text.parse::<IpNet>() {
            Ok(range) => ValueError::new(format!(
                "it has host bits set; write {} for the range, or {} alone",
                range.trunc(),
                range.addr()
            )),
            Err(_) => ValueError::new("write numbers; names and * are not understood"),
        })
    }
}

impl FromStr for Network {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let address = text.parse::<IpAddr>().map(IpNet::from);
        let range = address.or_else(|_| text.parse()).ok().filter(|range| range.trunc() == *range);
        range
            .map(Self)
            .ok_or("expected an IP address, or a range such as 192.0.2.0/24 with no host bits set")
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_one_address = self.0.prefix_len() == self.0.max_prefix_len();
        if is_one_address { self.0.addr().fmt(f) } else { self.0.fmt(f) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_contain_their_addresses() {
        for (range, address, expected) in [
            ("192.0.2.0/24", "192.0.2.255", true),
            ("192.0.2.0/24", "192.0.3.0", false),
            ("192.0.2.7", "192.0.2.7", true),
            ("192.0.2.7", "192.0.2.8", false),
            ("192.0.2.0/24", "::ffff:192.0.2.9", true),
            ("::ffff:192.0.2.9", "192.0.2.9", true),
            ("::ffff:0.0.0.0/96", "192.0.2.9", true),
            ("::fffe:0:0/95", "192.0.2.9", false),
            ("0.0.0.0/0", "192.0.2.9", true),
            ("::/0", "2001:db8::1", true),
            ("::/0", "192.0.2.9", false),
            ("0.0.0.0/0", "::1", false),
            ("2001:db8::/32", "2001:db8:1::5", true),
            ("::1", "::1", true),
        ] {
            let network: Network = range.parse().expect("a range");
            let address = address.parse().expect("an address");
            assert_eq!(network.contains(address), expected, "{range} {address}");
            let is_listed = Network::all_containing(address).any(|range| range == network);
            assert_eq!(is_listed, expected, "{range} {address}");
            assert_eq!(network.to_string(), range);
        }
    }

    #[test]
    fn addresses_with_port_quotes_or_brackets_are_parsed() {
        zeolite_testkit::for_seeds(200, |rng| {
            use rand::RngExt;
            let v4 = IpAddr::from(rng.random::<[u8; 4]>());
            let v6 = IpAddr::from(rng.random::<[u8; 16]>());
            for ip in [v4, v6] {
                let with_port = SocketAddr::new(ip, rng.random());
                for text in [with_port.to_string(), format!(" '{ip}' "), format!("[{ip}]")] {
                    assert_eq!(Network::read(&text), Ok(Network(ip.into())), "{text}");
                }
            }
        });
        let error = Network::read("192.0.2.1/24").unwrap_err().to_string();
        assert!(error.contains("write 192.0.2.0/24"), "{error}");
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for text in ["", "relay.example", "192.0.2.0/33", "192.0.2.0/", "192.0.2.1/24"] {
            assert!(text.parse::<Network>().is_err(), "{text}");
        }
    }
}
