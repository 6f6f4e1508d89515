//! The context and result types shared by the stages of a catch-up.

use zeolite_client::Refused;

use crate::machine::interface::{ComparisonId, Effect, ReconcileStep, Side};
use crate::machine::into_relay::DestinationRelay;
use crate::machine::peer::Peer;
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::Strategy;
use crate::machine::plan::window::Window;
use crate::machine::results::evidence::{
    Evidence, LOCAL_REJECTIONS, Observation, UPLOAD_REJECTIONS,
};
use crate::machine::sync_state::coverage::Coverage;
use crate::machine::transfers::{Mark, Transfers};
use crate::settings::Direction;

/// Consecutive rounds with local failures after which a stage gives up.
const FAILING_ROUNDS_MAX: u32 = 3;

/// The machine's components, borrowed by a catch-up stage for one call.
pub(in crate::machine) struct Context<'a> {
    pub strategy: &'a Strategy,
    pub peer: &'a mut Peer,
    pub into: Option<&'a mut DestinationRelay>,
    pub transfers: &'a mut Transfers,
    pub coverage: &'a mut Coverage,
    pub evidence: &'a mut Evidence,
    pub last_comparison: &'a mut ComparisonId,
}

impl Context<'_> {
    /// Whether all of the catch-up's requests and local writes have completed.
    pub(super) fn is_idle(&self) -> bool {
        self.peer.is_idle() && !self.transfers.inbox.is_awaited()
    }

    pub(super) fn peer_of(&mut self, side: Side) -> &mut Peer {
        match &mut self.into {
            Some(into) if side == Side::Into => &mut into.peer,
            _ => self.peer,
        }
    }

    /// The sync direction for a window. Deletion windows and kept windows are download-only.
    pub(super) fn direction(&self, window: &Window) -> Direction {
        if window.chunk.is_upload_only {
            Direction::Up
        } else if window.is_deletions() || window.is_kept() {
            Direction::Down
        } else {
            self.transfers.direction
        }
    }

    /// Clears `mark` from all events, so that the next comparison retries them.
    pub(in crate::machine) fn retry(&mut self, mark: Mark) {
        if self.transfers.ledger.count(mark) > 0 {
            self.coverage.forget_digests();
        }
        self.transfers.ledger.clear(mark);
        match mark {
            Mark::Blocked => {
                self.evidence.forget_all(LOCAL_REJECTIONS);
                if self.transfers.has_store {
                    self.report_again(Mark::TooOldHere, Observation::RefusedHere);
                    self.report_again(Mark::OverBudget, Observation::RefusedHere);
                }
            }
            Mark::Refused => {
                self.transfers.ledger.clear(Mark::Early);
                self.evidence.forget_all(UPLOAD_REJECTIONS);
                self.report_again(Mark::TooOldThere, Observation::RefusedThere);
                if !self.transfers.has_store {
                    self.report_again(Mark::TooOldHere, Observation::RefusedThere);
                }
            }
            _ => {}
        }
    }

    /// Counts the events with this mark again, since they are not retried with the other rejected events.
    fn report_again(&mut self, mark: Mark, observation: fn(String) -> Observation) {
        if let events @ 1.. = self.transfers.ledger.count(mark) {
            self.evidence.add_times(observation(self.transfers.ledger.reason(mark)), events);
        }
    }

    /// Retries all that a relay has rejected, since its rules seem to have changed.
    pub(super) fn retry_too_old_there(&mut self) {
        if self.transfers.ledger.count(Mark::TooOldThere) > 0 {
            // A relay with an age limit may also have removed events that it had accepted.
            self.transfers.ledger.recheck_present(|_| true);
        }
        self.transfers.ledger.forget_age_probes();
        [Mark::TooOldThere, Mark::Refused, Mark::Unlisted]
            .into_iter()
            .for_each(|mark| self.retry(mark));
        if !self.transfers.has_store {
            self.retry_all();
            self.coverage.forget(Span::ALL);
        }
    }

    /// Retries every event, except for a flood that the store has kept out.
    pub(in crate::machine) fn retry_all(&mut self) {
        let marks = Mark::PERSISTED.into_iter().filter(|mark| *mark != Mark::OverBudget);
        marks.for_each(|mark| self.retry(mark));
        self.transfers.ledger.forget_age_probes();
        self.coverage.forget_digests();
    }

    /// Starts a comparison on the local side.
    pub(super) fn compare(&mut self, step: ReconcileStep) -> ComparisonId {
        self.last_comparison.0 += 1;
        let id = *self.last_comparison;
        self.peer.push_effect(Effect::Reconcile { id, step });
        id
    }
}

/// Why a stage needs the catch-up to be replanned.
#[derive(Debug)]
pub(super) enum ReplanReason {
    /// The upstream rejected this window, but may accept its filter in smaller chunks.
    Refused(Window, Refused),
    Contradicted(String),
}

/// Counts consecutive rounds in which the local side failed to store or read events.
#[derive(Debug, Default)]
pub(super) struct LocalFailureCounter {
    failures: u64,
    failing_rounds: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoundOutcome {
    Clean,
    /// The local side failed on some events. Another round may transfer them.
    Failed,
    /// Too many consecutive rounds failed. The failure has been added to the `Evidence`.
    GaveUp,
}

impl LocalFailureCounter {
    pub(super) fn new(ctx: &Context<'_>) -> Self {
        Self { failures: ctx.transfers.local_failures, failing_rounds: 0 }
    }

    pub(super) fn end_round(&mut self, ctx: &mut Context<'_>) -> RoundOutcome {
        let total = ctx.transfers.local_failures;
        let failures = total - std::mem::replace(&mut self.failures, total);
        if failures == 0 {
            self.failing_rounds = 0;
            return RoundOutcome::Clean;
        }
        self.failing_rounds += 1;
        if self.failing_rounds < FAILING_ROUNDS_MAX {
            return RoundOutcome::Failed;
        }
        let text = format!("it does not store or give {failures} events");
        ctx.evidence.add(ctx.transfers.local_failure(&text));
        RoundOutcome::GaveUp
    }
}
