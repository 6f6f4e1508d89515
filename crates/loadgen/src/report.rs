//! Scenario results, which `zeolite-load` prints as one JSON line per row.
//!
//! A row is one case of a scenario, such as `live` with 1,000 subscribers. It holds the inputs
//! (`params`), the measurements (`figures`, `latencies`) and the correctness checks (`checks`). A
//! row with a failed check is still reported, with the reason.
//!
//! Metric names end with their unit: `events_per_s`, `bytes_per_event`, `first_event_us`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A result row: the measurements and checks for one case of a scenario.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The scenario's name, as on the command line: `live`.
    pub scenario: String,
    /// The case's name, such as `n=1000`, `4x200 again` or `thread`. Unique within a run.
    pub case: String,
    /// Whether the case passed. The measurements are valid only if it did.
    pub status: Status,
    /// Why the scenario could not be finished. Present exactly when `status` is `error`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The parameters: numbers of sockets, events, rates.
    pub params: BTreeMap<String, Value>,
    /// Start and end of the measured phase, excluding setup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<Window>,
    /// Scalar metrics by name, such as `events_per_s`.
    pub figures: BTreeMap<String, f64>,
    /// Latency distributions by name, such as `delivery`, `ok` and `eose`.
    pub latencies: BTreeMap<String, Latency>,
    /// The correctness checks, both passed and failed.
    pub checks: Vec<Check>,
    /// Caveats that don't invalidate the result.
    pub warnings: Vec<String>,
    /// The load generator's resource usage during the measured phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load: Option<Cost>,
    /// The relay's resource usage during the measured phase, if its PID is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay: Option<Cost>,
}

/// The outcome of one case of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// All checks passed.
    #[default]
    Passed,
    /// The case completed, but the relay's responses failed a check.
    Failed,
    /// The case was aborted by an error.
    Error,
}

/// Start and end of the measured phase, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Window {
    pub from_unix_ms: u64,
    pub to_unix_ms: u64,
}

/// A latency distribution, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    pub count: u64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    /// Points on the cumulative distribution, for plotting.
    pub curve: Vec<Percentile>,
}

/// A point on a latency curve: `share` (0 to 1) of the samples took at most `us` microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Percentile {
    pub share: f64,
    pub us: f64,
}

/// A correctness check, with its expected and actual values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The name of the check: `deliveries`, `duplicates`, `eose`.
    pub name: String,
    pub expected: String,
    pub found: String,
    pub passed: bool,
}

/// A process's CPU time during the measured phase, and its memory use at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cost {
    pub user_s: f64,
    pub system_s: f64,
    /// User plus system CPU time, divided by the number of events or deliveries.
    pub cpu_us_per_event: f64,
    pub rss_bytes: u64,
    /// Resident memory that is not file-backed. Unlike `rss_bytes`, it excludes a mapped store.
    pub anonymous_bytes: u64,
    /// What the machine's disks wrote during the measured phase, on behalf of any process.
    pub written_bytes: u64,
}
