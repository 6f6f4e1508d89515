//! The summary table of `zeolite-bench sync`, with one row per source, sink and method.

use crate::data::results::number;
use crate::data::text_table::TextTable;
use crate::measurements::sync::{direction_suffix, split_case};
use crate::reports::result_groups::Group;
use crate::testbed::engine::STRFRY;

/// Each entry is `(heading, value path, scale, decimal places)`.
const COLUMNS: [(&str, &str, f64, usize); 11] = [
    ("events", "figures.events", 1.0, 0),
    ("missing", MISSING_EVENTS_METRIC, 1.0, 0),
    ("seconds", "figures.seconds", 1.0, 2),
    ("events/s", "figures.events_per_s", 1.0, 0),
    ("OK p99, ms", "figures.ok_p99_ms", 1.0, 1),
    ("delivery p99, ms", "figures.delivery_p99_ms", 1.0, 1),
    ("MB down", "figures.down_bytes", 1e-6, 3),
    ("MB up", "figures.up_bytes", 1e-6, 3),
    ("sink CPU, us/event", "figures.sink_cpu_us_per_event", 1.0, 1),
    ("source CPU, us/event", "figures.source_cpu_us_per_event", 1.0, 1),
    ("sink memory, MB", "usage.anonymous_peak_bytes", 1e-6, 0),
];

/// Path of the missing-event count, which is absent if the sync was complete.
const MISSING_EVENTS_METRIC: &str = "figures.lacking";

pub(super) const LEGEND: &str = "The ratio is a row's speed divided by the speed of the first strfry → strfry row, if there is one.";

/// Builds the table, or returns `None` unless all results come from the sync scenarios.
pub(super) fn table(groups: &[&Group<'_>]) -> Option<TextTable> {
    if groups.is_empty() {
        return None;
    }
    let mut columns = COLUMNS.to_vec();
    columns.retain(|(_, path, ..)| groups.iter().any(|group| value(group, path).is_some()));
    let mut heads = vec!["source → sink", "method"];
    heads.extend(columns.iter().map(|(head, ..)| *head));
    heads.push("ratio");
    let mut table = TextTable::new(heads, 2);
    let mut groups = groups.to_vec();
    groups.sort_by_key(|group| split_case(group.case).1);
    for group in &groups {
        let (source, pass) = split_case(group.case);
        let direction = direction_suffix(&group.rows.first()?.report);
        let method = format!("{}{direction}{pass}", method(group)?);
        let mut cells = vec![format!("{source} → {}", group.engine), method];
        if group.passed().next().is_none() {
            cells.push(format!("error: {}", group.failure().unwrap_or_default()));
        } else {
            for (_, path, scale, digits) in &columns {
                cells.push(cell(value(group, path).map(|value| value * scale), *digits));
            }
            let case = format!("{STRFRY}{pass}");
            let baseline = groups.iter().find(|other| other.case == case && other.engine == STRFRY);
            cells.push(cell(baseline.and_then(|baseline| ratio(group, baseline)), 2));
        }
        table.push(cells);
    }
    Some(table)
}

fn method(group: &Group<'_>) -> Option<&'static str> {
    let mechanism = group.rows.first()?.report.params.get("mechanism");
    match (group.scenario, mechanism.and_then(|name| name.as_str())) {
        ("sync-auto", _) | ("sync", Some("Auto")) => Some("default"),
        ("sync-paged", _) | ("sync", Some("Paged")) => Some("REQ"),
        ("sync", _) => Some("NIP-77"),
        _ => None,
    }
}

/// Speedup over `baseline`, by events per second or, for a repeat sync, by elapsed time.
fn ratio(group: &Group<'_>, baseline: &Group<'_>) -> Option<f64> {
    let ratio = |path| Some(value(group, path)? / value(baseline, path)?);
    ratio("figures.events_per_s").or_else(|| ratio("figures.seconds").map(f64::recip))
}

fn value(group: &Group<'_>, path: &str) -> Option<f64> {
    group.median(path).or((path == MISSING_EVENTS_METRIC).then_some(0.0))
}

fn cell(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| number(value, digits))
}
