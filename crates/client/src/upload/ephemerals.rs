//! Sends ephemeral events immediately or drops them, since they are useless when late.

use std::collections::HashMap;
use std::time::Duration;

use zeolite_proto::{Event, EventId};

use super::{UploadLimits, UploadOutcome};
use crate::client::{Client, Requester};
use crate::pacer::Backoff;
use crate::refusal::Refusal;

/// After this long without an `OK`, in-flight events are forgotten. Some relays never send one.
const OK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct EphemeralSender {
    events_max: usize,
    bytes_max: usize,
    jitter: f64,
    /// The record size of each event that awaits an `OK`.
    in_flight: HashMap<EventId, usize>,
    bytes: usize,
    /// When the `OK` timeout last restarted: on an `OK`, or on sending with nothing in flight.
    progress_at: Duration,
    backoff: Backoff,
    backoff_until: Duration,
}

impl EphemeralSender {
    pub(super) fn new(limits: UploadLimits, jitter: f64) -> Self {
        let events_max = limits.send_events_max;
        Self { events_max, bytes_max: limits.send_bytes_max, jitter, ..Self::default() }
    }

    pub(super) fn clear_in_flight(&mut self) {
        self.in_flight.clear();
        self.bytes = 0;
    }

    /// Sends the event. Returns false if disconnected, backing off or at the in-flight limit.
    pub(super) fn send(&mut self, event: &Event, client: &mut Client) -> bool {
        let now = client.now();
        if !self.has_capacity() && now >= self.progress_at + OK_TIMEOUT {
            self.clear_in_flight();
        }
        if !client.may_send() || now < self.backoff_until || !self.has_capacity() {
            return false;
        }
        if self.in_flight.is_empty() {
            self.progress_at = now;
        }
        self.in_flight.insert(event.id(), event.record_bytes());
        self.bytes += event.record_bytes();
        client.send(event.message());
        true
    }

    pub(super) fn has_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < self.events_max && self.bytes < self.bytes_max
    }

    /// Handles an `OK`. Returns false if it is not for an in-flight ephemeral event.
    pub(super) fn handle_ok(
        &mut self,
        id: &EventId,
        outcome: &UploadOutcome,
        client: &mut Client,
    ) -> bool {
        let Some(bytes) = self.in_flight.remove(id) else { return false };
        let now = client.now();
        self.bytes -= bytes;
        self.progress_at = now;
        let UploadOutcome::Refused(text) = outcome else {
            self.backoff.reset();
            client.note_answer(Requester::Upload, now, 0);
            return true;
        };
        let is_for_all = matches!(Refusal::classify_ok(text), Refusal::RateLimited | Refusal::Auth);
        if is_for_all && now >= self.backoff_until {
            self.backoff_until = now + self.backoff.next(self.jitter);
        }
        true
    }
}
