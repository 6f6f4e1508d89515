//! Measures the relay's cost for a series of distinct queries, and the IO-only baseline cost.
//!
//! Events are verified after the series, so that the load generator does little while it runs.

use std::time::Duration;

use anyhow::ensure;
use negentropy::NegentropyStorageVector;
use procfs::process::Process;
use tokio::time::sleep;
use zeolite_proto::{EventId, EventParser, Filter};

use super::query::is_valid_match;
use super::sync::{SyncOutcome, reconcile};
use crate::cpu::CpuWatch;
use crate::null_server::cpu_baseline::{self, ExchangeSize};
use crate::report::{Report, Status};
use crate::result_row::{LatencyHistogram, Row};
use crate::socket::{Socket, Target};

/// Names of the metrics that a query series adds to its result row.
pub(super) const CPU_METRIC: &str = "cpu_us_per_query";
pub(super) const BASELINE_METRIC: &str = "floor_us_per_query";
pub(super) const BYTES_METRIC: &str = "bytes_per_answer";

/// Time for the relay to handle the last `CLOSE` and go idle, so that its CPU time is up to date.
const SETTLE_TIME: Duration = Duration::from_millis(20);

/// Approximate size of a `CLOSE` message, and of a `REQ` message excluding its filter.
const ENVELOPE_BYTES: usize = 20;

const CLOSE: ExchangeSize = ExchangeSize { sent: ENVELOPE_BYTES, received: 0 };

/// Page size for reporting disk reads. It is fixed so that results are comparable across machines.
const PAGE_BYTES: f64 = 4096.0;

pub(super) struct QuerySeries {
    meter: Option<ResourceMeter>,
    times: LatencyHistogram,
    /// Total number of events returned by `REQ` or found missing by NIP-77.
    events: u64,
    exchanges: Vec<ExchangeSize>,
    unverified: Vec<UnverifiedResponse>,
    mismatches: Vec<String>,
}

/// A response saved for later verification: the filter, and each event's id and JSON.
struct UnverifiedResponse {
    filter: String,
    events: Vec<(EventId, String)>,
}

impl QuerySeries {
    pub(super) async fn begin(target: &Target, row: &mut Row) -> anyhow::Result<Self> {
        sleep(SETTLE_TIME).await;
        row.begin_phase();
        Ok(Self {
            meter: target.pid.map(ResourceMeter::start).transpose()?,
            times: LatencyHistogram::default(),
            events: 0,
            exchanges: Vec::new(),
            unverified: Vec::new(),
            mismatches: Vec::new(),
        })
    }

    /// Sends a `REQ`, and closes it after its `EOSE`.
    pub(super) async fn fetch(
        &mut self,
        socket: &mut Socket,
        filter: &str,
    ) -> anyhow::Result<Vec<EventId>> {
        let mut events = Vec::new();
        let response =
            socket.subscribe(filter, |id, json| events.push((id, json.to_owned()))).await?;
        socket.close().await?;
        self.times.record(response.latency);
        self.events += response.ids.len() as u64;
        let sent = filter.len() + ENVELOPE_BYTES;
        self.exchanges.extend([ExchangeSize { sent, received: response.bytes }, CLOSE]);
        self.unverified.push(UnverifiedResponse { filter: filter.to_owned(), events });
        Ok(response.ids)
    }

    pub(super) async fn reconcile(
        &mut self,
        socket: &mut Socket,
        filter: &str,
        known: &NegentropyStorageVector,
    ) -> anyhow::Result<SyncOutcome> {
        let found = reconcile(socket, filter, known).await?;
        self.times.record(found.waited);
        self.events += found.need.len() as u64;
        let rounds = found.rounds as usize;
        let round =
            ExchangeSize { sent: found.sent_bytes / rounds, received: found.read_bytes / rounds };
        self.exchanges.extend(std::iter::repeat_n(round, rounds));
        self.exchanges.push(CLOSE);
        Ok(found)
    }

    /// Records a query that the caller has sent, and will verify, itself.
    pub(super) fn record(&mut self, time: Duration, events: usize, exchanges: &[ExchangeSize]) {
        self.times.record(time);
        self.events += events as u64;
        self.exchanges.extend(exchanges);
    }

    pub(super) fn record_mismatch(&mut self, filter: &str, reason: &str) {
        self.mismatches.push(format!("{filter:.120}: {reason}"));
    }

    pub(super) async fn finish(self, row: &mut Row) -> anyhow::Result<()> {
        self.report_costs(row).await?;
        row.check_empty("wrong_answers", &self.mismatches)
            .check_empty("wrong_events", &self.wrong_events()?);
        Ok(())
    }

    /// Ends the measurement, and adds the latency and per-query costs to `row`.
    pub(super) async fn report_costs(&self, row: &mut Row) -> anyhow::Result<()> {
        let queries = self.times.count();
        row.end_phase(queries);
        ensure!(queries > 0, "the corpus is too small: it has nothing left to query");
        let per_query = |total: f64| total / queries as f64;
        sleep(SETTLE_TIME).await;
        if let Some(meter) = &self.meter {
            let usage = meter.usage()?;
            row.figure(CPU_METRIC, per_query(microseconds(usage.cpu_time)))
                .figure("pages_read_per_query", per_query(usage.read_bytes as f64 / PAGE_BYTES))
                .figure("page_faults_per_query", per_query(usage.page_faults as f64));
        }
        let bytes: usize = self.exchanges.iter().map(|exchange| exchange.received).sum();
        row.param("queries", queries)
            .latency("eose", &self.times)
            .figure("events", per_query(self.events as f64))
            .figure(BYTES_METRIC, per_query(bytes as f64))
            .figure(
                BASELINE_METRIC,
                per_query(microseconds(cpu_baseline::cpu_time(&self.exchanges)?)),
            );
        Ok(())
    }

    fn wrong_events(&self) -> anyhow::Result<Vec<EventId>> {
        let mut parser = EventParser::new();
        let mut wrong = Vec::new();
        for response in &self.unverified {
            let filter = Filter::from_json(&response.filter)?;
            for (id, json) in &response.events {
                if !is_valid_match(&mut parser, &filter, *id, json) {
                    wrong.push(*id);
                }
            }
        }
        Ok(wrong)
    }
}

/// Summarises CPU cost across cases. A geometric mean preserves the ratios between relays.
pub(super) fn geometric_mean(scenario: &str, target: &Target, reports: &[Report]) -> Report {
    let mut row = Row::new(scenario, target.case_name("geometric mean"), target);
    for name in [CPU_METRIC, BASELINE_METRIC] {
        let logarithms = reports.iter().map(|report| Some(report.figures.get(name)?.ln()));
        if let Some(sum) = logarithms.sum::<Option<f64>>() {
            row.figure(name, (sum / reports.len() as f64).exp());
        }
    }
    let passed = reports.iter().filter(|report| report.status == Status::Passed).count();
    row.check("passed_cases", reports.len(), passed);
    row.close(Ok(()))
}

fn microseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// The relay's resource counters at the start of a query series.
struct ResourceMeter {
    process: Process,
    cpu: CpuWatch,
    read_bytes: u64,
    page_faults: u64,
}

struct ResourceUsage {
    cpu_time: Duration,
    /// Bytes read from disk, including kernel readahead.
    read_bytes: u64,
    page_faults: u64,
}

impl ResourceMeter {
    fn start(pid: u32) -> anyhow::Result<Self> {
        let process = Process::new(pid.try_into()?)?;
        let read_bytes = process.io()?.read_bytes;
        let page_faults = page_faults(&process)?;
        Ok(Self { process, cpu: CpuWatch::start(pid)?, read_bytes, page_faults })
    }

    fn usage(&self) -> anyhow::Result<ResourceUsage> {
        Ok(ResourceUsage {
            cpu_time: self.cpu.elapsed()?,
            read_bytes: self.process.io()?.read_bytes - self.read_bytes,
            page_faults: page_faults(&self.process)? - self.page_faults,
        })
    }
}

fn page_faults(process: &Process) -> anyhow::Result<u64> {
    let stat = process.stat()?;
    Ok(stat.minflt + stat.majflt)
}
