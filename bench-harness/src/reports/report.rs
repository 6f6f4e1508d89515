//! Renders a run's results as `report.md` with charts, and as short tables for the terminal.

mod comparison;
mod sync_summary;

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, iter};

use anyhow::Context;

use super::plot;
use super::result_groups::corpus_of;
pub use super::result_groups::{Group, groups};
use crate::data::results::{Record, Results, number};
use crate::data::scenario::{Column, Kind, Scenario};
use crate::data::text_table::TextTable;

/// Maximum number of non-optional metric columns in terminal output. `report.md` has them all.
const TERMINAL_COLUMNS: usize = 4;

/// Maximum number of errors listed in terminal output.
const TERMINAL_ERRORS: usize = 10;

/// Writes the report into the results directory, and returns the terminal summary.
pub fn write(dir: &Path, scenarios: &[Scenario]) -> anyhow::Result<String> {
    let results = Results::read(dir)?;
    for (name, text) in render(&results, scenarios)? {
        fs::write(dir.join(&name), text).with_context(|| format!("cannot write {name}"))?;
    }
    let text = terminal(&results, scenarios) + &failure_details(&results.rows);
    Ok(format!("{text}\nReport: {}\n", dir.join("report.md").display()))
}

/// Formats the output of failed commands, which is too long for a table cell.
fn failure_details(rows: &[Record]) -> String {
    let message = |row: &Record| {
        let (_, message) = row.report.error.as_ref()?.trim_end().split_once('\n')?;
        let label = format!("{} {} {}", row.engine.name, row.report.scenario, row.report.case);
        Some(format!("\n{label} failed with:\n\n    {}\n", message.replace('\n', "\n    ")))
    };
    let failure_details: BTreeSet<String> = rows.iter().filter_map(message).collect();
    failure_details.into_iter().take(TERMINAL_ERRORS).collect()
}

/// Like [`write()`] for a finished run. Fails if the new report would leave out a scenario.
pub fn rewrite(dir: &Path, scenarios: &[Scenario]) -> anyhow::Result<String> {
    for row in Results::read(dir)?.rows {
        anyhow::ensure!(
            scenarios.iter().any(|scenario| scenario.name == row.report.scenario),
            "the scenario {} is not built in: name its file with --scenario-file",
            row.report.scenario
        );
    }
    write(dir, scenarios)
}

/// The columns of a scenario, without optional ones that would be empty.
fn columns<'a>(scenario: &'a Scenario, groups: &[&Group<'_>]) -> impl Iterator<Item = &'a Column> {
    let has_value =
        |column: &Column| groups.iter().any(|group| group.spread(&column.value).is_some());
    scenario.column.iter().filter(move |column| !column.optional || has_value(column))
}

/// Builds a scenario's results table, with one row per case and relay.
fn table(
    scenario: &Scenario,
    groups: &[&Group<'_>],
    columns: &[&Column],
    with_ranges: bool,
) -> TextTable {
    let is_sync = scenario.kind == Kind::Sync;
    let first = if is_sync { ["source", "sink"] } else { ["case", "relay"] };
    let heads = first.into_iter().chain(columns.iter().map(|column| column.head.as_str()));
    let mut table = TextTable::new(heads, 2);
    table.lines.extend(groups.iter().map(|group| group.cells(columns, with_ranges)));
    table
}

/// Pairs each scenario with its result groups, skipping scenarios without results.
fn sections<'a>(
    groups: &'a [Group<'a>],
    scenarios: &'a [Scenario],
) -> impl Iterator<Item = (&'a Scenario, Vec<&'a Group<'a>>)> {
    let with_groups = |scenario: &'a Scenario| {
        let own = groups.iter().filter(|group| group.scenario == scenario.name);
        (scenario, own.collect::<Vec<_>>())
    };
    scenarios.iter().map(with_groups).filter(|(_, groups)| !groups.is_empty())
}

/// Renders the results for the terminal, choosing a layout that suits the scenarios that ran.
pub fn terminal(results: &Results, scenarios: &[Scenario]) -> String {
    let groups = groups(&results.rows);
    let sections: Vec<_> = sections(&groups, scenarios).collect();
    // An interrupted run may have no rows.
    if sections.is_empty() {
        return String::new();
    }
    let all: Vec<&Group<'_>> = groups.iter().collect();
    if let Some(table) = sync_summary::table(&all) {
        let (corpus, table) = (corpus_note(&all), table.aligned());
        return format!(
            "Mirroring{corpus}\n\n{table}\n{}\n{}",
            sync_summary::LEGEND,
            warning_list(&all)
        );
    }
    let are_compared = sections.iter().all(|(scenario, _)| !scenario.comparison.is_empty());
    let are_syncs = sections.iter().all(|(scenario, _)| scenario.kind == Kind::Sync);
    if !are_compared && (sections.len() == 1 || are_syncs) {
        let tables = sections.iter().map(|(scenario, groups)| terminal_table(scenario, groups));
        return tables.collect::<Vec<_>>().join("\n");
    }
    let mut text = if are_compared {
        let tables = sections.iter().map(|(scenario, groups)| comparisons(scenario, groups));
        tables.collect::<Vec<_>>().join("\n")
    } else {
        summary(results, &sections).aligned()
    };
    let failure = |group: &&Group<'_>| {
        Some(format!("{} {} {}: {}\n", group.engine, group.scenario, group.case, group.failure()?))
    };
    let failed: Vec<String> =
        sections.iter().flat_map(|(_, own)| own).filter_map(failure).collect();
    if !failed.is_empty() {
        text += &format!("\n{} errors, explained in the report:\n", failed.len());
        text.extend(failed.into_iter().take(TERMINAL_ERRORS));
    }
    text
}

fn comparisons(scenario: &Scenario, groups: &[&Group<'_>]) -> String {
    let mut text = format!("{}{}\n", scenario.title, corpus_note(groups));
    for comparison in &scenario.comparison {
        text += &format!("\n{}", comparison::table(comparison, groups).aligned());
    }
    text
}

fn terminal_table(scenario: &Scenario, groups: &[&Group<'_>]) -> String {
    let mut shown: Vec<&Column> = Vec::new();
    for column in columns(scenario, groups).filter(|column| !column.is_parameter()) {
        if shown.iter().filter(|column| !column.optional).count() < TERMINAL_COLUMNS {
            shown.push(column);
        }
    }
    let table = table(scenario, groups, &shown, false);
    format!("{}{}\n\n{}", scenario.title, corpus_note(groups), table.aligned())
}

/// Builds the summary table of key metrics, with one column per relay.
fn summary(results: &Results, sections: &[(&Scenario, Vec<&Group<'_>>)]) -> TextTable {
    let relays = || results.info.engines.iter().map(|engine| engine.name.as_str());
    let mut table = TextTable::new(iter::once("").chain(relays()), 1);
    for (scenario, groups) in sections {
        for line in &scenario.summary {
            let own = || groups.iter().filter(|group| group.case == line.case);
            if own().next().is_none() {
                continue;
            }
            let cell = |relay: &str| match own().find(|group| group.engine == relay) {
                None => "-".to_owned(),
                Some(group) => group.spread(&line.value).map_or("error".to_owned(), |spread| {
                    let value = spread.median * line.scale;
                    number(value, if value < 100.0 { 2 } else { 0 })
                }),
            };
            table.push(iter::once(line.what.clone()).chain(relays().map(cell)));
        }
    }
    table
}

/// Describes the corpus for a heading, including how many of its events a relay should retain.
fn corpus_note(groups: &[&Group<'_>]) -> String {
    let Some(corpus) = corpus_of(groups) else { return String::new() };
    let (events, effective) = (number(corpus.events as f64, 0), number(corpus.effective as f64, 0));
    let rest = match corpus.effective {
        0 => String::new(),
        all if all == corpus.events => String::new(),
        _ => format!(", of which {effective} remain after deletions, replacements and expiry"),
    };
    format!(": {events} events of {}{rest}", corpus.shape)
}

/// Renders `report.md` and its charts, as `(file name, contents)`.
pub fn render(results: &Results, scenarios: &[Scenario]) -> anyhow::Result<Vec<(String, String)>> {
    let mut page = report_header(results);
    let mut charts = Vec::new();
    let groups = groups(&results.rows);
    let sections: Vec<_> = sections(&groups, scenarios).collect();
    if sections.iter().filter(|(scenario, _)| !scenario.summary.is_empty()).count() > 1 {
        page += &format!("\n## Summary\n\n{}\n", summary(results, &sections).markdown());
    }
    if let Some(table) = sync_summary::table(&groups.iter().collect::<Vec<_>>()) {
        page += &format!("\n## Summary\n\n{}\n\n{}\n", table.markdown(), sync_summary::LEGEND);
    }
    for (scenario, groups) in sections {
        page += &format!("\n## {}{}\n\n", scenario.title, corpus_note(&groups));
        for comparison in &scenario.comparison {
            page += &format!("{}\n\n", comparison::table(comparison, &groups).markdown());
        }
        let columns: Vec<&Column> = columns(scenario, &groups).collect();
        page += &table(scenario, &groups, &columns, true).markdown();
        page += &format!("\n{}", warning_list(&groups));
        for plot in &scenario.plot {
            if let Some(svg) = plot::draw(plot, &groups)? {
                page += &format!("\n![{}]({}.svg)\n", plot.title, plot.name);
                charts.push((format!("{}.svg", plot.name), svg));
            }
        }
        page += &format!("\n{}\n", scenario.analysis.trim());
    }
    charts.insert(0, ("report.md".to_owned(), page));
    Ok(charts)
}

fn report_header(results: &Results) -> String {
    let (info, machine) = (&results.info, &results.info.machine);
    let mut page = format!(
        "# Benchmark of {}\n\nAsked for: {}. Machine: {} cores of {}, {} GiB, {}, stores on {}, vector \
         instructions: {}, load {:.1} before the run. Relays, load and harness share the cores.",
        info.date.split('T').next().unwrap_or_default(),
        info.asked.join(", "),
        machine.cores,
        machine.processor,
        machine.memory_bytes >> 30,
        machine.kernel,
        machine.file_system,
        if machine.vector.is_empty() { "none".to_owned() } else { machine.vector.join(", ") },
        machine.load_before,
    );
    if let Some(commit) = &machine.commit {
        page += &format!(" Sources at {commit}.");
    }
    page += "\n\n| relay | version | an OK promises |\n|---|---|---|\n";
    for engine in &info.engines {
        page += &format!("| {} | {} | {} |\n", engine.name, engine.version, engine.profile);
    }
    if !info.skipped.is_empty() {
        page += "\nSkipped:\n\n";
    }
    page.extend(info.skipped.iter().map(|entry| format!("- {}: {}\n", entry.name, entry.reason)));
    if !info.complete {
        page += "\nThe run did not finish.\n";
    }
    page + "\nIf several rounds passed, a cell is their median, with the minimum and maximum in \
            brackets. Otherwise it is a single measurement. Every other round runs the relays in \
            reverse order.\n"
}

/// Lists warnings, and the failures of cases that passed in only some rounds.
fn warning_list(groups: &[&Group<'_>]) -> String {
    let mut warning_list = BTreeSet::new();
    for group in groups {
        let failure = group.failure().filter(|_| group.passed().next().is_some());
        let warnings = group.rows.iter().flat_map(|row| row.report.warnings.iter().cloned());
        let label = format!("{} {}", group.engine, group.case);
        warning_list
            .extend(failure.into_iter().chain(warnings).map(|text| format!("- {label}: {text}\n")));
    }
    let warning_list: String = warning_list.into_iter().collect();
    if warning_list.is_empty() { warning_list } else { format!("\n{warning_list}") }
}
