//! Combines the rounds of a run.

use crate::results::{CorpusId, Record, Spread, number};
use crate::scenario::Column;

/// Characters of an error in a table. The row in `rows.jsonl` has all of it.
const ERROR_CHARS_MAX: usize = 160;

/// The rows of one case and one engine, from all rounds.
#[derive(Debug)]
pub struct Group<'a> {
    pub scenario: &'a str,
    pub case: &'a str,
    pub engine: &'a str,
    pub rows: Vec<&'a Record>,
}

/// All groups, by case, in the order in which they were measured first.
pub fn groups(rows: &[Record]) -> Vec<Group<'_>> {
    let mut groups: Vec<Group<'_>> = Vec::new();
    for row in rows {
        let (scenario, case) = (row.report.scenario.as_str(), row.report.case.as_str());
        let engine = row.engine.name.as_str();
        let is_own = |group: &&mut Group<'_>| {
            (group.scenario, group.case, group.engine) == (scenario, case, engine)
        };
        match groups.iter_mut().find(is_own) {
            Some(group) => group.rows.push(row),
            None => {
                // Behind the last group of its case.
                let is_case = |group: &Group<'_>| (group.scenario, group.case) == (scenario, case);
                let at = groups.iter().rposition(is_case).map_or(groups.len(), |at| at + 1);
                groups.insert(at, Group { scenario, case, engine, rows: vec![row] });
            }
        }
    }
    groups
}

impl<'a> Group<'a> {
    pub fn passed(&self) -> impl Iterator<Item = &'a Record> {
        self.rows.iter().copied().filter(|row| row.passed())
    }

    /// A value over the rounds that passed.
    pub fn spread(&self, path: &str) -> Option<Spread> {
        Spread::of(self.passed().filter_map(|row| row.value(path)?.as_f64()))
    }

    pub(crate) fn median(&self, path: &str) -> Option<f64> {
        self.spread(path).map(|spread| spread.median)
    }

    pub(crate) fn rounds(&self) -> u32 {
        self.rows.iter().map(|row| row.round + 1).max().unwrap_or(0)
    }

    /// A value that is no number, such as the name of a thread, from the first round that passed.
    fn text(&self, path: &str) -> Option<String> {
        self.passed().find_map(|row| Some(row.value(path)?.as_str()?.to_owned()))
    }

    pub(crate) fn failure(&self) -> Option<String> {
        let failures: Vec<String> = self.rows.iter().filter_map(|row| row.failure()).collect();
        // A cell of a table is one line and has no bars.
        let reason = failures.first()?.lines().next().unwrap_or_default().replace('|', "/");
        let reason: String = reason.chars().take(ERROR_CHARS_MAX).collect();
        Some(match (failures.len(), self.rows.len()) {
            (_, 1) => reason,
            (failed, all) => format!("{failed} of {all} rounds: {reason}"),
        })
    }

    /// Whether the load generator found that the relay lacks the feature that the case measures.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.rows.iter().all(|row| row.report.params.contains_key("unsupported"))
    }

    /// The cells of a table: an error takes the place of all values.
    pub(crate) fn cells(&self, columns: &[&Column], with_ranges: bool) -> Vec<String> {
        let mut cells = vec![self.case.to_owned(), self.engine.to_owned()];
        if self.passed().next().is_none() {
            cells.push(format!("error: {}", self.failure().unwrap_or_default()));
            return cells;
        }
        if self.is_unsupported() {
            cells.push("unsupported".to_owned());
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

/// In the order in which they come first.
pub(crate) fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut distinct = Vec::new();
    for name in names {
        if !distinct.contains(&name) {
            distinct.push(name);
        }
    }
    distinct
}

pub(crate) fn corpus_of<'a>(groups: &[&Group<'a>]) -> Option<&'a CorpusId> {
    groups.iter().flat_map(|group| &group.rows).find_map(|row| row.corpus.as_ref())
}
