//! Sections of the results page. Each has its own subdirectory in a results folder.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use self::Source::{Collecting, Members, Microbenchmarks, ReportOnly, Scenarios};
use super::page::{self, MakeTables, RenderedSection, TEMPLATE};
use super::provenance::{self, Provenance};
use super::{headlines, larger_than_ram, microbenchmarks, plan, queries, subscribers, writes};
use crate::data::results::{Folder, Record, Results, utc_timestamp};
use crate::data::scenario::Scenario;
use crate::data::table::Table;
use crate::measurements::{collect, members};
use crate::reports::result_groups::distinct;
use crate::testbed::args::CommonArgs;
use crate::testbed::bench::WORK_DIR_PREFIX;
use crate::testbed::engine;

pub(super) struct Section {
    /// The value that `--only` accepts, and the name of the section's results subdirectory.
    pub(super) name: &'static str,
    /// The section's first line in the template. Empty if it is not on the page.
    heading: &'static str,
    source: Source,
}

/// The kind of benchmark that produces a section's results.
#[derive(Clone, Copy)]
enum Source {
    Scenarios(MakeTables),
    /// Scenarios that produce a report but do not appear on the results page.
    ReportOnly,
    Collecting,
    Members,
    /// The names of `[[bench]]` targets, which are also their placeholders in the template.
    Microbenchmarks(&'static [&'static str]),
}

/// In measurement order: latency benchmarks run early, before large stores keep the disk busy.
pub(super) const SECTIONS: &[Section] = &[
    section(
        "parts",
        "## Component benchmarks",
        Microbenchmarks(&["batch", "compact", "frames", "deflate"]),
    ),
    section(
        "algorithms",
        "## Reconciliation and filter matching",
        Microbenchmarks(&["reconcile", "index"]),
    ),
    section("observers", "## Cost by number of observers", Microbenchmarks(&["live"])),
    section("fanout", "## Fan-out", Scenarios(subscribers::fan_out)),
    section("churn", "## Subscription churn", Scenarios(subscribers::churn)),
    section("connections", "## Connections", Scenarios(subscribers::connections)),
    section("ingest", "### Short bursts", Scenarios(writes::ingest)),
    section("publish", "## Publishing", Scenarios(writes::publish)),
    section("transfer", "## Import and size", Scenarios(writes::transfer)),
    section("sync-slow", "## Mirroring over a slow network link", Scenarios(writes::slow_link)),
    section("sync-slow-paged", "### With lifted limits", Scenarios(writes::slow_link_paged)),
    section("apps", "## Queries from memory", Scenarios(queries::apps)),
    section("query", "### Repeated filters", Scenarios(queries::repeated_filters)),
    section("sync", "## Mirroring", Scenarios(writes::mirroring)),
    section("first-copy", "### Including the search index", Scenarios(writes::first_copy)),
    section("sync-up", "## Uploading", Scenarios(writes::upload)),
    section("reconcile", "## Reconciling a nearly full sink", Scenarios(writes::reconcile)),
    section("disk-apps", "## Queries on a store larger than RAM", Scenarios(larger_than_ram::apps)),
    section(
        "disk",
        "## Bulk work on a store larger than RAM",
        Scenarios(larger_than_ram::bulk_work),
    ),
    section("growth", "## Ingest as the store grows", Scenarios(larger_than_ram::growth)),
];

/// Report-only benchmarks that `--only` accepts.
pub(super) const REPORT_ONLY_SECTIONS: &[Section] = &[
    section("simple", "", ReportOnly),
    section("inbox", "", ReportOnly),
    section("messenger", "", ReportOnly),
    section("search", "", ReportOnly),
    section("sync-running", "", ReportOnly),
    section("collecting", "", Collecting),
    section("members", "", Members),
];

const fn section(name: &'static str, heading: &'static str, source: Source) -> Section {
    Section { name, heading, source }
}

impl Section {
    pub(super) fn needs_strfry(&self) -> bool {
        matches!(self.source, Scenarios(..) | ReportOnly | Collecting)
    }

    pub(super) fn needs_cgroup(&self) -> bool {
        plan::scenarios(self.name).is_ok_and(|all| all.iter().any(Scenario::needs_cgroup))
    }

    /// Whether `folder` has the section's results, and they passed.
    pub(super) fn is_done(&self, folder: &Path) -> bool {
        matches!(self.render(folder), Ok(Some(_)))
    }

    pub(super) fn measure_unless_done(
        &self,
        folder: &Path,
        events: Option<u64>,
        common: &CommonArgs,
    ) -> anyhow::Result<()> {
        if self.is_done(folder) {
            eprintln!("It is already in {}.", folder.display());
            return Ok(());
        }
        self.measure(folder, events, common)
    }

    /// Reruns all of a failed section, so that its rows share a commit.
    pub(super) fn retry(&self, folder: &Path, common: &CommonArgs) -> anyhow::Result<()> {
        let Some(results) = self.results(folder)? else { return Ok(()) };
        if results.info.complete && results.rows.iter().all(Record::passed) {
            return Ok(());
        }
        // Reuse the failed run's corpus size, which `--events` may have overridden.
        let events = results.rows.iter().find_map(|row| Some(row.corpus.as_ref()?.events));
        self.measure(folder, events, common)
    }

    /// Runs the section's benchmarks into `folder`. `events` sets the corpus size of a trial run.
    fn measure(
        &self,
        folder: &Path,
        events: Option<u64>,
        common: &CommonArgs,
    ) -> anyhow::Result<()> {
        let own = folder.join(self.name);
        if own.exists() {
            set_aside(&own)?;
        }
        match self.source {
            Scenarios(_) | ReportOnly => plan::measure_scenarios(self.name, &own, events, common)?,
            Collecting => _ = plan::measure_collecting(folder, events)?,
            Members => _ = plan::measure_members(folder, events)?,
            Microbenchmarks(benchmarks) => microbenchmarks::measure(&own, benchmarks)?,
        }
        Ok(())
    }

    /// Checks the section's results in `folder`, and copies them over those in `published`.
    pub(super) fn publish(&self, folder: &Path, published: &Path) -> anyhow::Result<()> {
        let missing = || format!("{} has no results for it", folder.display());
        self.render(folder)?.with_context(missing)?;
        let own = published.join(self.name);
        if own.exists() {
            fs::remove_dir_all(&own)?;
        }
        match self.source {
            Scenarios(_) => {
                let results = self.results(folder)?.with_context(missing)?;
                let mut copy = Folder::create(&own)?;
                copy.describe(&results.info)?;
                results.rows.iter().try_for_each(|row| copy.append(row))
            }
            Microbenchmarks(benchmarks) => {
                microbenchmarks::copy(&self.directory(folder), &own, benchmarks)
            }
            ReportOnly | Collecting | Members => Ok(()),
        }
    }

    /// Returns this section's subdirectory of `folder`, falling back to `folder` itself.
    fn directory(&self, folder: &Path) -> PathBuf {
        let own = folder.join(self.name);
        if own.exists() { own } else { folder.to_owned() }
    }

    /// Reads this section's results from its subdirectory, falling back to `folder` itself.
    fn results(&self, folder: &Path) -> anyhow::Result<Option<Results>> {
        let own = folder.join(self.name);
        if own.exists() {
            return Results::read(&own).map(Some);
        }
        let Ok(mut results) = Results::read(folder) else { return Ok(None) };
        let scenarios = plan::scenarios(self.name)?;
        results.rows.retain(|row| scenarios.iter().any(|one| one.name == row.report.scenario));
        let found = distinct(results.rows.iter().map(|row| row.report.scenario.as_str())).len();
        Ok((found > 0 && found == scenarios.len()).then_some(results))
    }

    /// Renders the section, or returns `None` if it has no results. Fails if a check failed.
    /// A section that is not on the page has no text.
    pub(super) fn render(&self, folder: &Path) -> anyhow::Result<Option<RenderedSection>> {
        match self.source {
            Scenarios(make_tables) => {
                let Some(results) = self.results(folder)? else { return Ok(None) };
                let scenarios = plan::scenarios(self.name)?;
                page::render(self.template(), &results, &scenarios, make_tables).map(Some)
            }
            Microbenchmarks(benchmarks) => {
                microbenchmarks::render(self.template(), &self.directory(folder), benchmarks)
            }
            ReportOnly => {
                let Some(results) = self.results(folder)? else { return Ok(None) };
                page::checked_groups(&results)?;
                let provenance = Provenance::of(&results);
                Ok(Some(RenderedSection { provenance, ..RenderedSection::default() }))
            }
            Collecting => check_tables(folder, &[collect::REAL, collect::SIMULATED]),
            Members => check_tables(folder, &[members::NAME]),
        }
    }

    /// The offset of the newline before this section's heading in the template.
    fn position(&self) -> usize {
        TEMPLATE.find(&format!("\n{}\n", self.heading)).expect("the template has every heading")
    }

    /// Returns this section's part of the template, up to the next section.
    fn template(&self) -> &'static str {
        let start = self.position();
        let end = SECTIONS.iter().map(Self::position).filter(|next| *next > start).min();
        &TEMPLATE[start..end.unwrap_or(TEMPLATE.len())]
    }
}

/// The results page, and its charts as `(file name, SVG source)`.
pub(super) struct Page {
    pub(super) text: String,
    pub(super) charts: Vec<(String, String)>,
}

/// Renders the page from the results in `folder`. Sections without results are omitted.
pub(super) fn render_page(folder: &Path) -> anyhow::Result<Page> {
    let mut sections: Vec<&Section> = SECTIONS.iter().collect();
    sections.sort_by_key(|section| section.position());
    let introduction = &TEMPLATE[..sections[0].position()];
    let mut rendered = Vec::new();
    for section in sections {
        let failure = || format!("cannot render the section {}", section.name);
        rendered.extend(section.render(folder).with_context(failure)?.map(|it| (section.name, it)));
    }
    let provenances: Vec<_> = rendered.iter().map(|(name, it)| (*name, &it.provenance)).collect();
    let summary = headlines::table(rendered.iter().flat_map(|(_, it)| &it.headlines));
    let values =
        [("provenance", provenance::paragraph(&provenances)), ("headlines", summary.markdown())];
    let mut page = Page { text: engine::fill(introduction, &values), charts: Vec::new() };
    for (_, section) in rendered {
        page.text += &section.text;
        page.charts.extend(section.charts);
    }
    Ok(page)
}

/// Renames the results of an earlier attempt, and deletes any stores that a killed run left there.
fn set_aside(directory: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(WORK_DIR_PREFIX) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(fs::rename(directory, directory.with_extension(format!("before-{}", utc_timestamp())))?)
}

/// Checks the tables saved by the subcommands in `names`. Returns `None` if any is missing.
fn check_tables(folder: &Path, names: &[&str]) -> anyhow::Result<Option<RenderedSection>> {
    let mut section = RenderedSection::default();
    for name in names {
        let Some(table) = Table::read(folder, name)? else { return Ok(None) };
        table.check()?;
        section.provenance.sentence = table.about;
    }
    Ok(Some(section))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_planned_scenario_exists() {
        for section in SECTIONS.iter().chain(REPORT_ONLY_SECTIONS) {
            let is_planned = matches!(section.source, Scenarios(_) | ReportOnly);
            assert_eq!(plan::scenarios(section.name).unwrap().is_empty(), !is_planned);
        }
    }
}
