//! The read path: stored events, counts, replays and reconciliations (NIP-77).
//!
//! Each [`Job`] runs in time slices, and holds no read transaction in between. Connections with
//! jobs are served round-robin, one slice each.
//!
//! # From `REQ` to `CLOSE`
//!
//! - **`REQ`** (`client/dispatch.rs`). Parses the filters, using the fast path in
//!   `proto/compact/request.rs` if they have the usual layout, and checks the limits. A `REQ` that
//!   reuses the id of an open subscription replaces it.
//! - **Stored events** (`query/job.rs`). Scans the store in slices, taking turns with other
//!   connections, and pauses while the client's send buffer is full. A small query starts
//!   inline on the socket's thread (`query/inline.rs`).
//! - **`EOSE`** (`query/job.rs`). Sends `EOSE` and attaches the subscription to the fan-out. If the
//!   subscription hasn't missed any events, attaching is deferred until the fan-out's next message,
//!   and a `CLOSE` in the meantime cancels it (`live/deferred_attach.rs`).
//! - **Catching up** (`live/fanout/catch_up.rs`). Sends the events admitted since the query's
//!   ceiling: from memory if there are only a few, otherwise from the log.
//! - **Live** (`live/fanout.rs`). Sends each new matching event.
//! - **Lagging** (`live/fanout.rs`, `conn/send_buffer.rs`). When the send buffer is full, the
//!   fan-out records the last `Seq` it sent, and resumes from there once the client has read
//!   enough. A subscription that lags for too long, or by too many events, ends with `CLOSED`.
//! - **Delayed** (`live/fanout.rs`). If one event matches a very large number of a connection's
//!   subscriptions, the excess subscriptions catch up a second later. The same happens to all live
//!   searches when there is too much text to tokenise.
//! - **End** (`conn/send_buffer.rs`). A `CLOSE`, a replacing `REQ` or a disconnect ends the
//!   subscription while holding the send buffer lock, so nothing is sent afterwards.
//!
//! Most subscriptions are short-lived, so the filter index works lazily. It queues long lists of
//! authors and ids, and indexes them in batches or when an event first needs them
//! (`filter-index/shard.rs`). Removing a subscription only marks it as dead, and a later sweep
//! drops its entries (`filter-index/postings.rs`).
//!
//! # Read access
//!
//! `proto/visibility.rs` decides who may read an event, for queries, counts, reconciliation and
//! live delivery alike. A `Viewer` holds the keys that a connection has authenticated with
//! (`session/login.rs`, `conn/auth.rs`). Whether a request ends with `EOSE` or `CLOSED` depends
//! only on the filter and those keys, so a client learns nothing about events that it may not read.
//!
//! A request that needs authentication is held until the client authenticates
//! (`client/held_requests.rs`). Each authentication is assigned a position in the log. Private
//! events after that position come from the live feed, and earlier ones from
//! `query/auth_backfill.rs`, so none is missed or sent twice.

pub(crate) mod auth_backfill;
mod ephemeral_merge;
mod inline;
mod job;
#[cfg(test)]
mod live_simulation;
pub(crate) mod reconcile;
mod scheduler;

#[cfg(feature = "search")]
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use metrics::Counter;
use zeolite_proto::{Filter, SubId};
use zeolite_store::{ScanOptions, SliceBudget, Store, Work};

pub(crate) use self::ephemeral_merge::EphemeralSource;
pub(crate) use self::inline::{InlineOutcome, InlineQueries};
pub(crate) use self::job::{Job, JobOwner, JobStatus};
pub(crate) use self::scheduler::QueryScheduler;
use crate::config::QueryConfig;
use crate::conn::Conn;
use crate::limits::{FRAMES_BUFFER_BYTES, SCAN_SLICE_EVENTS_MAX, SCAN_SLICE_MAX};
use crate::live::deferred_attach::DeferredChanges;
use crate::live::fanout::{FanoutInput, FanoutSender};
use crate::metrics::Metrics;
use crate::system::clock;

#[derive(Clone)]
pub(crate) struct QueryContext {
    pub(crate) store: Store,
    #[cfg(feature = "search")]
    pub(crate) search: Option<Arc<zeolite_search::SearchIndex>>,
    /// `None` if no ephemeral events are kept.
    pub(crate) ephemerals: Option<EphemeralSource>,
    pub(crate) options: ScanOptions,
    /// Whether `EOSE` may have a third element (NIP-67). Nostrify 0.55 and nostr-fetch 0.17 wait
    /// for ever after one.
    pub(crate) eose_hint: bool,
    pub(crate) budget: SliceBudget,
    /// Frames that have yet to be added to a send buffer.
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
            ephemerals: None,
            options: ScanOptions { default_limit, max_limit },
            eose_hint,
            budget: SliceBudget { events_max: SCAN_SLICE_EVENTS_MAX, time_max: SCAN_SLICE_MAX },
            frames: Vec::new(),
            steps: StepCounter(Counter::noop()),
        }
    }
}

/// Adds the steps of each read to a metric.
#[derive(Clone)]
pub(crate) struct StepCounter(pub(crate) Counter);

impl StepCounter {
    /// `read` must not send its response, so that the steps are counted before the client has it.
    fn measure<T>(&self, read: impl FnOnce() -> T) -> T {
        let (result, work) = Work::measure(read);
        self.0.increment(work.read_steps());
        result
    }
}

/// A `REQ` or `COUNT` as a client sends it.
pub(crate) fn request_text(verb: &str, sub: &SubId, filters: &[Filter]) -> String {
    let filters: String = filters.iter().map(|filter| format!(",{filter}")).collect();
    format!("[\"{verb}\",{}{filters}]", serde_json::json!(sub.as_str()))
}

/// Runs jobs until the scheduler is closed.
pub(crate) fn run_worker(
    scheduler: &QueryScheduler,
    fanout: &FanoutSender,
    waiting: &DeferredChanges,
    mut context: QueryContext,
    metrics: &Metrics,
) {
    while let Some((conn, mut job)) = scheduler.next() {
        let (status, message) = run_slice(&mut job, &conn, &mut context, metrics);
        if let Some(message) = message.and_then(|message| waiting.try_defer(message)) {
            // This fails only while the relay is stopping.
            let _stopping = fanout.blocking_send(message);
        }
        // No need to wake another worker, since this one polls the scheduler next.
        scheduler.finish(&conn, job, &status);
    }
}

/// Runs one time slice of a job, and records its metrics. Also returns any message for the fan-out.
fn run_slice(
    job: &mut Job,
    conn: &Conn,
    context: &mut QueryContext,
    metrics: &Metrics,
) -> (JobStatus, Option<FanoutInput>) {
    let start = Instant::now();
    // The previous slice may have given the buffer away, and a long message may enlarge it.
    context.frames.reserve_exact(FRAMES_BUFFER_BYTES);
    let mut status = job.run(context, clock::now());
    context.frames.shrink_to(4 * FRAMES_BUFFER_BYTES);
    let time = start.elapsed();
    metrics.query_slice_seconds.record(time.as_secs_f64());
    conn.usage.query_us.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
    log_if_slow(job, conn, time, &status);
    metrics.sent_bytes.increment(conn.send_buffer.take_direct_bytes());
    let message = match &mut status {
        JobStatus::Done(message) => message.take(),
        JobStatus::More | JobStatus::Parked => None,
    };
    if let (Job::Query(query), Some(_)) = (&*job, &message) {
        metrics.query_seconds.record(query.received.elapsed());
    }
    (status, message)
}

/// Logs a request as soon as it becomes slow, since its client may give up, and again when it
/// finishes.
fn log_if_slow(job: &mut Job, conn: &Conn, slice_time: Duration, status: &JobStatus) {
    let Some(slow) = conn.tracking.slow_request else { return };
    let Some(work) = job.add_work(slice_time) else { return };
    let is_finished = matches!(status, JobStatus::Done(_));
    let was_logged = work.time - slice_time > slow;
    if work.time > slow && (is_finished || !was_logged) {
        conn.log_slow_request(&work, is_finished);
    }
}
