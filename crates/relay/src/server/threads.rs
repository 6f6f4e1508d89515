//! Every thread and every channel of a running relay, on one screen.
//!
//! ```text
//! tasks of the tokio runtime             threads
//! --------------------------             -------
//! http::accept -> http::serve
//!   -> client::run (writes)
//!      client::read ----------- Queue ----> verifier x cores
//!        |   |                                    | (plugin, if there is a policy program)
//!        |   |                                    | AdmitterIn
//!        |   |                                    v
//!        |   |                  retention --> admitter --CommitterIn--> committer
//!        |   +-- FanoutIn --> fanout <-FanoutIn--+                          |
//!        |                      |  ^                                        |
//!        +------ QueryScheduler ---> query x cores                          |
//!                               |       |                                   |
//!               live events ----+       +---- stored events                 +---- OK
//!                               |       |                                   |
//!                               +-------+---------> Outbox <----------------+
//! ```
//!
//! The indexer has no channel: it reads the store, and query workers read its index.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::Context;
use bip340_batch::Verifier;
use crossbeam_channel::{Receiver, Sender, bounded};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::RecentIds;
use zeolite_search::SearchKinds;
use zeolite_store::{Admitter, Committer, Store};

use super::{AppState, Inherited, OpenStore};
use crate::config::Config;
use crate::conn::clients::Clients;
use crate::conn::outbox::OutboxBounds;
use crate::conn::registry::Registry;
use crate::data_dir::policy::PolicyState;
use crate::ingest::plugin::PluginThread;
use crate::ingest::{
    self, AdmitterIn, AdmitterThread, Ingest, Queue, Removals, Replication, Verifiers,
};
use crate::limits::{
    ADMITTER_INBOX_SLICES, AT_ONCE_WRITES_MAX, COMMITTER_INBOX_BATCHES, EPHEMERALS_KNOWN_MAX,
    EVENT_STEPS_MAX, FANOUT_INBOX_MESSAGES, FEW_CORES, INGEST_BYTES_MAX, PLUGIN_INBOX_SLICES,
    RECENT_BYTES_MAX, VERIFIER_KEYS_MAX,
};
use crate::live;
use crate::live::fanout::{Coalescer, Fanout, FanoutBounds, Replay};
use crate::live::kept::KeptEphemerals;
use crate::live::recent::EphemeralCount;
use crate::query::reconcile::Reconciliations;
use crate::query::{self, InlineQueries, Job, KeptSource, QueryContext, QueryScheduler};
use crate::system::clock::DeletionClock;
use crate::upkeep::members::ContactLists;
use crate::upkeep::retention::{Cause, RetentionThread};

pub(super) struct Threads {
    pub(super) app: Arc<AppState>,
    pub(super) queue: Arc<Queue>,
    pub(super) store: Store,
    pub(super) admitter: Sender<AdmitterIn>,
    pub(super) handles: Vec<JoinHandle<()>>,
    pub(super) clock: DeletionClock,
    /// The two threads return these when they end.
    pub(super) writers: (Receiver<Admitter>, Receiver<Committer>),
    pub(super) start_retention: Sender<()>,
    /// To be dropped.
    pub(super) stop_retention: Sender<()>,
    /// Cancelled when one of the threads panics.
    pub(super) failed: CancellationToken,
}

pub(super) fn start(
    config: &Config,
    (store, admitter, mut committer): OpenStore,
    Inherited { metrics, newest: set_newest, ephemeral_feed, policy, kept_ephemerals }: Inherited,
    connections_max: usize,
) -> anyhow::Result<Threads> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let query_workers = config.query.worker_threads.unwrap_or(cores);
    let newest = store.snapshot().context("read the store")?.ceiling();
    let clock = DeletionClock::start(&store).context("read the store")?;

    metrics.stored_bytes.set(committer.stored_bytes() as f64);
    metrics.archived_events.set(committer.archived_events() as f64);
    let policy = match policy {
        Some(policy) => policy,
        None => Arc::new(PolicyState::open(config.rules(), &config.db)?),
    };
    policy.log_unused_members();
    let contacts = ContactLists::load(&store, &policy).context("read the contact lists")?;
    // Larger commits could use up the reserve of a small store before it is found to be full.
    let is_bulk = connections_max == 0 && store.reserve_bytes() >= INGEST_BYTES_MAX;
    let queue = Arc::new(if is_bulk { Queue::for_bulk(cores) } else { Queue::new(cores) });
    let scheduler = Arc::new(QueryScheduler::default());
    let (to_admitter, admitter_inbox) = bounded(ADMITTER_INBOX_SLICES);
    let (to_committer, committer_inbox) = bounded(COMMITTER_INBOX_BATCHES);
    let (to_fanout, fanout_inbox) = mpsc::channel(FANOUT_INBOX_MESSAGES);
    set_newest.send_replace(newest);
    let (start_retention, retention_started) = bounded(1);
    let (stop_retention, retention_stopped) = bounded(0);
    let (return_admitter, returned_admitter) = bounded(1);
    let (return_committer, returned_committer) = bounded(1);

    let search_kinds = config.search.kinds.iter().copied();
    let search_kinds = Arc::new(SearchKinds::new(search_kinds, config.private_kinds()));
    // Without clients, as in `zeolite-mirror`, nobody searches.
    #[cfg(feature = "search")]
    let (search, indexer) = (config.search.enabled && connections_max > 0)
        .then(|| {
            let time_max = Duration::from_millis(config.search.time_ms_max);
            zeolite_search::SearchIndex::open(&store, Arc::clone(&search_kinds), time_max)
        })
        .unzip();

    let ephemerals = EphemeralCount::default();
    let kept_ephemerals = if connections_max > 0 {
        KeptEphemerals::new(&config.live, kept_ephemerals.as_deref(), Instant::now()).map(Arc::new)
    } else {
        None
    };
    let kept = kept_ephemerals.clone().map(|events| KeptSource {
        events,
        policy: Arc::clone(&policy),
        store: store.clone(),
    });
    let query_context = QueryContext { kept, ..QueryContext::new(&config.query, &store) };
    let events_max = config.server.ingest_events_max;
    let app = Arc::new(AppState {
        session: Arc::new(config.session_limits()),
        store: store.clone(),
        ingest: Ingest::new(Arc::clone(&queue), events_max, Arc::clone(&metrics)),
        scheduler: Arc::clone(&scheduler),
        inline_queries: InlineQueries::new(query_context.clone()),
        reconciliations: Reconciliations::new(config.negentropy.clone(), Arc::clone(&metrics)),
        search_kinds: Arc::clone(&search_kinds),
        #[cfg(feature = "search")]
        search,
        fanout: to_fanout.clone(),
        ephemerals: ephemerals.clone(),
        kept_ephemerals: kept_ephemerals.clone(),
        // `zeolite-mirror` is no node, whatever its configuration says.
        publish_queue: (config.cluster.has_stream() && connections_max > 0).then(Arc::default),
        newest: set_newest.subscribe(),
        newest_at_start: newest,
        stopped: Default::default(),
        clients: Clients::new(config.clients.clone()),
        registry: Registry::new(connections_max, OutboxBounds::new(config.live.outbox_bytes_max)),
        policy: Arc::clone(&policy),
        plugin_refuses_all: Arc::default(),
        metrics: Arc::clone(&metrics),
    });
    let verifiers = Arc::new(Verifiers {
        queue: Arc::clone(&queue),
        store: store.clone(),
        verifier: Verifier::new(VERIFIER_KEYS_MAX),
        deletions: Default::default(),
    });
    let admitter = AdmitterThread {
        admitter,
        policy: Arc::clone(&policy),
        verifiers: Arc::clone(&verifiers),
        fanout: to_fanout.clone(),
        ephemerals,
        known_ephemerals: RecentIds::new(EPHEMERALS_KNOWN_MAX),
        kept_ephemerals,
        ephemeral_feed,
        committer: to_committer,
        replication: app.publish_queue.clone().map(|queue| Replication {
            queue,
            ok: config.cluster.ok,
            store: store.clone(),
            metrics: Arc::clone(&metrics),
        }),
        start: Instant::now(),
        removals: Removals::default(),
        lost_at: 0,
    };
    let retention = RetentionThread {
        store: store.clone(),
        policy,
        queue: Arc::clone(&queue),
        admitter: to_admitter.clone(),
        metrics: Arc::clone(&metrics),
        clock,
        start: retention_started,
        dir: config.db.clone(),
        period: Duration::from_secs(config.store.retention_s),
        stop: retention_stopped.clone(),
    };
    // Every series exists from the start.
    let causes = (0..config.retention.len()).map(Cause::Rule);
    causes.chain([Cause::Size, Cause::Archive]).for_each(|cause| _ = cause.counter(&metrics));
    let fanout_bounds = FanoutBounds {
        // Without clients, as in `zeolite-mirror`, no recent events are kept.
        recent_bytes_max: if connections_max > 0 { RECENT_BYTES_MAX } else { 0 },
        lag_events_max: config.live.lag_events_max,
        lag_max: Duration::from_secs(config.live.lag_s_max),
        steps_max: EVENT_STEPS_MAX,
        at_once_max: if cores > FEW_CORES { AT_ONCE_WRITES_MAX } else { usize::MAX },
    };
    let mut fanout = Fanout::new(fanout_bounds, config.private_kinds(), newest);
    fanout.search_kinds = search_kinds;
    fanout.coalescer = Coalescer::new(Duration::from_millis(config.live.coalesce_ms_max));

    let mut threads = Spawner::default();
    let checked = match &config.policy.plugin {
        None => to_admitter.clone(),
        Some(command) => {
            let (to_plugin, plugin_inbox) = bounded(PLUGIN_INBOX_SLICES);
            let (admitter, metrics) = (to_admitter.clone(), Arc::clone(&metrics));
            let refuses_all = Arc::clone(&app.plugin_refuses_all);
            let plugin =
                PluginThread::new(command, config.policy.clone(), admitter, metrics, refuses_all);
            threads.start("plugin", move || plugin.run(&plugin_inbox))?;
            to_plugin
        }
    };
    for at in 0..cores {
        let (verifiers, checked) = (Arc::clone(&verifiers), checked.clone());
        threads.start(format!("verifier-{at}"), move || verifiers.run(&checked))?;
    }
    drop(checked);
    for at in 0..query_workers {
        let (scheduler, fanout) = (Arc::clone(&scheduler), to_fanout.clone());
        let metrics = Arc::clone(&metrics);
        let context = query_context.clone();
        #[cfg(feature = "search")]
        let context = QueryContext { search: app.search.clone(), ..context };
        threads.start(format!("query-{at}"), move || {
            query::work(&scheduler, &fanout, context, &metrics)
        })?;
    }
    if !config.policy.follows_of.is_empty() {
        let (store, policy) = (store.clone(), Arc::clone(&app.policy));
        threads.start("members", move || contacts.watch(&store, &policy, &retention_stopped))?;
    }
    threads.start("retention", move || retention.run())?;
    threads.start("admitter", move || _ = return_admitter.send(admitter.run(&admitter_inbox)))?;
    threads.start("committer", {
        let metrics = Arc::clone(&metrics);
        move || {
            ingest::commit(&mut committer, &committer_inbox, &metrics);
            _ = return_committer.send(committer);
        }
    })?;
    threads.start("fanout", move || {
        let start_replay = |replay: Replay| {
            metrics.jobs.replay.increment(1);
            let conn = Arc::clone(&replay.subscription.conn);
            scheduler.push(&conn, Job::Replay(replay));
        };
        live::run(fanout, fanout_inbox, &set_newest, start_replay, &metrics)
    })?;
    #[cfg(feature = "search")]
    if let Some(indexer) = indexer {
        threads.start("indexer", move || {
            crate::system::lower_thread_priority();
            indexer.run(crate::system::clock::now);
        })?;
    }
    let Spawner { handles, failed } = threads;
    let (admitter, writers) = (to_admitter, (returned_admitter, returned_committer));
    Ok(Threads {
        app,
        queue,
        store,
        admitter,
        handles,
        writers,
        clock,
        start_retention,
        stop_retention,
        failed,
    })
}

#[derive(Default)]
struct Spawner {
    handles: Vec<JoinHandle<()>>,
    failed: CancellationToken,
}

impl Spawner {
    fn start(
        &mut self,
        name: impl Into<String>,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let failed = self.failed.clone();
        let thread = thread::Builder::new().name(name.into());
        self.handles.push(thread.spawn(move || {
            // A panic drops the guard: a relay without one of its threads has to stop.
            let guard = failed.drop_guard();
            body();
            guard.disarm();
        })?);
        Ok(())
    }
}
