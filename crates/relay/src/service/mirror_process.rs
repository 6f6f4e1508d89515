//! The control socket of `zeolite-mirror`, which answers only `status`.
//!
//! It uses the relay's protocol but a different file name, because every release of the CLI assumes
//! that `control.sock` belongs to a relay.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::commands::ControlServer;
use super::control::{ControlSocket, MirrorSummary, PolicyRefusal, Problem, Request};
use crate::http::Monitor;
use crate::mirrors::{MirrorStatus, is_connected};
use crate::server::Core;
use crate::upkeep::retention::size_limit::SizeUsage;

/// What `status` shows of a running `zeolite-mirror`. Other releases read it, so all fields have defaults.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MirrorProcess {
    pub version: String,
    pub process: u32,
    pub uptime_s: u64,
    /// Set if the store rejects all events, or if a mirror is disconnected or incomplete.
    pub fault: Option<String>,
    pub mirrors: Vec<MirrorSummary>,
    pub policy_refusals: Vec<PolicyRefusal>,
    pub problems: Vec<Problem>,
    pub size_limit: Option<SizeUsage>,
}

impl MirrorProcess {
    /// Whether `zeolite-mirror` runs on the store in `dir`.
    pub fn is_running(dir: &Path) -> anyhow::Result<bool> {
        ControlSocket::Mirror.is_listening(dir)
    }

    /// Fetches the status of the mirror running on `dir`. Fails if none responds in time.
    pub fn ask(dir: &Path) -> anyhow::Result<Self> {
        ControlSocket::Mirror.request_with_timeout(dir, &Request::Status)
    }
}

/// Removes the socket when it is dropped, which must happen while the store is still locked.
pub struct StatusSocket(PathBuf);

impl StatusSocket {
    /// Binds the socket, and serves status requests until the core stops.
    pub fn open(core: &Core, mirrors: Vec<MirrorStatus>) -> Self {
        let metrics = Arc::clone(&core.app().metrics);
        let refusals = Arc::clone(&core.inherited().policy_refusals);
        let (store, policy) = (core.store().clone(), Arc::clone(&core.app().policy));
        let monitor = Monitor::new(&metrics, Some(core), None);
        let answer = move |request: Request| {
            let Request::Status = request else { bail!("zeolite-mirror answers only `status`") };
            monitor.report_health_problems();
            Ok(json!(MirrorProcess {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                process: std::process::id(),
                uptime_s: metrics.started.elapsed().as_secs(),
                fault: monitor.health_error().or_else(|| mirrors.iter().find_map(health_error)),
                mirrors: mirrors.iter().map(MirrorSummary::standalone).collect(),
                policy_refusals: refusals.list(),
                problems: metrics.problems.list().into_iter().map(with_mirror_remedy).collect(),
                size_limit: SizeUsage::current(&store, &policy, &metrics),
            }))
        };
        let listener = ControlSocket::Mirror.listen(&core.config().db);
        let stopping = core.stopping().clone();
        core.spawn(async move {
            let mut commands = ControlServer::default();
            loop {
                let (caller, request) = commands.next(listener.as_ref()).await;
                caller.respond(request.and_then(&answer), &stopping).await;
            }
        });
        Self(core.config().db.clone())
    }
}

impl Drop for StatusSocket {
    fn drop(&mut self) {
        ControlSocket::Mirror.remove(&self.0);
    }
}

/// Replaces remedies that need a running relay, such as `reload` and `admin`.
fn with_mirror_remedy(problem: Problem) -> Problem {
    let remedy = match problem.condition.as_str() {
        "history_shrinking" | "write_budget_spent" => {
            "Raise `store.events_bytes_max` or narrow the filter, and restart the mirror."
                .to_owned()
        }
        _ => problem
            .remedy
            .replace("and reload", "and restart the mirror")
            .replace("stop the relay", "stop the mirror")
            .replace("The relay", "The mirror"),
    };
    Problem { remedy, ..problem }
}

fn health_error(mirror: &MirrorStatus) -> Option<String> {
    let progress = mirror.progress.borrow();
    let name = &mirror.settings.name;
    // Disconnected without an error means that it is still starting, or has finished.
    if !is_connected(&progress) && progress.trouble.is_some() {
        return Some(format!("mirror {name} is disconnected"));
    }
    progress.is_incomplete().then(|| format!("mirror {name} is incomplete"))
}
