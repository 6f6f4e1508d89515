//! The retention thread of a running relay: a pass from time to time, with pauses so that clients
//! do not wait.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use zeolite_policy::Retention;
use zeolite_store::Store;

use super::{Cause, Pass, Report, Slice, Start};
use crate::data_dir::policy::PolicyState;
use crate::data_dir::retention_floor;
use crate::ingest::{AdmitterIn, Queue};
use crate::limits::{RETENTION_PAUSE_FACTOR, RETENTION_PAUSE_FACTOR_BUSY, RETENTION_REST_FACTOR};
use crate::metrics::Metrics;
use crate::system::clock::DeletionClock;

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
}

impl RetentionThread {
    pub(crate) fn run(self) {
        let retention = self.policy.current().rules.retention.clone();
        // A configuration that is rolled back must have removed nothing.
        if retention.keeps_all() || self.start.recv().is_err() {
            return;
        }
        // Events that came in while the floor rose may be below it, so the first search begins at
        // the oldest.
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
            if self.stop.recv_timeout(rest) != Err(RecvTimeoutError::Timeout) {
                return;
            }
        }
    }

    fn pass(&self, retention: &Retention, from: Start) -> anyhow::Result<Report> {
        let now = self.clock.now();
        let pass = Pass { store: &self.store, retention, from, now, is_dry: false };
        let mut start = Instant::now();
        pass.run(&mut |slice| {
            self.remove(slice)?;
            let factor = match self.queue.is_empty() {
                true => RETENTION_PAUSE_FACTOR,
                false => RETENTION_PAUSE_FACTOR_BUSY,
            };
            let pause = self.stop.recv_timeout(start.elapsed() * factor);
            start = Instant::now();
            Ok(pause == Err(RecvTimeoutError::Timeout))
        })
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
