//! A running relay's retention thread. It runs passes when `schedule` says so, and enforces the
//! non-member quota between passes and between batches.

use std::cell::RefCell;
use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, never, select};
use zeolite_policy::Retention;
use zeolite_proto::Seq;
use zeolite_store::{ArchivePart, Store};

use super::disk_pressure::{DiskEvictionBudget, DiskSpace, WriteCounters};
use super::eviction::Evictor;
use super::priority_keys::PriorityKeys;
use super::problems::EvictionProblems;
use super::ranker::Ranker;
use super::schedule::PassSchedule;
use super::size_limit::SizeUsage;
use super::watermark::EvictionWatermark;
use super::{
    Cause, CollectedAuthors, Context, EvictedIdsHandover, Journal, Pass, Report, Slice, Start,
    exempt_excess,
};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::retention_floor::EvictableSize;
use crate::ingest::{AdmitterInput, Queue, RetentionBrake, ThrottleScope};
use crate::limits::{
    PURGE_BATCH_EVENTS, RETENTION_FINAL_PASS_TIMEOUT, RETENTION_POLL_PERIOD,
    SIZE_LIMIT_OVERSHOOT_DIVISOR,
};
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;
use crate::system::clock::{self, DeletionClock};
use crate::upkeep::non_member_events::{NonMemberEvent, NonMemberEvents};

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
    floor: &'a mut EvictionWatermark,
    evictor: Evictor,
    disk: DiskEvictionBudget,
    problem_counts: EvictionProblems,
    /// The [`exempt_excess`] that remained after the last pass.
    exempt_excess: u64,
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
        let mut floor = EvictionWatermark::new(self.store.clone(), policy, &self.handover);
        // Wait until the relay serves, so that a rolled-back configuration removes nothing.
        let has_started = self.start.recv().is_ok();
        if has_started {
            floor.start();
            self.run_passes(&mut floor);
        }
        floor.hand_over(&self.handover);
        let Self { admitter, non_member_events, journal, .. } = self;
        // The admitter keeps storing events until all senders are dropped, so drop ours and drain.
        drop(admitter);
        if let Some(mut list) = non_member_events.map(RefCell::into_inner) {
            while let Ok(arrived) = list.arrivals.recv() {
                list.add(arrived);
            }
        }
        if let Some(journal) = journal.filter(|_| has_started) {
            journal.close();
        }
    }

    fn run_passes(&self, floor: &mut EvictionWatermark) {
        let retention = self.policy.current().rules.retention.clone();
        self.metrics.events_bytes_max.set(retention.bytes_max.unwrap_or_default() as f64);
        if retention.keeps_all() && self.non_member_events.is_none() {
            // Nothing to remove, but keep recording arrival times in the journal until shutdown.
            while self.journal.is_some() && self.wait_enforcing_quota(self.period) {}
            return;
        }
        let size = EvictableSize::new(&self.store, &retention);
        let mut state = State {
            retention,
            size,
            floor,
            evictor: Evictor::with_journal(self.journal.clone()),
            disk: DiskEvictionBudget::new(self.write_counters()),
            problem_counts: EvictionProblems::default(),
            exempt_excess: 0,
        };
        self.report_initial_excess();
        loop {
            let schedule = self.run_pass(&mut state, &|pause| self.wait_enforcing_quota(pause));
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

    /// Warns if the store starts further over its limit than a running relay lets it get, as it does
    /// after the limit was lowered.
    fn report_initial_excess(&self) {
        if let Some(usage) = SizeUsage::current(&self.store, &self.policy, &self.metrics)
            && usage.used_bytes > usage.bytes_max + usage.bytes_max / SIZE_LIMIT_OVERSHOOT_DIVISOR
            && let Some(warning) = usage.excess_warning()
        {
            self.metrics.problems.report_incident(Condition::SizeLimitTooLow, warning);
        }
    }

    /// Runs one pass and reports on it. `pause` is called after each batch; false ends the pass.
    fn run_pass(&self, state: &mut State<'_>, pause: &dyn Fn(Duration) -> bool) -> PassSchedule {
        let mut schedule = PassSchedule::new(state.retention.bytes_max, state.bytes());
        let write_counters = self.write_counters();
        let passed = self.remove_and_throttle(state, &mut schedule, pause);
        self.brake.borrow_mut().set(None);
        state.floor.save();
        if let Some(journal) = &self.journal {
            let loss = state
                .evictor
                .record
                .reach
                .shrinkage_warning(self.policy.current().floor, clock::steady());
            self.metrics.problems.set(Condition::HistoryShrinking, loss);
            state.evictor.record.floods.on_watermark(self.policy.current().floor);
            journal.update(&state.evictor.record);
            journal.save();
        }
        let counts = mem::take(&mut state.evictor.counts);
        state.problem_counts.add(counts, Instant::now());
        if DiskSpace::of(&self.store).can_grow(self.file_size_and_capacity()) {
            state.problem_counts.clear_disk_pressure();
        }
        let mut evicted_bytes = 0;
        match passed {
            Ok(report) => {
                let exempt_bytes = report.exempt_bytes.unwrap_or_default();
                self.metrics.exempt_bytes.set(exempt_bytes as f64);
                if let Some(bytes_max) = state.retention.bytes_max {
                    state.problem_counts.report(&self.metrics.problems, bytes_max, exempt_bytes);
                }
                log(&report);
                evicted_bytes = report.size.bytes;
                let left = exempt_bytes.saturating_sub(counts.deletion_bytes);
                state.exempt_excess = exempt_excess(&state.retention, left);
            }
            Err(error) => {
                state.evictor.reset_scans();
                state.exempt_excess = self.store.stored_bytes().unwrap_or_default();
                tracing::error!(%error, "a retention pass failed");
            }
        }
        state.disk.on_pass(write_counters, evicted_bytes, DiskSpace::of(&self.store));
        schedule
    }

    fn write_counters(&self) -> WriteCounters {
        (self.store.last_seq().0, self.metrics.rejected_as_full.load(Ordering::Relaxed))
    }

    /// How many bytes may be evicted for disk space. Always 0 without a size limit.
    fn disk_eviction_budget(&self, state: &mut State<'_>) -> u64 {
        if state.retention.bytes_max.is_none() {
            return 0;
        }
        state.disk.allowance(DiskSpace::of(&self.store), self.write_counters(), || {
            self.file_size_and_capacity()
        })
    }

    /// The size of the store's file, and the size to which it can grow.
    fn file_size_and_capacity(&self) -> (u64, u64) {
        (self.store.file_bytes() as u64, self.store.capacity_bytes() as u64)
    }

    /// Blocks until the next pass is due. Returns false if the relay is stopping.
    fn await_next_pass(&self, state: &mut State<'_>, schedule: &PassSchedule) -> bool {
        let start = Instant::now();
        let mut pause = Duration::ZERO;
        // Growth in exempt events also triggers a pass, as it may be a flood of deletion requests.
        let excess = |state: &State<'_>| {
            let stored_bytes = self.store.stored_bytes().unwrap_or_default();
            exempt_excess(&state.retention, stored_bytes.saturating_sub(state.bytes()))
        };
        let overdraft = state.retention.bytes_max.unwrap_or(0) / SIZE_LIMIT_OVERSHOOT_DIVISOR;
        let excess_max = state.exempt_excess + overdraft;
        while self.wait_enforcing_quota(pause) {
            if state.size.has_room().unwrap_or(false) {
                state.floor.clear_after(self.period);
                if let Some(list) = &self.non_member_events
                    && list.borrow_mut().clear_watermarks_after(self.period)
                {
                    self.policy.notify_space_freed();
                }
            }
            if schedule.is_next_due(state.bytes(), start.elapsed(), self.period)
                || excess(state) > excess_max
                || (self.disk_eviction_budget(state) > 0
                    && schedule.is_due_for_disk(start.elapsed()))
            {
                return true;
            }
            pause = if state.retention.bytes_max.is_some() {
                RETENTION_POLL_PERIOD
            } else {
                self.period
            };
        }
        false
    }

    /// Enforces the non-member quota for `time`, or until the store grows. False on shutdown.
    fn wait_enforcing_quota(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        if let Some(journal) = &self.journal {
            journal.record_arrivals();
        }
        let list = self.non_member_events.as_ref();
        let mut arrivals = list.map_or_else(never, |list| list.borrow().arrivals.clone());
        loop {
            if let Some(Err(error)) = list.map(|list| self.enforce_quota(&mut list.borrow_mut())) {
                tracing::error!(%error, "cannot evict non-members' events");
            }
            let left = end.saturating_duration_since(Instant::now());
            select! {
                recv(self.stop) -> _ => return false,
                recv(self.grown) -> grown => return grown.is_ok(),
                recv(arrivals) -> arrived => match (arrived, list) {
                    (Ok(arrived), Some(list)) => list.borrow_mut().add(arrived),
                    _ => arrivals = never(),
                },
                default(left) => return true,
            }
            if left.is_zero() {
                return true;
            }
        }
    }

    fn enforce_quota(&self, list: &mut NonMemberEvents) -> anyhow::Result<()> {
        // Register the counter first, so that it exists even if nothing is removed.
        let removed =
            self.metrics.counter(&self.metrics.retention_removed, &[("rule", "strangers")]);
        // The store cannot write, and has already logged why.
        if self.store.refuses_because().is_some() && !self.store.is_full() {
            return Ok(());
        }
        let policy = Arc::clone(&self.policy.current());
        let excess = list.select_over_quota(&policy)?;
        if !excess.is_empty() {
            list.record_evictions(&excess);
            for part in excess.chunks(PURGE_BATCH_EVENTS) {
                let seqs = part.iter().map(|found| found.seq).collect();
                AdmitterInput::send_and_wait(&self.admitter, |done| AdmitterInput::Remove {
                    seqs,
                    done,
                })?;
                removed.increment(part.len() as u64);
            }
            list.on_evicted(&excess);
        }
        for ids in mem::take(&mut list.gone).chunks(PURGE_BATCH_EVENTS) {
            let parts = ids.iter().copied().map(ArchivePart::Event).collect();
            AdmitterInput::send_and_wait(&self.admitter, |done| AdmitterInput::WipeArchive {
                parts,
                done,
            })?;
        }
        self.metrics.problems.set(Condition::NonMemberQuotaFull, list.problem());
        self.metrics.stranger_bytes.set(list.bytes() as f64);
        Ok(())
    }

    fn remove_and_throttle(
        &self,
        state: &mut State<'_>,
        schedule: &mut PassSchedule,
        pause: &dyn Fn(Duration) -> bool,
    ) -> anyhow::Result<Report> {
        let disk_eviction_budget = self.disk_eviction_budget(state);
        let State { retention, size, floor, evictor, .. } = state;
        let now = self.clock.now();
        let present = clock::steady();
        if let Some(journal) = &self.journal {
            evictor.record = journal.record();
            let sample =
                Ranker::new(&self.store, retention, &mut evictor.record, present).sample()?;
            evictor.record.reach.record(
                &sample,
                self.policy.current().floor,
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
        let from = Start::default();
        let pass = Pass { store: &self.store, retention, from, now, is_dry: false };
        let mut start = Instant::now();
        let listed: RefCell<HashMap<Seq, NonMemberEvent>> = RefCell::default();
        let non_member_events = || {
            let Some(list) = &self.non_member_events else { return Ok(Vec::new()) };
            let policy = Arc::clone(&self.policy.current());
            let found = list.borrow_mut().sweep(&policy)?;
            listed.replace(found.iter().map(|found| (found.seq, *found)).collect());
            Ok(found)
        };
        let mut evicted = Vec::new();
        let context = Context {
            present,
            non_member_events: &non_member_events,
            evictor,
            disk_eviction_budget,
        };
        let report = pass.run_with(context, &mut |slice| {
            if let Some(list) = &self.non_member_events {
                let mut listed = listed.borrow_mut();
                let going: Vec<_> =
                    slice.seqs.iter().filter_map(|seq| listed.remove(seq)).collect();
                list.borrow_mut().record_evictions(&going);
                evicted.extend(going);
            }
            // Throttle publishers only for non-empty batches, since a fruitless scan can be slow.
            let for_disk = || {
                (disk_eviction_budget > 0 && DiskSpace::of(&self.store).is_low())
                    .then_some(ThrottleScope::Heavy)
            };
            let waiting = schedule.publishers_to_throttle(size.bytes()?).or_else(for_disk);
            let waiting = waiting.filter(|_| !slice.seqs.is_empty());
            self.brake.borrow_mut().set(waiting);
            let removed_bytes = slice.bytes;
            self.remove(slice, floor)?;
            schedule.on_slice(removed_bytes, start.elapsed());

            let bytes = size.bytes()?;
            self.brake
                .borrow_mut()
                .set(waiting.and(schedule.publishers_to_throttle(bytes).or_else(for_disk)));
            let is_busy = !self.queue.is_empty();
            let time = if disk_eviction_budget > 0 { Duration::ZERO } else { start.elapsed() };
            let should_continue = pause(schedule.delay_after_batch(time, bytes, is_busy));
            start = Instant::now();
            Ok(should_continue)
        })?;
        if let Some(list) = &self.non_member_events {
            list.borrow_mut().on_evicted(&evicted);
        }
        Ok(report)
    }

    fn remove(&self, slice: Slice, floor: &mut EvictionWatermark) -> anyhow::Result<()> {
        let events = slice.events() as u64;
        if events == 0 {
            return Ok(());
        }
        if slice.cause == Cause::Size {
            floor.raise(&slice)?;
            self.metrics.bytes_sent_to_eviction.fetch_add(slice.bytes, Ordering::Relaxed);
        }
        AdmitterInput::send_and_wait(&self.admitter, |done| match slice.cause {
            Cause::Archive => AdmitterInput::WipeArchive { parts: slice.archived, done },
            Cause::Rule(_) | Cause::Size => AdmitterInput::Remove { seqs: slice.seqs, done },
        })?;
        slice.cause.counter(&self.metrics).increment(events);
        if slice.cause == Cause::Size {
            self.metrics.evicted_bytes.increment(slice.bytes);
        }
        Ok(())
    }
}

fn log(report: &Report) {
    let total = report.total();
    if total.events > 0 {
        tracing::info!(events = total.events, bytes = total.bytes, "retention removed events");
    }
}
