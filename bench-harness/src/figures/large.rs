//! The tables about stores that are larger than memory.

use super::page::{Content, Run};
use super::plan::{DISK, DISK_APPS};
use super::tables::{Measure, Rows, Table, rounded};
use super::{OURS, headlines};
use crate::disk::PROBE;
use crate::scenario::GROWTH;

const RATE: Measure = Measure::more("events/s", "figures.events_per_s");
const BANDWIDTH: Measure = Measure::more("MB/s", "figures.mb_per_s");
const STORE: Measure = Measure::less("store, MB", "figures.store_mb");

pub(super) fn apps(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows(DISK_APPS);
    let eose = Measure::milliseconds("mean time to `EOSE`, ms", "latencies.eose.mean_us");
    let cases = rows.cases_with(eose)?;
    let requests = rows.compare_with_mean(&cases, &[eose])?;
    let mut content = Content::of([("disk", disk(&rows)?), ("requests", requests)]);
    let workload = format!("Store larger than RAM: {} typical app requests", cases.len());
    let measure = "time to `EOSE` in ms, geometric mean";
    let mean = rows.mean(&cases, eose)?;
    content.headlines.push(headlines::line(&workload, measure, &mean, rows.rounds()));
    Ok(content)
}

/// A line for each job and measure that any relay has.
pub(super) fn bulk_work(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows(DISK);
    let measures = [
        RATE,
        BANDWIDTH,
        Measure::milliseconds("other client's `OK` p50, ms", "latencies.ok.p50_us"),
        Measure::milliseconds("other client's `OK` p99, ms", "latencies.ok.p99_us"),
        Measure::milliseconds("delivery p99, ms", "latencies.delivery.p99_us"),
    ];
    let relays = rows.relays();
    let mut table = Table::new([&["job", "measure"], &relays[..]].concat(), 2);
    for case in rows.cases().into_iter().filter(|case| *case != PROBE) {
        for measure in measures {
            let values = relays.iter().map(|relay| rows.find(case, relay, measure));
            if values.clone().any(|value| value.is_some()) {
                let mut cells = vec![format!("`{case}`"), measure.head.to_owned()];
                cells.extend(values.map(|value| value.map_or("-".to_owned(), rounded)));
                table.push(cells);
            }
        }
    }
    Ok(Content::of([("disk", disk(&rows)?), ("jobs", table)]))
}

fn disk(rows: &Rows<'_>) -> anyhow::Result<Table> {
    let measures = [
        STORE,
        Measure::less("memory limit, MB", "figures.memory_mb"),
        Measure::less("disk: random read, ms", "figures.read_ms"),
        Measure { head: "sequential read, MB/s", ..BANDWIDTH },
    ];
    rows.by_relay(PROBE, &measures)
}

pub(super) fn growth(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows(GROWTH);
    let measures = [
        Measure::more("events stored", "figures.stored"),
        STORE,
        RATE,
        Measure::less("query p50, ms", "figures.query_p50_ms"),
        Measure::less("query p99, ms", "figures.query_p99_ms"),
        Measure::less("`OK` p99, ms", "figures.ok_p99_ms"),
    ];
    let heads = ["events imported"].into_iter().chain(measures.map(|measure| measure.head));
    let mut table = Table::new(heads, 0);
    for case in rows.cases_with(RATE)? {
        let mut cells = vec![case.to_owned()];
        for measure in measures {
            cells.push(rounded(rows.value(case, OURS, measure)?));
        }
        table.push(cells);
    }
    Ok(Content::of([("parts", table)]))
}
