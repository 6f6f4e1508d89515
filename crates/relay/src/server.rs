//! The relay without its listener: the store, the threads and the timers. A standalone mirror runs
//! only this part.
//!
//! [`Core`] is the handle. `threads` starts each stage, `supervisor` monitors and joins the
//! threads, and `state` holds the shared state. `suspend` stops a core without closing its
//! connections.

mod client_problems;
mod state;
pub(crate) mod supervisor;
pub(crate) mod suspend;
mod threads;
pub(crate) mod timers;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Context;
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::{broadcast, watch};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use zeolite_cluster::Roster;
use zeolite_mirror::Pool;
use zeolite_policy::Conversations;
use zeolite_proto::{Event, Seq};
use zeolite_store::{Admitter, Committer, Store};

pub use self::state::AppState;
use self::supervisor::{in_background, outside_runtime};
use self::threads::Threads;
use crate::config::{Config, RulesDigest, host_limits};
use crate::conn::recent_activity::RecentClients;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::{self, access};
use crate::ingest::plugin::{PolicyRefusals, RecallCause, probe_plugin};
use crate::ingest::{AdmitterInput, CollectorPacer};
use crate::limits::{
    EPHEMERAL_UPLOAD_QUEUE_MAX, MIRRORS_STOP_TIMEOUT, STOP_INGEST_TIMEOUT, STOP_TIMEOUT,
};
use crate::live::ephemeral_cache::EphemeralCache;
use crate::metrics::Metrics;
use crate::metrics::problems::Condition;
use crate::system::crash;
use crate::upkeep::removal::Remover;
use crate::upkeep::retention::EvictedIdsHandover;

pub(crate) type OpenStore = (Store, Admitter, Committer);

/// Whether a [`Core`] serves clients or only stores mirrored events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Serves clients, on at most `connections_max` sockets.
    Relay { connections_max: usize },
    /// Stores a mirror's events, as in `zeolite-mirror`. No client is waiting, so events are
    /// committed in larger batches. Search, recent-event buffers and clustering are disabled,
    /// whatever the configuration says.
    Mirror,
}

impl Role {
    pub(crate) fn is_relay(self) -> bool {
        matches!(self, Self::Relay { .. })
    }

    fn connections_max(self) -> usize {
        match self {
            Self::Relay { connections_max } => connections_max,
            Self::Mirror => 0,
        }
    }
}

/// State that is carried across a reload, so that counters continue and mirrors miss no events.
#[derive(Clone)]
pub(crate) struct InheritedState {
    pub(crate) metrics: Arc<Metrics>,
    /// The newest event that was fanned out.
    pub(crate) newest: watch::Sender<Seq>,
    /// Broadcasts ephemeral events to the mirrors that upload them.
    pub(crate) ephemeral_feed: broadcast::Sender<Event>,
    /// Throttles collectors while clients are active.
    pub(crate) pacer: Arc<CollectorPacer>,
    pub(crate) policy_refusals: Arc<PolicyRefusals>,
    /// The current policy, if the configuration is unchanged. If `None`, it is loaded from disk.
    pub(crate) policy: Option<Arc<PolicyState>>,
    /// The previous core's cache of ephemeral events.
    pub(crate) ephemeral_cache: Option<Arc<EphemeralCache>>,
    /// Members' requests to remote signers and wallets that still await a response.
    pub(crate) conversations: Arc<Mutex<Conversations>>,
    /// Recent activity per IP address.
    pub(crate) recent_clients: Arc<RecentClients>,
    /// The ids of evicted events, which mirrors must not bring back.
    pub(crate) evicted: Arc<EvictedIdsHandover>,
    /// Tracks which cluster nodes are absent, so that the others can take over their upstreams.
    pub(crate) roster: Arc<Mutex<Roster>>,
    /// Remembers whether the files of the search index have been verified.
    #[cfg(feature = "search")]
    pub(crate) search: zeolite_search::IndexOpener,
}

impl Default for InheritedState {
    fn default() -> Self {
        Self {
            metrics: Arc::default(),
            newest: watch::Sender::default(),
            ephemeral_feed: broadcast::Sender::new(EPHEMERAL_UPLOAD_QUEUE_MAX),
            pacer: Arc::default(),
            policy_refusals: Arc::default(),
            policy: None,
            ephemeral_cache: None,
            conversations: Arc::default(),
            recent_clients: Arc::default(),
            evicted: Arc::default(),
            roster: Arc::default(),
            #[cfg(feature = "search")]
            search: zeolite_search::IndexOpener::new(crate::system::default_pool_size()),
        }
    }
}

/// A running relay, or the store of a mirror. It has its own threads and its own tokio runtime, and
/// runs until it is stopped or dropped. Both are allowed inside another runtime too.
///
/// After [`Core::stop`] it has no runtime, state or store, and the methods that return them panic.
pub struct Core {
    /// `None` once it was stopped.
    running: Option<(Runtime, Threads)>,
    role: Role,
    config: Arc<Config>,
    rules_digest: Arc<RulesDigest>,
    inherited: InheritedState,
    /// The tasks of [`Core::spawn_mirror`].
    mirrors: TaskTracker,
    /// The connection pool for this core's mirrors, created on first use.
    pool: OnceLock<Pool>,
    /// Cancelled by [`Core::start_jobs`].
    pub(crate) serving: CancellationToken,
    /// Cancelled at shutdown, which ends the tasks started by [`Core::spawn`].
    stopping: CancellationToken,
    /// Cancelled when a thread panics, or the store must be opened again.
    pub failed: CancellationToken,
    /// Cancelled when the store has gained private kinds, which take effect once it is opened again.
    pub(crate) has_new_private_kinds: CancellationToken,
}

impl Core {
    /// Opens the store and starts every thread. Unlike [`start`](crate::start), it does not listen.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be opened, or the write policy plugin cannot be started.
    pub fn start(config: &Config, role: Role) -> anyhow::Result<Self> {
        outside_runtime(|| {
            probe_plugin(&config.policy)?;
            let config = &data_dir::with_kept_app_data(config, None);
            let core = Self::open(config, role, None, InheritedState::default())?;
            access::remember_access(config, core.store())?;
            core.start_jobs();
            Ok(core)
        })
    }

    /// Starts everything except mirrors and retention. On reload, `store` is the already open
    /// store.
    pub(crate) fn open(
        config: &Config,
        role: Role,
        store: Option<OpenStore>,
        inherited: InheritedState,
    ) -> anyhow::Result<Self> {
        let opened = store
            .map_or_else(|| data_dir::open(&config.db, data_dir::store_options(config)), Ok)
            .with_context(|| format!("open the store {}", config.db.display()))?;
        // An inherited policy means that this configuration was just running, so don't reject it.
        if role.is_relay() && inherited.policy.is_none() {
            access::check(config, &opened.0)?;
        }
        data_dir::archive_versions(config, &opened.0);
        let problems = &inherited.metrics.problems;
        problems.reset_for_reload(Instant::now());
        problems.set(Condition::SizeLimitTooHigh, host_limits::disk_warning(config, &opened.0));
        problems.set(Condition::MemoryLimitsTooHigh, host_limits::check_memory(config));
        crash::leave_to_signal();
        let runtime = supervisor::runtime("socket", config.server.worker_threads);
        let runtime = runtime.context("start the runtime")?;
        let stopping = CancellationToken::new();
        let threads = threads::start(config, role, opened, &inherited, &stopping)?;
        let failed = threads.failed();
        let timer = timers::every_second(&threads);
        let problem_watch =
            client_problems::run(Arc::clone(&threads.app), threads.daily_quota.clone());
        let core = Self {
            running: Some((runtime, threads)),
            role,
            config: Arc::new(config.clone()),
            rules_digest: Arc::new(config.rules_digest()),
            // The threads have their own copy.
            inherited: InheritedState { ephemeral_cache: None, ..inherited },
            mirrors: TaskTracker::new(),
            pool: OnceLock::new(),
            serving: CancellationToken::new(),
            stopping,
            failed,
            has_new_private_kinds: CancellationToken::new(),
        };
        core.spawn(timer);
        core.spawn(problem_watch);
        Ok(core)
    }

    /// Starts mirrors and retention, which change the store.
    pub(crate) fn start_jobs(&self) {
        self.serving.cancel();
        let _keeps_all = self.running().1.start_retention.try_send(());
    }

    fn running(&self) -> &(Runtime, Threads) {
        self.running.as_ref().expect("the relay is used after `Core::stop`")
    }

    /// The relay's own runtime. Inside another runtime, await what you spawn on it: tokio forbids
    /// `block_on` there.
    pub fn runtime(&self) -> &Runtime {
        &self.running().0
    }

    /// The shared state, with the metrics. A clone keeps the store open after a stop.
    pub fn app(&self) -> &Arc<AppState> {
        &self.running().1.app
    }

    /// The store, for reading. A clone keeps it open after a stop.
    pub fn store(&self) -> &Store {
        &self.app().store
    }

    pub(crate) fn role(&self) -> Role {
        self.role
    }

    pub(crate) fn config(&self) -> &Arc<Config> {
        &self.config
    }

    pub(crate) fn rules_digest(&self) -> &Arc<RulesDigest> {
        &self.rules_digest
    }

    pub(crate) fn inherited(&self) -> &InheritedState {
        &self.inherited
    }

    pub(crate) fn admitter(&self) -> &Sender<AdmitterInput> {
        &self.running().1.admitter
    }

    pub(crate) fn remover(&self) -> &Remover {
        &self.running().1.remover
    }

    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    /// Runs a task on the relay's runtime until the relay stops. After a stop it drops the task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let Some((runtime, _)) = &self.running else { return };
        let token = self.stopping.clone();
        runtime.spawn(async move { token.run_until_cancelled(task).await });
    }

    /// The connection pool for the mirrors that stop with this core.
    pub(crate) fn pool(&self) -> &Pool {
        self.pool.get_or_init(|| Pool::new(&self.config.upstreams))
    }

    /// Runs a task that ends by itself once the core is stopping. [`Core::stop`] waits for it.
    pub(crate) fn spawn_mirror(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.mirrors.spawn_on(task, self.runtime().handle());
    }

    /// Shuts down gracefully: acknowledges in-flight events, closes all connections and joins the
    /// threads. Blocks for a few seconds if clients don't respond. A second call does nothing.
    pub fn stop(&mut self) {
        if self.running.is_some() {
            outside_runtime(|| self.stop_gracefully());
        }
    }

    /// Stops as [`Core::stop`] does, while the caller's tokio runtime continues its other tasks.
    /// The relay also stops if the future is dropped.
    pub async fn stop_async(self) {
        // If the runtime is shutting down, it drops the closure, which also stops the core.
        let _is_stopped_anyway = in_background(move || drop(self)).await;
    }

    fn stop_gracefully(&mut self) {
        let Some((runtime, Threads { app, .. })) = &self.running else { return };
        self.stopping.cancel();
        self.mirrors.close();
        // The timeouts must be created inside the runtime.
        let (clients, mirrors) = runtime.block_on(async {
            tokio::join!(
                timeout(STOP_TIMEOUT, close_connections(app)),
                timeout(MIRRORS_STOP_TIMEOUT, self.mirrors.wait()),
            )
        });
        if clients.is_err() {
            tracing::warn!("some connections did not close in time");
        }
        if mirrors.is_err() {
            tracing::warn!("some mirrors did not end in time");
        }
        if let Some(mut threads) = self.end_tasks() {
            threads.detach_fanout_if_shared();
            threads.stop();
        }
    }

    /// Drops the tasks, and with them the connections and their senders to the threads. Returns the
    /// threads, which still run.
    fn end_tasks(&mut self) -> Option<Threads> {
        let (runtime, threads) = self.running.take()?;
        self.pool.take();
        runtime.shutdown_timeout(Duration::from_millis(200));
        Some(threads)
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Acknowledges in-flight events, then closes every connection and waits for the last frames.
async fn close_connections(app: &AppState) {
    app.registry.stop_reading();
    app.ingest.recall.begin(RecallCause::Stop);
    let in_flight = async { tokio::join!(app.ingest.idle(), app.registry.upgrades.wait()) };
    if timeout(STOP_INGEST_TIMEOUT, in_flight).await.is_err() {
        tracing::warn!("some in-flight events did not finish in time");
    }
    app.registry.close_all();
    app.registry.wait_until_empty().await;
}
