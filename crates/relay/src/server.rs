//! A relay without its sockets: the store, every thread, and the timers. A mirror that owns a store
//! needs no more.

pub(crate) mod suspend;
mod threads;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use anyhow::Context;
use crossbeam_channel::Sender;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::{broadcast, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use zeolite_cluster::PublishQueue;
use zeolite_proto::{Event, Seq};
use zeolite_search::SearchKinds;
use zeolite_session::SessionLimits;
use zeolite_store::{Admitter, Committer, Store};

use self::suspend::StoppedConn;
use self::threads::Threads;
use crate::config::{Config, RulesDigest};
use crate::conn::clients::Clients;
use crate::conn::registry::Registry;
use crate::data_dir::policy::PolicyState;
use crate::ingest::plugin::try_program;
use crate::ingest::{AdmitterIn, AnswerTicket, Ingest};
use crate::limits::{
    ACTIVITY_SAMPLE_S, EPHEMERALS_FOLLOWED_MAX, LOG_PERIOD_S, MIRRORS_END_MAX, RETURN_MEMORY_S,
    STOP_ANSWERS_MAX, STOP_MAX,
};
use crate::live::fanout::{FanoutIn, FanoutSender};
use crate::live::kept::KeptEphemerals;
use crate::live::recent::EphemeralCount;
use crate::metrics::Metrics;
use crate::query::reconcile::Reconciliations;
use crate::query::{InlineQueries, QueryScheduler};
use crate::system::crash;
use crate::{conn, data_dir};

pub(crate) type OpenStore = (Store, Admitter, Committer);

/// What a core takes over from the one before a reload, so that counters continue and mirrors miss
/// no event.
#[derive(Clone)]
pub(crate) struct Inherited {
    pub(crate) metrics: Arc<Metrics>,
    /// The newest event that was fanned out.
    pub(crate) newest: watch::Sender<Seq>,
    /// Every ephemeral event, for mirrors that send them up.
    pub(crate) ephemeral_feed: broadcast::Sender<Event>,
    /// The policy in force, if the configuration stays the same. Without it, its files are read.
    pub(crate) policy: Option<Arc<PolicyState>>,
    /// The events that the core before kept for late subscribers.
    pub(crate) kept_ephemerals: Option<Arc<KeptEphemerals>>,
}

impl Default for Inherited {
    fn default() -> Self {
        Self {
            metrics: Arc::default(),
            newest: watch::Sender::default(),
            ephemeral_feed: broadcast::Sender::new(EPHEMERALS_FOLLOWED_MAX),
            policy: None,
            kept_ephemerals: None,
        }
    }
}

pub struct Core {
    /// `None` once it was stopped.
    running: Option<(Runtime, Threads)>,
    config: Arc<Config>,
    rules_digest: Arc<RulesDigest>,
    inherited: Inherited,
    /// The tasks of [`Core::spawn_mirror`].
    mirrors: TaskTracker,
    /// Cancelled by [`Core::start_jobs`].
    pub(crate) serving: CancellationToken,
    /// Cancelled when it stops, and with it the tasks that [`Core::spawn`] runs.
    stopping: CancellationToken,
    /// Cancelled when a thread panics, or the store must be opened again.
    pub failed: CancellationToken,
}

impl Core {
    pub fn start(config: &Config, connections_max: usize) -> anyhow::Result<Self> {
        try_program(&config.policy)?;
        let core = Self::open(config, connections_max, None, Inherited::default())?;
        core.start_jobs();
        Ok(core)
    }

    /// Starts all but the jobs. `store` is that of the core before a reload.
    pub(crate) fn open(
        config: &Config,
        connections_max: usize,
        store: Option<OpenStore>,
        inherited: Inherited,
    ) -> anyhow::Result<Self> {
        let opened = store
            .map_or_else(|| data_dir::open(&config.db, data_dir::store_options(config)), Ok)
            .with_context(|| format!("open the store {}", config.db.display()))?;
        crash::leave_to_signal();
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        if let Some(threads) = config.server.worker_threads {
            runtime.worker_threads(threads);
        }
        let runtime = runtime.thread_name("socket").enable_all().build();
        let runtime = runtime.context("start the runtime")?;
        let threads = threads::start(config, opened, inherited.clone(), connections_max)?;
        let (stopping, failed) = (CancellationToken::new(), threads.failed.clone());
        let timer = every_second(&threads);
        let core = Self {
            running: Some((runtime, threads)),
            config: Arc::new(config.clone()),
            rules_digest: Arc::new(config.rules_digest()),
            // The threads have their own copy.
            inherited: Inherited { kept_ephemerals: None, ..inherited },
            mirrors: TaskTracker::new(),
            serving: CancellationToken::new(),
            stopping,
            failed,
        };
        core.spawn(timer);
        Ok(core)
    }

    /// Starts mirrors and retention, which change the store.
    pub(crate) fn start_jobs(&self) {
        self.serving.cancel();
        let _keeps_all = self.running().1.start_retention.try_send(());
    }

    fn running(&self) -> &(Runtime, Threads) {
        self.running.as_ref().expect("only stopping takes it")
    }

    pub fn runtime(&self) -> &Runtime {
        &self.running().0
    }

    pub fn app(&self) -> &Arc<AppState> {
        &self.running().1.app
    }

    pub fn store(&self) -> &Store {
        &self.running().1.store
    }

    pub(crate) fn config(&self) -> &Arc<Config> {
        &self.config
    }

    pub(crate) fn rules_digest(&self) -> &Arc<RulesDigest> {
        &self.rules_digest
    }

    pub(crate) fn inherited(&self) -> &Inherited {
        &self.inherited
    }

    pub(crate) fn admitter(&self) -> &Sender<AdmitterIn> {
        &self.running().1.admitter
    }

    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.stopping
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let token = self.stopping.clone();
        self.runtime().spawn(async move { token.run_until_cancelled(task).await });
    }

    /// Runs a task that ends by itself once the core is stopping. [`Core::stop`] waits for it.
    pub(crate) fn spawn_mirror(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.mirrors.spawn_on(task, self.runtime().handle());
    }

    /// Stops in order: answers what is under way, closes every connection, ends the threads. Takes
    /// at most `STOP_MAX`.
    pub fn stop(&mut self) {
        let Some((runtime, Threads { app, .. })) = &self.running else { return };
        self.stopping.cancel();
        self.mirrors.close();
        // The timers need the runtime around them when they are made.
        let (clients, mirrors) = runtime.block_on(async {
            tokio::join!(
                timeout(STOP_MAX, close_connections(app)),
                timeout(MIRRORS_END_MAX, self.mirrors.wait()),
            )
        });
        if clients.is_err() {
            tracing::warn!("some clients did not finish in time");
        }
        if mirrors.is_err() {
            tracing::warn!("some mirrors did not end in time");
        }
        self.end_threads();
    }

    /// Returns the store, unless it has failed.
    fn end_threads(&mut self) -> Option<OpenStore> {
        let (runtime, threads) = self.running.take()?;
        let Threads { app, queue, store, admitter, handles, writers, .. } = threads;
        drop((threads.start_retention, threads.stop_retention));
        #[cfg(feature = "search")]
        app.search.iter().for_each(|index| index.close());
        // This drops the connections, and with them and `app` the last senders to the threads.
        runtime.shutdown_timeout(Duration::from_millis(200));
        queue.close();
        app.scheduler.close();
        drop((app, queue, admitter));
        for handle in handles {
            if handle.join().is_err() {
                tracing::error!("a thread had panicked");
            }
        }
        let (admitter, committer) = (writers.0.try_recv().ok()?, writers.1.try_recv().ok()?);
        store.refuses_because().is_none().then_some((store, admitter, committer))
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Answers what is under way, then closes every connection and waits for the last frames.
async fn close_connections(app: &AppState) {
    app.registry.stop_reading();
    if timeout(STOP_ANSWERS_MAX, app.ingest.idle()).await.is_err() {
        tracing::warn!("some events were not answered in time");
    }
    app.registry.close_all();
    app.registry.empty().await;
}

pub struct AppState {
    pub(crate) session: Arc<SessionLimits>,
    pub(crate) store: Store,
    pub(crate) ingest: Ingest,
    pub(crate) scheduler: Arc<QueryScheduler>,
    pub(crate) inline_queries: InlineQueries,
    pub(crate) reconciliations: Arc<Reconciliations>,
    pub(crate) search_kinds: Arc<SearchKinds>,
    /// `None` if search is off.
    #[cfg(feature = "search")]
    pub(crate) search: Option<Arc<zeolite_search::SearchIndex>>,
    pub(crate) fanout: FanoutSender,
    pub(crate) ephemerals: EphemeralCount,
    pub(crate) kept_ephemerals: Option<Arc<KeptEphemerals>>,
    /// Events for the stream, in a cluster that has one.
    pub(crate) publish_queue: Option<Arc<PublishQueue<AnswerTicket>>>,
    /// The newest event that was fanned out.
    pub(crate) newest: watch::Receiver<Seq>,
    pub(crate) newest_at_start: Seq,
    pub(crate) registry: Registry,
    /// Collects the connections while they are suspended.
    pub(crate) stopped: Mutex<Vec<StoppedConn>>,
    pub(crate) clients: Clients,
    pub(crate) policy: Arc<PolicyState>,
    /// Whether events are refused because the policy program fails.
    pub(crate) plugin_refuses_all: Arc<AtomicBool>,
    pub metrics: Arc<Metrics>,
}

impl AppState {
    /// The events in the search index, and those that it has still to read.
    pub(crate) fn search_progress(&self) -> (u64, u64) {
        #[cfg(feature = "search")]
        if let Some(index) = &self.search {
            let newest = *self.newest.borrow();
            return (index.events(), newest.0.saturating_sub(index.indexed_through().0));
        }
        (0, 0)
    }

    /// Waits while the inbox is full.
    pub(crate) async fn tell_fanout(&self, message: FanoutIn) {
        // Without a fan-out thread the relay is stopping.
        let _stopping = self.fanout.send(message).await;
    }
}

fn every_second(threads: &Threads) -> impl Future<Output = ()> + Send + 'static {
    let (app, admitter) = (Arc::clone(&threads.app), threads.admitter.clone());
    let (store, clock, failed) = (threads.store.clone(), threads.clock, threads.failed.clone());
    async move {
        let start = Instant::now();
        let mut second = interval(Duration::from_secs(1));
        second.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for seconds in 1_u64.. {
            second.tick().await;
            app.tell_fanout(FanoutIn::Tick(start.elapsed())).await;
            // If the inbox is full, a second later is soon enough.
            let _later = admitter.try_send(AdmitterIn::Expire(clock.now()));
            app.reconciliations.end_idle(Instant::now());
            app.clients.sweep();
            app.metrics.run_upkeep();
            if seconds.is_multiple_of(ACTIVITY_SAMPLE_S) {
                app.metrics.activity.take_sample(app.registry.len());
            }
            if store.must_reopen() {
                failed.cancel();
            }
            if seconds.is_multiple_of(LOG_PERIOD_S) {
                conn::log::end_period();
            }
            if seconds.is_multiple_of(RETURN_MEMORY_S) {
                _ = tokio::task::spawn_blocking(return_memory).await;
            }
        }
    }
}

/// Returns free memory to the system. glibc's allocator keeps what clients left behind.
pub(crate) fn return_memory() {
    #[cfg(target_env = "gnu")]
    #[allow(unsafe_code, reason = "the standard library cannot ask the allocator for this")]
    // SAFETY: a call without conditions; glibc locks its own structures.
    unsafe {
        libc::malloc_trim(0);
    }
}
