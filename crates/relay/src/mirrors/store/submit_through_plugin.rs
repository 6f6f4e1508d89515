//! Submits mirrored events that a write policy plugin must check. Plugins can be slow, so events go
//! in small chunks, and a reload or shutdown doesn't wait for the whole batch. Events that a reload
//! withdraws from the plugin's queue are resubmitted.

use std::sync::Arc;

use tokio::sync::Semaphore;
use zeolite_proto::{Event, Outcome};

use super::{MirroredStore, join_chunks, merge_outcomes};
use crate::ingest::plugin::RECALLED;
use crate::limits::PLUGIN_CHUNK_EVENTS;
use crate::mirrors::core_link::CoreLink;

impl MirroredStore {
    /// The queue limit, if `policy.plugin` applies to these events. A reload can change that.
    pub(super) fn plugin_queue_permits(&self) -> Option<Arc<Semaphore>> {
        let has_plugin = self.link.borrow().config.policy.plugin.is_some();
        self.plugin_queue_permits.clone().filter(|_| has_plugin)
    }

    pub(super) async fn submit_through_plugin(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let mut parts = Vec::new();
        for part in events.chunks(PLUGIN_CHUNK_EVENTS) {
            if CoreLink::wait_until_serving(&self.link).await.is_none() {
                break;
            }
            let rejections = match &self.plugin {
                Some(plugin) => plugin.judge(part, self.upstream.url()).await,
                None => vec![None; part.len()],
            };
            let rejected = part.iter().zip(&rejections);
            let rejected = rejected.filter_map(|(event, outcome)| Some((event, outcome.as_ref()?)));
            self.inherited.recent_clients.rejected.add_mirrored(self.upstream.url(), rejected);
            let mut accepted = Vec::with_capacity(part.len());
            for (event, rejection) in part.iter().zip(&rejections) {
                if rejection.is_none() {
                    accepted.push(event.clone());
                }
            }
            let permit = match self.plugin_queue_permits() {
                Some(permits) => permits.acquire_owned().await.ok(),
                None => None,
            };
            let answered = self.submit_batch(accepted.clone()).await;
            let store = self.clone();
            parts.push(tokio::spawn(async move {
                let mut queued_outcomes = answered.await;
                store.resubmit_recalled(&accepted, &mut queued_outcomes).await;
                drop(permit);
                merge_outcomes(rejections, queued_outcomes)
            }));
        }
        join_chunks(parts, events.len())
    }

    /// Resubmits [`RECALLED`] events to the next core, if there is one, and updates `outcomes`.
    async fn resubmit_recalled(&self, events: &[Event], outcomes: &mut [Outcome]) {
        while outcomes.contains(&RECALLED) && self.has_next_core().await {
            let indexes: Vec<_> =
                (0..outcomes.len()).filter(|at| outcomes[*at] == RECALLED).collect();
            let recalled = indexes.iter().map(|at| events[*at].clone()).collect();
            let queued_outcomes = self.submit_batch(recalled).await.await;
            for (at, outcome) in indexes.into_iter().zip(queued_outcomes) {
                outcomes[at] = outcome;
            }
        }
    }

    /// Waits for any reload to finish, and returns whether a core is accepting events.
    async fn has_next_core(&self) -> bool {
        let serving = CoreLink::wait_until_serving(&self.link).await;
        serving.is_some_and(|(_, lease)| !lease.app.ingest.recall.has_begun())
    }
}
