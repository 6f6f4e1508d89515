//! The committing half of a writer: which batches share a commit, what a failure means for the answers
//! that wait, and what happens between commits.

use zeolite_proto::Outcome;

use super::committer::Committer;
use crate::error::CommitError;
use crate::head::batch::PendingBatch;

/// The rules by which a [`Committer`] is driven.
///
/// This is the committing half of a [`Writer`](crate::Writer), for a caller that commits on a thread
/// of its own. Give each call the same committer. A message `M` is whatever brings a batch to that
/// thread, with the answers that wait for it.
#[derive(Debug, Default)]
pub struct GroupCommit {
    /// Set from a failed commit until a batch is committed.
    is_failing: bool,
}

impl GroupCommit {
    /// Merges the store's runs in short slices, so that later commits need not, until `poll` has a
    /// message. Returns `None` if there is nothing left to merge or a slice fails: then the caller can
    /// block.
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

    /// The messages that share the next commit: `first`, and those that wait behind it.
    ///
    /// After a failure it is only `first`. What was admitted before the failure is lost, and the first
    /// batch that can be committed shows where that ends.
    pub fn gather<M, I: Iterator<Item = M>>(
        &self,
        first: M,
        waiting: I,
    ) -> impl Iterator<Item = M> + use<M, I> {
        let waiting_max = if self.is_failing { 0 } else { usize::MAX };
        std::iter::once(first).chain(waiting.take(waiting_max))
    }

    /// Commits batches, all or none, like [`Committer::commit`]. Without batches it writes nothing, and
    /// fails if the commit before has failed.
    pub fn commit(
        &mut self,
        committer: &mut Committer,
        batches: Vec<PendingBatch>,
    ) -> Result<(), CommitError> {
        if batches.is_empty() {
            return if self.is_failing { Err(CommitError::Stopped) } else { Ok(()) };
        }
        let committed = committer.commit(batches);
        self.is_failing = committed.is_err();
        committed
    }

    /// Makes the outcome final that has waited for the last commit. After a failure even a duplicate is
    /// not confirmed: its first copy may have been in a lost batch.
    pub fn finalize(&self, outcome: &mut Outcome) {
        if self.is_failing && matches!(outcome, Outcome::Stored | Outcome::Duplicate) {
            *outcome = Outcome::Failed;
        }
    }
}
