//! How often comparisons are tried again or split, until that counts as hopeless.

use std::time::Duration;

use zeolite_client::Backoff;

/// Sessions in a row that either side ends early until NIP-77 is given up.
const INTERRUPTIONS_MAX: u32 = 6;

/// Failures of the local side in a row until the catch-up ends.
const LOCAL_FAILURES_MAX: u32 = 5;

/// Single seconds that are too large until the upstream counts as one that refuses every size.
const LARGE_SECONDS_MAX: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Retries {
    jitter: f64,
    pub interruptions: u32,
    local_failures: u32,
    backoff: Backoff,
    /// No comparison begins before this time.
    pub resume_at: Duration,
}

impl Retries {
    pub(super) fn new(jitter: f64) -> Self {
        Self { jitter, ..Self::default() }
    }

    pub(super) fn pause(&mut self, now: Duration) {
        self.resume_at = now + self.backoff.next(self.jitter);
    }

    /// False if there were too many. One that came with a lost connection does not count.
    pub(super) fn note_interruption(&mut self, is_connected: bool) -> bool {
        self.interruptions += u32::from(is_connected);
        self.interruptions <= INTERRUPTIONS_MAX
    }

    /// False if there were too many.
    pub(super) fn note_local_failure(&mut self) -> bool {
        self.local_failures += 1;
        self.local_failures < LOCAL_FAILURES_MAX
    }

    pub(super) fn note_success(&mut self) {
        *self = Self { resume_at: self.resume_at, ..Self::new(self.jitter) };
    }
}

#[derive(Debug)]
pub(super) struct Splits {
    left: usize,
    pub large_seconds: u32,
}

impl Splits {
    pub(super) fn new(windows_max: usize) -> Self {
        Self { left: windows_max, large_seconds: 0 }
    }

    /// False if the upstream seems to refuse every size.
    pub(super) fn take_one(&mut self) -> bool {
        self.left = self.left.saturating_sub(1);
        self.left > 0 && self.large_seconds < LARGE_SECONDS_MAX
    }
}
