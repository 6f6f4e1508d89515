//! The jobs of query workers: the stored events for a `REQ`, a `COUNT`, and a replay of the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use zeolite_proto::{EoseHint, EventRef, Filter, Reason, RelayMsg, Seq, SubId, Timestamp, Viewer};
#[cfg(feature = "search")]
use zeolite_search::SearchScan;
use zeolite_session::{NegKey, SubKey};
use zeolite_store::{Count as StoredCount, Scan, ScanState, SliceBudget};
use zeolite_websocket::push_text;

use super::auth_backfill::BackfillJob;
use super::ephemeral_merge::{MergedScan, may_match_ephemerals};
use super::reconcile::ReconcileJob;
use super::{QueryContext, request_text};
use crate::conn::Conn;
use crate::conn::log::RequestWork;
use crate::limits::SMALL_QUERY_CURSORS_MAX;
use crate::live::fanout::{FanoutInput, Replay};
use crate::live::subscription::{Subscription, parsed_filter_bytes};

/// The size of a subscription with three typical filters, or with ten keys.
const LIGHT_REQUEST_BYTES_MAX: usize = 2 << 10;

#[derive(Debug)]
pub(crate) enum JobStatus {
    More,
    /// There is more to do, and the send buffer is full.
    Parked,
    /// The job has finished. Any message is for the fan-out.
    Done(Option<FanoutInput>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobOwner {
    Subscription(SubKey),
    Count,
    Reconciliation(NegKey),
}

pub(crate) enum Job {
    Query(Query),
    Count(Count),
    /// Sends the events that a subscription missed since its query or while it lagged.
    Replay(Replay),
    /// Sends the private events that were withheld from a subscription before authentication.
    Backfill(Box<BackfillJob>),
    Reconcile(ReconcileJob),
}

/// Sends the stored events for a `REQ` and `EOSE`, then attaches the subscription to the fan-out.
pub(crate) struct Query {
    pub(super) received: Instant,
    subscription: Arc<Subscription>,
    /// Fixed when the query starts, even if the client authenticates while it runs.
    viewer: Arc<Viewer>,
    /// The number of the newest ephemeral event when the `REQ` arrived.
    ephemeral_seq: u64,
    /// Created in the first slice, so anything admitted before then counts as a stored event.
    scan: Option<StoredScan>,
    is_large: bool,
    work: Duration,
}

enum StoredScan {
    Plain(Scan),
    WithEphemerals(Box<MergedScan>),
    #[cfg(feature = "search")]
    Search(Box<SearchScan>),
}

pub(crate) struct Count {
    conn: Arc<Conn>,
    sub: SubId,
    filters: Arc<[Filter]>,
    viewer: Arc<Viewer>,
    /// Created in the first slice.
    stored: Option<StoredCount>,
    /// The memory used by the filters, which is charged to the connection.
    request_bytes: usize,
    is_large: bool,
    work: Duration,
}

impl Job {
    pub(crate) fn query(subscription: Arc<Subscription>, ephemeral_seq: u64) -> Self {
        let viewer = subscription.conn.auth.viewer();
        let received = Instant::now();
        let is_large = is_large(&subscription.filters);
        Self::Query(Query {
            received,
            subscription,
            viewer,
            ephemeral_seq,
            scan: None,
            is_large,
            work: Duration::ZERO,
        })
    }

    pub(crate) fn count(conn: &Arc<Conn>, sub: SubId, filters: Arc<[Filter]>) -> Self {
        let (conn, viewer) = (Arc::clone(conn), conn.auth.viewer());
        let is_large = is_large(&filters);
        let request_bytes = filters.iter().map(parsed_filter_bytes).sum();
        conn.subscription_bytes.fetch_add(request_bytes, Ordering::Relaxed);
        Self::Count(Count {
            conn,
            sub,
            filters,
            viewer,
            stored: None,
            request_bytes,
            is_large,
            work: Duration::ZERO,
        })
    }

    /// The memory used by the job's request.
    pub(super) fn request_bytes(&self) -> usize {
        match self {
            Self::Query(query) => query.subscription.memory_bytes(),
            Self::Backfill(job) => job.subscription.memory_bytes(),
            Self::Count(count) => count.request_bytes,
            Self::Reconcile(job) => job.request_bytes(),
            Self::Replay(_) => 0,
        }
    }

    /// The memory that the job holds between slices, in addition to its request.
    pub(super) fn scan_bytes(&self) -> usize {
        match self {
            Self::Query(query) => match &query.scan {
                None => 0,
                Some(StoredScan::Plain(scan)) => scan.memory_bytes(),
                Some(StoredScan::WithEphemerals(scan)) => scan.memory_bytes(),
                #[cfg(feature = "search")]
                Some(StoredScan::Search(scan)) => scan.memory_bytes(),
            },
            Self::Backfill(job) => job.scan_bytes(),
            Self::Count(count) => count.stored.as_ref().map_or(0, StoredCount::memory_bytes),
            Self::Reconcile(job) => job.scan_bytes(),
            Self::Replay(_) => 0,
        }
    }

    /// Whether its scan will take little memory.
    pub(super) fn needs_little_memory(&self) -> bool {
        let is_search = matches!(self, Self::Query(query) if query.subscription.search.is_some());
        !is_search && self.request_bytes() <= LIGHT_REQUEST_BYTES_MAX
    }

    /// The client message that would restart this job. `None` if the job belongs to a subscription.
    pub(super) fn request(&self) -> Option<String> {
        match self {
            Self::Query(_) | Self::Replay(_) | Self::Backfill(_) => None,
            Self::Count(count) => Some(request_text("COUNT", &count.sub, &count.filters)),
            Self::Reconcile(job) => job.request(),
        }
    }

    /// Adds a slice's duration to the request's total. `None` for a job that the client did not
    /// request.
    pub(super) fn add_work(&mut self, time: Duration) -> Option<RequestWork<'_>> {
        let (verb, filters, work) = match self {
            Self::Query(query) => ("REQ", &*query.subscription.filters, &mut query.work),
            Self::Count(count) => ("COUNT", &*count.filters, &mut count.work),
            Self::Reconcile(job) => return Some(job.add_work(time)),
            Self::Replay(_) | Self::Backfill(_) => return None,
        };
        *work += time;
        Some(RequestWork { verb, filters, time: *work })
    }

    pub(super) fn is_searching(&self) -> bool {
        match self {
            #[cfg(feature = "search")]
            Self::Query(Query { scan: Some(StoredScan::Search(scan)), .. }) => scan.is_searching(),
            _ => false,
        }
    }

    pub(super) fn is_large(&self) -> bool {
        match self {
            Self::Query(Query { is_large, .. }) | Self::Count(Count { is_large, .. }) => *is_large,
            Self::Replay(_) | Self::Reconcile(_) | Self::Backfill(_) => false,
        }
    }

    /// Whether the job does little work before it first checks its time budget.
    pub(super) fn can_run_inline(&self) -> bool {
        match self {
            Self::Query(query) => !query.is_large && query.subscription.search.is_none(),
            Self::Count(count) => !count.is_large,
            Self::Reconcile(job) => job.can_run_inline(),
            Self::Replay(_) | Self::Backfill(_) => false,
        }
    }

    pub(crate) fn owner(&self) -> JobOwner {
        match self {
            Self::Query(query) => JobOwner::Subscription(query.subscription.key),
            Self::Replay(replay) => JobOwner::Subscription(replay.subscription.key),
            Self::Backfill(job) => JobOwner::Subscription(job.subscription.key),
            Self::Count(_) => JobOwner::Count,
            Self::Reconcile(job) => JobOwner::Reconciliation(job.key()),
        }
    }

    fn subscription(&self) -> Option<&Subscription> {
        match self {
            Self::Query(query) => Some(&query.subscription),
            Self::Replay(replay) => Some(&replay.subscription),
            Self::Backfill(job) => Some(&job.subscription),
            Self::Count(_) | Self::Reconcile(_) => None,
        }
    }

    /// Runs one slice. A subscription's job is parked while the send buffer is full. A
    /// reconciliation checks the send buffer itself, and a count sends only one reply.
    pub(crate) fn run(&mut self, context: &mut QueryContext, now: Timestamp) -> JobStatus {
        if let Some(subscription) = self.subscription() {
            if !subscription.is_active() {
                return JobStatus::Done(None);
            }
            // A parked search would keep obsolete index files on disk.
            if !self.is_searching() && !subscription.conn.send_buffer.has_space_for_results() {
                return JobStatus::Parked;
            }
        }
        let (slice, subscription) = match self {
            Self::Query(query) => (query.slice(context, now), &query.subscription),
            Self::Replay(replay) => (replay_slice(replay, context, now), &replay.subscription),
            Self::Backfill(job) => (job.slice(context, now), &job.subscription),
            Self::Count(count) => return count.run(context, now),
            Self::Reconcile(job) => return job.run(context, now),
        };
        slice.unwrap_or_else(|error| {
            tracing::error!(%error, "query failed");
            context.frames.clear();
            subscription.end_with(Reason::error("the store could not be read"));
            JobStatus::Done(Some(FanoutInput::Detach(subscription.conn.id, subscription.key)))
        })
    }
}

impl Query {
    fn slice(&mut self, context: &mut QueryContext, now: Timestamp) -> anyhow::Result<JobStatus> {
        let Self { subscription, viewer, ephemeral_seq, scan, .. } = self;
        let QueryContext { store, options, eose_hint, budget, frames, steps, .. } = context;
        let slice_bytes = subscription.conn.send_buffer.long_slice_bytes();
        let scan = scan.get_or_insert_with(|| {
            #[cfg(feature = "search")]
            if let (Some(index), Some(request)) = (&context.search, &subscription.search) {
                let scan = SearchScan::new(index, request, *options, viewer);
                return StoredScan::Search(Box::new(scan));
            }
            if let Some(cached) = &context.ephemerals
                && may_match_ephemerals(subscription)
            {
                let filters = &subscription.filters;
                let scan = MergedScan::new(cached, filters, *options, viewer, *ephemeral_seq);
                return StoredScan::WithEphemerals(Box::new(scan));
            }
            StoredScan::Plain(Scan::new(store, &subscription.filters, *options, viewer))
        });
        let sink = &mut |_, event: EventRef<'_>| {
            push_event(frames, subscription, event);
            frames.len() < slice_bytes
        };
        let (state, stored_seq) = steps.measure(|| {
            anyhow::Ok(match scan {
                StoredScan::Plain(scan) => (scan.slice(now, *budget, sink)?, scan.ceiling()),
                StoredScan::WithEphemerals(scan) => {
                    (scan.slice(now, *budget, sink)?, scan.ceiling())
                }
                #[cfg(feature = "search")]
                StoredScan::Search(scan) => (scan.slice(now, *budget, sink)?, scan.ceiling()),
            })
        })?;
        let ScanState::Done { complete } = state else {
            // A parked search would keep obsolete index files on disk.
            if subscription.search.is_some() && frames.is_empty() {
                return Ok(JobStatus::More);
            }
            return Ok(send_partial_results(subscription, frames));
        };
        subscription.backfill.set_ceiling(stored_seq);
        let hint = if complete && *eose_hint { EoseHint::Finish } else { EoseHint::None };
        #[cfg(feature = "search")]
        if matches!(scan, StoredScan::Search(scan) if scan.has_skipped_events()) {
            let text = "the search index is catching up, so results may be missing; try again soon";
            push_text(frames, |out| RelayMsg::Notice(text).encode(out));
        }
        let eose = RelayMsg::Eose(&subscription.sub, hint);
        push_text(frames, |out| eose.encode(out));
        let attach = subscription.send_results(frames).then(|| FanoutInput::Attach {
            subscription: Arc::clone(subscription),
            stored_seq,
            ephemeral_seq: *ephemeral_seq,
        });
        Ok(JobStatus::Done(attach))
    }
}

impl Drop for Count {
    fn drop(&mut self) {
        self.conn.subscription_bytes.fetch_sub(self.request_bytes, Ordering::Relaxed);
    }
}

impl Count {
    fn run(&mut self, context: &mut QueryContext, now: Timestamp) -> JobStatus {
        let Self { conn, sub, filters, viewer, stored, .. } = self;
        if conn.send_buffer.is_closing() {
            return JobStatus::Done(None);
        }
        // The client may have lost its membership while the count was waiting.
        if let Err(reason) = conn.auth.check_reader() {
            conn.send_buffer.reply(&RelayMsg::Closed(sub.as_str(), reason));
            return JobStatus::Done(None);
        }
        let new = || StoredCount::new(&context.store, filters, viewer);
        let stored = stored.get_or_insert_with(new);
        let budget = SliceBudget { events_max: usize::MAX, ..context.budget };
        match context.steps.measure(|| stored.slice(now, budget)) {
            Ok(None) => return JobStatus::More,
            Ok(Some(total)) => conn.send_buffer.reply(&RelayMsg::Count(sub, total, stored.hll())),
            Err(error) => {
                tracing::error!(%error, "count failed");
                let reason = Reason::error("the store could not be read");
                conn.send_buffer.reply(&RelayMsg::Closed(sub.as_str(), reason));
            }
        }
        JobStatus::Done(None)
    }
}

/// Reads the log from where the subscription stopped, and moves `after` along.
fn replay_slice(
    replay: &mut Replay,
    context: &mut QueryContext,
    now: Timestamp,
) -> anyhow::Result<JobStatus> {
    let Replay { subscription, after, through } = replay;
    let QueryContext { store, budget, frames, .. } = context;
    let is_wanted = |seq: Seq, event: EventRef<'_>| {
        !event.is_expired(now)
            && subscription.matches(event)
            && subscription.conn.auth.may_receive_live(Some(seq), event, None)
    };
    let slice_bytes = subscription.conn.send_buffer.slice_bytes();
    // Tokenising is slow, so the store's own checks of the time budget are too infrequent.
    let search_start = subscription.search.is_some().then(Instant::now);
    let reached = store.read_log(*after, *through, *budget, &mut |seq, event| {
        if is_wanted(seq, event) {
            push_event(frames, subscription, event);
        }
        frames.len() < slice_bytes
            && search_start.is_none_or(|start| start.elapsed() < budget.time_max)
    })?;
    // The log can end before `through` if a failed commit rolled back delivered events.
    let is_finished = reached >= *through || reached == *after;
    *after = reached;
    subscription.set_position(reached);
    if !is_finished {
        return Ok(send_partial_results(subscription, frames));
    }
    let (conn, key) = (subscription.conn.id, subscription.key);
    let replayed = subscription.send_results(frames).then_some(FanoutInput::Replayed {
        conn,
        key,
        reached: *through,
    });
    Ok(JobStatus::Done(replayed))
}

/// Whether the scan may need many index cursors. It needs one per filter value.
fn is_large(filters: &[Filter]) -> bool {
    let walks = |filter: &Filter| filter.value_count().max(1);
    filters.iter().map(walks).sum::<usize>() > SMALL_QUERY_CURSORS_MAX
}

pub(super) fn push_event(frames: &mut Vec<u8>, subscription: &Subscription, event: EventRef<'_>) {
    push_text(frames, |out| {
        out.extend_from_slice(&subscription.prefix);
        event.push_json(out);
        out.push(b']');
    });
}

pub(super) fn send_partial_results(subscription: &Subscription, frames: &mut Vec<u8>) -> JobStatus {
    match subscription.send_results(frames) {
        false => JobStatus::Done(None),
        true if subscription.conn.send_buffer.has_space_for_results() => JobStatus::More,
        true => JobStatus::Parked,
    }
}
