//! Handles events that get no matching `OK`, because the relay sends a `NOTICE` instead, omits the
//! event id, skips the `OK` or disconnects.

use std::time::Duration;

use super::loss_tracker::DropCause;
use super::shared_throttle::Load;
use super::{PendingEvent, RelayHealth, Upload, UploadEvent, UploadOutcome};
use crate::client::{Client, Complaint};
use crate::refusal::{Refusal, Refused};

/// How long to keep waiting for an isolated event's `OK` after a `NOTICE`.
const OK_AFTER_NOTICE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long after the latest `OK` to resend older unacknowledged events. nostr-rs-relay drops an
/// `OK` when 128 others are queued.
pub(super) const RESEND_TIMEOUT: Duration = Duration::from_secs(2);

const RESEND_BATCH_MAX: usize = 128;

/// The upload gives up after this many consecutive sends get a `NOTICE` instead of an `OK`.
const NOTICE_ONLY_STREAK_MAX: u32 = 5;

/// The upload gives up after this many consecutive events are blamed for being dropped.
const BLAMED_STREAK_MAX: u32 = 3;

impl Upload {
    /// Handles a `NOTICE`. One with no recognised cause may refer to the event sent in isolation.
    pub fn take_notice(&mut self, text: &str, client: &Client) {
        let names_cause = matches!(
            Refusal::classify_notice(text),
            Some(Refusal::RateLimited | Refusal::Crowded | Refusal::Auth | Refusal::TooLarge)
        );
        if self.is_isolating && self.is_asking() && !names_cause {
            self.isolation_notice = Some((client.now() + OK_AFTER_NOTICE_TIMEOUT, text.to_owned()));
        }
    }

    /// When the next timer expires: the wait for an `OK`, a resend, or the throttle.
    pub fn deadline(&self) -> Option<Duration> {
        let dropped_at = self.isolation_notice.as_ref().map(|(due, _)| *due).or(self.resend_at);
        dropped_at.into_iter().chain(self.throttle.wake_at).min()
    }

    /// Why the upload needs a new connection, if it does.
    pub fn take_reconnect_reason(&mut self) -> Option<String> {
        self.reconnect_reason.take()
    }

    /// Handles an `OK false` without an event id. It is attributable only if one event is in
    /// flight; otherwise events are resent, starting with the oldest alone. nostr-relay doubles its
    /// response delay (from 2 s) after each one, so we reconnect.
    pub(super) fn on_rejection_without_id(&mut self, text: &str, client: &mut Client) {
        let Some(event) = self.in_flight.values().next().map(|it| it.event.clone()) else {
            return;
        };
        if self.in_flight.len() == 1 && !self.ephemerals.has_in_flight() {
            if text.ends_with("is too old") && !self.ignores_age_cutoffs {
                self.age_cutoffs.insert(event.kind(), (event.created_at(), text.to_owned()));
            }
            self.take_answer(&event.id(), false, text, client);
        }
        let mut unanswered = self.take_in_flight(Duration::MAX);
        unanswered.sort_by_key(|pending| pending.sequence);
        unanswered.into_iter().rev().for_each(|pending| self.ready.push_front(pending));
        self.in_flight_max = 1;
        self.reconnect_reason = Some(format!("the relay refuses an event without its id: {text}"));
    }

    /// Sends skipped events once more, and leaves them in flight, so that a late `OK` still counts.
    /// Under a rate limit they are requeued instead, so that the throttle paces them.
    pub(super) fn resend_unacked(&mut self, client: &mut Client) {
        if self.resend_at.take_if(|due| client.now() >= *due).is_none() || !client.may_send() {
            return;
        }
        if self.throttle.is_rate_limited() {
            let skipped = self.take_in_flight(self.last_acked_sent_at);
            return skipped.into_iter().for_each(|pending| self.wait_in_line(pending));
        }
        let in_flight = self.in_flight.values();
        let mut skipped: Vec<&PendingEvent> =
            in_flight.filter(|pending| pending.sent_at <= self.last_acked_sent_at).collect();
        skipped.sort_by_key(|pending| pending.event.id());
        for pending in skipped.into_iter().take(RESEND_BATCH_MAX) {
            client.send(pending.event.message());
            self.updates.push_back((UploadEvent::Sent, None));
        }
    }

    pub(super) fn expire_isolated_event(&mut self, client: &mut Client) {
        let Some((_, text)) = self.isolation_notice.take_if(|(due, _)| client.now() >= *due) else {
            return;
        };
        for pending in self.take_in_flight(Duration::MAX) {
            self.on_isolated_event_lost(
                pending,
                &format!("the relay answers only with the notice \"{text}\""),
                client,
            );
        }
        self.notice_only_streak += 1;
        if self.notice_only_streak >= NOTICE_ONLY_STREAK_MAX {
            let why = format!("it sends notices in place of answers: {text}");
            self.abort_outcome = Some(UploadOutcome::Failed(why));
        }
    }

    /// Removes and returns the in-flight events sent up to `until`, smallest first.
    fn take_in_flight(&mut self, until: Duration) -> Vec<PendingEvent> {
        let taken = self.in_flight.extract_if(|_, pending| pending.sent_at <= until);
        let mut taken: Vec<PendingEvent> = taken.map(|(_, pending)| pending).collect();
        taken.retain(|pending| !pending.is_canary);
        taken.sort_by_key(|pending| (pending.bytes, pending.event.id()));
        taken
    }

    /// Handles the events that remain unacknowledged after an error `NOTICE`.
    pub fn take_dropped(&mut self, Complaint { refused, at }: &Complaint, client: &mut Client) {
        let mut dropped = self.take_in_flight(*at);
        if refused.kind == Refusal::TooLarge
            && let Some(largest) =
                dropped.pop_if(|last| self.loss_tracker.try_mark_too_large(last.bytes))
        {
            self.complete_event(
                &largest,
                UploadOutcome::TooLarge { bytes: largest.bytes, text: None },
                client,
            );
        }
        for mut pending in dropped {
            // Blame this event for an error only if the same notice has followed it twice.
            let is_repeated =
                pending.notice.replace(refused.text.clone()).as_ref() == Some(&refused.text);
            let kind = match refused.kind {
                Refusal::RateLimited | Refusal::Crowded => Refusal::RateLimited,
                Refusal::Auth => Refusal::Auth,
                Refusal::Final if is_repeated => Refusal::Final,
                _ if is_repeated => Refusal::Failed,
                _ => {
                    self.wait_in_line(pending);
                    continue;
                }
            };
            self.on_rejected(pending, Refused::new(kind, &refused.text), client);
        }
    }

    /// Requeues the in-flight events, except for one that is found to cause the disconnects.
    pub fn disconnect(&mut self, reason: &str, client: &mut Client) {
        self.ephemerals.clear_in_flight();
        self.isolation_notice = None;
        self.resend_at = None;
        if self.is_asking() {
            self.in_flight_max = 1;
        }
        for pending in self.take_in_flight(Duration::MAX) {
            if self.is_isolating {
                self.on_isolated_event_lost(
                    pending,
                    &format!("the connection ends at this event: {reason}"),
                    client,
                );
            } else {
                self.loss_tracker.record_batch_loss(pending.event.id());
                self.ready.push_front(pending);
            }
        }
        self.health = RelayHealth::Suspect;
        self.throttle.release(Load { pending: self.pending_ids.len(), ..Load::default() });
    }

    fn on_isolated_event_lost(&mut self, pending: PendingEvent, why: &str, client: &mut Client) {
        // If no event has been accepted yet, successful queries show that the relay works.
        let was_working = self.health == RelayHealth::Responsive
            || (self.canary.is_none() && client.has_responded());
        self.health = RelayHealth::Suspect;
        if was_working {
            client.note_gain();
        }
        match self.loss_tracker.record_isolated_loss(
            pending.event.id(),
            pending.bytes,
            why,
            was_working,
        ) {
            DropCause::Unknown => {
                self.ready.push_front(pending);
                self.defer_untested_sizes(client);
            }
            DropCause::TooLarge => {
                self.complete_event(
                    &pending,
                    UploadOutcome::TooLarge { bytes: pending.bytes, text: None },
                    client,
                );
            }
            DropCause::Event => {
                let outcome = UploadOutcome::Failed(why.to_owned());
                self.blamed_streak += 1;
                if self.blamed_streak >= BLAMED_STREAK_MAX {
                    self.abort_outcome = Some(outcome.clone());
                }
                self.complete_event(&pending, outcome, client);
            }
        }
    }

    /// Moves events of untested sizes to the back, smallest first, so one failure rules out the
    /// rest.
    fn defer_untested_sizes(&mut self, client: &Client) {
        let loss_tracker = &self.loss_tracker;
        self.ready.make_contiguous().sort_by_cached_key(|pending| {
            let bytes = pending.event.message().len();
            loss_tracker.is_size_untested(bytes, client.known()).then_some(bytes)
        });
    }
}
