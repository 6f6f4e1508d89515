//! What the `status` command shows of a running relay.

use serde::{Deserialize, Serialize};

use super::HttpState;
use crate::mirrors::MirrorStatus;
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

#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirrorSummary {
    pub name: String,
    /// Its direction, upstream and phase.
    pub state: String,
    pub stored: u64,
    pub sent: u64,
    pub last_trouble: Option<String>,
    /// What its latest catch-up has left incomplete, with the next step.
    pub missing: Vec<String>,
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
            mirrors: self.mirrors.iter().map(summary).collect(),
        }
    }
}

fn summary(mirror: &MirrorStatus) -> MirrorSummary {
    let state = mirror.state();
    let progress = mirror.progress.borrow();
    let failures = progress.findings.iter().filter(|finding| finding.is_failure);
    MirrorSummary {
        name: mirror.settings.name.clone(),
        state,
        stored: progress.counts.stored,
        sent: progress.counts.sent,
        last_trouble: progress.trouble.clone(),
        missing: failures.map(|it| format!("{}; next: {}", it.what, it.advice)).collect(),
    }
}
