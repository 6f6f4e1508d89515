//! What the `status` command shows of a running relay.

use serde::{Deserialize, Serialize};

use super::HttpState;
use crate::admin::AccessSummary;
use crate::ingest::plugin::PolicyRefusal;
use crate::mirrors::summary::MirrorSummary;
use crate::mirrors::{MirrorStatus, upload_warning};
use crate::server::AppState;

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
    /// What leaves a members-only relay through its mirrors, and settings that do not fit the store or
    /// the machine.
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
}

impl HttpState {
    pub(crate) fn status(&self, app: &AppState, addr: std::net::SocketAddr) -> RelayStatus {
        let warning = |mirror: &MirrorStatus| upload_warning(&self.config, &mirror.settings);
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
            warnings: self.mirrors.iter().filter_map(warning).collect(),
            unapplied_settings: Vec::new(),
            config_error: None,
            policy_refusals: Vec::new(),
        }
    }
}
