//! Reading the store for clients: stored events, counts, replays and reconciliations.
//!
//! Each [`Job`] runs in slices, and holds no read transaction in between. Connections with jobs take turns,
//! one slice each. The first slice of a small query needs no worker: see `inline.rs`.

mod inline;
mod job;
#[cfg(test)]
mod live_simulation;
pub(crate) mod reconcile;
mod scheduler;
mod with_kept;
pub(crate) mod withheld;

#[cfg(feature = "search")]
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use metrics::Counter;
use zeolite_proto::{Filter, SubId};
use zeolite_store::{ScanOptions, SliceBudget, Store, Work};

pub(crate) use self::inline::{Inline, InlineQueries};
pub(crate) use self::job::{Job, JobOwner, JobStatus};
pub(crate) use self::scheduler::QueryScheduler;
pub(crate) use self::with_kept::KeptSource;
use crate::config::QueryConfig;
use crate::conn::Conn;
use crate::limits::{FRAMES_BUFFER_BYTES, SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX};
use crate::live::fanout::{FanoutIn, FanoutSender};
use crate::live::waiting::WaitingChanges;
use crate::metrics::Metrics;
use crate::system::clock;

#[derive(Clone)]
pub(crate) struct QueryContext {
    pub(crate) store: Store,
    #[cfg(feature = "search")]
    pub(crate) search: Option<Arc<zeolite_search::SearchIndex>>,
    /// `None` if no ephemeral events are kept.
    pub(crate) kept: Option<KeptSource>,
    pub(crate) options: ScanOptions,
    /// Whether `EOSE` may have a third element (NIP-67). Nostrify 0.55 and nostr-fetch 0.17 wait
    /// for ever after one.
    pub(crate) eose_hint: bool,
    pub(crate) budget: SliceBudget,
    /// On their way to an outbox; empty between slices.
    pub(crate) frames: Vec<u8>,
    pub(crate) steps: StepCounter,
}

impl QueryContext {
    pub(crate) fn new(config: &QueryConfig, store: &Store) -> Self {
        let QueryConfig { default_limit, max_limit, eose_hint, .. } = *config;
        Self {
            store: store.clone(),
            #[cfg(feature = "search")]
            search: None,
            kept: None,
            options: ScanOptions { default_limit, max_limit },
            eose_hint,
            budget: SliceBudget { events_max: SCAN_SLICE_EVENTS_MAX, time_max: SCAN_SLICE_MAX },
            frames: Vec::new(),
            steps: StepCounter::default(),
        }
    }
}

/// Adds the work of reads to a metric. The default has none.
#[derive(Clone, Default)]
pub(crate) struct StepCounter(Option<Counter>);

impl StepCounter {
    pub(crate) fn new(metrics: &Metrics) -> Self {
        Self(Some(metrics.query_steps.clone()))
    }

    /// `read` must not send its answer: a client that has the answer finds the steps counted.
    fn measure<T>(&self, read: impl FnOnce() -> T) -> T {
        let (result, work) = Work::measure(read);
        if let Some(counter) = &self.0 {
            counter.increment(work.read_steps());
        }
        result
    }
}

/// A `REQ` or `COUNT` as a client sends it.
pub(crate) fn request_text(verb: &str, sub: &SubId, filters: &[Filter]) -> String {
    let filters: String = filters.iter().map(|filter| format!(",{filter}")).collect();
    format!("[\"{verb}\",{}{filters}]", serde_json::json!(sub.as_str()))
}

/// Runs jobs until the scheduler is closed.
pub(crate) fn work(
    scheduler: &QueryScheduler,
    fanout: &FanoutSender,
    waiting: &WaitingChanges,
    mut context: QueryContext,
    metrics: &Metrics,
) {
    while let Some((conn, mut job)) = scheduler.next() {
        let (status, message) = run_slice(&mut job, &conn, &mut context, metrics);
        if let Some(message) = message.and_then(|message| waiting.keep(message)) {
            // Without a fan-out thread the relay is stopping.
            let _stopping = fanout.blocking_send(message);
        }
        // This worker takes the next turn itself.
        scheduler.finish(&conn, job, &status);
    }
}

/// Runs one slice of a job and counts it. Also returns the message for the fan-out.
fn run_slice(
    job: &mut Job,
    conn: &Conn,
    context: &mut QueryContext,
    metrics: &Metrics,
) -> (JobStatus, Option<FanoutIn>) {
    let start = Instant::now();
    // An outbox may have taken the buffer, or a long message has made it grow.
    context.frames.reserve_exact(FRAMES_BUFFER_BYTES);
    let mut status = job.run(context, clock::now());
    context.frames.shrink_to(4 * FRAMES_BUFFER_BYTES);
    let time = start.elapsed();
    metrics.query_slice_seconds.record(time.as_secs_f64());
    conn.usage.query_us.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
    log_if_slow(job, conn, time, &status);
    metrics.sent_bytes.increment(conn.outbox.take_direct_bytes());
    let message = match &mut status {
        JobStatus::Done(message) => message.take(),
        JobStatus::More | JobStatus::Parked => None,
    };
    if let (Job::Query(query), Some(_)) = (&*job, &message) {
        metrics.query_seconds.record(query.received.elapsed());
    }
    (status, message)
}

/// Logs a request when it becomes slow, since its client may not wait for the end, and at its end.
fn log_if_slow(job: &mut Job, conn: &Conn, slice_time: Duration, status: &JobStatus) {
    let Some(slow) = conn.tracking.slow_request else { return };
    let Some(work) = job.add_work(slice_time) else { return };
    let is_finished = matches!(status, JobStatus::Done(_));
    let was_logged = work.time - slice_time > slow;
    if work.time > slow && (is_finished || !was_logged) {
        conn.log_slow_request(&work, is_finished);
    }
}
