//! Publishes an application's events to the relay that it embeds, by the same route as a mirror's.

use tokio::sync::oneshot;
use zeolite_mirror::LocalStore;
use zeolite_proto::{Event, Outcome};

use super::MirroredStore;
use crate::ingest::Upstream;
use crate::server::Core;

/// Stands in for an upstream's URL and a mirror's name, in plugin requests and in `status`.
const SOURCE: &str = "application";

impl Core {
    /// Publishes an event without a connection. The relay verifies it, applies its limits, write
    /// policy and plugin, and delivers it to subscribers. The future yields the outcome when a client
    /// would get its `OK`: once the event is durable, as `store.durability` defines it.
    ///
    /// No rate limit applies. Protected events (NIP-70) are rejected, because their author has not
    /// authenticated. After [`Core::stop`], the outcome is [`Outcome::Failed`].
    ///
    /// The event is published even if the future is dropped. Any executor can await it; without
    /// one, call `relay.runtime().block_on(relay.publish(event))`.
    pub fn publish(&self, event: Event) -> impl Future<Output = Outcome> + Send + use<> {
        let (done, outcome) = oneshot::channel();
        if !self.stopping().is_cancelled() {
            let upstream = Upstream::relay(SOURCE).with_plugin_label(Some(SOURCE));
            let store = MirroredStore::with_upstream(self, upstream, false);
            self.spawn_mirror(async move {
                let outcomes = store.submit(vec![event]).await;
                let _caller_may_be_gone = done.send(outcomes.await.pop());
            });
        }
        async move { outcome.await.ok().flatten().unwrap_or(Outcome::Failed) }
    }
}
