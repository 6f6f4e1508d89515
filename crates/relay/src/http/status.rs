//! The data that the `status` command reports about a running relay.

pub(super) mod checks;

use serde::{Deserialize, Serialize};
use serde_json::json;
use zeolite_policy::RetentionRule;
use zeolite_settings::{Setting, Table, Value};

use super::{HttpState, metrics_port};
use crate::admin::AccessSummary;
use crate::ingest::plugin::PolicyRefusal;
use crate::metrics::problems::Problem;
use crate::mirrors::summary::MirrorSummary;
use crate::server::AppState;
use crate::system::clock;
use crate::upkeep::retention::size_limit::SizeUsage;

/// A running relay's report to the `status` command.
#[derive(Debug, Serialize, Deserialize)]
pub struct RelayStatus {
    pub version: String,
    pub process: u32,
    pub uptime_s: u64,
    /// The relay's listen address, as a WebSocket URL.
    pub url: String,
    /// Where the metrics are served, if anywhere.
    pub metrics_url: Option<String>,
    /// The reason that `/health` is failing, if it is.
    pub fault: Option<String>,
    pub clients: usize,
    pub clients_max: usize,
    pub mirrors: Vec<MirrorSummary>,
    /// The causes of the warning-level `problems`, such as limits that are too high for the
    /// machine, or a mirror that uploads members-only events.
    pub warnings: Vec<String>,
    /// Who may read and write.
    pub access: AccessSummary,
    /// Settings whose value in the configuration file differs from the running value.
    pub unapplied_settings: Vec<String>,
    /// Why the relay would fail to start with the current configuration file, if it would.
    pub config_error: Option<String>,
    /// Rejections by write policy plugins since the process started, most frequent first.
    pub policy_refusals: Vec<PolicyRefusal>,
    /// The current problems: errors first, then warnings.
    pub problems: Vec<Problem>,
    /// With a size limit, the age in seconds of the oldest evictable event, ignoring the oldest 1%.
    pub history_s: Option<u64>,
    /// The size limit in force, and its use. `None` without a limit.
    pub size_limit: Option<SizeUsage>,
    retention: Vec<serde_json::Value>,
}

impl RelayStatus {
    /// The `[[retention]]` rules in force. `None` if this release cannot read one of them.
    pub fn retention_rules(&self) -> Option<Vec<RetentionRule>> {
        self.retention.iter().map(read_rule).collect()
    }
}

/// Parses a serialised rule as if it were a `[[retention]]` table.
fn read_rule(fields: &serde_json::Value) -> Option<RetentionRule> {
    let mut rule = RetentionRule::default();
    for Setting { name, mut set, .. } in rule.settings("") {
        if !fields[name].is_null() {
            set(&Value::deserialize(&fields[name]).ok()?).ok()?;
        }
    }
    Some(rule)
}

impl HttpState {
    pub(crate) fn status(&self, app: &AppState) -> RelayStatus {
        self.check_problems(app);
        let history_since = app.journal.as_ref().and_then(|journal| journal.history_since());
        RelayStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            process: std::process::id(),
            uptime_s: app.metrics.started.elapsed().as_secs(),
            url: format!("{}://{}", self.config.tls.scheme(), self.addrs.clients),
            metrics_url: self.addrs.metrics.map(metrics_port::url),
            fault: self.monitor.health_error(),
            clients: app.registry.len(),
            clients_max: app.registry.connections_max(),
            mirrors: self.mirrors.iter().map(MirrorSummary::new).collect(),
            access: self.admin.access(),
            warnings: app.metrics.problems.warnings(),
            problems: app.metrics.problems.list(),
            unapplied_settings: Vec::new(),
            config_error: None,
            history_s: history_since.map(|since| clock::steady().0.saturating_sub(since.0)),
            size_limit: SizeUsage::current(&app.store, &app.policy, &app.metrics),
            retention: self.config.retention.iter().map(|rule| json!(rule)).collect(),
            policy_refusals: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::PubKey;

    use super::*;

    #[test]
    fn retention_rule_survives_serialisation() {
        let rule = RetentionRule {
            kinds: vec!["1".parse().unwrap(), "1000-1999".parse().unwrap()],
            authors: [PubKey([1; 32])].into(),
            except_kinds: vec!["1059".parse().unwrap()],
            except_authors: [PubKey([2; 32])].into(),
            age_s_max: Some(86_400),
        };
        for rule in [rule, RetentionRule::default()] {
            assert_eq!(read_rule(&json!(rule)), Some(rule));
        }
    }
}
