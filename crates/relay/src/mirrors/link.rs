//! The way from a mirror to the core that takes its events. A reload replaces that core.

use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::config::{Config, RulesDigest};
use crate::server::{AppState, Core};

/// The core of a mirror at one moment.
#[derive(Clone)]
pub(super) struct CoreLink {
    /// During a pause this is the configuration of the core before it.
    pub(super) config: Arc<Config>,
    pub(super) rules: Arc<RulesDigest>,
    /// `None` during a pause.
    pub(super) lease: Option<Lease>,
}

/// The right to submit events to a core. The core's threads cannot end while one exists.
#[derive(Clone)]
pub(super) struct Lease {
    pub(super) app: Arc<AppState>,
    /// The holder must drop the lease when this is cancelled.
    pub(super) recalled: CancellationToken,
    _counted: TaskTrackerToken,
}

/// Hands out the leases of one core.
#[derive(Default)]
pub(super) struct Leases {
    recalled: CancellationToken,
    holders: TaskTracker,
}

impl CoreLink {
    pub(super) fn paused(core: &Core) -> Self {
        Self {
            config: Arc::clone(core.config()),
            rules: Arc::clone(core.rules_digest()),
            lease: None,
        }
    }

    /// Waits for the end of a pause. `None` if the mirror was stopped during it.
    pub(super) async fn serving(link: &watch::Receiver<Self>) -> Option<(Arc<Config>, Lease)> {
        let mut link = link.clone();
        let serving = link.wait_for(|link| link.lease.is_some()).await.ok()?.clone();
        Some((serving.config, serving.lease?))
    }
}

impl Leases {
    pub(super) fn link(&self, core: &Core) -> CoreLink {
        let lease = Lease {
            app: Arc::clone(core.app()),
            recalled: self.recalled.clone(),
            _counted: self.holders.token(),
        };
        CoreLink { lease: Some(lease), ..CoreLink::paused(core) }
    }

    /// Returns when all leases are dropped. From then on no mirror adds events to the core.
    pub(super) async fn recall(self) {
        self.recalled.cancel();
        self.holders.close();
        self.holders.wait().await;
    }
}
