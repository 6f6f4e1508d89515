//! Fills a section of the template `figures.md.in` with the tables of a run.

use anyhow::{Context, bail, ensure};

use super::plan::{DAY, DISK, DISK_APPS, SYNC_SLOW};
use super::tables::{Measure, Rows, Table};
use super::{CORPUS, OURS, RELAYS};
use crate::locked::LOCKED;
use crate::report::{Group, groups};
use crate::results::Results;
use crate::scenario::Scenario;
use crate::{engine, plot};

pub(super) const TEMPLATE: &str = include_str!("../../figures.md.in");

pub(super) const MEMORY: Measure = Measure::megabytes("memory, MB", "usage.anonymous_peak_bytes");
pub(super) const SECONDS: Measure = Measure::less("seconds", "figures.seconds");

/// What a section shows of a run.
#[derive(Default)]
pub(super) struct Content {
    /// By their placeholders in the template.
    pub(super) tables: Vec<(&'static str, Table)>,
    pub(super) headlines: Vec<String>,
}

impl Content {
    pub(super) fn of(tables: impl Into<Vec<(&'static str, Table)>>) -> Self {
        Self { tables: tables.into(), headlines: Vec::new() }
    }
}

pub(super) type MakeContent = fn(&Run<'_>) -> anyhow::Result<Content>;

/// A section in Markdown.
#[derive(Default)]
pub(super) struct Rendered {
    pub(super) text: String,
    pub(super) headlines: Vec<String>,
    /// File names and SVG.
    pub(super) pictures: Vec<(String, String)>,
}

pub(super) struct Run<'a> {
    groups: &'a [Group<'a>],
}

impl<'a> Run<'a> {
    pub(super) fn rows(&self, scenario: &'a str) -> Rows<'a> {
        let groups = self.groups.iter().filter(|group| group.scenario == scenario).collect();
        Rows { scenario, groups }
    }
}

/// Fails if a row did not pass or is missing: the page has no gaps.
pub(super) fn render(
    template: &str,
    results: &Results,
    scenarios: &[Scenario],
    make_content: MakeContent,
) -> anyhow::Result<Rendered> {
    ensure!(results.info.complete, "the run did not come to its end");
    let mut groups = groups(&results.rows);
    groups.retain(|group| scenarios.iter().any(|scenario| scenario.name == group.scenario));
    groups.retain(|group| RELAYS.contains(&group.engine));
    // The case of a sync is its source.
    let is_engine = |name: &str| results.info.engines.iter().any(|engine| engine.name == name);
    groups.retain(|group| RELAYS.contains(&group.case) || !is_engine(group.case));
    // These loads do not wait for a slow relay, and may overload a peer.
    let may_fail =
        |group: &Group<'_>| [DAY, DISK].contains(&group.scenario) && group.engine != OURS;
    for group in groups.iter().filter(|group| !may_fail(group)) {
        if let Some(failure) = group.failure() {
            bail!("{} {} {}: {failure}", group.engine, group.scenario, group.case);
        }
    }
    let run = Run { groups: &groups };
    let content = make_content(&run)?;
    let rounds = scenarios.iter().map(|scenario| run.rows(&scenario.name).rounds()).collect();
    let mut values =
        vec![("measured", circumstances(results, &groups)), ("rounds", describe_rounds(rounds))];
    values.extend(content.tables.iter().map(|(name, table)| (*name, table.markdown())));
    let mut text = engine::fill(template, &values);
    let mut pictures = Vec::new();
    for scenario in scenarios {
        let rows = run.rows(&scenario.name);
        ensure!(!rows.groups.is_empty(), "{} was not measured", scenario.name);
        text = engine::fill(
            &text,
            &[(&format!("command {}", scenario.name), command(scenario, &rows))],
        );
        for plot in &scenario.plot {
            let name = format!("{}.svg", plot.name);
            if text.contains(&format!("]({name})")) {
                let svg = plot::draw(plot, &rows.groups)?;
                pictures.push((name, svg.with_context(|| format!("{} is empty", plot.name))?));
            }
        }
    }
    Ok(Rendered { text, headlines: content.headlines, pictures })
}

fn circumstances(results: &Results, groups: &[Group<'_>]) -> String {
    let info = &results.info;
    let rows = || groups.iter().flat_map(|group| &group.rows);
    let relays = info.engines.iter().filter(|relay| rows().any(|row| row.engine == **relay));
    let versions: Vec<&str> = relays.map(|relay| relay.version.as_str()).collect();
    let stores = match rows().filter_map(|row| row.report.params.get(LOCKED)?.as_bool()).min() {
        Some(true) => " The stores were locked in memory.",
        Some(false) => " The stores were not locked in memory, but no row read them from disk.",
        None => "",
    };
    format!("{}\nRelays: {}.{stores}", info.machine.measured_on(&info.date), versions.join(", "))
}

/// Says whether a section's values are medians, given the number of rounds of each of its scenarios.
fn describe_rounds(mut rounds: Vec<u32>) -> String {
    rounds.dedup();
    match rounds[..] {
        [1] => "Each value comes from a single round.".to_owned(),
        [count] => format!("Each value is the median of {count} rounds."),
        _ => "The number of rounds differs between the scenarios; see their commands.".to_owned(),
    }
}

/// The command that repeats a scenario alone, with the size, the rounds and the relays of its rows.
fn command(scenario: &Scenario, rows: &Rows<'_>) -> String {
    let rounds = rows.rounds();
    let mut recipe = match (rows.scenario, rows.events()) {
        ("sync", Some(events)) => format!("bench-sync {events}"),
        (SYNC_SLOW, Some(events)) => format!("bench-sync-slow {events}"),
        (name @ (DISK | DISK_APPS), Some(events)) => {
            format!("bench {name} --out DIR --events {events}")
        }
        (name, Some(events)) => format!("bench {name} --events {events}"),
        (name, None) => format!("bench {name}"),
    };
    let has_own_shape = scenario.corpus.as_ref().is_some_and(|choice| choice.shape.is_some());
    if let Some(corpus) = rows.corpus()
        && !has_own_shape
        && corpus.shape != CORPUS
    {
        recipe += &format!(" --corpus {}", corpus.shape);
    }
    format!("just {recipe} --rounds {rounds} --engine {}", rows.relays().join(","))
}
