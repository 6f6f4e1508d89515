//! The state of one window's NIP-77 comparison.

use zeolite_proto::EventId;

use super::queue::CompareTask;
use crate::machine::catch_up::context::Context;
use crate::machine::catch_up::digest_update::{DigestUpdate, staged_digest};
use crate::machine::interface::{ComparisonId, Effect, ReconcileStep};
use crate::machine::set_check::SetCheck;
use crate::machine::sync_state::digest;

/// One window under comparison.
#[derive(Debug)]
pub(super) struct Comparison {
    /// `None` until the local set is needed.
    pub id: Option<ComparisonId>,
    pub task: CompareTask,
    pub frame_bytes_max: usize,
    pub digest_update: Option<DigestUpdate>,
    /// A known response to the local side's first message, which saves a round trip.
    pub first_response: Option<Vec<u8>>,
    /// The next message, held back until the queues have space for the ids that its response may list.
    pub held_message: Option<Vec<u8>>,
    /// The number of ids in the latest response, if it was truncated.
    pub truncated_id_count: Option<usize>,
    /// The number of differing ids that are not transferred in this sync direction.
    pub ignored_ids: usize,
    pub is_answered: bool,
    /// Reconciliation has finished, so the NIP-77 session is free for verifying the set.
    pub is_compared: bool,
    pub check: Option<SetCheck>,
    /// Local events that the upstream's set lacks. Their upload waits for `check`, since a truncated set also lacks
    /// events that the relay has.
    pub unsent: Vec<EventId>,
    /// A difference was found that is not yet accounted for.
    pub differs: bool,
    /// Some differences did not fit into the transfer queues.
    pub is_truncated: bool,
}

impl Comparison {
    /// Opens the local set, starting at the earliest changed span.
    pub(super) fn start(&mut self, ctx: &mut Context<'_>) {
        let CompareTask { window, changed, .. } = &self.task;
        let mut span = window.span;
        if let Some(changed) = changed.as_ref().filter(|changed| !changed.covers(span)) {
            span.since = changed.iter().next().map_or(span.since, |first| first.since);
            self.first_response = Some(digest::mismatch_in_spans(changed));
        } else if self.first_response.is_none() && self.task.keeps_digest {
            // Reuse the upstream's fingerprints from before the deletions were synced.
            self.first_response =
                staged_digest(window, ctx).map(|it| it.upstream.finest_message().to_vec());
        }
        let filter = window.over(span).filter();
        let step = ReconcileStep::Start { filter, frame_bytes_max: self.frame_bytes_max };
        self.id = Some(ctx.compare(step));
    }

    pub(super) fn pass_to_local_side(&self, message: Vec<u8>, ctx: &mut Context<'_>) {
        if let Some(id) = self.id {
            ctx.transfers.counts.rounds += u64::from(self.digest_update.is_none());
            ctx.peer.push_effect(Effect::Reconcile { id, step: ReconcileStep::Answer(message) });
        }
    }

    /// Records the untransferred id count and the oldest timestamp for the next catch-up.
    pub(super) fn annotate_digest(&self, ctx: &mut Context<'_>) {
        if let Some(digest) = staged_digest(&self.task.window, ctx) {
            digest.ignored_ids = digest.ignored_ids.max(self.ignored_ids as u64);
            digest.oldest = self.check.as_ref().map_or(digest.oldest, SetCheck::oldest);
        }
    }

    /// Uploads newest first. Each round of a comparison finds its ids oldest first.
    pub(super) fn upload_missing(&mut self, ctx: &mut Context<'_>) {
        self.unsent.reverse();
        let up = ctx.transfers.send_unlisted(&std::mem::take(&mut self.unsent), ctx.peer);
        if up.differs && self.task.rounds == 0 {
            self.check.iter_mut().for_each(SetCheck::record_upload);
        }
        self.differs |= up.differs;
        self.is_truncated |= up.is_truncated;
    }
}
