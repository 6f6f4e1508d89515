//! Client rate limits: token buckets for each IP address and for each connection, and the per-IP
//! connection limit. If a client's IP address is [hidden](super::hidden_ips), each of its
//! connections gets its own per-IP budget.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_policy::{TokenBucket, client_group};

use crate::config::ClientsConfig;
use crate::conn::Conn;
use crate::conn::hidden_ips::HiddenIpDetector;
use crate::conn::rejections::{RejectedShare, Rejections};
use crate::conn::send_limit::SendLimit;
use crate::limits::CLIENTS_MAX;

#[derive(Clone, Copy)]
pub(crate) enum Resource {
    /// Each event costs one token.
    Events,
    /// Each query is charged its estimated cost.
    Queries,
    /// Bytes received from the client.
    Bytes,
}

/// The token buckets of a connection, IPv4 address or IPv6 /64, indexed by [`Resource`].
type Buckets = [Mutex<TokenBucket>; 3];

/// The budget shared by all connections from one IP address.
#[derive(Default)]
struct AddressBudget {
    buckets: Buckets,
    send_limit: Option<Arc<SendLimit>>,
    /// Set if the client's IP is hidden. The refcount tracks the proxy's open connections.
    hidden: Option<Arc<()>>,
}

impl AddressBudget {
    fn new(limits: &ClientsConfig) -> Self {
        let new_limit = |per_s| Arc::new(SendLimit::new(per_s, limits.sent_bytes_burst));
        Self { send_limit: limits.sent_bytes_per_s.map(new_limit), ..Self::default() }
    }
}

/// The budgets of all IP addresses that are connected, or whose buckets are still refilling.
pub(crate) struct Clients {
    shared: Arc<SharedLimits>,
    /// The settings used for addresses in `clients.exempt`.
    unlimited: Arc<SharedLimits>,
    by_group: Mutex<HashMap<IpAddr, Arc<AddressBudget>>>,
    pub(crate) hidden: HiddenIpDetector,
    /// Recent connection attempts, each counted as one user.
    rejections: Mutex<Rejections>,
    attempts: AtomicU64,
}

struct SharedLimits {
    limits: ClientsConfig,
    start: Instant,
}

pub(crate) struct ClientInfo {
    /// The client's IP address, as forwarded by a trusted proxy if there is one.
    pub(crate) address: IpAddr,
    /// `None`: no limit.
    pub(crate) quota: Option<ClientQuota>,
}

impl ClientInfo {
    /// Whether `address` belongs to a proxy or Tor gateway rather than to the client.
    pub(crate) fn is_hidden(&self) -> bool {
        self.quota.as_ref().is_some_and(|quota| quota.per_ip.hidden.is_some())
    }
}

impl Conn {
    /// The key for per-IP rate limits. If the client's IP is hidden, each connection gets a
    /// synthetic /64 in `fd00::/8`.
    pub(crate) fn rate_limit_key(&self) -> IpAddr {
        if !self.client.is_hidden() {
            return self.client.address;
        }
        Ipv6Addr::from_bits(u128::from((0xfd << 56) | self.id.0) << 64).into()
    }
}

/// The budget of one connection. Dropping it unregisters the connection.
pub(crate) struct ClientQuota {
    per_conn: Buckets,
    per_ip: Arc<AddressBudget>,
    shared: Arc<SharedLimits>,
}

impl Clients {
    pub(crate) fn new(limits: ClientsConfig) -> Self {
        let shared = Arc::new(SharedLimits { limits, start: Instant::now() });
        let unlimited =
            Arc::new(SharedLimits { limits: ClientsConfig::default(), start: shared.start });
        Self {
            shared,
            unlimited,
            by_group: Mutex::default(),
            hidden: HiddenIpDetector::default(),
            rejections: Mutex::default(),
            attempts: AtomicU64::new(0),
        }
    }

    pub(crate) fn with_hidden(self, hidden: HiddenIpDetector) -> Self {
        Self { hidden, ..self }
    }

    /// Registers one more connection, unless its address has too many. Addresses beyond
    /// [`CLIENTS_MAX`] share one entry.
    pub(crate) fn register(&self, address: IpAddr) -> Option<ClientQuota> {
        let connections_max = self.shared.limits.connections_max;
        let quota = self.register_up_to(address, connections_max);
        if connections_max.is_some() {
            let attempt = self.attempts.fetch_add(1, Ordering::Relaxed);
            self.rejections.lock().record(attempt, address, quota.is_none());
        }
        quota
    }

    /// Returns a warning if the per-IP limit rejects many connections. Call once a second.
    pub(crate) fn rejections(&self, now: Instant) -> Option<String> {
        let RejectedShare { rejected, users, busiest } = self.rejections.lock().tick(now)?;
        Some(format!(
            "clients.connections_max has rejected {rejected} of {users} recent connections, most of \
             them from {busiest}; raise that limit if many people share the address"
        ))
    }

    pub(crate) fn register_up_to(
        &self,
        address: IpAddr,
        connections_max: Option<usize>,
    ) -> Option<ClientQuota> {
        if self.shared.limits.exempts(address) {
            // An exempt address shares no budget with the rest of its /64.
            return Some(ClientQuota::new(Arc::default(), &self.unlimited));
        }
        if self.hidden.addresses.contains(address) {
            let hidden = Some(self.hidden.register(address));
            let per_ip = AddressBudget { hidden, ..AddressBudget::new(&self.shared.limits) };
            return Some(ClientQuota::new(Arc::new(per_ip), &self.shared));
        }
        let mut by_group = self.by_group.lock();
        let budget = self.budget(&mut by_group, address);
        // Each connection holds one reference, and the table another.
        let connections = Arc::strong_count(budget) - 1;
        (connections < connections_max.unwrap_or(usize::MAX))
            .then(|| ClientQuota::new(Arc::clone(budget), &self.shared))
    }

    /// Looks up an IP address's bandwidth limit, without registering a connection.
    pub(crate) fn send_limit(&self, address: IpAddr) -> Option<Arc<SendLimit>> {
        self.shared.limits.sent_bytes_per_s?;
        if self.shared.limits.exempts(address) || self.hidden.addresses.contains(address) {
            return None;
        }
        self.budget(&mut self.by_group.lock(), address).send_limit.clone()
    }

    fn budget<'a>(
        &self,
        by_group: &'a mut HashMap<IpAddr, Arc<AddressBudget>>,
        address: IpAddr,
    ) -> &'a Arc<AddressBudget> {
        let group = table_key(by_group, address);
        by_group.entry(group).or_insert_with(|| Arc::new(AddressBudget::new(&self.shared.limits)))
    }

    /// Forgets disconnected clients whose buckets have refilled. Call periodically.
    pub(crate) fn sweep(&self) {
        let now = self.shared.start.elapsed();
        let is_full = |bucket: &Mutex<TokenBucket>| bucket.lock().is_full(now);
        let is_in_use = |limit: &Arc<SendLimit>| Arc::strong_count(limit) > 1 || !limit.is_unused();
        self.by_group.lock().retain(|_, budget| {
            Arc::strong_count(budget) > 1
                || !budget.buckets.iter().all(is_full)
                || budget.send_limit.as_ref().is_some_and(is_in_use)
        });
    }
}

/// An IP address's key in a per-client table. Addresses beyond [`CLIENTS_MAX`] share one entry.
pub(super) fn table_key<T>(table: &HashMap<IpAddr, T>, address: IpAddr) -> IpAddr {
    let group = client_group(address);
    let is_full = table.len() >= CLIENTS_MAX && !table.contains_key(&group);
    if is_full { Ipv4Addr::UNSPECIFIED.into() } else { group }
}

impl ClientQuota {
    fn new(per_ip: Arc<AddressBudget>, shared: &Arc<SharedLimits>) -> Self {
        Self { per_conn: Buckets::default(), per_ip, shared: Arc::clone(shared) }
    }

    pub(super) fn send_limit(&self) -> Option<&Arc<SendLimit>> {
        self.per_ip.send_limit.as_ref()
    }

    pub(crate) fn limits_events(&self) -> bool {
        self.buckets(Resource::Events).iter().any(|(rate, ..)| rate.is_some())
    }

    /// Charges even if that overdraws the buckets, and returns the time until they recover.
    pub(crate) fn charge(&self, resource: Resource, cost: u64) -> Duration {
        let waits = self.buckets(resource).map(|(per_s, burst, bucket)| {
            let Some(per_s) = per_s else { return Duration::ZERO };
            bucket.lock().charge(self.shared.start.elapsed(), cost, per_s, burst)
        });
        waits.into_iter().max().unwrap_or_default()
    }

    /// Charges both the connection and its IP address, or neither. The error is the retry delay.
    pub(crate) fn pay(&self, resource: Resource, cost: u64) -> Result<(), Duration> {
        let mut paid: Option<(&Mutex<TokenBucket>, TokenBucket)> = None;
        for (per_s, burst, bucket) in self.buckets(resource) {
            let Some(per_s) = per_s else { continue };
            let mut budget = bucket.lock();
            let before = *budget;
            if budget.take(self.shared.start.elapsed(), cost, per_s, burst).is_err() {
                if let Some((per_conn, before)) = paid {
                    *per_conn.lock() = before;
                }
                drop(budget);
                return Err(self.wait_for(resource, cost));
            }
            paid = Some((bucket, before));
        }
        Ok(())
    }

    /// The time until both buckets hold `cost` tokens. [`Duration::MAX`] if one is too small for that.
    fn wait_for(&self, resource: Resource, cost: u64) -> Duration {
        let waits = self.buckets(resource).map(|(per_s, burst, bucket)| match per_s {
            None => Duration::ZERO,
            Some(_) if cost > burst => Duration::MAX,
            Some(per_s) => {
                let mut copy = *bucket.lock();
                copy.charge(self.shared.start.elapsed(), cost, per_s, burst)
            }
        });
        waits.into_iter().max().unwrap_or_default()
    }

    /// The `(rate, burst, bucket)` of the connection, then of its IP address. A rate of `None`
    /// means no limit.
    fn buckets(&self, resource: Resource) -> [(Option<u64>, u64, &Mutex<TokenBucket>); 2] {
        let per_conn = &self.per_conn[resource as usize];
        let shared = &self.per_ip.buckets[resource as usize];
        let limits = &self.shared.limits;
        match resource {
            Resource::Events => [
                (limits.connection_events_per_s, limits.connection_events_burst, per_conn),
                (limits.events_per_s, limits.events_burst, shared),
            ],
            Resource::Queries => [
                (limits.connection_queries_per_s, limits.connection_queries_burst, per_conn),
                (limits.queries_per_s, limits.queries_burst, shared),
            ],
            Resource::Bytes => [
                (limits.connection_bytes_per_s, limits.connection_bytes_burst, per_conn),
                (limits.bytes_per_s, limits.bytes_burst, shared),
            ],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clients_with_burst_of_three() -> Clients {
        let (events_per_s, events_burst) = (Some(1), 3);
        Clients::new(ClientsConfig { events_per_s, events_burst, ..ClientsConfig::default() })
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// If either bucket rejects a charge, the other is left unchanged.
    #[test]
    fn charge_applies_to_connection_and_ip_buckets() {
        let clients = Clients::new(ClientsConfig {
            events_per_s: Some(1),
            events_burst: 5,
            bytes_per_s: Some(1),
            bytes_burst: 200,
            connection_events_per_s: Some(1),
            connection_events_burst: 3,
            connection_queries_per_s: Some(1),
            connection_queries_burst: 2,
            connection_bytes_per_s: Some(1),
            connection_bytes_burst: 100,
            ..ClientsConfig::default()
        });
        let register = || clients.register(address("192.0.2.1")).unwrap();
        let paid = |quota: &ClientQuota| {
            (0..10).filter(|_| quota.pay(Resource::Events, 1).is_ok()).count()
        };
        let (first, second, third) = (register(), register(), register());
        assert_eq!([&first, &second, &third].map(paid), [3, 2, 0]);
        let own_events = &third.per_conn[Resource::Events as usize];
        assert_eq!(
            *own_events.lock(),
            TokenBucket::default(),
            "refused by the address, it paid nothing"
        );
        assert!(
            third.pay(Resource::Queries, 2).is_ok() && third.pay(Resource::Queries, 1).is_err()
        );
        assert!(
            register().pay(Resource::Queries, 2).is_ok(),
            "the address has no budget for queries"
        );
        assert!(
            first.charge(Resource::Bytes, 100).is_zero()
                && second.charge(Resource::Bytes, 100).is_zero()
        );
        assert!(!first.charge(Resource::Bytes, 1).is_zero(), "its own");
        assert!(!third.charge(Resource::Bytes, 1).is_zero(), "the address's");
    }

    #[test]
    fn exemption_does_not_extend_to_ips_in_same_prefix() {
        let clients = Clients::new(ClientsConfig {
            connections_max: Some(1),
            events_per_s: Some(1),
            queries_per_s: Some(1),
            bytes_per_s: Some(1),
            sent_bytes_per_s: Some(1),
            connection_events_per_s: Some(1),
            connection_queries_per_s: Some(1),
            connection_bytes_per_s: Some(1),
            exempt: vec!["2001:db8::1".parse().unwrap()],
            ..ClientsConfig::default()
        });
        for (from, is_exempt) in [("2001:db8::1", true), ("2001:db8::2", false)] {
            let quota = clients.register(address(from)).unwrap();
            assert_eq!(clients.register(address(from)).is_some(), is_exempt);
            for resource in [Resource::Events, Resource::Queries, Resource::Bytes] {
                assert_eq!(quota.pay(resource, 1 << 25).is_ok(), is_exempt);
            }
            assert_eq!(quota.send_limit().is_none(), is_exempt);
            assert_eq!(clients.send_limit(address(from)).is_none(), is_exempt);
        }
    }

    #[test]
    fn reconnecting_refills_no_bucket() {
        let clients = clients_with_burst_of_three();
        let quota = clients.register(address("192.0.2.1")).unwrap();
        assert_eq!((0..9).filter(|_| quota.pay(Resource::Events, 1).is_ok()).count(), 3);
        drop(quota);
        clients.sweep();
        assert!(clients.register(address("192.0.2.1")).unwrap().pay(Resource::Events, 1).is_err());
        drop(clients.register(address("192.0.2.2")));
        clients.sweep();
        assert_eq!(clients.by_group.lock().len(), 1, "a client with full buckets is forgotten");
    }

    #[test]
    fn reconnecting_refills_no_send_limit() {
        let clients = Clients::new(ClientsConfig {
            sent_bytes_per_s: Some(1),
            sent_bytes_burst: 10_000,
            ..ClientsConfig::default()
        });
        let pays = |from: &str| {
            clients.sweep();
            clients.register(address(from)).unwrap().send_limit().unwrap().try_charge(9_000)
        };
        let addresses = ["2001:db8::1", "2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"];
        assert_eq!(addresses.map(pays), [true, false, false, true]);
    }

    #[test]
    fn new_ips_share_one_budget_when_table_is_full() {
        let clients = clients_with_burst_of_three();
        let addresses = (0..CLIENTS_MAX + 100).map(|at| IpAddr::V4((at as u32 + 1).into()));
        let quotas: Vec<_> = addresses.map(|at| clients.register(at).unwrap()).collect();
        assert_eq!(clients.by_group.lock().len(), CLIENTS_MAX + 1);
        let paid = quotas
            .iter()
            .rev()
            .take(100)
            .filter(|one| one.pay(Resource::Events, 1).is_ok())
            .count();
        assert_eq!(paid, 3);
    }
}
