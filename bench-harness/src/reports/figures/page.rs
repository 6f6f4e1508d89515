//! Fills a section of the template `figures.md.in` with the tables of a run.

use anyhow::{Context, bail, ensure};

use super::headlines::{self, Headline};
use super::plan::{
    DISK_APPS_SCENARIO, DISK_SCENARIO, MBIT_PER_S, ROUND_TRIP_MS, SLOW_PAGED_SCENARIO,
    SLOW_SYNC_SCENARIO, SMALL_RECONCILE_SCENARIO, UPLOAD_SCENARIO,
};
use super::provenance::Provenance;
use super::tables::{MAGNITUDE, NULL_SERVER, RELAYS, Rows};
use crate::data::results::Results;
use crate::data::scenario::Scenario;
use crate::data::text_table::TextTable;
use crate::reports::plot;
use crate::reports::result_groups::{Group, corpus_of, distinct, groups};
use crate::testbed::args::{CommonArgs, defaults};
use crate::testbed::engine::ZEOLITE;
use crate::testbed::memory_lock::STORE_LOCKED_PARAM;

pub(super) const TEMPLATE: &str = include_str!("../../../figures.md.in");

/// Returns a table for each `{table}` in a section of the template, in order.
pub(super) type MakeTables = fn(&[Group<'_>]) -> anyhow::Result<Vec<TextTable>>;

/// A section of the results page, rendered as Markdown.
#[derive(Default)]
pub(super) struct RenderedSection {
    pub(super) text: String,
    pub(super) headlines: Vec<Headline>,
    /// The section's charts, as `(file name, SVG source)`.
    pub(super) charts: Vec<(String, String)>,
    pub(super) provenance: Provenance,
}

/// Groups the rows of the page's relays. Fails if the run is unfinished or a row did not pass.
pub(super) fn checked_groups(results: &Results) -> anyhow::Result<Vec<Group<'_>>> {
    ensure!(results.info.complete, "the run did not finish");
    let mut groups = groups(&results.rows);
    groups.retain(|group| RELAYS.contains(&group.engine) || group.engine == NULL_SERVER);
    // A sync's case name is its source relay. Drop sources that the page doesn't cover.
    let is_engine = |name: &str| results.info.engines.iter().any(|engine| engine.name == name);
    groups.retain(|group| RELAYS.contains(&group.case) || !is_engine(group.case));
    // The page reports these failures instead of failing itself.
    let may_fail = |group: &Group<'_>| match group.scenario {
        // An open-loop workload may overload a relay, and `strfry download` may lose its connection.
        DISK_SCENARIO | "sync-paged" => group.engine != ZEOLITE,
        // Magnitude allows fewer NIP-77 sessions than Flotilla opens.
        "apps" => group.engine == MAGNITUDE && group.case.contains("flotilla-space"),
        // It also hides gift wraps from a filter without kinds, but counts them toward its limit.
        "query" | "query-deflate" => group.engine == MAGNITUDE && group.case == "firehose",
        _ => false,
    };
    for group in groups.iter().filter(|group| !may_fail(group)) {
        if let Some(failure) = group.failure() {
            bail!("{} {} {}: {failure}", group.engine, group.scenario, group.case);
        }
    }
    Ok(groups)
}

/// Renders one section. Fails if a required result is missing or did not pass.
pub(super) fn render(
    template: &str,
    results: &Results,
    scenarios: &[Scenario],
    make_tables: MakeTables,
) -> anyhow::Result<RenderedSection> {
    let groups = checked_groups(results)?;
    let conditions = describe_rounds(&groups) + describe_unlocked_stores(&groups);
    let mut text = template.replace("{rounds}", &conditions);
    text = text.replace("{failures}", &describe_failures(&groups));
    for table in make_tables(&groups)? {
        text = text.replacen("{table}", &table.markdown(), 1);
    }
    let mut headlines = Vec::new();
    let mut charts = Vec::new();
    for scenario in scenarios {
        let rows = Rows::of(&groups, &scenario.name);
        ensure!(!rows.groups.is_empty(), "{} was not measured", scenario.name);
        text = text.replace(&format!("{{command {}}}", scenario.name), &command(scenario, &rows));
        headlines.extend(headlines::lines(&groups, &rows)?);
        for plot in &scenario.plot {
            let name = format!("{}.svg", plot.name);
            if text.contains(&format!("]({name})")) {
                let svg = plot::draw(plot, &rows.groups)?;
                charts.push((name, svg.with_context(|| format!("{} is empty", plot.name))?));
            }
        }
    }
    Ok(RenderedSection { text, headlines, charts, provenance: Provenance::of(results) })
}

/// Returns a sentence to append if a store should have been locked in memory, but was not.
fn describe_unlocked_stores(groups: &[Group<'_>]) -> &'static str {
    let mut rows = groups.iter().flat_map(|group| &group.rows);
    if rows.any(|row| row.report.params.get(STORE_LOCKED_PARAM) == Some(&false.into())) {
        " The stores were not locked in memory, but no row read them from disk."
    } else {
        ""
    }
}

/// Returns a line for each measurement that failed, to be appended to a paragraph.
fn describe_failures(groups: &[Group<'_>]) -> String {
    let lines = groups.iter().filter_map(|group| {
        let (Group { case, engine, .. }, failure) = (group, group.failure()?);
        match group.scenario {
            "sync-paged" => {
                Some(format!("\nThe `REQ` run of {case} → {engine} failed: {failure}."))
            }
            _ if case.starts_with("warm-up") => None,
            _ => Some(format!("\n`{case}` failed on {engine}: {failure}.")),
        }
    });
    let lines: Vec<String> = lines.collect();
    distinct(lines.iter().map(String::as_str)).concat()
}

/// Returns a sentence stating how many rounds a section's values are based on.
fn describe_rounds(groups: &[Group<'_>]) -> String {
    let most = groups.iter().map(Group::rounds).max().unwrap_or(0);
    let has_rounds = |relay: &str, rounds| {
        let mut own = groups.iter().filter(|group| group.engine == relay).peekable();
        own.peek().is_some() && own.all(|group| group.rounds() == rounds)
    };
    let once: Vec<&str> = RELAYS.into_iter().filter(|relay| has_rounds(relay, 1)).collect();
    let is_regular = |group: &Group<'_>| group.rounds() == most || once.contains(&group.engine);
    if most == 1 {
        "Each value comes from a single round.".to_owned()
    } else if groups.iter().all(|group| group.rounds() == most) {
        format!("Each value is the median of {most} rounds.")
    } else if groups.iter().all(is_regular) {
        let sinks = once.join(" and ");
        format!("Each value is the median of {most} rounds, except that {sinks} sinks ran once.")
    } else {
        "The number of rounds differs between the scenarios; see their commands.".to_owned()
    }
}

/// Returns the `just` command that reproduces `rows`, with the same size, rounds and relays.
fn command(scenario: &Scenario, rows: &Rows<'_>) -> String {
    let rounds = rows.groups.iter().map(|group| group.rounds()).max().unwrap_or(0);
    let corpus = corpus_of(&rows.groups);
    let mut recipe = match (rows.scenario, corpus.map(|corpus| corpus.events)) {
        ("sync", Some(events)) => format!("bench-sync {events}"),
        (SLOW_SYNC_SCENARIO, Some(events)) => format!("bench-sync-slow {events}"),
        (SLOW_PAGED_SCENARIO, Some(events)) => format!(
            "bench-sync {events} --mechanism paged \
             --round-trip-ms {ROUND_TRIP_MS} --mbit-per-s {MBIT_PER_S}"
        ),
        (UPLOAD_SCENARIO, Some(events)) => format!("bench-sync {events} --direction up"),
        (SMALL_RECONCILE_SCENARIO, Some(events)) => format!("bench reconcile --events {events}"),
        (name @ (DISK_SCENARIO | DISK_APPS_SCENARIO), Some(events)) => {
            format!("bench {name} --out DIR --events {events}")
        }
        (name, Some(events)) => format!("bench {name} --events {events}"),
        (name, None) => format!("bench {name}"),
    };
    if let ("sync", [source]) = (rows.scenario, &rows.cases[..]) {
        recipe += &format!(" --source {source}");
    }
    let has_own_shape = scenario.corpus.as_ref().is_some_and(|choice| choice.shape.is_some());
    if let Some(corpus) = corpus
        && !has_own_shape
        && corpus.shape != defaults::<CommonArgs>().corpus
    {
        recipe += &format!(" --corpus {}", corpus.shape);
    }
    // A sync's cases are its sources, which need not be sinks too.
    let mut relays = RELAYS.to_vec();
    relays.retain(|relay| rows.relays.contains(relay) || rows.cases.contains(relay));
    format!("just {recipe} --rounds {rounds} --engine {}", relays.join(","))
}
