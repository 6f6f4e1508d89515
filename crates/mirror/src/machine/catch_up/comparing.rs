//! Compares windows by NIP-77. Windows that cannot be compared are left for pagination.
//!
//! ```text
//!   detect changes --> compare --> transfer --> save the digest
//!                         +--> check the set against REQ
//! ```
//!
//! A window is done once every id from one complete comparison is accounted for: transferred, rejected or
//! withheld. Events that arrive meanwhile belong to the live subscription or the next run. A comparison is
//! repeated only if it was incomplete. After uploading from a store, the changed ranges are
//! compared once more, to find accepted but unlisted events and to update both digests.
//!
//! A digest covers its whole window, and only the changed ranges are cut at the store's horizon. The
//! kept events behind the horizon therefore cost no request until something changes there.

mod comparison;
mod id_lists;
mod local_digests;
mod queue;
mod recovery;
mod retry_limits;

use std::time::Duration;

use zeolite_client::{Refusal, Refused};
use zeolite_reconcile::Writer;

use self::comparison::Comparison;
use self::id_lists::IdListing;
use self::local_digests::LocalDigests;
use self::queue::{CompareTask, Queue};
use self::retry_limits::{Retries, SplitBudget};
use super::context::{Context, LocalFailureCounter, ReplanReason, RoundOutcome};
use super::digest_update::{self, DigestUpdate, discard_digest};
use crate::machine::interface::{
    ComparisonId, Differences, Effect, ReconcileError, ReconcileStep, StepResult,
};
use crate::machine::limits::ROUNDS_MAX;
use crate::machine::peer::{ProbeResult, SessionEvent};
use crate::machine::plan::horizon::{Cut, Cutoffs};
use crate::machine::plan::span::{Span, Spans};
use crate::machine::plan::strategy::CheckEffort;
use crate::machine::plan::window::{ChunkKey, Window};
use crate::machine::results::evidence::Observation;
use crate::machine::set_check::{SAMPLE_EVENTS_BRIEF, SetCheck, SetVerdict};
use crate::settings::{Direction, Settings};

/// How many of the newest events are fetched with `REQ` to cross-check each set.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampleSizes {
    pub usual: u64,
    /// The sample size to use if the relay turns out to ignore `limit`.
    pub unlimited: u64,
}

#[derive(Debug)]
pub(super) struct Comparing {
    is_dry_run: bool,
    unsent_ids_max: usize,
    cutoffs: Option<Cutoffs>,
    sample_sizes: SampleSizes,
    /// A random filter chunk whose NIP-77 set is verified even if it has barely changed.
    sampled: Option<ChunkKey>,
    queue: Queue,
    comparison: Option<Comparison>,
    local_digests: LocalDigests,
    splits: SplitBudget,
    retries: Retries,
    local_failure_counter: LocalFailureCounter,
    pub replan_reason: Option<ReplanReason>,
}

impl Comparing {
    /// In `windows`, the windows for deletion requests must come first.
    pub(super) fn new(
        windows: Vec<Window>,
        cutoffs: Option<Cutoffs>,
        sample_sizes: SampleSizes,
        settings: &Settings,
        jitter: f64,
        ctx: &mut Context<'_>,
    ) -> Self {
        ctx.coverage.staged_digests.clear();
        let queue = Queue::new(windows, ctx.strategy.keeps_digests);
        let sampled = queue.waiting.get((jitter * queue.waiting.len() as f64) as usize);
        Self {
            is_dry_run: settings.dry_run,
            unsent_ids_max: settings.limits.waiting_ids_max,
            cutoffs,
            sample_sizes,
            sampled: sampled.or(queue.waiting.front()).map(|task| task.window.chunk.key),
            queue,
            comparison: None,
            local_digests: LocalDigests::default(),
            splits: SplitBudget::new(settings.limits.windows_max),
            retries: Retries::new(jitter),
            local_failure_counter: LocalFailureCounter::new(ctx),
            replan_reason: None,
        }
    }

    pub(super) fn is_syncing_deletions(&self) -> bool {
        self.queue.is_syncing_deletions
    }

    pub(super) fn deadline(&self) -> Duration {
        self.retries.resume_at
    }

    /// Makes as much progress as possible. Once finished, returns the windows that it could not compare.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> Option<Vec<Window>> {
        self.pump_comparison(ctx);
        while self.comparison.is_none() && self.replan_reason.is_none() {
            if self.queue.must_await_deletions() {
                if !ctx.is_idle() {
                    break;
                }
                self.queue.is_syncing_deletions = false;
            }
            if ctx.peer.now() < self.retries.resume_at {
                break;
            }
            if let Some(task) =
                self.queue.waiting.pop_front_if(|task| ctx.peer.select_chunk(&task.window))
            {
                self.cut_and_compare(task, ctx);
            } else if !ctx.is_idle()
                || ctx.transfers.send_deferred(self.queue.to_paginate.is_empty(), ctx.peer)
            {
                break;
            } else if !self.begin_round(ctx) {
                self.queue.to_paginate.iter().for_each(|window| discard_digest(window, ctx));
                if !self.local_digests.pump(ctx) {
                    break;
                }
                if !ctx.transfers.has_pending_retries() {
                    ctx.coverage.keep_staged_digests();
                }
                return Some(std::mem::take(&mut self.queue.to_paginate));
            }
        }
        None
    }

    fn cut(&self, window: &Window) -> Option<Cut> {
        self.cutoffs.as_ref()?.cut(window)
    }

    /// Cuts a window without a digest at the store's horizon. The others are cut after change detection.
    fn cut_and_compare(&mut self, task: CompareTask, ctx: &mut Context<'_>) {
        let is_due = !task.keeps_digest && task.changed.is_none();
        let Some(cut) = is_due.then(|| self.cut(&task.window)).flatten() else {
            return self.compare(task, ctx);
        };
        let whole = Spans::from(vec![task.window.span]);
        if let Some(window) = self.queue.push_older(cut, &whole, ctx.transfers.direction) {
            self.compare(CompareTask { window, ..task }, ctx);
        }
    }

    fn compare(&mut self, task: CompareTask, ctx: &mut Context<'_>) {
        let filter = task.window.filter();
        let frame_bytes_max = ctx.peer.begin_session(filter.clone());
        ctx.transfers.counts.reconciliations += 1;
        ctx.transfers.begin_comparison();
        let SampleSizes { usual, unlimited } = self.sample_sizes;
        let sample_events = match ctx.peer.known().quirks().ignores_limit {
            _ if task.window.is_kept() => SAMPLE_EVENTS_BRIEF,
            true => unlimited,
            false => usual,
        };
        let check = (!task.is_checked).then(|| {
            SetCheck::new(task.window.clone(), sample_events, true, ctx.peer)
                .expecting_oldest(digest_update::oldest_timestamp(&task.window, ctx))
        });
        let digest_update = (task.keeps_digest && task.changed.is_none())
            .then(|| DigestUpdate::begin(&task.window, frame_bytes_max, ctx));
        let comparison = self.comparison.insert(Comparison {
            id: None,
            frame_bytes_max,
            digest_update,
            first_response: None,
            task: CompareTask { transferred_count: ctx.transfers.transferred_count(), ..task },
            held_message: None,
            truncated_id_count: None,
            ignored_ids: 0,
            is_answered: false,
            is_compared: false,
            check,
            unsent: Vec::new(),
            differs: false,
            is_truncated: false,
        });
        match &comparison.digest_update {
            Some(DigestUpdate { local: Some(_), .. }) => {
                let step = ReconcileStep::Start { filter, frame_bytes_max: usize::MAX };
                comparison.id = Some(ctx.compare(step));
            }
            Some(_) => {}
            None => comparison.start(ctx),
        }
    }

    fn pump_comparison(&mut self, ctx: &mut Context<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        if let Some(message) = comparison.held_message.take_if(|_| ctx.peer.has_room()) {
            ctx.peer.session.send_request(message);
            comparison.check.iter_mut().for_each(|check| check.request_expected_oldest(ctx.peer));
        }
        let checked = match &mut comparison.check {
            Some(check) if comparison.is_compared => {
                check.pump(ctx.peer, &|id| ctx.transfers.is_withheld(id))
            }
            Some(check) if comparison.is_answered => return check.sample(ctx.peer),
            None if comparison.is_compared => Some(SetVerdict::Whole),
            _ => None,
        };
        let Some(checked) = checked else { return };
        comparison.annotate_digest(ctx);
        let is_set_trusted = match checked {
            SetVerdict::Whole | SetVerdict::Outdated { is_explained: true } => true,
            // A busy relay's set may always be outdated, so it is distrusted only in the first round.
            SetVerdict::Outdated { is_explained: false } => comparison.task.rounds > 0,
            SetVerdict::Contradicted(_) | SetVerdict::Inconclusive(_) => false,
        };
        if is_set_trusted {
            comparison.upload_missing(ctx);
        }
        let Some(Comparison { task, differs, is_truncated, .. }) = self.end_comparison(ctx) else {
            return;
        };
        ctx.peer.client.note_gain();
        match checked {
            SetVerdict::Whole | SetVerdict::Outdated { is_explained: true } if !differs => {}
            // Verify the next set too: a faulty empty set would hide the remaining differences.
            SetVerdict::Whole | SetVerdict::Outdated { is_explained: true } if is_truncated => {
                self.queue_for_next_round(
                    CompareTask { is_checked: false, ..task },
                    is_truncated,
                    ctx,
                );
            }
            SetVerdict::Whole | SetVerdict::Outdated { is_explained: true } => {
                let is_read_back = ctx.transfers.has_store
                    && ctx.direction(&task.window).is_up()
                    && !task.is_read_back;
                let task = CompareTask {
                    is_checked: true,
                    is_read_back,
                    is_settled: !is_read_back,
                    ..task
                };
                self.queue_for_next_round(task, is_truncated, ctx);
            }
            SetVerdict::Outdated { is_explained: false } if self.is_dry_run && task.rounds == 0 => {
                self.queue.waiting.push_front(CompareTask { rounds: 1, ..task });
            }
            SetVerdict::Outdated { is_explained: false } => {
                self.queue_for_next_round(task, is_truncated, ctx)
            }
            SetVerdict::Contradicted(how) if task.window.is_kept() => {
                self.fall_back(task.window, Refused::new(Refusal::Final, how), ctx)
            }
            SetVerdict::Contradicted(how) => {
                self.replan_reason = Some(ReplanReason::Contradicted(how))
            }
            SetVerdict::Inconclusive(Refused { kind, text }) => {
                let text = format!("its set cannot be checked: {text}");
                self.replan_reason =
                    Some(ReplanReason::Refused(task.window, Refused::new(kind, text)));
            }
        }
    }

    /// Queues the windows that need another pass. False if there are none.
    fn begin_round(&mut self, ctx: &mut Context<'_>) -> bool {
        ctx.transfers.begin_comparison();
        let round = self.local_failure_counter.end_round(ctx);
        if round == RoundOutcome::GaveUp {
            self.queue.dirty.clear();
            ctx.coverage.staged_digests.clear();
        }
        for task in std::mem::take(&mut self.queue.dirty) {
            if task.is_settled && round == RoundOutcome::Clean {
                continue;
            }
            // Repeating a kept window does not recompute its parent's digest.
            if !task.window.is_kept() || task.rounds >= ROUNDS_MAX {
                discard_digest(&task.window, ctx);
            }
            if task.rounds < ROUNDS_MAX {
                let is_checked = task.is_checked && round == RoundOutcome::Clean;
                let task = CompareTask { is_checked, is_settled: false, changed: None, ..task };
                self.queue.waiting.push_back(task);
            } else if task.transferred_count == ctx.transfers.transferred_count()
                || round == RoundOutcome::Failed
            {
                let CompareTask { window, rounds, .. } = task;
                ctx.evidence.add(Observation::StillDiffers { span: window.span, rounds });
            }
            // Otherwise the sets keep changing, but every difference found has been transferred.
        }
        !self.queue.waiting.is_empty()
    }

    /// Queues a window for review at the end of the round. A dry run transfers nothing, so it needs no second round.
    fn queue_for_next_round(&mut self, task: CompareTask, is_truncated: bool, ctx: &Context<'_>) {
        if !self.is_dry_run {
            let has_moved = task.transferred_count < ctx.transfers.transferred_count();
            let rounds = if is_truncated && has_moved { 0 } else { task.rounds + 1 };
            self.queue.dirty.push(CompareTask { rounds, ..task });
        }
    }

    /// Closes the comparison on both sides. The next attempt rediscovers unsent events.
    fn end_comparison(&mut self, ctx: &mut Context<'_>) -> Option<Comparison> {
        let comparison = self.comparison.take()?;
        ctx.peer.close_session();
        ctx.peer.push_effect(Effect::EndReconcile);
        Some(comparison)
    }

    pub(super) fn cancel(&mut self, ctx: &mut Context<'_>) {
        self.end_comparison(ctx);
        self.local_digests.close(ctx);
    }

    pub(super) fn handle_probe(&mut self, probed: ProbeResult, ctx: &mut Context<'_>) {
        if let Some(Comparison { check: Some(check), .. }) = &mut self.comparison {
            check.handle_probe(probed, ctx.peer);
        }
    }

    /// Stages the new digest, then starts comparing the changed ranges.
    fn finish_digest_update(&mut self, ctx: &mut Context<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        let Some(mut digest_update) = comparison.digest_update.take() else { return };
        let task = &mut comparison.task;
        let mut changed = digest_update.changed(task.window.span);
        let mut compared = Some(task.window.span);
        let has_changed_events = !changed.is_empty() && digest_update.upstream.computed.is_some();
        if let Some(cutoffs) = self.cutoffs.as_ref().filter(|_| has_changed_events)
            && let Some(cut) = cutoffs.cut(&task.window)
        {
            let recent = self.queue.push_older(cut, &changed, ctx.transfers.direction);
            compared = recent.map(|recent| recent.span);
            changed = compared.map(|span| changed.within(span)).unwrap_or_default();
        }
        let flood = &ctx.transfers.ledger.flood_dates.closed;
        self.queue.skip_flood(&task.window, flood, &mut changed, ctx.direction(&task.window));
        let is_whole = compared.is_some_and(|span| changed.covers(span));
        comparison.first_response =
            Some(std::mem::take(&mut digest_update.upstream.whole_response));
        let changed_upstream = digest_update.changed_upstream(task.window.span);
        digest_update.stage(&task.window, ctx);
        if !ctx.direction(&task.window).is_up() {
            self.local_digests.waiting.push(task.window.clone());
        }
        // Skip the set check if the oldest range is unchanged: truncation would have altered it.
        if ctx.strategy.effort_between_audits == CheckEffort::Brief
            && !changed_upstream.covers(Span::second(task.window.span.since))
            && self.sampled != Some(task.window.chunk.key)
        {
            task.is_checked = true;
            comparison.check = None;
        }
        if task.changed.insert(changed).is_empty() {
            ctx.transfers.counts.rounds += 1;
            comparison.is_compared = true;
        } else if !is_whole && self.queue.has_deletions_before(task) {
            self.wait_for_deletions(ctx);
        } else {
            comparison.start(ctx);
        }
    }

    fn wait_for_deletions(&mut self, ctx: &mut Context<'_>) {
        if let Some(Comparison { task, .. }) = self.end_comparison(ctx) {
            self.queue.put_behind_deletions(task);
        }
    }

    /// Handles an event from the upstream's NIP-77 session.
    pub(super) fn handle_session(&mut self, event: SessionEvent, ctx: &mut Context<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        match (event, &mut comparison.check) {
            (event, Some(check)) if comparison.is_compared => check.handle_session(event),
            (_, None) if comparison.is_compared => {}
            (SessionEvent::Response(message), check) => {
                check.iter_mut().for_each(|check| check.observe(&message));
                let Some(digest_update) = &mut comparison.digest_update else {
                    comparison.truncated_id_count = id_lists::truncated_id_count(&message);
                    return comparison.pass_to_local_side(message, ctx);
                };
                match digest_update.upstream.handle_response(&message) {
                    Some(request) => ctx.peer.session.send_request(request),
                    None => self.finish_digest_update(ctx),
                }
            }
            (SessionEvent::Interrupted, _) => self.interrupt("the session ends early".into(), ctx),
            (SessionEvent::Refused(refused), _) => {
                if let Some(Comparison { task, .. }) = self.end_comparison(ctx) {
                    self.on_refused(task, refused, ctx);
                }
            }
        }
    }

    /// Handles the result of the local side's reconciliation step.
    pub(super) fn on_reconciled(
        &mut self,
        id: ComparisonId,
        result: StepResult,
        ctx: &mut Context<'_>,
    ) {
        if self.comparison.as_ref().is_none_or(|comparison| comparison.id != Some(id)) {
            return self.local_digests.handle_step(id, result, ctx);
        }
        let refused = match result {
            Ok(step) => return self.handle_step(step, ctx),
            Err(ReconcileError::TooLarge(text)) => Refused::new(Refusal::TooLarge, text),
            Err(ReconcileError::Unsupported(text)) => Refused::new(Refusal::Final, text),
            Err(ReconcileError::Busy(text)) => {
                self.retries.pause(ctx.peer.now());
                return self.interrupt(text, ctx);
            }
            Err(ReconcileError::Failed(text)) => return self.fail_locally(text, ctx),
        };
        if let Some(Comparison { task, .. }) = self.end_comparison(ctx) {
            self.on_refused(task, refused, ctx);
        }
    }

    fn handle_step(
        &mut self,
        Differences { next, have, mut need, hidden }: Differences,
        ctx: &mut Context<'_>,
    ) {
        let Some(comparison) = &mut self.comparison else { return };
        if let Some(digest_update) = &mut comparison.digest_update {
            let response = next.unwrap_or_else(|| Writer::default().finish());
            return match digest_update
                .local
                .as_mut()
                .and_then(|local| local.handle_response(&response))
            {
                Some(request) => comparison.pass_to_local_side(request, ctx),
                None => digest_update.query_upstream(ctx),
            };
        }
        if let Some(response) = comparison.first_response.take() {
            return comparison.pass_to_local_side(response, ctx);
        }
        let direction = ctx.direction(&comparison.task.window);
        let has_more = direction.is_up() && !have.is_empty();
        // Any fingerprint mismatch makes a plain mirror sync deletions first, so that it lists ids
        // only once. A collector waits for a missing id, since its sets nearly always differ.
        let is_mismatch = next.is_some()
            && comparison.task.changed.is_some()
            && ctx.strategy.effort_between_audits == CheckEffort::Full;
        if self.queue.has_deletions_before(&comparison.task)
            && (is_mismatch || has_more || need.iter().any(|id| ctx.transfers.is_needed(id)))
        {
            return self.wait_for_deletions(ctx);
        }
        if comparison.task.rounds > 0 {
            ctx.transfers.allow_refetch(&need);
        }
        if !ctx.transfers.has_store {
            // These are uploaded to the `--into` relay, so take the newest first.
            need.reverse();
        }
        let down = ctx.transfers.fetch(if direction.is_down() { &need } else { &[] }, ctx.peer);
        comparison.differs |= down.differs;
        comparison.is_truncated |= down.is_truncated;
        comparison.ignored_ids += match direction {
            Direction::Down => have.len(),
            Direction::Up => need.len(),
            Direction::Both => 0,
        };
        comparison.ignored_ids += hidden;
        if has_more {
            comparison.unsent.extend(have);
        }
        if comparison.unsent.len() > self.unsent_ids_max {
            comparison.upload_missing(ctx);
        }
        comparison.is_answered = ctx.peer.session.is_answered();
        comparison.is_compared = next.is_none();
        let listing = match comparison.truncated_id_count {
            _ if !ctx.transfers.has_store => IdListing::Short,
            _ if !direction.is_down() => IdListing::None,
            Some(listed) if need.len() > listed / 2 => IdListing::All,
            _ => IdListing::Short,
        };
        comparison.held_message = next.map(|message| id_lists::strip_id_lists(message, listing));
        if comparison.is_compared {
            self.retries.record_success();
        }
    }
}
