//! Recovers from a failed comparison by retrying it, splitting its window, or falling back to
//! pagination.

use zeolite_client::{Refusal, Refused};

use super::Comparing;
use super::comparison::Comparison;
use super::queue::CompareTask;
use crate::machine::catch_up::context::{Context, ReplanReason};
use crate::machine::catch_up::digest_update::discard_digest;
use crate::machine::limits::WINDOWS_WAITING_MAX;
use crate::machine::plan::window::{Role, Window};
use crate::machine::results::evidence::Observation;

impl Comparing {
    pub(super) fn interrupt(&mut self, text: String, ctx: &mut Context<'_>) {
        let Some(Comparison { mut task, differs, .. }) = self.end_comparison(ctx) else { return };
        // Some relays abort on change detection messages, so a second interruption disables them.
        task.keeps_digest &= self.retries.interruptions == 0;
        if differs {
            // The differences found so far are being transferred, and the next round finds the rest.
            return self.queue.dirty.push(task);
        }
        if !self.retries.record_interruption(ctx.peer.is_up()) {
            let text = ctx.peer.session.refusal.clone().unwrap_or(text);
            self.fall_back(task.window, Refused::new(Refusal::Final, text), ctx);
        } else {
            self.queue.waiting.push_front(task);
        }
    }

    pub(super) fn fail_locally(&mut self, text: String, ctx: &mut Context<'_>) {
        let Some(Comparison { task, .. }) = self.end_comparison(ctx) else { return };
        if self.retries.record_local_failure() {
            self.retries.pause(ctx.peer.now());
            return self.queue.waiting.push_front(task);
        }
        ctx.evidence.add(Observation::LocalFailed(text));
        self.queue.waiting.clear();
        self.queue.dirty.clear();
        ctx.coverage.staged_digests.clear();
    }

    pub(super) fn on_refused(
        &mut self,
        task: CompareTask,
        refused: Refused,
        ctx: &mut Context<'_>,
    ) {
        match refused.kind {
            // The parts that the store keeps may be small enough.
            Refusal::TooLarge if self.cut(&task.window).is_some() => {
                self.queue.waiting.push_front(CompareTask::new(task.window, false));
            }
            Refusal::TooLarge => self.split(task.window, refused.text, ctx),
            _ => self.replan_reason = Some(ReplanReason::Refused(task.window, refused)),
        }
    }

    /// Splits a window that is too large in two, and queues the newer half first. The number of splits is bounded.
    fn split(&mut self, window: Window, text: String, ctx: &mut Context<'_>) {
        ctx.peer.client.note_gain();
        let is_hopeless =
            !self.splits.try_consume() || self.queue.waiting.len() >= WINDOWS_WAITING_MAX;
        if is_hopeless {
            let text = format!("too many windows refused: {text}");
            self.fall_back(window, Refused::new(Refusal::Final, text), ctx);
        } else if let Some((older, newer)) = window.span.split(ctx.peer.wall()) {
            ctx.transfers.counts.splits += 1;
            self.queue.waiting.push_front(CompareTask::new(window.over(older), false));
            self.queue.waiting.push_front(CompareTask::new(window.over(newer), false));
        } else {
            self.splits.oversized_seconds += 1;
            if window.chunk.role == Role::EarlyDeletions {
                return;
            }
            ctx.evidence.add(Observation::SecondTooLarge { second: window.span.since, text });
            self.queue.to_paginate.push(window);
        }
    }

    /// Leaves this window for pagination, and continues with the others.
    pub(in crate::machine::catch_up) fn fall_back_for_window(&mut self, window: Window) {
        if window.chunk.role != Role::EarlyDeletions {
            self.queue.to_paginate.push(window);
        }
    }

    /// Leaves all windows with this window's role for pagination. Other roles continue, because an upstream that
    /// rejects the filter for deletion requests may still reconcile the main filter.
    pub(in crate::machine::catch_up) fn fall_back(
        &mut self,
        window: Window,
        refused: Refused,
        ctx: &mut Context<'_>,
    ) {
        if window.is_kept() {
            self.replan_reason = Some(ReplanReason::Refused(window, refused));
            return;
        }
        let role = window.chunk.role;
        self.queue.fall_back(window);
        self.retries.interruptions = 0;
        self.splits.oversized_seconds = 0;
        if role == Role::Private && refused.kind == Refusal::Auth && !ctx.peer.has_key {
            // Pagination would be rejected too, and some relays would first wait for authentication.
            let to_paginate =
                self.queue.to_paginate.extract_if(.., |window| window.chunk.role == role);
            to_paginate.for_each(|window| discard_digest(&window, ctx));
            return ctx.evidence.add(Observation::PrivateRefused(refused.text));
        }
        if role == Role::Main {
            ctx.evidence.add(Observation::NoNegentropy(refused));
        }
    }
}
