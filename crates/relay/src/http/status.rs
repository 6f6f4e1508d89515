//! What the `status` command shows of a running relay.

pub(super) mod checks;

use serde::{Deserialize, Serialize};

use super::HttpState;
use crate::admin::AccessSummary;
use crate::ingest::plugin::PolicyRefusal;
use crate::metrics::problems::Problem;
use crate::mirrors::summary::MirrorSummary;
use crate::server::AppState;
use crate::system::clock;

#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RelayStatus {
    pub version: String,
    pub process: u32,
    pub uptime_s: u64,
    /// Where it listens.
    pub url: String,
    /// Why `/health` does not answer 200.
    pub fault: Option<String>,
    pub clients: usize,
    pub clients_max: usize,
    pub mirrors: Vec<MirrorSummary>,
    /// The causes of those `problems` that are warnings, such as settings that do not fit the store or the
    /// machine, and what leaves a members-only relay through its mirrors.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// `None` from a relay of a release without it.
    #[serde(default)]
    pub access: Option<AccessSummary>,
    /// The keys by which the relay's configuration file differs from what is in force.
    #[serde(default)]
    pub unapplied_settings: Vec<String>,
    /// Why a relay would not start with that file.
    #[serde(default)]
    pub config_error: Option<String>,
    /// What policy programs have kept out of the store since the process began, the most frequent first.
    #[serde(default)]
    pub policy_refusals: Vec<PolicyRefusal>,
    /// What affects users now, and then the early warnings.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// With a size limit: for how many seconds the evictable events reach back, except for the oldest 1%.
    #[serde(default)]
    pub history_s: Option<u64>,
}

impl HttpState {
    pub(crate) fn status(&self, app: &AppState, addr: std::net::SocketAddr) -> RelayStatus {
        self.check_problems(app);
        let history_since = app.journal.as_ref().and_then(|journal| journal.history_since());
        RelayStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            process: std::process::id(),
            uptime_s: app.metrics.started.elapsed().as_secs(),
            url: format!("{}://{addr}", self.config.tls.scheme()),
            fault: self.monitor.fault(),
            clients: app.registry.len(),
            clients_max: app.registry.connections_max(),
            mirrors: self.mirrors.iter().map(MirrorSummary::new).collect(),
            access: Some(self.admin.access()),
            warnings: app.metrics.problems.warnings(),
            problems: app.metrics.problems.list(),
            unapplied_settings: Vec::new(),
            config_error: None,
            history_s: history_since.map(|since| clock::steady().0.saturating_sub(since.0)),
            policy_refusals: Vec::new(),
        }
    }
}
