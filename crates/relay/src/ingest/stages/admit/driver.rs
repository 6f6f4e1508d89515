//! Decides which thread runs the admitter: its own, or a verifier that has a small batch. That
//! verifier goes on to run the committer, if it is idle.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError};
use parking_lot::MutexGuard;
use zeolite_store::Admitter;

use super::{AdmitterInput, AdmitterStage};
use crate::ingest::stages::commit::{CommitterInput, CommitterStage};
use crate::ingest::stages::queue::Queue;
use crate::ingest::stages::verify::CheckedBatch;
use crate::limits::{INLINE_EVENTS_MAX, REMOVAL_RETRY_TIMEOUT};
use crate::system::stage::{Shortcut, Stage};

/// Where the verifiers send their batches.
#[derive(Clone)]
pub(crate) struct VerifierOutput {
    /// The inbox of the plugin thread if there is one, or else of the admitter.
    pub(crate) inbox: Sender<AdmitterInput>,
    /// Declines if there is a plugin.
    pub(crate) admitter: Shortcut<AdmitterStage>,
    /// Declines if there is only one verifier, since subscribers must not wait for the disk.
    pub(crate) committer: Shortcut<CommitterStage>,
}

impl VerifierOutput {
    /// Passes a batch on, and tells `queue` that it is verified. Returns false if the next stage is
    /// gone.
    pub(crate) fn send(&self, batch: CheckedBatch, queue: &Queue) -> bool {
        let committer = self.committer.stage();
        let mut claimed = None;
        let admitted = if batch.events.len() <= INLINE_EVENTS_MAX && queue.is_empty() {
            self.admitter.try_run(batch, |stage, batch| {
                if !self.inbox.is_empty() || !stage.reorder.is_next_and_only(&batch) {
                    return Err(batch);
                }
                stage.reorder.insert(batch);
                if let Some(input) = stage.admit_next(|| None) {
                    // Lock the committer before unlocking the admitter, to keep the batches in order.
                    let idle = committer.as_ref().filter(|_| stage.committer.is_empty());
                    match idle.and_then(Stage::try_lock) {
                        Some(committer) => claimed = Some((committer, input)),
                        None => _ = stage.committer.send(input),
                    }
                }
                Ok(stage.has_removals())
            })
        } else {
            Err(batch)
        };
        let message = match admitted {
            Ok(has_removals) => has_removals.then_some(AdmitterInput::ContinueRemovals),
            Err(batch) => Some(AdmitterInput::Checked(batch)),
        };
        let Some((mut committer, input)) = claimed else {
            let is_sent = message.is_none_or(|message| self.inbox.send(message).is_ok());
            queue.verified();
            return is_sent;
        };
        queue.hand_over();
        committer.commit(vec![input]);
        drop(committer);
        message.is_none_or(|message| self.inbox.send(message).is_ok())
    }
}

/// Runs the admitter's thread until every sender is gone.
pub(crate) fn run(stage: Stage<AdmitterStage>, inbox: &Receiver<AdmitterInput>) -> Admitter {
    let mut state = stage.lock();
    loop {
        let mut is_closed = false;
        let admitted = state.admit_next(|| {
            let received = inbox.try_recv();
            is_closed = matches!(received, Err(TryRecvError::Disconnected));
            received.ok()
        });
        let has_admitted = admitted.is_some();
        if let Some(input) = admitted {
            let _stopping = state.committer.send(input);
        }
        if state.is_removal_due() {
            state.continue_removals();
        } else if !has_admitted {
            if is_closed {
                break;
            }
            let written = state.removals.written.clone().filter(|_| state.has_removals());
            drop(state);
            // Leave the message in the inbox, where it keeps the verifiers from overtaking it.
            let mut select = Select::new();
            select.recv(inbox);
            let is_tick_overdue = if let Some(written) = &written {
                select.recv(written);
                select.ready_timeout(REMOVAL_RETRY_TIMEOUT).is_err()
            } else {
                select.ready();
                false
            };
            state = stage.lock();
            if is_tick_overdue {
                state.expire();
            }
        }
    }
    drop(state);
    let state = stage.into_inner();
    if let Some(quota) = &state.daily_quota {
        quota.save();
    }
    if let Some(loads) = &state.loads {
        loads.save();
    }
    state.admitter
}

impl AdmitterStage {
    /// Handles messages from `receive`, and admits the next batch, if there is one. The result must
    /// reach the committer before any later one.
    fn admit_next(
        &mut self,
        receive: impl FnMut() -> Option<AdmitterInput>,
    ) -> Option<CommitterInput> {
        let queue = Arc::clone(&self.verifiers.queue);
        let admission = queue.admission.lock();
        let batch = self.collect_batch(receive);
        let admitted = (!batch.entries.is_empty()).then(|| self.admit(batch));
        MutexGuard::unlock_fair(admission);
        admitted
    }
}
