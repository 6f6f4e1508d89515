//! Result tables of the standalone benchmarks, whose rows are checked against targets.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use super::results::number;
use super::text_table::TextTable;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The row has no target, or could not be measured.
    None,
    Met,
    /// A speed or size target was missed. This does not fail the run.
    Missed,
    /// A correctness check failed, which fails the run.
    Wrong,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub measure: String,
    pub result: String,
    pub target: String,
    pub verdict: Verdict,
    /// The row's values for programs that read the JSON file: each line is a label followed by
    /// numeric cells. `None` stands for `measure` and `result`.
    #[serde(default)]
    page_lines: Option<Vec<Vec<String>>>,
}

impl Row {
    pub(crate) fn new(measure: impl Into<String>, result: impl Into<String>) -> Self {
        Self {
            measure: measure.into(),
            result: result.into(),
            target: String::new(),
            verdict: Verdict::None,
            page_lines: None,
        }
    }

    /// Adds a labelled value to this row in the JSON file.
    pub(crate) fn with_page_value(self, name: impl Into<String>, value: String) -> Self {
        self.with_page_values(name, [value])
    }

    pub(crate) fn with_page_values(
        mut self,
        name: impl Into<String>,
        values: impl IntoIterator<Item = String>,
    ) -> Self {
        let line = [name.into()].into_iter().chain(values).collect();
        self.page_lines.get_or_insert_default().push(line);
        self
    }

    /// Marks this row as having no numeric values.
    pub(crate) fn hidden_from_page(self) -> Self {
        Self { page_lines: Some(Vec::new()), ..self }
    }

    pub(crate) fn with_target(self, target: impl Into<String>, is_met: bool) -> Self {
        let verdict = if is_met { Verdict::Met } else { Verdict::Missed };
        Self { target: target.into(), verdict, ..self }
    }

    /// Sets a mandatory target: the run fails unless `is_met`.
    pub(crate) fn with_requirement(self, target: impl Into<String>, is_met: bool) -> Self {
        let verdict = if is_met { Verdict::Met } else { Verdict::Wrong };
        Self { target: target.into(), verdict, ..self }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The command that reproduces the run.
    pub command: String,
    /// Prose description of the test setup and the machine.
    pub about: String,
    pub rows: Vec<Row>,
    /// A header row, then one row per reachable upstream.
    pub upstreams: Vec<Vec<String>>,
    /// Headings of the numeric cells in the JSON file. If empty, `result` is the only one.
    #[serde(default)]
    pub(crate) page_columns: Vec<String>,
}

impl Table {
    pub(crate) fn new(command: String) -> Self {
        Self { command, ..Self::default() }
    }

    /// Reads the table that subcommand `name` saved in `folder`, or `None` if there is none.
    pub fn read(folder: &Path, name: &str) -> anyhow::Result<Option<Self>> {
        let path = folder.join(name).with_extension("json");
        if !path.exists() {
            return Ok(None);
        }
        serde_json::from_slice(&fs::read(&path)?).with_context(|| path.display().to_string())
    }

    /// Writes `NAME.json` and `NAME.md`, and returns the Markdown file's path.
    pub(crate) fn write(&self, folder: &Path, name: &str) -> anyhow::Result<PathBuf> {
        let path = folder.join(name);
        fs::write(path.with_extension("json"), serde_json::to_string_pretty(self)? + "\n")?;
        let mut report = self.markdown() + "\n";
        if !self.upstreams.is_empty() {
            let upstreams =
                TextTable { lines: self.upstreams.clone(), label_columns: 3 }.markdown();
            report += &format!("\nThe first run, by upstream:\n\n{upstreams}\n");
        }
        fs::write(path.with_extension("md"), report)?;
        Ok(path.with_extension("md"))
    }

    /// Returns an error if any row failed a correctness check.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let wrong = self.rows.iter().filter(|row| row.verdict == Verdict::Wrong);
        let wrong: Vec<&str> = wrong.map(|row| row.measure.as_str()).collect();
        ensure!(wrong.is_empty(), "these correctness checks failed: {}", wrong.join("; "));
        Ok(())
    }

    pub(crate) fn markdown(&self) -> String {
        let mut grid = TextTable::new(["measure", "result", "target", ""], 4);
        for row in &self.rows {
            let verdict = match row.verdict {
                Verdict::None => "",
                Verdict::Met => "met",
                Verdict::Missed | Verdict::Wrong => "MISSED",
            };
            grid.push([row.measure.as_str(), &row.result, &row.target, verdict]);
        }
        format!("    {}\n\n{}\n\n{}", self.command, self.about, grid.markdown())
    }
}

pub(crate) fn format_count(count: usize) -> String {
    number(count as f64, 0)
}

pub(crate) fn megabytes(bytes: u64) -> String {
    let digits = if bytes < 10_000_000 { 2 } else { 0 };
    format!("{} MB", number(bytes as f64 / 1e6, digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missed_requirement_fails_the_run() {
        let mut table = Table::default();
        table.rows.push(Row::new("time", "2 s").with_target("1 s", false));
        assert!(table.check().is_ok());
        table.rows.push(Row::new("events", "9 of 10").with_requirement("all", false));
        assert!(table.check().is_err_and(|error| error.to_string().ends_with(": events")));
        assert_eq!(table.markdown().matches("MISSED").count(), 2);
    }
}
