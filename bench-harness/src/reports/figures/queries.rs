//! Result tables for queries: app requests and repeated filters.

use super::tables::{Metric, Rows, rounded};
use crate::data::text_table::TextTable;
use crate::reports::result_groups::Group;
use crate::testbed::engine::ZEOLITE;

/// Case name suffix that marks a run with WebSocket compression.
const DEFLATE_SUFFIX: &str = " deflate";

pub(super) const CPU: Metric = Metric::new("relay CPU, us", "figures.cpu_us_per_query");
const BASELINE_CPU: Metric = Metric::new("floor", "figures.floor_us_per_query");
const KB_SENT: Metric = Metric::thousands("kB sent", "figures.bytes_per_answer");
const VISIT_CPU: Metric = Metric::thousands("relay CPU, ms", "figures.cpu_us_per_visit");
const VISIT_BASELINE_CPU: Metric = Metric::thousands("floor", "figures.floor_us_per_visit");
const VISIT_SENT: Metric = Metric::thousands("kB sent", "figures.bytes_per_visit");

const QUERY_RATE: Metric = Metric::new("queries/s", "figures.answers_per_s");
const QUERY_CPU: Metric = Metric::new("relay CPU, us", "figures.relay_cpu_us_per_answer");
const EOSE_LATENCY: Metric = Metric::thousands("p50, ms", "latencies.eose.p50_us");
const QUERY_METRICS: [Metric; 3] = [QUERY_RATE, QUERY_CPU, EOSE_LATENCY];
const COUNT_LATENCY: Metric = Metric::thousands("p50, ms", "latencies.count.p50_us");

/// Selects the single-request cases of `apps`, as `[compressed, uncompressed]`.
pub(super) fn requests<'a>(apps: &Rows<'a>) -> [Rows<'a>; 2] {
    let visits = apps.with_metric(VISIT_CPU).cases;
    let requests = apps.with_metric(Metric::new("events", "figures.events")).cases.into_iter();
    let (compressed, plain): (Vec<&str>, Vec<&str>) = requests
        .filter(|case| !visits.contains(case))
        .partition(|case| case.ends_with(DEFLATE_SUFFIX));
    [apps.only_cases(&compressed), apps.only_cases(&plain)]
}

pub(super) fn apps(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, "apps");
    let [compressed, plain] = requests(&rows);
    let mut visits = rows.with_metric(VISIT_CPU);
    visits.cases.sort_by_key(|case| !case.ends_with(DEFLATE_SUFFIX));
    Ok(vec![
        add_baseline_column(
            compressed.compare_with_mean(&[CPU, KB_SENT])?,
            &compressed,
            BASELINE_CPU,
        )?,
        add_baseline_column(plain.compare_with_mean(&[CPU, KB_SENT])?, &plain, BASELINE_CPU)?,
        add_baseline_column(
            visits.compare(&[VISIT_CPU, VISIT_SENT])?,
            &visits,
            VISIT_BASELINE_CPU,
        )?,
    ])
}

/// Appends the `floor` column: the CPU time of a server that only transfers the same bytes.
fn add_baseline_column(
    mut table: TextTable,
    rows: &Rows<'_>,
    floor: Metric,
) -> anyhow::Result<TextTable> {
    table.lines[0].push(floor.heading.to_owned());
    let values = rows.cases.iter().map(|case| rows.value(case, ZEOLITE, floor));
    for (line, value) in table.lines[1..].iter_mut().zip(values.chain([rows.mean(ZEOLITE, floor)]))
    {
        line.push(rounded(value?));
    }
    Ok(table)
}

/// Tabulates each metric's mean over all filters, then the filters where zeolite is behind.
pub(super) fn repeated_filters(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let (plain, compressed) = (Rows::of(run, "query"), Rows::of(run, "query-deflate"));
    let loads: [(&str, &Rows<'_>, &[Metric]); 3] = [
        ("plain", &plain, &QUERY_METRICS),
        ("compressed", &compressed, &QUERY_METRICS),
        ("`COUNT`", &plain, &[COUNT_LATENCY]),
    ];
    let mut table =
        TextTable::new([&["filters", "measure"], &plain.relays[..], &["ratio"]].concat(), 2);
    let mut lost = Vec::new();
    for (load, rows, metrics) in loads {
        let rows = rows.with_metric(QUERY_RATE).without_failed_cases();
        for &metric in metrics {
            let names = |filters| vec![filters, format!("{load}: {}", metric.heading)];
            table.push([names(format!("all {}", rows.cases.len())), rows.cells(metric)?].concat());
            for case in &rows.cases {
                let filter = rows.only_cases(&[case]);
                if filter.ratio(metric)?.is_some_and(|ratio| ratio < 1.0) {
                    lost.push([names(format!("`{case}`")), filter.cells(metric)?].concat());
                }
            }
        }
    }
    table.lines.extend(lost);
    Ok(vec![table])
}
