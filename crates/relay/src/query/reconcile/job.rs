//! The job that computes the response to one NIP-77 message.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::sync::OwnedSemaphorePermit;
use zeolite_proto::{Prefix, Reason, RelayMsg, Timestamp};
use zeolite_reconcile::{Body, FrameLimit, Ranges, ReconcileError, Response};
use zeolite_session::NegKey;
use zeolite_store::{BuildState, ReadError, ReconcileSet, SetOptions, SliceBudget};
use zeolite_websocket::push_text;

use super::{ItemSet, Reconciliation};
use crate::conn::log::RequestWork;
use crate::limits::{INLINE_RECONCILE_BYTES_MAX, SMALL_QUERY_CURSORS_MAX};
use crate::live::subscription::parsed_filter_bytes;
use crate::query::{JobStatus, QueryContext};

/// About how many hidden events a set view can read in one time slice.
const HIDDEN_EVENTS_PER_SLICE: usize = 2_048;

pub(crate) struct ReconcileJob {
    reconciliation: Arc<Reconciliation>,
    message: Vec<u8>,
    response: Response,
    /// The job's working memory after its last time slice.
    scan_bytes: usize,
    /// The time spent on the response so far, excluding building the set.
    response_time: Duration,
    /// The total processing time, including building the set.
    work: Duration,
}

enum Failure {
    Invalid(String),
    TooManyItems,
    NoMemory,
    Store(ReadError),
}

impl From<ReadError> for Failure {
    fn from(error: ReadError) -> Self {
        Self::Store(error)
    }
}

impl From<Infallible> for Failure {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

impl<E: Into<Self> + std::fmt::Display> From<ReconcileError<E>> for Failure {
    fn from(error: ReconcileError<E>) -> Self {
        match error {
            ReconcileError::Set(error) => error.into(),
            error => Self::Invalid(error.to_string()),
        }
    }
}

impl Drop for ReconcileJob {
    fn drop(&mut self) {
        self.reconciliation
            .conn
            .subscription_bytes
            .fetch_sub(self.message.capacity(), Ordering::Relaxed);
    }
}

impl ReconcileJob {
    pub(crate) fn new(reconciliation: Arc<Reconciliation>, message: Vec<u8>) -> Self {
        let mut messages = reconciliation.messages.lock();
        messages.unanswered += 1;
        messages.last = Instant::now();
        drop(messages);
        reconciliation.conn.subscription_bytes.fetch_add(message.capacity(), Ordering::Relaxed);
        Self {
            reconciliation,
            message,
            response: Response::default(),
            scan_bytes: 0,
            response_time: Duration::ZERO,
            work: Duration::ZERO,
        }
    }

    pub(crate) fn key(&self) -> NegKey {
        self.reconciliation.key
    }

    pub(crate) fn add_work(&mut self, time: Duration) -> RequestWork<'_> {
        self.work += time;
        let filters = std::slice::from_ref(&self.reconciliation.filter);
        RequestWork { verb: "NEG", filters, time: self.work }
    }

    pub(crate) fn request_bytes(&self) -> usize {
        self.message.capacity() + parsed_filter_bytes(&self.reconciliation.filter)
    }

    /// The job's working memory. Excludes the set, which `negentropy.memory_bytes_max` limits.
    pub(crate) fn scan_bytes(&self) -> usize {
        self.scan_bytes
    }

    pub(crate) fn request(&self) -> Option<String> {
        let (sub, message) =
            (self.reconciliation.sub.as_str(), faster_hex::hex_string(&self.message));
        self.reconciliation
            .is_active()
            .then(|| serde_json::json!(["NEG-MSG", sub, message]).to_string())
    }

    /// Whether the message, the set and the filter are all small. A filter without values is
    /// excluded, because it may use a store-maintained set, whose view can be slow to create.
    pub(crate) fn can_run_inline(&self) -> bool {
        let Reconciliation { filter, set_bytes, .. } = &*self.reconciliation;
        let bytes = self.message.len() + set_bytes.load(Ordering::Relaxed);
        (1..=SMALL_QUERY_CURSORS_MAX).contains(&filter.value_count())
            && bytes <= INLINE_RECONCILE_BYTES_MAX
    }

    /// Runs one time slice, to build the set or compute the response.
    pub(crate) fn run(&mut self, context: &mut QueryContext, now: Timestamp) -> JobStatus {
        let reconciliation = Arc::clone(&self.reconciliation);
        if !reconciliation.is_active() {
            return JobStatus::Done(None);
        }
        if !reconciliation.conn.send_buffer.has_space_for_results() {
            return JobStatus::Parked;
        }
        // The lock is free, since a connection has one running job.
        let mut set = reconciliation.set.lock();
        let answer = context.steps.measure(|| self.advance(&mut set, context, now));
        self.scan_bytes = match &*set {
            ItemSet::Building(build, _) => build.scan_bytes(),
            _ => self.response.memory_bytes(),
        };
        if !reconciliation.is_active() {
            *set = ItemSet::None;
        }
        drop(set);
        match answer {
            Ok(None) => return JobStatus::More,
            Ok(Some(answer)) => self.send(&answer, context),
            Err(failure) => self.fail(failure),
        }
        let mut messages = reconciliation.messages.lock();
        messages.unanswered -= 1;
        messages.last = Instant::now();
        JobStatus::Done(None)
    }

    /// Does one time slice of work, and returns the response once it is complete.
    fn advance(
        &mut self,
        set: &mut ItemSet,
        context: &QueryContext,
        now: Timestamp,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Self { reconciliation, message, response, response_time, .. } = self;
        if matches!(set, ItemSet::None) {
            *set = find_set(reconciliation, context);
        }
        if let ItemSet::Building(build, memory) = set {
            let budget = SliceBudget { events_max: usize::MAX, ..context.budget };
            match build.slice(now, budget)? {
                BuildState::More => {
                    reserve(reconciliation, memory, build.memory_bytes())?;
                    return Ok(None);
                }
                BuildState::TooMany => return Err(Failure::TooManyItems),
                BuildState::Done(built) => {
                    reserve(reconciliation, memory, built.memory_bytes())?;
                    let memory = memory.split(memory.num_permits()).expect("all of them");
                    *set = ItemSet::Built(built, memory);
                }
            }
        }
        let start = Instant::now();
        let frame_bytes_max = reconciliation.all.bounds.frame_bytes_max;
        let frame = FrameLimit::new(frame_bytes_max).unwrap_or(FrameLimit::LEAST);
        let mut is_time_up = || start.elapsed() >= context.budget.time_max;
        let answer = match set {
            ItemSet::Live(set) => {
                let view = set.view(now)?;
                // Each slice creates a new view, so extend the slice to amortise that cost.
                let slices = 1 + view.hidden_events() / HIDDEN_EVENTS_PER_SLICE;
                let time_max = context.budget.time_max.saturating_mul(slices as u32);
                let taken = Instant::now();
                response.advance(&view, message, frame, &mut || taken.elapsed() >= time_max)?
            }
            ItemSet::Built(set, _) => response.advance(set, message, frame, &mut is_time_up)?,
            ItemSet::None | ItemSet::Building(..) => unreachable!("the set has already been built"),
        };
        *response_time += start.elapsed();
        if answer.is_some() {
            reconciliation.all.metrics.reconcile_seconds.record(response_time.as_secs_f64());
        }
        Ok(answer)
    }

    fn send(&self, answer: &[u8], context: &mut QueryContext) {
        let Reconciliation { all, conn, sub, token, .. } = &*self.reconciliation;
        all.metrics.reconcile_items.increment(count_listed_ids(answer));
        let message = RelayMsg::NegMsg(sub, answer);
        push_text(&mut context.frames, |out| message.encode(out));
        conn.send_results(token, &mut context.frames);
    }

    fn fail(&self, failure: Failure) {
        let all = &self.reconciliation.all;
        let errors = &all.metrics.reconcile_errors;
        let (counter, reason, items_max) = match failure {
            Failure::Invalid(text) => (&errors.invalid, Reason::invalid(text), None),
            Failure::TooManyItems => {
                let items_max = all.bounds.items_max;
                let text = format!("more than {items_max} events match");
                (&errors.too_many, Reason::blocked(text), Some(items_max as u64))
            }
            Failure::NoMemory => {
                let text = "no memory for this set at the moment";
                (&errors.memory, Reason::new(Prefix::Closed, text), None)
            }
            Failure::Store(ReadError::Unsettled) => {
                let text = "many events are being removed at the moment";
                (&errors.unsettled, Reason::new(Prefix::Closed, text), None)
            }
            Failure::Store(error) => {
                tracing::error!(%error, "reconciliation failed");
                (&errors.failed, Reason::error("the store could not be read"), None)
            }
        };
        counter.increment(1);
        self.reconciliation.end_with(reason, items_max);
    }
}

fn find_set(reconciliation: &Reconciliation, context: &QueryContext) -> ItemSet {
    let Reconciliation { all, conn, filter, .. } = reconciliation;
    let viewer = conn.auth.viewer();
    let options = SetOptions { viewer: &viewer, items_max: all.bounds.items_max };
    match context.store.reconcile_set(filter, options) {
        ReconcileSet::Live(set) => ItemSet::Live(set),
        ReconcileSet::Build(build) => {
            let none = Arc::clone(&all.memory).try_acquire_many_owned(0);
            ItemSet::Building(Box::new(build), none.expect("the semaphore is never closed"))
        }
    }
}

/// Grows or shrinks the `memory` permit to `bytes`.
fn reserve(
    reconciliation: &Reconciliation,
    memory: &mut OwnedSemaphorePermit,
    bytes: usize,
) -> Result<(), Failure> {
    let Reconciliation { all, conn, key, set_bytes, .. } = reconciliation;
    if !all.fits_connection_share(conn.id, *key, bytes) {
        return Err(Failure::NoMemory);
    }
    let held = memory.num_permits();
    if bytes > held {
        let more = u32::try_from(bytes - held).map_err(|_| Failure::NoMemory)?;
        let more = Arc::clone(&all.memory).try_acquire_many_owned(more);
        memory.merge(more.map_err(|_| Failure::NoMemory)?);
    } else {
        drop(memory.split(held - bytes));
    }
    set_bytes.store(bytes, Ordering::Relaxed);
    Ok(())
}

/// Counts the event ids listed in a response.
fn count_listed_ids(answer: &[u8]) -> u64 {
    let ranges = Ranges::new(answer).expect("what we write can be read");
    let ids = |body| if let Body::Ids(ids) = body { ids.len() as u64 } else { 0 };
    ranges.map(|range| ids(range.body)).sum()
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{Filter, SubId};
    use zeolite_reconcile::{Bound, Fingerprint, Writer};
    use zeolite_store::{Options, ScanOptions};

    use super::*;
    use crate::config::NegentropyConfig;
    use crate::conn::Conn;
    use crate::metrics::Metrics;
    use crate::query::reconcile::Reconciliations;

    #[test]
    fn job_with_zero_time_budget_yields_after_each_range() {
        let dir = tempfile::tempdir().unwrap();
        let (store, ..) = zeolite_store::open(dir.path(), Options::default()).unwrap();
        let all = Reconciliations::new(NegentropyConfig::default(), Arc::new(Metrics::default()));
        let conn = Conn::for_tests(1);
        let sub = SubId::new("n").unwrap();
        let reconciliation = all.open(&conn, NegKey(1), sub, Filter::default());
        let mut message = Writer::default();
        for second in 1..=4_000 {
            let bound = Bound::at_time(second);
            message.push(&bound, &Body::Fingerprint(Fingerprint([1; 16])));
        }
        let mut job = ReconcileJob::new(reconciliation, message.finish());
        let budget = SliceBudget { events_max: 1, time_max: Duration::ZERO };
        let options = ScanOptions::default();
        let mut context = QueryContext {
            store,
            #[cfg(feature = "search")]
            search: None,
            ephemerals: None,
            options,
            eose_hint: false,
            budget,
            frames: Vec::new(),
            steps: crate::query::StepCounter(metrics::Counter::noop()),
        };
        let is_unfinished =
            |_: &u32| matches!(job.run(&mut context, Timestamp(0)), JobStatus::More);
        assert_eq!((0..).take_while(is_unfinished).count(), 4_000);
    }
}
