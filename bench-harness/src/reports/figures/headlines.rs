//! The summary table at the top of the results page.

use anyhow::Context;

use super::larger_than_ram::MEAN_EOSE;
use super::plan::DISK_APPS_SCENARIO;
use super::queries::{CPU, requests};
use super::tables::{Metric, RATE, RELAYS, Rows, rounded, rounded_or_dash};
use super::writes::{ONE_AT_A_TIME_CASE, PUBLISH_CASE, RATE_UNTIL_IDLE};
use crate::data::text_table::TextTable;
use crate::reports::result_groups::Group;
use crate::testbed::engine::STRFRY;

/// The cells of one row: three labels, a value for each of [`RELAYS`], the ratio and the rounds.
pub(super) type Headline = Vec<String>;

const LABELS: [&str; 3] = ["workload", "measure", "better"];

const SYNC_MEASURE: &str = "events/s, excluding search indexing";

/// Builds the summary table, without the relays that took no part.
pub(super) fn table<'a>(headlines: impl Iterator<Item = &'a Headline>) -> TextTable {
    let headings = [&LABELS[..], &RELAYS, &["ratio", "rounds"]].concat();
    let mut table = TextTable::new(headings, LABELS.len());
    table.lines.extend(headlines.cloned());
    for column in (LABELS.len()..LABELS.len() + RELAYS.len()).rev() {
        if table.lines[1..].iter().all(|line| line[column] == "-") {
            for line in &mut table.lines {
                line.remove(column);
            }
        }
    }
    table
}

/// Returns a scenario's rows of the summary table, if it has any.
pub(super) fn lines(run: &[Group<'_>], rows: &Rows<'_>) -> anyhow::Result<Vec<Headline>> {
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
fn against_fastest_method<'a>(mut rows: Rows<'a>, paged: &Rows<'a>) -> anyhow::Result<Headline> {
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
fn line(workload: &str, rows: &Rows<'_>, metric: Metric, text: &str) -> anyhow::Result<Headline> {
    let better = if metric.is_rate() { "higher" } else { "lower" };
    let values = RELAYS.map(|relay| rounded_or_dash(rows.mean(relay, metric).ok()));
    let ratio = rounded(rows.ratio(metric)?.context("no peer was measured")?);
    let rounds = rows.groups.iter().map(|group| group.rounds()).min().unwrap_or(0);
    let labels = [workload, text, better].map(str::to_owned);
    Ok([&labels[..], &values, &[ratio, rounds.to_string()]].concat())
}
