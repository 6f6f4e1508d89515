//! An empty node with a size limit copies another node's history before anything else.
//!
//! The copy is recorded as an import, like a restored backup. It therefore doesn't use up the node's
//! write budget, and the node knows the regular users from the start.

use zeolite_proto::Seq;

use super::Node;

impl Node {
    /// Copies a peer's events. Best effort: the normal catch-up runs afterwards anyway.
    pub(super) async fn copy_history(&self) {
        let Some(journal) = &self.app.journal else { return };
        if self.store.last_seq() != Seq::ZERO {
            return;
        }
        self.wait_until(|state| {
            let has_answered = |at| state.comparison(at).is_some() || state.is_unreachable(at);
            (0..self.peers.len()).all(has_answered)
        })
        .await;
        let Some(source) = self.peers.iter().find(|peer| peer.can_copy_everything()) else {
            return;
        };
        let _import = journal.begin_import();
        tokio::select! {
            _end = source.sync_once(self, None) => {}
            () = self.wait_until(|state| state.is_unreachable(source.index)) => {}
        }
    }
}
