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
    /// The time of the first refusal since the latest answer.
    pub stalled_at: Duration,
    /// Answers that were no rate limit, to events that were sent since the latest pause.
    recent_answers: u32,
    /// `None` until the relay has taken events again after a pause.
    refills: Option<Refills>,
}

/// What the relay has taken since its first refill was used up. The burst before that, and the wait for that
/// refill, say nothing about its rate.
#[derive(Clone, Copy, Debug)]
struct Refills {
    since: Duration,
    answers: u32,
    latest_answers: u32,
}

impl Throttle {
    pub(super) fn has_met_limit(&self) -> bool {
        self.step.is_some()
    }

    pub(super) fn in_flight_max(&self) -> usize {
        let allowed = 1 + self.recent_answers / ANSWERS_PER_EVENT_IN_FLIGHT;
        if self.step.is_some() { allowed as usize } else { usize::MAX }
    }

    /// The mean so far, and no less than if the latest pause ended with a refill like the one before.
    pub(super) fn time_per_event(&self) -> Option<Duration> {
        let Refills { since, answers, latest_answers } = self.refills?;
        let measured = (self.stalled_at - since).checked_div(answers)?;
        let least = (self.resume_at - since) / answers.saturating_add(latest_answers);
        Some(least.max(measured))
    }

    pub(super) fn note_answer(&mut self, sent_at: Duration) {
        if sent_at >= self.resume_at {
            self.recent_answers = self.recent_answers.saturating_add(1);
        }
    }

    /// Begins a pause of at least `named_wait` and returns its length, unless the refused event was sent before
    /// the latest one.
    pub(super) fn pause(
        &mut self,
        sent_at: Duration,
        now: Duration,
        named_wait: Option<Duration>,
    ) -> Option<Duration> {
        if sent_at < self.resume_at {
            return None;
        }
        let answers = std::mem::take(&mut self.recent_answers);
        let step = match self.step {
            None => {
                self.stalled_at = now;
                0
            }
            Some(step) if answers == 0 => (step + 1).min(PAUSES_MS.len() - 1),
            Some(step) => {
                self.note_refill(answers, now);
                step.saturating_sub(1)
            }
        };
        let pause = Duration::from_millis(PAUSES_MS[step]).max(named_wait.unwrap_or_default());
        self.step = Some(step);
        self.resume_at = now + pause;
        self.paused_until = Some(self.resume_at);
        Some(pause)
    }

    fn note_refill(&mut self, latest_answers: u32, now: Duration) {
        self.stalled_at = now;
        self.refills = Some(match self.refills {
            None => Refills { since: now, answers: 0, latest_answers },
            Some(Refills { since, answers, .. }) => {
                Refills { since, answers: answers.saturating_add(latest_answers), latest_answers }
            }
        });
    }
}
