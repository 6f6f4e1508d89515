//! Result tables for stores larger than RAM.

use super::plan::{DISK_APPS_SCENARIO, DISK_SCENARIO};
use super::tables::{Metric, RATE, Rows, SECONDS, rounded_or_dash};
use crate::data::scenario::GROWTH_SCENARIO;
use crate::data::text_table::TextTable;
use crate::measurements::disk::DISK_PROBE_JOB;
use crate::reports::result_groups::Group;

const BANDWIDTH: Metric = Metric::new("MB/s", "figures.mb_per_s");
const STORE_SIZE: Metric = Metric::new("store, MB", "figures.store_mb");

pub(super) const MEAN_EOSE: Metric =
    Metric::thousands("mean time to `EOSE`, ms", "latencies.eose.mean_us");

pub(super) fn apps(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, DISK_APPS_SCENARIO);
    Ok(vec![disk(&rows)?, rows.with_metric(MEAN_EOSE).compare_with_mean(&[MEAN_EOSE])?])
}

/// Builds the disk table, and a table with one row per job and measured metric.
pub(super) fn bulk_work(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, DISK_SCENARIO);
    let metrics = [
        RATE,
        SECONDS,
        Metric::thousands("other client's `OK` p50, ms", "latencies.ok.p50_us"),
        Metric::thousands("other client's `OK` p99, ms", "latencies.ok.p99_us"),
        Metric::thousands("delivery p99, ms", "latencies.delivery.p99_us"),
    ];
    let mut table = TextTable::new([&["job", "measure"], &rows.relays[..]].concat(), 2);
    for case in rows.cases.iter().filter(|case| **case != DISK_PROBE_JOB) {
        for metric in metrics {
            let values = rows.relays.iter().map(|relay| rows.value(case, relay, metric));
            if values.clone().any(|value| value.is_ok()) {
                let mut cells = vec![format!("`{case}`"), metric.heading.to_owned()];
                cells.extend(values.map(|value| rounded_or_dash(value.ok())));
                table.push(cells);
            }
        }
    }
    Ok(vec![disk(&rows)?, table])
}

fn disk(rows: &Rows<'_>) -> anyhow::Result<TextTable> {
    let metrics = [
        STORE_SIZE,
        Metric::new("memory limit, MB", "figures.memory_mb"),
        Metric::new("disk: random read, ms", "figures.read_ms"),
        Metric { heading: "sequential read, MB/s", ..BANDWIDTH },
    ];
    rows.by_relay(DISK_PROBE_JOB, &metrics)
}

pub(super) fn growth(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, GROWTH_SCENARIO);
    let metrics = [
        Metric::new("events stored", "figures.stored"),
        STORE_SIZE,
        RATE,
        Metric::new("query p50, ms", "figures.query_p50_ms"),
        Metric::new("query p99, ms", "figures.query_p99_ms"),
        Metric::new("`OK` p99, ms", "figures.ok_p99_ms"),
    ];
    let table =
        rows.table_by_case_and_relay(["events imported"], |case, _| [case.to_owned()], &metrics)?;
    Ok(vec![TextTable { label_columns: 0, ..table }])
}
