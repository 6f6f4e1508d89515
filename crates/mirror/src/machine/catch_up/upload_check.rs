//! Verifies a catch-up's uploads: detects silently dropped events and upstream data loss.

use super::context::Context;
use crate::machine::results::evidence::Observation;
use crate::machine::transfers::Mark;
use crate::machine::transfers::read_back::DROPPED;

/// Counts the events that either relay has accepted and dropped. Returns true once the check is finished.
pub(super) fn pump(ctx: &mut Context<'_>) -> bool {
    let Some(dropped) = ctx.transfers.read_back.pump(ctx.peer) else { return false };
    for id in &dropped {
        ctx.transfers.record_dropped_upload(id);
        ctx.evidence.add(Observation::RefusedThere(DROPPED.to_owned()));
    }
    let Some(into) = &mut ctx.into else { return true };
    let Some(dropped) = into.pump_read_back() else { return false };
    for id in &dropped {
        ctx.transfers.record_dropped_download(id);
        ctx.evidence.add(Observation::RefusedThere(DROPPED.to_owned()));
    }
    true
}

/// After upstream data loss, schedules hidden uploads to be resent. Returns true if there are any.
pub(super) fn retry_after_loss(ctx: &mut Context<'_>) -> bool {
    let ledger = &mut ctx.transfers.ledger;
    let is_due = ledger.take_data_loss() && ledger.count(Mark::Unlisted) > 0;
    if is_due {
        ledger.forget_present();
        ctx.retry(Mark::Unlisted);
    }
    is_due
}

/// Schedules the events that a relay found too old to be resent, unless it has rejected all of the
/// week's probes again. Returns true if there are any.
pub(super) fn retry_after_relaxed_age_limit(ctx: &mut Context<'_>) -> bool {
    let is_due = ctx.transfers.is_sending() && ctx.transfers.ledger.check_age_probes();
    if is_due {
        ctx.retry_too_old_there();
    }
    is_due
}
