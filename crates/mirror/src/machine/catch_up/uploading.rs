//! Uploads to an upstream without NIP-77. Local events that it has never served or accepted are
//! looked up by id, and sent if missing. The cost therefore scales with the local set rather than
//! with the upstream's history.

use std::collections::{HashMap, VecDeque};

use zeolite_proto::EventId;

use super::context::{Context, LocalFailureCounter, RoundOutcome};
use super::presence_check::{Presence, PresenceCheck};
use crate::machine::interface::{
    ComparisonId, Differences, ReconcileError, ReconcileStep, StepResult,
};
use crate::machine::peer::DownloadEvent;
use crate::machine::plan::window::Window;
use crate::machine::results::evidence::Observation;

#[derive(Debug)]
pub(super) struct Uploading {
    windows: Vec<Window>,
    /// A stack of the windows whose local ids have yet to be listed.
    waiting: Vec<Window>,
    listing: Option<(ComparisonId, Window)>,
    /// A stack of the local ids still to be looked up at the upstream, with the newest on top.
    unknown: Vec<EventId>,
    /// The ids being looked up, newest first. The answers come in any order.
    asked: VecDeque<EventId>,
    /// For the answered ids in `asked`, whether the upstream lacks the event.
    is_missing: HashMap<EventId, bool>,
    /// The ids found to be missing there, newest first.
    absent: VecDeque<EventId>,
    /// Whether a restore has started verifying the events that the upstream accepted.
    has_read_back: bool,
    /// The upstream rejects lookups by id, so every event is sent.
    rejects_lookups: bool,
    /// The check for events that the upstream has lost. `None` once finished.
    presence: Option<PresenceCheck>,
    local_failure_counter: LocalFailureCounter,
}

impl Uploading {
    pub(super) fn new(windows: Vec<Window>, ctx: &Context<'_>) -> Self {
        // A restore requests every event, so it needs no sample.
        let is_restore = ctx.transfers.delivery.is_some();
        Self {
            waiting: windows.clone(),
            windows,
            listing: None,
            unknown: Vec::new(),
            asked: VecDeque::new(),
            is_missing: HashMap::new(),
            absent: VecDeque::new(),
            has_read_back: false,
            rejects_lookups: false,
            presence: (!is_restore).then(PresenceCheck::default),
            local_failure_counter: LocalFailureCounter::new(ctx),
        }
    }

    /// Makes as much progress as possible. Returns true once the stage is finished.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        let is_idle = ctx.peer.lookup.is_idle();
        while let Some(id) =
            self.asked.pop_front_if(|id| is_idle || self.is_missing.contains_key(id))
        {
            if self.is_missing.remove(&id) == Some(true) {
                self.absent.push_back(id);
            }
        }
        if self.rejects_lookups {
            self.absent.extend(self.unknown.drain(..).rev());
        }
        while let Some(id) = self.unknown.last()
            && ctx.peer.lookup.push(*id)
        {
            self.asked.extend(self.unknown.pop());
        }
        while ctx.peer.has_room()
            && let Some(id) = self.absent.pop_front()
        {
            // Clear the `SeenLive` marks: the lookup results are newer than any live upload.
            ctx.transfers.begin_comparison();
            if ctx.transfers.needs_lookup(&id) {
                ctx.transfers.send(&[id], ctx.peer);
            }
        }
        if self.listing.is_some() || !self.unknown.is_empty() || !self.absent.is_empty() {
            return false;
        }
        if self.waiting.is_empty() && ctx.is_idle() && !self.continue_restore(ctx) {
            match self.presence.as_mut().map_or(Presence::Intact, |check| check.next(ctx)) {
                Presence::Request(ids) => {
                    self.unknown = ids;
                    self.rejects_lookups &= !ctx.peer.rejects_ids_only;
                    return self.pump(ctx);
                }
                Presence::Lost => ctx.transfers.ledger.forget_present(),
                Presence::Intact
                    if self.local_failure_counter.end_round(ctx) == RoundOutcome::Failed => {}
                Presence::Intact => return true,
            }
            self.presence = None;
            self.waiting = self.windows.clone();
        }
        if let Some(window) = self.waiting.pop_if(|window| ctx.peer.select_chunk(window)) {
            self.rejects_lookups &= !ctx.peer.rejects_ids_only;
            let id =
                ctx.compare(ReconcileStep::List { filter: window.filter(), items: Vec::new() });
            self.listing = Some((id, window));
        }
        false
    }

    /// Uploads a restore's missing events, then reads them back. Returns false when done.
    fn continue_restore(&mut self, ctx: &mut Context<'_>) -> bool {
        if ctx.transfers.send_deferred(true, ctx.peer) {
            return true;
        }
        let reads_back = ctx.transfers.with_delivery(|it| it.has_accepted_any()) == Some(true)
            && !std::mem::replace(&mut self.has_read_back, true);
        if reads_back {
            // Wait first: a relay may store events after sending `OK`, or cache responses.
            ctx.peer.client.pause();
            self.waiting = self.windows.clone();
        }
        reads_back
    }

    pub(super) fn on_reconciled(
        &mut self,
        id: ComparisonId,
        result: StepResult,
        ctx: &mut Context<'_>,
    ) {
        let Some((_, window)) = self.listing.take_if(|(listing, _)| *listing == id) else { return };
        match (result, window.span.split(ctx.peer.wall())) {
            (Ok(Differences { mut have, .. }), _) => {
                self.presence.iter_mut().for_each(|check| check.add_samples(&have, &window, ctx));
                have.retain(|id| {
                    ctx.transfers.needs_lookup(id)
                        || ctx
                            .transfers
                            .with_delivery(|it| it.has_accepted(id) || it.recall_rejection(id))
                            == Some(true)
                });
                self.unknown = have;
            }
            (Err(ReconcileError::TooLarge(_)), Some((older, newer))) => {
                self.waiting.extend([window.over(older), window.over(newer)]);
            }
            (Err(error), _) => ctx.evidence.add(Observation::LocalFailed(error.into_text())),
        }
    }

    pub(super) fn handle_event(&mut self, event: DownloadEvent, ctx: &mut Context<'_>) {
        match event {
            DownloadEvent::Received(event) => {
                if let Some(check) = &mut self.presence {
                    check.on_lookup(event.id(), true, ctx);
                }
                ctx.transfers.with_delivery(|delivery| delivery.record_served(&event.id()));
                ctx.transfers.record_present(&event.id());
                ctx.transfers.read_back.confirm(&event.id());
                self.is_missing.insert(event.id(), false);
            }
            DownloadEvent::Withheld(id) => {
                if let Some(check) = &mut self.presence {
                    check.on_lookup(id, false, ctx);
                }
                ctx.transfers.with_delivery(|delivery| delivery.record_absent(id));
                self.is_missing.insert(id, true);
            }
            DownloadEvent::Settled { .. } => {}
            DownloadEvent::Unserved(ids, _) => {
                self.rejects_lookups = true;
                self.is_missing.extend(ids.into_iter().map(|id| (id, true)));
            }
        }
    }
}
