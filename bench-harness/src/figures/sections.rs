//! The sections of the page. Each names its own date, commit and machine, so it can be renewed alone.

use std::path::{Path, PathBuf};

use anyhow::Context;

use super::page::{self, MakeContent, Rendered, TEMPLATE};
use super::plan::{self, Step};
use super::{SECOND_PEER, headlines, parts, retry};
use crate::args::CommonArgs;
use crate::results::Results;
use crate::scenario::{Kind, Scenario};
use crate::table::Table;
use crate::{collect, engine, members, report, schedule};

pub(super) struct Section {
    /// For `--only`, and for its folder in a results folder.
    pub(super) name: &'static str,
    pub(super) heading: &'static str,
    pub(super) source: Source,
}

/// What measures a section.
#[derive(Clone, Copy)]
pub(super) enum Source {
    Scenarios(&'static [Step], MakeContent),
    Collecting,
    Members,
    /// The names of `[[bench]]` targets, which are also their placeholders in the template.
    Parts(&'static [&'static str]),
}

impl Section {
    pub(super) fn needs_peer(&self) -> bool {
        matches!(self.source, Source::Scenarios(..) | Source::Collecting)
    }

    /// Writes its results into a results folder. `events` makes it a trial.
    pub(super) fn measure(
        &self,
        folder: &Path,
        events: Option<u64>,
        common: &CommonArgs,
    ) -> anyhow::Result<()> {
        match self.source {
            Source::Scenarios(steps, _) => {
                let scenarios = plan::scenarios(steps)?;
                let names: Vec<String> = scenarios.iter().map(|one| one.name.clone()).collect();
                let mut common = args_for(&scenarios, common);
                common.out = Some(folder.join(self.name));
                let out = schedule::run(
                    &scenarios,
                    &names,
                    events,
                    &plan::sync_options(&scenarios[0]),
                    &common,
                )?;
                print!("{}", report::write(&out, &scenarios)?);
            }
            Source::Collecting => _ = plan::measure_collecting(folder, events)?,
            Source::Members => _ = plan::measure_members(folder, events)?,
            Source::Parts(benchmarks) => parts::measure(folder, benchmarks)?,
        }
        Ok(())
    }

    /// Measures those of its scenarios again that have a failed row.
    pub(super) fn retry(&self, folder: &Path, common: &CommonArgs) -> anyhow::Result<()> {
        let Source::Scenarios(steps, _) = self.source else { return Ok(()) };
        let Some(folder) = self.find_rows(folder, steps) else { return Ok(()) };
        let scenarios = plan::scenarios(steps)?;
        retry::failed_scenarios(&folder, &scenarios, &args_for(&scenarios, common))
    }

    /// Its own folder, or else the results folder itself if that has its rows.
    fn find_rows(&self, folder: &Path, steps: &[Step]) -> Option<PathBuf> {
        let own = folder.join(self.name);
        if own.exists() {
            return Some(own);
        }
        let rows = Results::read(folder).ok()?.rows;
        let has_rows = |step: &Step| rows.iter().any(|row| row.report.scenario == step.scenario);
        steps.iter().all(has_rows).then(|| folder.to_owned())
    }

    /// `None` if the results folder lacks it. Fails if a result is wrong.
    pub(super) fn render(&self, folder: &Path) -> anyhow::Result<Option<Rendered>> {
        let template = self.find(TEMPLATE)?;
        let values = match self.source {
            Source::Scenarios(steps, make_content) => {
                let Some(folder) = self.find_rows(folder, steps) else { return Ok(None) };
                let (results, scenarios) = (Results::read(&folder)?, plan::scenarios(steps)?);
                return page::render(template, &results, &scenarios, make_content).map(Some);
            }
            Source::Collecting => read_tables(folder, &[collect::REAL, collect::SIMULATED])?,
            Source::Members => read_tables(folder, &[members::NAME])?,
            Source::Parts(benchmarks) => parts::read(folder, benchmarks)?,
        };
        let text = values.map(|values| engine::fill(template, &values));
        Ok(text.map(|text| Rendered { text, ..Rendered::default() }))
    }

    /// Its text as a page has it, from its heading to the next one.
    fn find<'a>(&self, page: &'a str) -> anyhow::Result<&'a str> {
        let heading = format!("\n## {}\n", self.heading);
        let start = page.find(&heading).with_context(|| format!("the page lacks {heading:?}"))?;
        let rest = &page[start + 1..];
        Ok(rest.find("\n## ").map_or(rest, |end| &rest[..end]))
    }

    /// The template with this section new, and with the others as the present page has them.
    /// A section that was never measured is left out.
    pub(super) fn renew(&self, present: &str, new: &Rendered) -> anyhow::Result<String> {
        let headlines = headlines::replace(headlines::find(present)?, &new.headlines);
        let mut page = engine::fill(TEMPLATE, &[("headlines", headlines)]);
        for section in plan::SECTIONS {
            let template = section.find(TEMPLATE)?;
            page = if section.name == self.name {
                page.replacen(template, &new.text, 1)
            } else if let Ok(text) = section.find(present) {
                page.replacen(template, text, 1)
            } else {
                page.replacen(&format!("\n{template}"), "", 1)
            };
        }
        Ok(page)
    }
}

/// Chooses the relays and the corpus. nosfry has no sync command, so it is left out of mirroring.
fn args_for(scenarios: &[Scenario], common: &CommonArgs) -> CommonArgs {
    let mut common = common.clone();
    if scenarios.iter().any(|scenario| scenario.kind == Kind::Sync) {
        common.engine.retain(|name| name != SECOND_PEER);
    }
    // Relays keep slightly different events of `network-v2`, which would add to the differences.
    if scenarios.iter().any(|scenario| scenario.name == "reconcile") {
        common.corpus = "classic-v2".to_owned();
    }
    common
}

/// The tables that the commands of these names have written; `None` if one is not there.
fn read_tables(
    folder: &Path,
    names: &[&'static str],
) -> anyhow::Result<Option<Vec<(&'static str, String)>>> {
    let mut values = Vec::new();
    for &name in names {
        let Some(table) = Table::read(folder, name)? else { return Ok(None) };
        table.check()?;
        values.push((name, table.page_markdown()));
    }
    Ok(Some(values))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../docs/benchmarks/README.md");

    #[test]
    fn other_sections_stay_as_they_are() {
        for section in plan::SECTIONS {
            let text = format!("## {}\n\nnew\n", section.heading);
            let Ok(old) = section.find(PAGE) else { continue };
            let expected = PAGE.replacen(old, &text, 1);
            let page = section.renew(PAGE, &Rendered { text, ..Rendered::default() }).unwrap();
            assert!(page == expected, "{}", section.name);
        }
    }

    #[test]
    fn absent_section_is_inserted_at_its_place() {
        for section in plan::SECTIONS {
            let Ok(text) = section.find(PAGE) else { continue };
            let without = PAGE.replacen(&format!("\n{text}"), "", 1);
            let rendered = Rendered { text: text.to_owned(), ..Rendered::default() };
            assert!(section.renew(&without, &rendered).unwrap() == PAGE, "{}", section.name);
        }
    }

    #[test]
    fn every_planned_scenario_exists() {
        for section in plan::SECTIONS {
            if let Source::Scenarios(steps, _) = section.source {
                plan::scenarios(steps).unwrap();
            }
        }
    }
}
