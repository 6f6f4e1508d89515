//! The page's section about the collector. It names its own date and machine, so it can be renewed alone.

use std::path::Path;

use anyhow::Context;

use super::page::TEMPLATE;
use super::plan;
use crate::collect::table::Table;
use crate::collect::{self, REAL, SIMULATED};
use crate::engine;
use crate::process::Launcher;

const HEADING: &str = "## Collecting\n";

/// Writes both tables into a results folder.
pub(super) fn measure(folder: &Path, events: Option<u64>) -> anyhow::Result<()> {
    let launcher = Launcher::new()?;
    collect::measure(&launcher, &plan::collect(folder, events))?;
    collect::measure_simulated(&launcher, &plan::simulate_collect(folder, events))?;
    Ok(())
}

/// The section with the tables of a results folder; `None` if one is not there. Fails if a result is wrong.
pub(super) fn render(folder: &Path) -> anyhow::Result<Option<String>> {
    let mut values = Vec::new();
    for name in [REAL, SIMULATED] {
        let Some(table) = Table::read(folder, name)? else { return Ok(None) };
        table.check().context("the documents stay as they are")?;
        values.push((name, table.markdown()));
    }
    Ok(Some(engine::fill(section(TEMPLATE)?, &values)))
}

/// The section as a page has it, from its heading to the next one.
pub(super) fn section(page: &str) -> anyhow::Result<&str> {
    let start = page.find(HEADING).context("the page has no section about collecting")?;
    let rest = &page[start..];
    Ok(rest.find("\n## ").map_or(rest, |end| &rest[..end]))
}

pub(super) fn replace(page: &str, new: &str) -> anyhow::Result<String> {
    Ok(page.replacen(section(page)?, new, 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sections_stay_as_they_are() {
        let page = |text| format!("# P\n\n## A\n\n1\n\n## Collecting\n\n{text}\n\n## B\n\n2\n");
        let new = replace(&page("old"), "## Collecting\n\nnew\n").unwrap();
        assert_eq!(new, page("new"));
    }
}
