//! Keeps members' gift wraps out of the non-member quota on every node.
//!
//! A gift wrap has a one-time key, so only the node that saw its sender authenticate can tell that
//! it is a member's. Before a node stores such an event from the cluster, it asks the others whether
//! one of them holds it outside the quota. The answer thus outlives the node that first gave it.

use zeolite_policy::has_own_key;
use zeolite_proto::{Event, EventId};

use super::Node;
use super::requests::NodeRequest;
use crate::data_dir::invitations::ledger::AsText;

/// Ids in one request: 140 kB.
const REQUEST_IDS_MAX: usize = 2_048;

impl Node {
    /// Call this before `events` from another node are submitted.
    pub(super) async fn ask_for_vouchers(&self, events: &[Event]) {
        let Some(quota) = &self.app.stranger_quota else { return };
        let is_in_doubt = |event: &&Event| {
            has_own_key(event.kind())
                && !event.kind().is_ephemeral()
                && !self.store.contains(&event.id()).unwrap_or(false)
        };
        let ids: Vec<_> = events.iter().filter(is_in_doubt).map(Event::id).collect();
        for ids in ids.chunks(REQUEST_IDS_MAX) {
            let request = NodeRequest::Vouch(ids.iter().copied().map(AsText).collect());
            let answers: Vec<Vec<AsText<EventId>>> = self.ask_all(request).await;
            for AsText(id) in answers.iter().flatten() {
                quota.vouch_for(id);
            }
        }
    }

    /// The answer to [`NodeRequest::Vouch`].
    pub(super) fn vouch(&self, ids: Vec<AsText<EventId>>) -> anyhow::Result<Vec<AsText<EventId>>> {
        let Some(quota) = &self.app.stranger_quota else { return Ok(Vec::new()) };
        let mut vouched = Vec::new();
        for AsText(id) in ids {
            if self.store.contains(&id)? && !quota.has_charged(&id) {
                vouched.push(AsText(id));
            }
        }
        Ok(vouched)
    }
}
