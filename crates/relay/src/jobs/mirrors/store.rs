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

#[derive(Clone)]
pub struct MirroredStore {
    app: Arc<AppState>,
    store: Store,
    upstream: Arc<Upstream>,
    /// Whether their signatures need no check.
    is_trusted: bool,
}

impl MirroredStore {
    pub fn new(core: &Core, mirror: &Settings) -> Self {
        Self::with_upstream(core, Upstream::new(mirror.url.url()), mirror.trust)
    }

    pub(crate) fn with_upstream(core: &Core, upstream: Upstream, is_trusted: bool) -> Self {
        let (app, store) = (Arc::clone(core.app()), core.store().clone());
        Self { app, store, upstream: Arc::new(upstream), is_trusted }
    }

    /// `admitted_at` is the time at which another node admitted the events.
    pub(crate) async fn submit_at(
        &self,
        events: Vec<Event>,
        admitted_at: Option<Timestamp>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let (limits, policy, now) = (&self.app.session, self.app.policy.current(), clock::now());
        let publisher = if self.is_trusted { Publisher::Trusted } else { Publisher::Carrier };
        let mut outcomes: Vec<_> = events
            .iter()
            .map(|event| match self.upstream.is_node {
                true => check_replica(&policy, event).err(),
                false => check(limits, &policy, event, now, publisher).err(),
            })
            .collect();
        let accepted = events.into_iter().zip(&outcomes);
        let accepted: Vec<_> =
            accepted.filter(|(_, refused)| refused.is_none()).map(|(event, _)| event).collect();
        let ingest = &self.app.ingest;
        let answered =
            ingest.submit_mirrored(accepted, self.is_trusted, &self.upstream, admitted_at).await;
        async move {
            // A batch that is never answered was not stored.
            let mut answers = answered.await.unwrap_or_default().into_iter();
            for outcome in outcomes.iter_mut().filter(|outcome| outcome.is_none()) {
                *outcome = Some(answers.next().unwrap_or(Outcome::Failed));
            }
            outcomes.into_iter().flatten().collect()
        }
    }
}

impl LocalStore for MirroredStore {
    async fn submit(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + 'static {
        self.submit_at(events, None).await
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

/// Another node has applied the rules and acknowledged the event. It is refused only if it would be
/// removed again: by retention, or by a ban, which the admitter checks.
fn check_replica(policy: &Policy, event: &Event) -> Result<(), Outcome> {
    policy.judge_age(event.view(), clock::steady()).map_err(Outcome::refused)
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
