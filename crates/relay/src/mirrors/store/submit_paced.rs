//! Submits a collector's events to a relay without slowing down its clients.
//!
//! The collector verifies signatures in large batches on its own threads, which no client waits
//! for. The relay's pacer then decides when, and in what chunks, the events enter the ingest queue.
//! No lease is held between chunks, so a reload or shutdown doesn't wait for the whole batch.

use tokio::task::JoinHandle;
use zeolite_proto::{Event, Outcome, Verified};

use super::{MirroredStore, join_chunks};
use crate::config::SignatureVerifier;
use crate::ingest::Verification;
use crate::limits::{COLLECT_SIGNATURES_PER_YIELD, VERIFY_SPLIT_EVENTS_MIN};
use crate::mirrors::core_link::CoreLink;
use crate::system::signature::EventVerifier;

impl MirroredStore {
    pub(super) async fn submit_collected(
        &self,
        events: Vec<Event>,
        verifier: &EventVerifier,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let mut parts = Vec::new();
        for chunk in events.chunks(VERIFY_SPLIT_EVENTS_MIN) {
            // Don't waste CPU time on verification once the collector has been stopped.
            let serving = CoreLink::wait_until_serving(&self.link).await;
            let Some(setting) = serving.map(|(_, lease)| lease.app.signature_verifier) else {
                break;
            };
            let verification = if self.is_trusted {
                Verification::Trusted
            } else if self.inherited.pacer.has_active_clients() {
                Verification::Done(verify_yielding(chunk, verifier, setting))
            } else {
                Verification::Done(verify(chunk, verifier, setting))
            };
            self.submit_paced(chunk, &verification, &mut parts).await;
        }
        join_chunks(parts, events.len())
    }

    /// Submits `events` in paced chunks, adding a task to `parts` that yields each chunk's
    /// outcomes.
    async fn submit_paced(
        &self,
        events: &[Event],
        verification: &Verification,
        parts: &mut Vec<JoinHandle<Vec<Outcome>>>,
    ) {
        let mut start = 0;
        while start < events.len() {
            let turn = self.inherited.pacer.acquire(&events[start..]).await;
            let part = start..start + turn.events;
            start = part.end;
            let verification = verification.select(part.clone());
            let answered = self.submit_with(events[part].to_vec(), verification, None).await;
            // Spawn, so that the pacer sees this chunk finish while we wait for the next slot.
            parts.push(tokio::spawn(async move {
                let outcomes = answered.await;
                drop(turn.in_flight);
                outcomes
            }));
        }
    }
}

/// Returns whether each event's signature is valid.
fn verify(events: &[Event], verifier: &EventVerifier, setting: SignatureVerifier) -> Vec<bool> {
    let checked = Verified::check_all(events.to_vec(), |signed| verifier.verify(setting, signed));
    checked.iter().map(Result::is_ok).collect()
}

/// Like [`verify`], but yields between small batches, because even a low-priority thread can hold
/// its CPU for milliseconds.
fn verify_yielding(
    events: &[Event],
    verifier: &EventVerifier,
    setting: SignatureVerifier,
) -> Vec<bool> {
    let mut are_valid = Vec::with_capacity(events.len());
    for batch in events.chunks(COLLECT_SIGNATURES_PER_YIELD) {
        are_valid.extend(verify(batch, verifier, setting));
        std::thread::yield_now();
    }
    are_valid
}
