//! Tracks the log position up to which the upstream has answered a `live_only` mirror's uploads,
//! and sends events again that it was in no state to answer.

use std::collections::HashMap;

use zeolite_client::{UploadEvent, UploadOutcome};
use zeolite_proto::{Event, EventId, Seq};

use crate::machine::Machine;
use crate::machine::limits::WEEK_S;
use crate::machine::plan::span::Span;
use crate::machine::sync_state::position::Position;
use crate::settings::Direction;

/// With this many events waiting for a retry, further ones stay in the log.
const FAILED_EVENTS_MAX: usize = 512;

#[derive(Debug, Default)]
pub(in crate::machine) struct LiveUploads {
    /// The saved position, and the end of the log when the mirror resumed from it.
    resumed: Option<(Position, Seq)>,
    /// How far the log has been read, and when the upstream last answered.
    read: Position,
    /// For each event without an answer, a position from which the log yields it again.
    unanswered: HashMap<EventId, u64>,
    /// Likewise for the oldest removal request that is waiting for its lookup or its answer.
    oldest_removal: Option<u64>,
    pub failed: Vec<Event>,
}

impl LiveUploads {
    pub(super) fn resume(&mut self, position: Position, log_end: Seq) {
        self.resumed = Some((position, log_end));
        self.read = position;
    }

    pub(super) fn position(&self) -> Position {
        let oldest = self.unanswered.values().copied().chain(self.oldest_removal).min();
        Position { seq: oldest.unwrap_or(self.read.seq), ..self.read }
    }

    pub(in crate::machine) fn has_room(&self) -> bool {
        self.failed.len() < FAILED_EVENTS_MAX
    }
}

impl Machine {
    /// Uploads a new local event, or the removal that it requests.
    pub(super) fn upload_live(&mut self, event: Event) {
        let (id, seq) = (event.id(), self.live_uploads.read.seq);
        let is_in_scope = self.scope.may_upload(event.view());
        if let Some(gap) = self.expired_backlog(&event) {
            if is_in_scope {
                self.report_long_gap(gap);
            }
        } else if !is_in_scope {
            if self.catch_up.removals.offer_live(&event, Direction::Up) {
                self.live_uploads.oldest_removal.get_or_insert(seq);
            }
        } else if !self.transfers.send_live(event, &mut self.peer) {
            self.on_upload_dropped();
        } else if self.settings.live_only && self.peer.upload.is_sending(&id) {
            self.live_uploads.unanswered.entry(id).or_insert(seq);
        }
    }

    /// If the event has been waiting for more than a week, returns the period that is given up.
    /// The log has no times of arrival, so `created_at` decides among the events of such a backlog.
    fn expired_backlog(&self, event: &Event) -> Option<Span> {
        let (saved, log_end) = self.live_uploads.resumed?;
        let cutoff = self.peer.wall().0.saturating_sub(WEEK_S);
        let is_old = self.live_uploads.read.seq < log_end.0 && event.created_at().0 < cutoff;
        Span::new(saved.time.0, cutoff).filter(|_| is_old)
    }

    pub(super) fn on_log_read(&mut self, seq: Seq) {
        let uploads = &mut self.live_uploads;
        uploads.read.seq = seq.0;
        if uploads.unanswered.is_empty() {
            uploads.read.time = self.peer.wall();
        }
    }

    pub(super) fn on_live_upload_update(&mut self, update: &UploadEvent, event: Option<&Event>) {
        let UploadEvent::Done { id, outcome, .. } = update else { return };
        let counts = &self.transfers.counts;
        let is_outage = match outcome {
            UploadOutcome::Failed(_) => self.peer.upload.has_given_up(),
            UploadOutcome::Barred(_) => counts.accepted + counts.accepted_duplicate == 0,
            _ => false,
        };
        let uploads = &mut self.live_uploads;
        if let Some(event) = event.filter(|_| is_outage) {
            uploads
                .unanswered
                .entry(*id)
                .or_insert(uploads.oldest_removal.unwrap_or(uploads.read.seq));
            uploads.failed.push(event.clone());
            self.schedule.retry_live(self.peer.now());
        } else {
            uploads.unanswered.remove(id);
            uploads.read.time = self.peer.wall();
        }
    }

    pub(super) fn settle_live_removals(&mut self) {
        if self.catch_up.removals.is_settled() && self.peer.upload.catch_up_events() == 0 {
            self.live_uploads.oldest_removal = None;
        }
    }
}
