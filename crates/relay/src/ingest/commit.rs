//! The committer thread writes all waiting batches in one transaction, then sends their answers.

use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use zeolite_proto::Outcome;
use zeolite_store::{CommitError, Committer, PendingBatch};

use super::origin::Answer;
use crate::metrics::Metrics;

/// A message to the committer thread. If its inbox is full the admitter waits.
pub(crate) struct CommitterIn {
    /// `None` if only answers have to wait for earlier batches.
    pub(super) pending: Option<PendingBatch>,
    /// To be sent once the batch is on disk.
    pub(super) answers: Vec<Answer>,
    /// Gets a message when it is.
    pub(super) done: Option<Sender<()>>,
}

/// Runs until the admitter is gone.
pub(crate) fn commit(
    committer: &mut Committer,
    inbox: &Receiver<CommitterIn>,
    metrics: &Arc<Metrics>,
) {
    let mut is_failing = false;
    while let Some(first) = next(committer, inbox, &mut is_failing) {
        // After a failure one by one: what was admitted before it is lost, and the first batch that
        // can be committed shows where that ends.
        let more = if is_failing { 0 } else { usize::MAX };
        let mut batches = Vec::new();
        let mut answers = Vec::new();
        let mut done = Vec::new();
        for message in std::iter::once(first).chain(inbox.try_iter().take(more)) {
            batches.extend(message.pending);
            answers.extend(message.answers);
            done.extend(message.done);
        }
        if !batches.is_empty() {
            is_failing = commit_all(committer, batches, metrics).is_err();
        }
        if is_failing {
            done.clear();
        }
        for done in done {
            // The channel has room, or the receiver is gone.
            let _ = done.try_send(());
        }
        send(answers, is_failing, metrics);
    }
}

/// The next message. Until there is one the store merges its runs, so that later
/// commits need not.
fn next(
    committer: &mut Committer,
    inbox: &Receiver<CommitterIn>,
    is_failing: &mut bool,
) -> Option<CommitterIn> {
    while committer.has_more_to_do() {
        match inbox.try_recv() {
            Err(TryRecvError::Empty) => {
                if committer.commit(Vec::new()).is_err() {
                    *is_failing = true;
                    break;
                }
            }
            message => return message.ok(),
        }
    }
    inbox.recv().ok()
}

fn commit_all(
    committer: &mut Committer,
    batches: Vec<PendingBatch>,
    metrics: &Metrics,
) -> Result<(), CommitError> {
    let events: usize = batches.iter().map(PendingBatch::events).sum();
    let start = Instant::now();
    committer.commit(batches)?;
    // Expiry sends an empty batch every second, which would be the median on a quiet relay.
    if events > 0 {
        metrics.commit_seconds.record(start.elapsed().as_secs_f64());
        metrics.commit_events.record(events as f64);
    }
    metrics.stored_bytes.set(committer.stored_bytes() as f64);
    metrics.archived_events.set(committer.archived_events() as f64);
    Ok(())
}

/// After a failure even a known event is not confirmed: it may have been in the lost batch.
fn send(mut answers: Vec<Answer>, is_failing: bool, metrics: &Metrics) {
    for answer in &mut answers {
        if is_failing && matches!(answer.outcome, Outcome::Stored | Outcome::Duplicate) {
            answer.outcome = Outcome::Failed;
        }
    }
    for mut answer in answers.extract_if(.., |answer| answer.origin.held.is_some()) {
        if let Some(held) = answer.origin.held.take() {
            held.set(answer);
        }
    }
    let now = Instant::now();
    for answer in &answers {
        metrics.answered(answer.origin.receipt, &answer.outcome, now);
    }
    Answer::send_all(&answers);
}
