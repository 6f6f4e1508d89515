//! Schedules the next catch-up.

use std::time::Duration;

use zeolite_client::BACKOFF_MAX;

/// The initial and maximum backoff before a live mirror retries an incomplete catch-up.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// The maximum backoff while the upstream returns no events, since each retry reads its whole history.
const EMPTY_RETRY_MAX: Duration = Duration::from_secs(3600);

/// The retry delay per duplicate that an incomplete catch-up transferred, and its cap. This limits
/// an upstream that can never be fully synced to an average of 10 duplicates per second.
const DELAY_PER_DUPLICATE: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long a `live_only` mirror waits before it retries what has failed.
const LIVE_RETRY_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum DueReason {
    /// Events may have been missed.
    Gap,
    /// The audit or retry timer fired. Previously rejected requests are tried again.
    Timer,
    /// The filters have changed, and only the new chunks need syncing.
    FilterChange,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Schedule {
    audit_interval: Duration,
    has_gap: bool,
    has_filter_change: bool,
    timer: Option<Duration>,
    /// A live event was dropped, so the next catch-up should run soon to recover it.
    is_urgent: bool,
    /// Consecutive incomplete catch-ups.
    failures: u32,
}

impl Schedule {
    pub(in crate::machine) fn new(audit_interval: Duration) -> Self {
        Self { audit_interval, ..Self::default() }
    }

    pub(in crate::machine) fn deadline(&self) -> Option<Duration> {
        self.timer
    }

    pub(in crate::machine) fn record_gap(&mut self) {
        self.has_gap = true;
    }

    pub(in crate::machine) fn on_filter_change(&mut self) {
        self.has_filter_change = true;
    }

    /// Whether a gap or a filter change requires an immediate catch-up.
    pub(in crate::machine) fn is_due(&self) -> bool {
        self.has_gap || self.has_filter_change
    }

    pub(in crate::machine) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(in crate::machine) fn record_lost_event(&mut self, now: Duration) {
        self.is_urgent = true;
        self.timer = self.timer.map(|at| at.min(now + BACKOFF_MAX));
    }

    pub(in crate::machine) fn retry_live(&mut self, now: Duration) {
        self.set_timer(now, LIVE_RETRY_DELAY);
    }

    /// If a catch-up is due, returns the reason and clears it.
    pub(in crate::machine) fn take_due(&mut self, now: Duration) -> Option<DueReason> {
        let has_gap = std::mem::take(&mut self.has_gap);
        let has_filter_change = std::mem::take(&mut self.has_filter_change);
        if self.timer.take_if(|at| now >= *at).is_some() {
            self.is_urgent = false;
            return Some(DueReason::Timer);
        }
        if has_gap {
            Some(DueReason::Gap)
        } else {
            has_filter_change.then_some(DueReason::FilterChange)
        }
    }

    pub(in crate::machine) fn record_success(&mut self, now: Duration) {
        self.failures = 0;
        let wait =
            if std::mem::take(&mut self.is_urgent) { BACKOFF_MAX } else { self.audit_interval };
        self.set_timer(now, wait);
    }

    /// Schedules a retry. `duplicates` is the number of transferred events that the receiver already had.
    pub(in crate::machine) fn record_failure(
        &mut self,
        now: Duration,
        duplicates: u64,
        has_empty_answers: bool,
    ) {
        let retry_max = if has_empty_answers { EMPTY_RETRY_MAX } else { RETRY_MAX };
        let retry =
            (RETRY_MIN * (1 << self.failures.min(10))).min(retry_max).min(self.audit_interval);
        let delay = DELAY_PER_DUPLICATE.saturating_mul(duplicates.try_into().unwrap_or(u32::MAX));
        self.failures += 1;
        self.set_timer(now, retry.max(delay.min(DELAY_MAX)));
    }

    /// Sets the timer but never postpones it, so that frequent gaps cannot delay an audit.
    fn set_timer(&mut self, now: Duration, wait: Duration) {
        self.timer = Some(self.timer.map_or(now + wait, |at| at.min(now + wait)));
    }
}
