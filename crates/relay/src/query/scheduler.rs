//! Schedules query jobs on the workers, round-robin by connection.

mod memory;

use std::collections::{HashMap, VecDeque};
use std::mem::discriminant;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustc_hash::FxBuildHasher;
use tokio::sync::Notify;

use self::memory::{ScanMemory, must_run_to_completion};
use super::{Job, JobOwner, JobStatus};
use crate::conn::send_buffer::UpcomingWork;
use crate::conn::{Conn, ConnId};
use crate::limits::{COUNTS_WAITING_MAX, NEG_MESSAGES_WAITING_MAX};

/// How long workers wait for an overdue memory check, which no longer comes once the relay is stopping.
const MEMORY_CHECK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Under memory pressure, a deferred connection runs after this many turns of other connections, so
/// that long scans cannot starve it.
const DEFERRALS_MAX: usize = 64;

/// The jobs of all connections. A connection has at most two for each of its subscriptions, and as
/// many others as [`QueryScheduler::push_with_backpressure`] allows.
#[derive(Default)]
pub(crate) struct QueryScheduler {
    state: Mutex<State>,
    filled: Condvar,
}

#[derive(Default)]
struct State {
    /// One queue for each connection that has jobs.
    queues: HashMap<ConnId, JobQueue, FxBuildHasher>,
    /// Connections waiting for a worker, in round-robin order.
    ready: VecDeque<ConnId>,
    /// Connections waiting for memory before they start a scan.
    deferred: VecDeque<ConnId>,
    /// How many turns the first deferred connection has waited.
    deferred_turns: usize,
    memory: ScanMemory,
    is_closed: bool,
}

struct JobQueue {
    conn: Arc<Conn>,
    jobs: VecDeque<QueuedJob>,
    phase: Phase,
    /// The scan memory of all the connection's jobs, including the running one.
    scan_bytes: usize,
    /// The running job's scan memory at the start of its time slice.
    running_bytes: usize,
}

struct QueuedJob {
    job: Job,
    scan_bytes: usize,
}

impl JobQueue {
    fn new(conn: &Arc<Conn>, phase: Phase) -> Self {
        Self {
            conn: Arc::clone(conn),
            jobs: VecDeque::new(),
            phase,
            scan_bytes: 0,
            running_bytes: 0,
        }
    }

    fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.jobs.iter().map(|queued| &queued.job)
    }

    fn can_wait_for_memory(&self) -> bool {
        self.scan_bytes == 0 && self.jobs().next().is_some_and(|job| !job.needs_little_memory())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Ready,
    /// A worker runs a job for this owner.
    Running(JobOwner),
    Parked,
}

impl QueryScheduler {
    pub(crate) fn new(client_memory_bytes_max: usize) -> Self {
        let state = State { memory: ScanMemory::new(client_memory_bytes_max), ..State::default() };
        Self { state: Mutex::new(state), filled: Condvar::new() }
    }

    /// Notified when jobs have allocated enough that the client memory limit must be rechecked.
    pub(crate) fn memory_check_is_due(&self) -> Arc<Notify> {
        Arc::clone(&self.state.lock().memory.check_is_due)
    }

    pub(crate) fn push(&self, conn: &Arc<Conn>, job: Job) {
        let mut state = self.state.lock();
        state.memory.record_growth(job.request_bytes());
        let State { queues, ready, .. } = &mut *state;
        let queue = queues.entry(conn.id).or_insert_with(|| {
            ready.push_back(conn.id);
            JobQueue::new(conn, Phase::Ready)
        });
        queue.jobs.push_back(QueuedJob { job, scan_bytes: 0 });
        let is_ready = queue.phase == Phase::Ready;
        drop(state);
        if is_ready {
            self.filled.notify_one();
        }
    }

    /// Queues a job. Waits first if the connection has too many `COUNT` or NIP-77 jobs.
    pub(crate) async fn push_with_backpressure(&self, conn: &Arc<Conn>, job: Job) {
        let jobs_max = match job.owner() {
            JobOwner::Subscription(_) => return self.push(conn, job),
            JobOwner::Count => COUNTS_WAITING_MAX,
            JobOwner::Reconciliation(_) => NEG_MESSAGES_WAITING_MAX,
        };
        while self.count_unfinished_jobs(conn.id, job.owner()) >= jobs_max
            && !conn.send_buffer.is_suspending()
        {
            conn.job_done.notified().await;
        }
        self.push(conn, job);
    }

    /// Counts the connection's queued and running jobs of the same type as `owner`.
    fn count_unfinished_jobs(&self, conn: ConnId, owner: JobOwner) -> usize {
        let state = self.state.lock();
        let Some(queue) = state.queues.get(&conn) else { return 0 };
        let is_same = |other: JobOwner| discriminant(&other) == discriminant(&owner);
        let is_running = matches!(queue.phase, Phase::Running(other) if is_same(other));
        usize::from(is_running) + queue.jobs().filter(|job| is_same(job.owner())).count()
    }

    /// Drops `owner`'s queued jobs. A running job detects the cancellation itself.
    pub(crate) fn cancel(&self, conn: ConnId, owner: JobOwner) {
        let State { queues, memory, .. } = &mut *self.state.lock();
        let Some(queue) = queues.get_mut(&conn) else { return };
        queue.jobs.retain(|queued| queued.job.owner() != owner);
        let waiting_bytes: usize = queue.jobs.iter().map(|queued| queued.scan_bytes).sum();
        memory.update(queue, queue.phase, queue.running_bytes + waiting_bytes);
    }

    /// Runs `check`, which enforces the client memory limit, and resumes any workers that wait for it.
    pub(crate) fn check_memory<T>(&self, check: impl FnOnce() -> T) -> T {
        let covered_bytes = self.state.lock().memory.unenforced_bytes;
        let result = check();
        let memory = &mut self.state.lock().memory;
        if memory.is_check_overdue() {
            self.filled.notify_all();
        }
        memory.unenforced_bytes = memory.unenforced_bytes.saturating_sub(covered_bytes);
        result
    }

    /// Drops the queued jobs of closing connections early, since closing can take seconds.
    pub(crate) fn clear_closing(&self) {
        let conns: Vec<_> =
            self.state.lock().queues.values().map(|queue| Arc::clone(&queue.conn)).collect();
        for conn in conns.iter().filter(|conn| conn.send_buffer.is_closing()) {
            self.clear(conn.id);
            conn.job_done.notify_one();
        }
    }

    /// Drops the waiting jobs of a connection that is gone.
    pub(crate) fn clear(&self, conn: ConnId) {
        let mut state = self.state.lock();
        let State { queues, memory, .. } = &mut *state;
        let Some(queue) = queues.get_mut(&conn) else { return };
        memory.update(queue, queue.phase, queue.running_bytes);
        let _dropped_without_the_lock = match queue.phase {
            Phase::Parked => queues.remove(&conn).map(|queue| queue.jobs),
            Phase::Ready | Phase::Running(_) => Some(std::mem::take(&mut queue.jobs)),
        };
        drop(state);
    }

    /// Resumes a connection's jobs after its send buffer has drained.
    pub(crate) fn unpark(&self, conn: ConnId) {
        let mut state = self.state.lock();
        let State { queues, memory, .. } = &mut *state;
        if let Some(queue) = queues.get_mut(&conn)
            && queue.phase == Phase::Parked
        {
            memory.update(queue, Phase::Ready, queue.scan_bytes);
            state.ready.push_back(conn);
            drop(state);
            self.filled.notify_one();
        }
    }

    pub(crate) fn next(&self) -> Option<(Arc<Conn>, Job)> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if state.memory.is_check_overdue() {
                state.memory.check_is_due.notify_one();
                if self.filled.wait_for(&mut state, MEMORY_CHECK_WAIT_MAX).timed_out() {
                    state.memory.unenforced_bytes = 0;
                }
                continue;
            }
            if let Some((conn, job)) = state.start_next() {
                if !state.deferred.is_empty() && !state.memory.is_scarce() {
                    self.filled.notify_one();
                }
                let is_alone = state.queues[&conn.id].jobs.is_empty();
                drop(state);
                conn.send_buffer.set_upcoming_work(if is_alone {
                    UpcomingWork::Nothing
                } else {
                    UpcomingWork::Jobs
                });
                return Some((conn, job));
            }
            self.filled.wait(&mut state);
        }
        None
    }

    #[cfg(test)]
    pub(crate) fn try_next(&self) -> Option<(Arc<Conn>, Job)> {
        self.state.lock().start_next()
    }

    /// Lets the caller run a job inline, unless another job is ready or the connection already has
    /// one. If this returns true, call [`Self::finish`] afterwards.
    pub(super) fn try_start(&self, conn: &Arc<Conn>, owner: JobOwner) -> bool {
        let mut state = self.state.lock();
        if !state.ready.is_empty() || state.queues.contains_key(&conn.id) {
            return false;
        }
        state.queues.insert(conn.id, JobQueue::new(conn, Phase::Running(owner)));
        true
    }

    pub(super) fn wake_worker(&self) {
        self.filled.notify_one();
    }

    /// Requeues or retires a job after its time slice. Returns true if the connection has more
    /// work, in which case the caller must call [`Self::next`] or [`Self::wake_worker`].
    pub(crate) fn finish(&self, conn: &Conn, job: Job, status: &JobStatus) -> bool {
        let (phase, scan_bytes) = match status {
            JobStatus::Done(_) => (Phase::Ready, 0),
            JobStatus::More => (Phase::Ready, job.scan_bytes()),
            JobStatus::Parked => (Phase::Parked, job.scan_bytes()),
        };
        let queued = QueuedJob { job, scan_bytes };
        let mut state = self.state.lock();
        let State { queues, ready, memory, .. } = &mut *state;
        let queue = queues.get_mut(&conn.id).expect("a queue stays while its job runs");
        let others_bytes = queue.scan_bytes - std::mem::take(&mut queue.running_bytes);
        memory.update(queue, phase, others_bytes + scan_bytes);
        match status {
            JobStatus::Done(_) => conn.job_done.notify_one(),
            // Finish this search first, so that a connection holds only one search's memory.
            JobStatus::More if queued.job.is_searching() => queue.jobs.push_front(queued),
            JobStatus::More if must_run_to_completion(scan_bytes, others_bytes) => {
                queue.jobs.push_front(queued)
            }
            // Large scans run one at a time, interleaved with the small ones.
            JobStatus::More if queued.job.is_large() => {
                queue.jobs.push_front(queued);
                queue.jobs.make_contiguous().sort_by_key(|queued| queued.job.is_large());
            }
            JobStatus::More => queue.jobs.push_back(queued),
            JobStatus::Parked => {
                queue.jobs.push_front(queued);
                drop(state);
                if !conn.send_buffer.wait_for_low_water() {
                    self.unpark(conn.id);
                }
                return false;
            }
        }
        let has_jobs = !queue.jobs.is_empty();
        if has_jobs {
            ready.push_back(conn.id);
        } else {
            queues.remove(&conn.id);
        }
        has_jobs
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().queues.is_empty()
    }

    /// The `COUNT` and `NEG-MSG` messages of a connection that wait for a worker.
    pub(crate) fn pending_requests(&self, conn: ConnId) -> Vec<String> {
        let state = self.state.lock();
        let jobs = state.queues.get(&conn).into_iter().flat_map(JobQueue::jobs);
        jobs.filter_map(Job::request).collect()
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_all();
    }
}

impl State {
    /// Picks the next connection. Deferred ones cannot be stranded: memory is scarce only while
    /// another connection is ready or running, so a worker will call this again.
    fn next_connection(&mut self) -> Option<ConnId> {
        let is_scarce = self.memory.is_scarce();
        if !self.deferred.is_empty() {
            self.deferred_turns += 1;
            if !is_scarce || self.deferred_turns > DEFERRALS_MAX {
                self.deferred_turns = 0;
                return self.deferred.pop_front();
            }
        }
        loop {
            let id = self.ready.pop_front()?;
            if !is_scarce || !self.queues[&id].can_wait_for_memory() {
                return Some(id);
            }
            self.deferred.push_back(id);
        }
    }

    fn start_next(&mut self) -> Option<(Arc<Conn>, Job)> {
        while let Some(id) = self.next_connection() {
            let queue = self.queues.get_mut(&id).expect("a queue stays while it is ready");
            if let Some(QueuedJob { job, scan_bytes }) = queue.jobs.pop_front() {
                queue.running_bytes = scan_bytes;
                queue.phase = Phase::Running(job.owner());
                return Some((Arc::clone(&queue.conn), job));
            }
            self.queues.remove(&id);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{Filter, SubId};

    use super::*;

    #[test]
    fn queued_count_request_is_charged_to_connection_memory() {
        let (scheduler, conn) = (QueryScheduler::default(), Conn::for_tests(1));
        let before = conn.memory_bytes();
        let filters = [Filter::new().tag('t', 0..1_000)].into();
        scheduler.push(&conn, Job::count(&conn, SubId::new("c").unwrap(), filters));
        assert!(conn.memory_bytes() > before + 32_000);
        scheduler.clear(conn.id);
        assert_eq!(conn.memory_bytes(), before);
    }

    #[test]
    fn scarce_memory_delays_only_heavy_requests_and_not_for_ever() {
        let scheduler = QueryScheduler::new(1 << 20);
        for (id, kinds) in [(1, 1), (2, 2_000), (3, 1)] {
            let (conn, filters) = (Conn::for_tests(id), [Filter::new().kinds(0..kinds)].into());
            scheduler.push(&conn, Job::count(&conn, SubId::new("c").unwrap(), filters));
        }
        {
            let State { queues, memory, .. } = &mut *scheduler.state.lock();
            memory.update(queues.get_mut(&ConnId(1)).unwrap(), Phase::Ready, 1 << 19);
        }
        let turn = |_| {
            let (conn, job) = scheduler.try_next().unwrap();
            scheduler.finish(&conn, job, &JobStatus::More);
            conn.id.0
        };
        let turns: Vec<_> = (0..2 * DEFERRALS_MAX).map(turn).collect();
        assert_eq!(turns[..4], [1, 3, 1, 3]);
        assert_eq!(turns.iter().position(|id| *id == 2), Some(DEFERRALS_MAX + 2));
    }

    #[test]
    fn large_queries_of_a_connection_run_one_after_the_other() {
        let (scheduler, conn) = (QueryScheduler::default(), Conn::for_tests(1));
        for (name, kinds) in [("A", 2_000), ("B", 2_000), ("c", 1)] {
            let filters = [Filter::new().kinds(0..kinds)].into();
            scheduler.push(&conn, Job::count(&conn, SubId::new(name).unwrap(), filters));
        }
        // Each job takes three time slices.
        let mut turns = String::new();
        while let Some((conn, job)) = scheduler.try_next() {
            let request = job.request().unwrap();
            let name = request.split('"').nth(3).unwrap();
            turns.push_str(name);
            let is_done = turns.matches(name).count() == 3;
            let status = if is_done { JobStatus::Done(None) } else { JobStatus::More };
            scheduler.finish(&conn, job, &status);
        }
        assert_eq!(turns, "AcAcABcBB");
    }
}
