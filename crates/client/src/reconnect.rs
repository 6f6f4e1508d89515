//! Decides when to reconnect to a relay, and when to give up. Sans-IO.
//!
//! Every delay is an exponential backoff, which only a connection that makes progress resets. A client that
//! may give up does so for one of two reasons:
//!
//! - Several connections in a row have opened, and made no progress.
//! - Dials have failed for a retry period, counted from the first failure. Nearly half of all listed relays are
//!   dead, and a configured URL may be mistyped. So the whole timeout is spent only on a relay that the run
//!   depends on, and by default only on failures that are likely to pass.

use std::time::Duration;

use crate::connector::DialFailure;
use crate::pacer::Backoff;

/// Consecutive connections without progress after which a client gives up.
const STALLED_CONNECTIONS_MAX: u32 = 5;

/// The connections that a collector opens to a relay that has never responded.
const SILENT_CONNECTIONS_MAX: u32 = 2;

/// Retry period for a collector's relay. It allows only two retries, as it ties up a socket.
const SHORT_RETRY_PERIOD: Duration = Duration::from_secs(1);

/// Retry period for a mirror's only upstream, which may still be starting up.
const STARTUP_RETRY_PERIOD: Duration = Duration::from_secs(5);

/// Retry period for a server that is up, but limits connections.
const BUSY_RETRY_PERIOD: Duration = Duration::from_secs(10);

/// Caps the backoff in a retry period, so that a flaky relay gets ten attempts within the default
/// timeout. It always applies to a publisher, whose user is waiting.
const DELAY_MAX: Duration = Duration::from_secs(5);

/// How much the run depends on a relay, which determines how long it is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayRole {
    /// A live mirror's only upstream, or its destination. It is retried forever.
    Followed,
    /// The only upstream, or the destination, of a mirror that runs once.
    Sole,
    /// One of a collector's relays. The collector schedules later attempts itself.
    Collected {
        /// The relay was discovered in a relay list, rather than configured.
        is_listed: bool,
        /// This is a one-shot run, and the relay is configured or a configured person's.
        is_essential: bool,
    },
    /// The relay of a [`Publisher`](crate::Publisher).
    Published,
}

/// The reconnect policy for one relay, and the failures that it has seen.
#[derive(Debug)]
pub struct ReconnectPolicy {
    role: RelayRole,
    timeout: Duration,
    is_timeout_raised: bool,
    jitter: f64,
    backoff: Backoff,
    connections: u32,
    /// The connections that have ended since the last progress, and when the first one did.
    stalled_connections: u32,
    stalled_since: Duration,
    /// The dials that have failed since the last progress.
    failed_dials: u32,
    outage: Option<Outage>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Duration,
    deadline: Duration,
}

impl ReconnectPolicy {
    /// `is_timeout_raised` means that the user has asked to wait out any outage of an essential relay.
    pub fn new(role: RelayRole, timeout: Duration, is_timeout_raised: bool, jitter: f64) -> Self {
        Self {
            role,
            timeout,
            is_timeout_raised,
            jitter,
            backoff: Backoff::default(),
            connections: 0,
            stalled_connections: 0,
            stalled_since: Duration::ZERO,
            failed_dials: 0,
            outage: None,
        }
    }

    /// Changes the role. Call it before the first connection.
    pub fn set_role(&mut self, role: RelayRole) {
        self.role = role;
    }

    /// The number of consecutive connections without progress.
    pub fn stalled_connections(&self) -> u32 {
        self.stalled_connections
    }

    /// Like [`Self::stalled_connections`], including failed dials.
    pub fn failures(&self) -> u32 {
        self.stalled_connections.saturating_add(self.failed_dials)
    }

    /// Records that a connection has opened.
    pub fn on_connected(&mut self) {
        self.connections = self.connections.saturating_add(1);
        self.outage = None;
    }

    /// Records that a connection has ended.
    pub fn on_disconnected(&mut self, has_progressed: bool, now: Duration) {
        self.stalled_connections = self.stalled_connections.saturating_add(1);
        if has_progressed {
            self.stalled_connections = 0;
            self.failed_dials = 0;
            self.backoff.reset();
        }
        if self.stalled_connections <= 1 {
            self.stalled_since = now;
        }
    }

    /// Whether to give up after [`Self::on_disconnected`]. `has_answered` is true if the relay has ever
    /// responded to a message.
    pub fn is_exhausted(&self, has_answered: bool, now: Duration) -> bool {
        let is_silent = matches!(self.role, RelayRole::Collected { .. })
            && self.connections >= SILENT_CONNECTIONS_MAX
            && self.stalled_connections > 0
            && !has_answered;
        let is_patient = self.role == RelayRole::Followed
            || (self.is_persistent() && now - self.stalled_since < self.timeout);
        !is_patient && (is_silent || self.stalled_connections >= STALLED_CONNECTIONS_MAX)
    }

    /// Records a failed dial, and returns whether to try again.
    pub fn on_dial_failed(
        &mut self,
        failure: &DialFailure,
        is_transient: bool,
        now: Duration,
    ) -> bool {
        self.failed_dials = self.failed_dials.saturating_add(1);
        if self.role == RelayRole::Followed {
            return true;
        }
        let outage = self.outage.unwrap_or(Outage { since: now, deadline: now });
        let Some(period) = self.retry_period(failure, is_transient, now - outage.since) else {
            return false;
        };
        let deadline = outage.deadline.max(outage.since.saturating_add(period.min(self.timeout)));
        self.outage = Some(Outage { deadline, ..outage });
        now < deadline
    }

    /// Returns the delay before the next dial. The last one of a retry period is made at its end.
    pub fn next_delay(&mut self, now: Duration) -> Duration {
        let backoff = self.backoff.next(self.jitter);
        match self.outage {
            Some(outage) => backoff.min(DELAY_MAX).min(outage.deadline.saturating_sub(now)),
            None if self.role == RelayRole::Published => backoff.min(DELAY_MAX),
            None => backoff,
        }
    }

    fn is_persistent(&self) -> bool {
        self.is_timeout_raised && self.is_essential()
    }

    fn is_essential(&self) -> bool {
        !matches!(self.role, RelayRole::Collected { is_essential: false, .. })
    }

    /// How long to keep dialling. `None` means give up immediately, even during a retry period.
    fn retry_period(
        &self,
        failure: &DialFailure,
        is_transient: bool,
        elapsed: Duration,
    ) -> Option<Duration> {
        // A relay that was there a moment ago is probably restarting.
        let has_connected = self.connections > 0;
        let is_transient = is_transient || has_connected;
        match (failure, self.role) {
            (DialFailure::Busy(pause), RelayRole::Published) if !has_connected => {
                (elapsed.saturating_add(*pause) < self.timeout).then_some(self.timeout)
            }
            (_, RelayRole::Published) => is_transient.then_some(self.timeout),
            (DialFailure::Forbidden | DialFailure::Denied | DialFailure::Moved(_), _) => None,
            (DialFailure::Busy(pause), RelayRole::Collected { .. }) if *pause > self.timeout => {
                None
            }
            _ if self.is_persistent() || (is_transient && self.is_essential()) => {
                Some(self.timeout)
            }
            (DialFailure::Busy(_), _) => Some(BUSY_RETRY_PERIOD),
            (_, RelayRole::Followed | RelayRole::Sole) => Some(STARTUP_RETRY_PERIOD),
            (_, RelayRole::Collected { is_listed: true, .. }) if !is_transient => {
                Some(Duration::ZERO)
            }
            (_, RelayRole::Collected { .. }) => Some(SHORT_RETRY_PERIOD),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sole upstream, a collector's configured upstream, a configured person's relay, a follow's relay,
    /// and a publisher's relay.
    const ROLES: [RelayRole; 5] = [
        RelayRole::Sole,
        RelayRole::Collected { is_listed: false, is_essential: true },
        RelayRole::Collected { is_listed: true, is_essential: true },
        RelayRole::Collected { is_listed: true, is_essential: false },
        RelayRole::Published,
    ];

    fn policy(role: RelayRole, timeout_s: u64) -> ReconnectPolicy {
        ReconnectPolicy::new(role, Duration::from_secs(timeout_s), timeout_s > 30, 1.0)
    }

    fn seconds_of_retries(
        policy: &mut ReconnectPolicy,
        failure: &DialFailure,
        is_transient: bool,
    ) -> u64 {
        let mut now = Duration::ZERO;
        while policy.on_dial_failed(failure, is_transient, now) {
            now += policy.next_delay(now);
        }
        now.as_secs()
    }

    /// Counts the connections without progress that are made, up to 100.
    fn stalled_connections(mut policy: ReconnectPolicy, has_answered: bool) -> usize {
        let mut now = Duration::ZERO;
        let gives_up = |_: &usize| {
            policy.on_connected();
            policy.on_disconnected(false, now);
            let is_exhausted = policy.is_exhausted(has_answered, now);
            now += policy.next_delay(now);
            is_exhausted
        };
        (1..100).find(gives_up).unwrap_or(100)
    }

    #[test]
    fn retry_period_depends_on_failure_role_and_timeout() {
        for (failure, is_transient, timeout_s, expected) in [
            (DialFailure::NoRelay, true, 30, [30, 30, 30, 1, 30]),
            (DialFailure::Unreachable, true, 300, [300, 300, 300, 1, 300]),
            (DialFailure::Busy(Duration::ZERO), true, 30, [30, 30, 30, 10, 30]),
            (DialFailure::Busy(Duration::ZERO), true, 2, [2; 5]),
            (DialFailure::Busy(Duration::from_secs(60)), true, 30, [30, 0, 0, 0, 0]),
            (DialFailure::Unreachable, false, 30, [5, 1, 0, 0, 0]),
            (DialFailure::Unreachable, false, 300, [300, 300, 300, 0, 0]),
            (DialFailure::Denied, false, 300, [0; 5]),
        ] {
            let seconds =
                |role| seconds_of_retries(&mut policy(role, timeout_s), &failure, is_transient);
            assert_eq!(ROLES.map(seconds), expected, "{failure:?} in {timeout_s} s");
        }
    }

    #[test]
    fn closed_port_is_transient_after_a_connection() {
        for role in [RelayRole::Sole, RelayRole::Published] {
            let mut policy = policy(role, 30);
            policy.on_connected();
            assert_eq!(seconds_of_retries(&mut policy, &DialFailure::Unreachable, false), 30);
        }
    }

    #[test]
    fn stalled_connections_are_limited_unless_the_relay_is_followed() {
        let connections = |role, timeout_s, has_answered| {
            stalled_connections(policy(role, timeout_s), has_answered)
        };
        assert_eq!(ROLES.map(|role| connections(role, 30, true)), [5; 5]);
        assert_eq!(ROLES.map(|role| connections(role, 30, false)), [5, 2, 2, 2, 5]);
        assert_eq!(connections(RelayRole::Sole, 300, true), 12);
        assert_eq!(connections(RelayRole::Followed, 30, false), 100);
    }
}
