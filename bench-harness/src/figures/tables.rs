//! Tables that put zeolite and its peers side by side. A value that was not measured is an error.

use anyhow::{Context, ensure};

use super::{OURS, RELAYS};
use crate::report::{Group, markdown};
use crate::results::{CorpusId, Spread, number};

/// Which way a ratio is taken, so that above 1 zeolite is ahead.
#[derive(Clone, Copy)]
pub(super) enum Better {
    More,
    Less,
}

impl Better {
    /// The ratio against the better peer. `values` has zeolite first.
    fn ratio(self, values: &[(&str, f64)]) -> anyhow::Result<f64> {
        let ((_, ours), peers) = values.split_first().context("no relay was measured")?;
        let ratios = peers.iter().map(|(_, peer)| match self {
            Self::More => ours / peer,
            Self::Less => peer / ours,
        });
        ratios.reduce(f64::min).context("no peer was measured")
    }
}

/// A value of a row, in the unit that the page shows.
#[derive(Clone, Copy)]
pub(super) struct Measure {
    pub(super) head: &'static str,
    pub(super) path: &'static str,
    pub(super) scale: f64,
    pub(super) better: Better,
}

impl Measure {
    pub(super) const fn more(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1.0, better: Better::More }
    }

    pub(super) const fn less(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1.0, better: Better::Less }
    }

    /// Of a value in microseconds.
    pub(super) const fn milliseconds(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1e-3, better: Better::Less }
    }

    /// Of a value in bytes.
    pub(super) const fn kilobytes(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1e-3, better: Better::Less }
    }

    /// Of a value in bytes.
    pub(super) const fn megabytes(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1e-6, better: Better::Less }
    }
}

/// One measure of all relays.
pub(super) struct Compared {
    /// By the names of the relays.
    values: Vec<(&'static str, f64)>,
    pub(super) better: Better,
    /// Of `values`, against the better peer.
    ratio: f64,
    /// The range of the single cases' ratios, if this is a mean.
    range: Option<Spread>,
}

impl Compared {
    pub(super) fn is_lost(&self) -> bool {
        self.ratio < 1.0
    }

    /// The values of these relays, and the ratio.
    pub(super) fn cells(&self, relays: &[&str]) -> Vec<String> {
        let cell = |relay: &&str| match self.values.iter().find(|(name, _)| name == relay) {
            Some((_, value)) => rounded(*value),
            None => "-".to_owned(),
        };
        relays.iter().map(cell).chain([rounded(self.ratio)]).collect()
    }

    /// The same, and then the lowest and the highest ratio.
    pub(super) fn cells_with_range(&self, relays: &[&str]) -> Vec<String> {
        let mut cells = self.cells(relays);
        cells.extend(match self.range {
            Some(range) => [range.min, range.max].map(rounded),
            None => ["-", "-"].map(str::to_owned),
        });
        cells
    }
}

fn geometric_mean(values: &[f64]) -> f64 {
    (values.iter().map(|value| value.ln()).sum::<f64>() / values.len() as f64).exp()
}

/// The rows of one scenario.
pub(super) struct Rows<'a> {
    pub(super) scenario: &'a str,
    pub(super) groups: Vec<&'a Group<'a>>,
}

impl<'a> Rows<'a> {
    /// In the order in which they were measured.
    pub(super) fn cases(&self) -> Vec<&'a str> {
        let ours = self.groups.iter().filter(|group| group.engine == OURS);
        ours.map(|group| group.case).collect()
    }

    /// The cases that have a measure. Fails if there is none.
    pub(super) fn cases_with(&self, measure: Measure) -> anyhow::Result<Vec<&'a str>> {
        let mut cases = self.cases();
        cases.retain(|case| self.find(case, OURS, measure).is_some());
        ensure!(!cases.is_empty(), "no row of {} has {}", self.scenario, measure.path);
        Ok(cases)
    }

    /// Those that took part, zeolite first.
    pub(super) fn relays(&self) -> Vec<&'static str> {
        let has_rows = |relay: &&str| self.groups.iter().any(|group| group.engine == *relay);
        RELAYS.into_iter().filter(has_rows).collect()
    }

    /// The size of the corpus.
    pub(super) fn events(&self) -> Option<u64> {
        self.corpus().map(|corpus| corpus.events)
    }

    pub(super) fn corpus(&self) -> Option<&'a CorpusId> {
        let mut records = self.groups.iter().flat_map(|group| &group.rows);
        records.find_map(|row| row.corpus.as_ref())
    }

    pub(super) fn rounds(&self) -> u32 {
        let records = self.groups.iter().flat_map(|group| &group.rows);
        records.map(|row| row.round + 1).max().unwrap_or(0)
    }

    /// The median of the rounds, or the value of the only round.
    pub(super) fn find(&self, case: &str, engine: &str, measure: Measure) -> Option<f64> {
        let group = self.groups.iter().find(|one| one.case == case && one.engine == engine)?;
        Some(group.spread(measure.path)?.median * measure.scale)
    }

    pub(super) fn value(&self, case: &str, engine: &str, measure: Measure) -> anyhow::Result<f64> {
        self.find(case, engine, measure)
            .with_context(|| format!("{engine} {} {case} has no {}", self.scenario, measure.path))
    }

    pub(super) fn compared(&self, case: &str, measure: Measure) -> anyhow::Result<Compared> {
        let mut values = vec![(OURS, self.value(case, OURS, measure)?)];
        for relay in self.relays().into_iter().filter(|relay| *relay != OURS) {
            values.push((relay, self.value(case, relay, measure)?));
        }
        let ratio = measure.better.ratio(&values)?;
        Ok(Compared { values, better: measure.better, ratio, range: None })
    }

    /// Each relay's geometric mean over the cases. The ratio is taken between these means, so that a
    /// reader can recompute it from the row.
    pub(super) fn mean(&self, cases: &[&str], measure: Measure) -> anyhow::Result<Compared> {
        ensure!(!cases.is_empty(), "a run of {} is missing", self.scenario);
        let mut values = Vec::new();
        for relay in self.relays() {
            let own = cases.iter().map(|case| self.value(case, relay, measure));
            values.push((relay, geometric_mean(&own.collect::<anyhow::Result<Vec<f64>>>()?)));
        }
        let ratios = cases.iter().map(|case| Ok(self.compared(case, measure)?.ratio));
        let ratios = ratios.collect::<anyhow::Result<Vec<f64>>>()?;
        let ratio = measure.better.ratio(&values)?;
        Ok(Compared { values, better: measure.better, ratio, range: Spread::of(ratios) })
    }

    /// A line for each case. Each measure has a column for each relay, and one for the ratio.
    pub(super) fn compare(&self, cases: &[&str], measures: &[Measure]) -> anyhow::Result<Table> {
        let mut heads = vec!["case".to_owned()];
        for measure in measures {
            heads.push(format!("{}: {OURS}", measure.head));
            heads.extend(self.relays().into_iter().skip(1).chain(["ratio"]).map(str::to_owned));
        }
        let mut table = Table::new(heads, 1);
        for case in cases {
            let mut cells = vec![format!("`{case}`")];
            for measure in measures {
                cells.extend(self.compared(case, *measure)?.cells(&self.relays()));
            }
            table.push(cells);
        }
        Ok(table)
    }

    /// One case, with a line for each relay and a column for each measure.
    pub(super) fn by_relay(&self, case: &str, measures: &[Measure]) -> anyhow::Result<Table> {
        let heads = ["relay"].into_iter().chain(measures.iter().map(|measure| measure.head));
        let mut table = Table::new(heads, 1);
        for relay in self.relays() {
            let mut cells = vec![relay.to_owned()];
            for measure in measures {
                cells.push(rounded(self.value(case, relay, *measure)?));
            }
            table.push(cells);
        }
        Ok(table)
    }

    /// Like [`Self::compare`], with a last line of geometric means.
    pub(super) fn compare_with_mean(
        &self,
        cases: &[&str],
        measures: &[Measure],
    ) -> anyhow::Result<Table> {
        let mut table = self.compare(cases, measures)?;
        let mut cells = vec!["geometric mean".to_owned()];
        for measure in measures {
            cells.extend(self.mean(cases, *measure)?.cells(&self.relays()));
        }
        table.push(cells);
        Ok(table)
    }

    /// Adds a measure of zeolite alone to a table of these cases, and to its line of means if it has one.
    pub(super) fn add_own_column(
        &self,
        table: &mut Table,
        cases: &[&str],
        measure: Measure,
    ) -> anyhow::Result<()> {
        let values = cases.iter().map(|case| self.value(case, OURS, measure));
        let mut values = values.collect::<anyhow::Result<Vec<f64>>>()?;
        values.push(geometric_mean(&values));
        table.lines[0].push(measure.head.to_owned());
        for (line, value) in table.lines[1..].iter_mut().zip(values) {
            line.push(rounded(value));
        }
        Ok(())
    }
}

pub(super) struct Table {
    lines: Vec<Vec<String>>,
    /// So many of the first columns are names, and the others numbers.
    names: usize,
}

impl Table {
    pub(super) fn new(heads: impl IntoIterator<Item = impl Into<String>>, names: usize) -> Self {
        Self { lines: vec![heads.into_iter().map(Into::into).collect()], names }
    }

    pub(super) fn push(&mut self, cells: Vec<String>) {
        self.lines.push(cells);
    }

    pub(super) fn markdown(&self) -> String {
        markdown(&self.lines, self.names).trim_end().to_owned()
    }
}

/// Three digits: two runs differ in the second.
pub(super) fn rounded(value: f64) -> String {
    if value == 0.0 || !value.is_finite() {
        return if value == 0.0 { "0" } else { "-" }.to_owned();
    }
    let unit = 10_f64.powi(value.abs().log10().floor() as i32 - 2);
    let value = (value / unit).round() * unit;
    let decimals = match value {
        ..9.995 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    number(value, decimals)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_three_digits_and_two_decimals_at_most() {
        let check = |value, expected| assert_eq!(rounded(value), expected, "{value}");
        check(46_251.0, "46,300");
        check(999.6, "1,000");
        check(51.26, "51.3");
        check(9.999, "10.0");
        check(0.254, "0.25");
        check(0.0, "0");
        check(f64::INFINITY, "-");
    }
}
