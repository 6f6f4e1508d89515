//! The retention thread of a running relay: a pass from time to time, with pauses so that clients
//! do not wait. Between passes and between their slices it keeps the quota for non-members.

use std::cell::RefCell;
use std::collections::HashMap;
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, never, select};
use zeolite_policy::Retention;
use zeolite_proto::Seq;
use zeolite_store::{ArchivePart, Store};

use super::{Cause, Pass, Report, Slice, Start};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::retention_floor;
use crate::ingest::{AdmitterIn, Queue};
use crate::limits::{
    PURGE_SLICE_EVENTS, RETENTION_PAUSE_FACTOR, RETENTION_PAUSE_FACTOR_BUSY, RETENTION_REST_FACTOR,
};
use crate::metrics::Metrics;
use crate::system::clock::DeletionClock;
use crate::upkeep::strangers::{Listed, StrangerList};

pub(crate) struct RetentionThread {
    pub(crate) store: Store,
    pub(crate) policy: Arc<PolicyState>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) admitter: Sender<AdmitterIn>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: DeletionClock,
    /// Where the floor is kept.
    pub(crate) dir: PathBuf,
    /// From the end of a pass to the next one.
    pub(crate) period: Duration,
    /// Gets a message when the relay begins to serve.
    pub(crate) start: Receiver<()>,
    /// Disconnected when the relay stops.
    pub(crate) stop: Receiver<()>,
    /// On a relay for members.
    pub(crate) strangers: Option<RefCell<StrangerList>>,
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
        let retention = self.policy.current().rules.retention.clone();
        let has_work = !retention.keeps_all() || self.strangers.is_some();
        // A configuration that is rolled back must have removed nothing.
        if !has_work || self.start.recv().is_err() {
            return;
        }
        let mut from = Start::default();
        let mut was_above = false;
        loop {
            let start = Instant::now();
            match self.pass(&retention, from) {
                Ok(report) => {
                    self.save_floor(&retention, &report);
                    if report.is_cut_short {
                        return;
                    }
                    log(&report, retention.bytes_max, &mut was_above);
                    from = report.next;
                }
                Err(error) => tracing::error!(%error, "a pass of retention failed"),
            }
            let rest = self.period.max(start.elapsed() * RETENTION_REST_FACTOR);
            if !self.rest(rest) {
                return;
            }
        }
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

    fn pass(&self, retention: &Retention, from: Start) -> anyhow::Result<Report> {
        let now = self.clock.now();
        let pass = Pass { store: &self.store, retention, from, now, is_dry: false };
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
        let report = pass.run_with(&strangers, &mut |slice| {
            if let Some(list) = &self.strangers {
                let mut listed = listed.borrow_mut();
                let going: Vec<_> =
                    slice.seqs.iter().filter_map(|seq| listed.remove(seq)).collect();
                list.borrow().note_removals(&going);
                evicted.extend(going);
            }
            self.remove(slice)?;
            let factor = match self.queue.is_empty() {
                true => RETENTION_PAUSE_FACTOR,
                false => RETENTION_PAUSE_FACTOR_BUSY,
            };
            let goes_on = self.rest(start.elapsed() * factor);
            start = Instant::now();
            Ok(goes_on)
        })?;
        if let Some(list) = &self.strangers {
            list.borrow_mut().removed(&evicted);
        }
        Ok(report)
    }

    fn remove(&self, slice: Slice) -> anyhow::Result<()> {
        let events = slice.events() as u64;
        if events == 0 {
            return Ok(());
        }
        if slice.floor.is_some() {
            self.policy.set_floor(self.policy.current().floor.max(slice.floor));
        }
        AdmitterIn::send_and_wait(&self.admitter, |done| match slice.cause {
            Cause::Archive => AdmitterIn::WipeArchive { parts: slice.archived, done },
            Cause::Rule(_) | Cause::Size => AdmitterIn::Remove { seqs: slice.seqs, done },
        })?;
        slice.cause.counter(&self.metrics).increment(events);
        Ok(())
    }

    /// Saves the floor, or removes it if there is room again.
    fn save_floor(&self, retention: &Retention, report: &Report) {
        let Some(bytes_max) = retention.bytes_max else { return };
        let exempt_bytes = report.exempt_bytes.unwrap_or_default();
        self.metrics.exempt_bytes.set(exempt_bytes as f64);
        let floor = self.policy.current().floor;
        let bytes = self.store.stored_bytes().unwrap_or_default().saturating_sub(exempt_bytes);
        if floor.is_some() && !retention.upholds_floor(bytes) {
            self.policy.set_floor(None);
        } else if report.floor.is_none() {
            return;
        }
        if let Err(error) =
            retention_floor::write(&self.dir, bytes_max, self.policy.current().floor)
        {
            tracing::warn!(%error, "how far retention came could not be saved");
        }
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
