//! Publishes admitted events to the cluster's NATS stream, and delays their responses until the
//! stream confirms them.
//!
//! The local commit and the replication run concurrently. Both hold the event's [`HeldResponse`],
//! which is sent on drop, so every event gets a response even after a failure or shutdown.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use zeolite_cluster::{Acknowledge, PublishQueue, Ticket};
use zeolite_proto::{Event, Kind, KindClass, Outcome, Reason, Timestamp};
use zeolite_store::Store;

use super::admit::batch::{AdmitBatch, Entry, EventState};
use crate::conn::send_buffer::Flush;
use crate::ingest::origin::{Origin, Response};
use crate::metrics::Metrics;

pub(crate) struct Replication {
    pub(crate) queue: Arc<PublishQueue<ResponseTicket>>,
    pub(crate) ok: Acknowledge,
    pub(crate) store: Store,
    pub(crate) metrics: Arc<Metrics>,
}

impl Replication {
    /// Queues a batch's events for the stream, once the store has decided on them.
    pub(crate) fn publish(&self, batch: &mut AdmitBatch) {
        let mut events = Vec::new();
        let is_away = self.queue.is_away();
        for Entry { origin, state } in &mut batch.entries {
            let event = match state {
                _ if origin.is_from_node() || origin.receipt.kind.is_ephemeral() => continue,
                EventState::Candidate(candidate) => candidate
                    .replica
                    .take()
                    .filter(|event| has_effect(event, candidate.outcome.as_ref())),
                // The first copy may never have reached the stream. Publish the stored copy,
                // because the duplicate's signature was not verified.
                EventState::Duplicate { .. } if origin.is_from_client() => {
                    self.stored_event(origin, state)
                }
                _ => continue,
            };
            // The stream carries JSON, so another node would serve an unpublished event to anyone.
            let Some(event) = event.filter(|event| !event.view().is_unpublished()) else {
                continue;
            };
            // Mirrors and imports wait only so that they do not outrun the stream.
            let waits =
                if origin.is_from_client() { self.ok == Acknowledge::Stream } else { !is_away };
            origin.held_response = waits.then(|| HeldResponse::new(&self.metrics));
            events.push((event, ResponseTicket(origin.held_response.clone())));
        }
        if !events.is_empty() {
            self.queue.push(batch.began, events);
        }
    }

    pub(crate) fn publish_ephemeral(&self, admitted_at: Timestamp, event: &Event) {
        self.queue.push(admitted_at, vec![(event.clone(), ResponseTicket(None))]);
    }

    /// The stored copy of a duplicate. Corrects the outcome if there is none any more.
    fn stored_event(&self, origin: &Origin, state: &mut EventState) -> Option<Event> {
        let stored = self
            .store
            .snapshot()
            .and_then(|snapshot| Ok(snapshot.verified_by_id(&origin.id)?.map(Event::from_stored)));
        let stored = stored.ok().flatten();
        if stored.is_none() {
            let is_regular = origin.receipt.kind.class() == KindClass::Regular;
            *state =
                EventState::Decided(if is_regular { Outcome::Failed } else { Outcome::Superseded });
        }
        stored
    }
}

/// Whether the event must be replicated. `None` means a deletion in progress. Two rejections also
/// change the store: a vanished author's deletion, and a deleted version, which replaces older
/// ones.
fn has_effect(event: &Event, outcome: Option<&Outcome>) -> bool {
    match outcome {
        None | Some(Outcome::Stored | Outcome::Duplicate) => true,
        Some(Outcome::Vanished) => event.kind() == Kind::DELETION,
        Some(Outcome::Deleted) => event.view().address().is_some(),
        Some(_) => false,
    }
}

/// Releases an event's response once it is replicated. `None` if the response doesn't wait.
pub(crate) struct ResponseTicket(Option<Arc<HeldResponse>>);

impl Ticket for ResponseTicket {
    fn confirm(self) {
        self.0.inspect(|held_response| held_response.is_replicated.store(true, Ordering::Relaxed));
    }
}

pub(crate) struct HeldResponse {
    /// Set after the commit.
    response: OnceLock<Response>,
    is_replicated: AtomicBool,
    metrics: Arc<Metrics>,
}

impl HeldResponse {
    fn new(metrics: &Arc<Metrics>) -> Arc<Self> {
        let metrics = Arc::clone(metrics);
        Arc::new(Self { response: OnceLock::new(), is_replicated: false.into(), metrics })
    }

    pub(crate) fn set(&self, mut response: Response) {
        // Release the in-flight budget, so that slow replication doesn't block other events.
        response.origin.in_flight = None;
        self.response.get_or_init(|| response);
    }
}

impl Drop for HeldResponse {
    fn drop(&mut self) {
        let Some(mut response) = self.response.take() else { return };
        self.metrics.record_outcome(response.origin.receipt, &response.outcome, Instant::now());
        if !*self.is_replicated.get_mut()
            && response.origin.is_from_client()
            && matches!(response.outcome, Outcome::Stored | Outcome::Duplicate)
        {
            self.metrics.cluster_unreplicated.increment(1);
            response.outcome = Outcome::refused(Reason::error("not replicated yet"));
        }
        Response::send_all(&[response], Flush::ByWriter);
    }
}
