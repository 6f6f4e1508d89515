//! The state that a relay's tasks share, including the channels to its threads.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use anyhow::Context;
use parking_lot::Mutex;
use zeolite_cluster::PublishQueue;
use zeolite_policy::Conversations;
use zeolite_proto::{PubKey, Seq};
use zeolite_search::SearchKinds;
use zeolite_session::{LoginTerms, SessionLimits};
use zeolite_store::Store;

use super::suspend::StoppedConn;
use super::{InheritedState, Role};
use crate::config::{Config, SignatureVerifier, usable_memory};
use crate::conn::address_limiter::AddressLimiter;
use crate::conn::hidden_ips::HiddenIpDetector;
use crate::conn::lockout_detection::Lockouts;
use crate::conn::rate_limits::Clients;
use crate::conn::registry::Registry;
use crate::conn::send_buffer::BufferLimits;
use crate::conn::usage::UsageTracking;
use crate::data_dir::policy::PolicyState;
use crate::ingest::{
    CollectorPacer, Ingest, LoadSource, Loads, NonMemberQuota, Preloader, Queue, ResponseTicket,
    growth_step_bytes,
};
use crate::live::deferred_attach::DeferredChanges;
use crate::live::ephemeral_cache::EphemeralCache;
use crate::live::fanout::{FanoutInput, FanoutSender};
use crate::live::member_subscriptions::MemberSubscriptions;
use crate::live::recent_events::EphemeralCount;
use crate::metrics::Metrics;
use crate::query::reconcile::Reconciliations;
use crate::query::{EphemeralSource, InlineQueries, QueryContext, QueryScheduler, StepCounter};
use crate::upkeep::retention::{Journal, loads};

/// The state shared by connections, HTTP requests and mirrors. It keeps the store open.
pub struct AppState {
    pub(crate) signature_verifier: SignatureVerifier,
    pub(crate) session: Arc<SessionLimits>,
    pub(crate) store: Store,
    pub(crate) ingest: Ingest,
    pub(crate) pacer: Arc<CollectorPacer>,
    pub(crate) scheduler: Arc<QueryScheduler>,
    pub(crate) inline_queries: InlineQueries,
    /// The template for [`Self::worker_context`].
    pub(super) queries: QueryContext,
    pub(crate) reconciliations: Arc<Reconciliations>,
    pub(crate) search_kinds: Arc<SearchKinds>,
    /// `None` if search is off.
    #[cfg(feature = "search")]
    pub(crate) search: Option<Arc<zeolite_search::SearchIndex>>,
    pub(crate) fanout: FanoutSender,
    pub(crate) deferred_changes: Arc<DeferredChanges>,
    pub(crate) ephemerals: EphemeralCount,
    pub(crate) ephemeral_cache: Option<Arc<EphemeralCache>>,
    /// Events waiting to be published to NATS, in a cluster that uses it.
    pub(crate) publish_queue: Option<Arc<PublishQueue<ResponseTicket>>>,
    /// The newest event that was fanned out.
    #[cfg(feature = "search")]
    pub(crate) newest: tokio::sync::watch::Receiver<Seq>,
    pub(crate) newest_at_start: Seq,
    pub(crate) registry: Registry,
    /// Empty unless the relay is for members only.
    pub(crate) member_subscriptions: MemberSubscriptions,
    /// Collects the connections while they are suspended.
    pub(crate) stopped: Mutex<Vec<StoppedConn>>,
    pub(crate) clients: Clients,
    pub(crate) lockouts: Lockouts,
    /// With `policy.authors_only`, the administrators' keys and their hex encodings.
    pub(crate) owners: Vec<(PubKey, String)>,
    pub(crate) wrong_codes: AddressLimiter,
    pub(crate) unknown_signer_messages: AddressLimiter,
    pub(crate) conversations: Arc<Mutex<Conversations>>,
    pub(crate) policy: Arc<PolicyState>,
    /// Records when events arrived, for eviction. `None` unless the store has had a size limit.
    pub(crate) journal: Option<Arc<Journal>>,
    /// What imports and mirrors may displace. `None` unless the store has a size limit.
    pub(crate) loads: Option<Arc<Loads>>,
    /// The storage quota for non-members. `None` if anyone may write.
    pub(crate) non_member_quota: Option<Arc<NonMemberQuota>>,
    /// Set while all events are rejected because the write policy plugin is failing.
    pub(crate) plugin_rejects_all: Arc<AtomicBool>,
    pub metrics: Arc<Metrics>,
}

impl AppState {
    /// Leaves `search` unset. It is filled in when the indexer starts.
    pub(super) fn new(
        config: &Config,
        role: Role,
        store: Store,
        inherited: &InheritedState,
        queue: &Arc<Queue>,
        fanout: FanoutSender,
    ) -> anyhow::Result<Self> {
        let metrics = &inherited.metrics;
        let newest = store.snapshot().context("read the store")?.ceiling();
        let policy = match &inherited.policy {
            Some(policy) => Arc::clone(policy),
            None => Arc::new(PolicyState::open(config.rules(), &config.db)?),
        };
        policy.log_unknown_fields();
        let ephemeral_cache = if role.is_relay() {
            let before = inherited.ephemeral_cache.as_deref();
            EphemeralCache::new(&config.live, before, Instant::now()).map(Arc::new)
        } else {
            None
        };
        let ephemerals = ephemeral_cache.clone().map(|events| EphemeralSource {
            events,
            policy: Arc::clone(&policy),
            store: store.clone(),
        });
        let steps = StepCounter(metrics.query_steps.clone());
        let queries =
            QueryContext { ephemerals, steps, ..QueryContext::new(&config.query, &store) };
        let non_member_quota =
            policy.current().rules.stranger_quota_bytes().map(NonMemberQuota::new);
        let search_kinds = config.search.kinds.iter().copied();
        let send_buffer = BufferLimits::new(config.live.outbox_bytes_max);
        let tracking = UsageTracking::new(&config.clients, &inherited.recent_clients);
        let unknown_messages_per_min = match config.auth.unknown_signer_messages_per_min {
            // Even with unknown signers disabled, apps must reach members' signers and wallets.
            0 => LoginTerms::default().unknown_signer_messages_per_min,
            messages => messages,
        };
        let needs_journal = config.store.events_bytes_max.is_some() || Journal::exists(&store);
        let journal = needs_journal.then(|| Arc::new(Journal::open(&store)));
        let retention = policy.current().rules.retention.clone();
        let loads = journal.as_ref().and_then(|journal| journal.open_loads(&retention));
        if loads.is_none() && role.is_relay() {
            Loads::forget(&store);
        }
        let owners = config.admin.pubkeys.iter().filter(|_| config.policy.authors_only);
        let preloader = Preloader::new(Arc::clone(queue), &store, usable_memory::bytes());
        let ingest = Ingest::new(
            Arc::new(preloader),
            config.server.ingest_events_max,
            growth_step_bytes(config, &store),
            config.policy.plugin.is_some(),
            Arc::clone(metrics),
        );
        Ok(Self {
            signature_verifier: config.server.signature_verifier,
            session: Arc::new(config.session_limits()),
            store,
            ingest,
            pacer: Arc::clone(&inherited.pacer),
            scheduler: Arc::new(QueryScheduler::new(config.server.client_memory_bytes_max)),
            inline_queries: InlineQueries::new(queries.clone()),
            queries,
            reconciliations: Reconciliations::new(config.negentropy.clone(), Arc::clone(metrics)),
            search_kinds: Arc::new(SearchKinds::new(search_kinds, config.private_kinds())),
            #[cfg(feature = "search")]
            search: None,
            fanout,
            deferred_changes: Arc::default(),
            ephemerals: EphemeralCount::default(),
            ephemeral_cache,
            publish_queue: (config.cluster.has_stream() && role.is_relay()).then(Arc::default),
            #[cfg(feature = "search")]
            newest: inherited.newest.subscribe(),
            newest_at_start: newest,
            member_subscriptions: MemberSubscriptions::default(),
            registry: Registry::new(role.connections_max(), send_buffer, tracking),
            stopped: Mutex::default(),
            clients: Clients::new(config.clients.clone())
                .with_hidden(HiddenIpDetector::new(config)),
            lockouts: Lockouts::default(),
            owners: owners.map(|key| (*key, key.to_string())).collect(),
            wrong_codes: AddressLimiter::new(config.invites.wrong_codes_per_min, &config.clients),
            unknown_signer_messages: AddressLimiter::new(unknown_messages_per_min, &config.clients),
            conversations: Arc::clone(&inherited.conversations),
            policy,
            journal,
            loads: loads.map(Arc::new),
            plugin_rejects_all: Arc::default(),
            non_member_quota: non_member_quota.map(Arc::new),
            metrics: Arc::clone(metrics),
        })
    }

    /// Measures the store for the source's load. Returns `None` if there is no size limit.
    pub(crate) fn prepare_load(&self, source: &LoadSource) -> Option<&Loads> {
        let (journal, loads) = self.journal.as_ref().zip(self.loads.as_deref())?;
        journal.prepare_load(loads, source);
        Some(loads)
    }

    /// Describes each load of a mirror that does not fit in the store.
    pub(crate) fn load_warnings(&self) -> Vec<String> {
        let overflows = self.loads.iter().flat_map(|loads| loads.overflows());
        overflows.map(|overflow| loads::describe(&overflow)).collect()
    }

    /// The context for a query worker. Unlike the inline context, it includes the search index.
    pub(super) fn worker_context(&self) -> QueryContext {
        let context = self.queries.clone();
        #[cfg(feature = "search")]
        let context = QueryContext { search: self.search.clone(), ..context };
        context
    }

    /// The number of events in the search index, and the number waiting to be indexed.
    pub(crate) fn search_progress(&self) -> (u64, u64) {
        #[cfg(feature = "search")]
        if let Some(index) = &self.search {
            let newest = *self.newest.borrow();
            return (index.events(), newest.0.saturating_sub(index.indexed_through().0));
        }
        (0, 0)
    }

    /// Sends a message to the fan-out, waiting if its inbox is full.
    pub(crate) async fn send_to_fanout(&self, message: FanoutInput) {
        // This fails only while the relay is stopping.
        let _stopping = self.fanout.send(message).await;
    }
}
