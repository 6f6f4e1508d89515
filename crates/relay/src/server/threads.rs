//! Every thread and every channel of a running relay, with one function for each stage.
//!
//! ```text
//! tasks of the tokio runtime             threads
//! --------------------------             -------
//! http::accept -> http::routes
//!   -> client::write
//!      client::dispatch - preload - Queue -> verifier x N
//!        |   |                                    | (plugin, if there is a write policy plugin)
//!        |   |                                    | AdmitterInput
//!        |   |                                    v
//!        |   |           retention, purge --> admitter -CommitterInput-> committer
//!        |   +-FanoutInput-> fanout <------------+                          |
//!        |                      |  ^                                        |
//!        +------ QueryScheduler ---> query x N                              |
//!                               |       |                                   |
//!                        sender x N     |                                   |
//!               live events ----+       +---- stored events                 +---- OK
//!                               |       |                                   |
//!                               +-------+---------> SendBuffer <------------+
//! ```
//!
//! Each thread's inbox carries a single type, such as `AdmitterInput` or `FanoutInput`.
//! The indexer and the members thread have no inbox, and read the store instead. `supervisor` lists
//! the threads that outlive a reload. N is [`default_pool_size`].
//!
//! | thread | count | waits for |
//! |---|---|---|
//! | tokio workers | N | sockets. They also run the first slice of small queries and reconciliations |
//! | preload | 20 | the disk, on behalf of incoming events |
//! | verifier | N | queued events |
//! | plugin | 1 for `policy.plugin`, and 1 per `down_plugin` | verified events, and the plugin's responses |
//! | admitter | 1 | verified events, unless their verifier runs this stage |
//! | committer | 1 | admitted events, and the disk |
//! | fan-out | 1 | admitted events, unless the admitter runs this stage, and subscriptions that start or end |
//! | sender | N | connections that have live events to write |
//! | query workers | N | queries, counts, replays and reconciliations, one slice at a time |
//! | members | 1, with `policy.follows_of` | its next check of the contact lists |
//! | indexer | 1 if search is enabled, or up to 4 for a backlog; tantivy starts 3 more | its next commit |
//! | retention | 1, if there are retention rules or members | its next pass |
//! | purge | 1 | bans whose events need to be removed |

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use crossbeam_channel::{Receiver, Sender, bounded, never};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::RecentIds;
use zeolite_store::{Admitter, Committer, Store};

use super::supervisor::Supervisor;
use super::{AppState, InheritedState, OpenStore, Role};
use crate::config::Config;
use crate::data_dir::watermark_file;
use crate::ingest::plugin::{PluginContext, PluginThread};
use crate::ingest::{
    self, AdmitterInput, AdmitterStage, BudgetSetup, CommitterInput, CommitterStage, DailyQuota,
    FileGrowth, MembershipCheck, Pool, Queue, Removals, ReorderBuffer, Replication, VerifierOutput,
    Verifiers,
};
use crate::limits::{
    ADMITTER_INBOX_BATCHES, CATCH_UP_BUFFER_BYTES_MAX, COMMITTER_INBOX_BATCHES, DIRECT_WRITES_MAX,
    EPHEMERAL_DEDUP_IDS_MAX, FANOUT_INBOX_MESSAGES, FANOUT_STEPS_PER_EVENT_MAX, INGEST_BYTES_MAX,
    PLUGIN_INBOX_BATCHES, STOP_SHARED_STATE_TIMEOUT,
};
use crate::live::driver::{self as fanout_driver, AdmitterOutput, FanoutStage};
use crate::live::fanout::{Coalescer, Fanout, FanoutInput, FanoutLimits, Replay};
use crate::live::sender_threads::SendQueue;
use crate::query::{self, Job};
use crate::system::clock::DeletionClock;
use crate::system::default_pool_size;
use crate::system::signature::EventVerifier;
use crate::system::stage::{Shortcut, Stage};
use crate::upkeep::members::ContactLists;
use crate::upkeep::non_member_events::NonMemberEvents;
use crate::upkeep::removal::{RemovalThread, Remover};
use crate::upkeep::retention::{Cause, CollectedAuthors, RetentionThread};

/// The committer's inbox, and the verifiers' shortcut to it.
type ToCommitter = (Sender<CommitterInput>, Shortcut<CommitterStage>);

const FANOUT_THREAD: &str = "fanout";

pub(super) struct Threads {
    pub(super) app: Arc<AppState>,
    pub(super) admitter: Sender<AdmitterInput>,
    pub(super) remover: Remover,
    pub(super) daily_quota: Option<Arc<DailyQuota>>,
    pub(super) clock: DeletionClock,
    pub(super) start_retention: Sender<()>,
    /// The admitter and committer threads return their halves of the store here when they exit.
    writers: (Receiver<Admitter>, Receiver<Committer>),
    /// Dropped last, since it waits for threads that the senders above keep running.
    supervisor: Supervisor,
}

/// Starts the stages from last to first, so that each gets the next stage's inbox. No thread is
/// left running after an error.
pub(super) fn start(
    config: &Config,
    role: Role,
    (store, admitter, committer): OpenStore,
    inherited: &InheritedState,
    stopping: &CancellationToken,
) -> anyhow::Result<Threads> {
    // Declared first, so that an error drops it after all senders.
    let mut supervisor = Supervisor::default();
    let pool_size = default_pool_size();
    let clock = DeletionClock::start(&store).context("read the store")?;
    let queue = ingest_queue(role, &store, pool_size);
    let (to_fanout, fanout_inbox) = mpsc::channel(FANOUT_INBOX_MESSAGES);
    let app = AppState::new(config, role, store, inherited, &queue, to_fanout)?;
    clear_outdated_watermark(&app)?;
    let contacts =
        ContactLists::load(&app.store, &app.policy).context("cannot read the contact lists")?;
    #[cfg(feature = "search")]
    let app =
        AppState { search: start_indexer(&mut supervisor, config, role, &app, inherited)?, ..app };
    let verifiers = Arc::new(Verifiers {
        queue,
        preloader: Arc::clone(&app.ingest.preloader),
        store: app.store.clone(),
        verifier: EventVerifier::default(),
        setting: config.server.signature_verifier,
        deletions: Default::default(),
    });

    let (membership_check, non_member_events) = non_member_quota(&app)?.unzip();
    let daily_quota = daily_quota(config, &app).map(Arc::new);

    let mut stages =
        Stages { supervisor: &mut supervisor, config, role, pool_size, app: &app, inherited };
    let senders = stages.spawn_senders()?;
    let to_fanout = stages.spawn_fanout(fanout_inbox, senders)?;
    stages.spawn_query_workers()?;
    let (notify_grown, grown) = bounded(1);
    let (to_committer, returned_committer) = stages.spawn_committer(committer, notify_grown)?;
    let (direct, returned_admitter) = stages.spawn_admitter(
        admitter,
        membership_check,
        daily_quota.clone(),
        &verifiers,
        (to_fanout, to_committer),
    )?;
    let to_admitter = direct.inbox.clone();
    let checked = stages.spawn_plugin(direct)?;
    stages.spawn_verifiers(&verifiers, &checked)?;
    stages.spawn_members(contacts)?;
    let start_retention = stages.spawn_retention(
        to_admitter.clone(),
        clock,
        non_member_events,
        daily_quota.clone(),
        grown,
    )?;
    let remover = stages.spawn_purge(to_admitter.clone(), stopping.clone())?;
    stages.spawn_preloaders()?;
    Ok(Threads {
        app: Arc::new(app),
        admitter: to_admitter,
        remover,
        daily_quota,
        clock,
        start_retention,
        writers: (returned_admitter, returned_committer),
        supervisor,
    })
}

impl Threads {
    /// Cancelled when one of the threads panics.
    pub(super) fn failed(&self) -> CancellationToken {
        self.supervisor.failed.clone()
    }

    /// A program that embeds the relay may keep the state, and with it the fan-out's inbox. Then
    /// [`Self::stop`] must not wait for that thread, which ends when the state is dropped.
    pub(super) fn detach_fanout_if_shared(&mut self) {
        let start = Instant::now();
        // The relay's own tasks may need a moment to drop their references.
        while Arc::strong_count(&self.app) > 1 {
            if start.elapsed() >= STOP_SHARED_STATE_TIMEOUT {
                tracing::warn!("the relay's state is still in use, and keeps the store open");
                return self.supervisor.detach(FANOUT_THREAD);
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Joins all threads. Returns the store, unless it has failed.
    pub(super) fn stop(self) -> Option<OpenStore> {
        let Self { app, admitter, remover, start_retention, writers, supervisor, .. } = self;
        let store = app.store.clone();
        drop((app, admitter, remover, start_retention));
        drop(supervisor);
        let admitter = writers.0.try_recv().ok()?;
        let committer = writers.1.try_recv().ok()?;
        store.refuses_because().is_none().then_some((store, admitter, committer))
    }
}

fn ingest_queue(role: Role, store: &Store, verifiers: usize) -> Arc<Queue> {
    // Larger commits could use up the reserve of a small store before it is found to be full.
    let is_bulk = role == Role::Mirror && store.reserve_bytes() >= INGEST_BYTES_MAX;
    Arc::new(if is_bulk { Queue::for_bulk(verifiers) } else { Queue::new(verifiers) })
}

/// The limit may have been raised, or a command may have freed space while the relay was stopped. Lifts
/// the eviction watermark in that case, before it can reject anyone's events.
fn clear_outdated_watermark(app: &AppState) -> anyhow::Result<()> {
    let rules = Arc::clone(&app.policy.current().rules);
    watermark_file::announce_raised_limit(app.store.dir(), rules.retention.bytes_max);
    if watermark_file::is_outdated(&app.store, &rules.retention).context("read the store")? {
        app.policy.set_watermark(None);
        watermark_file::lift(app.store.dir());
    }
    Ok(())
}

/// The daily quota, with the write budget if the store has a size limit.
fn daily_quota(config: &Config, app: &AppState) -> Option<DailyQuota> {
    let policy = Arc::clone(&app.policy.current());
    let retention = &policy.rules.retention;
    let Some((bytes_max, journal)) = retention.bytes_max.zip(app.journal.as_ref()) else {
        return DailyQuota::open(config, None);
    };
    let setup = BudgetSetup {
        bytes_max,
        store: &app.store,
        metrics: &app.metrics,
        established: Arc::clone(&journal.established),
        read_history: &|| journal.read_history(retention),
    };
    DailyQuota::open(config, Some(setup))
}

/// The admitter's and retention's halves of the non-member quota. `None` if anyone may write.
fn non_member_quota(app: &AppState) -> anyhow::Result<Option<(MembershipCheck, NonMemberEvents)>> {
    let policy = app.policy.current();
    let Some(quota) = app.non_member_quota.clone() else { return Ok(None) };
    let list = NonMemberEvents::open(app.store.clone(), &policy, Arc::clone(&quota))?;
    let membership_check = MembershipCheck::new(
        app.store.clone(),
        Arc::clone(&app.conversations),
        quota,
        Arc::clone(&list.file),
    );
    Ok(Some((membership_check, list)))
}

/// Starts the indexer, and returns the index, or `None` if search is off. It starts before the
/// other stages, since their state holds the index.
#[cfg(feature = "search")]
fn start_indexer(
    supervisor: &mut Supervisor,
    config: &Config,
    role: Role,
    app: &AppState,
    inherited: &InheritedState,
) -> io::Result<Option<Arc<zeolite_search::SearchIndex>>> {
    if !config.search.enabled || !role.is_relay() {
        return Ok(None);
    }
    let time_max = Duration::from_millis(config.search.time_ms_max);
    let (index, indexer) =
        inherited.search.open(&app.store, Arc::clone(&app.search_kinds), time_max);
    let closing = Arc::clone(&index);
    supervisor.on_stop(move || closing.close());
    supervisor.start("indexer", move || {
        crate::system::run_thread_in_background();
        indexer.run(crate::system::clock::now);
    })?;
    Ok(Some(index))
}

/// Each method starts one stage. No thread may hold `app`: that would keep the fan-out's inbox open.
struct Stages<'a> {
    supervisor: &'a mut Supervisor,
    config: &'a Config,
    role: Role,
    pool_size: usize,
    app: &'a AppState,
    inherited: &'a InheritedState,
}

impl Stages<'_> {
    /// Starts the sender threads, which do the socket writes for events with many recipients.
    /// Returns `None` if the fan-out thread does those writes itself.
    fn spawn_senders(&mut self) -> io::Result<Option<Arc<SendQueue>>> {
        if self.pool_size == 1 || !self.role.is_relay() {
            return Ok(None);
        }
        let queue = Arc::new(SendQueue::new(self.pool_size));
        let closing = Arc::clone(&queue);
        self.supervisor.on_stop(move || closing.close());
        for at in 0..self.pool_size {
            let queue = Arc::clone(&queue);
            let metrics = Arc::clone(&self.app.metrics);
            self.supervisor.start(format!("sender-{at}"), move || {
                // The publisher's `OK` must not wait for the broadcast.
                crate::system::make_thread_preemptible();
                queue.run(|bytes| metrics.sent_bytes.increment(bytes as u64));
            })?;
        }
        Ok(Some(queue))
    }

    /// The fan-out delivers admitted events to the matching subscriptions.
    fn spawn_fanout(
        &mut self,
        inbox: mpsc::Receiver<FanoutInput>,
        senders: Option<Arc<SendQueue>>,
    ) -> io::Result<AdmitterOutput> {
        let Self { config, app, .. } = *self;
        let bounds = FanoutLimits {
            recent_bytes_max: if self.role.is_relay() { CATCH_UP_BUFFER_BYTES_MAX } else { 0 },
            lag_events_max: config.live.lag_events_max,
            lag_max: Duration::from_secs(config.live.lag_s_max),
            steps_max: FANOUT_STEPS_PER_EVENT_MAX,
            direct_writes_max: if senders.is_some() { DIRECT_WRITES_MAX } else { usize::MAX },
        };
        let mut fanout = Fanout::new(bounds, config.private_kinds(), app.newest_at_start);
        fanout.search_kinds = Arc::clone(&app.search_kinds);
        fanout.coalescer = Coalescer::new(Duration::from_millis(config.live.coalesce_ms_max));
        fanout.coalescer.senders = senders;
        let scheduler = Arc::clone(&app.scheduler);
        let metrics = Arc::clone(&app.metrics);
        let start_replay = move |replay: Replay| {
            metrics.jobs.replay.increment(1);
            let conn = Arc::clone(&replay.subscription.conn);
            scheduler.push(&conn, Job::Replay(replay));
        };
        let (waiting, metrics) = (Arc::clone(&app.deferred_changes), Arc::clone(&app.metrics));
        let newest = self.inherited.newest.clone();
        let stage = Stage::new(FanoutStage::new(fanout, waiting, newest, start_replay, metrics));
        let output = AdmitterOutput::new(app.fanout.clone(), &stage);
        self.supervisor.start(FANOUT_THREAD, move || fanout_driver::run(stage, inbox))?;
        Ok(output)
    }

    /// The query workers run queries, counts, replays and reconciliations, one slice at a time.
    fn spawn_query_workers(&mut self) -> io::Result<()> {
        let Self { config, app, .. } = *self;
        let scheduler = Arc::clone(&app.scheduler);
        self.supervisor.on_stop(move || scheduler.close());
        for at in 0..config.query.worker_threads.unwrap_or(self.pool_size) {
            let scheduler = Arc::clone(&app.scheduler);
            let fanout = app.fanout.clone();
            let waiting = Arc::clone(&app.deferred_changes);
            let context = app.worker_context();
            let metrics = Arc::clone(&app.metrics);
            self.supervisor.start(format!("query-{at}"), move || {
                query::run_worker(&scheduler, &fanout, &waiting, context, &metrics)
            })?;
        }
        Ok(())
    }

    /// The committer writes admitted events to disk, and sends their `OK`. Returns its inbox, and
    /// the channel on which it gives `committer` back when it exits.
    fn spawn_committer(
        &mut self,
        committer: Committer,
        grown: Sender<()>,
    ) -> io::Result<(ToCommitter, Receiver<Committer>)> {
        let metrics = Arc::clone(&self.app.metrics);
        metrics.stored_bytes.set(committer.stored_bytes() as f64);
        metrics.archived_events.set(committer.archived_events() as f64);
        let growth_step_bytes = ingest::growth_step_bytes(self.config, &self.app.store);
        let notifier =
            ingest::GrowthNotifier::new(growth_step_bytes, committer.stored_bytes(), grown);
        let (to_committer, committer_inbox) = bounded(COMMITTER_INBOX_BATCHES);
        let (return_committer, returned) = bounded(1);
        let stage = Stage::new(CommitterStage::new(committer, committer_inbox, metrics, notifier));
        let shortcut = if self.pool_size > 1 { stage.shortcut() } else { Shortcut::default() };
        let run = move || _ = return_committer.send(ingest::run_committer(stage));
        self.supervisor.start("committer", run)?;
        Ok(((to_committer, shortcut), returned))
    }

    /// The admitter accepts or rejects verified events. Returns its inbox, and the channel on which
    /// it gives `admitter` back when it exits.
    fn spawn_admitter(
        &mut self,
        admitter: Admitter,
        membership_check: Option<MembershipCheck>,
        daily_quota: Option<Arc<DailyQuota>>,
        verifiers: &Arc<Verifiers>,
        (to_fanout, (to_committer, committer)): (AdmitterOutput, ToCommitter),
    ) -> io::Result<(VerifierOutput, Receiver<Admitter>)> {
        let Self { config, app, .. } = *self;
        let stage = Stage::new(AdmitterStage {
            admitter,
            reorder: ReorderBuffer::default(),
            policy: Arc::clone(&app.policy),
            membership_check,
            daily_quota,
            loads: app.loads.clone(),
            recent: Arc::clone(&app.registry.tracking.recent),
            verifiers: Arc::clone(verifiers),
            fanout: to_fanout,
            ephemerals: app.ephemerals.clone(),
            seen_ephemerals: RecentIds::new(EPHEMERAL_DEDUP_IDS_MAX),
            ephemeral_cache: app.ephemeral_cache.clone(),
            ephemeral_feed: self.inherited.ephemeral_feed.clone(),
            committer: to_committer,
            replication: app.publish_queue.clone().map(|queue| Replication {
                queue,
                ok: config.cluster.ok,
                store: app.store.clone(),
                metrics: Arc::clone(&app.metrics),
            }),
            start: Instant::now(),
            removals: Removals::default(),
            file_growth: FileGrowth::new(app.store.clone()),
            deletions_at_rollback: 0,
        });
        let (to_admitter, inbox) = bounded(ADMITTER_INBOX_BATCHES);
        let (return_admitter, returned) = bounded(1);
        let output = VerifierOutput { inbox: to_admitter, admitter: stage.shortcut(), committer };
        let run = move || _ = return_admitter.send(ingest::run_admitter(stage, &inbox));
        self.supervisor.start("admitter", run)?;
        Ok((output, returned))
    }

    /// The plugin thread consults the write policy plugin, if there is one. Returns the inbox for
    /// verified events.
    fn spawn_plugin(&mut self, direct: VerifierOutput) -> io::Result<VerifierOutput> {
        let rules = &self.config.policy;
        let Some(command) = &rules.plugin else { return Ok(direct) };
        let context = PluginContext {
            admitter: direct.inbox,
            policy: Arc::clone(&self.app.policy),
            recall: Arc::clone(&self.app.ingest.recall),
            metrics: Arc::clone(&self.app.metrics),
            rejects_all: Arc::clone(&self.app.plugin_rejects_all),
            refusals: Arc::clone(&self.inherited.policy_refusals),
        };
        let plugin = PluginThread::new(command, rules.clone(), context);
        let (to_plugin, inbox) = bounded(PLUGIN_INBOX_BATCHES);
        self.supervisor.start("plugin", move || plugin.run(&inbox))?;
        Ok(VerifierOutput {
            inbox: to_plugin,
            admitter: Shortcut::default(),
            committer: Shortcut::default(),
        })
    }

    /// The verifiers take events from the ingest queue, drop duplicates and verify signatures.
    fn spawn_verifiers(
        &mut self,
        verifiers: &Arc<Verifiers>,
        checked: &VerifierOutput,
    ) -> io::Result<()> {
        let preloader = Arc::clone(&verifiers.preloader);
        self.supervisor.on_stop(move || preloader.close());
        for at in 0..self.pool_size {
            let verifiers = Arc::clone(verifiers);
            let checked = checked.clone();
            self.supervisor.start(format!("verifier-{at}"), move || verifiers.run(&checked))?;
        }
        Ok(())
    }

    /// The preloaders wait for the disk on behalf of incoming events. They are idle while the store
    /// is in memory.
    fn spawn_preloaders(&mut self) -> io::Result<()> {
        for pool in Pool::ALL {
            for _ in 0..pool.threads() {
                let preloader = Arc::clone(&self.app.ingest.preloader);
                let store = self.app.store.clone();
                self.supervisor.start("preload", move || preloader.run(pool, &store))?;
            }
        }
        Ok(())
    }

    /// The members thread watches the contact lists of `policy.follows_of`, if that is set.
    fn spawn_members(&mut self, contacts: ContactLists) -> io::Result<()> {
        if self.config.policy.follows_of.is_empty() {
            return Ok(());
        }
        let store = self.app.store.clone();
        let policy = Arc::clone(&self.app.policy);
        let stop = self.stop_signal();
        let metrics = Arc::clone(&self.app.metrics);
        self.supervisor
            .start("members", move || contacts.watch(&store, &policy, &metrics.problems, &stop))
    }

    /// The retention thread enforces the retention rules and the size limit. Send a message
    /// on the returned channel to start it.
    fn spawn_retention(
        &mut self,
        admitter: Sender<AdmitterInput>,
        clock: DeletionClock,
        non_member_events: Option<NonMemberEvents>,
        daily_quota: Option<Arc<DailyQuota>>,
        grown: Receiver<()>,
    ) -> io::Result<Sender<()>> {
        let Self { config, app, .. } = *self;
        // Register the counters now, so that every metric series exists from the start.
        let causes = (0..config.retention.len()).map(Cause::Rule);
        for cause in causes.chain([Cause::Size, Cause::Archive]) {
            _ = cause.counter(&app.metrics);
        }
        let (start_retention, start) = bounded(1);
        let retention = RetentionThread {
            store: app.store.clone(),
            policy: Arc::clone(&app.policy),
            queue: Arc::clone(&app.ingest.preloader.queue),
            admitter,
            metrics: Arc::clone(&app.metrics),
            clock,
            start,
            grown: if config.store.events_bytes_max.is_some() { grown } else { never() },
            brake: RefCell::new(app.ingest.brake()),
            runs_final_pass: self.role == Role::Mirror,
            period: Duration::from_secs(config.store.retention_s),
            stop: self.stop_signal(),
            non_member_events: non_member_events.map(RefCell::new),
            daily_quota,
            collected: CollectedAuthors::of(config),
            journal: app.journal.clone(),
            handover: Arc::clone(&self.inherited.evicted),
        };
        self.supervisor.start("retention", move || retention.run())?;
        Ok(start_retention)
    }

    /// The purge thread removes banned events.
    fn spawn_purge(
        &mut self,
        admitter: Sender<AdmitterInput>,
        stopping: CancellationToken,
    ) -> io::Result<Remover> {
        let store = self.app.store.clone();
        let policy = Arc::clone(&self.app.policy);
        let removal = Arc::new(RemovalThread { store, admitter, policy, stopping });
        let (remover, inbox) = Remover::new(Arc::clone(&removal));
        self.supervisor.start("purge", move || removal.run(&inbox))?;
        Ok(remover)
    }

    /// A channel that disconnects at shutdown, to wake a thread that sleeps between passes.
    fn stop_signal(&mut self) -> Receiver<()> {
        let (stop, stopped) = bounded(0);
        self.supervisor.on_stop(move || drop(stop));
        stopped
    }
}
