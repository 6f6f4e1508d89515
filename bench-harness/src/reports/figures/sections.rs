//! Sections of the results page. Each states its commit and machine, so it can be updated alone.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

use self::Source::{Collecting, Members, Microbenchmarks, ReportOnly, Scenarios};
use super::page::{self, MakeTables, RenderedSection, TEMPLATE};
use super::{headlines, larger_than_ram, microbenchmarks, plan, queries, subscribers, writes};
use crate::data::results::{Record, Results, utc_timestamp};
use crate::data::table::Table;
use crate::measurements::{collect, members};
use crate::reports::result_groups::distinct;
use crate::testbed::args::CommonArgs;
use crate::testbed::engine;

pub(super) struct Section {
    /// The value that `--only` accepts, and the name of the section's results subdirectory.
    pub(super) name: &'static str,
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
    section("messenger", "## Private messages", Scenarios(queries::messenger)),
    section("search", "## Search", Scenarios(queries::search)),
    section("apps", "## Queries from memory", Scenarios(queries::apps)),
    section("day", "## Mixed workload", Scenarios(queries::mixed_workload)),
    section("query", "### Repeated filters", Scenarios(queries::repeated_filters)),
    section("sync", "## Mirroring", Scenarios(writes::mirroring)),
    section("sync-up", "## Uploading", Scenarios(writes::upload)),
    section("reconcile", "## Reconciling a nearly full sink", Scenarios(writes::reconcile)),
    section("disk-apps", "## Queries on a store larger than RAM", Scenarios(larger_than_ram::apps)),
    section(
        "disk",
        "## Bulk work on a store larger than RAM",
        Scenarios(larger_than_ram::bulk_work),
    ),
    section("growth", "## Ingest as the store grows", Scenarios(larger_than_ram::growth)),
    section("collecting", "## Collecting", Collecting),
    section("members", "## Private relay logins and joins", Members),
];

/// Report-only benchmarks that `--only` accepts. Each uses the heading of a related section.
pub(super) const REPORT_ONLY_SECTIONS: &[Section] = &[
    section("visits", "## Queries from memory", ReportOnly),
    section("first-copy", "## Mirroring", ReportOnly),
];

const fn section(name: &'static str, heading: &'static str, source: Source) -> Section {
    Section { name, heading, source }
}

impl Section {
    pub(super) fn needs_strfry(&self) -> bool {
        matches!(self.source, Scenarios(..) | ReportOnly | Collecting)
    }

    /// Runs the section's benchmarks into `folder`. `events` sets the corpus size of a trial run.
    pub(super) fn measure(
        &self,
        folder: &Path,
        events: Option<u64>,
        common: &CommonArgs,
    ) -> anyhow::Result<()> {
        match self.source {
            Scenarios(_) | ReportOnly => {
                plan::measure_scenarios(self.name, &folder.join(self.name), events, common)?;
            }
            Collecting => _ = plan::measure_collecting(folder, events)?,
            Members => _ = plan::measure_members(folder, events)?,
            Microbenchmarks(benchmarks) => microbenchmarks::measure(folder, benchmarks)?,
        }
        Ok(())
    }

    /// Backs up a failed section's results and reruns all of it, so that its rows share a commit.
    pub(super) fn retry(&self, folder: &Path, common: &CommonArgs) -> anyhow::Result<()> {
        let Some(results) = self.results(folder)? else { return Ok(()) };
        if results.info.complete && results.rows.iter().all(Record::passed) {
            return Ok(());
        }
        // Reuse the failed run's corpus size, which `--events` may have overridden.
        let events = results.rows.iter().find_map(|row| Some(row.corpus.as_ref()?.events));
        let own = folder.join(self.name);
        if own.exists() {
            fs::rename(&own, own.with_extension(format!("before-{}", utc_timestamp())))?;
        }
        self.measure(folder, events, common)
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
    pub(super) fn render(&self, folder: &Path) -> anyhow::Result<Option<RenderedSection>> {
        let template = self.find(TEMPLATE)?;
        let text = match self.source {
            Scenarios(make_tables) => {
                let Some(results) = self.results(folder)? else { return Ok(None) };
                let scenarios = plan::scenarios(self.name)?;
                return page::render(template, &results, &scenarios, make_tables).map(Some);
            }
            ReportOnly => {
                let Some(results) = self.results(folder)? else { return Ok(None) };
                if let Some(failure) = results.rows.iter().find_map(Record::failure) {
                    bail!(failure);
                }
                return Ok(Some(RenderedSection::default()));
            }
            Collecting => fill_tables(template, folder, &[collect::REAL, collect::SIMULATED])?,
            Members => fill_tables(template, folder, &[members::NAME])?,
            Microbenchmarks(benchmarks) => {
                microbenchmarks::fill_template(template, folder, benchmarks)?
            }
        };
        Ok(text.map(|text| RenderedSection { text, ..RenderedSection::default() }))
    }

    /// Returns this section's text in `page`, from its heading up to the next section.
    pub(super) fn find<'a>(&self, page: &'a str) -> anyhow::Result<&'a str> {
        let start_of = |text: &str, section: &Self| text.find(&format!("\n{}\n", section.heading));
        let start =
            start_of(page, self).with_context(|| format!("the page lacks {}", self.heading))?;
        let rest = &page[start + 1..];
        let end = SECTIONS.iter().filter_map(|next| start_of(rest, next)).min();
        Ok(&rest[..end.unwrap_or(rest.len())])
    }

    /// Rebuilds the page from the template, using `new` for this section and copying the others
    /// from `current_page`. Sections that were never measured are omitted.
    pub(super) fn update_page(
        &self,
        current_page: &str,
        new: &RenderedSection,
    ) -> anyhow::Result<String> {
        let table = current_page.split("\n\n").find(|block| block.starts_with("| workload |"));
        let headlines =
            headlines::replace(table.context("the page has no summary table")?, &new.headlines);
        let mut page = engine::fill(TEMPLATE, &[("headlines", headlines)]);
        for section in SECTIONS {
            let template = section.find(TEMPLATE)?;
            page = if section.name == self.name {
                page.replacen(template, &new.text, 1)
            } else if let Ok(text) = section.find(current_page) {
                page.replacen(template, text, 1)
            } else {
                page.replacen(&format!("\n{template}"), "", 1)
            };
        }
        Ok(page)
    }
}

/// Inserts the tables saved by the subcommands in `names`. Returns `None` if any is missing.
fn fill_tables(template: &str, folder: &Path, names: &[&str]) -> anyhow::Result<Option<String>> {
    let mut text = template.to_owned();
    for name in names {
        let Some(table) = Table::read(folder, name)? else { return Ok(None) };
        table.check()?;
        text = text.replace(&format!("{{{name}}}"), &table.page_markdown());
    }
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../../docs/benchmarks/README.md");

    #[test]
    fn updating_one_section_leaves_others_unchanged() {
        for section in SECTIONS {
            let text = format!("{}\n\nnew\n", section.heading);
            let Ok(old) = section.find(PAGE) else { continue };
            let expected = PAGE.replacen(old, &text, 1);
            let page = section
                .update_page(PAGE, &RenderedSection { text, ..RenderedSection::default() })
                .unwrap();
            assert!(page == expected, "{}", section.name);
        }
    }

    #[test]
    fn missing_section_is_inserted_in_template_order() {
        for section in SECTIONS {
            let Ok(text) = section.find(PAGE) else { continue };
            let without = PAGE.replacen(&format!("\n{text}"), "", 1);
            let rendered = RenderedSection { text: text.to_owned(), ..RenderedSection::default() };
            assert!(section.update_page(&without, &rendered).unwrap() == PAGE, "{}", section.name);
        }
    }

    #[test]
    fn every_planned_scenario_exists() {
        for section in SECTIONS.iter().chain(REPORT_ONLY_SECTIONS) {
            let is_planned = matches!(section.source, Scenarios(_) | ReportOnly);
            assert_eq!(plan::scenarios(section.name).unwrap().is_empty(), !is_planned);
        }
    }
}
