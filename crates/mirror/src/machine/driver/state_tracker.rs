//! Expires and invalidates the sync state as time passes, or authentication or policy changes.

use zeolite_proto::Timestamp;

use crate::machine::catch_up::{Context, Trigger};
use crate::machine::limits::WEEK_S;
use crate::machine::plan::filter_people::short_hash;
use crate::machine::plan::span::Span;
use crate::machine::plan::window::ChunkKey;
use crate::machine::sync_state::coverage::{Coverage, FULL_RESCAN_PERIOD_S, RESCAN_STEP_MAX_S};
use crate::machine::sync_state::record::State;
use crate::machine::transfers::{Mark, Transfers};

/// The live subscription extends the coverage in steps of at least this many seconds.
const LIVE_COVERAGE_STEP_S: u64 = 10;

/// The approximate minimum number of ids whose upstream presence each audit rechecks.
const RECHECKED_IDS_MIN: u64 = 32;

#[derive(Debug, Default)]
pub(in crate::machine) struct StateTracker {
    pub state: State,
    /// When the current uninterrupted live period was last marked as synced (Unix time), and the
    /// number of events stored by then.
    live_since: Option<(u64, u64)>,
}

impl StateTracker {
    /// Expires stale state at the start of a catch-up, and returns which kind of catch-up is due.
    pub(in crate::machine) fn begin_catch_up(
        &mut self,
        audit_s: u64,
        ctx: &mut Context<'_>,
    ) -> Trigger {
        let wall = ctx.peer.wall();
        ctx.transfers.ledger.reseed_samples(short_hash(wall.0.to_string()));
        let since = *self.state.ids_since.get_or_insert(wall.0);
        let is_clock_set_back = wall.0 < since;
        if is_clock_set_back || wall.0 - since >= WEEK_S {
            self.state.ids_since = Some(wall.0);
            self.state.connection_hints = None;
            ctx.peer.known_mut().quirks_mut().checked_lists = None;
            if is_clock_set_back {
                // Events were judged by their age, which the clock had overstated.
                ctx.retry_all();
            } else {
                expire(ctx);
            }
        }
        let Some(audited_at) = self.state.audited_at.filter(|at| *at <= wall.0) else {
            self.state.audited_at = None;
            return Trigger::Initial;
        };
        let elapsed_s = wall.0 - audited_at;
        if elapsed_s < audit_s {
            return Trigger::Resume;
        }
        self.state.audited_at = Some(wall.0);
        self.recheck_present(elapsed_s, ctx.transfers);
        Trigger::Audit(elapsed_s)
    }

    /// Records the end of a catch-up. Until one ends, each counts as the initial sync.
    pub(in crate::machine) fn end_catch_up(&mut self, wall: Timestamp) {
        self.state.audited_at.get_or_insert(wall.0);
    }

    /// Marks a rotating share of ids for an upstream lookup, to cover all in one rescan period.
    fn recheck_present(&mut self, elapsed_s: u64, transfers: &mut Transfers) {
        let by_time = u64::MAX / FULL_RESCAN_PERIOD_S * elapsed_s.min(RESCAN_STEP_MAX_S);
        let by_count =
            (u64::MAX / transfers.ledger.present_count().max(1)).saturating_mul(RECHECKED_IDS_MIN);
        let share = by_time.max(by_count);
        let start = self.state.present_cursor;
        transfers.ledger.recheck_present(|prefix| prefix.wrapping_sub(start) < share);
        self.state.present_cursor = start.wrapping_add(share);
    }

    /// Records that a span was read while unauthenticated.
    pub(in crate::machine) fn record_anonymous_span(&mut self, span: Span) {
        self.state.anonymous_span =
            Some(self.state.anonymous_span.map_or(span, |it| it.hull(span)));
    }

    /// Records that an event was withheld while unauthenticated.
    pub(in crate::machine) fn record_anonymous_id(&mut self) {
        self.state.has_anonymous_ids = true;
    }

    /// Invalidates the state gathered before authentication, since more events may be visible.
    pub(in crate::machine) fn on_authenticated(
        &mut self,
        coverage: &mut Coverage,
        transfers: &mut Transfers,
    ) {
        if let Some(span) = self.state.anonymous_span.take() {
            coverage.drop_staged();
            coverage.forget(span);
        }
        if std::mem::take(&mut self.state.has_anonymous_ids) {
            coverage.forget_digests();
            transfers.ledger.clear(Mark::Withheld);
        }
    }

    /// Clears local rejections after a policy change. Returns true if a resync is needed.
    pub(in crate::machine) fn on_policy_change(
        &mut self,
        has_evicted: bool,
        ctx: &mut Context<'_>,
    ) -> bool {
        let has_blocked = std::mem::take(&mut self.state.has_blocked);
        if has_blocked || has_evicted {
            ctx.coverage.clear();
            for mark in [Mark::TooOldHere, Mark::Evictable, Mark::Blocked, Mark::Outdated] {
                ctx.retry(mark);
            }
        }
        has_blocked || has_evicted
    }

    /// Sets the start of the gap-free live period, or `None` if the subscription is interrupted.
    pub(in crate::machine) fn set_live_since(
        &mut self,
        since: Option<Timestamp>,
        transfers: &Transfers,
    ) {
        self.live_since = since.map(|since| (since.0, transfers.counts.stored));
    }

    pub(in crate::machine) fn is_live_coverage_due(&self, until: Timestamp) -> bool {
        self.live_since.is_some_and(|(since, _)| until.0 >= since + LIVE_COVERAGE_STEP_S)
    }

    /// Queues the time streamed live up to `until` to be marked as synced, and returns its span.
    pub(in crate::machine) fn mark_live_period_synced(
        &mut self,
        until: Timestamp,
        chunks: &[ChunkKey],
        coverage: &mut Coverage,
        transfers: &mut Transfers,
    ) -> Option<Span> {
        let (since, stored) = self.live_since?;
        let span = Span::new(since, until.0)?;
        let events = transfers.counts.stored.saturating_sub(stored);
        coverage.stage_live(chunks, span, events, transfers.inbox.take_ticket());
        self.set_live_since(Some(until), transfers);
        Some(span)
    }
}

/// Forgets all that either side may have changed without notice. What remains is what the size limit
/// keeps out, and rejections for age, which the horizon and the probes watch over.
fn expire(ctx: &mut Context<'_>) {
    ctx.transfers.ledger.release_age_probes();
    for mark in [Mark::Outdated, Mark::Blocked, Mark::Withheld, Mark::Refused, Mark::Unlisted] {
        ctx.retry(mark);
    }
    if ctx.transfers.horizon.as_ref().is_none_or(|horizon| !horizon.is_full()) {
        ctx.retry(Mark::Evictable);
    }
    ctx.coverage.forget_digests();
}
