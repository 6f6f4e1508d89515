//! A builder for result rows, and the histogram used to record latencies.

use std::fmt::Display;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use hdrhistogram::Histogram;
use procfs::DiskStat;
use procfs::process::Process;
use serde_json::Value;

use crate::report::{Check, Cost, Latency, Percentile, Report, Status, Window};
use crate::socket::Target;

/// Maximum number of offending items to list when a check fails.
const LISTED_ITEMS_MAX: usize = 3;

/// Builds the [`Report`] for one case of a scenario.
pub(crate) struct Row {
    report: Report,
    pid: Option<u32>,
    phase_start: Option<PhaseStart>,
}

/// The time and resource usage at the start of a measurement phase.
pub(crate) struct PhaseStart {
    at: Instant,
    unix_ms: u64,
    load: Option<Cost>,
    relay: Option<Cost>,
}

impl Row {
    pub(crate) fn new(scenario: &str, case: impl Into<String>, target: &Target) -> Self {
        let (scenario, case) = (scenario.into(), case.into());
        let report = Report { scenario, case, ..Report::default() };
        Self { report, pid: target.pid, phase_start: None }
    }

    /// Records an input parameter of the scenario.
    pub(crate) fn param(&mut self, name: &str, value: impl Into<Value>) -> &mut Self {
        self.report.params.insert(name.into(), value.into());
        self
    }

    /// Starts the measured phase, and returns its start time.
    pub(crate) fn begin_phase(&mut self) -> Instant {
        let phase_start = self.start_phase();
        self.phase_start.insert(phase_start).at
    }

    /// Captures the current time and resource usage, without affecting the measured phase.
    pub(crate) fn start_phase(&self) -> PhaseStart {
        let (load, relay) = (process_cost(std::process::id()), self.pid.and_then(process_cost));
        PhaseStart { at: Instant::now(), unix_ms: unix_ms(), load, relay }
    }

    /// Reports the response rate since `phase_start`, and the CPU time per response of the relay
    /// and the load generator. Returns the elapsed seconds.
    pub(crate) fn report_response_rates(
        &mut self,
        phase_start: &PhaseStart,
        responses: u64,
    ) -> f64 {
        let elapsed_s = phase_start.at.elapsed().as_secs_f64();
        for (name, pid, before) in [
            ("relay_cpu_us_per_answer", self.pid, phase_start.relay),
            ("load_cpu_us_per_answer", Some(std::process::id()), phase_start.load),
        ] {
            if let (Some(before), Some(after)) = (before, pid.and_then(process_cost)) {
                self.figure(name, cost_between(before, after, responses).cpu_us_per_event);
            }
        }
        self.figure("answers_per_s", responses as f64 / elapsed_s);
        elapsed_s
    }

    /// Ends the measured phase, which handled `events` events. Returns its duration in seconds.
    pub(crate) fn end_phase(&mut self, events: u64) -> f64 {
        let Some(phase_start) = self.phase_start.take() else { return 0.0 };
        let elapsed_s = phase_start.at.elapsed().as_secs_f64();
        let spent =
            |pid, before: Option<Cost>| Some(cost_between(before?, process_cost(pid)?, events));
        self.report.relay = self.pid.and_then(|pid| spent(pid, phase_start.relay));
        self.report.load = spent(std::process::id(), phase_start.load);
        self.report.window =
            Some(Window { from_unix_ms: phase_start.unix_ms, to_unix_ms: unix_ms() });
        self.figure("elapsed_s", elapsed_s);
        elapsed_s
    }

    /// CPU seconds that the relay used in the measured phase, if its PID is known.
    pub(crate) fn relay_cpu_s(&self) -> Option<f64> {
        self.report.relay.map(|cost| cost.user_s + cost.system_s)
    }

    pub(crate) fn figure(&mut self, name: &str, value: f64) -> &mut Self {
        self.report.figures.insert(name.into(), value);
        self
    }

    /// Adds the metric `name` as `source` times `factor`. Does nothing if `source` is absent.
    pub(crate) fn scaled_figure(&mut self, name: &str, source: &str, factor: f64) -> &mut Self {
        match self.report.figures.get(source) {
            Some(value) => self.figure(name, value * factor),
            None => self,
        }
    }

    pub(crate) fn latency(&mut self, name: &str, times: &LatencyHistogram) -> &mut Self {
        self.report.warnings.extend(times.nagle_warning(name));
        self.report.latencies.insert(name.into(), times.summary());
        self
    }

    /// Records a check that passes if `found` equals `expected`.
    pub(crate) fn check<T: Display + PartialEq>(
        &mut self,
        name: &str,
        expected: T,
        found: T,
    ) -> &mut Self {
        let passed = expected == found;
        self.require(name, &expected.to_string(), found, passed)
    }

    /// Records a check that the caller has evaluated. `expected` and `found` are only for display.
    pub(crate) fn require(
        &mut self,
        name: &str,
        expected: &str,
        found: impl Display,
        passed: bool,
    ) -> &mut Self {
        let (name, expected, found) = (name.into(), expected.into(), found.to_string());
        self.report.checks.push(Check { name, expected, found, passed });
        self
    }

    /// Records a check that `list` is empty. If it isn't, adds a warning with the first few items.
    pub(crate) fn check_empty<T: Display>(&mut self, name: &str, list: &[T]) -> &mut Self {
        if !list.is_empty() {
            let listed: Vec<_> = list.iter().take(LISTED_ITEMS_MAX).map(T::to_string).collect();
            self.warn(format!("{name}, among others: {}", listed.join("; ")));
        }
        self.check(name, 0, list.len())
    }

    pub(crate) fn warn(&mut self, text: impl Into<String>) -> &mut Self {
        self.report.warnings.push(text.into());
        self
    }

    /// Finishes the report. It passes only if it has at least one check, and all checks passed.
    pub(crate) fn close(mut self, outcome: anyhow::Result<()>) -> Report {
        let checks = &self.report.checks;
        let passed = !checks.is_empty() && checks.iter().all(|check| check.passed);
        self.report.status = match &outcome {
            Err(_) => Status::Error,
            Ok(()) if passed => Status::Passed,
            Ok(()) => Status::Failed,
        };
        self.report.error = outcome.err().map(|error| format!("{error:#}"));
        self.report
    }
}

fn unix_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// A latency histogram with three significant digits. Values are clamped to one hour.
#[derive(Clone)]
pub(crate) struct LatencyHistogram(Histogram<u64>);

const HOUR_NS: u64 = 3_600_000_000_000;

impl Default for LatencyHistogram {
    fn default() -> Self {
        Self(Histogram::new_with_bounds(1, HOUR_NS, 3).expect("the bounds are valid"))
    }
}

impl LatencyHistogram {
    pub(crate) fn record(&mut self, time: Duration) {
        self.0.saturating_record((time.as_nanos() as u64).max(1));
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    pub(crate) fn quantile_us(&self, share: f64) -> f64 {
        ns_to_us(self.0.value_at_quantile(share))
    }

    fn summary(&self) -> Latency {
        if self.0.is_empty() {
            return Latency::default();
        }
        // Emit two points each time the distance to the 100th percentile halves.
        let curve = self.0.iter_quantiles(2).map(|value| Percentile {
            share: value.quantile_iterated_to(),
            us: ns_to_us(value.value_iterated_to()),
        });
        Latency {
            count: self.0.len(),
            mean_us: ns_to_us(self.0.mean() as u64),
            p50_us: self.quantile_us(0.5),
            p99_us: self.quantile_us(0.99),
            p999_us: self.quantile_us(0.999),
            curve: curve.collect(),
        }
    }

    /// Warns of an isolated latency peak near 40 ms, the kernel's delayed ACK timeout. Such a peak
    /// indicates that one side has not set `TCP_NODELAY`.
    fn nagle_warning(&self, name: &str) -> Option<String> {
        let between = |from_ms: u64, to_ms: u64| {
            self.0.count_between(from_ms * 1_000_000, to_ms * 1_000_000 - 1)
        };
        let (mode, beside) = (between(38, 46), between(30, 38) + between(46, 54));
        let is_mode = mode >= 5 && mode * 100 >= self.0.len() && mode > 4 * beside;
        is_mode.then(|| {
            format!(
                "{mode} of {} times of {name:?} lie in 38 to 46 ms and {beside} beside: somebody waits \
                 for delayed acknowledgements (Nagle)",
                self.0.len()
            )
        })
    }
}

fn ns_to_us(nanoseconds: u64) -> f64 {
    (nanoseconds as f64 / 10.0).round() / 100.0
}

/// Reads a process's total resource usage from `/proc`. `None` if it has exited or is inaccessible.
pub(crate) fn process_cost(pid: u32) -> Option<Cost> {
    let process = Process::new(pid.try_into().ok()?).ok()?;
    let (stat, status) = (process.stat().ok()?, process.status().ok()?);
    let devices = procfs::diskstats().unwrap_or_default();
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    let bytes = |kilobytes: Option<u64>| 1024 * kilobytes.unwrap_or(0);
    Some(Cost {
        user_s: seconds(stat.utime),
        system_s: seconds(stat.stime),
        cpu_us_per_event: 0.0,
        rss_bytes: bytes(status.vmrss),
        anonymous_bytes: bytes(status.rssanon),
        written_bytes: written_to_disks(&devices, Path::new("/sys/block")),
    })
}

/// Sums the bytes written to the machine's disks. A process's own `write_bytes` can be many times
/// larger, since it counts the whole folio for each modified page.
///
/// Partitions and stacked devices, such as LVM's, repeat a disk's writes. They have no `device`.
fn written_to_disks(devices: &[DiskStat], sys_block: &Path) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let disks = devices.iter().filter(|it| sys_block.join(&it.name).join("device").exists());
    disks.map(|disk| disk.sectors_written * SECTOR_BYTES).sum()
}

/// Computes the resource usage between two readings, including the CPU time per event.
fn cost_between(before: Cost, after: Cost, events: u64) -> Cost {
    let (user_s, system_s) = (after.user_s - before.user_s, after.system_s - before.system_s);
    Cost {
        user_s,
        system_s,
        cpu_us_per_event: 1e6 * (user_s + system_s) / events.max(1) as f64,
        written_bytes: after.written_bytes.saturating_sub(before.written_bytes),
        ..after
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_writes_are_counted_once_beneath_partitions_and_stacked_devices() {
        let sys_block = tempfile::tempdir().unwrap();
        for path in ["vda/device", "nvme0n1/device", "dm-0", "loop0"] {
            std::fs::create_dir_all(sys_block.path().join(path)).unwrap();
        }
        let devices = [("vda", 8), ("vda1", 8), ("dm-0", 8), ("loop0", 4), ("nvme0n1", 2)].map(
            |(name, sectors)| {
                DiskStat::from_line(&format!("254 0 {name} 1 1 99 1 1 1 {sectors} 1 0 1 1"))
                    .unwrap()
            },
        );
        assert_eq!(written_to_disks(&devices, sys_block.path()), 10 * 512);
    }
}
