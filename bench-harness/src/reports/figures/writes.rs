//! Result tables for publishing, importing and mirroring.

use super::plan::{
    FIRST_COPY_SCENARIO, SLOW_PAGED_SCENARIO, SLOW_SYNC_SCENARIO, SMALL_RECONCILE_SCENARIO,
    UPLOAD_SCENARIO,
};
use super::tables::{MEMORY, Metric, RATE, Rows, SECONDS};
use crate::data::text_table::TextTable;
use crate::measurements::sync::split_case;
use crate::reports::result_groups::Group;

pub(super) const PUBLISH_CASE: &str = "64x50 new";
pub(super) const ONE_AT_A_TIME_CASE: &str = "1x1 new";
pub(super) const RATE_UNTIL_IDLE: Metric =
    Metric::new("events/s until idle", "figures.until_idle_events_per_s");

const SYNC_METRICS: [Metric; 5] = [
    SECONDS,
    RATE,
    Metric::new("sink CPU, us/event", "figures.sink_cpu_us_per_event"),
    Metric::new("source CPU, us/event", "figures.source_cpu_us_per_event"),
    Metric { heading: "sink memory, MB", ..MEMORY },
];

const UNTIL_IDLE_METRICS: [Metric; 3] = [
    RATE_UNTIL_IDLE,
    Metric::new("seconds", "figures.until_idle_s"),
    Metric::new("CPU, us/event", "figures.until_idle_cpu_us_per_event"),
];

const SLOW_LINK_METRICS: [Metric; 3] = [
    SECONDS,
    Metric::millions("MB down", "figures.down_bytes"),
    Metric::millions("MB up", "figures.up_bytes"),
];

pub(super) fn publish(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let until_ok = Metric { heading: "events/s until the last `OK`", ..RATE };
    let metrics = [&UNTIL_IDLE_METRICS[..], &[until_ok]].concat();
    Ok(vec![Rows::of(run, "publish").by_relay(PUBLISH_CASE, &metrics)?])
}

pub(super) fn ingest(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, "ingest");
    // `64x50` is left to `publish`, which runs it for longer.
    let passes = [ONE_AT_A_TIME_CASE, "4x200 new", "4x200 again"];
    let cpu = Metric::new("CPU, us/event", "relay.cpu_us_per_event");
    let ok = Metric::thousands("OK p50, ms", "latencies.ok.p50_us");
    let written = Metric::millions("written, MB", "relay.written_bytes");
    Ok(vec![
        rows.only_cases(&passes).compare(&[RATE, cpu, ok])?,
        rows.only_cases(&passes[..2]).compare(&[MEMORY, written])?,
    ])
}

pub(super) fn transfer(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, "transfer");
    let cpu = Metric::new("CPU, us/event", "figures.cpu_us_per_event");
    // An export can end before its memory has been sampled, so only the import's is shown.
    let sizes = [
        MEMORY,
        Metric::new("bytes/event", "figures.bytes_per_event"),
        Metric::new("after `compact`", "figures.compacted_bytes_per_event"),
    ];
    Ok(vec![rows.compare(&[RATE, cpu])?, rows.only_cases(&["import"]).compare(&sizes)?])
}

pub(super) fn mirroring(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let mut table = sync_pairs_table(&Rows::of(run, "sync"), "NIP-77", &SYNC_METRICS)?;
    let mut paged = sync_pairs_table(&Rows::of(run, "sync-paged"), "`REQ`", &SYNC_METRICS)?;
    table.lines.extend(paged.lines.drain(1..));
    Ok(vec![table])
}

pub(super) fn first_copy(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, FIRST_COPY_SCENARIO);
    Ok(vec![sync_pairs_table(&rows, "default", &UNTIL_IDLE_METRICS)?])
}

pub(super) fn upload(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    Ok(vec![sync_pairs_table(&Rows::of(run, UPLOAD_SCENARIO), "NIP-77, upload", &SYNC_METRICS)?])
}

pub(super) fn reconcile(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let mut table = reconcile_table(&Rows::of(run, SMALL_RECONCILE_SCENARIO))?;
    table.lines.extend(reconcile_table(&Rows::of(run, "reconcile"))?.lines.drain(1..));
    Ok(vec![table])
}

/// Builds the NIP-77 reconciliation table, with one row per relay and pattern of missing events.
fn reconcile_table(rows: &Rows<'_>) -> anyhow::Result<TextTable> {
    let rows = rows.only_cases(&["identical", "missing-slice", "missing-random"]);
    let metrics = [
        Metric::exact("round trips", "figures.rounds"),
        Metric::new("waiting for the relay, ms", "figures.relay_ms"),
        Metric::new("total, ms", "figures.ms"),
        Metric::thousands("kB up", "figures.sent_bytes"),
        Metric::thousands("kB down", "figures.received_bytes"),
    ];
    let names = |case: &str, relay: &str| {
        let missing = match case {
            "missing-slice" => "1 %, consecutive",
            "missing-random" => "1 %, scattered",
            _ => "nothing",
        };
        [rows.events(), missing.to_owned(), relay.to_owned()]
    };
    rows.table_by_case_and_relay(["events", "the sink lacks", "relay"], names, &metrics)
}

pub(super) fn slow_link(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    Ok(vec![sync_pairs_table(&Rows::of(run, SLOW_SYNC_SCENARIO), "NIP-77", &SLOW_LINK_METRICS)?])
}

pub(super) fn slow_link_paged(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    Ok(vec![sync_pairs_table(&Rows::of(run, SLOW_PAGED_SCENARIO), "`REQ`", &SLOW_LINK_METRICS)?])
}

/// Builds a table with one row per source and sink pair.
fn sync_pairs_table(
    rows: &Rows<'_>,
    method: &str,
    metrics: &[Metric],
) -> anyhow::Result<TextTable> {
    let events = Metric::exact("events", "figures.events");
    let missing = Metric { if_missing: Some("0"), ..Metric::exact("missing", "figures.lacking") };
    let names = |case: &str, sink: &str| {
        let (source, pass) = split_case(case);
        [format!("{source} → {sink}"), format!("{method}{pass}")]
    };
    rows.table_by_case_and_relay(
        ["source → sink", "method"],
        names,
        &[&[events, missing], metrics].concat(),
    )
}
