//! The sections of the page that name their own date and machine, so that each can be renewed alone.

use std::path::Path;

use anyhow::Context;

use super::page::TEMPLATE;
use super::{both_relays, plan, visits};
use crate::cli::FiguresArgs;
use crate::process::Launcher;
use crate::table::Table;
use crate::{collect, engine, members};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Section {
    Collecting,
    Members,
    Visits,
}

impl Section {
    pub(super) const ALL: [Self; 3] = [Self::Collecting, Self::Members, Self::Visits];

    fn heading(self) -> &'static str {
        match self {
            Self::Collecting => "## Collecting\n",
            Self::Members => "## A private relay\n",
            Self::Visits => "## Queries that never repeat\n",
        }
    }

    /// The names of its tables, which are those of the commands that write them.
    pub(super) fn tables(self) -> &'static [&'static str] {
        match self {
            Self::Collecting => &[collect::REAL, collect::SIMULATED],
            Self::Members => &[members::NAME],
            Self::Visits => &[visits::NAME],
        }
    }

    /// Writes its tables into a results folder.
    pub(super) fn measure(self, folder: &Path, args: &FiguresArgs) -> anyhow::Result<()> {
        let events = args.events;
        match self {
            Self::Collecting => {
                let launcher = Launcher::new()?;
                collect::measure(&launcher, &plan::collect(folder, events))?;
                collect::measure_simulated(&launcher, &plan::simulate_collect(folder, events))?;
            }
            Self::Members => {
                members::measure(&Launcher::new()?, &plan::members(folder, events))?;
            }
            Self::Visits => visits::measure(folder, events, &both_relays(args)?)?,
        }
        Ok(())
    }

    /// Its text with the tables of a results folder; `None` if one is not there. Fails if a result is wrong.
    pub(super) fn render(self, folder: &Path) -> anyhow::Result<Option<String>> {
        if self == Self::Visits {
            let template = self.find(TEMPLATE)?;
            return Ok(visits::values(folder)?.map(|values| engine::fill(template, &values)));
        }
        let mut values = Vec::new();
        for &name in self.tables() {
            let Some(table) = Table::read(folder, name)? else { return Ok(None) };
            table.check().context("the documents stay as they are")?;
            values.push((name, table.page_markdown()));
        }
        Ok(Some(engine::fill(self.find(TEMPLATE)?, &values)))
    }

    /// Its text as a page has it, from its heading to the next one.
    pub(super) fn find(self, page: &str) -> anyhow::Result<&str> {
        let heading = self.heading();
        let start = page.find(heading).with_context(|| format!("the page lacks {heading:?}"))?;
        let rest = &page[start..];
        Ok(rest.find("\n## ").map_or(rest, |end| &rest[..end]))
    }

    pub(super) fn replace(self, page: &str, new: &str) -> anyhow::Result<String> {
        Ok(page.replacen(self.find(page)?, new, 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sections_stay_as_they_are() {
        let page = |text| format!("# P\n\n## A\n\n1\n\n## Collecting\n\n{text}\n\n## B\n\n2\n");
        let new = Section::Collecting.replace(&page("old"), "## Collecting\n\nnew\n").unwrap();
        assert_eq!(new, page("new"));
    }
}
