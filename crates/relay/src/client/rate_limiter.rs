//! Charges a client for its messages, and pauses reading when it exceeds its rate limit.
//!
//! Rejecting a message is cheap, but waking the task and writing the reply cost ten times as much.
//! So after a rejection, the socket is not read until the client has enough tokens, or for at most
//! [`OVER_BUDGET_PAUSE_MAX`]. Excess messages sent in the meantime are rejected in one batch.
//!
//! The pauses are jittered. Otherwise, clients rejected together would resume together (a
//! thundering herd), and delay well-behaved clients every time.

use std::time::Duration;

use metrics::Counter;
use zeolite_proto::Reason;

use crate::conn::rate_limits::{ClientQuota, Resource};
use crate::limits::{OVER_BUDGET_PAUSE_JITTER, OVER_BUDGET_PAUSE_MAX, REJECTIONS_PER_PAUSE};
use crate::metrics::OverBudgetCounters;
use crate::system::random_bytes;

/// Per-connection limiter state. Keep it small, since every idle connection has one.
#[derive(Default)]
pub(super) struct LimiterState {
    /// Rejections since the last pause.
    rejections: u16,
    pause_ms: u16,
    /// When the message that was last rejected would be accepted, or 0 if never.
    wait_ms: u32,
    /// Whether the current `EVENT` message has already been charged.
    pub(super) is_event_charged: bool,
}

pub(super) struct RateLimiter<'a> {
    pub(super) state: &'a mut LimiterState,
    /// `None`: no limit.
    pub(super) quota: Option<&'a ClientQuota>,
    pub(super) counters: &'a OverBudgetCounters,
}

/// Whether the current socket read may have unhandled messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadBacklog {
    More,
    Empty,
}

impl LimiterState {
    /// The reason to send for the charge that has just failed.
    pub(super) fn rejection(&self) -> Reason {
        let wait = Duration::from_millis(self.wait_ms.into());
        Reason::rate_limited("you are sending too fast; slow down", wait)
    }

    /// How long to stop reading, if a pause is due. After a rejection, it is due at the end of the
    /// current read, or sooner if rejections pile up.
    pub(super) fn pause(&mut self, backlog: ReadBacklog) -> Option<Duration> {
        if self.pause_ms == 0
            || backlog == ReadBacklog::More && self.rejections < REJECTIONS_PER_PAUSE
        {
            return None;
        }
        self.rejections = 0;
        let random = u64::from_ne_bytes(random_bytes()) as f64 / u64::MAX as f64;
        let longest = OVER_BUDGET_PAUSE_MAX.mul_f64(1.0 - random * OVER_BUDGET_PAUSE_JITTER);
        Some(longest.min(Duration::from_millis(std::mem::take(&mut self.pause_ms).into())))
    }
}

impl RateLimiter<'_> {
    pub(super) fn limits_events(&self) -> bool {
        self.quota.is_some_and(ClientQuota::limits_events)
    }

    /// Charges for one event. Returns false if the client is over its limit.
    pub(super) fn try_charge_event(&mut self) -> bool {
        self.pay(Resource::Events, 1, &self.counters.events)
    }

    /// Charges for a query. Returns false if the client is over its limit.
    pub(super) fn try_charge_query(&mut self, cost: u64) -> bool {
        self.pay(Resource::Queries, cost, &self.counters.queries)
    }

    /// Charges for received bytes, and returns how long to wait before the next read.
    pub(super) fn charge_bytes(&self, bytes: usize) -> Option<Duration> {
        self.charge(Resource::Bytes, bytes as u64).inspect(|_| self.counters.bytes.increment(1))
    }

    /// Charges even if that overdraws the bucket, and returns how long the client must then wait.
    pub(super) fn charge(&self, resource: Resource, cost: u64) -> Option<Duration> {
        Some(self.quota?.charge(resource, cost)).filter(|wait| !wait.is_zero())
    }

    fn pay(&mut self, resource: Resource, cost: u64, counter: &Counter) -> bool {
        let paid = self.quota.map(|quota| quota.pay(resource, cost));
        let Some(Err(wait)) = paid else { return true };
        counter.increment(1);
        self.state.rejections = self.state.rejections.saturating_add(1);
        self.state.wait_ms = u32::try_from(wait.as_millis() + 1).unwrap_or(0);
        let pause_ms = wait.min(OVER_BUDGET_PAUSE_MAX).as_millis().max(1);
        self.state.pause_ms = u16::try_from(pause_ms).expect("the longest pause is under a minute");
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClientsConfig;
    use crate::conn::rate_limits::Clients;
    use crate::metrics::Metrics;

    #[test]
    fn rejections_pause_reading_with_jitter() {
        const OVER_BURST_COST: u64 = 1_000;
        let counters = Metrics::default().over_budget;
        let (queries_per_s, queries_burst) = (Some(1), 10);
        let limits = ClientsConfig { queries_per_s, queries_burst, ..ClientsConfig::default() };
        let clients = Clients::new(limits);
        let quota = clients.register("192.0.2.1".parse().unwrap()).unwrap();
        let mut state = LimiterState::default();
        let pay = |state: &mut LimiterState, cost: u64| {
            RateLimiter { state, quota: Some(&quota), counters: &counters }.try_charge_query(cost)
        };
        assert!(pay(&mut state, 1));
        assert_eq!(state.pause(ReadBacklog::Empty), None);
        assert!(!pay(&mut state, OVER_BURST_COST));
        assert_eq!(state.pause(ReadBacklog::More), None);
        let is_long = |pause: Option<Duration>| {
            let least = OVER_BUDGET_PAUSE_MAX / 2;
            pause.is_some_and(|pause| (least..=OVER_BUDGET_PAUSE_MAX).contains(&pause))
        };
        assert!(is_long(state.pause(ReadBacklog::Empty)));
        assert_eq!(state.pause(ReadBacklog::Empty), None);
        assert!((0..REJECTIONS_PER_PAUSE).all(|_| !pay(&mut state, OVER_BURST_COST)));
        assert!(
            is_long(state.pause(ReadBacklog::More)),
            "a flood does not wait until there is nothing to read"
        );
        let pauses = (0..64).map(|_| {
            assert!(!pay(&mut state, OVER_BURST_COST));
            state.pause(ReadBacklog::Empty).filter(|pause| is_long(Some(*pause)))
        });
        let pauses: std::collections::BTreeSet<_> = pauses.map(Option::unwrap).collect();
        assert!(pauses.len() > 32, "clients that are refused together do not return together");
        let mut free = RateLimiter { state: &mut state, quota: None, counters: &counters };
        assert!(free.try_charge_query(OVER_BURST_COST) && free.try_charge_event());
        assert!(free.charge_bytes(usize::MAX).is_none() && !free.limits_events());
        assert_eq!(state.pause(ReadBacklog::Empty), None);
    }
}
