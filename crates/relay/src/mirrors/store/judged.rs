//! The way of events that a policy program judges. The program may be slow, so they go in small parts:
//! neither a reload nor a stop waits for the rest of a batch.

use std::sync::Arc;

use tokio::sync::Semaphore;
use zeolite_proto::{Event, Outcome};

use super::{MirroredStore, interleave, join_parts};
use crate::limits::PLUGIN_PART_EVENTS;
use crate::mirrors::link::CoreLink;

impl MirroredStore {
    /// `None` unless `policy.plugin` of a relay judges the events. A reload can change that.
    pub(super) fn queued_parts(&self) -> Option<Arc<Semaphore>> {
        let has_program = self.link.borrow().config.policy.plugin.is_some();
        self.queued_parts.clone().filter(|_| has_program)
    }

    pub(super) async fn submit_judged(
        &self,
        events: Vec<Event>,
    ) -> impl Future<Output = Vec<Outcome>> + Send + use<> {
        let mut parts = Vec::new();
        for part in events.chunks(PLUGIN_PART_EVENTS) {
            if CoreLink::serving(&self.link).await.is_none() {
                break;
            }
            let refusals = match &self.program {
                Some(program) => program.judge(part, self.upstream.url()).await,
                None => vec![None; part.len()],
            };
            let mut accepted = Vec::with_capacity(part.len());
            for (event, refusal) in part.iter().zip(&refusals) {
                if refusal.is_none() {
                    accepted.push(event.clone());
                }
            }
            let permit = match self.queued_parts() {
                Some(permits) => permits.acquire_owned().await.ok(),
                None => None,
            };
            let answered = self.submit_whole(accepted).await;
            parts.push(tokio::spawn(async move {
                let answers = answered.await;
                drop(permit);
                interleave(refusals, answers)
            }));
        }
        join_parts(parts, events.len())
    }
}
