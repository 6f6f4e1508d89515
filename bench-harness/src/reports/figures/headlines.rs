//! The summary table at the top of the results page. Rows are updated by their `Topic:` prefix.

use anyhow::Context;

use super::larger_than_ram::MEAN_EOSE;
use super::plan::DISK_APPS_SCENARIO;
use super::queries::{CPU, requests};
use super::tables::{Metric, RATE, RELAYS, Rows, rounded, rounded_or_dash};
use super::writes::{PUBLISH_CASE, RATE_UNTIL_IDLE};
use crate::reports::result_groups::Group;
use crate::testbed::engine::STRFRY;

const SYNC_MEASURE: &str = "events/s, excluding search indexing";

/// Returns a scenario's rows of the summary table, if it has any.
pub(super) fn lines(run: &[Group<'_>], rows: &Rows<'_>) -> anyhow::Result<Vec<String>> {
    let events = rows.events();
    let line = match rows.scenario {
        "apps" => {
            let text = "relay CPU per request in µs, geometric mean";
            let modes = requests(rows).into_iter().zip(["compressed", "uncompressed"]);
            let lines = modes.map(|(rows, mode)| {
                let workload =
                    format!("Queries: {} typical app requests, {mode}", rows.cases.len());
                line(&workload, &rows, CPU, text)
            });
            return lines.collect();
        }
        "publish" => {
            let text = "events/s, including search indexing";
            line(
                "Publishing: 64 concurrent connections",
                &rows.only_cases(&[PUBLISH_CASE]),
                RATE_UNTIL_IDLE,
                text,
            )
        }
        "sync" => {
            let workload = format!("Mirroring: initial NIP-77 sync from strfry, {events} events");
            line(&workload, &rows.only_cases(&[STRFRY]), RATE, SYNC_MEASURE)
        }
        "sync-paged" => against_fastest_method(Rows::of(run, "sync").only_cases(&[STRFRY]), rows),
        DISK_APPS_SCENARIO => {
            let rows = rows.with_metric(MEAN_EOSE);
            let workload =
                format!("Store larger than RAM: {} typical app requests", rows.cases.len());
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

/// Formats one summary row. `workload` starts with `Topic:`, and `text` describes the metric.
fn line(workload: &str, rows: &Rows<'_>, metric: Metric, text: &str) -> anyhow::Result<String> {
    let better = if metric.is_rate() { "higher" } else { "lower" };
    let values = RELAYS.map(|relay| rounded_or_dash(rows.mean(relay, metric).ok()));
    let ratio = rounded(rows.ratio(metric)?.context("no peer was measured")?);
    let rounds = rows.groups.iter().map(|group| group.rounds()).min().unwrap_or(0);
    Ok(format!("| {workload} | {text} | {better} | {} | {ratio} | {rounds} |", values.join(" | ")))
}

/// Returns `table` with `new` replacing the rows that have the same `Topic:` prefix.
pub(super) fn replace(table: &str, new: &[String]) -> String {
    let Some((topic, _)) = new.first().and_then(|line| line.split_once(':')) else {
        return table.to_owned();
    };
    let mut lines: Vec<&str> = table.lines().collect();
    let at = lines.iter().position(|line| line.starts_with(topic)).unwrap_or(lines.len());
    lines.retain(|line| !line.starts_with(topic));
    lines.splice(at..at, new.iter().map(String::as_str));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replacing_one_topic_keeps_other_rows() {
        let table = "| workload |\n| A: 1 |\n| A: 2 |\n| B: 3 |";
        assert_eq!(replace(table, &["| A: 4 |".to_owned()]), "| workload |\n| A: 4 |\n| B: 3 |");
        assert_eq!(replace(table, &[]), table);
    }
}
