//! Stops a sync between nodes from downloading events that retention would reject.
//!
//! Full nodes evict at slightly different times, so each holds events that the other has evicted. A
//! time filter can't exclude those, since profiles and deletions of any age must still be copied. A
//! node therefore fetches the author, kind and `created_at` of missing events first.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use zeolite_policy::Policy;
use zeolite_proto::{EventId, EventParser, PubKey, UnhashedEvent};

use super::Node;
use super::peer::PeerNode;
use super::requests::NodeRequest;
use crate::system::clock;

/// Maximum number of ids per request, about 140 kB.
const REQUEST_IDS_MAX: usize = 2_048;

/// Ids that only the peer has, and a reply channel for the subset that is worth downloading.
pub(super) type MissingIds = (Vec<EventId>, oneshot::Sender<Vec<EventId>>);

/// What retention needs to know of an event: its author, kind and `created_at`.
#[derive(Serialize, Deserialize)]
pub(super) struct EventHeader(PubKey, u16, u64);

impl EventHeader {
    fn is_rejected_by(&self, policy: &Policy, parser: &mut EventParser) -> bool {
        let Self(author, kind, created_at) = self;
        let id = EventId([0; 32]);
        let json = format!(
            r#"{{"id":"{id}","pubkey":"{author}","created_at":{created_at},"kind":{kind},"tags":[],"content":"","sig":"{id}{id}"}}"#
        );
        let event = UnhashedEvent::from_json(&json, parser);
        event.is_some_and(|event| policy.judge_age(event.view(), clock::steady()).is_err())
    }
}

impl Node {
    /// Handles [`NodeRequest::Headers`]. An entry is `None` if that event is not stored.
    pub(super) fn headers(&self, ids: &[EventId]) -> anyhow::Result<Vec<Option<EventHeader>>> {
        let snapshot = self.store.snapshot()?;
        let mut headers = Vec::with_capacity(ids.len());
        for id in ids {
            let event = snapshot.by_id(id)?.map(|(_, event)| event);
            headers.push(event.map(|it| EventHeader(it.pubkey(), it.kind().0, it.created_at().0)));
        }
        Ok(headers)
    }

    /// Filters each batch of missing ids that one mirror sends, until this future is dropped.
    pub(super) async fn filter_downloads(
        &self,
        peer: &PeerNode,
        mut inbox: mpsc::Receiver<MissingIds>,
    ) -> Infallible {
        while let Some((missing, response)) = inbox.recv().await {
            let mut wanted = Vec::new();
            for ids in missing.chunks(REQUEST_IDS_MAX) {
                wanted.extend(self.select_wanted_ids(peer, ids).await);
            }
            let _mirror_has_ended = response.send(wanted);
        }
        std::future::pending().await
    }

    async fn select_wanted_ids(&self, peer: &PeerNode, ids: &[EventId]) -> Vec<EventId> {
        let mut ids = ids.to_vec();
        ids.retain(|id| !self.app.policy.evicted.read().contains(id));
        let policy = Policy::clone(&self.app.policy.current());
        if ids.is_empty() || (policy.watermark.is_none() && policy.rules.retention.rules.is_empty())
        {
            return ids;
        }
        let request = NodeRequest::Headers(ids.clone());
        // If the request fails, download everything and check it then.
        let headers: Vec<Option<EventHeader>> =
            self.send_request(peer, request).await.unwrap_or_default();
        let (mut headers, mut parser) = (headers.into_iter(), EventParser::new());
        ids.retain(|_| {
            !headers.next().flatten().is_some_and(|it| it.is_rejected_by(&policy, &mut parser))
        });
        ids
    }
}
