//! Query workers take turns by connection.

use std::collections::{HashMap, VecDeque};
use std::mem::discriminant;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use rustc_hash::FxBuildHasher;

use super::{Job, JobOwner, JobStatus};
use crate::conn::{Conn, ConnId};
use crate::limits::{COUNTS_WAITING_MAX, NEG_MESSAGES_WAITING_MAX};

/// The jobs of all connections. A connection has at most two for each of its subscriptions, and as
/// many others as [`QueryScheduler::push_when_room`] allows.
#[derive(Default)]
pub(crate) struct QueryScheduler {
    state: Mutex<State>,
    filled: Condvar,
}

#[derive(Default)]
struct State {
    /// Of connections that have jobs.
    queues: HashMap<ConnId, JobQueue, FxBuildHasher>,
    /// The queues whose turn is to come.
    ready: VecDeque<ConnId>,
    is_closed: bool,
}

struct JobQueue {
    conn: Arc<Conn>,
    jobs: VecDeque<Job>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Ready,
    /// A worker runs a job for this owner.
    Running(JobOwner),
    Parked,
}

impl QueryScheduler {
    pub(crate) fn push(&self, conn: &Arc<Conn>, job: Job) {
        let mut state = self.state.lock();
        let State { queues, ready, .. } = &mut *state;
        let queue = queues.entry(conn.id).or_insert_with(|| {
            ready.push_back(conn.id);
            JobQueue { conn: Arc::clone(conn), jobs: VecDeque::new(), phase: Phase::Ready }
        });
        queue.jobs.push_back(job);
        let is_ready = queue.phase == Phase::Ready;
        drop(state);
        if is_ready {
            self.filled.notify_one();
        }
    }

    /// Waits before a `COUNT` or a message of a reconciliation if the connection has many of them.
    pub(crate) async fn push_when_room(&self, conn: &Arc<Conn>, job: Job) {
        let jobs_max = match job.owner() {
            JobOwner::Subscription(_) => return self.push(conn, job),
            JobOwner::Count => COUNTS_WAITING_MAX,
            JobOwner::Reconciliation(_) => NEG_MESSAGES_WAITING_MAX,
        };
        while self.unfinished(conn.id, job.owner()) >= jobs_max && !conn.outbox.is_suspending() {
            conn.job_done.notified().await;
        }
        self.push(conn, job);
    }

    /// How many jobs of the same kind the connection has.
    fn unfinished(&self, conn: ConnId, owner: JobOwner) -> usize {
        let state = self.state.lock();
        let Some(queue) = state.queues.get(&conn) else { return 0 };
        let is_same = |other: JobOwner| discriminant(&other) == discriminant(&owner);
        let is_running = matches!(queue.phase, Phase::Running(other) if is_same(other));
        usize::from(is_running) + queue.jobs.iter().filter(|job| is_same(job.owner())).count()
    }

    /// Drops the waiting jobs of an owner that has ended. A running job finds out by itself.
    pub(crate) fn cancel(&self, conn: ConnId, owner: JobOwner) {
        if let Some(queue) = self.state.lock().queues.get_mut(&conn) {
            queue.jobs.retain(|job| job.owner() != owner);
        }
    }

    /// Drops the waiting jobs of a connection that is gone.
    pub(crate) fn clear(&self, conn: ConnId) {
        let mut state = self.state.lock();
        let Some(queue) = state.queues.get_mut(&conn) else { return };
        let _dropped_without_the_lock = match queue.phase {
            Phase::Parked => state.queues.remove(&conn).map(|queue| queue.jobs),
            Phase::Ready | Phase::Running(_) => Some(std::mem::take(&mut queue.jobs)),
        };
        drop(state);
    }

    /// The connection's outbox has drained.
    pub(crate) fn unpark(&self, conn: ConnId) {
        let mut state = self.state.lock();
        if let Some(queue) = state.queues.get_mut(&conn)
            && queue.phase == Phase::Parked
        {
            queue.phase = Phase::Ready;
            state.ready.push_back(conn);
            drop(state);
            self.filled.notify_one();
        }
    }

    pub(crate) fn next(&self) -> Option<(Arc<Conn>, Job)> {
        let mut state = self.state.lock();
        while !state.is_closed {
            if let Some(next) = state.start_next() {
                return Some(next);
            }
            self.filled.wait(&mut state);
        }
        None
    }

    #[cfg(test)]
    pub(crate) fn try_next(&self) -> Option<(Arc<Conn>, Job)> {
        self.state.lock().start_next()
    }

    /// Lets the caller run a new job in the place of a worker, unless a job waits or the connection
    /// has one. [`Self::finish`] must follow.
    pub(super) fn try_start(&self, conn: &Arc<Conn>, owner: JobOwner) -> bool {
        let mut state = self.state.lock();
        if !state.ready.is_empty() || state.queues.contains_key(&conn.id) {
            return false;
        }
        let phase = Phase::Running(owner);
        let queue = JobQueue { conn: Arc::clone(conn), jobs: VecDeque::new(), phase };
        state.queues.insert(conn.id, queue);
        true
    }

    pub(super) fn wake_worker(&self) {
        self.filled.notify_one();
    }

    /// Takes back a job that has run for a slice. True if the connection waits for its next turn:
    /// the caller must call [`Self::next`] or [`Self::wake_worker`].
    pub(crate) fn finish(&self, conn: &Conn, job: Job, status: &JobStatus) -> bool {
        let mut state = self.state.lock();
        let State { queues, ready, .. } = &mut *state;
        let queue = queues.get_mut(&conn.id).expect("a queue stays while its job runs");
        queue.phase = Phase::Ready;
        match status {
            JobStatus::Done(_) => conn.job_done.notify_one(),
            // So a connection holds the memory of one search, not of one for each subscription.
            JobStatus::More if job.is_searching() => queue.jobs.push_front(job),
            // The same for scans with many walks. Small ones take turns with it.
            JobStatus::More if job.is_large() => {
                queue.jobs.push_front(job);
                queue.jobs.make_contiguous().sort_by_key(Job::is_large);
            }
            JobStatus::More => queue.jobs.push_back(job),
            JobStatus::Parked => {
                queue.jobs.push_front(job);
                queue.phase = Phase::Parked;
                drop(state);
                if !conn.outbox.wait_for_low_water() {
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
    pub(crate) fn unanswered(&self, conn: ConnId) -> Vec<String> {
        let state = self.state.lock();
        let jobs = state.queues.get(&conn).into_iter().flat_map(|queue| &queue.jobs);
        jobs.filter_map(Job::request).collect()
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.filled.notify_all();
    }
}

impl State {
    fn start_next(&mut self) -> Option<(Arc<Conn>, Job)> {
        while let Some(id) = self.ready.pop_front() {
            let queue = self.queues.get_mut(&id).expect("a queue stays while it is ready");
            if let Some(job) = queue.jobs.pop_front() {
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
    fn large_queries_of_a_connection_run_one_after_the_other() {
        let (scheduler, conn) = (QueryScheduler::default(), Conn::for_tests(1));
        for (name, kinds) in [("A", 2_000), ("B", 2_000), ("c", 1)] {
            let filters = [Filter::new().kinds(0..kinds)].into();
            scheduler.push(&conn, Job::count(&conn, SubId::new(name).unwrap(), filters));
        }
        // Each takes three slices.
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
