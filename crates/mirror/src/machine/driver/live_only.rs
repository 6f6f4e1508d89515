//! Drives a `live_only` mirror. It has no catch-ups, so after an interruption each direction resumes
//! from a [`Position`], and goes back a week at most.

use zeolite_proto::Seq;

use crate::machine::Machine;
use crate::machine::plan::span::Span;
use crate::machine::results::cause::Cause;
use crate::machine::results::evidence::Observation;
use crate::machine::sync_state::position::{Flow, Position};

/// What a search for removal requests or their targets reports if it may succeed later.
const PASS_FAILURES: [Cause; 2] = [Cause::Refused, Cause::LocalFailure];

impl Machine {
    /// Resumes a `live_only` mirror's flow. Call it before the first input. `log_end` is the store's
    /// latest `Seq`. Answer [`FollowLocal`](crate::Effect::FollowLocal) with the events after an
    /// upload's position, and follow each batch with [`LogRead`](crate::Input::LogRead).
    pub fn resume_live(&mut self, flow: Flow, position: Position, log_end: Seq) {
        if flow == Flow::Upload {
            self.live_uploads.resume(position, log_end);
        } else {
            self.live_downloads.since = Some(position.time);
            self.live_downloads.rewind();
        }
    }

    /// The position from which a later machine can [resume](Self::resume_live) the flow.
    pub fn live_position(&self, flow: Flow) -> Position {
        match flow {
            Flow::Upload => self.live_uploads.position(),
            _ => Position { seq: 0, time: self.live_downloads.since.unwrap_or_default() },
        }
    }

    pub(super) fn advance_live_only(&mut self) {
        let (catch_up, mut ctx) = self.context();
        catch_up.pump_privilege_check(&mut ctx);
        if self.schedule.take_due(self.peer.now()).is_some() {
            self.retry_live();
            self.evidence.mark_changed();
        }
        self.pump_live_downloads();
        if !self.live_downloads.is_reading() {
            let was_busy = !self.catch_up.removals.is_idle();
            let (catch_up, mut ctx) = self.context();
            // A gap may have been waiting for the upstream's pagination.
            self.needs_advance |= catch_up.removals.pump(&mut ctx) && was_busy;
            if PASS_FAILURES.into_iter().any(|cause| self.evidence.count(cause) > 0) {
                self.retry_downloads_later();
            }
        }
        self.peer.pump(self.transfers.capacity());
        self.needs_advance |= self.handle_peer_events();
        self.settle_live_removals();
        self.peer.client.note_gain();
    }

    /// Retries what has failed, and takes back the findings about it.
    fn retry_live(&mut self) {
        self.catch_up.removals.retry_postponed();
        let failed = std::mem::take(&mut self.live_uploads.failed);
        if !std::mem::take(&mut self.live_downloads.is_paused) && failed.is_empty() {
            return;
        }
        self.peer.allow_retries();
        self.into.iter_mut().for_each(|into| into.allow_retries());
        failed.into_iter().for_each(|event| self.peer.upload.push_event(event));
        self.transfers.auth_rejections = None;
        self.evidence.forget_all([Cause::NotAccepted, Cause::NotLive]);
        self.evidence.forget_all(PASS_FAILURES);
        self.live_loss.iter().for_each(|loss| self.evidence.add(loss.clone()));
    }

    pub(super) fn on_upload_dropped(&mut self) {
        self.schedule.record_lost_event(self.peer.now());
        if self.settings.live_only {
            self.report_loss(Observation::LiveDropped);
        }
    }

    pub(super) fn on_download_dropped(&mut self) {
        self.schedule.record_lost_event(self.peer.now());
        if self.settings.live_only {
            self.evidence.add(Observation::LiveDropped);
            self.retry_downloads_later();
        }
    }

    pub(super) fn report_long_gap(&mut self, span: Span) {
        let why = "a live-only mirror goes back a week at most".to_owned();
        self.report_loss(Observation::LiveGap { span, why });
    }

    /// Reports events that no retry will bring.
    pub(super) fn report_loss(&mut self, loss: Observation) {
        if self.live_loss.is_none() {
            self.evidence.add(loss.clone());
            self.live_loss = Some(loss);
        }
    }
}
