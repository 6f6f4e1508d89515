//! Decides which thread runs the admitter: its own, or a verifier that has a small batch.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Select, Sender, TryRecvError};
use parking_lot::MutexGuard;
use zeolite_store::Admitter;

use super::{AdmitterInput, AdmitterStage};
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
}

impl VerifierOutput {
    /// Passes a batch on. `is_last` tells whether the verifier has nothing else to do. Returns
    /// false if the next stage is gone.
    pub(crate) fn send(&self, batch: CheckedBatch, is_last: impl FnOnce() -> bool) -> bool {
        let admitted = if batch.events.len() <= INLINE_EVENTS_MAX && is_last() {
            self.admitter.try_run(batch, |stage, batch| {
                if !self.inbox.is_empty() || !stage.reorder.is_next_and_only(&batch) {
                    return Err(batch);
                }
                stage.reorder.insert(batch);
                stage.admit_next(|| None);
                Ok(stage.has_removals())
            })
        } else {
            Err(batch)
        };
        match admitted {
            Ok(false) => true,
            Ok(true) => self.inbox.send(AdmitterInput::ContinueRemovals).is_ok(),
            Err(batch) => self.inbox.send(AdmitterInput::Checked(batch)).is_ok(),
        }
    }
}

/// Runs the admitter's thread until every sender is gone.
pub(crate) fn run(stage: Stage<AdmitterStage>, inbox: &Receiver<AdmitterInput>) -> Admitter {
    let mut state = stage.lock();
    loop {
        let mut is_closed = false;
        let has_admitted = state.admit_next(|| {
            let received = inbox.try_recv();
            is_closed = matches!(received, Err(TryRecvError::Disconnected));
            received.ok()
        });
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
    /// Handles messages from `receive`, and admits the next batch. Returns false if there was none.
    fn admit_next(&mut self, receive: impl FnMut() -> Option<AdmitterInput>) -> bool {
        let queue = Arc::clone(&self.verifiers.queue);
        let admission = queue.admission.lock();
        let batch = self.collect_batch(receive);
        let has_events = !batch.entries.is_empty();
        if has_events {
            self.admit(batch);
        }
        MutexGuard::unlock_fair(admission);
        has_events
    }
}
