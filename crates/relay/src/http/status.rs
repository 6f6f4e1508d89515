//! What the `status` command shows of a running relay.

use serde::{Deserialize, Serialize};

use super::HttpState;
use crate::mirrors::summary::MirrorSummary;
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
}

impl HttpState {
    pub(crate) fn status(&self, app: &AppState, addr: std::net::SocketAddr) -> RelayStatus {
        RelayStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            process: std::process::id(),
            uptime_s: app.metrics.started.elapsed().as_secs(),
            url: format!("{}://{addr}", self.config.tls.scheme()),
            fault: self.monitor.fault(),
            clients: app.registry.len(),
            clients_max: app.registry.connections_max(),
            mirrors: self.mirrors.iter().map(MirrorSummary::new).collect(),
        }
    }
}
