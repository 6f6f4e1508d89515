//! Starts a query on the socket's thread.
//!
//! Most queries finish in one slice, and waking a worker costs as much as a short query. But other
//! sockets share this thread, so a job goes straight to the workers if:
//!
//! - it is a search, a large query or a large reconciliation, or the send buffer is full;
//! - it would overtake a queued job, or its connection already has a job;
//! - inline queries have used up their share of the thread's time;
//! - an inline query has recently blocked on the disk.
//!
//! A slice ends early once its results fill a write. If the socket takes them all, and the slice had
//! time left, the next one also runs here.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Job, JobStatus, QueryContext, QueryScheduler, run_slice};
use crate::conn::Conn;
use crate::limits::{
    INLINE_BURST_TIME_MAX, INLINE_SLICE_MAX, INLINE_STALL_BACKOFF_FACTOR, INLINE_STALL_THRESHOLD,
    INLINE_TIME_RATIO_MAX,
};
use crate::live::fanout::FanoutInput;
use crate::metrics::Metrics;
use crate::system::major_faults;

pub(crate) struct InlineQueries {
    /// The template that is cloned for each new runner.
    context: QueryContext,
    state: Mutex<State>,
}

struct State {
    /// A pool of runners, which grows to the peak number of concurrent inline queries.
    idle: Vec<Runner>,
    disk: DiskStallDetector,
}

struct Runner {
    context: QueryContext,
    share: TimeBudget,
}

/// The result of [`InlineQueries::run`].
pub(crate) enum InlineOutcome {
    /// The job ran, and any remainder is queued. The caller sends the message to the fan-out.
    Ran(Option<FanoutInput>),
    /// The job did not run, and the caller must queue it for the workers.
    Declined(Box<Job>),
}

impl InlineQueries {
    pub(crate) fn new(mut context: QueryContext) -> Self {
        context.budget.time_max = INLINE_SLICE_MAX;
        let disk = DiskStallDetector { major_faults: major_faults(), cold_until: Instant::now() };
        Self { context, state: Mutex::new(State { idle: Vec::new(), disk }) }
    }

    pub(crate) fn run(
        &self,
        scheduler: &QueryScheduler,
        conn: &Arc<Conn>,
        mut job: Job,
        metrics: &Metrics,
    ) -> InlineOutcome {
        if !job.can_run_inline() || !conn.send_buffer.has_space_for_results() {
            return InlineOutcome::Declined(Box::new(job));
        }
        let start = Instant::now();
        let Some(mut runner) = self.take_runner(start) else {
            return InlineOutcome::Declined(Box::new(job));
        };
        if !scheduler.try_start(conn, job.owner()) {
            self.state.lock().idle.push(runner);
            return InlineOutcome::Declined(Box::new(job));
        }
        let (status, message) = loop {
            let (status, message) = run_slice(&mut job, conn, &mut runner.context, metrics);
            let can_continue = matches!(status, JobStatus::More) && conn.send_buffer.is_drained();
            if !can_continue || start.elapsed() >= runner.context.budget.time_max {
                break (status, message);
            }
        };
        if scheduler.finish(conn, job, &status) {
            scheduler.wake_worker();
        }
        let time = start.elapsed();
        runner.share.spend(start, time);
        if time >= INLINE_STALL_THRESHOLD {
            let faults = major_faults();
            self.state.lock().disk.after_slow_slice(start, time, faults);
        }
        self.state.lock().idle.push(runner);
        InlineOutcome::Ran(message)
    }

    fn take_runner(&self, now: Instant) -> Option<Runner> {
        let mut state = self.state.lock();
        if now < state.disk.cold_until {
            return None;
        }
        if state.idle.is_empty() {
            let share = TimeBudget { refilled_at: now };
            return Some(Runner { context: self.context.clone(), share });
        }
        state.idle.pop_if(|runner| runner.share.has_time(now))
    }
}

/// A token bucket that limits the share of time spent on inline queries.
struct TimeBudget {
    /// When the bucket will be full again.
    refilled_at: Instant,
}

impl TimeBudget {
    fn has_time(&self, now: Instant) -> bool {
        self.refilled_at < now + INLINE_BURST_TIME_MAX / INLINE_TIME_RATIO_MAX
    }

    fn spend(&mut self, start: Instant, time: Duration) {
        self.refilled_at = self.refilled_at.max(start) + time + time / INLINE_TIME_RATIO_MAX;
    }
}

/// Uses major page faults to tell whether a slow slice waited for the disk or for a CPU.
struct DiskStallDetector {
    /// The fault count at the last slow slice, or `None` if the OS doesn't report it.
    major_faults: Option<u64>,
    cold_until: Instant,
}

impl DiskStallDetector {
    fn after_slow_slice(&mut self, start: Instant, time: Duration, major_faults: Option<u64>) {
        if major_faults.is_none() || major_faults != self.major_faults {
            self.cold_until = self.cold_until.max(start + time * INLINE_STALL_BACKOFF_FACTOR);
        }
        self.major_faults = major_faults;
    }
}

#[cfg(test)]
mod tests;
