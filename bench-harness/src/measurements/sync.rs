//! Mirroring benchmark: times one relay's sync command against another relay, then exports the
//! stores to verify which events were transferred.

mod live_publisher;
pub(crate) mod options;
mod running_sink;

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Context;
use zeolite_loadgen::corpus::Stored;
use zeolite_loadgen::report::Report;
use zeolite_loadgen::world::{self, short_id};

use self::options::{Direction, SyncOptions};
use crate::data::outcome::{Outcome, add_check, error_row, row};
use crate::data::results::Usage;
use crate::data::scenario::Scenario;
use crate::testbed::bench::Bench;
use crate::testbed::corpus::{Corpus, Ids, Part, WHOLE, export_ids};
use crate::testbed::engine::{Installed, strfry};
use crate::testbed::idle_wait::IngestCost;
use crate::testbed::instance::Instance;
use crate::testbed::line::Line;
use crate::testbed::process::{Process, Samples};
use crate::testbed::stall_detector::StallDetector;

/// Case name suffix that marks a second sync into the same store.
const REPEAT_SUFFIX: &str = ", repeat";

/// Name of the engine file overrides that restore the relay's default limits.
const STOCK_LIMITS: &str = "sync:stock";

/// Name of the overrides for the serving relay when no emulated link is in between.
const LOOPBACK: &str = "sync:loopback";

/// Messages, application data and drafts, which a relay may withhold from an unauthenticated client.
const PRIVATE_KINDS: [u16; 6] = [4, 78, 1059, 1234, 30_078, 31_234];

/// Unless zeolite runs the command or receives the events, one in this many may be lost, since the
/// effect on the time is below run-to-run noise.
const TOLERATED_LOSS_ONE_IN: u64 = 100;

/// Maximum number of missing event ids to list in a warning.
const PRINTED_IDS_MAX: usize = 5;

/// How many valid events a sink may miss without failing the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LossTolerance {
    None,
    Small,
}

/// The source or sink of a sync, with the ids of the events that it initially held.
struct SyncSide<'a> {
    instance: Instance<'a>,
    before: Rc<Ids>,
    /// The events that the next sync must transfer to the other side.
    offered: Rc<Ids>,
    /// The events that this relay keeps when importing the whole corpus. It may reject any others.
    accepted: Rc<Ids>,
}

impl<'a> SyncSide<'a> {
    fn prepare(
        bench: &mut Bench<'a>,
        installed: &'a Installed,
        corpus: &Corpus,
        part: Part,
    ) -> anyhow::Result<Self> {
        let before = bench.filled(installed, corpus, part.clone())?.ids()?;
        Ok(Self {
            accepted: bench.filled(installed, corpus, WHOLE)?.ids()?,
            offered: Rc::clone(&before),
            before,
            instance: bench.filled_instance(installed, corpus, part)?,
        })
    }
}

/// Maps `(source, sink)` to `(local, remote)`, and back. The local side runs the sync command.
fn order_by_role<T>(direction: Direction, first: T, second: T) -> (T, T) {
    match direction {
        Direction::Up => (first, second),
        Direction::Down | Direction::Both => (second, first),
    }
}

pub(crate) fn is_supported(options: &SyncOptions, source: &Installed, sink: &Installed) -> bool {
    let (local, remote) = order_by_role(options.direction, source, sink);
    let Some(command) = local.engine.sync_command(options.mechanism) else { return false };
    // A pipeline downloads with a single `REQ`, which stock limits would cut short.
    let allows_pipeline = options.direction == Direction::Down && !options.realistic;
    (command.pipeline().is_none() || allows_pipeline) && remote.engine.can_serve(options.mechanism)
}

pub(crate) fn measure<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    options: &SyncOptions,
    source: &'a Installed,
    sink: &'a Installed,
) -> anyhow::Result<Outcome> {
    let name = source.name();
    let corpus = bench.corpus(scenario)?.context("the scenario has no corpus")?;
    // The sink starts without the newest events; in a two-way sync, the source without the oldest.
    let missing = options.missing_percent();
    let source_part = if options.direction == Direction::Both { missing..100 } else { WHOLE };
    let mut source = SyncSide::prepare(bench, source, &corpus, source_part)?;
    let sink = SyncSide::prepare(bench, sink, &corpus, 0..100 - missing)?;
    // Only apply stock limits to downloads: they would reject part of an uploaded corpus.
    if options.realistic && options.direction == Direction::Down {
        source.instance.configure_for(STOCK_LIMITS)?;
        source.offered = Rc::new(&*source.before - &hidden_private_ids(&source.instance, &corpus)?);
    }
    let (_, remote) = order_by_role(options.direction, &source.instance, &sink.instance);
    let line = options.line().map(|speed| Line::start(remote.address(), speed)).transpose()?;
    if line.is_none() {
        remote.configure_for(LOOPBACK)?;
    }
    bench.say(format!("{}: {name} -> {}", scenario.name, sink.instance.installed.name()));

    let mut pair = SyncPair { scenario, options, source, sink, line };
    let (report, usage) = pair.sync(bench)?;
    let mut rows = vec![(label_row(report, name, options), usage)];
    if options.realistic {
        pair.source.offered = Rc::default();
        pair.sink.offered = Rc::default();
        let (mut report, usage) =
            pair.sync(bench).unwrap_or_else(|error| (error_row(&error), None));
        // Drop per-event metrics and rates: a repeat sync's cost is almost all reconciliation.
        report.figures.retain(|name, _| !name.contains("_per_"));
        rows.push((label_row(report, &format!("{name}{REPEAT_SUFFIX}"), options), usage));
    }
    Ok(Outcome { rows, stderr: None, corpus: Some(corpus.id) })
}

/// Labels a result row with its case name and sync parameters.
pub(crate) fn label_row(mut report: Report, case: &str, options: &SyncOptions) -> Report {
    report.case = case.to_owned();
    report.params.insert("mechanism".to_owned(), format!("{:?}", options.mechanism).into());
    report.params.insert("direction".to_owned(), options.direction_name().into());
    if let Some(round_trip_ms) = options.round_trip_ms {
        report.params.insert("round_trip_ms".to_owned(), round_trip_ms.into());
    }
    if let Some(mbit_per_s) = options.mbit_per_s {
        report.params.insert("mbit_per_s".to_owned(), mbit_per_s.into());
    }
    if options.realistic {
        report.params.insert("realistic".to_owned(), true.into());
    }
    if options.running {
        report.params.insert("running".to_owned(), true.into());
    }
    report
}

/// Splits a case name into the source relay's name and the repeat suffix, which may be empty.
pub(crate) fn split_case(case: &str) -> (&str, &str) {
    case.split_at(case.trim_end_matches(REPEAT_SUFFIX).len())
}

/// Returns the suffix that names a row's direction in a table. A download into a stopped relay has
/// none.
pub(crate) fn direction_suffix(report: &Report) -> &'static str {
    match report.params.get("direction").and_then(|direction| direction.as_str()) {
        Some("up") => ", upload",
        Some("both") => ", two-way",
        _ if report.params.contains_key("running") => ", running sink",
        _ => "",
    }
}

/// Returns the ids of the private events that the relay hides from unauthenticated clients.
fn hidden_private_ids(instance: &Instance<'_>, corpus: &Corpus) -> anyhow::Result<Ids> {
    let mut private = Vec::new();
    let mut hidden_private_ids = Ids::new();
    for event in Stored::open(&corpus.path)? {
        let event = event?;
        if PRIVATE_KINDS.contains(&event.kind().0) {
            hidden_private_ids.insert(short_id(event.id()));
            private.push(event);
        }
    }
    let relay = instance.start()?;
    for id in world::served(instance.address(), &private)? {
        hidden_private_ids.remove(&short_id(id));
    }
    relay.stop();
    Ok(hidden_private_ids)
}

/// Two stores that are ready to be synced.
struct SyncPair<'a> {
    scenario: &'a Scenario,
    options: &'a SyncOptions,
    source: SyncSide<'a>,
    sink: SyncSide<'a>,
    line: Option<Line>,
}

impl SyncPair<'_> {
    /// Starts the remote relay, syncs once, stops the relay and checks the stores.
    fn sync(&mut self, bench: &Bench<'_>) -> anyhow::Result<(Report, Option<Usage>)> {
        let direction = self.options.direction;
        let (local, remote) = order_by_role(direction, &self.source.instance, &self.sink.instance);
        let is_run_by_zeolite = local.installed.engine.is_zeolite();
        let lock = bench.lock_store(remote)?;
        let relay = remote.start()?;
        let traffic_before = self.line.as_ref().map(Line::traffic);
        let mut served = Samples::default();
        let local_relay = self.options.running.then(|| running_sink::start(local)).transpose()?;
        let local_pid = local_relay.as_ref().map(Process::id);
        let mut run = || self.run_command(relay.id(), &mut served, local_pid);
        let (mut new, mut latencies) = (Ids::new(), Vec::new());
        let (seconds, spent);
        if self.options.realistic {
            ((seconds, spent), new) = live_publisher::publish_during(remote.address(), run)?;
        } else if self.options.running {
            ((seconds, spent), latencies) = running_sink::time_client_during(local, run)?;
        } else {
            (seconds, spent) = run()?;
        }
        local_relay.into_iter().for_each(Process::stop);
        relay.stop();
        if !new.is_empty() && direction != Direction::Up {
            Rc::make_mut(&mut self.source.offered).extend(&new);
            Rc::make_mut(&mut self.source.accepted).extend(&new);
            Rc::make_mut(&mut self.sink.accepted).extend(&new);
        }

        let mut transfer = Transfer::between(&self.source, &self.sink, is_run_by_zeolite)?;
        if direction == Direction::Both {
            transfer.add(Transfer::between(&self.sink, &self.source, is_run_by_zeolite)?);
        }
        let read_bytes = served.read_bytes(0, u64::MAX);
        let served = served.usage(0, u64::MAX).unwrap_or_default();
        let (source_usage, sink_usage) = order_by_role(direction, spent, served);
        let mut report = transfer.report(seconds, [source_usage, sink_usage]);
        report.figures.extend(latencies.into_iter().map(|(name, ms)| (name.to_owned(), ms)));
        lock.warn_on_disk_reads(&mut report, read_bytes);
        if self.scenario.until_idle {
            let mut work =
                IngestCost { events: transfer.arrived as f64, seconds, cpu_s: sink_usage.cpu_s };
            work.add_background_work(&self.sink.instance)?;
            work.write_to(&mut report);
        }
        if let Some((before, after)) = traffic_before.zip(self.line.as_ref().map(Line::traffic)) {
            let figures = &mut report.figures;
            figures.insert("down_bytes".to_owned(), (after.down_bytes - before.down_bytes) as f64);
            figures.insert("up_bytes".to_owned(), (after.up_bytes - before.up_bytes) as f64);
        }
        Ok((report, Some(sink_usage)))
    }

    /// Runs the sync command and returns its duration and usage. Samples the relay into `served`.
    /// The usage includes that of the local relay, if one is running as `local_pid`.
    fn run_command(
        &self,
        relay_pid: u32,
        served: &mut Samples,
        local_pid: Option<u32>,
    ) -> anyhow::Result<(f64, Usage)> {
        let options = self.options;
        let (local, remote) =
            order_by_role(options.direction, &self.source.instance, &self.sink.instance);
        let address = self.line.as_ref().map_or(remote.address(), Line::address);
        let url = format!("ws://{address}");
        let mut local_samples = Samples::default();
        local_pid.inspect(|pid| local_samples.add(*pid));
        let start = Instant::now();
        let mut command = local.sync(options.mechanism, &url, &options.direction_name(), &[])?;
        let timeout = Duration::from_secs(self.scenario.timeout_s);
        let mut pids = command.pipeline_ids();
        pids.push(relay_pid);
        pids.extend(local_pid);
        let mut stall = StallDetector::new(pids, self.line.as_ref(), timeout);
        let (seconds, usage) = command.finish_with_watchdog(start, timeout, |download_log| {
            served.add(relay_pid);
            local_pid.inspect(|pid| local_samples.add(*pid));
            strfry::check_download(download_log)?;
            stall.check()
        })?;
        let local_usage = local_samples.usage(0, u64::MAX).unwrap_or_default();
        Ok((seconds, running_sink::total_usage(usage, local_usage)))
    }
}

/// Counts the events that a sync should have transferred, and how many arrived.
#[derive(Debug, Default, PartialEq, Eq)]
struct Transfer {
    offered: u64,
    arrived: u64,
    /// Events that did not arrive, even though both relays keep them when importing the corpus.
    lost: Vec<u128>,
    /// Whether more events were lost than the tolerance allows.
    is_failed: bool,
}

impl Transfer {
    fn between(
        from: &SyncSide<'_>,
        to: &SyncSide<'_>,
        is_run_by_zeolite: bool,
    ) -> anyhow::Result<Self> {
        let after = export_ids(&to.instance)?;
        let is_strict = is_run_by_zeolite || to.instance.installed.engine.is_zeolite();
        let tolerance = if is_strict { LossTolerance::None } else { LossTolerance::Small };
        // In a two-way sync, the sender may first receive a request to delete what it offered.
        let kept_by_both = &*from.accepted & &*to.accepted;
        Ok(Self::count(&from.offered, &to.before, &after, &kept_by_both).check_loss(tolerance))
    }

    fn count(offered: &Ids, before: &Ids, after: &Ids, accepted: &Ids) -> Self {
        let mut transfer = Self::default();
        for id in offered.difference(before) {
            transfer.offered += 1;
            transfer.arrived += u64::from(after.contains(id));
            if !after.contains(id) && accepted.contains(id) {
                transfer.lost.push(*id);
            }
        }
        transfer.lost.sort_unstable();
        transfer
    }

    fn check_loss(self, tolerance: LossTolerance) -> Self {
        let lost_max = match tolerance {
            LossTolerance::None => 0,
            LossTolerance::Small => self.offered / TOLERATED_LOSS_ONE_IN,
        };
        Self { is_failed: self.lost.len() as u64 > lost_max, ..self }
    }

    fn add(&mut self, other: Self) {
        self.offered += other.offered;
        self.arrived += other.arrived;
        self.lost.extend(other.lost);
        self.is_failed |= other.is_failed;
    }

    fn report(&self, seconds: f64, [source, sink]: [Usage; 2]) -> Report {
        let arrived = self.arrived as f64;
        let mut figures =
            vec![("events", arrived), ("seconds", seconds), ("offered", self.offered as f64)];
        if self.arrived > 0 {
            figures.extend([
                ("events_per_s", arrived / seconds),
                ("source_cpu_us_per_event", source.cpu_s * 1e6 / arrived),
                ("sink_cpu_us_per_event", sink.cpu_s * 1e6 / arrived),
            ]);
        }
        let mut warnings = Vec::new();
        if !self.lost.is_empty() {
            figures.push(("lacking", self.lost.len() as f64));
            let named = self.lost.iter().take(PRINTED_IDS_MAX);
            let ids: Vec<String> = named.map(|id| format!("{id:032x}")).collect();
            warnings.push(format!("ids of missing events begin with {}", ids.join(", ")));
        }
        let mut report = Report { warnings, ..row("", &figures) };
        let name = "events that the sink accepts and still lacks";
        add_check(&mut report, name, 0, self.lost.len() as u64, !self.is_failed);
        report
    }
}

#[cfg(test)]
mod tests {
    use zeolite_loadgen::report::Status;

    use super::*;

    #[test]
    fn missing_event_counts_as_lost_only_if_sink_can_import_it() {
        let ids = |ids: &[u128]| ids.iter().copied().collect::<Ids>();
        let check = |after: &[u128], expected: [u64; 3]| {
            let transfer =
                Transfer::count(&ids(&[1, 2, 3, 4, 9]), &ids(&[1]), &ids(after), &ids(&[1, 2, 3]));
            assert_eq!([transfer.offered, transfer.arrived, transfer.lost.len() as u64], expected);
        };
        check(&[1, 2, 3], [4, 2, 0]);
        check(&[1, 2], [4, 1, 1]);
        check(&[], [4, 0, 2]);
    }

    #[test]
    fn lost_events_are_reported_and_fail_only_above_tolerance() {
        let offered: Ids = (0..30_000).collect();
        let check = |missing: u128, tolerance, status| {
            let after = (missing..30_000).collect();
            let transfer =
                Transfer::count(&offered, &Ids::new(), &after, &offered).check_loss(tolerance);
            let report = transfer.report(2.0, [Usage::default(); 2]);
            assert_eq!(report.status, status, "{missing} {tolerance:?}");
            let shown = report.figures.get("lacking").copied();
            assert_eq!(shown, (missing > 0).then_some(missing as f64));
            assert_eq!(report.figures["events_per_s"], (30_000 - missing) as f64 / 2.0);
        };
        check(0, LossTolerance::None, Status::Passed);
        check(1, LossTolerance::None, Status::Failed);
        check(3, LossTolerance::Small, Status::Passed);
        check(300, LossTolerance::Small, Status::Passed);
        check(301, LossTolerance::Small, Status::Failed);
    }
}
