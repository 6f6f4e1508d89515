//! This relay as a cluster node. `zeolite_cluster` makes the decisions, and this module connects it
//! to the store, to moderation and to the other nodes.
//!
//! ```text
//!  admitter --> committer ----------------------------+--> OK, when both are done
//!     |                                               |
//!     +--> replicator --> JetStream --acknowledgement-+
//!                             +--> follower --> ingest queue, on every node
//! ```
//!
//! Each node has its own store and its own `Seq` numbers. The stream transports events but doesn't
//! need to order them, because admission gives the same result in any order. None of this code runs
//! without `[cluster]`.
//!
//! 1. **Publish** (`ingest/stages/replicate.rs`, and the replicator in `zeolite_cluster`). The admitter
//!    queues every event that didn't come from another node, along with its admission time. An `OK`
//!    waits for its own event to be replicated rather than for a `Seq`. A duplicate is therefore
//!    published again, and a failed commit needs no special handling.
//! 2. **Follow** (the follower in `zeolite_cluster`). Each node reads both the subject and its
//!    durable consumer, and drops whichever copy arrives second. The store evaluates the event as
//!    of its original admission time. A header on each message says who may read it, and a node
//!    with looser read restrictions stops at that message (`cluster/read_restrictions.rs`).
//! 3. **Repair** (`cluster/peer.rs`). A node pulls from a peer with NIP-77 when that peer has
//!    restarted or failed to publish, when the stream has a gap, and every `audit_s` seconds.
//!    Without a stream, it runs a live mirror instead.
//! 4. **Share moderation decisions** (`policy/decisions.rs`, `cluster/requests.rs`). Each admin
//!    request is sent, with its timestamp, to the other nodes and to the NATS key-value bucket.
//!    Nodes compare a hash of their decisions every second, and merge them if the hashes differ.
//! 5. **Share tombstones** (`data_dir/tombstones.rs`, `cluster/replica.rs`). Each node logs the
//!    tombstones that can't be derived from a stored event, and pulls the other nodes' logs along
//!    with their status. After rejecting an event from a peer, a node compares again, and reports
//!    the difference if it persists.
//! 6. **Share removals** (`data_dir/removals.rs`, `cluster/removals.rs`). Each node logs the ids
//!    that operators remove, and the ids that are later republished; the most recent entry wins.
//!    The admitter rejects other nodes' copies of removed events.
//! 7. **Share the audit log** (`data_dir/audit.rs`). Each node pulls the lines that it lacks.

mod collector_sharding;
mod download_filter;
mod initial_sync;
mod member_attribution;
mod peer;
mod problems;
mod read_restrictions;
mod removals;
mod replica;
mod requests;
mod setup;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{block_in_place, yield_now};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use zeolite_cluster::{ClusterKey, EventBatch, LocalNode, NodeState, StreamPosition, StreamWorker};
use zeolite_mirror::HostShare;
use zeolite_policy::{Decision, Moderation};
use zeolite_proto::{Outcome, PubKey, Timestamp};
use zeolite_store::{Removal, Store, Tombstone};

use self::collector_sharding::CollectorSharding;
pub(crate) use self::peer::NODE_QUERY;
use self::peer::PeerNode;
use self::read_restrictions::{Exposure, ReadRestrictions};
pub(crate) use self::requests::PATH;
pub use self::setup::own_address;
pub(crate) use self::setup::{Identity, check_servers};
use self::setup::{NodeCheckpoint, ReplicatedLogs};
use crate::config::Config;
use crate::data_dir::access::app_data;
use crate::data_dir::audit::AuditLog;
use crate::data_dir::invitations::ledger::Change;
use crate::data_dir::relay_key::RelayKey;
use crate::data_dir::removals::RemovalLog;
use crate::data_dir::tombstones::TombstoneLog;
use crate::ingest::{AdmitterInput, ResponseTicket, Upstream};
use crate::limits::CHECKPOINT_PERIOD;
use crate::mirrors::MirroredStore;
use crate::server::{AppState, Core};
use crate::system::{clock, random_bytes};
use crate::upkeep::removal::Remover;

/// Receives other nodes' moderation decisions. It is a trait because `admin` depends on this
/// module.
pub(crate) trait DecisionSink: Send + Sync {
    /// Saves and enforces any new decisions. Blocks on the disk.
    fn merge(&self, decisions: &[Decision]) -> std::io::Result<()>;
}

pub(crate) struct Node {
    /// A weak self-reference for the tasks that mirror the other nodes.
    this: Weak<Self>,
    /// This node's entry in `cluster.nodes`.
    pub(crate) url: String,
    /// The key with which nodes authenticate to each other (NIP-42).
    pub(crate) pubkey: PubKey,
    key: ClusterKey,
    relay_key: Arc<RelayKey>,
    peers: Vec<PeerNode>,
    restrictions: ReadRestrictions,
    /// With `auth.make_public`, this node may copy events that other nodes keep private.
    makes_public: bool,
    /// Without `auth.private_kinds`, this node keeps application data private if another one does.
    adopts_app_data: bool,
    has_new_private_kinds: CancellationToken,
    /// Set while the stream is paused at a message whose private events this node would expose.
    is_stream_blocked: AtomicBool,
    state: watch::Sender<NodeState>,
    sharding: CollectorSharding,
    stream: Option<Arc<StreamWorker<ResponseTicket>>>,
    /// Stores the events that arrive from the stream.
    follower: MirroredStore,
    /// A cached hash of the moderation decisions, with the state that it was computed from.
    digest: Mutex<(Arc<Moderation>, String)>,
    tombstones: Arc<TombstoneLog>,
    removals: Arc<RemovalLog>,
    pub(crate) audit: Arc<AuditLog>,
    /// Set when the removal log must be replayed because the store may still hold removed events.
    is_removal_pending: AtomicBool,
    remover: Remover,
    admitter: Sender<AdmitterInput>,
    app: Arc<AppState>,
    store: Store,
    decisions: Box<dyn DecisionSink>,
    runtime: Handle,
    stopping: CancellationToken,
}

impl Node {
    /// Creates the node. Its tasks start once the core begins serving.
    pub(crate) fn start(
        config: &Config,
        Identity { address, secret, servers, peers, logs }: Identity,
        core: &Core,
        decisions: impl DecisionSink + 'static,
        relay_key: Arc<RelayKey>,
    ) -> anyhow::Result<Arc<Self>> {
        let (settings, app, url) = (&config.cluster, core.app(), address.url());
        let ReplicatedLogs { tombstones, removals } = match logs.get() {
            Some(logs) => logs.clone(),
            None => {
                let opened = ReplicatedLogs::open(core.store())?;
                logs.get_or_init(|| opened).clone()
            }
        };
        let _stopping = core.admitter().send(AdmitterInput::LogTombstones(Arc::clone(&tombstones)));
        app.ingest.removals.get_or_init(|| Arc::clone(&removals));
        let peers = peers.into_iter().enumerate();
        let peers =
            peers.map(|(at, route)| PeerNode::new(at, route, settings, &secret, &tombstones, core));
        let peers: Vec<_> = peers.collect();
        app.policy.change(Moderation::record_existing)?;
        let epoch = u64::from_ne_bytes(random_bytes());
        let saved = NodeCheckpoint::load(core.store(), url)?;
        let state =
            watch::Sender::new(NodeState::new(peers.len(), servers.is_some(), epoch, saved));
        let stream = servers.zip(app.publish_queue.clone());
        let restrictions = ReadRestrictions::of(config);
        let label = serde_json::to_string(&restrictions)?;
        let node = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            url: url.to_owned(),
            pubkey: secret.pubkey(),
            key: secret.cluster_key(),
            relay_key,
            peers,
            restrictions,
            makes_public: config.auth.make_public,
            adopts_app_data: app_data::inherits_app_data(config),
            has_new_private_kinds: core.has_new_private_kinds.clone(),
            is_stream_blocked: AtomicBool::new(false),
            stream: stream.map(|(servers, queue)| {
                let name = address.authority();
                Arc::new(StreamWorker::new(servers, name, label, queue, state.clone()))
            }),
            state,
            sharding: CollectorSharding::new(&config.mirror, Arc::clone(&core.inherited().roster)),
            follower: MirroredStore::with_upstream(core, Upstream::node(url), settings.trust),
            digest: Mutex::default(),
            tombstones,
            removals,
            audit: Arc::new(AuditLog::new(&config.db, Some(url))),
            is_removal_pending: AtomicBool::new(true),
            remover: core.remover().clone(),
            admitter: core.admitter().clone(),
            app: Arc::clone(app),
            store: core.store().clone(),
            decisions: Box::new(decisions),
            runtime: core.runtime().handle().clone(),
            stopping: core.stopping().clone(),
        });
        let (running, serving) = (Arc::clone(&node), core.serving.clone());
        let audit_every = Duration::from_secs(settings.audit_s);
        // `core.spawn` would cancel the task too early: it must replicate until the last `OK`.
        core.runtime().spawn(async move {
            serving.cancelled().await;
            running.run(audit_every).await;
        });
        Ok(node)
    }

    async fn run(self: Arc<Self>, audit_every: Duration) {
        tracing::info!(node = self.url, others = self.peers.len(), "joining the cluster");
        for at in 0..self.peers.len() {
            self.spawn(|node| async move { node.peers[at].poll(&node).await });
        }
        self.spawn(|node| async move {
            node.copy_history().await;
            node.spawn_event_pulls();
        });
        self.spawn(|node| async move { node.report_health().await });
        self.spawn(|node| async move { node.report_problems().await });
        self.spawn(|node| async move { node.save_checkpoints().await });
        self.spawn(|node| async move {
            loop {
                sleep(audit_every).await;
                node.state.send_modify(NodeState::request_audit);
            }
        });
        if let Some(stream) = &self.stream {
            let decisions = Arc::clone(stream);
            self.spawn(|node| async move { decisions.follow_decisions(&*node).await });
            stream.replicate(self.stopping.cancelled()).await;
        }
    }

    fn spawn_event_pulls(self: &Arc<Self>) {
        for at in 0..self.peers.len() {
            self.spawn(|node| async move { node.peers[at].pull_events(&node).await });
            self.spawn(|node| async move { node.peers[at].resync_rejected(&node).await });
        }
        if let Some(stream) = self.stream.clone() {
            self.spawn(|node| async move { stream.follow_events(&*node).await });
        }
    }

    fn spawn<F>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        tokio::spawn(self.stopping.clone().run_until_cancelled_owned(task(Arc::clone(self))));
    }

    /// The reason that this node is unhealthy and should not get new clients, if any.
    pub(crate) fn health_error(&self) -> Option<&'static str> {
        self.health_error_in(&self.state.borrow())
    }

    fn health_error_in(&self, state: &NodeState) -> Option<&'static str> {
        let cut_off = state.is_cut_off().then_some("cut off from the other nodes");
        self.local_health_error(state).or(cut_off)
    }

    /// Whether this node is healthy enough to sign the member and role lists. Being cut off doesn't
    /// count, because the last running node must still sign them.
    fn may_sign(&self) -> bool {
        self.local_health_error(&self.state.borrow()).is_none()
    }

    fn local_health_error(&self, state: &NodeState) -> Option<&'static str> {
        if let Some(exposure) = self.peers.iter().find_map(PeerNode::exposure) {
            return Some(exposure.health_error());
        }
        if self.is_stream_blocked.load(Ordering::Relaxed) {
            return Some("the stream has private events");
        }
        state.fault()
    }

    fn exposure(&self, source: &ReadRestrictions) -> Option<Exposure> {
        let exposure = self.restrictions.exposure(source).filter(|_| !self.makes_public);
        exposure.or_else(|| {
            self.restrictions.app_data_exposure(source).filter(|_| self.adopts_app_data)
        })
    }

    /// If only application data would be exposed, records it as private, and has the store reopened.
    fn adopt(&self, exposure: &Exposure) {
        let Exposure::AppData(kinds) = exposure else { return };
        app_data::keep_app_data_private(&self.store, kinds);
        // If the record could not be written, reopening would change nothing.
        if app_data::kept_app_data(&self.store).is_superset(kinds) {
            self.has_new_private_kinds.cancel();
        }
    }

    /// The stream may still hold messages that have no label with read restrictions. A public node
    /// reads them only if another public node already serves all of the cluster's events.
    fn may_serve_unlabelled(&self) -> bool {
        if self.makes_public || self.restrictions.members_only || self.peers.is_empty() {
            return true;
        }
        self.peers.iter().all(|peer| peer.exposure().is_none())
            && self.peers.iter().any(PeerNode::can_copy_everything)
    }

    /// Whether this node may still be missing decisions or members that other nodes have.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.state.borrow().is_catching_up()
    }

    /// The hosts that this node's collectors connect to. `None` means all hosts, and applies if
    /// there is no collector that other nodes could share.
    pub(crate) fn host_share(&self) -> Option<HostShare> {
        self.sharding.collectors.as_ref()?;
        let others = self.peers.iter().map(|peer| peer.url.clone()).collect();
        Some(self.sharding.hosts_of(self.url.clone(), others))
    }

    /// Whether this node signs the member and role lists, as the eligible node with the lowest URL.
    /// If all nodes did, those with different settings would replace each other's lists forever.
    pub(crate) fn is_elected_signer(&self) -> bool {
        let is_before = |peer: &PeerNode| peer.url < self.url && peer.can_sign();
        self.may_sign() && !self.peers.iter().any(is_before)
    }

    pub(crate) fn unreachable_nodes(&self) -> usize {
        self.peers.len() - self.reachable().count()
    }

    fn reachable(&self) -> impl Iterator<Item = &PeerNode> {
        self.peers.iter().filter(|peer| !self.state.borrow().is_unreachable(peer.index))
    }

    async fn wait_until(&self, holds: impl FnMut(&NodeState) -> bool) {
        self.state.subscribe().wait_for(holds).await.expect("the node holds the sender");
    }

    async fn report_health(&self) {
        let mut was_healthy = false;
        loop {
            let fault = self.health_error();
            match fault {
                None => tracing::info!("this node is ready"),
                Some(reason) if was_healthy => tracing::warn!(reason, "this node is not ready"),
                Some(reason) => tracing::info!(reason, "this node is not ready"),
            }
            was_healthy = fault.is_none();
            self.wait_until(|state| self.health_error_in(state) != fault).await;
        }
    }

    /// Periodically saves the stream position. A stale checkpoint is harmless: the node rereads
    /// some messages, and detects any gap again.
    async fn save_checkpoints(&self) {
        let mut saved = None;
        loop {
            let position = self.state.borrow().checkpoint();
            if let Some(position) = position.clone().filter(|_| position != saved) {
                match blocking(|| NodeCheckpoint::save(&self.store, &self.url, &position)).await {
                    Ok(()) => saved = Some(position),
                    Err(error) => tracing::error!("{error:#}"),
                }
            }
            let change = self.wait_until(|state| state.status().is_complete != position.is_some());
            let _elapsed = timeout(CHECKPOINT_PERIOD, change).await;
        }
    }

    /// Applies another node's invite codes, joins and leaves. Blocks on the disk.
    fn merge_invitations(&self, changes: &[Change]) -> std::io::Result<()> {
        let policy = &self.app.policy;
        policy.commit_invitations(policy.invitations().lock(), changes)
    }

    /// Applies another node's tombstones, and logs them for the remaining nodes. Blocks on the
    /// disk.
    fn add_tombstones(&self, tombstones: &[Tombstone]) -> anyhow::Result<()> {
        let removal = Removal::Tombstones(tombstones.to_vec(), clock::steady());
        AdmitterInput::remove_and_wait(&self.admitter, removal)?;
        self.tombstones.add(tombstones);
        Ok(())
    }
}

impl LocalNode for Node {
    async fn submit(&self, batch: EventBatch) -> impl Future<Output = bool> + Send + 'static {
        self.fetch_member_attribution(&batch.events).await;
        let outcomes = self.follower.submit_at(batch.events, Some(batch.admitted_at)).await;
        async { !outcomes.await.iter().any(|it| matches!(it, Outcome::Full | Outcome::Failed)) }
    }

    async fn merge_decisions(&self, values: &[Vec<u8>]) -> std::io::Result<()> {
        let lists = values.iter().flat_map(|json| serde_json::from_slice::<Vec<Decision>>(json));
        let decisions: Vec<_> = lists.flatten().collect();
        blocking(|| self.decisions.merge(&decisions)).await
    }

    fn now(&self) -> Timestamp {
        clock::steady()
    }

    fn may_serve(&self, restrictions: Option<&str>, position: Option<&StreamPosition>) -> bool {
        let source = restrictions.and_then(|json| serde_json::from_str(json).ok());
        let exposure = source.as_ref().and_then(|source| self.exposure(source));
        let is_cleared = match source {
            Some(_) => exposure.is_none(),
            None => self.may_serve_unlabelled(),
        };
        let Some(position) = position else { return is_cleared };
        // Messages stay labelled private for a day after a cluster goes public, so follow a peer.
        let is_cleared = is_cleared || self.peers.iter().any(|peer| peer.serves(position));
        let exposure = exposure.filter(|_| !is_cleared);
        let was_withheld = self.is_stream_blocked.swap(exposure.is_some(), Ordering::Relaxed);
        if let Some(exposure) = exposure.filter(|_| !was_withheld) {
            tracing::warn!("this node has stopped reading the stream: {exposure}");
            self.adopt(&exposure);
        }
        is_cleared
    }
}

/// Runs blocking `work` and then yields, because the runtime may have shut down in the meantime,
/// and the task must not use a timer after that.
async fn blocking<T>(work: impl FnOnce() -> T) -> T {
    let result = block_in_place(work);
    yield_now().await;
    result
}
