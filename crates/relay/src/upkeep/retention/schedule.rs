//! Schedules retention passes, and throttles publishers that outrun eviction.
//!
//! | size of evictable events | next pass starts | delay between batches | publishers |
//! |---|---|---|---|
//! | within the limit | after the period and any backoff | yes | never wait |
//! | over the limit | after the period | no | never wait |
//! | far over the limit | immediately | no | wait if they outrun the pass |

use std::time::Duration;

use crate::ingest::ThrottleScope;
use crate::limits::{
    INGEST_BYTES_MAX, RETENTION_COOLDOWN_FACTOR, RETENTION_DELAY_FACTOR,
    RETENTION_DELAY_FACTOR_BUSY, RETENTION_NET_SHRINK_DIVISOR, SIZE_LIMIT_OVERSHOOT_DIVISOR,
};

/// Caps a batch's measured duration. Delays are multiples of it, so a stalled disk or paused
/// machine could otherwise leave the store over its limit for hours.
const SLICE_TIME_MAX: Duration = Duration::from_secs(1);

/// Tracks one retention pass's progress, to decide on delays and throttling.
pub(super) struct PassSchedule {
    bytes_max: u64,
    start_bytes: u64,
    removed_bytes: u64,
    /// The total time spent on batches that found nothing to remove.
    empty_batch_time: Duration,
}

impl PassSchedule {
    pub(super) fn new(bytes_max: Option<u64>, start_bytes: u64) -> Self {
        let bytes_max = bytes_max.unwrap_or(u64::MAX);
        Self { bytes_max, start_bytes, removed_bytes: 0, empty_batch_time: Duration::ZERO }
    }

    pub(super) fn on_slice(&mut self, removed_bytes: u64, time: Duration) {
        self.removed_bytes += removed_bytes;
        if removed_bytes == 0 {
            self.empty_batch_time += time.min(SLICE_TIME_MAX);
        }
    }

    /// How long to sleep after a batch that took `time`.
    pub(super) fn delay_after_batch(&self, time: Duration, bytes: u64, is_busy: bool) -> Duration {
        let factor = if bytes > self.bytes_max {
            0
        } else if is_busy {
            RETENTION_DELAY_FACTOR_BUSY
        } else {
            RETENTION_DELAY_FACTOR
        };
        time.min(SLICE_TIME_MAX) * factor
    }

    /// Returns which publishers to throttle during the next removal. None are while the store is
    /// shrinking, so that sharply lowering the limit doesn't block writes.
    pub(super) fn publishers_to_throttle(&self, bytes: u64) -> Option<ThrottleScope> {
        let gain = self.removed_bytes / RETENTION_NET_SHRINK_DIVISOR;
        let allowed = self.start_bytes.saturating_sub(gain).max(self.throttle_threshold());
        match bytes.saturating_sub(allowed) {
            0 => None,
            // This much may already have been in flight when heavy publishers were throttled.
            excess if excess <= 2 * INGEST_BYTES_MAX as u64 => Some(ThrottleScope::Heavy),
            _ => Some(ThrottleScope::All),
        }
    }

    /// Whether the next pass should start, given that this one ended `idle_time` ago.
    pub(super) fn is_next_due(&self, bytes: u64, idle_time: Duration, period: Duration) -> bool {
        let is_stuck = self.start_bytes > self.bytes_max && self.removed_bytes == 0;
        if is_stuck || bytes <= self.bytes_max {
            return idle_time >= period.max(self.empty_batch_time * RETENTION_COOLDOWN_FACTOR);
        }
        idle_time >= period || bytes > self.throttle_threshold()
    }

    fn throttle_threshold(&self) -> u64 {
        self.bytes_max.saturating_add(self.bytes_max / SIZE_LIMIT_OVERSHOOT_DIVISOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    /// A pass with a 1,600 MB limit that has spent ten seconds on batches that removed nothing.
    fn schedule(start_mb: u64, removed_mb: u64) -> PassSchedule {
        let mut schedule = PassSchedule::new(Some(1_600 * MB), start_mb * MB);
        (0..10).for_each(|_| schedule.on_slice(0, Duration::from_secs(1)));
        schedule.on_slice(removed_mb * MB, Duration::ZERO);
        schedule
    }

    #[test]
    fn slow_pass_backs_off_only_if_within_limit_or_nothing_was_removed() {
        for (removed_mb, mb, due_s) in
            [(150, 1_600, 200), (150, 1_601, 60), (150, 1_701, 0), (0, 1_701, 200)]
        {
            let schedule = schedule(1_650, removed_mb);
            let period = Duration::from_secs(60);
            let is_due = |s: &u64| schedule.is_next_due(mb * MB, Duration::from_secs(*s), period);
            assert_eq!((0..300).find(is_due), Some(due_s), "{mb} MB");
        }
    }

    #[test]
    fn batches_are_delayed_only_while_within_size_limit() {
        let time = Duration::from_millis(20);
        let pauses =
            [1_600, 1_601].map(|mb| schedule(1_650, 0).delay_after_batch(time, mb * MB, true));
        assert_eq!(pauses, [time * RETENTION_DELAY_FACTOR_BUSY, Duration::ZERO]);
    }

    #[test]
    fn stalled_batch_does_not_postpone_retention() {
        let (stall, period) = (Duration::from_secs(3_600), Duration::from_secs(60));
        let mut schedule = PassSchedule::new(Some(1_600 * MB), 1_500 * MB);
        schedule.on_slice(0, stall);
        assert!(schedule.delay_after_batch(stall, 1_500 * MB, true) <= Duration::from_secs(10));
        assert!(schedule.is_next_due(1_500 * MB, period, period));
    }

    #[test]
    fn publishers_are_throttled_only_if_they_outrun_eviction() {
        for (start_mb, removed_mb, mb, expected) in [
            (1_650, 0, 1_700, None),
            (1_650, 0, 1_701, Some(ThrottleScope::Heavy)),
            (1_650, 0, 1_900, Some(ThrottleScope::All)),
            (9_000, 400, 8_900, None),
            (9_000, 400, 8_901, Some(ThrottleScope::Heavy)),
        ] {
            assert_eq!(
                schedule(start_mb, removed_mb).publishers_to_throttle(mb * MB),
                expected,
                "{mb} MB"
            );
        }
    }
}
