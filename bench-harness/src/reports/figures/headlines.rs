//! The summary table at the top of the results page.

use anyhow::Context;

use super::larger_than_ram::MEAN_EOSE;
use super::plan::DISK_APPS_SCENARIO;
use super::queries::{CPU, requests};
use super::tables::{Metric, RATE, RELAYS, Rows, rounded, rounded_or_dash};
use super::writes::{ONE_AT_A_TIME_CASE, PUBLISH_CASE, RATE_UNTIL_IDLE};
use crate::reports::result_groups::Group;
use crate::testbed::engine::STRFRY;

pub(super) const HEADER: &str = "\
| workload | measure | better | zeolite | strfry | nosfry | ratio | rounds |
|---|---|---|---:|---:|---:|---:|---:|";

const SYNC_MEASURE: &str = "events/s, excluding search indexing";

/// Returns a scenario's rows of the summary table, if it has any.
pub(super) fn lines(run: &[Group<'_>], rows: &Rows<'_>) -> anyhow::Result<Vec<String>> {
    let events = rows.events();
    let line = match rows.scenario {
        "apps" => {
            let text = "relay CPU per request in µs, geometric mean";
            let modes = requests(rows).into_iter().zip(["compressed", "uncompressed"]);
            let lines = modes.map(|(rows, mode)| {
                let count = rows.cases.len();
                let workload =
                    format!("Queries on {events} events: {count} typical app requests, {mode}");
                line(&workload, &rows, CPU, text)
            });
            return lines.collect();
        }
        "publish" => {
            let text = "events/s, including search indexing";
            line(
                "Publishing: 3,200 events in flight on 64 connections",
                &rows.only_cases(&[PUBLISH_CASE]),
                RATE_UNTIL_IDLE,
                text,
            )
        }
        "ingest" => {
            let rows = rows.only_cases(&[ONE_AT_A_TIME_CASE]);
            line("Publishing: one event at a time", &rows, RATE, "events/s")
        }
        "sync" => {
            let workload = format!("Mirroring: initial NIP-77 sync from strfry, {events} events");
            line(&workload, &rows.only_cases(&[STRFRY]), RATE, SYNC_MEASURE)
        }
        "sync-paged" => against_fastest_method(Rows::of(run, "sync").only_cases(&[STRFRY]), rows),
        DISK_APPS_SCENARIO => {
            let rows = rows.with_metric(MEAN_EOSE);
            let count = rows.cases.len();
            let workload =
                format!("Store larger than RAM, {events} events: {count} typical app requests");
            line(&workload, &rows, MEAN_EOSE, "time to `EOSE` in ms, geometric mean")
        }
        _ => return Ok(Vec::new()),
    };
    Ok(vec![line?])
}

/// Compares zeolite's NIP-77 sync with the faster of strfry's two methods.
fn against_fastest_method<'a>(mut rows: Rows<'a>, paged: &Rows<'a>) -> anyhow::Result<String> {
    let sync_rate = rows.mean(STRFRY, RATE)?;
    let is_faster = |group: &&Group<'_>| group.median(RATE.path) > Some(sync_rate);
    let mut method = "`sync`";
    if let Some(download) = paged.group(STRFRY, STRFRY).filter(is_faster) {
        rows.groups.retain(|group| group.engine != STRFRY);
        rows.groups.push(download);
        method = "`download`";
    }
    let workload = format!("Mirroring: the same, against strfry's fastest method, {method}");
    line(&workload, &rows, RATE, SYNC_MEASURE)
}

/// Formats one summary row. `text` describes the metric.
fn line(workload: &str, rows: &Rows<'_>, metric: Metric, text: &str) -> anyhow::Result<String> {
    let better = if metric.is_rate() { "higher" } else { "lower" };
    let values = RELAYS.map(|relay| rounded_or_dash(rows.mean(relay, metric).ok()));
    let ratio = rounded(rows.ratio(metric)?.context("no peer was measured")?);
    let rounds = rows.groups.iter().map(|group| group.rounds()).min().unwrap_or(0);
    Ok(format!("| {workload} | {text} | {better} | {} | {ratio} | {rounds} |", values.join(" | ")))
}
