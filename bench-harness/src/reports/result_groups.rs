//! Groups result rows by scenario, case and relay, to aggregate them across rounds.

use std::collections::BTreeSet;

use crate::data::results::{CorpusId, Record, Spread, number};
use crate::data::scenario::Column;

/// Errors are truncated to this length in tables. `rows.jsonl` has the full text.
const ERROR_CHARS_MAX: usize = 160;

/// The result rows of one benchmark case on one relay, from all rounds.
#[derive(Debug)]
pub struct Group<'a> {
    pub scenario: &'a str,
    pub case: &'a str,
    pub engine: &'a str,
    pub rows: Vec<&'a Record>,
}

/// Groups `rows` by case and then by relay, in order of first appearance.
pub fn groups(rows: &[Record]) -> Vec<Group<'_>> {
    let cases = rows.iter().map(|row| (row.report.scenario.as_str(), row.report.case.as_str()));
    let mut groups = Vec::new();
    for (scenario, case) in distinct(cases) {
        let own =
            rows.iter().filter(|row| row.report.scenario == scenario && row.report.case == case);
        for engine in distinct(own.clone().map(|row| row.engine.name.as_str())) {
            let rows = own.clone().filter(|row| row.engine.name == engine).collect();
            groups.push(Group { scenario, case, engine, rows });
        }
    }
    groups
}

impl<'a> Group<'a> {
    pub fn passed(&self) -> impl Iterator<Item = &'a Record> {
        self.rows.iter().copied().filter(|row| row.passed())
    }

    /// Returns the median and range of the value at `path`, over the rounds that passed.
    pub fn spread(&self, path: &str) -> Option<Spread> {
        Spread::of(self.passed().filter_map(|row| row.value(path)?.as_f64()))
    }

    pub(crate) fn median(&self, path: &str) -> Option<f64> {
        self.spread(path).map(|spread| spread.median)
    }

    pub(crate) fn rounds(&self) -> u32 {
        self.rows.iter().map(|row| row.round + 1).max().unwrap_or(0)
    }

    /// Returns a string value, such as a thread name, from the first round that passed.
    fn text(&self, path: &str) -> Option<String> {
        self.passed().find_map(|row| Some(row.value(path)?.as_str()?.to_owned()))
    }

    pub(crate) fn failure(&self) -> Option<String> {
        let failures: Vec<String> = self.rows.iter().filter_map(|row| row.failure()).collect();
        // A Markdown table cell cannot contain newlines or `|`.
        let reason = failures.first()?.lines().next().unwrap_or_default().replace('|', "/");
        let reason: String = reason.chars().take(ERROR_CHARS_MAX).collect();
        Some(match (failures.len(), self.rows.len()) {
            (_, 1) => reason,
            (failed, all) => format!("{failed} of {all} rounds: {reason}"),
        })
    }

    /// Formats this group as a table row. If every round failed, the error replaces the values.
    pub(crate) fn cells(&self, columns: &[&Column], with_ranges: bool) -> Vec<String> {
        let mut cells = vec![self.case.to_owned(), self.engine.to_owned()];
        if self.passed().next().is_none() {
            cells.push(format!("error: {}", self.failure().unwrap_or_default()));
            return cells;
        }
        cells.extend(columns.iter().map(|column| match self.spread(&column.value) {
            Some(spread) if with_ranges && !column.is_parameter() => {
                spread.text(column.scale, column.digits)
            }
            Some(spread) => number(spread.median * column.scale, column.digits),
            None => self.text(&column.value).unwrap_or_else(|| "-".to_owned()),
        }));
        cells
    }
}

/// Removes duplicates, preserving order.
pub(crate) fn distinct<T: Copy + Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| seen.insert(*item)).collect()
}

pub(crate) fn corpus_of<'a>(groups: &[&Group<'a>]) -> Option<&'a CorpusId> {
    groups.iter().flat_map(|group| &group.rows).find_map(|row| row.corpus.as_ref())
}
