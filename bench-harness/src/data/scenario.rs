//! Scenarios as data: what runs on which events, and how the results are shown.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde::Deserialize;

/// In the order of the report.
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
    include_str!("../../scenarios/visits.toml"),
    include_str!("../../scenarios/visits-private.toml"),
    include_str!("../../scenarios/visits-paged-in.toml"),
    include_str!("../../scenarios/visits-memory.toml"),
    include_str!("../../scenarios/day.toml"),
    include_str!("../../scenarios/day-apps.toml"),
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
    include_str!("../../scenarios/bulk-read.toml"),
    include_str!("../../scenarios/transfer.toml"),
    include_str!("../../scenarios/reconcile.toml"),
    include_str!("../../scenarios/connections.toml"),
    include_str!("../../scenarios/crash.toml"),
    include_str!("../../scenarios/soak.toml"),
];

/// The scenario whose store has been turned over by its size limit, instead of imported.
pub(crate) const AGED: &str = "disk-aged";

pub(crate) const GROWTH: &str = "growth";

/// Scenarios that use zeolite's own commands and settings.
pub(crate) const ZEOLITE_ONLY: &[&str] = &[GROWTH, AGED, "disk-beside"];

/// Everything, but not the short runs.
pub const ALL: &str = "all";

/// Everything small.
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
    /// Seconds that one measurement may take.
    pub timeout_s: u64,
    pub rounds: u32,
    pub corpus: Option<CorpusChoice>,
    /// Whether relays run with the `[private_kinds]` of their engine files.
    #[serde(default)]
    pub private_kinds: bool,
    #[serde(default)]
    pub run: Vec<Run>,
    /// Seconds after which the relay is killed and started again while the load continues.
    #[serde(default)]
    pub kill_at_s: Vec<u64>,
    /// How a sync finds the difference, whatever the command line says.
    pub mechanism: Option<Mechanism>,
    /// For relays that have no command for `mechanism`.
    pub fallback_mechanism: Option<Mechanism>,
    /// The only relay that a sync copies from.
    pub source: Option<String>,
    /// Whether the last row also gets its rate and cost up to the moment at which the relay is idle.
    #[serde(default)]
    pub until_idle: bool,
    pub column: Vec<Column>,
    #[serde(default)]
    pub comparison: Vec<Comparison>,
    #[serde(default)]
    pub summary: Vec<SummaryLine>,
    #[serde(default)]
    pub plot: Vec<Plot>,
    /// Explains the figures and their limits: printed under the table.
    pub analysis: String,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// A driver of the load generator runs against a relay.
    #[default]
    Load,
    /// NDJSON goes into a store and out of it. With a `memory_percent`, the store is filled first, and
    /// each `[[run]]` names a job on it, as in `disk.toml`.
    Transfer,
    /// One relay mirrors another, in all pairs.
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
    /// Instead of the one that `--corpus` names.
    pub shape: Option<String>,
    pub events: u64,
    /// In the set `short`.
    pub events_short: Option<u64>,
    /// Whether the events are in the store before the relay starts.
    #[serde(default)]
    pub import: bool,
    /// Whether clients publish them, instead of the relay's import command.
    #[serde(default)]
    pub over_sockets: bool,
    /// Whether the relay starts right after the import, with the work that this leaves to it.
    #[serde(default)]
    pub unsettled: bool,
    /// Memory of the relay, its cached files included, in per cent of the size of its store.
    pub memory_percent: Option<u64>,
    /// For a load that only reads: the relay gets the imported store itself instead of a copy, with
    /// so much of it in the page cache.
    pub cache: Option<Cache>,
}

impl CorpusChoice {
    /// Whether the relay starts on a filled store that it must never read from disk.
    pub(crate) fn is_in_memory(&self) -> bool {
        let is_cached = self.cache.map_or(self.import, |cache| cache == Cache::Full);
        is_cached && !self.unsettled && self.memory_percent.is_none()
    }
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Cache {
    /// Its files were read from beginning to end, for which the kernel may use large pages.
    Full,
    Empty,
}

/// One start of the load generator, against a relay that was just started.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// Whether it takes part in the set `short` only, or in all others. Without it, in all.
    pub short: Option<bool>,
    /// What follows `zeolite-load run`, with `{corpus}` for the scenario's corpus.
    pub load: String,
    /// Follows the name of each case, where two runs would give the same names.
    pub label: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Column {
    /// With the unit.
    pub head: String,
    /// Where a row has the value: `latencies.delivery.p50_us`, `figures.events_per_s`.
    pub value: String,
    #[serde(default = "one")]
    pub scale: f64,
    #[serde(default)]
    pub digits: usize,
    /// Whether it is left out of a table in which no row has the value.
    #[serde(default)]
    pub optional: bool,
}

impl Column {
    /// Whether it shows what was asked for, which does not vary.
    pub fn is_parameter(&self) -> bool {
        self.value.starts_with("params.")
    }
}

fn one() -> f64 {
    1.0
}

/// A table that compares the relays by one cost, with ratios.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Comparison {
    pub of: Column,
    /// Further values of the first relay.
    #[serde(default)]
    pub beside: Vec<Column>,
}

/// A line of the summary: one figure, for all relays.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SummaryLine {
    /// With the unit.
    pub what: String,
    pub case: String,
    pub value: String,
    #[serde(default = "one")]
    pub scale: f64,
    /// Scenario files may have it; no report shows it.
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
    /// A value against a parameter, a line for each engine.
    Line {
        x: String,
        x_label: String,
        y: String,
        y_label: String,
        #[serde(default = "one")]
        scale: f64,
    },
    /// The percentiles of a latency, a line for each engine.
    Curve { case: String, latency: String },
    /// A value of every row, a bar for each engine.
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

    /// Whether a set, or the scenario's own name, asks for it.
    pub fn is_in(&self, set: &str) -> bool {
        set == ALL || set == self.name || self.sets.iter().any(|own| own == set)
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
