//! Slow start and backoff for uploads to rate-limited relays. [`crate::pacer`] paces requests.
//!
//! A burst starts with one event in flight, and the upload pauses at each rate limit. If the relay still rejects
//! after a pause, the next pause is longer, and otherwise it is shorter.
//!
//! Some relays ban a client at its tenth rejection in a row. A limit that shows during the slow start costs at most
//! nine: the seven events in flight, and two retries before a pause of a whole minute.
//!
//! Invalid events do not end the slow start: a relay may reject hundreds of them before its limiter
//! sees one. Duplicates do count, or a repeated import would stay at seven events per round trip.

use std::time::Duration;

/// The backoff schedule. Short delays suit per-second limits. It then jumps to a minute, because
/// nostream counts rejected events too, and resets its count only after a minute of silence.
const BACKOFF_STEPS_MS: [u64; 7] = [250, 500, 1_000, 2_000, 4_000, 61_000, 122_000];

/// The index of the last delay under a minute in `BACKOFF_STEPS_MS`.
const LAST_SHORT_BACKOFF_STEP: usize = 4;

/// The slow start of a burst lasts for this many responses, which costs a bulk upload 18 round trips.
const SLOW_START_RESPONSES: u32 = 128;
const SLOW_START_IN_FLIGHT_MAX: u32 = 7;

/// A bulk upload may wait this long for its source without another slow start.
const BULK_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// After a rate limit, the in-flight window grows by one per this many responses. Growth is slow
/// because the whole window is rejected when the limit is hit again.
const RESPONSES_PER_WINDOW_INCREMENT: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The current index into `BACKOFF_STEPS_MS`, or `None` before the first rate limit.
    backoff_step: Option<usize>,
    /// The end of the latest backoff.
    pub resume_at: Duration,
    /// When the current series of rate-limit rejections began.
    pub stalled_at: Duration,
    /// Responses, other than rate limits, to events sent since the latest backoff.
    responses_since_backoff: u32,
    /// When the latest response other than a rate limit arrived.
    last_response_at: Duration,
    consecutive_rejections: usize,
    /// `None` until the relay's quota has refilled and been used up again.
    refills: Option<RefillStats>,
}

/// Statistics for estimating the relay's sustained rate. They start once the first quota refill is
/// used up, because the initial burst and the first wait would skew the estimate.
#[derive(Clone, Copy, Debug)]
struct RefillStats {
    since: Duration,
    responses: u32,
    latest_responses: u32,
}

impl Throttle {
    pub(super) fn is_rate_limited(&self) -> bool {
        self.backoff_step.is_some()
    }

    pub(super) fn in_flight_max(&self) -> usize {
        let responses = self.responses_since_backoff;
        let per_event = if self.is_rate_limited() { RESPONSES_PER_WINDOW_INCREMENT } else { 2 };
        let allowed = 1 + responses / per_event;
        if self.is_bulk() {
            usize::MAX
        } else if responses < SLOW_START_RESPONSES {
            allowed.min(SLOW_START_IN_FLIGHT_MAX) as usize
        } else {
            allowed as usize
        }
    }

    /// Whether the slow start has ended without a rate limit.
    fn is_bulk(&self) -> bool {
        !self.is_rate_limited() && self.responses_since_backoff >= SLOW_START_RESPONSES
    }

    /// Ends the burst once every event has its outcome. A bulk upload may only be waiting for its source.
    pub(super) fn on_drained(&mut self) {
        if !self.is_bulk() {
            *self = Self::default();
        }
    }

    /// Ends a bulk upload that has had nothing in flight for too long.
    pub(super) fn on_idle(&mut self, now: Duration) {
        if self.is_bulk() && now >= self.last_response_at + BULK_IDLE_TIMEOUT {
            *self = Self::default();
        }
    }

    /// The mean time per event, or the projected mean after the current backoff if that is higher.
    pub(super) fn time_per_event(&self) -> Option<Duration> {
        let RefillStats { since, responses, latest_responses } = self.refills?;
        let measured = self.stalled_at.saturating_sub(since).checked_div(responses)?;
        let least =
            self.resume_at.saturating_sub(since) / responses.saturating_add(latest_responses);
        Some(least.max(measured))
    }

    pub(super) fn on_response(&mut self, sent_at: Duration, now: Duration) {
        if sent_at >= self.resume_at {
            self.responses_since_backoff = self.responses_since_backoff.saturating_add(1);
            self.last_response_at = now;
            self.consecutive_rejections = 0;
        }
    }

    /// Records an `invalid:` response. Relays may validate events before applying the rate limit, so
    /// these open the window but do not end the slow start, and a few of them do not reset the count
    /// of consecutive rejections.
    pub(super) fn on_invalid(&mut self, sent_at: Duration, now: Duration) {
        let consecutive_rejections = self.consecutive_rejections;
        let responses = self.responses_since_backoff;
        self.on_response(sent_at, now);
        if (RESPONSES_PER_WINDOW_INCREMENT..SLOW_START_RESPONSES).contains(&responses) {
            self.responses_since_backoff = responses;
        }
        if self.responses_since_backoff < RESPONSES_PER_WINDOW_INCREMENT {
            self.consecutive_rejections = consecutive_rejections;
        }
    }

    /// Starts a backoff of at least `retry_delay`, unless the rejected event was sent before the
    /// previous backoff ended.
    pub(super) fn on_rate_limited(
        &mut self,
        sent_at: Duration,
        now: Duration,
        retry_delay: Option<Duration>,
    ) {
        self.consecutive_rejections += 1;
        if sent_at < self.resume_at {
            return;
        }
        let responses = std::mem::take(&mut self.responses_since_backoff);
        if responses > 0 && self.is_rate_limited() {
            self.record_refill(responses, now);
        }
        let backoff_step = match self.backoff_step {
            None => {
                self.stalled_at = now;
                0
            }
            Some(backoff_step) if self.consecutive_rejections > 1 => {
                // Events that were rejected together use up the short pauses, as if each had been a retry.
                let step_min = (self.consecutive_rejections - 1).min(LAST_SHORT_BACKOFF_STEP);
                (backoff_step + 1).clamp(step_min, BACKOFF_STEPS_MS.len() - 1)
            }
            Some(backoff_step) => backoff_step.saturating_sub(1),
        };
        let pause = Duration::from_millis(BACKOFF_STEPS_MS[backoff_step])
            .max(retry_delay.unwrap_or_default());
        self.backoff_step = Some(backoff_step);
        self.resume_at = now + pause;
    }

    fn record_refill(&mut self, latest_responses: u32, now: Duration) {
        self.stalled_at = now;
        self.refills = Some(match self.refills {
            None => RefillStats { since: now, responses: 0, latest_responses },
            Some(RefillStats { since, responses, .. }) => RefillStats {
                since,
                responses: responses.saturating_add(latest_responses),
                latest_responses,
            },
        });
    }
}
