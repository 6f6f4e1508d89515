//! Handles a relay's `OK`s: completes or retries each event, and adjusts the pace of the upload.

use std::cmp::Reverse;

use zeolite_proto::{EventId, FromRelay, KindClass};

use super::missing_ok::RESEND_TIMEOUT;
use super::{PendingEvent, RelayHealth, Upload, UploadEvent, UploadOutcome};
use crate::client::{Client, Ending, Requester};
use crate::refusal::{Refusal, Refused, is_duplicate_or_outdated, is_too_old, prefix};

/// Rate-limited uploads are retried for this many times longer than requests. That is 80 minutes by
/// default, because the haven relay refills its quota once an hour.
const RATE_LIMIT_RETRY_FACTOR: u32 = 16;

/// Maximum attempts for an event that keeps failing while the relay accepts others.
const SEND_ATTEMPTS_MAX: u8 = 4;

impl Upload {
    /// Handles an `OK`. Call [`Self::take_reconnect_reason`] afterwards.
    pub fn take_answer(&mut self, id: &EventId, accepted: bool, text: &str, client: &mut Client) {
        if *id == FromRelay::NO_ID {
            return self.on_rejection_without_id(text, client);
        }
        let prefix = if text.is_empty() { "" } else { prefix(text) };
        let outcome = match (accepted, prefix) {
            (true, "duplicate") => UploadOutcome::Duplicate,
            (true, _) => UploadOutcome::Accepted,
            (false, _) if is_duplicate_or_outdated(text) => UploadOutcome::Superseded,
            (false, _) => {
                client.trouble(format!("EVENT refused: {text}"));
                UploadOutcome::Refused(text.to_owned())
            }
        };
        let Some(pending) = self.in_flight.remove(id) else {
            if self.ephemerals.handle_ok(id, &outcome, client) {
                self.updates.push_back((UploadEvent::EphemeralAnswered(outcome), None));
            }
            return;
        };
        client.note_progress();
        self.health = RelayHealth::Responsive;
        self.resend_at = self.is_asking().then(|| client.now() + RESEND_TIMEOUT);
        self.last_acked_sent_at = self.last_acked_sent_at.max(pending.sent_at);
        self.isolation_notice = None;
        self.notice_only_streak = 0;
        if pending.is_canary {
            return;
        }
        self.blamed_streak = 0;
        if prefix != "policy" {
            self.loss_tracker.record_acked_size(pending.bytes);
        }
        if let UploadOutcome::Refused(text) = outcome {
            // nostr-sdk reports an outdated replaceable event as "error: unknown", so don't retry.
            let class = pending.event.kind().class();
            let is_final = text == "error: unknown"
                && matches!(class, KindClass::Replaceable | KindClass::Addressable);
            let kind = if is_final { Refusal::Final } else { Refusal::classify_ok(&text) };
            return self.on_rejected(pending, Refused::new(kind, text), client);
        }
        client.note_answer(Requester::Upload, pending.sent_at, pending.bytes);
        self.accepted_count += 1;
        self.throttle.on_response(pending.sent_at, client.now());
        if self
            .canary
            .as_ref()
            .is_none_or(|canary| pending.event.record_bytes() < canary.record_bytes())
        {
            self.canary = Some(pending.event.clone());
        }
        self.in_flight_max = self.limits.send_events_max.min(self.in_flight_max + 1);
        self.complete_event(&pending, outcome, client);
    }

    fn on_rate_limited(&mut self, pending: PendingEvent, refused: Refused, client: &mut Client) {
        let stalled_for =
            self.throttle.on_rate_limited(pending.sent_at, client.now(), refused.retry_delay());
        let retry_timeout =
            client.retry_timeouts.rate_limit.saturating_mul(RATE_LIMIT_RETRY_FACTOR);
        if stalled_for >= retry_timeout {
            self.abort_outcome = Some(UploadOutcome::Failed(refused.text));
        }
        // Count this as progress, since the relay may close the idle connection in every backoff.
        client.note_gain();
        // Replaceable events are retried first. Others go to the back of the queue, in case the
        // limit applies only to their kind or author.
        if pending.event.kind().class() == KindClass::Replaceable {
            self.ready.push_front(pending);
        } else {
            self.wait_in_line(pending);
        }
    }

    pub(super) fn on_rejected(
        &mut self,
        mut pending: PendingEvent,
        refused: Refused,
        client: &mut Client,
    ) {
        if refused.kind == Refusal::RateLimited {
            return self.on_rate_limited(pending, refused, client);
        }
        let is_newer = |other: &PendingEvent| other.event.created_at() > pending.event.created_at();
        if is_too_old(&refused.text) && self.ready.back().is_some_and(is_newer) {
            // A file may be sorted oldest first, but only accepted events end the slow start.
            let ready = self.ready.make_contiguous();
            ready.sort_by_key(|other| (other.is_backlog, Reverse(other.event.created_at())));
        }
        if refused.kind == Refusal::Failed
            && pending.accepted_at_last_failure != Some(self.accepted_count)
        {
            pending.accepted_at_last_failure = Some(self.accepted_count);
            pending.failures += 1;
            if pending.failures >= SEND_ATTEMPTS_MAX {
                return self.complete_event(&pending, UploadOutcome::Failed(refused.text), client);
            }
        }
        let was_free = client.may_send();
        let Ending::Refused(Refused { kind, text }) =
            client.judge(Requester::Upload, pending.sent_at, refused)
        else {
            if was_free {
                self.in_flight_max = (self.in_flight_max / 2).max(1);
            }
            return self.wait_in_line(pending);
        };
        let outcome = match kind {
            Refusal::TooLarge => UploadOutcome::TooLarge { bytes: pending.bytes, text: Some(text) },
            Refusal::Failed if self.tries_every_event => UploadOutcome::Failed(text),
            Refusal::Failed => {
                self.abort_outcome = Some(UploadOutcome::Failed(text.clone()));
                UploadOutcome::Failed(text)
            }
            _ => {
                client.note_answer(Requester::Upload, pending.sent_at, 0);
                // A local plugin's rejection says nothing about the relay's rate limit either.
                if matches!(prefix(&text), "invalid" | "policy") {
                    self.throttle.on_invalid(pending.sent_at, client.now());
                } else {
                    self.throttle.on_response(pending.sent_at, client.now());
                }
                self.in_flight_max = self.limits.send_events_max.min(self.in_flight_max + 1);
                // If other events were accepted, the rejection is specific to this event.
                if kind == Refusal::Auth
                    && (self.accepted_count == 0 || client.login().is_incomplete())
                {
                    UploadOutcome::Barred(text)
                } else {
                    UploadOutcome::Refused(text)
                }
            }
        };
        self.complete_event(&pending, outcome, client);
    }
}
