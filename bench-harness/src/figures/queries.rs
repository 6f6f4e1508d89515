//! The tables about queries: those of apps, those that never repeat, repeated filters, and search.

use super::page::{Content, MEMORY, Run, SECONDS};
use super::plan::DAY;
use super::tables::{Measure, Rows, Table, rounded};
use super::{OURS, headlines};

const CPU: Measure = Measure::less("relay CPU, us", "figures.cpu_us_per_query");
const FLOOR: Measure = Measure::less("floor", "figures.floor_us_per_query");
const EVENTS: Measure = Measure::more("events", "figures.events");
const SENT: Measure = Measure::kilobytes("kB sent", "figures.bytes_per_answer");
const VISIT_CPU: Measure = Measure::milliseconds("relay CPU, ms", "figures.cpu_us_per_visit");
const VISIT_FLOOR: Measure = Measure::milliseconds("floor", "figures.floor_us_per_visit");
const VISIT_SENT: Measure = Measure::kilobytes("kB sent", "figures.bytes_per_visit");

const ANSWERS: Measure = Measure::more("queries/s", "figures.answers_per_s");
const ANSWER_CPU: Measure = Measure::less("relay CPU, us", "figures.relay_cpu_us_per_answer");
const EOSE: Measure = Measure::milliseconds("p50, ms", "latencies.eose.p50_us");
const READS: [Measure; 3] = [ANSWERS, ANSWER_CPU, EOSE];
const COUNT: Measure = Measure::milliseconds("p50, ms", "latencies.count.p50_us");

/// The cases with compression, and those without.
fn by_compression(cases: Vec<&str>) -> (Vec<&str>, Vec<&str>) {
    cases.into_iter().partition(|case| case.ends_with(" deflate"))
}

pub(super) fn apps(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("apps");
    let visits = rows.cases_with(VISIT_CPU)?;
    let mut requests = rows.cases_with(EVENTS)?;
    requests.retain(|case| !visits.contains(case));
    let (compressed, plain) = by_compression(requests);
    let mut content = Content::default();
    for (cases, name, label) in
        [(compressed, "compressed", "compressed"), (plain, "plain", "uncompressed")]
    {
        let mut table = rows.compare_with_mean(&cases, &[CPU, SENT])?;
        rows.add_own_column(&mut table, &cases, FLOOR)?;
        content.tables.push((name, table));
        let workload = format!("Queries: {} typical app requests, {label}", cases.len());
        let measure = "relay CPU per request in µs, geometric mean";
        let mean = rows.mean(&cases, CPU)?;
        content.headlines.push(headlines::line(&workload, measure, &mean, rows.rounds()));
    }
    let (compressed, plain) = by_compression(visits);
    let visits = [compressed, plain].concat();
    let mut table = rows.compare(&visits, &[VISIT_CPU, VISIT_SENT])?;
    rows.add_own_column(&mut table, &visits, VISIT_FLOOR)?;
    content.tables.push(("visits", table));
    Ok(content)
}

pub(super) fn visits(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("visits");
    let (compressed, plain) = by_compression(rows.cases_with(EVENTS)?);
    let mut content = Content::default();
    for (cases, name) in [(compressed, "compressed"), (plain, "plain")] {
        let mut table = rows.compare_with_mean(&cases, &[CPU])?;
        rows.add_own_column(&mut table, &cases, FLOOR)?;
        rows.add_own_column(&mut table, &cases, EVENTS)?;
        content.tables.push((name, table));
    }
    Ok(content)
}

/// A line for each step and relay.
pub(super) fn day(run: &Run<'_>) -> anyhow::Result<Content> {
    let cpu = Measure::less("relay CPU, us/s for each client", "figures.cpu_us_per_client_s");
    let busiest = Measure::less("busiest thread, % of the CPU", "figures.busiest_thread_share");
    let measures = [
        cpu,
        Measure::milliseconds("`EOSE` p99, ms", "latencies.eose.p99_us"),
        Measure::milliseconds("in visits of apps", "latencies.app_eose.p99_us"),
        Measure::milliseconds("delivery p99, ms", "latencies.delivery.p99_us"),
        MEMORY,
        Measure { scale: 100.0, ..busiest },
    ];
    let rows = run.rows(DAY);
    let heads = ["clients", "relay"].into_iter().chain(measures.map(|measure| measure.head));
    let mut table = Table::new(heads, 2);
    for case in rows.cases_with(cpu)? {
        for relay in rows.relays() {
            let cell = |measure| rows.find(case, relay, measure).map_or("-".to_owned(), rounded);
            let mut cells = vec![format!("`{case}`"), relay.to_owned()];
            cells.extend(measures.map(cell));
            table.push(cells);
        }
    }
    Ok(Content::of([("steps", table)]))
}

/// The mean of each measure, and then the filters for which a peer is ahead.
pub(super) fn repeated(run: &Run<'_>) -> anyhow::Result<Content> {
    let (plain, compressed) = (run.rows("query"), run.rows("query-deflate"));
    let loads: [(&str, &Rows<'_>, &[Measure]); 3] = [
        ("plain", &plain, &READS),
        ("compressed", &compressed, &READS),
        ("`COUNT`", &plain, &[COUNT]),
    ];
    let relays = plain.relays();
    let heads = [&["filters", "measure"], &relays[..], &["ratio", "lowest", "highest"]].concat();
    let mut table = Table::new(heads, 2);
    let mut lost = Vec::new();
    for (load, rows, measures) in loads {
        let cases = rows.cases_with(ANSWERS)?;
        for &measure in measures {
            let name = format!("{load}: {}", measure.head);
            let mean = rows.mean(&cases, measure)?.cells_with_range(&relays);
            table.push([vec![format!("all {}", cases.len()), name.clone()], mean].concat());
            for case in &cases {
                let compared = rows.compared(case, measure)?;
                if compared.is_lost() {
                    let names = vec![format!("`{case}`"), name.clone()];
                    lost.push([names, compared.cells_with_range(&relays)].concat());
                }
            }
        }
    }
    for line in lost {
        table.push(line);
    }
    Ok(Content::of([("means", table)]))
}

pub(super) fn messenger(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("messenger");
    Ok(Content::of([("private", rows.compare(&rows.cases_with(ANSWERS)?, &READS)?)]))
}

pub(super) fn search(run: &Run<'_>) -> anyhow::Result<Content> {
    let rows = run.rows("search");
    let p99 = Measure::milliseconds("p99, ms", "latencies.eose.p99_us");
    let mut searches = Table::new(["case", EOSE.head, p99.head], 1);
    for case in rows.cases_with(EOSE)? {
        let p50 = rounded(rows.value(case, OURS, EOSE)?);
        let p99 = rows.find(case, OURS, p99).map_or("-".to_owned(), rounded);
        searches.push(vec![format!("`{case}`"), p50, p99]);
    }
    let measures = [
        Measure { head: "seconds to build the index", ..SECONDS },
        Measure::less("CPU, us/note", "figures.cpu_us_per_note"),
        Measure::less("bytes/note", "figures.bytes_per_note"),
        Measure::megabytes("memory, MB", "figures.memory_bytes_max"),
    ];
    let mut index = Table::new(measures.map(|measure| measure.head), 0);
    let cells = measures.map(|measure| rows.value("index", OURS, measure).map(rounded));
    index.push(cells.into_iter().collect::<anyhow::Result<_>>()?);
    Ok(Content::of([("searches", searches), ("search index", index)]))
}
