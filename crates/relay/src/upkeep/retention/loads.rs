//! Retention's side of the loads: it samples the store for them, and describes those that do not fit.

use std::path::Path;

use bytesize::ByteSize;
use zeolite_policy::Retention;
use zeolite_proto::{EventRef, Outcome, Reason, Timestamp};
use zeolite_store::{ReadError, Store};

use super::arrivals::Arrivals;
use super::history_span::{date, history_start};
use super::journal::{EvictionState, Journal};
use super::ranker::Ranker;
use super::size_limit::fitting_limit;
use crate::ingest::{Charged, History, LoadSource, Loads, Overflow, Ticket};
use crate::metrics::problems::{Condition, Problem, Problems};
use crate::system::clock;

/// A load's older events may evict the oldest 1/N of the sample. The gap to a quarter is about four
/// times the sampling error.
const UNPROTECTED_DIVISOR: u64 = 5;

impl Journal {
    /// `None` if there is no size limit.
    pub(crate) fn open_loads(&self, retention: &Retention) -> Option<Loads> {
        Loads::open(&self.store, retention, || {
            let EvictionState { arrivals, synced_mirrors, .. } = self.record();
            let last_arrival = arrivals.of(self.store.last_seq()).map(|(time, _)| time);
            (
                synced_mirrors.into_iter().flatten().collect(),
                last_arrival.unwrap_or(clock::steady()),
            )
        })
    }

    /// Call this before queueing the source's events.
    pub(crate) fn prepare_load(&self, loads: &Loads, source: &LoadSource) {
        loads.prepare(source, 0, |used_bytes| {
            history(&self.store, loads.retention(), &self.record().arrivals, used_bytes)
        });
    }
}

/// After a read error, every event of a load counts as displacing one.
fn history(store: &Store, retention: &Retention, arrivals: &Arrivals, used_bytes: u64) -> History {
    let ranker = Ranker::new(store, retention, arrivals, clock::steady());
    sample_history(&ranker, used_bytes).unwrap_or_else(|error| {
        tracing::error!(%error, "cannot sample the store");
        History { protected_since: Some(Timestamp(0)), ..History::default() }
    })
}

fn sample_history(ranker: &Ranker<'_>, used_bytes: u64) -> Result<History, ReadError> {
    let sample = ranker.sample()?;
    let mut in_order = Vec::with_capacity(sample.len());
    for sampled in &sample {
        let snapshot = ranker.store.snapshot()?;
        if let Some(event) = snapshot.get(sampled.seq)?
            && let Some(key) = ranker.eviction_key(sampled.seq, event)?
        {
            in_order.push((key.time, sampled.seq, sampled.bytes));
        }
    }
    in_order.sort_unstable();

    // Whatever exceeds the limit is evicted with or without a load.
    let bytes = used_bytes.min(ranker.retention.bytes_max.unwrap_or_default());
    let total_of = |events: &[(Timestamp, _, u64)]| events.iter().map(|it| it.2).sum::<u64>();
    let excess = scale(total_of(&in_order), used_bytes - bytes, used_bytes);
    let held = &in_order[fitting_count(&in_order, excess)..];
    // Neither the events nor their bytes may exceed the fraction.
    let oldest = |divisor: u64| {
        &held[..fitting_count(held, total_of(held) / divisor).min(held.len() / divisor as usize)]
    };
    // A sample can miss all of the evictable events, if there are few among many others.
    let unsampled = (bytes > 0 && sample.is_empty()).then_some(Timestamp(0));
    let first_protected = held.get(oldest(UNPROTECTED_DIVISOR).len()).map(|(time, ..)| *time);

    let start = history_start(sample.iter()).unwrap_or_default();
    let mut totals: Vec<_> = sample.iter().map(|event| (date(event).0, event.bytes)).collect();
    totals.retain(|(date, _)| *date >= start.0);
    totals.sort_unstable();
    let mut total = 0;
    for (_, bytes) in &mut totals {
        total += *bytes;
        *bytes = total;
    }
    Ok(History {
        bytes,
        quarter_bytes: scale(bytes, total_of(oldest(4)), total_of(held)),
        protected_since: first_protected.or(unsampled),
        totals,
    })
}

/// How many of the first events fit in `bytes`.
fn fitting_count<T, S>(events: &[(T, S, u64)], mut bytes: u64) -> usize {
    let fits =
        |(_, _, size): &&(T, S, u64)| bytes.checked_sub(*size).map(|it| bytes = it).is_some();
    events.iter().take_while(fits).count()
}

fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    (u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1))) as u64
}

/// Says what a mirror has brought, and names a limit that would fit it.
pub(crate) fn describe(overflow: &Overflow) -> String {
    let Overflow { mirror, upstream, left_out_events, needed_bytes, bytes_max, .. } = overflow;
    let (offered, limit) = (ByteSize(overflow.offered_bytes), ByteSize(*bytes_max));
    let load = format!("mirror {mirror} got {offered} from {upstream}");
    if needed_bytes <= bytes_max && *left_out_events == 0 {
        return format!(
            "{load}, far more than usual, which uses up the free space below \
             store.events_bytes_max ({limit})"
        );
    }
    let effect = match left_out_events {
        0 => "the oldest events are evicted".to_owned(),
        _ => format!("{left_out_events} events were left out to protect the history"),
    };
    let fitting = fitting_limit(*needed_bytes.max(bytes_max));
    format!(
        "{load}, which does not fit in store.events_bytes_max ({limit}), so {effect}; {fitting} \
         would fit what has arrived so far"
    )
}

/// The loads that did not fit in a stopped store. `bytes_max` is its size limit, if that is known.
pub fn load_problems(dir: &Path, bytes_max: Option<u64>) -> Vec<Problem> {
    let problems = Problems::default();
    let overflows = Loads::saved_overflows(dir, bytes_max);
    problems.set(Condition::SizeLimitTooLow, overflows.iter().map(describe));
    problems.list()
}

/// An import into a stopped store with a size limit.
pub struct ImportLoad {
    loads: Loads,
    source: LoadSource,
}

impl ImportLoad {
    /// Measures the store, of which the rules will remove `too_old_bytes` once the relay starts.
    /// Returns `None` if there is no size limit.
    pub fn begin(store: &Store, retention: &Retention, too_old_bytes: u64) -> Option<Self> {
        let loads = Loads::open(store, retention, Default::default)?;
        let source = LoadSource::import(0);
        loads.prepare(&source, too_old_bytes, |used_bytes| {
            let arrivals = EvictionState::read(store, clock::steady()).arrivals;
            history(store, retention, &arrivals, used_bytes)
        });
        Some(Self { loads, source })
    }

    /// Decides on each event of a batch. The store must have admitted the batches before it.
    pub fn charge<'a>(
        &self,
        events: impl Iterator<Item = EventRef<'a>>,
    ) -> impl Iterator<Item = Result<Option<Ticket>, Reason>> {
        let mut charged = Charged::default();
        events
            .map(move |it| self.loads.charge(&self.source, it, &mut charged, &|| false, &|| false))
    }

    /// Refunds the charge for an event that the store did not keep.
    pub fn settle(&self, ticket: &Ticket, outcome: &Outcome) {
        self.loads.settle(&self.source, ticket, Some(outcome));
    }
}
