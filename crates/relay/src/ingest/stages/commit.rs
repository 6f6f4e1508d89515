//! The committer thread writes all waiting batches at once (group commit), then sends each event's
//! `OK`. Clients' batches may go to the journal. The admitter's tick sends a batch every second that
//! does not, and so folds it.

use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError};
use zeolite_store::{CommitError, Committer, GroupCommit, PendingBatch};

use crate::conn::send_buffer::Flush;
use crate::ingest::origin::{Response, Source};
use crate::ingest::throttle::store_growth::GrowthNotifier;
use crate::limits::DIRECT_WRITES_MAX;
use crate::metrics::Metrics;
use crate::system::stage::Stage;

/// A message to the committer thread. If its inbox is full the admitter waits.
pub(crate) struct CommitterInput {
    /// `None` if there is nothing to write, but the responses must wait for earlier batches.
    pub(crate) pending: Option<PendingBatch>,
    /// To be sent once the batch is on disk.
    pub(crate) responses: Vec<Response>,
    /// Gets a message once the batch is on disk.
    pub(crate) done: Option<Sender<()>>,
}

pub(crate) struct CommitterStage {
    committer: Committer,
    group: GroupCommit,
    inbox: Receiver<CommitterInput>,
    metrics: Arc<Metrics>,
    notifier: GrowthNotifier,
}

/// Runs the committer's thread until the admitter is gone.
pub(crate) fn run(stage: Stage<CommitterStage>) -> Committer {
    let inbox = stage.lock().inbox.clone();
    while stage.lock().run_until_idle() {
        // Leave the message in the inbox, where it keeps the verifiers from overtaking it.
        let mut select = Select::new();
        select.recv(&inbox);
        select.ready();
    }
    let mut committer = stage.into_inner().committer;
    let _is_logged = committer.close_journal();
    committer
}

impl CommitterStage {
    pub(crate) fn new(
        committer: Committer,
        inbox: Receiver<CommitterInput>,
        metrics: Arc<Metrics>,
        notifier: GrowthNotifier,
    ) -> Self {
        Self { committer, group: GroupCommit::default(), inbox, metrics, notifier }
    }

    /// Commits what is waiting, and compacts the index in between. False once the inbox has closed.
    fn run_until_idle(&mut self) -> bool {
        loop {
            let poll = || Some(self.inbox.try_recv()).filter(|it| !is_nothing(it));
            match self.group.merge_until(&mut self.committer, poll).or_else(poll) {
                Some(Ok(first)) => {
                    let messages = self.group.gather(first, self.inbox.try_iter()).collect();
                    self.commit(messages);
                }
                Some(Err(_closed)) => return false,
                None => return true,
            }
        }
    }

    pub(crate) fn commit(&mut self, messages: Vec<CommitterInput>) {
        let mut batches = Vec::new();
        let mut responses = Vec::new();
        let mut done = Vec::new();
        for message in messages {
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
        let is_client = |it: &Response| matches!(it.origin.source, Source::Client { .. });
        let may_journal = done.is_empty() && responses.iter().any(is_client);
        if self.write(batches, may_journal).is_err() {
            done.clear();
        }
        self.notifier.on_commit(self.committer.stored_bytes());
        for done in done {
            // This fails only if the receiver is gone.
            let _ = done.try_send(());
        }
        for response in &mut responses {
            self.group.finalize(&mut response.outcome);
        }
        // Writing costs less than waking a connection's task, but must not delay the next commit.
        let is_direct = responses.len() <= DIRECT_WRITES_MAX && self.inbox.is_empty();
        let flush = if is_direct { Flush::Immediate } else { Flush::ByWriter };
        send_responses(responses, flush, &self.metrics);
    }

    fn write(&mut self, batches: Vec<PendingBatch>, may_journal: bool) -> Result<(), CommitError> {
        let Self { committer, group, metrics, .. } = self;
        let events: usize = batches.iter().map(PendingBatch::events).sum();
        let start = Instant::now();
        if may_journal {
            group.commit_via_journal(committer, batches)?;
        } else {
            group.commit(committer, batches)?;
        }
        // Skip expiry's empty batches, which would dominate the histograms on a quiet relay.
        if events > 0 {
            metrics.commit_seconds.record(start.elapsed().as_secs_f64());
            metrics.commit_events.record(events as f64);
        }
        metrics.stored_bytes.set(committer.stored_bytes() as f64);
        metrics.archived_events.set(committer.archived_events() as f64);
        Ok(())
    }
}

fn is_nothing(received: &Result<CommitterInput, TryRecvError>) -> bool {
    matches!(received, Err(TryRecvError::Empty))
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
