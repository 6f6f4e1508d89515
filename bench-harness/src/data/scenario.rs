//! Schema of the scenario files, which define a workload, its corpus and its report layout.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde::Deserialize;

/// The built-in scenario files, in report order.
const BUILT_IN: &[&str] = &[
    include_str!("../../scenarios/sync.toml"),
    include_str!("../../scenarios/sync-paged.toml"),
    include_str!("../../scenarios/sync-auto.toml"),
    include_str!("../../scenarios/first-copy.toml"),
    include_str!("../../scenarios/fanout-scaling.toml"),
    include_str!("../../scenarios/fanout-broadcast.toml"),
    include_str!("../../scenarios/churn.toml"),
    include_str!("../../scenarios/slow.toml"),
    include_str!("../../scenarios/ingest.toml"),
    include_str!("../../scenarios/publish.toml"),
    include_str!("../../scenarios/apps.toml"),
    include_str!("../../scenarios/simple.toml"),
    include_str!("../../scenarios/inbox.toml"),
    include_str!("../../scenarios/query.toml"),
    include_str!("../../scenarios/query-deflate.toml"),
    include_str!("../../scenarios/messenger.toml"),
    include_str!("../../scenarios/search.toml"),
    include_str!("../../scenarios/memory.toml"),
    include_str!("../../scenarios/disk.toml"),
    include_str!("../../scenarios/disk-apps.toml"),
    include_str!("../../scenarios/disk-aged.toml"),
    include_str!("../../scenarios/disk-beside.toml"),
    include_str!("../../scenarios/growth.toml"),
    include_str!("../../scenarios/transfer.toml"),
    include_str!("../../scenarios/reconcile.toml"),
    include_str!("../../scenarios/connections.toml"),
    include_str!("../../scenarios/crash.toml"),
    include_str!("../../scenarios/soak.toml"),
];

/// The scenario whose store is fragmented by eviction, rather than freshly imported.
pub(crate) const AGED_SCENARIO: &str = "disk-aged";

pub(crate) const GROWTH_SCENARIO: &str = "growth";

/// Scenarios that use zeolite's own commands and settings.
pub(crate) const ZEOLITE_ONLY: &[&str] = &[GROWTH_SCENARIO, AGED_SCENARIO, "disk-beside"];

/// The set of all scenarios, at full size.
pub const ALL: &str = "all";

/// The set of scaled-down scenarios for a quick run.
pub const SHORT: &str = "short";

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub name: String,
    pub title: String,
    #[serde(default)]
    pub kind: Kind,
    #[serde(default)]
    pub sets: Vec<String>,
    /// Timeout for one measurement, in seconds.
    pub timeout_s: u64,
    pub rounds: u32,
    pub corpus: Option<CorpusChoice>,
    /// Whether to apply each engine's `[private_kinds]`, so that reading gift wraps needs auth.
    #[serde(default)]
    pub private_kinds: bool,
    #[serde(default)]
    pub run: Vec<Run>,
    /// Seconds after which the relay is killed and started again while the load continues.
    #[serde(default)]
    pub kill_at_s: Vec<u64>,
    /// The sync mechanism to measure. Overrides `--mechanism`.
    pub mechanism: Option<Mechanism>,
    /// The sync mechanism to use for relay pairs that don't support `mechanism`.
    pub fallback_mechanism: Option<Mechanism>,
    /// Restricts a sync scenario to this source relay.
    pub source: Option<String>,
    /// Whether the last row also reports throughput and CPU time including background work.
    #[serde(default)]
    pub until_idle: bool,
    pub column: Vec<Column>,
    #[serde(default)]
    pub comparison: Vec<Comparison>,
    #[serde(default)]
    pub summary: Vec<SummaryLine>,
    #[serde(default)]
    pub plot: Vec<Plot>,
    /// Commentary on the results and their limitations, printed below the table.
    pub analysis: String,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Runs a load generator workload against a relay.
    #[default]
    Load,
    /// Measures NDJSON import and export. If `memory_percent` is set, populates the store first and
    /// runs each `[[run]]` as a job on it, as in `disk.toml`.
    Transfer,
    /// Measures mirroring for every pair of source and sink relay.
    Sync,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Mechanism {
    /// NIP-77: compare sets, then fetch what is missing
    #[default]
    Negentropy,
    /// Page after page of REQ with `until`
    Paged,
    /// What the sink does by default
    Auto,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CorpusChoice {
    /// The type of corpus, such as `network-v2`. Overrides `--corpus`.
    pub shape: Option<String>,
    pub events: u64,
    /// Overrides `events` when running the `short` scenario set.
    pub events_short: Option<u64>,
    /// Whether the events are in the store before the relay starts.
    #[serde(default)]
    pub import: bool,
    /// Populates the store by publishing over WebSocket instead of running the import command.
    #[serde(default)]
    pub over_sockets: bool,
    /// Measures right after the import, without waiting for background work such as indexing.
    #[serde(default)]
    pub unsettled: bool,
    /// The relay's memory limit, including page cache, as a percentage of the store size.
    pub memory_percent: Option<u64>,
    /// The workload only reads, so the relay runs on the shared store instead of a copy. The store is
    /// preloaded by a sequential read, which lets the kernel use large pages.
    #[serde(default)]
    pub read_only: bool,
}

impl CorpusChoice {
    /// Whether the store is pre-populated and must stay in RAM throughout the measurement.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.import && !self.unsettled && self.memory_percent.is_none()
    }
}

/// One load generator invocation against a freshly started relay.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// `true` runs this only in the `short` set, `false` only outside it, and `None` always.
    pub short: Option<bool>,
    /// Arguments for `zeolite-load run`. `{corpus}` expands to the corpus path.
    pub load: String,
    /// Suffix for case names, to distinguish runs that would otherwise report the same names.
    pub label: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Column {
    /// Column heading, including the unit.
    pub head: String,
    /// Path of the value in a result row, such as `latencies.delivery.p50_us`.
    pub value: String,
    #[serde(default = "one")]
    pub scale: f64,
    #[serde(default)]
    pub digits: usize,
    /// Whether to omit the column if no row has a value for it.
    #[serde(default)]
    pub optional: bool,
}

impl Column {
    /// Whether the column shows an input parameter rather than a measured value.
    pub fn is_parameter(&self) -> bool {
        self.value.starts_with("params.")
    }
}

fn one() -> f64 {
    1.0
}

/// A table that compares one cost metric across relays, with ratios.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Comparison {
    pub of: Column,
    /// Extra columns, showing values for the first relay only.
    #[serde(default)]
    pub beside: Vec<Column>,
}

/// A row of the summary table, which shows one metric for every relay.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SummaryLine {
    /// Row label, including the unit.
    pub what: String,
    pub case: String,
    pub value: String,
    #[serde(default = "one")]
    pub scale: f64,
    /// Accepted in scenario files, but ignored.
    #[serde(default)]
    pub target: String,
}

#[derive(Clone, Debug, Deserialize)]
pub struct Plot {
    /// The file name without `.svg`.
    pub name: String,
    pub title: String,
    #[serde(flatten)]
    pub shape: Shape,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "shape", rename_all = "lowercase")]
pub enum Shape {
    /// Line chart of a metric against a parameter, with one line per relay.
    Line {
        x: String,
        x_label: String,
        y: String,
        y_label: String,
        #[serde(default = "one")]
        scale: f64,
    },
    /// Latency percentile chart, with one line per relay.
    Curve { case: String, latency: String },
    /// Bar chart of a metric, with one bar per case and relay.
    Bars { value: String, y_label: String },
}

impl Scenario {
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let scenario: Self = toml::from_str(text)?;
        let runs = !scenario.run.is_empty() || scenario.kind != Kind::Load;
        ensure!(runs, "a scenario needs a [[run]]");
        let corpus = scenario.corpus.is_some() || scenario.kind == Kind::Load;
        ensure!(corpus, "a scenario of this kind needs a corpus");
        Ok(scenario)
    }

    /// Whether `set` selects this scenario, either as a set name or as the scenario's name.
    pub fn is_in(&self, set: &str) -> bool {
        set == ALL || set == self.name || self.sets.iter().any(|own| own == set)
    }

    /// Whether the relay runs under a memory limit, which takes a cgroup.
    pub(crate) fn needs_cgroup(&self) -> bool {
        let limit = self.corpus.as_ref().and_then(|choice| choice.memory_percent);
        limit.is_some() || self.name == GROWTH_SCENARIO
    }

    pub fn runs_in(&self, set: &str) -> impl Iterator<Item = &Run> {
        let is_short = set == SHORT;
        self.run.iter().filter(move |run| run.short.is_none_or(|short| short == is_short))
    }
}

pub fn load(files: &[PathBuf]) -> anyhow::Result<Vec<Scenario>> {
    load_all(BUILT_IN, files, Scenario::parse)
}

pub(crate) fn load_all<T>(
    built_in: &[&str],
    files: &[PathBuf],
    parse: fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<T>> {
    let mut all = built_in.iter().map(|text| parse(text)).collect::<anyhow::Result<Vec<T>>>()?;
    for file in files {
        let name = file.display();
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {name}"))?;
        all.push(parse(&text).with_context(|| format!("{name} is not valid"))?);
    }
    Ok(all)
}
