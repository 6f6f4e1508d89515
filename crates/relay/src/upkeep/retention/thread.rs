//! A running relay's retention thread. It runs passes when `schedule` says so, and keeps the
//! list of non-members' events up to date between passes and between batches.

use std::cell::RefCell;
use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use crossbeam_channel::{Receiver, Sender, select};
use zeolite_policy::Retention;
use zeolite_proto::{EventId, Seq};
use zeolite_store::{ArchivePart, Removal, Store};

use super::eviction::Evictor;
use super::history_span::bytes_per_day;
use super::priority_keys::PriorityKeys;
use super::ranker::Ranker;
use super::schedule::PassSchedule;
use super::watermark::EvictionWatermark;
use super::{Cause, CollectedAuthors, Context, EvictedIdsHandover, Journal, Pass, Report, Slice};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::watermark_file::EvictableSize;
use crate::ingest::{AdmitterInput, DailyQuota, Queue, RetentionBrake, StoreBudget};
use crate::limits::{PURGE_BATCH_EVENTS, RETENTION_FINAL_PASS_TIMEOUT, RETENTION_POLL_PERIOD};
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;
use crate::system::clock::{self, DeletionClock};
use crate::upkeep::non_member_events::NonMemberEvents;

/// How often the list of non-members' events is maintained.
const NON_MEMBER_POLL_PERIOD: Duration = Duration::from_secs(1);

/// Events exempt from the size limit are expected to take at most 1/N of that limit.
const EXEMPT_SHARE_DIVISOR: u64 = 4;

pub(crate) struct RetentionThread {
    pub(crate) store: Store,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) admitter: Sender<AdmitterInput>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: DeletionClock,
    pub(crate) brake: RefCell<RetentionBrake>,
    /// Run a final pass at shutdown if over the limit. Set for mirrors, which exit once synced.
    pub(crate) runs_final_pass: bool,
    /// The interval between the end of one pass and the start of the next.
    pub(crate) period: Duration,
    /// Gets a message when the relay begins to serve.
    pub(crate) start: Receiver<()>,
    /// Disconnected when the relay stops.
    pub(crate) stop: Receiver<()>,
    /// With a size limit, receives a message whenever the store has grown enough to recheck it.
    pub(crate) grown: Receiver<()>,
    /// The events charged to the non-member quota. Set only on an allowlist relay.
    pub(crate) non_member_events: Option<RefCell<NonMemberEvents>>,
    pub(crate) daily_quota: Option<Arc<DailyQuota>>,
    /// The people whose events are collected. Set only on a personal relay.
    pub(crate) collected: Option<CollectedAuthors>,
    /// The persisted eviction state. Set only for a store with a size limit.
    pub(crate) journal: Option<Arc<Journal>>,
    pub(crate) handover: Arc<EvictedIdsHandover>,
}

/// State carried from one retention pass to the next.
struct State<'a> {
    retention: Retention,
    size: EvictableSize,
    watermark: &'a mut EvictionWatermark,
    evictor: Evictor,
}

impl State<'_> {
    /// The evictable size, or 0 on a read error, which the retention pass reports.
    fn bytes(&self) -> u64 {
        self.size.bytes().unwrap_or_default()
    }

    fn is_over_limit(&self) -> bool {
        self.retention.bytes_max.is_some_and(|max| self.bytes() > max)
    }
}

impl RetentionThread {
    pub(crate) fn run(self) {
        let policy = Arc::clone(&self.policy);
        let mut watermark = EvictionWatermark::new(self.store.clone(), policy, &self.handover);
        // Wait until the relay serves, so that a rolled-back configuration removes nothing.
        let has_started = self.start.recv().is_ok();
        if has_started {
            watermark.start();
            self.run_passes(&mut watermark);
        }
        watermark.hand_over(&self.handover);
        if let Some(journal) = self.journal.filter(|_| has_started) {
            journal.close();
        }
    }

    fn budget(&self) -> Option<&StoreBudget> {
        self.daily_quota.as_ref()?.budget.as_ref()
    }

    fn run_passes(&self, watermark: &mut EvictionWatermark) {
        let retention = self.policy.current().rules.retention.clone();
        self.metrics.events_bytes_max.set(retention.bytes_max.unwrap_or_default() as f64);
        if retention.keeps_all() && self.non_member_events.is_none() {
            // Nothing to remove, but keep recording arrival times in the journal until shutdown.
            while self.journal.is_some() && self.wait(self.period) {}
            return;
        }
        let size = EvictableSize::new(&self.store, &retention);
        let mut state = State { retention, size, watermark, evictor: Evictor::default() };
        loop {
            let schedule = self.run_pass(&mut state, &|pause| self.wait(pause));
            if !self.await_next_pass(&mut state, &schedule) {
                break;
            }
        }
        if self.runs_final_pass && state.is_over_limit() {
            let start = Instant::now();
            self.run_pass(&mut state, &|_| start.elapsed() < RETENTION_FINAL_PASS_TIMEOUT);
            if state.is_over_limit() {
                tracing::warn!(
                    "the store is still above store.events_bytes_max; `zeolite-relay retention` \
                     removes the rest"
                );
            }
        }
    }

    /// Runs one pass and reports on it. `pause` is called after each batch; false ends the pass.
    fn run_pass(&self, state: &mut State<'_>, pause: &dyn Fn(Duration) -> bool) -> PassSchedule {
        let mut schedule = PassSchedule::new(state.retention.bytes_max, state.bytes());
        let passed = self.remove_and_throttle(state, &mut schedule, pause);
        self.brake.borrow_mut().set(None);
        state.watermark.save();
        if let Some(journal) = &self.journal {
            let watermark = self.policy.current().watermark;
            let usual = self.budget().map_or(0, StoreBudget::usual_bytes_per_day);
            let bytes_max = state.retention.bytes_max.unwrap_or_default();
            let reach = &mut state.evictor.record.reach;
            let loss = reach.shrinkage_warning(watermark, clock::steady(), usual, bytes_max);
            self.metrics.problems.set(Condition::HistoryShrinking, loss);
            journal.update(reach);
            journal.save();
        }
        match passed {
            Ok(report) => {
                let exempt_bytes = report.exempt_bytes.unwrap_or_default();
                self.metrics.exempt_bytes.set(exempt_bytes as f64);
                let warning = exempt_warning(state.retention.bytes_max, exempt_bytes);
                self.metrics.problems.set(Condition::ExemptEventsGrow, warning);
                log(&report);
            }
            Err(error) => {
                state.evictor.reset_scans();
                tracing::error!(%error, "a retention pass failed");
            }
        }
        schedule
    }

    /// Blocks until the next pass is due. Returns false if the relay is stopping.
    fn await_next_pass(&self, state: &mut State<'_>, schedule: &PassSchedule) -> bool {
        let start = Instant::now();
        let mut pause = Duration::ZERO;
        while self.wait(pause) {
            if state.size.has_room().unwrap_or(false) {
                state.watermark.clear_after(self.period);
            }
            if schedule.is_next_due(state.bytes(), start.elapsed(), self.period) {
                return true;
            }
            pause = if state.retention.bytes_max.is_some() {
                RETENTION_POLL_PERIOD
            } else if self.non_member_events.is_some() {
                NON_MEMBER_POLL_PERIOD
            } else {
                self.period
            };
        }
        false
    }

    /// Waits for `time`, or until the store grows. Returns false on shutdown.
    fn wait(&self, time: Duration) -> bool {
        if let Some(journal) = &self.journal {
            journal.record_arrivals();
        }
        if let Some(list) = &self.non_member_events
            && let Err(error) = self.maintain_quota(&mut list.borrow_mut())
        {
            tracing::error!(%error, "cannot update the list of non-members' events");
        }
        select! {
            recv(self.stop) -> _ => false,
            recv(self.grown) -> grown => grown.is_ok(),
            default(time) => true,
        }
    }

    fn maintain_quota(&self, list: &mut NonMemberEvents) -> anyhow::Result<()> {
        // Register the counter first, so that it exists even if nothing is removed.
        _ = self.metrics.counter(&self.metrics.retention_removed, &[("rule", "strangers")]);
        // The store cannot write, and has already logged why.
        if self.store.refuses_because().is_some() && !self.store.is_full() {
            return Ok(());
        }
        let policy = Arc::clone(&self.policy.current());
        list.maintain(&policy)?;
        for ids in mem::take(&mut list.gone).chunks(PURGE_BATCH_EVENTS) {
            let parts = ids.iter().copied().map(ArchivePart::Event).collect();
            AdmitterInput::remove_and_wait(&self.admitter, Removal::Archived(parts))?;
        }
        self.metrics.problems.set(Condition::NonMemberQuotaFull, list.problem());
        self.metrics.stranger_bytes.set(list.quota.listed_bytes() as f64);
        Ok(())
    }

    fn remove_and_throttle(
        &self,
        state: &mut State<'_>,
        schedule: &mut PassSchedule,
        pause: &dyn Fn(Duration) -> bool,
    ) -> anyhow::Result<Report> {
        let State { retention, size, watermark, evictor, .. } = state;
        let now = self.clock.now();
        let present = clock::steady();
        if let Some(journal) = &self.journal {
            evictor.record = journal.record();
            let arrivals = &evictor.record.arrivals;
            let sample = Ranker::new(&self.store, retention, arrivals, present).sample()?;
            if let Some((budget, bytes_max)) = self.budget().zip(retention.bytes_max) {
                budget.set_history(bytes_per_day(&sample, bytes_max));
            }
            evictor.record.reach.record(
                &sample,
                self.policy.current().watermark,
                journal.start,
                present,
            );
        }
        if let Some(collected) = &self.collected {
            let policy = Arc::clone(&self.policy.current());
            evictor.set_priority_keys(PriorityKeys::read(
                &self.store,
                collected,
                &policy,
                present,
            )?);
        }
        let pass = Pass { store: &self.store, retention, now, is_dry: false };
        let mut start = Instant::now();
        let listed: RefCell<HashMap<Seq, EventId>> = RefCell::default();
        let non_member_events = || {
            let Some(list) = &self.non_member_events else { return Ok(Vec::new()) };
            let policy = Arc::clone(&self.policy.current());
            let found = list.borrow_mut().sweep(&policy)?;
            listed.replace(found.iter().map(|found| (found.seq, found.charge.entry.id)).collect());
            Ok(found)
        };
        let mut evicted = Vec::new();
        let context = Context { present, non_member_events: &non_member_events, evictor };
        let report = pass.run_with(context, &mut |slice| {
            evicted.extend(slice.seqs.iter().filter_map(|seq| listed.borrow_mut().remove(seq)));
            // Throttle publishers only for non-empty batches, since a fruitless scan can be slow.
            let waiting = schedule.publishers_to_throttle(size.bytes()?);
            let waiting = waiting.filter(|_| !slice.seqs.is_empty());
            self.brake.borrow_mut().set(waiting);
            let removed_bytes = slice.bytes;
            self.remove(slice, watermark)?;
            schedule.on_slice(removed_bytes, start.elapsed());

            let bytes = size.bytes()?;
            self.brake.borrow_mut().set(waiting.and(schedule.publishers_to_throttle(bytes)));
            let is_busy = !self.queue.is_empty();
            let should_continue =
                pause(schedule.delay_after_batch(start.elapsed(), bytes, is_busy));
            start = Instant::now();
            Ok(should_continue)
        })?;
        if let Some(list) = &self.non_member_events {
            list.borrow().release(evicted.into_iter());
        }
        Ok(report)
    }

    fn remove(&self, slice: Slice, watermark: &mut EvictionWatermark) -> anyhow::Result<()> {
        let events = slice.events() as u64;
        if events == 0 {
            return Ok(());
        }
        if slice.cause == Cause::Size {
            watermark.raise(&slice)?;
            self.metrics.bytes_sent_to_eviction.fetch_add(slice.bytes, Ordering::Relaxed);
        }
        let removal = match slice.cause {
            Cause::Archive => Removal::Archived(slice.archived),
            Cause::Rule(_) | Cause::Size => Removal::Events(slice.removal_stack()),
        };
        let remove = || AdmitterInput::remove_and_wait(&self.admitter, removal);
        match self.budget().filter(|_| slice.cause == Cause::Size) {
            Some(budget) => budget.evict(slice.bytes, remove)?,
            None => remove()?,
        }
        slice.cause.counter(&self.metrics).increment(events);
        if slice.cause == Cause::Size {
            self.metrics.evicted_bytes.increment(slice.bytes);
        }
        Ok(())
    }
}

fn exempt_warning(bytes_max: Option<u64>, exempt_bytes: u64) -> Option<String> {
    let bytes_max = bytes_max.filter(|max| exempt_bytes > max / EXEMPT_SHARE_DIVISOR)?;
    Some(format!(
        "profiles, lists and other events that are never evicted take {} in addition to \
         store.events_bytes_max ({})",
        ByteSize(exempt_bytes),
        ByteSize(bytes_max)
    ))
}

fn log(report: &Report) {
    let total = report.total();
    if total.events > 0 {
        tracing::info!(events = total.events, bytes = total.bytes, "retention removed events");
    }
}
