//! When the next catch-up begins.

use std::time::Duration;

use zeolite_client::BACKOFF_MAX;

/// The first and the longest wait until a live mirror tries again what it could not complete.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(600);

/// By how much each event that an incomplete catch-up has read again delays the next, and the longest
/// delay. So an upstream that can never be read whole sends 10 such events a second on average.
const DELAY_PER_REPETITION: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// Events may have been missed.
    Gap,
    /// An audit or a retry, which gives everything another chance that was refused.
    Timer,
    /// The filters have changed, and only their new pieces are due.
    Addition,
}

#[derive(Debug, Default)]
pub(super) struct Schedule {
    audit: Duration,
    has_gap: bool,
    has_addition: bool,
    timer: Option<Duration>,
    /// A new event was lost, and the next catch-up should find it soon.
    is_urgent: bool,
    /// Incomplete catch-ups in a row.
    failures: u32,
}

impl Schedule {
    pub(super) fn new(audit: Duration) -> Self {
        Self { audit, ..Self::default() }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        self.timer
    }

    pub(super) fn note_gap(&mut self) {
        self.has_gap = true;
    }

    pub(super) fn note_addition(&mut self) {
        self.has_addition = true;
    }

    /// Whether a catch-up begins as soon as it can.
    pub(super) fn is_due(&self) -> bool {
        self.has_gap || self.has_addition
    }

    pub(super) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(super) fn note_lost_event(&mut self, now: Duration) {
        self.is_urgent = true;
        self.timer = self.timer.map(|at| at.min(now + BACKOFF_MAX));
    }

    /// Why a catch-up begins now, if one does.
    pub(super) fn take_due(&mut self, now: Duration) -> Option<Due> {
        let has_gap = std::mem::take(&mut self.has_gap);
        let has_addition = std::mem::take(&mut self.has_addition);
        if self.timer.take_if(|at| now >= *at).is_some() {
            self.is_urgent = false;
            return Some(Due::Timer);
        }
        if has_gap { Some(Due::Gap) } else { has_addition.then_some(Due::Addition) }
    }

    pub(super) fn note_success(&mut self, now: Duration) {
        self.failures = 0;
        let wait = if std::mem::take(&mut self.is_urgent) { BACKOFF_MAX } else { self.audit };
        self.set_timer(now, wait);
    }

    /// `repetitions` is the number of events that came although the local side had them.
    pub(super) fn note_failure(&mut self, now: Duration, repetitions: u64) {
        let retry = (RETRY_MIN * (1 << self.failures.min(10))).min(RETRY_MAX).min(self.audit);
        let delay = DELAY_PER_REPETITION.saturating_mul(repetitions.try_into().unwrap_or(u32::MAX));
        self.failures += 1;
        self.set_timer(now, retry.max(delay.min(DELAY_MAX)));
    }

    /// Catch-ups after gaps do not put the timer off.
    fn set_timer(&mut self, now: Duration, wait: Duration) {
        self.timer = Some(self.timer.map_or(now + wait, |at| at.min(now + wait)));
    }
}
