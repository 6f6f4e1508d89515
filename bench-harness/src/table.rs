//! The results of a run, each beside its target.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};

use crate::report::markdown;
use crate::results::number;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The row has no target, or could not be measured.
    None,
    Met,
    /// A target of speed or size is missed.
    Missed,
    /// A result is wrong, so the run fails.
    Wrong,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub measure: String,
    pub result: String,
    pub target: String,
    pub verdict: Verdict,
}

impl Row {
    pub(crate) fn new(measure: impl Into<String>, result: impl Into<String>) -> Self {
        Self {
            measure: measure.into(),
            result: result.into(),
            target: String::new(),
            verdict: Verdict::None,
        }
    }

    pub(crate) fn aiming_at(self, target: impl Into<String>, is_met: bool) -> Self {
        let verdict = if is_met { Verdict::Met } else { Verdict::Missed };
        Self { target: target.into(), verdict, ..self }
    }

    /// Sets a target that decides whether the run fails.
    pub(crate) fn requiring(self, target: impl Into<String>, is_met: bool) -> Self {
        let verdict = if is_met { Verdict::Met } else { Verdict::Wrong };
        Self { target: target.into(), verdict, ..self }
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// The command that repeats the run.
    pub command: String,
    /// The world and the machine, in sentences.
    pub about: String,
    pub rows: Vec<Row>,
    /// A table with a line for each upstream that answers, with its heads. Only the report shows it.
    pub upstreams: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(command: String) -> Self {
        Self { command, ..Self::default() }
    }

    /// Reads the table of the command `name` from a results folder; `None` if it has not run there.
    pub fn read(folder: &Path, name: &str) -> anyhow::Result<Option<Self>> {
        let path = folder.join(name).with_extension("json");
        if !path.exists() {
            return Ok(None);
        }
        serde_json::from_slice(&fs::read(&path)?).with_context(|| path.display().to_string())
    }

    /// Writes `NAME.json` and `NAME.md`, and gives the path of the second.
    pub(crate) fn write(&self, folder: &Path, name: &str) -> anyhow::Result<PathBuf> {
        let path = folder.join(name);
        fs::write(path.with_extension("json"), serde_json::to_string_pretty(self)? + "\n")?;
        let mut report = self.markdown() + "\n";
        if !self.upstreams.is_empty() {
            report += &format!("\nThe first run, by upstream:\n\n{}", markdown(&self.upstreams, 3));
        }
        fs::write(path.with_extension("md"), report)?;
        Ok(path.with_extension("md"))
    }

    /// Fails if a result is wrong.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let wrong = self.rows.iter().filter(|row| row.verdict == Verdict::Wrong);
        let wrong: Vec<&str> = wrong.map(|row| row.measure.as_str()).collect();
        ensure!(wrong.is_empty(), "these results are wrong: {}", wrong.join("; "));
        Ok(())
    }

    pub(crate) fn markdown(&self) -> String {
        let mut lines = vec![["measure", "result", "target", ""].map(str::to_owned).to_vec()];
        for row in &self.rows {
            let verdict = match row.verdict {
                Verdict::None => "",
                Verdict::Met => "met",
                Verdict::Missed | Verdict::Wrong => "MISSED",
            };
            let cells = [row.measure.as_str(), &row.result, &row.target, verdict];
            lines.push(cells.map(str::to_owned).to_vec());
        }
        format!("    {}\n\n{}\n\n{}", self.command, self.about, markdown(&lines, 4).trim_end())
    }
}

pub(crate) fn count(count: usize) -> String {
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
        table.rows.push(Row::new("time", "2 s").aiming_at("1 s", false));
        assert!(table.check().is_ok());
        table.rows.push(Row::new("events", "9 of 10").requiring("all", false));
        assert!(table.check().is_err_and(|error| error.to_string().ends_with(": events")));
        assert_eq!(table.markdown().matches("MISSED").count(), 2);
    }
}
