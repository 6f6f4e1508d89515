//! Result tables for fan-out, subscription churn and idle connections.

use super::tables::{Metric, NULL_SERVER, Rows, rounded, rounded_or_dash};
use crate::data::results::number;
use crate::data::text_table::TextTable;
use crate::reports::result_groups::Group;
use crate::testbed::engine::ZEOLITE;

const LATENCIES: [Metric; 4] = [
    Metric::thousands("mean", "latencies.delivery.mean_us"),
    Metric::thousands("p50", "latencies.delivery.p50_us"),
    Metric::thousands("p99", "latencies.delivery.p99_us"),
    Metric::thousands("p99.9", "latencies.delivery.p999_us"),
];

pub(super) fn fan_out(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let scaling = Rows::of(run, "fanout-scaling");
    let per_event = Metric::new("relay CPU, us/event", "relay.cpu_us_per_event");
    let mut cost = scaling.compare(&[per_event])?;
    add_floor_column(&mut cost, &scaling, Metric { heading: "floor", ..per_event });
    add_floor_column(&mut cost, &scaling, Metric { heading: "floor: p50, ms", ..LATENCIES[1] });

    let broadcast = Rows::of(run, "fanout-broadcast");
    let last = Metric::thousands("last socket, p50, ms", "latencies.last.p50_us");
    let per_delivery = Metric { heading: "relay CPU, us/delivery", ..per_event };
    let mut broadcast_cost = broadcast.compare(&[last, per_delivery])?;
    add_floor_column(&mut broadcast_cost, &broadcast, Metric { heading: "floor", ..per_delivery });
    Ok(vec![latencies(run, &broadcast.relays)?, cost, broadcast_cost])
}

/// Appends the null server's values. Results that `figures` did not measure get dashes.
fn add_floor_column(table: &mut TextTable, rows: &Rows<'_>, metric: Metric) {
    table.lines[0].push(metric.heading.to_owned());
    for (line, case) in table.lines[1..].iter_mut().zip(&rows.cases) {
        line.push(rounded_or_dash(rows.value(case, NULL_SERVER, metric).ok()));
    }
}

fn latencies(run: &[Group<'_>], relays: &[&str]) -> anyhow::Result<TextTable> {
    let subscribers = Metric::new("subscribers", "params.subscribers");
    let rate = Metric::new("events/s", "params.rate_per_s");
    let mut headings = vec!["each event goes to".to_owned(), rate.heading.to_owned()];
    for relay in relays {
        headings.extend(LATENCIES.map(|latency| format!("{relay} {}", latency.heading)));
    }
    let mut table = TextTable::new(headings, 1);
    for (scenario, who) in [("fanout-scaling", "one of"), ("fanout-broadcast", "all")] {
        let rows = Rows::of(run, scenario);
        for case in &rows.cases {
            let count = number(rows.value(case, ZEOLITE, subscribers)?, 0);
            let mut cells = vec![format!("{who} {count} subscribers")];
            cells.push(rows.value(case, ZEOLITE, rate)?.to_string());
            for relay in relays {
                for latency in LATENCIES {
                    cells.push(rounded(rows.value(case, relay, latency)?));
                }
            }
            table.push(cells);
        }
    }
    Ok(table)
}

pub(super) fn churn(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, "churn");
    let rate = Metric::new("subscriptions/s", "figures.subscriptions_per_s");
    let eose = Metric::thousands("`EOSE` p50, ms", "latencies.churn_eose.p50_us");
    let p50 = Metric::thousands("delivery p50, ms", "latencies.delivery.p50_us");
    let p99 = Metric::thousands("p99, ms", "latencies.delivery.p99_us");
    Ok(vec![rows.compare(&[p50, p99])?, rows.with_metric(rate).compare(&[rate, eose])?])
}

pub(super) fn connections(run: &[Group<'_>]) -> anyhow::Result<Vec<TextTable>> {
    let rows = Rows::of(run, "connections");
    let metrics = [
        Metric::new("bytes each", "figures.rss_per_connection_bytes"),
        Metric::new("connects/s", "figures.connects_per_s"),
    ];
    Ok(vec![rows.compare(&metrics)?])
}
