//! Another node: polls its status, and pulls its decisions and events.

use std::sync::Arc;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use zeolite_cluster::limits::{ANSWER_MAX, HEARTBEAT};
use zeolite_cluster::{NodeStatus, PullPlan};
use zeolite_mirror::{
    Connector, End, LoginSigner, Mirror, Mode, Phase, Progress, Proxy, RelayAddress, Settings,
    Target,
};
use zeolite_policy::Decision;

use super::requests::{NodeRequest, PATH, StatusAnswer};
use super::{Node, blocking};
use crate::data_dir::secret_key::SecretKey;
use crate::ingest::Upstream;
use crate::jobs::mirrors::MirroredStore;
use crate::limits::COMPARE_RETRY_MAX;
use crate::server::Core;

/// Marks the URL of a WebSocket between nodes.
pub(crate) const NODE_QUERY: &str = "node";

pub(super) struct PeerNode {
    /// Its place in `NodeState`.
    pub(super) at: usize,
    pub(super) url: String,
    pub(super) requests: Connector,
    /// Makes the next poll come at once.
    pub(super) is_back: Notify,
    upstream: Connector,
    settings: Settings,
    signer: LoginSigner,
    store: MirroredStore,
}

/// The ways to another node, with the certificate authorities of `cluster.ca_file`.
#[derive(Clone)]
pub(super) struct PeerRoute {
    url: String,
    requests: Connector,
    upstream: Connector,
}

impl PeerRoute {
    pub(super) fn load(url: &str, cluster: &zeolite_cluster::Settings) -> anyhow::Result<Self> {
        let connector = |url: &str| {
            let address = RelayAddress::parse(url)?;
            let connector = Connector::new(address, cluster.ca_file.as_deref(), ANSWER_MAX)?;
            // A proxy of the environment is for the way out, not for the way between nodes.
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
        at: usize,
        PeerRoute { url, requests, upstream }: PeerRoute,
        cluster: &zeolite_cluster::Settings,
        secret: &Arc<SecretKey>,
        core: &Core,
    ) -> Self {
        let (secret, name) = (Arc::clone(secret), url.clone());
        Self {
            at,
            url: url.clone(),
            requests,
            is_back: Notify::new(),
            settings: Settings {
                url: upstream.address.clone(),
                mode: Mode::Negentropy,
                audit_s: cluster.audit_s,
                auth_key_file: cluster.key_file.clone(),
                ..Settings::default()
            },
            upstream,
            signer: Arc::new(move |_, challenge| secret.sign_login(&name, challenge)),
            store: MirroredStore::with_upstream(core, Upstream::node(&url), cluster.trust),
        }
    }

    pub(super) async fn poll(&self, node: &Node) {
        let (mut pulled, mut last_error) = (String::new(), None);
        for nth in 0_u64.. {
            let status = self.ask_status(node, nth == 0, &mut pulled).await;
            let error = status.as_ref().err().map(|error| format!("{error:#}"));
            match &error {
                _ if error == last_error => {}
                Some(reason) => tracing::warn!(node = self.url, reason, "a node is unreachable"),
                None => tracing::info!(node = self.url, "a node is reachable again"),
            }
            last_error = error;
            node.state.send_modify(|state| state.set_peer(self.at, status.ok()));
            let _elapsed = timeout(HEARTBEAT, self.is_back.notified()).await;
        }
    }

    /// Merges its decisions first, unless they are ours or those that were `pulled` last.
    async fn ask_status(
        &self,
        node: &Node,
        is_first: bool,
        pulled: &mut String,
    ) -> anyhow::Result<NodeStatus> {
        let StatusAnswer { status, digest } =
            node.ask(self, NodeRequest::Status { is_first }).await?;
        if digest != *pulled && digest != blocking(|| node.digest()).await {
            let mut decisions: Vec<Decision> = Vec::new();
            loop {
                let request = NodeRequest::Decisions { skip: decisions.len() };
                let page: Vec<_> = node.ask(self, request).await?;
                if page.is_empty() {
                    break;
                }
                decisions.extend(page);
            }
            blocking(|| node.merge(&decisions)).await?;
        }
        // If its decisions changed between two pages, so has its digest.
        *pulled = digest;
        Ok(status)
    }

    /// Does what the plan for this node says.
    pub(super) async fn pull_events(&self, node: &Node) {
        loop {
            let plan = node.state.borrow().plan(self.at);
            let is_following = matches!(plan, PullPlan::Follow { .. });
            tokio::select! {
                () = node.until(|state| state.plan(self.at) != plan) => {}
                () = self.follow(node), if is_following => {}
                () = self.compare(node), if plan == PullPlan::Compare => {}
            }
            if is_following {
                node.state.send_modify(|state| state.set_followed(self.at, false));
            }
        }
    }

    /// Returns when the connection is lost. The mirror itself would wait up to a minute.
    async fn follow(&self, node: &Node) {
        let end = self
            .run_mirror(node, self.settings.clone(), |progress| {
                let is_live = progress.phase == Phase::Live;
                node.state.send_modify(|state| state.set_followed(self.at, is_live));
            })
            .await;
        tracing::warn!(node = self.url, %end, "the mirror of a node has ended");
        self.is_back.notify_one();
        sleep(HEARTBEAT).await;
    }

    async fn compare(&self, node: &Node) {
        let mut pause = HEARTBEAT;
        loop {
            let comparison = node.state.borrow().comparison(self.at);
            let mut settings = Settings { once: true, ..self.settings.clone() };
            if node.state.borrow().is_up_to_date(self.at) {
                // Nodes reach their size bound at different times. Each audit would fetch and refuse
                // all that only this node has removed.
                settings.filter.since = node.app.policy.current().floor;
            }
            match self.run_mirror(node, settings, |_| {}).await {
                End::Converged => {
                    return node.state.send_modify(|state| state.compared(self.at, comparison));
                }
                end => tracing::warn!(node = self.url, %end, "a comparison failed"),
            }
            sleep(pause).await;
            pause = COMPARE_RETRY_MAX.min(pause * 2);
        }
    }

    /// Runs a mirror for one connection. Dropping the future stops it in order.
    async fn run_mirror(&self, node: &Node, settings: Settings, report: impl Fn(&Progress)) -> End {
        let (sender, mut reports) = watch::channel(Progress::default());
        let mirror = Mirror {
            upstream: self.upstream.clone(),
            target: Target::Store(self.store.clone()),
            settings,
            signer: Some(Arc::clone(&self.signer)),
            progress: sender,
        };
        let stop = node.stopping.child_token();
        let (task, _stops) = (tokio::spawn(mirror.run(stop.clone())), stop.drop_guard());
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
    }
}
