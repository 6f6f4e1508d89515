//! This relay's store as the local side of a mirror. Mirrored events obey the same rules as those of
//! clients, and reach live subscribers in the same way.

use std::sync::Arc;

use tokio::sync::mpsc;
use zeolite_mirror::{LocalSet, LocalStore, ReconcileError, Settings, stored_set};
use zeolite_policy::Policy;
use zeolite_proto::{Event, EventId, Filter, Outcome, Reason, Timestamp};
use zeolite_session::{Publisher, SessionLimits, check_event};
use zeolite_store::{ReadError, Store};

use super::follow;
use crate::ingest::Upstream;
use crate::server::{AppState, Core};
use crate::system::clock;

pub struct MirroredStore {
    app: Arc<AppState>,
    store: Store,
    upstream: Arc<Upstream>,
    /// Whether their signatures need no check.
    is_trusted: bool,
}

impl MirroredStore {
    pub fn new(core: &Core, mirror: &Settings) -> Self {
        Self {
            app: Arc::clone(core.app()),
            store: core.store().clone(),
            upstream: Arc::new(Upstream::new(mirror.url.url())),
            is_trusted: mirror.trust,
        }
    }
}

impl LocalStore for MirroredStore {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        let (limits, policy, now) = (&self.app.session, self.app.policy.current(), clock::now());
        let publisher = if self.is_trusted { Publisher::Trusted } else { Publisher::Carrier };
        let mut outcomes: Vec<_> = events
            .iter()
            .map(|event| check(limits, &policy, event, now, publisher).err())
            .collect();
        let accepted = events.into_iter().zip(&outcomes);
        let accepted: Vec<_> =
            accepted.filter(|(_, refused)| refused.is_none()).map(|(event, _)| event).collect();
        let ingest = &self.app.ingest;
        let answered = ingest.submit_mirrored(accepted, self.is_trusted, &self.upstream).await;
        async move {
            // A batch that is never answered was not stored.
            let mut answers = answered.await.unwrap_or_default().into_iter();
            for outcome in outcomes.iter_mut().filter(|outcome| outcome.is_none()) {
                *outcome = Some(answers.next().unwrap_or(Outcome::Failed));
            }
            outcomes.into_iter().flatten().collect()
        }
    }

    fn fetch(&self, ids: &[EventId], bytes_max: usize) -> Result<Vec<Option<Event>>, String> {
        let failed = |error: ReadError| error.to_string();
        let snapshot = self.store.snapshot().map_err(failed)?;
        let mut found = Vec::with_capacity(ids.len());
        let mut bytes = 0;
        for id in ids {
            let event = snapshot.verified_by_id(id).map_err(failed)?.map(Event::from_stored);
            bytes += event.as_ref().map_or(0, Event::record_bytes);
            found.push(event);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(found)
    }

    fn set(&self, filter: &Filter) -> Result<LocalSet, ReconcileError> {
        stored_set(&self.store, filter, clock::now)
    }

    fn follow(&self, filter: Filter, events: mpsc::Sender<Vec<Event>>) {
        let (store, newest) = (self.store.clone(), self.app.newest.clone());
        let followed = follow::stored(store, newest, filter.clone(), events.clone());
        tokio::spawn(async {
            if let Err(error) = followed.await {
                tracing::error!(%error, "the store cannot be followed");
            }
        });
        let feed = self.app.ephemeral_feed.subscribe();
        tokio::spawn(follow::ephemeral(feed, Arc::clone(&self.app), filter, events));
    }
}

fn check(
    limits: &SessionLimits,
    policy: &Policy,
    event: &Event,
    now: Timestamp,
    publisher: Publisher<'_>,
) -> Result<(), Outcome> {
    if event.record_bytes() > limits.message_bytes_max {
        return Err(Outcome::Blocked(Reason::blocked("the event is too long")));
    }
    let view = event.view();
    let checked = check_event(limits, view, now, publisher)
        .and_then(|()| policy.judge(view, clock::steady()));
    checked.map_err(Outcome::refused)
}
