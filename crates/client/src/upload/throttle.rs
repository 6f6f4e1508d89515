//! The pace of events at a relay that limits their rate. Requests have [their own](crate::pace).
//!
//! Events go one at a time until the relay refuses one, and then the upload pauses. A pause after which the
//! relay still refuses is followed by the next longer one, and any other by the next shorter one.

use std::time::Duration;

/// The short pauses are for limits by the second. nostream counts refused events too, and forgets its count
/// after a silent minute, so tries in between would only prolong the wait.
const PAUSES_MS: [u64; 7] = [250, 500, 1_000, 2_000, 4_000, 61_000, 122_000];

/// Answers since a pause for each further event in flight. All in flight are refused at the next limit.
const ANSWERS_PER_EVENT_IN_FLIGHT: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Throttle {
    /// The index of the latest pause; `None` until the relay has shown a limit.
    step: Option<usize>,
    resume_at: Duration,
    /// As `resume_at`, until the upload has gone on.
    pub paused_until: Option<Duration>,
    /// The time of the first refusal, and of the first one since the latest answer.
    limited_at: Duration,
    pub stalled_at: Duration,
    /// Answers that were no rate limit: since the latest pause, and between the first pause and that.
    recent_answers: u32,
    earlier_answers: u32,
    /// The answers before the first pause.
    burst: u32,
}

impl Throttle {
    pub(super) fn in_flight_max(&self) -> usize {
        let allowed = 1 + self.recent_answers / ANSWERS_PER_EVENT_IN_FLIGHT;
        if self.step.is_some() { allowed as usize } else { usize::MAX }
    }

    /// The mean so far, and no less than if the latest pause allowed another burst like the first.
    pub(super) fn time_per_event(&self) -> Option<Duration> {
        let measured = (self.stalled_at - self.limited_at).checked_div(self.earlier_answers);
        let answers = self.earlier_answers.saturating_add(self.burst).max(1);
        let least = (self.resume_at - self.limited_at) / answers;
        self.step.map(|_| least.max(measured.unwrap_or_default()))
    }

    pub(super) fn note_answer(&mut self) {
        self.recent_answers = self.recent_answers.saturating_add(1);
    }

    /// Begins a pause and returns its length, unless the refused event was sent before the latest one.
    pub(super) fn pause(&mut self, sent_at: Duration, now: Duration) -> Option<Duration> {
        if sent_at < self.resume_at {
            return None;
        }
        let answers = std::mem::take(&mut self.recent_answers);
        let step = match self.step {
            None => {
                self.burst = answers;
                self.limited_at = now;
                self.stalled_at = now;
                0
            }
            Some(step) if answers == 0 => (step + 1).min(PAUSES_MS.len() - 1),
            Some(step) => {
                self.stalled_at = now;
                self.earlier_answers = self.earlier_answers.saturating_add(answers);
                step.saturating_sub(1)
            }
        };
        let pause = Duration::from_millis(PAUSES_MS[step]);
        self.step = Some(step);
        self.resume_at = now + pause;
        self.paused_until = Some(self.resume_at);
        Some(pause)
    }
}
