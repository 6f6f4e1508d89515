//! Keeps members' gift wraps out of the non-member quota on every node.
//!
//! A gift wrap has a one-time key, so only the node that authenticated its sender knows that a
//! member sent it. Before storing a replicated one, a node asks whether any peer holds it outside
//! the quota. The attribution therefore survives the loss of the original node.

use zeolite_policy::has_own_key;
use zeolite_proto::{Event, EventId};

use super::Node;
use super::requests::NodeRequest;

/// Maximum number of ids per request, about 140 kB.
const REQUEST_IDS_MAX: usize = 2_048;

impl Node {
    /// Asks peers which of these replicated events came from members. Call before submitting them.
    pub(super) async fn fetch_member_attribution(&self, events: &[Event]) {
        let Some(quota) = &self.app.non_member_quota else { return };
        let needs_attribution = |event: &&Event| {
            has_own_key(event.kind())
                && !event.kind().is_ephemeral()
                && !self.store.contains(&event.id()).unwrap_or(false)
        };
        let ids: Vec<_> = events.iter().filter(needs_attribution).map(Event::id).collect();
        for ids in ids.chunks(REQUEST_IDS_MAX) {
            let request = NodeRequest::Vouch(ids.to_vec());
            let responses: Vec<Vec<EventId>> = self.broadcast(request).await;
            for id in responses.iter().flatten() {
                quota.exempt(id);
            }
        }
    }

    /// Handles [`NodeRequest::Vouch`].
    pub(super) fn member_events_among(&self, ids: Vec<EventId>) -> anyhow::Result<Vec<EventId>> {
        let Some(quota) = &self.app.non_member_quota else { return Ok(Vec::new()) };
        let mut vouched = Vec::new();
        for id in ids {
            if self.store.contains(&id)? && !quota.has_charged(&id) {
                vouched.push(id);
            }
        }
        Ok(vouched)
    }
}
