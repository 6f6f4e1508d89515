//! Polls a peer's status, and pulls its removals, decisions, invitations, tombstones and events.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};
use zeolite_cluster::limits::{ANSWER_MAX, HEARTBEAT, RECHECK_AFTER};
use zeolite_cluster::{NodeStatus, PullPlan, StreamPosition};
use zeolite_mirror::{
    Connector, End, LoginSigner, Mirror, Mode, Phase, Progress, Proxy, RelayAddress, Settings,
    Target,
};
use zeolite_policy::Decision;
use zeolite_proto::Timestamp;

use super::read_restrictions::{Exposure, ReadRestrictions};
use super::replica::{Rejections, Replica};
use super::requests::{NodeRequest, PATH, PeerBusy, StatusResponse};
use super::{Node, blocking};
use crate::data_dir::line_log::{LogPage, LogPosition};
use crate::data_dir::removals::Entry;
use crate::data_dir::secret_key::SecretKey;
use crate::data_dir::tombstones::{TombstoneLog, from_line};
use crate::ingest::Upstream;
use crate::limits::NODE_SYNC_BACKOFF_MAX;
use crate::mirrors::MirroredStore;
use crate::server::Core;

/// The URL query string that identifies a node-to-node WebSocket.
pub(crate) const NODE_QUERY: &str = "node";

pub(super) struct PeerNode {
    /// This peer's index in `NodeState`.
    pub(super) index: usize,
    pub(super) url: String,
    pub(super) requests: Connector,
    /// Notified to trigger an immediate status poll.
    pub(super) poll_now: Notify,
    upstream: Connector,
    settings: Settings,
    signer: LoginSigner,
    store: Replica,
    /// Notified when the stores may still differ after a sync, to trigger another one.
    pub(super) resync_needed: Notify,
    can_sign: AtomicBool,
    access: Mutex<PeerAccess>,
    /// The error from the latest status poll, if it failed.
    outage: Mutex<Option<String>>,
    /// A description of the peer's events that this node keeps rejecting, if any.
    divergence: Mutex<Option<String>>,
}

/// Whether this node may copy and serve a peer's events, according to the peer's latest status.
enum PeerAccess {
    Unknown,
    MoreRestricted(Exposure),
    /// The peer has no read restriction that this node lacks.
    Compatible {
        is_complete: bool,
        position: Option<StreamPosition>,
    },
}

/// How far each of a peer's logs has been pulled, and the hash of its last pulled decisions.
#[derive(Default)]
struct PullPositions {
    digest: String,
    tombstones: LogPosition,
    invitations: LogPosition,
    removals: LogPosition,
    audit: LogPosition,
}

/// The HTTP and WebSocket connectors for a peer. Both trust the CAs in `cluster.ca_file`.
#[derive(Clone)]
pub(super) struct PeerConnectors {
    url: String,
    requests: Connector,
    upstream: Connector,
}

impl PeerConnectors {
    pub(super) fn load(url: &str, cluster: &zeolite_cluster::Settings) -> anyhow::Result<Self> {
        let connector = |url: &str| {
            let address = RelayAddress::parse(url)?;
            let connector = Connector::new(address, cluster.ca_file.as_deref(), ANSWER_MAX)?;
            // Node-to-node traffic bypasses any outbound proxy set in the environment.
            anyhow::Ok(connector.with_proxy(Proxy::NONE))
        };
        Ok(Self {
            url: url.to_owned(),
            requests: connector(&format!("{url}{PATH}"))?,
            upstream: connector(&format!("{url}/?{NODE_QUERY}"))?,
        })
    }
}

impl PeerNode {
    pub(super) fn new(
        index: usize,
        PeerConnectors { url, requests, upstream }: PeerConnectors,
        cluster: &zeolite_cluster::Settings,
        secret: &Arc<SecretKey>,
        tombstones: &Arc<TombstoneLog>,
        core: &Core,
    ) -> Self {
        let mirrored = MirroredStore::with_upstream(core, Upstream::node(&url), cluster.trust);
        let (secret, name) = (Arc::clone(secret), url.clone());
        Self {
            index,
            url,
            requests,
            poll_now: Notify::new(),
            settings: Settings {
                url: upstream.address.clone(),
                mode: Mode::Negentropy,
                audit_s: cluster.audit_s,
                auth_key_file: cluster.key_file.clone(),
                ..Settings::default()
            },
            upstream,
            signer: Arc::new(move |_, challenge| secret.sign_login(&name, challenge)),
            store: Replica::new(mirrored, core, Arc::clone(tombstones)),
            resync_needed: Notify::new(),
            can_sign: AtomicBool::new(false),
            access: Mutex::new(PeerAccess::Unknown),
            outage: Mutex::default(),
            divergence: Mutex::default(),
        }
    }

    /// Whether the peer last reported that it can sign the member and role lists.
    pub(super) fn can_sign(&self) -> bool {
        self.can_sign.load(Ordering::Relaxed)
    }

    pub(super) fn outage(&self) -> Option<String> {
        let reason = self.outage.lock().clone()?;
        Some(format!("the node {} is unreachable: {reason}", self.url))
    }

    pub(super) fn divergence(&self) -> Option<String> {
        self.divergence.lock().clone()
    }

    /// What this node would expose by copying the peer's events, if anything.
    pub(super) fn exposure(&self) -> Option<Exposure> {
        match &*self.access.lock() {
            PeerAccess::MoreRestricted(exposure) => Some(exposure.clone()),
            PeerAccess::Unknown | PeerAccess::Compatible { .. } => None,
        }
    }

    /// Whether the peer already serves this stream message to everyone who can read this node.
    pub(super) fn serves(&self, message: &StreamPosition) -> bool {
        matches!(&*self.access.lock(), PeerAccess::Compatible { position: Some(at), .. } if at.includes(message))
    }

    /// Whether the peer has caught up, and has no read restrictions beyond this node's.
    pub(super) fn can_copy_everything(&self) -> bool {
        matches!(*self.access.lock(), PeerAccess::Compatible { is_complete: true, .. })
    }

    /// Fails, and stops mirroring the peer, if its read restrictions are stricter than ours.
    fn check_access(&self, node: &Node, response: &StatusResponse) -> anyhow::Result<()> {
        let source = ReadRestrictions::of_peer(
            response.is_members_only,
            response.private_kinds.clone(),
            response.private_app_data.clone(),
        );
        if let Some(exposure) = node.exposure(&source) {
            *self.access.lock() = PeerAccess::MoreRestricted(exposure.clone());
            node.state.send_modify(|state| state.set_followed(self.index, false));
            node.adopt(&exposure);
            bail!("{exposure}");
        }
        let is_complete = response.status.is_complete;
        *self.access.lock() =
            PeerAccess::Compatible { is_complete, position: response.position.clone() };
        Ok(())
    }

    pub(super) async fn poll(&self, node: &Node) {
        let mut pulled = PullPositions::default();
        for nth in 0_u64.. {
            // Replay first, so that this node never reports healthy while holding removed events.
            if node.is_removal_pending.swap(false, Ordering::Relaxed)
                && let Err(error) = blocking(|| node.replay_removals()).await
            {
                tracing::debug!("cannot apply replicated removals yet: {error:#}");
                node.is_removal_pending.store(true, Ordering::Relaxed);
            }
            let status = self.fetch_status(node, nth == 0, &mut pulled).await;
            let error = status.as_ref().err().map(|error| format!("{error:#}"));
            let last_error = std::mem::replace(&mut *self.outage.lock(), error.clone());
            match &error {
                _ if error == last_error => {}
                Some(reason) => tracing::warn!(node = self.url, reason, "a node is unreachable"),
                None => tracing::info!(node = self.url, "a node is reachable again"),
            }
            node.state.send_modify(|state| {
                state.set_busy(
                    self.index,
                    status.as_ref().is_err_and(|error| error.is::<PeerBusy>()),
                );
                state.set_peer(self.index, status.ok());
            });
            let _elapsed = timeout(HEARTBEAT, self.poll_now.notified()).await;
        }
    }

    /// Fetches the peer's status. Before returning, merges the peer's relay key, removals,
    /// decisions, invitations and tombstones, so that this node cannot become healthy without them.
    async fn fetch_status(
        &self,
        node: &Node,
        is_first: bool,
        pulled: &mut PullPositions,
    ) -> anyhow::Result<NodeStatus> {
        let response =
            node.send_request::<StatusResponse>(self, NodeRequest::Status { is_first }).await;
        let response =
            response.and_then(|response| self.check_access(node, &response).map(|()| response));
        let participates =
            response.as_ref().is_ok_and(|it| it.collectors == node.sharding.collectors);
        node.sharding.record_participation(&self.url, participates);
        self.can_sign.store(response.as_ref().is_ok_and(|it| it.can_sign), Ordering::Relaxed);
        let StatusResponse {
            status,
            digest,
            tombstones,
            invitations,
            removals,
            relay_key,
            audit,
            ..
        } = response?;
        if let Some(key) = relay_key {
            blocking(|| node.relay_key.adopt(&key)).await?;
        }
        let (end, removals_digest) = removals;
        self.pull_removals(node, &mut pulled.removals, end, removals_digest).await?;
        if digest != pulled.digest && digest != blocking(|| node.digest()).await {
            let mut decisions: Vec<Decision> = Vec::new();
            loop {
                let request = NodeRequest::Decisions { skip: decisions.len() };
                let page: Vec<_> = node.send_request(self, request).await?;
                if page.is_empty() {
                    break;
                }
                decisions.extend(page);
            }
            blocking(|| node.decisions.merge(&decisions)).await?;
        }
        // If the decisions changed while we paginated, the next poll sees a new digest and retries.
        pulled.digest = digest;
        let apply = |lines: &[String]| {
            let changes = lines.iter().filter_map(|line| serde_json::from_str(line).ok());
            let merged = node.merge_invitations(&changes.collect::<Vec<_>>());
            merged.context("its invitations cannot be stored here")
        };
        self.pull_log(node, NodeRequest::Invitations, &mut pulled.invitations, invitations, apply)
            .await?;
        // Apply even tombstones that are already in our log, because the store may have lost
        // them in a crash or a restore.
        let apply = |lines: &[String]| {
            let tombstones: Vec<_> = lines.iter().filter_map(|line| from_line(line)).collect();
            node.add_tombstones(&tombstones).context("its tombstones cannot be stored here")
        };
        self.pull_log(node, NodeRequest::Tombstones, &mut pulled.tombstones, tombstones, apply)
            .await?;
        // Serving doesn't depend on the audit log, so a failure is left to the next poll.
        let apply = |lines: &[String]| Ok(node.audit.merge(lines)?);
        _ = self.pull_log(node, NodeRequest::Audit, &mut pulled.audit, audit, apply).await;
        Ok(status)
    }

    async fn pull_removals(
        &self,
        node: &Node,
        position: &mut LogPosition,
        end: LogPosition,
        digest: u64,
    ) -> anyhow::Result<()> {
        if digest == node.removals.digest() {
            *position = end;
            return Ok(());
        }
        let apply = |lines: &[String]| {
            let entries = lines.iter().filter_map(|line| Entry::parse(line));
            let merged = node.merge_removals(entries.collect());
            merged.map(|_is_saved| ()).context("its removals cannot be applied here")
        };
        self.pull_log(node, NodeRequest::Removals, position, end, apply).await
    }

    /// Pages through one of the peer's logs from `position` to at least `end`. `apply` may block.
    async fn pull_log(
        &self,
        node: &Node,
        request: fn(LogPosition) -> NodeRequest,
        position: &mut LogPosition,
        end: LogPosition,
        apply: impl Fn(&[String]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if position.epoch != end.epoch {
            *position = LogPosition { offset: 0, ..end };
        }
        while position.offset < end.offset {
            let page: LogPage = node.send_request(self, request(*position)).await?;
            ensure!(page.next.epoch == end.epoch, "it has restarted");
            blocking(|| apply(&page.lines)).await?;
            *position = page.next;
        }
        Ok(())
    }

    /// Runs this peer's current `PullPlan` forever, switching whenever the plan changes.
    pub(super) async fn pull_events(&self, node: &Node) {
        loop {
            let plan = node.state.borrow().plan(self.index);
            let is_following = matches!(plan, PullPlan::Follow { .. });
            tokio::select! {
                () = node.wait_until(|state| state.plan(self.index) != plan) => {}
                () = self.mirror_live(node), if is_following => {}
                () = self.sync_with_retries(node, self.audit_since(node)), if plan == PullPlan::Compare => {
                    if self.store.has_rejections() {
                        self.resync_needed.notify_one();
                    }
                }
            }
            if is_following {
                node.state.send_modify(|state| state.set_followed(self.index, false));
            }
        }
    }

    /// Mirrors the peer live. Returns on disconnect to skip the mirror's backoff of up to a minute.
    async fn mirror_live(&self, node: &Node) {
        let mut was_incomplete = false;
        let end = self
            .run_mirror(node, self.settings.clone(), |progress| {
                let is_live = progress.phase == Phase::Live;
                let is_incomplete = is_live && progress.is_incomplete();
                if (is_incomplete && !was_incomplete) || (is_live && self.store.has_rejections()) {
                    self.resync_needed.notify_one();
                }
                was_incomplete = is_incomplete;
                let is_equal = is_live && !is_incomplete;
                node.state.send_modify(|state| state.set_followed(self.index, is_equal));
            })
            .await;
        tracing::warn!(node = self.url, %end, "syncing from a peer node has stopped");
        self.poll_now.notify_one();
        sleep(HEARTBEAT).await;
    }

    /// On request, resyncs with exponential backoff until no event is rejected, and reports lasting
    /// differences. A live mirror caches rejections for hours, but their cause can go away: a newer
    /// version expires or is removed, a ban is lifted, or space is freed.
    pub(super) async fn resync_rejected(&self, node: &Node) {
        let backoff_max = Duration::from_secs(self.settings.audit_s);
        let mut room = node.app.policy.watch_space_freed();
        loop {
            tokio::select! {
                () = self.resync_needed.notified() => {}
                Ok(()) = room.changed() => {}
            }
            let mut earlier = self.store.take_rejections();
            let mut backoff = RECHECK_AFTER;
            loop {
                sleep(backoff).await;
                node.wait_until(|state| !state.is_unreachable(self.index)).await;
                tokio::select! {
                    () = self.sync_with_retries(node, None) => {}
                    () = node.wait_until(|state| state.is_unreachable(self.index)) => continue,
                }
                let rejected = self.store.take_rejections();
                if rejected.is_empty() {
                    break;
                }
                if let Some(divergence) = self.describe_divergence(&earlier, &rejected) {
                    *self.divergence.lock() = Some(divergence);
                }
                earlier = rejected;
                backoff = backoff_max.min(backoff * 2);
            }
            if self.divergence.lock().take().is_some() {
                tracing::info!(node = self.url, "this node has all events of that node again");
            }
        }
    }

    /// Describes the events that two consecutive syncs both rejected, or `None` if there are none.
    fn describe_divergence(&self, earlier: &Rejections, rejected: &Rejections) -> Option<String> {
        let mut lasting = rejected.iter().filter(|(id, _)| earlier.contains_key(id));
        let (example, outcome) = lasting.next()?;
        Some(format!(
            "the nodes differ: this one rejects at least {} events that {} keeps, such as \
             {example} ({outcome:?})",
            1 + lasting.count(),
            self.url
        ))
    }

    /// The `since` for a sync. Routine audits skip events below our eviction watermark, because a
    /// peer with a higher size limit may have millions of them.
    fn audit_since(&self, node: &Node) -> Option<Timestamp> {
        let is_routine = node.state.borrow().is_up_to_date(self.index);
        node.app.policy.current().watermark.filter(|_| is_routine)
    }

    async fn sync_with_retries(&self, node: &Node, since: Option<Timestamp>) {
        let mut backoff = HEARTBEAT;
        loop {
            let comparison = node.state.borrow().comparison(self.index);
            match self.sync_once(node, since).await {
                End::Converged => {
                    return node.state.send_modify(|state| state.compared(self.index, comparison));
                }
                end => tracing::warn!(node = self.url, %end, "a comparison failed"),
            }
            sleep(backoff).await;
            backoff = NODE_SYNC_BACKOFF_MAX.min(backoff * 2);
        }
    }

    pub(super) async fn sync_once(&self, node: &Node, since: Option<Timestamp>) -> End {
        let mut settings = Settings { once: true, ..self.settings.clone() };
        settings.filter.since = since;
        self.run_mirror(node, settings, |_| {}).await
    }

    /// Runs a mirror until it finishes or disconnects. Dropping the future stops it gracefully.
    async fn run_mirror(
        &self,
        node: &Node,
        settings: Settings,
        mut report: impl FnMut(&Progress),
    ) -> End {
        let (sender, mut reports) = watch::channel(Progress::default());
        let (selector, missing) = mpsc::channel(1);
        let mirror = Mirror {
            upstream: self.upstream.clone(),
            target: Target::Store(self.store.for_mirror(node, selector)),
            settings,
            signer: Some(Arc::clone(&self.signer)),
            progress: sender,
        };
        let stop = node.stopping.child_token();
        let (task, _stops) = (tokio::spawn(mirror.run(stop.clone())), stop.drop_guard());
        let run = async {
            let mut counted = 0;
            while reports.changed().await.is_ok() {
                let progress = reports.borrow_and_update().clone();
                node.app.metrics.cluster_mirrored.increment(progress.counts.stored - counted);
                counted = progress.counts.stored;
                report(&progress);
                if let (Phase::Connecting, Some(reason)) = (progress.phase, progress.trouble) {
                    return End::Unreachable(reason);
                }
            }
            task.await.map_or(End::Stopped, |summary| summary.end)
        };
        tokio::select! {
            end = run => end,
            never = node.filter_downloads(self, missing) => match never {},
        }
    }
}
