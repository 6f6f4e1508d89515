//! Backpressure: publishers submit their events here, and wait while too many are in flight.
//!
//! While preloading is on, a client that mostly sends duplicates is limited to about 64 events that
//! await their lookup, since larger bursts would delay other publishers. Events leave that window
//! before their commit, so it doesn't limit how many of them share an fsync.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zeolite_proto::{Event, EventRef, Timestamp};
use zeolite_store::Store;

use super::plugin::Recall;
use super::preload::Preloader;
use super::queue::{ReceivedEvent, Submission, SubmissionBatch};
use crate::conn::Conn;
use crate::data_dir::removals::RemovalLog;
use crate::ingest::checks::recheck::PolicyVersion;
use crate::ingest::origin::{BatchOutcomes, MirrorBatch, Source, Upstream, Verification};
use crate::ingest::throttle::retention_brake::{Reservation, RetentionBrake};
use crate::limits::{
    COLD_LOOKUPS_PER_CLIENT_MAX, INGEST_BYTES_MAX, INGEST_PER_CONN_DIVISOR,
    PLUGIN_PERMIT_POLL_PERIOD,
};
use crate::metrics::Metrics;

/// The publishers' end of the queue. Each event holds a permit from parsing until its `OK`.
pub(crate) struct Ingest {
    pub(crate) preloader: Arc<Preloader>,
    permits: Arc<Semaphore>,
    /// A separate pool for each connection's first event in flight, so that a full queue never
    /// shuts a connection out.
    first_event_permits: Arc<Semaphore>,
    /// The minimum cost of an event, so that the byte limit also limits the number of events.
    cost_bytes_min: usize,
    /// The cost of each byte of an event. It is more than 1 on a small disk.
    byte_cost: usize,
    has_plugin: bool,
    pub(crate) recall: Arc<Recall>,
    /// The log of events that operators have removed. Set only in a cluster.
    pub(crate) removals: OnceLock<Arc<RemovalLog>>,
    metrics: Arc<Metrics>,
}

impl Ingest {
    /// Allows at most `events_max` events and `bytes_max` bytes in flight. The latter must not
    /// exceed [`INGEST_BYTES_MAX`].
    pub(crate) fn new(
        preloader: Arc<Preloader>,
        events_max: usize,
        bytes_max: usize,
        has_plugin: bool,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            preloader,
            permits: Arc::new(Semaphore::new(INGEST_BYTES_MAX)),
            first_event_permits: Arc::new(Semaphore::new(FIRST_EVENT_PERMITS as usize)),
            cost_bytes_min: (INGEST_BYTES_MAX / events_max.max(1)).max(1),
            byte_cost: INGEST_BYTES_MAX / bytes_max,
            has_plugin,
            recall: Arc::default(),
            removals: OnceLock::new(),
            metrics,
        }
    }

    /// Waits while too many events are in flight, which applies TCP backpressure to the client. A
    /// connection with nothing in flight skips the wait: holding its event here would save no
    /// memory, and the queue schedules it fairly.
    pub(crate) async fn accept(
        &self,
        conn: &Arc<Conn>,
        event: ReceivedEvent,
        policy_version: PolicyVersion,
        store: &Store,
    ) -> Submission {
        let received = Instant::now();
        self.metrics.events_received.increment(1);
        let cost_bytes = self.cost_bytes(event.view());
        let share_bytes = cost_bytes.max(self.charged_bytes_min(conn));
        let is_first = conn.send_buffer.on_ingest_started(share_bytes);
        let permit = match is_first {
            true => acquire(&self.first_event_permits, 1).await,
            false if self.has_plugin => {
                Box::pin(self.acquire_from_either_pool(conn, cost_bytes, share_bytes)).await
            }
            false => acquire(&self.permits, cost_bytes).await,
        };
        let is_hidden = !conn.auth.viewer().may_read(event.view());
        let conn = Arc::clone(conn);
        let lookup_bytes = share_bytes - cost_bytes;
        let source = Source::Client {
            conn,
            cost_bytes,
            lookup_bytes,
            is_hidden,
            is_ignored_request: store.ignores_request(event.view()),
            _permit: permit,
        };
        Submission::new(source, event, Some(received), Some(policy_version), self.removals.get())
    }

    fn cost_bytes(&self, event: EventRef<'_>) -> usize {
        (event.record().len() * self.byte_cost).clamp(self.cost_bytes_min, INGEST_BYTES_MAX)
    }

    /// The minimum that an event counts toward its connection's share until it has been looked up.
    fn charged_bytes_min(&self, conn: &Conn) -> usize {
        let is_rebroadcast = conn.duplicates.expects_duplicates() && self.preloader.cache.is_cold();
        if is_rebroadcast {
            INGEST_BYTES_MAX / INGEST_PER_CONN_DIVISOR / COLD_LOOKUPS_PER_CLIENT_MAX
        } else {
            0
        }
    }

    /// A backlog at the write policy plugin can hold all permits for minutes. An event therefore
    /// also proceeds as soon as its connection's earlier events have been acknowledged.
    async fn acquire_from_either_pool(
        &self,
        conn: &Conn,
        cost_bytes: usize,
        share_bytes: usize,
    ) -> OwnedSemaphorePermit {
        let as_first = async {
            while conn.send_buffer.ingest_bytes() > share_bytes {
                tokio::time::sleep(PLUGIN_PERMIT_POLL_PERIOD).await;
            }
            acquire(&self.first_event_permits, 1).await
        };
        tokio::select! {
            biased;
            permit = acquire(&self.permits, cost_bytes) => permit,
            permit = as_first => permit,
        }
    }

    /// Queues a mirror's events once there is capacity. A large batch is queued in parts, so
    /// dropping the future can leave it partly queued. A part counts for at most half of the byte
    /// limit, so that it never has to wait for an empty queue.
    pub(crate) async fn submit_mirrored(
        &self,
        mut events: Vec<Event>,
        verification: Verification,
        upstream: &Arc<Upstream>,
        admitted_at: Option<Timestamp>,
    ) -> BatchOutcomes {
        let mut outcomes = BatchOutcomes::default();
        let mut start = 0;
        while !events.is_empty() {
            let rest = events.split_off(self.next_chunk_len(&events));
            let part = std::mem::replace(&mut events, rest);
            let cost_bytes: usize = part.iter().map(|event| self.cost_bytes(event.view())).sum();
            let permit = acquire(&self.permits, cost_bytes.min(INGEST_BYTES_MAX / 2)).await;
            let verification = verification.select(start..start + part.len());
            start += part.len();
            let upstream = Arc::clone(upstream);
            let (batch, answered) =
                MirrorBatch::new(part.len(), verification, upstream, admitted_at, permit);
            outcomes.push(answered);
            let submissions = part.into_iter().enumerate().map(|(at, event)| {
                let source = Source::Mirror(Arc::clone(&batch), at);
                Submission::new(
                    source,
                    ReceivedEvent::Hashed(event),
                    None,
                    None,
                    self.removals.get(),
                )
            });
            self.preloader.push(submissions.collect());
        }
        outcomes
    }

    /// How many of these events it takes to fill half of the byte limit.
    fn next_chunk_len(&self, events: &[Event]) -> usize {
        let mut bytes = 0;
        let fills = |event: &Event| {
            bytes += event.record_bytes();
            bytes * self.byte_cost >= INGEST_BYTES_MAX / 2
        };
        events.iter().position(fills).map_or(events.len(), |last| last + 1)
    }

    pub(crate) fn submit(&self, batch: &SubmissionBatch) {
        let mut batch = batch.0.lock();
        if !batch.is_empty() {
            self.preloader.push(std::mem::take(&mut *batch));
        }
    }

    pub(crate) fn brake(&self) -> RetentionBrake {
        RetentionBrake::new(
            Reservation::new(&self.permits, INGEST_BYTES_MAX as u32),
            Reservation::new(&self.first_event_permits, FIRST_EVENT_PERMITS),
        )
    }

    /// Blocks until the batch that is being admitted is visible in the store. All later events are
    /// checked against the decisions that were made before this call.
    pub(crate) fn await_admission(&self) {
        drop(self.preloader.queue.admission.lock());
    }

    /// Waits until no event is in flight. New events wait until the permits are dropped.
    pub(crate) async fn idle(&self) -> Arc<[OwnedSemaphorePermit]> {
        let first = acquire(&self.first_event_permits, FIRST_EVENT_PERMITS as usize).await;
        [first, acquire(&self.permits, INGEST_BYTES_MAX).await].into()
    }
}

/// Exceeds any possible number of connections.
const FIRST_EVENT_PERMITS: u32 = 1 << 24;

pub(crate) async fn acquire(semaphore: &Arc<Semaphore>, permits: usize) -> OwnedSemaphorePermit {
    let permits = u32::try_from(permits).expect("the bounds are below 4 GiB");
    let permit = Arc::clone(semaphore).acquire_many_owned(permits).await;
    permit.expect("the semaphore is never closed")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use zeolite_store::Options;

    use super::super::queue::Queue;
    use super::super::queue::tests::submissions;
    use super::*;

    #[tokio::test]
    async fn in_flight_limit_shrinks_only_for_duplicates_on_cold_store() {
        const SENT_EVENTS: usize = 200;
        let dir = tempfile::tempdir().unwrap();
        let (store, ..) = zeolite_store::open(dir.path(), Options::default()).unwrap();
        for (memory_bytes, sends_duplicates, expected) in [
            (Some(0), true, COLD_LOOKUPS_PER_CLIENT_MAX + 1),
            (Some(0), false, SENT_EVENTS),
            (None, true, SENT_EVENTS),
        ] {
            let preloader = Preloader::new(Arc::new(Queue::new(1)), &store, memory_bytes);
            preloader.cache.on_lookups(1, Duration::ZERO, &store);
            let ingest =
                Ingest::new(Arc::new(preloader), 10_000, INGEST_BYTES_MAX, false, Arc::default());
            let conn = Conn::for_tests(1);
            (0..SENT_EVENTS).for_each(|_| conn.duplicates.add(sends_duplicates));
            let mut accepted = Vec::new();
            for sent in submissions(&conn, SENT_EVENTS, 0) {
                if conn.send_buffer.wait_until_reader_may_resume().now_or_never().is_some() {
                    accepted.push(
                        ingest.accept(&conn, sent.event, PolicyVersion::default(), &store).await,
                    );
                }
            }
            assert_eq!(accepted.len(), expected, "{memory_bytes:?}, {sends_duplicates}");

            accepted.iter().for_each(|event| event.origin.on_looked_up(sends_duplicates));
            assert!(
                conn.send_buffer.wait_until_reader_may_resume().now_or_never().is_some(),
                "it awaits a commit"
            );
            assert_eq!(conn.send_buffer.ingest_bytes(), expected * ingest.cost_bytes_min);
        }
    }
}
