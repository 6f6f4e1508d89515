//! Selects local events for upload, and interprets the upstream's responses.

use zeolite_client::{
    UploadEvent, UploadOutcome, UploadReason, is_too_old, prefix, reports_deletion,
};
use zeolite_proto::{Event, EventId, Timestamp};

use super::read_back::DROPPED;
use super::{Mark, QueueResult, Transfers};
use crate::machine::peer::{DownloadEvent, Peer};
use crate::machine::results::evidence::Observation;
use crate::machine::sync_state::rejections::Rejected;

/// With `live_only` and no store, the upload queue is this many times larger, because no audit will recover a dropped event.
const LIVE_ONLY_QUEUE_FACTOR: usize = 4;

impl Transfers {
    /// Whether it is still unknown if the upstream has this local event.
    pub(in crate::machine) fn needs_lookup(&self, id: &EventId) -> bool {
        !self.ledger.is_present(id) && !self.ledger.has_upload_verdict(id)
    }

    /// Records that the `--into` relay lists an event but does not serve it.
    pub(in crate::machine) fn record_withheld_locally(&mut self, id: &EventId) {
        self.ledger.mark(id, Mark::Refused);
    }

    /// Like [`Self::send`], for events missing from a NIP-77 set. Events that the upstream has just accepted are not
    /// resent, since relays hide private events and some truncate their sets. A restore requests them by id.
    pub(in crate::machine) fn send_unlisted(
        &mut self,
        have: &[EventId],
        peer: &mut Peer,
    ) -> QueueResult {
        let is_hidden = |id: &EventId| {
            let is_restored = self.with_delivery(|delivery| delivery.has_accepted(id));
            is_restored.unwrap_or_else(|| self.ledger.has(id, Mark::Uploaded))
                && !self.ledger.has_upload_verdict(id)
                && !self.ledger.has(id, Mark::SeenLive)
        };
        let (hidden, missing): (Vec<_>, Vec<_>) = have.iter().copied().partition(is_hidden);
        let mut found = self.send(&missing, peer);
        for id in &hidden {
            if self.delivery.is_none() || peer.lookup.push(*id) {
                self.record_unlisted(id);
                self.read_back.add(*id);
            } else {
                found = QueueResult { differs: true, is_truncated: true };
            }
        }
        found
    }

    /// During a restore, records whether the relay returned an event that was requested by id.
    pub(in crate::machine) fn handle_lookup(&self, event: DownloadEvent) {
        self.with_delivery(|delivery| match event {
            DownloadEvent::Received(event) => delivery.record_served(&event.id()),
            DownloadEvent::Settled { .. } => {}
            DownloadEvent::Withheld(id) => delivery.record_absent(id),
            DownloadEvent::Unserved(ids, _) => {
                ids.iter().for_each(|id| delivery.record_absent(*id))
            }
        });
    }

    /// Queues the upload of events that only the local side has.
    pub(in crate::machine) fn send(&mut self, have: &[EventId], peer: &mut Peer) -> QueueResult {
        let mut found = QueueResult::default();
        self.with_delivery(|delivery| have.iter().for_each(|id| delivery.record_absent(*id)));
        let (_, waiting) = peer.queue_lengths();
        for id in have.iter().filter(|_| self.direction.is_up()) {
            if self.ledger.has_upload_verdict(id) || self.ledger.has(id, Mark::Skipped) {
                continue;
            }
            found.differs = true;
            if self.ledger.has(id, Mark::SeenLive) {
                // The next comparison tells whether the relay lacks it.
            } else if self.is_dry_run {
                self.ledger.mark(id, Mark::Skipped);
                self.counts.have += 1;
            } else if let Some(delivery) = &self.delivery {
                delivery.lock().defer(*id);
            } else {
                found.is_truncated |= !peer.upload.push(*id);
            }
        }
        self.counts.have += (peer.queue_lengths().1 - waiting) as u64;
        found
    }

    /// Queues a restore's missing events in order, and afterwards lookups for the rejected ones. Returns false if there
    /// is nothing to queue. `is_compared` is true if no window is left for a later stage.
    pub(in crate::machine) fn send_deferred(&mut self, is_compared: bool, peer: &mut Peer) -> bool {
        let Some(delivery) = &self.delivery else { return false };
        let mut delivery = delivery.lock();
        delivery.is_compared = is_compared;
        let due = delivery.due.len();
        if due == 0 {
            let rejected = delivery.rejected.len();
            delivery.rejected.retain(|id| !peer.lookup.push(*id));
            return rejected > 0;
        }
        delivery.due.retain(|_, id| !peer.upload.push(*id));
        self.counts.have += (due - delivery.due.len()) as u64;
        true
    }

    /// Sends a new local event, unless it came from the upstream. Returns false if the upload queue is full.
    pub(in crate::machine) fn send_live(&mut self, event: Event, peer: &mut Peer) -> bool {
        let id = event.id();
        if event.kind().is_never_relayed() || !self.scope.may_upload(event.view()) {
            return true;
        }
        if self.hold_back(&event) {
            return true;
        }
        if event.kind().is_ephemeral() {
            if !self.ledger.has(&id, Mark::Ephemeral)
                && peer.upload.send_ephemeral(&event, &mut peer.client)
            {
                self.ledger.mark(&id, Mark::Ephemeral);
            }
            return true;
        }
        if self.ledger.was_transferred(&id)
            || self.inbox.contains(&id)
            || self.ledger.is_upload_final(&id)
        {
            return true;
        }
        // A store's events are only passed while the machine wants them, one batch at a time.
        let has_room = (self.is_live_only && self.has_store)
            || peer.upload.has_room(if self.is_live_only { LIVE_ONLY_QUEUE_FACTOR } else { 1 });
        if has_room {
            self.read_back.classify(&event);
            peer.upload.push_event(event);
        }
        has_room
    }

    /// Records an upload's progress or outcome, and returns any observation for the verdict.
    pub(in crate::machine) fn record_upload(
        &mut self,
        update: UploadEvent,
        event: Option<&Event>,
        peer: &mut Peer,
    ) -> Option<Observation> {
        match update {
            UploadEvent::Sent => self.counts.sent += 1,
            UploadEvent::EphemeralDropped => self.counts.ephemeral_dropped += 1,
            UploadEvent::EphemeralAnswered(outcome) => {
                self.count_outcome(&outcome, rejection_label(&outcome))
            }
            UploadEvent::Done { id, why_sent, outcome } => {
                let label = rejection_label(&outcome);
                let outcome = deleted_as_superseded(outcome);
                if self.ledger.is_upload_final(&id) && !self.record_retry(&id, &outcome, peer) {
                    return None;
                }
                self.count_outcome(&outcome, label);
                self.with_delivery(|delivery| delivery.record_outcome(id, &outcome));
                let sent = event.map_or(Rejected::of_id(id), Rejected::of);
                self.mark_outcome(sent, why_sent, &outcome, peer.wall());
                return match outcome {
                    // Whether missing authentication is a failure depends on whether other events get through.
                    UploadOutcome::Barred(_) => None,
                    UploadOutcome::Protected => {
                        (!is_relay_announcement(event)).then_some(Observation::ProtectedThere)
                    }
                    outcome => Observation::of_upload(id, outcome),
                };
            }
        }
        None
    }

    /// Records the outcome of resending a rejected or unlisted event. Returns true if it counts as a new upload.
    fn record_retry(&mut self, id: &EventId, outcome: &UploadOutcome, peer: &mut Peer) -> bool {
        use UploadOutcome::{Accepted, Duplicate, Superseded, Unread};
        let is_second_try = self.ledger.has(id, Mark::Uploaded);
        self.ledger.mark(id, Mark::Uploaded);
        let sample = &mut self.ledger.refused_sample;
        let is_unlisted = sample.unlisted == Some(id.0);
        let is_dropped = sample.is_dropped(id);
        let was_accepted = is_unlisted || is_dropped;
        match outcome {
            // Either the relay has stored the event now or it never says `duplicate:`. Resend to tell.
            Accepted if was_accepted && !is_second_try => _ = peer.upload.push(*id),
            Accepted if is_dropped => {}
            Accepted if is_unlisted => sample.remove(id),
            Duplicate if was_accepted && !is_second_try => {}
            Accepted | Duplicate => sample.record_passed(id),
            Superseded | Unread => sample.remove(id),
            _ => {}
        }
        if rejection_label(outcome) == Some("policy") {
            self.counts.sent = self.counts.sent.saturating_sub(1);
        }
        !was_accepted && *outcome == Accepted
    }

    /// Reclassifies an upload as rejected after the upstream accepted but dropped it.
    pub(in crate::machine) fn record_dropped_upload(&mut self, id: &EventId) {
        self.ledger.mark_dropped(id);
        self.counts.accepted = self.counts.accepted.saturating_sub(1);
        self.counts.refused += 1;
        *self.counts.refused_there.entry("dropped").or_default() += 1;
    }

    fn record_unlisted(&mut self, id: &EventId) {
        self.ledger.mark(id, Mark::Unlisted);
        self.ledger.refused_sample.unlisted = Some(id.0);
    }

    pub(in crate::machine) fn record_refused(
        &mut self,
        event: Rejected,
        reason: &str,
        wall: Timestamp,
    ) {
        if reason == DROPPED {
            return self.ledger.mark_dropped(&event.id);
        }
        // A restore saves its own list for each reason, which expire together.
        let is_lasting =
            is_too_old(reason) && self.delivery.is_none() && self.ledger.add_age_probe(event);
        let mark = if is_lasting { Mark::TooOldThere } else { Mark::Refused };
        self.ledger.mark_with_reason(&event.id, mark, reason);
        self.ledger.refused_sample.add(event, reason, wall);
    }

    fn count_outcome(&mut self, outcome: &UploadOutcome, label: Option<&'static str>) {
        let counts = &mut self.counts;
        match outcome {
            UploadOutcome::Accepted => counts.accepted += 1,
            UploadOutcome::Duplicate | UploadOutcome::Superseded => counts.accepted_duplicate += 1,
            _ => counts.refused += u64::from(label.is_some()),
        }
        if let Some(word) = label {
            *counts.refused_there.entry(word).or_default() += 1;
            // `up_plugin` rejected the event, so it was never sent.
            counts.sent = counts.sent.saturating_sub(u64::from(word == "policy"));
        }
    }

    fn mark_outcome(
        &mut self,
        sent: Rejected,
        why_sent: UploadReason,
        outcome: &UploadOutcome,
        wall: Timestamp,
    ) {
        let id = &sent.id;
        let is_compared_again = self.has_store && !self.tracks_presence;
        match outcome {
            UploadOutcome::Accepted | UploadOutcome::Duplicate => {
                if *outcome == UploadOutcome::Duplicate {
                    self.read_back.mark_hidden(id);
                } else if !self.read_back.is_hidden(id) {
                    self.ledger.losses.on_accepted(id);
                }
                self.ledger.record_accepted(id);
                if self.tracks_presence {
                    self.ledger.record_upload(*id);
                }
                self.record_present(id);
                if why_sent == UploadReason::CatchUp {
                    self.ledger.mark(id, Mark::Uploaded);
                    if !is_compared_again {
                        self.read_back.add(*id);
                    }
                    // Relay-to-relay syncs compare only once, so take `duplicate:` to mean hidden.
                    if !self.has_store && *outcome == UploadOutcome::Duplicate {
                        self.record_unlisted(id);
                    }
                }
            }
            UploadOutcome::Superseded => {
                self.record_present(id);
                self.ledger.mark(id, Mark::Unlisted);
            }
            UploadOutcome::Protected => self.ledger.mark(id, Mark::Refused),
            UploadOutcome::Refused(_) if sent.is_early(wall) => self.ledger.mark(id, Mark::Early),
            UploadOutcome::Refused(text) => self.record_refused(sent, text, wall),
            UploadOutcome::TooLarge { .. } => self.record_refused(sent, "too large", wall),
            UploadOutcome::Failed(_) => self.ledger.mark(id, Mark::Failed),
            UploadOutcome::Barred(text) => {
                self.ledger.mark(id, Mark::Skipped);
                self.auth_rejections.get_or_insert_with(|| (text.clone(), 0)).1 += 1;
            }
            UploadOutcome::Unread => {
                // The event may just have been replaced, so let the next comparison retry it once.
                self.local_failures +=
                    u64::from(!is_compared_again || self.ledger.has(id, Mark::Unread));
                self.ledger.mark(id, Mark::Unread);
            }
        }
    }
}

/// A replica is complete without such an event.
pub(in crate::machine) fn is_relay_announcement(event: Option<&Event>) -> bool {
    event.is_some_and(|event| event.view().is_relay_announcement())
}

/// Maps the rejection of an author-deleted event to `Superseded`, so that it is not a failure.
pub(in crate::machine) fn deleted_as_superseded(outcome: UploadOutcome) -> UploadOutcome {
    match outcome {
        UploadOutcome::Refused(text) if reports_deletion(&text) => UploadOutcome::Superseded,
        outcome => outcome,
    }
}

/// The label under which a rejected upload is counted.
pub(in crate::machine) fn rejection_label(outcome: &UploadOutcome) -> Option<&'static str> {
    match outcome {
        UploadOutcome::Superseded => Some("duplicate"),
        UploadOutcome::Refused(text) if reports_deletion(text) => Some("deleted"),
        UploadOutcome::Protected => Some("protected"),
        UploadOutcome::TooLarge { text, .. } => Some(text.as_deref().map_or("too-large", prefix)),
        UploadOutcome::Refused(text)
        | UploadOutcome::Failed(text)
        | UploadOutcome::Barred(text) => Some(prefix(text)),
        UploadOutcome::Accepted | UploadOutcome::Duplicate | UploadOutcome::Unread => None,
    }
}
