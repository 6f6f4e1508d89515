//! Runs the collector's sync sessions, each as a worker in its own Tokio task.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use super::job::Task;
use super::own_events::{OwnEvents, withdrawn};
use super::scheduler::{Action, JobId, Scheduler, SessionResult, SessionScope, SessionStart};
use super::{confirm_public, restore};
use crate::limits::Limits;
use crate::machine::{Claims, Counts, End, Progress, Selection, Summary};
use crate::net::{
    CaughtUp, CopyCounter, LocalStore, LoginSigner, Pool, SessionOptions, SocketLease, Target,
    WorkerResult, WorkerSetup,
};
use crate::settings::{Direction, Mode, Settings};
use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinSet};
use tokio_util::sync::CancellationToken;
use zeolite_client::{Connector, Reach};

/// Maximum queued ids per upstream. The queue and its set take 5 MB during a catch-up.
const WAITING_IDS_MAX: usize = 64 * 1024;

/// Memory limit for in-flight events across all `Confirm` sessions.
const CONFIRMING_BYTES_MAX: usize = 4 << 20;

struct SessionHandle {
    progress: watch::Receiver<Progress>,
    selection: Option<watch::Sender<(u64, Selection)>>,
    connector: Connector,
    stop: CancellationToken,
    _socket: Option<SocketLease>,
}

pub(super) enum SessionUpdate {
    CaughtUp(JobId, CaughtUp),
    /// The result is `None` if the task panicked.
    Ended(task::Id, Option<Box<WorkerResult>>),
}

pub(super) struct Sessions<S> {
    /// The template for each session's settings, without the URL and pubkey lists.
    settings: Settings,
    connector: Connector,
    target: Target<Arc<S>>,
    signer: Option<LoginSigner>,
    pool: Pool,
    copy_counter: Option<CopyCounter>,
    /// `None` if no people are configured.
    own: Option<Arc<OwnEvents>>,
    /// Deduplicates downloads among `Confirm` sessions only, as other sessions may authenticate.
    confirm_claims: Arc<Claims>,
    running: HashMap<JobId, SessionHandle>,
    tasks: JoinSet<WorkerResult>,
    jobs: HashMap<task::Id, JobId>,
    caught_up: mpsc::UnboundedSender<(JobId, CaughtUp)>,
    catch_ups: mpsc::UnboundedReceiver<(JobId, CaughtUp)>,
}

impl<S: LocalStore> Sessions<S> {
    pub(super) fn new(
        run: WorkerSetup<S>,
        pool: Pool,
        copy_counter: Option<CopyCounter>,
        own: Option<Arc<OwnEvents>>,
    ) -> Self {
        let WorkerSetup { upstream, target, settings, signer, .. } = run;
        let waiting_ids_max = settings.limits.waiting_ids_max.min(WAITING_IDS_MAX);
        let limits = Limits { waiting_ids_max, ..settings.limits.clone() };
        let (caught_up, catch_ups) = mpsc::unbounded_channel();
        Self {
            settings: Settings {
                urls: Vec::new(),
                people: Vec::new(),
                relay_hints: Vec::new(),
                blocked_relays: Vec::new(),
                limits,
                ..settings
            },
            connector: upstream,
            target,
            signer,
            pool,
            copy_counter,
            own,
            confirm_claims: Arc::new(Claims::new(CONFIRMING_BYTES_MAX)),
            running: HashMap::new(),
            tasks: JoinSet::new(),
            jobs: HashMap::new(),
            caught_up,
            catch_ups,
        }
    }

    /// Starts, updates and stops sessions as the scheduler directs.
    pub(super) fn run_actions(&mut self, scheduler: &mut Scheduler, now: Duration) {
        let mut sockets = HashMap::new();
        let actions = scheduler.actions(now, &mut |job, is_authenticated| {
            let Some(socket) = self.pool.try_socket(&job.0, is_authenticated) else { return false };
            sockets.insert(job.clone(), socket);
            true
        });
        for action in actions {
            match action {
                Action::Start(start) => {
                    let socket = sockets.remove(&start.job);
                    self.start(*start, socket);
                }
                Action::Select(job, version, selection) => {
                    if let Some(SessionHandle { selection: Some(sender), .. }) =
                        self.running.get(&job)
                    {
                        sender.send_replace((version, selection));
                    }
                }
                Action::Stop(job) => self.running.get(&job).iter().for_each(|it| it.stop.cancel()),
            }
        }
    }

    /// Builds one session's settings. `trust` applies only to configured upstreams.
    fn settings(&self, start: &SessionStart) -> Settings {
        let own = &self.settings;
        let mut settings = Settings {
            url: start.address.clone(),
            once: !start.is_live,
            mode: if start.skips_negentropy { Mode::Req } else { own.mode },
            full: own.full && start.is_first,
            trust: own.trust && start.is_configured,
            auth_key_file: own.auth_key_file.clone().filter(|_| start.authenticates),
            ..own.clone()
        };
        match &start.scope {
            SessionScope::Filters => {}
            SessionScope::People(_) => {
                settings.up_plugin = None;
                settings.restore = false;
                settings.dry_run = false;
            }
            SessionScope::Restore(filters) => {
                settings.dir = Direction::Up;
                settings.filters.clone_from(filters);
            }
        }
        settings
    }

    fn sync_state_name(&self, task: Task) -> String {
        let name = format!("{} {}", task.saved_name(), self.settings.name);
        match &self.own {
            Some(own) if task == Task::Confirm => {
                // `allow_private` changes which events count as public, so it gets its own state.
                let reach = if self.settings.allow_private { " loopback" } else { "" };
                format!("{name} {}{reach}", own.public_ids.generation())
            }
            _ => name,
        }
    }

    fn start(&mut self, start: SessionStart, socket: Option<SocketLease>) {
        let settings = self.settings(&start);
        let delivery = Arc::clone(&start.delivery);
        let SessionStart {
            job,
            number,
            address,
            is_configured,
            authenticates,
            confirms,
            is_first,
            scope,
            ..
        } = start;
        let is_confirming = job.1 == Task::Confirm;
        // Later restore rounds cannot skip this session, because it also finds new deletions.
        let may_be_skipped = is_confirming && (is_first || !self.settings.restore);
        let unless_confirmed = match &scope {
            SessionScope::People(selection) if may_be_skipped => Some(selection.stored.clone()),
            _ => None,
        };
        let allows_private = self.settings.allow_private;
        let reach = if is_configured { Reach::Named } else { Reach::Listed { allows_private } };
        let mut connector = self.connector.sibling(address.clone(), reach);
        if start.is_own {
            connector = connector.with_full_timeout();
        }
        let (selection, selected) = match scope {
            SessionScope::People(selection) => Some(watch::channel((0, selection))).unzip(),
            SessionScope::Filters | SessionScope::Restore(_) => (None, None),
        };
        let caught_up = self.caught_up.clone();
        let id = job.clone();
        let session = SessionOptions {
            is_listed: !is_configured,
            is_essential: (is_configured || start.is_own) && self.settings.is_one_shot(),
            sync_state_name: (selected.is_some() || job.1 == Task::Restore)
                .then(|| self.sync_state_name(job.1)),
            saves_sync_state: !matches!(job.1, Task::Context | Task::Deletions),
            copy_recorder: self
                .copy_counter
                .as_ref()
                .filter(|_| selected.is_some())
                .map(|it| it.copy_recorder(number)),
            claims: is_confirming.then(|| Arc::clone(&self.confirm_claims)),
            delivery: (job.1 == Task::Restore).then(|| Arc::clone(&delivery)),
            selection: selected,
            on_caught_up: Arc::new(move |update| _ = caught_up.send((id.clone(), update))),
        };
        let target = self.target.clone().map_store(|store| {
            store.for_upstream(&address, settings.trust).map_or(store, Arc::new)
        });
        let (sender, progress) = watch::channel(Progress::default());
        let run = WorkerSetup {
            upstream: connector.clone(),
            target,
            settings,
            signer: self.signer.clone().filter(|_| authenticates),
            progress: sender,
            pool: Some(self.pool.clone()),
            session: Some(session),
        };
        let stop = CancellationToken::new();
        let is_restore = self.settings.restore;
        let task = match (job.1, self.own.clone()) {
            (Task::Restore, own) => {
                let own = own.expect("only people are restored");
                self.tasks.spawn(restore::run_session(run, own, delivery, stop.clone()))
            }
            (Task::Deletions, Some(own)) => {
                let check = side_session(&run);
                let reading = restore::reread_deletions(run, own.clone(), confirms, stop.clone());
                self.tasks.spawn(withdrawn::check_after(reading, check, own, true, stop.clone()))
            }
            (Task::Confirm, Some(own)) if confirms => {
                let check = side_session(&run);
                let confirming =
                    confirm_public::run_session(run, own.clone(), unless_confirmed, stop.clone());
                if is_restore {
                    self.tasks.spawn(confirming)
                } else {
                    let stop = stop.clone();
                    self.tasks.spawn(withdrawn::check_after(confirming, check, own, false, stop))
                }
            }
            (_, Some(own)) if confirms => {
                self.tasks.spawn(confirm_public::collect(run, own, stop.clone()))
            }
            _ => self.tasks.spawn(run.run(stop.clone())),
        };
        self.jobs.insert(task.id(), job.clone());
        self.running
            .insert(job, SessionHandle { progress, selection, connector, stop, _socket: socket });
    }

    /// Waits for the next update from any session. Cancel-safe.
    pub(super) async fn next(&mut self) -> SessionUpdate {
        tokio::select! {
            // Drain catch-up updates first, so that none is attributed to the job's next session.
            biased;
            Some((job, update)) = self.catch_ups.recv() => SessionUpdate::CaughtUp(job, update),
            Some(joined) = self.tasks.join_next_with_id() => match joined {
                Ok((id, ended)) => SessionUpdate::Ended(id, Some(Box::new(ended))),
                Err(error) => SessionUpdate::Ended(error.id(), None),
            },
        }
    }

    pub(super) fn forward_update(
        &mut self,
        update: SessionUpdate,
        scheduler: &mut Scheduler,
        now: Duration,
    ) {
        match update {
            SessionUpdate::CaughtUp(job, update) => {
                if let Some(running) = self.running.get(&job) {
                    scheduler.on_progress(&job, running.progress.borrow().clone(), now);
                    scheduler.on_caught_up(&job, update, now);
                }
            }
            SessionUpdate::Ended(task, ended) => {
                let Some(job) = self.jobs.remove(&task) else { return };
                let Some(running) = self.running.remove(&job) else { return };
                let progress = running.progress.borrow().clone();
                let WorkerResult { summary, has_answered } =
                    ended.map_or_else(|| panic_result(&progress.counts), |it| *it);
                let findings = progress.findings.clone();
                let failure = running.connector.last_failure();
                scheduler.on_progress(&job, progress, now);
                scheduler.on_session_end(
                    &job,
                    SessionResult { summary, findings, has_answered, failure },
                    now,
                );
            }
        }
    }

    pub(super) fn forward_progress(&mut self, scheduler: &mut Scheduler, now: Duration) {
        for (job, running) in &mut self.running {
            if running.progress.has_changed().unwrap_or(false) {
                scheduler.on_progress(job, running.progress.borrow_and_update().clone(), now);
            }
        }
    }

    /// Stops all sessions. Only counts are updated, so the report shows their last state.
    pub(super) async fn stop(&mut self, scheduler: &mut Scheduler) {
        self.running.values().for_each(|running| running.stop.cancel());
        while let Some(joined) = self.tasks.join_next_with_id().await {
            let Ok((task, WorkerResult { summary, .. })) = joined else { continue };
            scheduler.record_final_counts(&self.jobs[&task], summary.counts);
        }
        self.running.clear();
    }
}

/// A one-shot session with the same relay, which shares no state with `run` and reports nothing.
fn side_session<S>(run: &WorkerSetup<S>) -> WorkerSetup<S> {
    let session = run.session.as_ref().map(|session| SessionOptions {
        is_listed: session.is_listed,
        is_essential: session.is_essential,
        selection: None,
        sync_state_name: None,
        saves_sync_state: false,
        copy_recorder: None,
        delivery: None,
        claims: Some(Arc::new(Claims::new(CONFIRMING_BYTES_MAX))),
        on_caught_up: Arc::new(|_| {}),
    });
    WorkerSetup {
        upstream: run.upstream.clone(),
        target: run.target.clone(),
        settings: Settings { once: true, ..run.settings.clone() },
        signer: run.signer.clone(),
        progress: watch::Sender::new(Progress::default()),
        pool: run.pool.clone(),
        session,
    }
}

fn panic_result(counts: &Counts) -> WorkerResult {
    let end = End::Incomplete("its task has failed; please report this".to_owned());
    let summary = Summary { end, counts: counts.clone() };
    WorkerResult { summary, has_answered: true }
}
