//! A per-IP, per-minute rate limit for rare actions, such as trying a wrong invite code.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_policy::TokenBucket;

use crate::config::ClientsConfig;
use crate::conn::rate_limits::table_key;

/// Buckets refill per second, so charging 60 tokens per use gives a per-minute rate.
const TOKENS_PER_ATTEMPT: u64 = 60;

pub(crate) struct AddressLimiter {
    per_min: u64,
    clients: ClientsConfig,
    start: Instant,
    buckets: Mutex<HashMap<IpAddr, TokenBucket>>,
}

impl AddressLimiter {
    /// Allows `per_min` uses per minute, with a burst of the same size.
    pub(crate) fn new(per_min: u64, clients: &ClientsConfig) -> Self {
        Self { per_min, clients: clients.clone(), start: Instant::now(), buckets: Mutex::default() }
    }

    pub(crate) fn has_room(&self, address: IpAddr) -> bool {
        if self.clients.exempts(address) {
            return true;
        }
        let buckets = self.buckets.lock();
        self.take(&mut buckets.get(&table_key(&buckets, address)).copied().unwrap_or_default())
    }

    /// Charges for one use. Returns false if the IP address is over its limit.
    pub(crate) fn pay(&self, address: IpAddr) -> bool {
        if self.clients.exempts(address) {
            return true;
        }
        let mut buckets = self.buckets.lock();
        let group = table_key(&buckets, address);
        self.take(buckets.entry(group).or_default())
    }

    /// The time until an IP address that is over its limit has another use.
    pub(crate) fn wait(&self, address: IpAddr) -> Duration {
        if self.per_min == 0 {
            return Duration::MAX;
        }
        let buckets = self.buckets.lock();
        let mut copy = buckets.get(&table_key(&buckets, address)).copied().unwrap_or_default();
        let burst = TOKENS_PER_ATTEMPT * self.per_min;
        copy.charge(self.start.elapsed(), TOKENS_PER_ATTEMPT, self.per_min, burst)
    }

    /// Drops the buckets that have refilled completely. Call periodically.
    pub(crate) fn sweep(&self) {
        let now = self.start.elapsed();
        self.buckets.lock().retain(|_, bucket| !bucket.is_full(now));
    }

    fn take(&self, bucket: &mut TokenBucket) -> bool {
        let (now, burst) = (self.start.elapsed(), TOKENS_PER_ATTEMPT * self.per_min);
        self.per_min > 0 && bucket.take(now, TOKENS_PER_ATTEMPT, self.per_min, burst).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_shared_only_within_an_ipv6_prefix() {
        let limiter = AddressLimiter::new(1, &ClientsConfig::default());
        let [first, same, other] =
            ["2001:db8::1", "2001:db8::2", "2001:db8:1::1"].map(|text| text.parse().unwrap());
        assert!(limiter.has_room(first) && limiter.pay(first));
        limiter.sweep();
        assert!(!limiter.has_room(same) && !limiter.pay(same));
        assert!(limiter.pay(other));
        assert!(!AddressLimiter::new(0, &ClientsConfig::default()).pay(other));
    }

    #[test]
    fn exempt_ip_is_never_limited() {
        let exempt = vec!["192.0.2.0/24".parse().unwrap()];
        let limiter = AddressLimiter::new(1, &ClientsConfig { exempt, ..ClientsConfig::default() });
        let address = "192.0.2.1".parse().unwrap();
        assert!((0..3).all(|_| limiter.has_room(address) && limiter.pay(address)));
    }
}
