//! Manages a relay process's mirrors. They have their own runtime, so that they survive reloads.
//!
//! ```text
//! old core:  serves ... pause | suspended
//! new core:                   | opened ... update ... serves ... resume
//!
//! unchanged mirror:     its submissions wait ................... they go to the new core
//! changed or removed:   its submissions wait; told to stop ..... has ended
//! changed or added:                           prepared .................. starts
//! ```
//!
//! A job is treated like an unchanged mirror, unless the reload changes what it may send or fetch.
//!
//! Mirrors keep the store open, so they must all stop before it can be reopened. Their pool is
//! dropped then too, because its cached event state is only valid for the open store.

use std::mem;
use std::sync::Arc;

use anyhow::Context;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{HostShare, Pool, Target};

use super::core_link::{CoreLink, Leases};
use super::job::{Job, JobRequest, Privacy};
use super::setup::{MirrorIdentity, MirrorSetup};
use super::summary::MirrorSummary;
use super::{MirrorStatus, MirroredStore};
use crate::ingest::plugin::RecallCause;
use crate::limits::{MIRROR_THREADS_STOP_TIMEOUT, MIRRORS_STOP_TIMEOUT};
use crate::metrics::Metrics;
use crate::server::{Core, supervisor};

#[derive(Default)]
pub(crate) struct MirrorSet {
    /// Started lazily, for the first mirror.
    runtime: Option<Runtime>,
    /// Started lazily, for the first collector or job. Its threads yield to those of clients.
    background_runtime: Option<Runtime>,
    pool: Option<Pool>,
    running: Vec<RunningMirror>,
    jobs: Vec<RunningJob>,
    leases: Leases,
    /// Tasks replaced by [`Self::update`], which must finish before their replacements start.
    stopping_mirrors: Vec<Task>,
    stopping_watchers: Vec<Task>,
    /// Cancelled to let newly spawned tasks start.
    start_signal: CancellationToken,
}

struct RunningMirror {
    identity: MirrorIdentity,
    status: MirrorStatus,
    link: watch::Sender<CoreLink>,
    run: Task,
    /// Keeps the metrics up to date, even after the mirror has failed permanently.
    watcher: Task,
}

pub(crate) struct PreparedJob {
    job: Job,
    link: watch::Sender<CoreLink>,
    runtime: Handle,
}

struct RunningJob {
    process: u32,
    privacy: Privacy,
    status: MirrorStatus,
    link: watch::Sender<CoreLink>,
    run: Task,
}

struct Task {
    stop: CancellationToken,
    handle: JoinHandle<()>,
}

impl MirrorSet {
    /// Blocks until no mirror references the core. Submissions then wait for [`Self::resume`].
    pub(crate) fn pause(&mut self) {
        for link in self.links() {
            link.send_modify(|link| link.lease = None);
        }
        let leases = mem::take(&mut self.leases);
        if let Some(runtime) = &self.runtime {
            runtime.block_on(leases.revoke());
        }
    }

    fn links(&self) -> impl Iterator<Item = &watch::Sender<CoreLink>> {
        let of_jobs = self.jobs.iter().map(|job| &job.link);
        self.running.iter().map(|mirror| &mirror.link).chain(of_jobs)
    }

    /// Returns the runtime for a mirror, which is started if necessary.
    fn runtime_for(&mut self, is_background: bool) -> anyhow::Result<Handle> {
        let runtime = match &mut self.runtime {
            Some(runtime) => runtime,
            empty => {
                let runtime = supervisor::runtime("mirror", None);
                empty.insert(runtime.context("cannot start the mirror runtime")?)
            }
        };
        let runtime = match &mut self.background_runtime {
            _ if !is_background => runtime,
            Some(runtime) => runtime,
            empty => {
                let runtime = supervisor::background_runtime("background");
                empty.insert(runtime.context("cannot start the background runtime")?)
            }
        };
        Ok(runtime.handle().clone())
    }

    /// Prepares a job for a serving core. It must be passed to [`Self::start_job`] before any reload.
    pub(crate) fn prepare_job(
        &mut self,
        core: &Core,
        request: &JobRequest,
    ) -> anyhow::Result<PreparedJob> {
        let (link, linked) = watch::channel(self.leases.link(core));
        let job = Job::prepare(request, core, linked)?;
        Ok(PreparedJob { runtime: self.runtime_for(true)?, job, link })
    }

    /// Spawns `serve`, which must run the job and end soon after it.
    pub(crate) fn start_job<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        PreparedJob { job, link, runtime }: PreparedJob,
        serve: impl FnOnce(Job) -> F,
    ) {
        self.jobs.retain(|job| !job.run.handle.is_finished());
        self.jobs.push(RunningJob {
            process: job.process,
            privacy: job.privacy.clone(),
            status: job.status.clone(),
            link,
            run: Task { stop: job.stop.clone(), handle: runtime.spawn(serve(job)) },
        });
    }

    /// The running jobs, for `status`.
    pub(crate) fn job_summaries(&self) -> impl Iterator<Item = MirrorSummary> {
        self.jobs.iter().filter(|job| !job.run.handle.is_finished()).map(|job| {
            let mut summary = MirrorSummary::standalone(&job.status);
            summary.name += &format!(" (job of process {})", job.process);
            summary
        })
    }

    /// While paused, keeps, adds and stops mirrors to match `setups`, and returns their statuses.
    /// On error, the running mirrors are unchanged.
    pub(crate) fn update(
        &mut self,
        core: &Core,
        setups: &[MirrorSetup],
        share: Option<HostShare>,
    ) -> anyhow::Result<Vec<MirrorStatus>> {
        for setup in setups {
            self.runtime_for(setup.settings.is_collector())?;
        }
        let Some(runtime) = self.runtime.as_ref().map(|runtime| runtime.handle().clone()) else {
            return Ok(Vec::new());
        };
        let _context = runtime.enter();
        let budget = &core.config().upstreams;
        let pool = self.pool.get_or_insert_with(|| Pool::new(budget)).clone();
        pool.set_budget(budget);
        pool.set_share(share);
        self.start_signal = CancellationToken::new();
        let mut former = mem::take(&mut self.running);
        for setup in setups {
            // Don't keep a mirror that has failed permanently, so that a reload restarts it.
            let unchanged = former.iter().position(|mirror| {
                mirror.identity == setup.identity && !mirror.run.handle.is_finished()
            });
            let mirror = match unchanged {
                Some(at) => self.reuse_unchanged(former.swap_remove(at), setup, core),
                None => self.prepare(setup, core, pool.clone()),
            };
            self.running.push(mirror);
        }
        for RunningMirror { run, watcher, .. } in former {
            // Stop it immediately, so that it cannot upload events that the new core accepts.
            run.stop.cancel();
            self.stopping_mirrors.push(run);
            self.stopping_watchers.push(watcher);
        }
        let is_outdated =
            |job: &mut RunningJob| job.privacy != Privacy::of(core.config(), &job.status.settings);
        for RunningJob { run, .. } in self.jobs.extract_if(.., is_outdated) {
            run.stop.cancel();
            self.stopping_mirrors.push(run);
        }
        Ok(self.running.iter().map(|mirror| mirror.status.clone()).collect())
    }

    /// Keeps an unchanged mirror. Its default name may change, as it depends on earlier tables.
    fn reuse_unchanged(
        &mut self,
        mut mirror: RunningMirror,
        setup: &MirrorSetup,
        core: &Core,
    ) -> RunningMirror {
        if mirror.status.settings.name != setup.settings.name {
            mirror.status.settings.name.clone_from(&setup.settings.name);
            let watcher = self.spawn_watcher(&mirror.status, &core.app().metrics);
            self.stopping_watchers.push(mem::replace(&mut mirror.watcher, watcher));
        }
        mirror
    }

    fn prepare(&self, setup: &MirrorSetup, core: &Core, pool: Pool) -> RunningMirror {
        let (link, linked) = watch::channel(CoreLink::paused(core));
        let target = Target::Store(MirroredStore::linked(core, &setup.settings, linked));
        let (mirror, status) = setup.dialer.clone().into_mirror(setup.settings.clone(), target);
        let watcher = self.spawn_watcher(&status, &core.app().metrics);
        let stop = CancellationToken::new();
        let _context = match &self.background_runtime {
            Some(runtime) if setup.settings.is_collector() => Some(runtime.enter()),
            _ => None,
        };
        let run = self.spawn(stop.clone(), super::run(mirror, pool, stop));
        RunningMirror { identity: setup.identity.clone(), status, link, run, watcher }
    }

    fn spawn_watcher(&self, status: &MirrorStatus, metrics: &Arc<Metrics>) -> Task {
        let watching = status.clone().watch(metrics);
        let stop = CancellationToken::new();
        self.spawn(stop.clone(), async move {
            // Poll the watcher first, so that the final progress update is counted.
            tokio::select! {
                biased;
                () = watching => {}
                () = stop.cancelled() => {}
            }
        })
    }

    /// `work` must end when `stop` is cancelled.
    fn spawn(
        &self,
        stop: CancellationToken,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Task {
        let begun =
            stop.clone().run_until_cancelled_owned(self.start_signal.clone().cancelled_owned());
        let handle = tokio::spawn(async move {
            if begun.await.is_some() {
                work.await;
            }
        });
        Task { stop, handle }
    }

    /// Connects the mirrors to a serving core. Blocks until those stopped by [`Self::update`] have
    /// exited, and then starts the new ones.
    pub(crate) fn resume(&mut self, core: &Core) {
        for link in self.links() {
            link.send_replace(self.leases.link(core));
        }
        self.join_stopping_tasks();
        self.start_signal.cancel();
    }

    /// Stops all mirrors gracefully, releasing the core and store. The core must be stopped next.
    pub(crate) fn stop(&mut self) {
        let links: Vec<_> = self.links().cloned().collect();
        for link in &links {
            if let Some(lease) = &link.borrow().lease {
                lease.app.ingest.recall.begin(RecallCause::MirrorsEnd);
            }
        }
        for RunningMirror { run, watcher, .. } in mem::take(&mut self.running) {
            self.stopping_mirrors.push(run);
            self.stopping_watchers.push(watcher);
        }
        self.stopping_mirrors.extend(self.jobs.drain(..).map(|job| job.run));
        self.join_stopping_tasks();
        for link in links {
            link.send_modify(|link| link.lease = None);
        }
        self.pause();
        self.pool = None;
        for runtime in self.background_runtime.take().into_iter().chain(self.runtime.take()) {
            runtime.shutdown_timeout(MIRROR_THREADS_STOP_TIMEOUT);
        }
    }

    fn join_stopping_tasks(&mut self) {
        let Some(runtime) = &self.runtime else { return };
        let late = runtime.block_on(stop_and_join(mem::take(&mut self.stopping_mirrors)));
        if late > 0 {
            tracing::warn!(mirrors = late, "some mirrors did not end in time");
        }
        // Exiting watchers set their gauges to NaN, so wait before replacements reuse them.
        runtime.block_on(stop_and_join(mem::take(&mut self.stopping_watchers)));
    }
}

impl Drop for MirrorSet {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Stops the tasks and waits for them. Returns the number of those that had to be aborted.
async fn stop_and_join(tasks: Vec<Task>) -> usize {
    for task in &tasks {
        task.stop.cancel();
    }
    let deadline = Instant::now() + MIRRORS_STOP_TIMEOUT;
    let mut late = 0;
    for mut task in tasks {
        if timeout_at(deadline, &mut task.handle).await.is_err() {
            task.handle.abort();
            late += 1;
        }
    }
    late
}
