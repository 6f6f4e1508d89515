//! Tables that put zeolite and its peer side by side. A value that was not measured is an error.

use anyhow::Context;

use super::{OURS, PEER};
use crate::report::{Group, markdown};
use crate::results::number;

/// Which way a ratio is taken, so that above 1 zeolite is ahead.
#[derive(Clone, Copy)]
pub(super) enum Better {
    More,
    Less,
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
    pub(super) const fn megabytes(head: &'static str, path: &'static str) -> Self {
        Self { head, path, scale: 1e-6, better: Better::Less }
    }
}

/// One measure of both relays.
#[derive(Clone, Copy)]
pub(super) struct Pair {
    ours: f64,
    peer: f64,
    ratio: f64,
}

impl Pair {
    pub(super) fn new(ours: f64, peer: f64, measure: Measure) -> Self {
        let ratio = match measure.better {
            Better::More => ours / peer,
            Better::Less => peer / ours,
        };
        Self { ours, peer, ratio }
    }

    pub(super) fn cells(self) -> [String; 3] {
        [self.ours, self.peer, self.ratio].map(rounded)
    }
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

    /// The median of the rounds.
    pub(super) fn find(&self, case: &str, engine: &str, measure: Measure) -> Option<f64> {
        let group = self.groups.iter().find(|one| one.case == case && one.engine == engine)?;
        Some(group.spread(measure.path)?.median * measure.scale)
    }

    pub(super) fn value(&self, case: &str, engine: &str, measure: Measure) -> anyhow::Result<f64> {
        self.find(case, engine, measure)
            .with_context(|| format!("{engine} {} {case} has no {}", self.scenario, measure.path))
    }

    pub(super) fn pair(&self, case: &str, measure: Measure) -> anyhow::Result<Pair> {
        Ok(Pair::new(self.value(case, OURS, measure)?, self.value(case, PEER, measure)?, measure))
    }

    /// The geometric means over the cases.
    pub(super) fn mean(&self, cases: &[&str], measure: Measure) -> anyhow::Result<Pair> {
        let pairs = cases.iter().map(|case| self.pair(case, measure));
        let pairs = pairs.collect::<anyhow::Result<Vec<Pair>>>()?;
        let mean = |of: fn(&Pair) -> f64| {
            (pairs.iter().map(|pair| of(pair).ln()).sum::<f64>() / pairs.len() as f64).exp()
        };
        Ok(Pair {
            ours: mean(|pair| pair.ours),
            peer: mean(|pair| pair.peer),
            ratio: mean(|pair| pair.ratio),
        })
    }

    /// A line for each case, and three columns for each measure.
    pub(super) fn compare(&self, cases: &[&str], measures: &[Measure]) -> anyhow::Result<Table> {
        let mut heads = vec!["case".to_owned()];
        for measure in measures {
            heads.extend([format!("{}: {OURS}", measure.head), PEER.into(), "ratio".into()]);
        }
        let mut table = Table::new(heads, 1);
        for case in cases {
            let mut cells = vec![format!("`{case}`")];
            for measure in measures {
                cells.extend(self.pair(case, *measure)?.cells());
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
            cells.extend(self.mean(cases, *measure)?.cells());
        }
        table.push(cells);
        Ok(table)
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
