//! Group commit: combines queued batches, handles failed commits, and compacts when idle.

use zeolite_proto::Outcome;

use super::committer::Committer;
use crate::error::CommitError;
use crate::memtable::batch::PendingBatch;

/// Drives a [`Committer`], combining queued batches into one commit.
///
/// This is the committing half of a [`Writer`](crate::Writer), for callers with their own commit
/// thread. Pass the same committer to every call. `M` is the caller's message type, which carries a
/// batch and its pending responses to that thread.
#[derive(Debug, Default)]
pub struct GroupCommit {
    /// Set from a failed commit until a batch is committed.
    is_failing: bool,
}

impl GroupCommit {
    /// Compacts the index in short steps until `poll` returns a message, which speeds up later
    /// commits. Returns `None` if no work is left or a step fails; the caller can then block.
    pub fn merge_until<M>(
        &mut self,
        committer: &mut Committer,
        mut poll: impl FnMut() -> Option<M>,
    ) -> Option<M> {
        while committer.has_more_to_do() {
            if let Some(message) = poll() {
                return Some(message);
            }
            // The committer logs the error.
            if committer.commit(Vec::new()).is_err() {
                self.is_failing = true;
                break;
            }
        }
        None
    }

    /// Selects the messages for the next commit: `first`, and everything in `waiting`.
    ///
    /// After a failure, it selects only `first`, so that a rolled-back batch cannot make newer
    /// batches fail with it.
    pub fn gather<M, I: Iterator<Item = M>>(
        &self,
        first: M,
        waiting: I,
    ) -> impl Iterator<Item = M> + use<M, I> {
        let waiting_max = if self.is_failing { 0 } else { usize::MAX };
        std::iter::once(first).chain(waiting.take(waiting_max))
    }

    /// Commits batches atomically, like [`Committer::commit`]. Without batches it writes nothing,
    /// but fails if the previous commit failed.
    pub fn commit(
        &mut self,
        committer: &mut Committer,
        batches: Vec<PendingBatch>,
    ) -> Result<(), CommitError> {
        self.run(batches, |batches| committer.commit(batches))
    }

    /// Like [`Self::commit`], with [`Committer::commit_via_journal`].
    pub fn commit_via_journal(
        &mut self,
        committer: &mut Committer,
        batches: Vec<PendingBatch>,
    ) -> Result<(), CommitError> {
        self.run(batches, |batches| committer.commit_via_journal(batches))
    }

    fn run(
        &mut self,
        batches: Vec<PendingBatch>,
        commit: impl FnOnce(Vec<PendingBatch>) -> Result<(), CommitError>,
    ) -> Result<(), CommitError> {
        if batches.is_empty() {
            return if self.is_failing { Err(CommitError::Stopped) } else { Ok(()) };
        }
        let committed = commit(batches);
        self.is_failing = committed.is_err();
        committed
    }

    /// Changes a successful outcome to [`Outcome::Failed`] if the last commit failed. That includes
    /// duplicates, whose original may have been rolled back.
    pub fn finalize(&self, outcome: &mut Outcome) {
        if self.is_failing && matches!(outcome, Outcome::Stored | Outcome::Duplicate) {
            *outcome = Outcome::Failed;
        }
    }
}
