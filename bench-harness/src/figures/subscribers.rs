//! The tables about subscribers: deliveries to them, and their idle connections.

use super::OURS;
use super::page::{Content, Run};
use super::tables::{Measure, Table, rounded};
use crate::results::number;

const LATENCIES: [Measure; 4] = [
    Measure::milliseconds("mean", "latencies.delivery.mean_us"),
    Measure::milliseconds("p50", "latencies.delivery.p50_us"),
    Measure::milliseconds("p99", "latencies.delivery.p99_us"),
    Measure::milliseconds("p99.9", "latencies.delivery.p999_us"),
];

pub(super) fn fan_out(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("fanout-broadcast");
    let last = Measure::milliseconds("last socket, p50, ms", "latencies.last.p50_us");
    let cpu = Measure::less("relay CPU, us/delivery", "relay.cpu_us_per_event");
    Ok(Content::of([
        ("fan-out", latencies(run, &rows.relays())?),
        ("broadcast", rows.compare(&rows.cases(), &[last, cpu])?),
    ]))
}

fn latencies(run: &Run<'_>, relays: &[&str]) -> anyhow::Result<Table> {
    let subscribers = Measure::more("subscribers", "params.subscribers");
    let rate = Measure::more("events/s", "params.rate_per_s");
    let mut heads = vec!["each event goes to".to_owned(), rate.head.to_owned()];
    for relay in relays {
        heads.push(format!("{relay}, ms: {}", LATENCIES[0].head));
        heads.extend(LATENCIES[1..].iter().map(|latency| latency.head.to_owned()));
    }
    let mut table = Table::new(heads, 1);
    for (scenario, who) in [("fanout-scaling", "one of"), ("fanout-broadcast", "all")] {
        let rows = run.rows(scenario);
        for case in rows.cases() {
            let count = number(rows.value(case, OURS, subscribers)?, 0);
            let mut cells = vec![format!("{who} {count} subscribers")];
            cells.push(rows.value(case, OURS, rate)?.to_string());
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

pub(super) fn churn(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("churn");
    let rate = Measure::more("subscriptions/s", "figures.subscriptions_per_s");
    let eose = Measure::milliseconds("`EOSE` p50, ms", "latencies.churn_eose.p50_us");
    let p50 = Measure::milliseconds("delivery p50, ms", "latencies.delivery.p50_us");
    let p99 = Measure::milliseconds("p99, ms", "latencies.delivery.p99_us");
    Ok(Content::of([
        ("deliveries", rows.compare(&rows.cases(), &[p50, p99])?),
        ("subscriptions", rows.compare(&rows.cases_with(rate)?, &[rate, eose])?),
    ]))
}

pub(super) fn connections(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("connections");
    let measures = [
        Measure::less("bytes each", "figures.rss_per_connection_bytes"),
        Measure::more("connects/s", "figures.connects_per_s"),
    ];
    Ok(Content::of([("connections", rows.compare(&rows.cases(), &measures)?)]))
}
