//! The committer thread writes all waiting batches in one transaction (group commit), then sends
//! each event's `OK`.

use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use zeolite_store::{CommitError, Committer, GroupCommit, PendingBatch};

use crate::conn::send_buffer::Flush;
use crate::ingest::origin::Response;
use crate::ingest::throttle::store_growth::GrowthNotifier;
use crate::limits::{DIRECT_OK_IDLE_MIN, DIRECT_WRITES_MAX};
use crate::metrics::Metrics;

/// A message to the committer thread. If its inbox is full the admitter waits.
pub(crate) struct CommitterInput {
    /// `None` if there is nothing to write, but the responses must wait for earlier batches.
    pub(crate) pending: Option<PendingBatch>,
    /// To be sent once the batch is on disk.
    pub(crate) responses: Vec<Response>,
    /// Gets a message once the batch is on disk.
    pub(crate) done: Option<Sender<()>>,
}

/// Runs until the admitter is gone.
pub(crate) fn commit(
    committer: &mut Committer,
    inbox: &Receiver<CommitterInput>,
    metrics: &Arc<Metrics>,
    mut notifier: GrowthNotifier,
) {
    let mut group = GroupCommit::default();
    let mut last_commit = Instant::now();
    while let Some(first) = next_input(&mut group, committer, inbox) {
        let was_idle = last_commit.elapsed() >= DIRECT_OK_IDLE_MIN;
        let mut batches = Vec::new();
        let mut responses = Vec::new();
        let mut done = Vec::new();
        for message in group.gather(first, inbox.try_iter()) {
            batches.extend(message.pending);
            responses.extend(message.responses);
            done.extend(message.done);
        }
        // Save this log first, or a node would remove a republished event again after a crash.
        if let Some(removals) =
            responses.iter().find_map(|response| response.origin.removals.as_ref())
        {
            removals.save();
        }
        if commit_all(&mut group, committer, batches, metrics).is_err() {
            done.clear();
        }
        notifier.on_commit(committer.stored_bytes());
        for done in done {
            // This fails only if the receiver is gone.
            let _ = done.try_send(());
        }
        for response in &mut responses {
            group.finalize(&mut response.outcome);
        }
        // Writing costs less than waking a connection's task, but must not delay the next commit.
        let is_direct = was_idle && responses.len() <= DIRECT_WRITES_MAX && inbox.is_empty();
        let flush = if is_direct { Flush::Immediate } else { Flush::ByWriter };
        send_responses(responses, flush, metrics);
        last_commit = Instant::now();
    }
}

/// Waits for the next message, and compacts the index in the meantime.
fn next_input(
    group: &mut GroupCommit,
    committer: &mut Committer,
    inbox: &Receiver<CommitterInput>,
) -> Option<CommitterInput> {
    // Also stop compacting when the inbox is closed.
    let poll = || match inbox.try_recv() {
        Err(TryRecvError::Empty) => None,
        received => Some(received.ok()),
    };
    group.merge_until(committer, poll).unwrap_or_else(|| inbox.recv().ok())
}

fn commit_all(
    group: &mut GroupCommit,
    committer: &mut Committer,
    batches: Vec<PendingBatch>,
    metrics: &Metrics,
) -> Result<(), CommitError> {
    let events: usize = batches.iter().map(PendingBatch::events).sum();
    let start = Instant::now();
    group.commit(committer, batches)?;
    // Skip expiry's empty batches, which would dominate the histograms on a quiet relay.
    if events > 0 {
        metrics.commit_seconds.record(start.elapsed().as_secs_f64());
        metrics.commit_events.record(events as f64);
    }
    metrics.stored_bytes.set(committer.stored_bytes() as f64);
    metrics.archived_events.set(committer.archived_events() as f64);
    Ok(())
}

fn send_responses(mut responses: Vec<Response>, flush: Flush, metrics: &Metrics) {
    for mut response in responses.extract_if(.., |response| response.origin.held_response.is_some())
    {
        if let Some(held_response) = response.origin.held_response.take() {
            held_response.set(response);
        }
    }
    let now = Instant::now();
    for response in &responses {
        metrics.record_outcome(response.origin.receipt, &response.outcome, now);
    }
    metrics.sent_bytes.increment(Response::send_all(&responses, flush) as u64);
}
