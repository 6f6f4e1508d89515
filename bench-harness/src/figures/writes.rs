//! The tables about storing events: publishing, importing and mirroring.

use super::page::{Content, MEMORY, Run, SECONDS};
use super::plan::SYNC_SLOW;
use super::tables::{Measure, Rows, Table, rounded};
use super::{PEER, headlines};
use crate::report::Group;
use crate::results::number;
use crate::sync::split_case;

const RATE: Measure = Measure::more("events/s", "figures.events_per_s");
const IDLE_RATE: Measure = Measure::more("events/s until idle", "figures.until_idle_events_per_s");

pub(super) fn publish(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("publish");
    let case = "64x50 new";
    let mut content = until_idle(&rows, case, "events/s until the last `OK`")?;
    content.headlines.push(headline(&rows, case, "Publishing: 64 concurrent connections")?);
    Ok(content)
}

pub(super) fn first_copy(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("first-copy");
    let events = number(rows.events().unwrap_or(0) as f64, 0);
    let workload = format!("Mirroring: initial sync from strfry, corpus of {events} events");
    let mut content = until_idle(&rows, PEER, "events/s of the sync command")?;
    content.headlines.push(headline(&rows, PEER, &workload)?);
    Ok(content)
}

fn headline(rows: &Rows<'_>, case: &str, workload: &str) -> anyhow::Result<String> {
    let compared = rows.compared(case, IDLE_RATE)?;
    Ok(headlines::line(workload, "events/s, including search indexing", &compared, rows.rounds()))
}

/// A line for each relay. `rate_head` names the rate without the work that is left for later.
fn until_idle(rows: &Rows<'_>, case: &str, rate_head: &'static str) -> anyhow::Result<Content> {
    let measures = [
        IDLE_RATE,
        Measure::less("seconds", "figures.until_idle_s"),
        Measure::less("CPU, us/event", "figures.until_idle_cpu_us_per_event"),
        Measure { head: rate_head, ..RATE },
    ];
    Ok(Content::of([("until idle", rows.by_relay(case, &measures)?)]))
}

pub(super) fn ingest(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("ingest");
    let passes = ["4x200 new", "64x50 new", "1x1 new", "4x200 again"];
    let cpu = Measure::less("CPU, us/event", "relay.cpu_us_per_event");
    let ok = Measure::milliseconds("OK p50, ms", "latencies.ok.p50_us");
    let written = Measure::megabytes("written, MB", "relay.written_bytes");
    Ok(Content::of([
        ("ingest", rows.compare(&passes, &[RATE, cpu, ok])?),
        ("ingest costs", rows.compare(&passes[..3], &[MEMORY, written])?),
    ]))
}

pub(super) fn transfer(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("transfer");
    let cpu = Measure::less("CPU, us/event", "figures.cpu_us_per_event");
    let mut sizes = vec![
        Measure::less("bytes/event", "figures.bytes_per_event"),
        Measure::less("after `compact`", "figures.compacted_bytes_per_event"),
    ];
    // The results folders of 0.1.1 lack the second.
    sizes.retain(|size| rows.cases_with(*size).is_ok());
    Ok(Content::of([
        ("transfer", rows.compare(&rows.cases(), &[RATE, cpu, MEMORY])?),
        ("size", rows.compare(&["import"], &sizes)?),
    ]))
}

pub(super) fn mirroring(run: &Run<'_>) -> anyhow::Result<Content> {
    let measures = [
        SECONDS,
        RATE,
        Measure::less("sink CPU, us/event", "figures.sink_cpu_us_per_event"),
        Measure::less("source CPU, us/event", "figures.source_cpu_us_per_event"),
        Measure { head: "sink memory, MB", ..MEMORY },
    ];
    let mechanisms =
        [("sync-auto", "default"), ("sync", "NIP-77"), ("sync-paged", "paginated `REQ`")];
    Ok(Content::of([("mirroring", pairs(run, &mechanisms, &measures)?)]))
}

/// A line for each relay and each way in which a sink can be nearly full.
pub(super) fn reconcile(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("reconcile");
    let round_trips = Measure::less("round trips", "figures.rounds");
    let measures = [
        Measure::less("waiting for the relay, ms", "figures.relay_ms"),
        Measure::less("total, ms", "figures.ms"),
        Measure::kilobytes("kB up", "figures.sent_bytes"),
        Measure::kilobytes("kB down", "figures.received_bytes"),
    ];
    let heads = ["the sink lacks", "relay", round_trips.head].into_iter();
    let mut table = Table::new(heads.chain(measures.map(|measure| measure.head)), 2);
    for (case, lacking) in [
        ("identical", "nothing"),
        ("missing-slice", "1 %, consecutive"),
        ("missing-random", "1 %, scattered"),
    ] {
        for relay in rows.relays() {
            let mut cells = vec![lacking.to_owned(), relay.to_owned()];
            cells.push(number(rows.value(case, relay, round_trips)?, 0));
            for measure in measures {
                cells.push(rounded(rows.value(case, relay, measure)?));
            }
            table.push(cells);
        }
    }
    Ok(Content::of([("sessions", table)]))
}

pub(super) fn slow_link(run: &Run<'_>) -> anyhow::Result<Content> {
    let measures = [
        SECONDS,
        Measure::megabytes("MB down", "figures.down_bytes"),
        Measure::megabytes("MB up", "figures.up_bytes"),
    ];
    Ok(Content::of([("slow link", pairs(run, &[(SYNC_SLOW, "NIP-77")], &measures)?)]))
}

/// A line for each source and sink of these scenarios, each with the name of its mechanism.
fn pairs(run: &Run<'_>, scenarios: &[(&str, &str)], measures: &[Measure]) -> anyhow::Result<Table> {
    let heads = ["source → sink", "method", "events", "missing"].into_iter();
    let mut table = Table::new(heads.chain(measures.iter().map(|measure| measure.head)), 2);
    for (scenario, mechanism) in scenarios {
        let rows = run.rows(scenario);
        for Group { case: source, engine: sink, .. } in &rows.groups {
            let arrived = rows.value(source, sink, Measure::more("", "figures.events"))?;
            let missing = rows.find(source, sink, Measure::less("", "figures.lacking"));
            let (name, pass) = split_case(source);
            let mut cells = vec![format!("{name} → {sink}"), format!("{mechanism}{pass}")];
            cells.extend([number(arrived, 0), number(missing.unwrap_or(0.0), 0)]);
            for measure in measures {
                cells.push(rounded(rows.value(source, sink, *measure)?));
            }
            table.push(cells);
        }
    }
    Ok(table)
}
