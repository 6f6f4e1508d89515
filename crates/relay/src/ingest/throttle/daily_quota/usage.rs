//! A sliding window of the bytes stored by each IP address, in bounded memory.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};

use serde::{Deserialize, Serialize};
use zeolite_policy::client_group;
use zeolite_proto::Timestamp;

use crate::limits::CLIENTS_MAX;

const PERIOD_S: u64 = 6 * 3600;

/// The current period and a day before it, so that the quota holds for any 24 hours.
const PERIODS: usize = 5;

/// An IPv6 /48 gets this many quotas in total, since one customer may own all 65,536 of its /64s.
const IPV6_SITE_QUOTA_FACTOR: u64 = 4;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Usage {
    /// The number of the current period, counted from the Unix epoch.
    period: u64,
    /// Keyed by IPv4 address or IPv6 /64.
    addresses: Counters,
    /// Keyed by IPv6 /48.
    sites: Counters,
}

impl Usage {
    /// Adds `bytes` and returns the IP's new total. Over the limit, adds nothing and returns
    /// `None`.
    pub(super) fn add(&mut self, address: IpAddr, bytes: u64, bytes_max: u64) -> Option<u64> {
        let used = self.addresses.add(client_group(address), bytes, bytes_max)?;
        if let Some(site) = ipv6_site_prefix(address)
            && self
                .sites
                .add(site, bytes, bytes_max.saturating_mul(IPV6_SITE_QUOTA_FACTOR))
                .is_none()
        {
            self.addresses.subtract(client_group(address), bytes);
            return None;
        }
        Some(used)
    }

    pub(super) fn subtract(&mut self, address: IpAddr, bytes: u64) {
        self.addresses.subtract(client_group(address), bytes);
        if let Some(site) = ipv6_site_prefix(address) {
            self.sites.subtract(site, bytes);
        }
    }

    /// Slides the window to `now`, and returns whether counters aged. Follows the clock backwards.
    pub(super) fn advance(&mut self, now: Timestamp) -> bool {
        let period = now.0 / PERIOD_S;
        let passed = period.saturating_sub(self.period).min(PERIODS as u64);
        let has_aged = passed > 0 && !self.addresses.0.is_empty();
        self.period = period;
        for _ in 0..passed {
            self.addresses.begin_period();
            self.sites.begin_period();
        }
        has_aged
    }
}

pub(super) fn ipv6_site_prefix(address: IpAddr) -> Option<IpAddr> {
    let IpAddr::V6(address) = address.to_canonical() else { return None };
    Some(Ipv6Addr::from_bits(address.to_bits() >> 80 << 80).into())
}

/// Bytes by period, the current one first. [`CLIENTS_MAX`] entries take 8.5 MB.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counters(HashMap<IpAddr, [u64; PERIODS]>);

impl Counters {
    fn add(&mut self, key: IpAddr, bytes: u64, bytes_max: u64) -> Option<u64> {
        if self.0.len() >= CLIENTS_MAX {
            self.evict_least_active_half();
        }
        let periods = self.0.entry(key).or_default();
        let used = total(periods).checked_add(bytes).filter(|used| *used <= bytes_max)?;
        periods[0] += bytes;
        Some(used)
    }

    fn subtract(&mut self, key: IpAddr, bytes: u64) {
        if let Some(periods) = self.0.get_mut(&key) {
            periods[0] = periods[0].saturating_sub(bytes);
        }
    }

    fn begin_period(&mut self) {
        self.0.retain(|_, periods| {
            periods.rotate_right(1);
            periods[0] = 0;
            total(periods) > 0
        });
    }

    /// Evicts the lightest users, so a flood of IPs can't lock out newcomers or reset heavy users.
    fn evict_least_active_half(&mut self) {
        let mut totals: Vec<u64> = self.0.values().map(total).collect();
        let median = *totals.select_nth_unstable(self.0.len() / 2).1;
        self.0.retain(|_, periods| total(periods) > median);
    }
}

/// Saturates, because counters loaded from a file may have any value.
fn total(periods: &[u64; PERIODS]) -> u64 {
    periods.iter().copied().fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    #[test]
    fn usage_expires_after_24_to_30_hours() {
        for_seeds(20, |rng| {
            let mut usage = Usage::default();
            let mut stored: Vec<(u64, u64)> = Vec::new();
            let mut now = 1_700_000_000;
            for _ in 0..200 {
                now += rng.random_range(0..10_000);
                usage = serde_json::from_value(serde_json::to_value(usage).unwrap()).unwrap();
                usage.advance(Timestamp(now));
                let bytes = rng.random_range(1..30);
                let within = |hours: u64| -> u64 {
                    let recent = stored.iter().filter(|(at, _)| at + hours * 3600 >= now);
                    recent.map(|(_, bytes)| bytes).sum()
                };
                if usage.add(ADDRESS, bytes, 100).is_some() {
                    assert!(within(24) + bytes <= 100);
                    stored.push((now, bytes));
                } else {
                    assert!(within(30) + bytes > 100);
                }
            }
        });
    }

    #[test]
    fn ipv6_prefix_64_gets_one_quota_and_prefix_48_gets_four() {
        for (pattern, expected) in [("2001:db8::N", 1), ("2001:db8:0:N::", 4), ("2001:db8:N::", 9)]
        {
            let mut usage = Usage::default();
            let addresses = (1..=9).map(|n| pattern.replace('N', &n.to_string()).parse().unwrap());
            assert_eq!(addresses.filter_map(|it| usage.add(it, 100, 100)).count(), expected);
        }
    }

    #[test]
    fn ip_flood_does_not_reset_heavy_publishers_usage() {
        let mut usage = Usage::default();
        usage.add(ADDRESS, 100, 100);
        for number in 0..CLIENTS_MAX as u32 + 10 {
            assert!(usage.add(Ipv4Addr::from_bits(number).into(), 1, 100).is_some());
        }
        assert!(usage.addresses.0.len() <= CLIENTS_MAX);
        assert_eq!(usage.add(ADDRESS, 1, 100), None);
    }
}
