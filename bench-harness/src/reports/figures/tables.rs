//! Table builders for the results page. A missing value is an error by default, unless the relay
//! could not run the case at all.

use anyhow::{Context, ensure};

use crate::data::results::{Spread, number};
use crate::data::text_table::TextTable;
use crate::reports::result_groups::{Group, corpus_of};
use crate::testbed::engine::{STRFRY, ZEOLITE};

pub(super) const NOSFRY: &str = "nosfry";
pub(super) const MAGNITUDE: &str = "magnitude";

/// The relays compared on the results page. The last two are optional.
pub(super) const RELAYS: [&str; 4] = [ZEOLITE, STRFRY, NOSFRY, MAGNITUDE];

/// The server that only forwards events. The fan-out section shows it as the floor.
pub(super) const NULL_SERVER: &str = "null-server";

pub(super) const RATE: Metric = Metric::new("events/s", "figures.events_per_s");
pub(super) const SECONDS: Metric = Metric::new("seconds", "figures.seconds");
pub(super) const MEMORY: Metric = Metric::millions("memory, MB", "usage.anonymous_peak_bytes");

/// A metric to display: its heading, its path in a result row, and how to scale and format it.
#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub(super) heading: &'static str,
    pub(super) path: &'static str,
    pub(super) scale: f64,
    pub(super) format: fn(f64) -> String,
    /// Placeholder text for a missing value. If `None`, a missing value is an error.
    pub(super) if_missing: Option<&'static str>,
}

impl Metric {
    pub(super) const fn new(heading: &'static str, path: &'static str) -> Self {
        Self { heading, path, scale: 1.0, format: rounded, if_missing: None }
    }

    /// Shows microseconds as milliseconds, or bytes as kilobytes.
    pub(super) const fn thousands(heading: &'static str, path: &'static str) -> Self {
        Self { scale: 1e-3, ..Self::new(heading, path) }
    }

    pub(super) const fn millions(heading: &'static str, path: &'static str) -> Self {
        Self { scale: 1e-6, ..Self::new(heading, path) }
    }

    pub(super) const fn exact(heading: &'static str, path: &'static str) -> Self {
        Self { format: |value| number(value, 0), ..Self::new(heading, path) }
    }

    /// Higher is better for a rate, and lower for everything else.
    pub(super) fn is_rate(&self) -> bool {
        self.path.ends_with("_per_s")
    }
}

/// One scenario's results, grouped by case and relay.
#[derive(Clone)]
pub(super) struct Rows<'a> {
    pub(super) scenario: &'a str,
    pub(super) groups: Vec<&'a Group<'a>>,
    /// Names of the benchmark cases selected for display.
    pub(super) cases: Vec<&'a str>,
    /// The relays that took part, zeolite first.
    pub(super) relays: Vec<&'static str>,
}

impl<'a> Rows<'a> {
    pub(super) fn of(run: &'a [Group<'a>], scenario: &'a str) -> Self {
        let groups: Vec<_> = run.iter().filter(|group| group.scenario == scenario).collect();
        let ours = groups.iter().filter(|group| group.engine == ZEOLITE);
        let cases = ours.map(|group| group.case).collect();
        let mut relays = RELAYS.to_vec();
        relays.retain(|relay| groups.iter().any(|group| group.engine == *relay));
        Self { scenario, groups, cases, relays }
    }

    pub(super) fn only_cases(&self, cases: &[&'a str]) -> Self {
        Self { cases: cases.to_vec(), ..self.clone() }
    }

    /// Keeps only the cases in which zeolite has a value for `metric`.
    pub(super) fn with_metric(&self, metric: Metric) -> Self {
        let mut rows = self.clone();
        rows.cases.retain(|case| self.value(case, ZEOLITE, metric).is_ok());
        rows
    }

    /// Drops the cases that a relay has failed, so that means can include every relay.
    pub(super) fn without_failed_cases(mut self) -> Self {
        let failed = self.groups.iter().filter(|group| group.failure().is_some());
        self.cases.retain(|case| failed.clone().all(|group| group.case != *case));
        self
    }

    /// The size of the corpus, formatted for a table.
    pub(super) fn events(&self) -> String {
        number(corpus_of(&self.groups).map_or(0, |corpus| corpus.events) as f64, 0)
    }

    pub(super) fn group(&self, case: &str, relay: &str) -> Option<&'a Group<'a>> {
        self.groups.iter().copied().find(|one| one.case == case && one.engine == relay)
    }

    /// Whether `relay` is a peer that does not support `case`, or failed it in every round.
    fn is_unmeasured(&self, case: &str, relay: &str) -> bool {
        let has_no_values = |group: &Group<'_>| group.passed().next().is_none();
        relay != ZEOLITE && self.group(case, relay).is_none_or(has_no_values)
    }

    /// Like [`Self::mean`], but `None` if one of the cases was not measured for this relay.
    fn mean_if_measured(&self, relay: &str, metric: Metric) -> anyhow::Result<Option<f64>> {
        if self.cases.iter().any(|case| self.is_unmeasured(case, relay)) {
            return Ok(None);
        }
        self.mean(relay, metric).map(Some)
    }

    /// Returns the scaled median over all rounds for one case and relay.
    pub(super) fn value(&self, case: &str, relay: &str, metric: Metric) -> anyhow::Result<f64> {
        let group = self.group(case, relay);
        let value = group.and_then(|group| Some(group.median(metric.path)? * metric.scale));
        value.with_context(|| format!("{relay} {} {case} has no {}", self.scenario, metric.path))
    }

    /// Takes the relay's geometric mean over the selected cases in each round, and returns the
    /// median. A mean of the cases' medians could lie outside the range of the rounds.
    pub(super) fn mean(&self, relay: &str, metric: Metric) -> anyhow::Result<f64> {
        ensure!(!self.cases.is_empty(), "no row of {} has {}", self.scenario, metric.path);
        let mean_of_round = |round: u32| {
            let values = self.cases.iter().map(|case| {
                let row = self.group(case, relay)?.passed().find(|row| row.round == round)?;
                Some(row.value(metric.path)?.as_f64()? * metric.scale)
            });
            Some(values.product::<Option<f64>>()?.powf(1.0 / self.cases.len() as f64))
        };
        let rounds = self.groups.iter().map(|group| group.rounds()).max().unwrap_or(0);
        let means = Spread::of((0..rounds).filter_map(mean_of_round));
        means.map(|means| means.median).with_context(|| {
            format!("{relay} {} {} has no {}", self.scenario, self.cases.join(", "), metric.path)
        })
    }

    /// Compares zeolite's mean with the best other relay's, if any. Above 1, zeolite is ahead.
    pub(super) fn ratio(&self, metric: Metric) -> anyhow::Result<Option<f64>> {
        let ours = self.mean(ZEOLITE, metric)?;
        let mut ratios = Vec::new();
        for peer in &self.relays[1..] {
            let Some(theirs) = self.mean_if_measured(peer, metric)? else { continue };
            ratios.push(if metric.is_rate() { ours / theirs } else { theirs / ours });
        }
        Ok(ratios.into_iter().reduce(f64::min))
    }

    /// A cell for each relay's mean, and one for the ratio.
    pub(super) fn cells(&self, metric: Metric) -> anyhow::Result<Vec<String>> {
        let means = self.relays.iter().map(|relay| self.mean_if_measured(relay, metric));
        means.chain([self.ratio(metric)]).map(|value| value.map(rounded_or_dash)).collect()
    }

    /// Builds a table with one row per case. Each metric gets a column per relay, and a ratio.
    pub(super) fn compare(&self, metrics: &[Metric]) -> anyhow::Result<TextTable> {
        let mut grid = self.compare_with_mean(metrics)?;
        grid.lines.pop();
        Ok(grid)
    }

    /// Like [`Self::compare`], with a final row of geometric means.
    pub(super) fn compare_with_mean(&self, metrics: &[Metric]) -> anyhow::Result<TextTable> {
        let mut grid = TextTable::new(["case"], 1);
        for metric in metrics {
            grid.lines[0].push(format!("{}: {ZEOLITE}", metric.heading));
            let peers = self.relays.iter().copied().skip(1);
            grid.lines[0].extend(peers.chain(["ratio"]).map(str::to_owned));
        }
        let cases = self.cases.iter().map(|case| (format!("`{case}`"), self.only_cases(&[case])));
        for (name, rows) in cases.chain([("geometric mean".to_owned(), self.clone())]) {
            let mut cells = vec![name];
            for metric in metrics {
                cells.extend(rows.cells(*metric)?);
            }
            grid.push(cells);
        }
        Ok(grid)
    }

    /// Builds a table with one row per case and relay, labelled by `names`, and metric columns.
    pub(super) fn table_by_case_and_relay<const N: usize>(
        &self,
        headings: [&str; N],
        names: impl Fn(&str, &str) -> [String; N],
        metrics: &[Metric],
    ) -> anyhow::Result<TextTable> {
        ensure!(!self.cases.is_empty(), "a run of {} is missing", self.scenario);
        let mut grid =
            TextTable::new(headings.into_iter().chain(metrics.iter().map(|one| one.heading)), N);
        for case in &self.cases {
            for relay in &self.relays {
                let mut cells = names(case, relay).to_vec();
                for metric in metrics {
                    cells.push(match (self.value(case, relay, *metric), metric.if_missing) {
                        _ if self.is_unmeasured(case, relay) => "-".to_owned(),
                        (Err(_), Some(if_missing)) => if_missing.to_owned(),
                        (value, _) => (metric.format)(value?),
                    });
                }
                grid.push(cells);
            }
        }
        Ok(grid)
    }

    /// Builds a table for a single case, with one row per relay.
    pub(super) fn by_relay(&self, case: &str, metrics: &[Metric]) -> anyhow::Result<TextTable> {
        self.only_cases(&[case]).table_by_case_and_relay(
            ["relay"],
            |_, relay| [relay.to_owned()],
            metrics,
        )
    }
}

pub(super) fn rounded_or_dash(value: Option<f64>) -> String {
    value.map_or("-".to_owned(), rounded)
}

/// Rounds to three significant digits, since runs already differ in the second digit.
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
    fn rounds_to_three_significant_digits_and_at_most_two_decimals() {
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
