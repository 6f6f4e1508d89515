//! The way of a collector's events into a relay that has clients to serve.
//!
//! The collector's own threads verify the signatures, in batches that are large enough to be cheap. No
//! client waits for those threads. The events then enter the ingest queue in the parts, and at the times,
//! that the relay's pacer allows. No lease is held between the parts, so neither a reload nor a stop waits
//! for the rest of a batch.

use bip340_batch::Verifier;
use tokio::task::JoinHandle;
use zeolite_proto::{Event, Outcome, Verified};

use super::{MirroredStore, join_parts};
use crate::ingest::Verification;
use crate::limits::{COLLECT_VERIFY_EVENTS, VERIFY_SLICE_EVENTS_SHARED};
use crate::mirrors::link::CoreLink;

impl MirroredStore {
    pub(super) async fn submit_collected(
        &self,
        events: Vec<Event>,
        verifier: &Verifier,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let mut parts = Vec::new();
        for chunk in events.chunks(VERIFY_SLICE_EVENTS_SHARED) {
            // A collector that was stopped takes no time from the others.
            if CoreLink::serving(&self.link).await.is_none() {
                break;
            }
            let verification = if self.is_trusted {
                Verification::Trusted
            } else if self.inherited.pacer.has_active_clients() {
                Verification::Done(verify_with_breaks(chunk, verifier))
            } else {
                Verification::Done(verify(chunk, verifier))
            };
            self.submit_in_turns(chunk, &verification, &mut parts).await;
        }
        join_parts(parts, events.len())
    }

    /// Adds a task to `parts` for each turn, which ends with the outcomes of its events.
    async fn submit_in_turns(
        &self,
        events: &[Event],
        verification: &Verification,
        parts: &mut Vec<JoinHandle<Vec<Outcome>>>,
    ) {
        let mut start = 0;
        while start < events.len() {
            let turn = self.inherited.pacer.turn(&events[start..]).await;
            let part = start..start + turn.events;
            start = part.end;
            let verification = verification.select(part.clone());
            let answered = self.submit_with(events[part].to_vec(), verification, None).await;
            // The pacer must learn of the answers while this task waits for its next turn.
            parts.push(tokio::spawn(async move {
                let outcomes = answered.await;
                drop(turn.in_flight);
                outcomes
            }));
        }
    }
}

/// Whether each event's signature is right.
fn verify(events: &[Event], verifier: &Verifier) -> Vec<bool> {
    let checked = Verified::check_all(events.to_vec(), |signed| verifier.verify_batch(signed));
    checked.iter().map(Result::is_ok).collect()
}

/// The same in smaller batches. Whatever its priority, a running thread can keep others from its core for
/// milliseconds.
fn verify_with_breaks(events: &[Event], verifier: &Verifier) -> Vec<bool> {
    let mut are_right = Vec::with_capacity(events.len());
    for batch in events.chunks(COLLECT_VERIFY_EVENTS) {
        are_right.extend(verify(batch, verifier));
        std::thread::yield_now();
    }
    are_right
}
