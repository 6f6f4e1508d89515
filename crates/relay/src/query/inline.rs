//! Runs the first slice of a query on the thread that has read it.
//!
//! Most answers fit into one slice, and waking a query worker costs as much as a short answer. But
//! other sockets wait for this thread, so a job goes to the workers as it is if
//!
//! - it is a search, has many walks or reconciles a large set, or its client's outbox is full;
//! - any job waits for a worker, or its connection has one: nobody loses a turn;
//! - queries have used up their share of the thread's time;
//! - a slice has waited for the disk lately.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Job, QueryContext, QueryScheduler, run_slice};
use crate::conn::Conn;
use crate::limits::{
    INLINE_BURST, INLINE_DISK_PAUSE_FACTOR, INLINE_SLICE_MAX, INLINE_SLOW_SLICE, INLINE_WORK_FACTOR,
};
use crate::live::fanout::FanoutIn;
use crate::metrics::Metrics;
use crate::system::major_faults;

pub(crate) struct InlineQueries {
    /// New runners get a copy.
    context: QueryContext,
    state: Mutex<State>,
}

struct State {
    /// As many as threads have run a slice at once.
    idle: Vec<Runner>,
    disk: DiskWatch,
}

struct Runner {
    context: QueryContext,
    share: TimeShare,
}

/// The result of [`InlineQueries::run`].
pub(crate) enum Inline {
    /// The job is done, or the workers have the rest. The fan-out is to get this message.
    Ran(Option<FanoutIn>),
    /// The job is for the workers.
    Declined(Box<Job>),
}

impl InlineQueries {
    pub(crate) fn new(mut context: QueryContext) -> Self {
        context.budget.time_max = INLINE_SLICE_MAX;
        let disk = DiskWatch { major_faults: major_faults(), cold_until: Instant::now() };
        Self { context, state: Mutex::new(State { idle: Vec::new(), disk }) }
    }

    pub(crate) fn run(
        &self,
        scheduler: &QueryScheduler,
        conn: &Arc<Conn>,
        mut job: Job,
        metrics: &Metrics,
    ) -> Inline {
        if !job.begins_quickly() || !conn.outbox.has_results_room() {
            return Inline::Declined(Box::new(job));
        }
        let start = Instant::now();
        let Some(mut runner) = self.take_runner(start) else {
            return Inline::Declined(Box::new(job));
        };
        if !scheduler.try_start(conn, job.owner()) {
            self.state.lock().idle.push(runner);
            return Inline::Declined(Box::new(job));
        }
        let (status, message) = run_slice(&mut job, conn, &mut runner.context, metrics);
        if scheduler.finish(conn, job, &status) {
            scheduler.wake_worker();
        }
        let time = start.elapsed();
        runner.share.spend(start, time);
        if time >= INLINE_SLOW_SLICE {
            let faults = major_faults();
            self.state.lock().disk.after_slow_slice(start, time, faults);
        }
        self.state.lock().idle.push(runner);
        Inline::Ran(message)
    }

    fn take_runner(&self, now: Instant) -> Option<Runner> {
        let mut state = self.state.lock();
        if now < state.disk.cold_until {
            return None;
        }
        if state.idle.is_empty() {
            let share = TimeShare { rested_at: now };
            return Some(Runner { context: self.context.clone(), share });
        }
        state.idle.pop_if(|runner| runner.share.has_time(now))
    }
}

/// A token bucket of time.
struct TimeShare {
    /// When all slices so far will have been followed by their rest.
    rested_at: Instant,
}

impl TimeShare {
    fn has_time(&self, now: Instant) -> bool {
        self.rested_at < now + INLINE_BURST / INLINE_WORK_FACTOR
    }

    fn spend(&mut self, start: Instant, time: Duration) {
        self.rested_at = self.rested_at.max(start) + time + time / INLINE_WORK_FACTOR;
    }
}

/// Tells a slice that has waited for the disk from one whose thread has waited for a core.
struct DiskWatch {
    /// At the last slow slice; `None` if the system does not tell.
    major_faults: Option<u64>,
    cold_until: Instant,
}

impl DiskWatch {
    fn after_slow_slice(&mut self, start: Instant, time: Duration, major_faults: Option<u64>) {
        if major_faults.is_none() || major_faults != self.major_faults {
            self.cold_until = self.cold_until.max(start + time * INLINE_DISK_PAUSE_FACTOR);
        }
        self.major_faults = major_faults;
    }
}

#[cfg(test)]
mod tests;
