//! Validates the sync state by sampling, since either side may have lifted a restriction. It
//! retries withheld events, private kinds that were never returned, and rejected events. If a
//! sample gets through, that part of the sync state is discarded.

use zeolite_proto::{Filter, Kind};

use super::context::Context;
use crate::machine::peer::ProbeResult;
use crate::machine::plan::scope::private_part;
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::CheckEffort;
use crate::machine::plan::window::Window;
use crate::machine::sync_state::coverage::RescanTier;
use crate::machine::transfers::{Mark, Origin};

/// How many chunks are probed for private kinds at `CheckEffort::Full`, and the `limit` of each probe.
const CHUNKS_MAX: usize = 4;
const PROBE_LIMIT: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct StateCheck {
    /// Requests by id for locally missing events, with the recorded reason. These go first.
    by_id: Vec<(Filter, Mark)>,
    /// Requests for private kinds that the upstream has never returned, within spans that are already covered.
    unseen_kind_probes: Vec<Filter>,
}

impl StateCheck {
    /// `retries` is true if rejected events are due for another try.
    pub(super) fn new(windows: &[Window], retries: bool, ctx: &mut Context<'_>) -> Self {
        let (ledger, wall) = (&ctx.transfers.ledger, ctx.peer.wall());
        if retries && ctx.transfers.direction.is_up() {
            let drawn = ledger.draw(&ledger.refused_sample, wall);
            drawn.into_iter().for_each(|id| _ = ctx.peer.upload.push(id));
        }
        if !ctx.transfers.direction.is_down() {
            return Self::default();
        }
        let effort = ctx.strategy.effort_between_audits;
        let mut unseen_kind_probes: Vec<_> =
            windows.iter().filter_map(|it| unseen_kinds_filter(it, ctx)).collect();
        let first = ctx.peer.wall().0 as usize % unseen_kind_probes.len().max(1);
        unseen_kind_probes.rotate_left(first);
        unseen_kind_probes.truncate(if effort == CheckEffort::Full { CHUNKS_MAX } else { 1 });
        let blocked = if retries { ledger.draw(&ledger.blocked_sample, wall) } else { Vec::new() };
        let by_id = [(&blocked, Mark::Blocked), (&ledger.withheld_sample, Mark::Withheld)]
            .into_iter()
            .filter(|(ids, _)| !ids.is_empty())
            .map(|(ids, mark)| (Filter::new().ids(ids).limit(ids.len() as u64), mark));
        Self { by_id: by_id.collect(), unseen_kind_probes }
    }

    /// Sends the next probe. Returns true once the check is finished.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        let next = self.by_id.last().map(|(filter, _)| filter).or(self.unseen_kind_probes.last());
        if let Some(filter) = next.filter(|_| ctx.peer.probe.is_idle()) {
            ctx.peer.probe(filter.clone());
        }
        if next.is_some() || !ctx.is_idle() {
            return false;
        }
        if ctx.transfers.ledger.blocked_sample.is_overturned {
            ctx.retry(Mark::Blocked);
            if !ctx.transfers.has_store {
                ctx.retry_too_old_there();
            }
        }
        if ctx.transfers.ledger.refused_sample.is_overturned {
            ctx.retry_too_old_there();
        }
        true
    }

    pub(super) fn handle_probe(&mut self, probed: ProbeResult, ctx: &mut Context<'_>) {
        ctx.peer.client.note_gain();
        let is_empty = probed.as_ref().is_ok_and(Vec::is_empty);
        if let Some((_, mark)) = self.by_id.pop() {
            if mark == Mark::Blocked {
                for event in probed.into_iter().flatten() {
                    ctx.transfers.receive(event, Origin::Fetched);
                }
            } else if !is_empty {
                ctx.transfers.ledger.clear(Mark::Withheld);
                ctx.coverage.forget_digests();
            }
            return;
        }
        let was_recorded = ctx.coverage.unshown_kinds.is_some();
        ctx.coverage.track_unseen_kinds();
        match probed {
            Ok(_) if is_empty => {
                self.unseen_kind_probes.pop();
                return;
            }
            Ok(events) if was_recorded => {
                events.iter().for_each(|event| ctx.coverage.record_seen(event.kind()));
                ctx.coverage.forget(Span::ALL);
            }
            // Older releases did not record unseen kinds, so assume that none were hidden.
            Ok(_) => Kind::all_that(Kind::is_private_message)
                .for_each(|kind| ctx.coverage.record_seen(kind)),
            // The private kinds are still unavailable, as expected, so discard the warning.
            Err(_) => _ = ctx.peer.client.take_trouble(),
        }
        self.unseen_kind_probes.clear();
    }
}

fn unseen_kinds_filter(window: &Window, ctx: &Context<'_>) -> Option<Filter> {
    let (read, _) = ctx.coverage.next_rescan(window, RescanTier::Newest, ctx.peer.wall(), 0)?;
    let private = private_part(&window.over(read).filter())?;
    let kinds = private.kinds.iter().flatten().map(|kind| kind.0);
    let recorded = ctx.coverage.unshown_kinds.as_ref();
    let unseen_kind_probes = kinds.filter(|kind| recorded.is_none_or(|it| it.contains(kind)));
    let filter = private.clone().kinds(unseen_kind_probes).limit(PROBE_LIMIT);
    (!filter.matches_nothing()).then_some(filter)
}
