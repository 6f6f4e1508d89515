//! Fills the template `figures.md.in` with the tables of a run.

use anyhow::{Context, ensure};

use super::plan::SYNC_SLOW;
use super::tables::{Measure, Pair, Rows, Table, rounded};
use super::{OURS, PEER, parts};
use crate::report::{Group, groups};
use crate::results::{Results, number};
use crate::scenario::Scenario;
use crate::{engine, plot};

pub(super) const TEMPLATE: &str = include_str!("../../figures.md.in");

const ANSWERS: Measure = Measure::more("queries/s", "figures.answers_per_s");
const ANSWER_CPU: Measure = Measure::less("relay CPU, us", "figures.relay_cpu_us_per_answer");
const EOSE: Measure = Measure::milliseconds("p50, ms", "latencies.eose.p50_us");
const READS: [Measure; 3] = [ANSWERS, ANSWER_CPU, EOSE];
const COUNT: Measure = Measure::milliseconds("p50, ms", "latencies.count.p50_us");
const RATE: Measure = Measure::more("events/s", "figures.events_per_s");
const EVENT_CPU: Measure = Measure::less("CPU, us/event", "relay.cpu_us_per_event");
const MEMORY: Measure = Measure::megabytes("memory, MB", "usage.anonymous_peak_bytes");
const SECONDS: Measure = Measure::less("seconds", "figures.seconds");
const STORE_BYTES: Measure = Measure::less("bytes/event", "figures.bytes_per_event");
const IDLE_BYTES: Measure = Measure::less("bytes each", "figures.rss_per_connection_bytes");

/// Names and contents.
pub(super) struct Files {
    pub(super) page: (String, String),
    pub(super) pictures: Vec<(String, String)>,
}

/// Fails if a row did not pass or is missing: the page has no gaps.
pub(super) fn render(
    results: &Results,
    scenarios: &[Scenario],
    outputs: &[parts::Output],
) -> anyhow::Result<Files> {
    let groups = groups(&results.rows);
    for group in &groups {
        if let Some(failure) = group.failure() {
            anyhow::bail!("{} {} {}: {failure}", group.engine, group.scenario, group.case);
        }
    }
    let run = Run { groups: &groups };
    let mut values = vec![("machine", machine(results))];
    for (name, table) in run.tables()? {
        values.push((name, table.markdown()));
    }
    let commands: Vec<String> =
        scenarios.iter().map(|scenario| format!("command {}", scenario.name)).collect();
    for (scenario, name) in scenarios.iter().zip(&commands) {
        values.push((name, command(&run.rows(&scenario.name))));
    }
    values.extend(outputs.iter().map(|(name, text)| (*name, text.trim().to_owned())));
    let page = engine::fill(TEMPLATE, &values);

    let mut pictures = Vec::new();
    for scenario in scenarios {
        for plot in &scenario.plot {
            let name = format!("{}.svg", plot.name);
            if page.contains(&format!("]({name})")) {
                let svg = plot::draw(plot, &run.rows(&scenario.name).groups)?;
                pictures.push((name, svg.with_context(|| format!("{} is empty", plot.name))?));
            }
        }
    }
    Ok(Files { page: ("README.md".to_owned(), page), pictures })
}

pub(super) fn machine(results: &Results) -> String {
    let info = &results.info;
    let machine = &info.machine;
    let versions: Vec<&str> = info.engines.iter().map(|engine| engine.version.as_str()).collect();
    let vector = if machine.vector.is_empty() { "none".into() } else { machine.vector.join(", ") };
    let mut table = Table::new(["", "the run"], 2);
    let mut add = |name: &str, text: String| table.push(vec![name.to_owned(), text]);
    add("date", info.date.split('T').next().unwrap_or_default().to_owned());
    add("commit", machine.commit.clone().unwrap_or_else(|| "unknown".to_owned()));
    add("relays", versions.join(", "));
    add("processor", format!("{} cores of {}", machine.cores, machine.processor));
    add("vector instructions", vector);
    add("memory", format!("{} GiB", machine.memory_bytes >> 30));
    add("system", format!("{}, {}", machine.kernel, machine.file_system));
    table.markdown()
}

/// The command that repeats a scenario alone, with the size and the rounds of its rows.
pub(super) fn command(rows: &Rows<'_>) -> String {
    let records = || rows.groups.iter().flat_map(|group| &group.rows);
    let events = records().find_map(|row| row.corpus.as_ref()).map(|corpus| corpus.events);
    let rounds = records().map(|row| row.round + 1).max().unwrap_or(0);
    let mut words = match (rows.scenario, events) {
        ("sync", Some(events)) => format!("just bench-sync {events}"),
        (SYNC_SLOW, Some(events)) => format!("just bench-sync-slow {events}"),
        (name, Some(events)) => format!("just bench {name} --events {events}"),
        (name, None) => format!("just bench {name}"),
    };
    words += &format!(" --rounds {rounds}");
    words
}

struct Run<'a> {
    groups: &'a [Group<'a>],
}

impl<'a> Run<'a> {
    fn rows(&self, scenario: &'a str) -> Rows<'a> {
        let groups = self.groups.iter().filter(|group| group.scenario == scenario).collect();
        Rows { scenario, groups }
    }

    /// The cases of a scenario that ask a question over several sockets.
    fn questions(&self, scenario: &'a str) -> anyhow::Result<(Rows<'a>, Vec<&'a str>)> {
        let rows = self.rows(scenario);
        let mut cases = rows.cases();
        cases.retain(|case| rows.find(case, OURS, ANSWERS).is_some());
        ensure!(!cases.is_empty(), "{scenario} was not measured");
        Ok((rows, cases))
    }

    /// By their placeholders in the template.
    fn tables(&self) -> anyhow::Result<Vec<(&'static str, Table)>> {
        let (query, questions) = self.questions("query")?;
        let (deflate, compressed) = self.questions("query-deflate")?;
        let (messenger, private) = self.questions("messenger")?;
        let broadcast = self.rows("fanout-broadcast");
        let last = Measure::milliseconds("last socket, p50, ms", "latencies.last.p50_us");
        let delivery_cpu = Measure::less("relay CPU, us/delivery", "relay.cpu_us_per_event");
        let ingest = self.rows("ingest");
        let passes = ["4x200 new", "64x50 new", "1x1 new", "4x200 again"];
        let ok = Measure::milliseconds("OK p50, ms", "latencies.ok.p50_us");
        let written = Measure::megabytes("written, MB", "relay.written_bytes");
        let transfer = self.rows("transfer");
        let transfer_cpu = Measure::less("CPU, us/event", "figures.cpu_us_per_event");
        let connections = self.rows("connections");
        let connects = Measure::more("connects/s", "figures.connects_per_s");
        Ok(vec![
            ("summary", self.summary()?),
            ("fan-out", self.fan_out()?),
            ("broadcast", broadcast.compare(&broadcast.cases(), &[last, delivery_cpu])?),
            ("mirroring", self.mirroring()?),
            ("slow link", self.slow_link()?),
            ("queries", query.compare_with_mean(&questions, &READS)?),
            ("counts", query.compare(&questions, &[COUNT])?),
            ("compressed", deflate.compare_with_mean(&compressed, &READS)?),
            ("private", messenger.compare(&private, &READS)?),
            ("ingest", ingest.compare(&passes, &[RATE, EVENT_CPU, ok])?),
            ("ingest costs", ingest.compare(&passes[..3], &[MEMORY, written])?),
            ("transfer", transfer.compare(&transfer.cases(), &[RATE, transfer_cpu, MEMORY])?),
            ("size", transfer.compare(&["import"], &[STORE_BYTES])?),
            ("connections", connections.compare(&connections.cases(), &[IDLE_BYTES, connects])?),
            ("searches", self.searches()?),
            ("search index", self.search_index()?),
        ])
    }

    fn summary(&self) -> anyhow::Result<Table> {
        let (query, questions) = self.questions("query")?;
        let copied = Pair::new(
            self.rows("sync-auto").value(PEER, OURS, RATE)?,
            self.rows("sync").value(PEER, PEER, RATE)?,
            RATE,
        );
        let lines = [
            (
                "events/s published in a short burst over 4 sockets, without the search index",
                self.rows("ingest").pair("4x200 new", RATE)?,
            ),
            (
                "queries/s when one filter is repeated, geometric mean of 17 filters",
                query.mean(&questions, ANSWERS)?,
            ),
            ("events/s copied from strfry, without the search index", copied),
        ];
        let mut table = Table::new(["", OURS, PEER, "ratio"], 1);
        for (what, pair) in lines {
            table.push([what.to_owned()].into_iter().chain(pair.cells()).collect());
        }
        Ok(table)
    }

    fn fan_out(&self) -> anyhow::Result<Table> {
        const LATENCIES: [Measure; 4] = [
            Measure::milliseconds("mean", "latencies.delivery.mean_us"),
            Measure::milliseconds("p50", "latencies.delivery.p50_us"),
            Measure::milliseconds("p99", "latencies.delivery.p99_us"),
            Measure::milliseconds("p99.9", "latencies.delivery.p999_us"),
        ];
        let subscribers = Measure::more("subscribers", "params.subscribers");
        let rate = Measure::more("events/s", "params.rate_per_s");
        let mut heads = vec!["each event is for".to_owned(), rate.head.to_owned()];
        for engine in [OURS, PEER] {
            heads.push(format!("{engine}, ms: {}", LATENCIES[0].head));
            heads.extend(LATENCIES[1..].iter().map(|latency| latency.head.to_owned()));
        }
        let mut table = Table::new(heads, 1);
        for (scenario, who) in [("fanout-scaling", "one of"), ("fanout-broadcast", "all")] {
            let rows = self.rows(scenario);
            for case in rows.cases() {
                let count = number(rows.value(case, OURS, subscribers)?, 0);
                let mut cells = vec![format!("{who} {count} subscribers")];
                cells.push(rows.value(case, OURS, rate)?.to_string());
                for engine in [OURS, PEER] {
                    for latency in LATENCIES {
                        cells.push(rounded(rows.value(case, engine, latency)?));
                    }
                }
                table.push(cells);
            }
        }
        Ok(table)
    }

    fn mirroring(&self) -> anyhow::Result<Table> {
        let measures = [
            SECONDS,
            RATE,
            Measure::less("sink CPU, us/event", "figures.sink_cpu_us_per_event"),
            Measure::less("source CPU, us/event", "figures.source_cpu_us_per_event"),
            Measure { head: "sink memory, MB", ..MEMORY },
        ];
        let mechanisms =
            [("sync-auto", "default"), ("sync", "NIP-77"), ("sync-paged", "paged `REQ`")];
        self.pairs(&mechanisms, &measures)
    }

    fn slow_link(&self) -> anyhow::Result<Table> {
        let measures = [
            SECONDS,
            Measure::megabytes("MB down", "figures.down_bytes"),
            Measure::megabytes("MB up", "figures.up_bytes"),
        ];
        self.pairs(&[(SYNC_SLOW, "NIP-77")], &measures)
    }

    /// A line for each source and sink of these scenarios, each with the name of its mechanism.
    fn pairs(&self, scenarios: &[(&'a str, &str)], measures: &[Measure]) -> anyhow::Result<Table> {
        let heads = ["source → sink", "by", "events", "missing"].into_iter();
        let mut table = Table::new(heads.chain(measures.iter().map(|measure| measure.head)), 2);
        for (scenario, mechanism) in scenarios {
            let rows = self.rows(scenario);
            ensure!(!rows.groups.is_empty(), "{scenario} was not measured");
            for Group { case: source, engine: sink, .. } in &rows.groups {
                let arrived = rows.value(source, sink, Measure::more("", "figures.events"))?;
                let missing = rows.find(source, sink, Measure::less("", "figures.lacking"));
                let mut cells = vec![format!("{source} → {sink}"), (*mechanism).to_owned()];
                cells.extend([number(arrived, 0), number(missing.unwrap_or(0.0), 0)]);
                for measure in measures {
                    cells.push(rounded(rows.value(source, sink, *measure)?));
                }
                table.push(cells);
            }
        }
        Ok(table)
    }

    fn searches(&self) -> anyhow::Result<Table> {
        let rows = self.rows("search");
        let p99 = Measure::milliseconds("p99, ms", "latencies.eose.p99_us");
        let mut table = Table::new(["case", EOSE.head, p99.head], 1);
        for case in rows.cases() {
            let Some(p50) = rows.find(case, OURS, EOSE) else { continue };
            let p99 = rows.find(case, OURS, p99).map_or("-".to_owned(), rounded);
            table.push(vec![format!("`{case}`"), rounded(p50), p99]);
        }
        Ok(table)
    }

    fn search_index(&self) -> anyhow::Result<Table> {
        let rows = self.rows("search");
        let measures = [
            Measure { head: "seconds to build the index", ..SECONDS },
            Measure::less("CPU, us/note", "figures.cpu_us_per_note"),
            Measure::less("bytes/note", "figures.bytes_per_note"),
            Measure::megabytes("memory, MB", "figures.memory_bytes_max"),
        ];
        let mut table = Table::new(measures.map(|measure| measure.head), 0);
        let cells = measures.map(|measure| rows.value("index", OURS, measure).map(rounded));
        table.push(cells.into_iter().collect::<anyhow::Result<_>>()?);
        Ok(table)
    }
}
