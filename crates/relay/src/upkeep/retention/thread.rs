//! The retention thread of a running relay: it runs passes as `pace` says. Between passes and
//! between their slices it keeps the quota for non-members.

use std::cell::RefCell;
use std::collections::HashMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, never, select};
use zeolite_policy::Retention;
use zeolite_proto::Seq;
use zeolite_store::{ArchivePart, Store};

use super::floor::FloorKeeper;
use super::pace::Pace;
use super::{Cause, Pass, Report, Slice, Start};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::retention_floor::BoundedSize;
use crate::ingest::{AdmitterIn, Brake, Queue};
use crate::limits::{PURGE_SLICE_EVENTS, RETENTION_LAST_PASS_MAX, RETENTION_POLL};
use crate::metrics::Metrics;
use crate::system::clock::{self, DeletionClock};
use crate::upkeep::strangers::{Listed, StrangerList};

pub(crate) struct RetentionThread {
    pub(crate) store: Store,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) admitter: Sender<AdmitterIn>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: DeletionClock,
    pub(crate) brake: RefCell<Brake>,
    /// Whether a store above its bound gets a pass at the stop: a mirror ends when it has all events.
    pub(crate) has_last_pass: bool,
    /// From the end of a pass to the next one.
    pub(crate) period: Duration,
    /// Gets a message when the relay begins to serve.
    pub(crate) start: Receiver<()>,
    /// Disconnected when the relay stops.
    pub(crate) stop: Receiver<()>,
    /// On a relay for members.
    pub(crate) strangers: Option<RefCell<StrangerList>>,
}

/// What one pass hands to the next.
struct State {
    retention: Retention,
    size: BoundedSize,
    floor: FloorKeeper,
    from: Start,
    was_exempt_above: bool,
}

impl State {
    /// A pass reports a store that cannot be read.
    fn bytes(&self) -> u64 {
        self.size.bytes().unwrap_or_default()
    }

    fn is_above_bound(&self) -> bool {
        self.retention.excess_bytes(self.bytes()) > 0
    }
}

impl RetentionThread {
    pub(crate) fn run(self) {
        self.run_passes();
        let Self { admitter, strangers, .. } = self;
        // The admitter ends when all its senders are gone, and may store events until then.
        drop(admitter);
        if let Some(mut list) = strangers.map(RefCell::into_inner) {
            while let Ok(arrived) = list.arrivals.recv() {
                list.add(arrived);
            }
        }
    }

    fn run_passes(&self) {
        // A configuration that is rolled back must have removed nothing.
        if self.start.recv().is_err() {
            return;
        }
        let retention = self.policy.current().rules.retention.clone();
        self.metrics.events_bytes_max.set(retention.bytes_max.unwrap_or_default() as f64);
        let floor = FloorKeeper::start(self.store.clone(), Arc::clone(&self.policy));
        if retention.keeps_all() && self.strangers.is_none() {
            return;
        }
        let size = BoundedSize::new(&self.store, &retention);
        let mut state =
            State { retention, size, floor, from: Start::default(), was_exempt_above: false };
        loop {
            let pace = self.run_pass(&mut state, &|pause| self.rest(pause));
            if !self.await_next_pass(&mut state, &pace) {
                break;
            }
        }
        if self.has_last_pass && state.is_above_bound() {
            let start = Instant::now();
            self.run_pass(&mut state, &|_| start.elapsed() < RETENTION_LAST_PASS_MAX);
            if state.is_above_bound() {
                tracing::warn!(
                    "the store is still above store.events_bytes_max; `zeolite-relay retention` \
                     removes the rest"
                );
            }
        }
    }

    /// `pause` follows each slice, and ends the pass with false.
    fn run_pass(&self, state: &mut State, pause: &dyn Fn(Duration) -> bool) -> Pace {
        let mut pace = Pace::new(state.retention.bytes_max, state.bytes());
        let passed = self.pass(state, &mut pace, pause);
        self.brake.borrow_mut().set(None);
        state.floor.save();
        match passed {
            Ok(report) => {
                self.metrics.exempt_bytes.set(report.exempt_bytes.unwrap_or_default() as f64);
                log(&report, state.retention.bytes_max, &mut state.was_exempt_above);
                state.from = report.next;
            }
            Err(error) => tracing::error!(%error, "a pass of retention failed"),
        }
        pace
    }

    /// False if the relay stops.
    fn await_next_pass(&self, state: &mut State, pace: &Pace) -> bool {
        let start = Instant::now();
        let mut pause = Duration::ZERO;
        while self.rest(pause) {
            if state.size.bytes().is_ok_and(|bytes| !state.retention.upholds_floor(bytes)) {
                state.floor.lift_after(self.period);
                if let Some(list) = &self.strangers
                    && list.borrow_mut().lift_floors_after(self.period)
                {
                    self.policy.announce_room();
                }
            }
            if pace.is_next_due(state.bytes(), start.elapsed(), self.period) {
                return true;
            }
            pause = if state.retention.bytes_max.is_some() { RETENTION_POLL } else { self.period };
        }
        false
    }

    /// Keeps the quota for this long. False if the relay stops.
    fn rest(&self, time: Duration) -> bool {
        let end = Instant::now() + time;
        let Some(list) = &self.strangers else {
            return self.stop.recv_deadline(end) == Err(RecvTimeoutError::Timeout);
        };
        let mut arrivals = list.borrow().arrivals.clone();
        loop {
            if let Err(error) = self.keep_quota(&mut list.borrow_mut()) {
                tracing::error!(%error, "events of non-members were not removed");
            }
            let left = end.saturating_duration_since(Instant::now());
            select! {
                recv(self.stop) -> _ => return false,
                recv(arrivals) -> arrived => match arrived {
                    Ok(arrived) => list.borrow_mut().add(arrived),
                    Err(_) => arrivals = never(),
                },
                default(left) => return true,
            }
            if left.is_zero() {
                return true;
            }
        }
    }

    fn keep_quota(&self, list: &mut StrangerList) -> anyhow::Result<()> {
        // Every series exists from the start.
        let removed =
            self.metrics.counter(&self.metrics.retention_removed, &[("rule", "strangers")]);
        // The store has logged why it removes nothing.
        if self.store.refuses_because().is_some() && !self.store.is_full() {
            return Ok(());
        }
        let policy = Arc::clone(&self.policy.current());
        let excess = list.excess(&policy)?;
        if !excess.is_empty() {
            list.note_removals(&excess);
            for part in excess.chunks(PURGE_SLICE_EVENTS) {
                let seqs = part.iter().map(|found| found.seq).collect();
                AdmitterIn::send_and_wait(&self.admitter, |done| AdmitterIn::Remove {
                    seqs,
                    done,
                })?;
                removed.increment(part.len() as u64);
            }
            list.removed(&excess);
        }
        for ids in mem::take(&mut list.gone).chunks(PURGE_SLICE_EVENTS) {
            let parts = ids.iter().copied().map(ArchivePart::Event).collect();
            AdmitterIn::send_and_wait(&self.admitter, |done| AdmitterIn::WipeArchive {
                parts,
                done,
            })?;
        }
        self.metrics.stranger_bytes.set(list.bytes() as f64);
        Ok(())
    }

    fn pass(
        &self,
        state: &mut State,
        pace: &mut Pace,
        pause: &dyn Fn(Duration) -> bool,
    ) -> anyhow::Result<Report> {
        let State { retention, size, floor, from, .. } = state;
        let now = self.clock.now();
        let pass = Pass { store: &self.store, retention, from: *from, now, is_dry: false };
        let mut start = Instant::now();
        let listed: RefCell<HashMap<Seq, Listed>> = RefCell::default();
        let strangers = || {
            let Some(list) = &self.strangers else { return Ok(Vec::new()) };
            let policy = Arc::clone(&self.policy.current());
            let found = list.borrow_mut().sweep(&policy)?;
            listed.replace(found.iter().map(|found| (found.seq, *found)).collect());
            Ok(found)
        };
        let mut evicted = Vec::new();
        let report = pass.run_with(clock::steady(), &strangers, &mut |slice| {
            if let Some(list) = &self.strangers {
                let mut listed = listed.borrow_mut();
                let going: Vec<_> =
                    slice.seqs.iter().filter_map(|seq| listed.remove(seq)).collect();
                list.borrow_mut().note_removals(&going);
                evicted.extend(going);
            }
            // A search that finds nothing may take long, so nobody waits for it.
            let waiting = pace.waiting(size.bytes()?).filter(|_| !slice.seqs.is_empty());
            self.brake.borrow_mut().set(waiting);
            let removed_bytes = slice.bytes;
            self.remove(slice, floor)?;
            pace.on_slice(removed_bytes, start.elapsed());

            let bytes = size.bytes()?;
            self.brake.borrow_mut().set(waiting.and(pace.waiting(bytes)));
            let goes_on = pause(start.elapsed() * pace.pause_factor(bytes, !self.queue.is_empty()));
            start = Instant::now();
            Ok(goes_on)
        })?;
        if let Some(list) = &self.strangers {
            list.borrow_mut().removed(&evicted);
        }
        Ok(report)
    }

    fn remove(&self, slice: Slice, floor: &mut FloorKeeper) -> anyhow::Result<()> {
        let events = slice.events() as u64;
        if events == 0 {
            return Ok(());
        }
        if slice.cause == Cause::Size {
            floor.raise(&slice)?;
        }
        AdmitterIn::send_and_wait(&self.admitter, |done| match slice.cause {
            Cause::Archive => AdmitterIn::WipeArchive { parts: slice.archived, done },
            Cause::Rule(_) | Cause::Size => AdmitterIn::Remove { seqs: slice.seqs, done },
        })?;
        slice.cause.counter(&self.metrics).increment(events);
        if slice.cause == Cause::Size {
            self.metrics.evicted_bytes.increment(slice.bytes);
        }
        Ok(())
    }
}

fn log(report: &Report, bytes_max: Option<u64>, was_above: &mut bool) {
    let total = report.total();
    if total.events > 0 {
        tracing::info!(events = total.events, bytes = total.bytes, "retention removed events");
    }
    let is_above = report.exempt_bytes > bytes_max;
    if is_above && !*was_above {
        tracing::warn!(
            bytes = report.exempt_bytes,
            "events that retention never removes take more than store.events_bytes_max, which does not \
             bound them; a [[retention]] rule that names their kinds does"
        );
    }
    *was_above = is_above;
}
