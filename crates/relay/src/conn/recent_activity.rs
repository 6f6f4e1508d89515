//! Recent activity per IP address, including closed connections: resource usage, and stored and
//! rejected events. All are held in bounded memory, survive a reload, and are never persisted.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use zeolite_policy::client_group;
use zeolite_proto::{EventId, PubKey, Timestamp};

use super::rejected_events::RejectedEvents;
use crate::limits::{
    RECENT_ADDRESSES_MAX, RECENT_EVENT_TTL_S, RECENT_EVENTS_MAX, USAGE_PERIOD_S,
    USAGE_WINDOW_PERIODS,
};
use crate::system::clock;

/// These weights equate the limits that `init` sets: 20 events, 200 queries and 5 MB per second.
const EVENT_WEIGHT_BYTES: u64 = 250_000;
const QUERY_WEIGHT_BYTES: u64 = 25_000;

/// The resource usage of a connection or IP address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UsageCounts {
    /// The number of connections opened.
    pub(crate) connects: u64,
    pub(crate) events: u64,
    pub(crate) queries: u64,
    pub(crate) query_us: u64,
    /// Bytes sent plus bytes received.
    pub(crate) bytes: u64,
}

impl UsageCounts {
    /// A score for ranking clients. By bytes alone, any reader would outrank a spammer.
    pub(crate) fn weight(self) -> u64 {
        (self.connects + self.events) * EVENT_WEIGHT_BYTES
            + (self.queries + self.query_us / 1_000) * QUERY_WEIGHT_BYTES
            + self.bytes
    }

    pub(super) fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            connects: operation(self.connects, other.connects),
            events: operation(self.events, other.events),
            queries: operation(self.queries, other.queries),
            query_us: operation(self.query_us, other.query_us),
            bytes: operation(self.bytes, other.bytes),
        }
    }
}

/// A sliding window of usage, with the current period first.
type UsageByPeriod = [UsageCounts; USAGE_WINDOW_PERIODS];

/// An event that a client has stored. It may have been removed since.
#[derive(Clone, Copy)]
pub(crate) struct RecentEvent {
    pub(crate) id: EventId,
    pub(crate) author: KeyPrefix,
    pub(crate) address: IpAddr,
    pub(crate) arrived: Timestamp,
    /// The previous version, if this event replaced one.
    pub(crate) replaced: Option<IdPrefix>,
    /// Whether a member sent the event, signed with a one-time key.
    pub(crate) is_from_member: bool,
}

/// An id prefix that is long enough to distinguish recent events.
pub(crate) type IdPrefix = [u8; 8];

pub(crate) fn id_prefix(id: &EventId) -> IdPrefix {
    std::array::from_fn(|at| id.0[at])
}

/// The start of a key, which rules out most events without a lookup in the store.
pub(crate) type KeyPrefix = [u8; 4];

pub(crate) fn key_prefix(key: &PubKey) -> KeyPrefix {
    std::array::from_fn(|at| key.0[at])
}

pub(crate) struct RecentClients {
    start: Instant,
    /// The number of the current period, counted from `start`.
    period: AtomicU64,
    /// Keyed by IPv4 address or IPv6 /64.
    usage: Mutex<HashMap<IpAddr, UsageByPeriod>>,
    /// Recently stored events, oldest first.
    events: Mutex<VecDeque<RecentEvent>>,
    pub(crate) rejected: RejectedEvents,
}

impl Default for RecentClients {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            period: AtomicU64::new(0),
            usage: Mutex::default(),
            events: Mutex::default(),
            rejected: RejectedEvents::default(),
        }
    }
}

impl RecentClients {
    pub(super) fn add_usage(&self, address: IpAddr, counts: UsageCounts) {
        let mut usage = self.usage.lock();
        if usage.len() >= RECENT_ADDRESSES_MAX {
            // Evict the less active half, so that a flood of addresses cannot hide a heavy user.
            let mut weights: Vec<_> = usage.values().map(|it| total(it).weight()).collect();
            let median = *weights.select_nth_unstable(usage.len() / 2).1;
            usage.retain(|_, periods| total(periods).weight() > median);
        }
        let periods = usage.entry(client_group(address)).or_default();
        periods[0] = periods[0].plus(counts);
    }

    /// Total recent usage for each IPv4 address or IPv6 /64.
    pub(crate) fn usage(&self) -> HashMap<IpAddr, UsageCounts> {
        self.usage.lock().iter().map(|(group, periods)| (*group, total(periods))).collect()
    }

    pub(crate) fn add_events(&self, stored: impl IntoIterator<Item = RecentEvent>) {
        let mut events = self.events.lock();
        for event in stored {
            match events.len() {
                // Allocate once, since doubling would overshoot. Untouched pages use no memory.
                0 => events.reserve_exact(RECENT_EVENTS_MAX),
                RECENT_EVENTS_MAX => _ = events.pop_front(),
                _ => {}
            }
            events.push_back(event);
        }
    }

    /// The recent events that satisfy the predicate, newest first.
    pub(crate) fn events(&self, predicate: impl Fn(&RecentEvent) -> bool) -> Vec<RecentEvent> {
        self.events.lock().iter().rev().copied().filter(predicate).collect()
    }

    /// Expires old usage and events. Call once a second.
    pub(crate) fn tick(&self, now: Instant) {
        self.forget_old(now, clock::steady());
    }

    fn forget_old(&self, now: Instant, steady: Timestamp) {
        let mut events = self.events.lock();
        while events
            .pop_front_if(|event| event.arrived.0 + RECENT_EVENT_TTL_S <= steady.0)
            .is_some()
        {}
        drop(events);
        let period = now.duration_since(self.start).as_secs() / USAGE_PERIOD_S;
        let passed = period.saturating_sub(self.period.swap(period, Ordering::Relaxed));
        if passed > 0 {
            self.rejected.forget_before(steady.saturating_sub(RECENT_EVENT_TTL_S - USAGE_PERIOD_S));
        }
        for _ in 0..USAGE_WINDOW_PERIODS.min(passed as usize) {
            self.usage.lock().retain(|_, periods| {
                periods.rotate_right(1);
                periods[0] = UsageCounts::default();
                total(periods) != UsageCounts::default()
            });
        }
    }
}

fn total(periods: &UsageByPeriod) -> UsageCounts {
    periods.iter().copied().fold(UsageCounts::default(), UsageCounts::plus)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::*;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

    fn events(events: u64) -> UsageCounts {
        UsageCounts { events, ..UsageCounts::default() }
    }

    fn recent_event(number: u8) -> RecentEvent {
        RecentEvent {
            id: EventId([number; 32]),
            author: [number; 4],
            address: ADDRESS,
            arrived: Timestamp(0),
            replaced: None,
            is_from_member: false,
        }
    }

    #[test]
    fn usage_expires_after_15_minutes_and_events_after_a_day() {
        let recent = RecentClients::default();
        recent.add_usage(ADDRESS, events(1));
        recent.add_events([recent_event(1)]);
        for (seconds, addresses, events) in
            [(899, 1, 1), (900, 0, 1), (86_399, 0, 1), (86_400, 0, 0)]
        {
            recent.forget_old(recent.start + Duration::from_secs(seconds), Timestamp(seconds));
            assert_eq!((recent.usage().len(), recent.events(|_| true).len()), (addresses, events));
        }
    }

    #[test]
    fn ip_flood_neither_overflows_table_nor_evicts_heavy_user() {
        let recent = RecentClients::default();
        recent.add_usage(ADDRESS, events(2));
        for number in 0..2 * RECENT_ADDRESSES_MAX as u32 {
            recent.add_usage(Ipv4Addr::from_bits(number).into(), events(1));
        }
        let usage = recent.usage();
        assert!(usage.len() <= RECENT_ADDRESSES_MAX);
        assert_eq!(usage[&ADDRESS], events(2));
    }

    #[test]
    fn oldest_event_is_evicted_when_full() {
        let recent = RecentClients::default();
        recent.add_events([recent_event(1)]);
        recent.add_events(std::iter::repeat_n(recent_event(2), RECENT_EVENTS_MAX));
        assert_eq!(recent.events(|_| true).len(), RECENT_EVENTS_MAX);
        assert!(recent.events(|event| event.id == EventId([1; 32])).is_empty());
    }
}
