//! Plans one measurement per round, scenario and relay, runs them, and saves the results.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use zeolite_loadgen::report::{Report, Status};

use super::sync::options::SyncOptions;
use super::{disk, growth, load, sync, transfer};
use crate::data::outcome::{Outcome, error_row};
use crate::data::results::{
    Folder, Machine, Record, RunInfo, Skipped, out_dir_or_default, utc_timestamp,
};
use crate::data::scenario::{GROWTH_SCENARIO, Kind, Run, SHORT, Scenario};
use crate::testbed::args::CommonArgs;
use crate::testbed::bench::{Bench, progress_bar};
use crate::testbed::engine::{self, Installed, STRFRY};
use crate::testbed::process::{Launcher, MemoryLimit};

/// Rough duration of a measurement on two cores, including setup. Used for the time estimate.
const SHORT_ESTIMATE_S: u64 = 10;
const FULL_ESTIMATE_S: u64 = 40;
const DISK_JOB_ESTIMATE_S: u64 = 18;
const GROWTH_S_PER_100_000: u64 = 13;
const SYNC_S_PER_100_000: u64 = 20;

const NO_SYNC_COMMAND: &str = "unsupported: no sync command for this method";

/// Runs the scenarios and scenario sets in `names`, and returns the results directory.
pub(crate) fn run(
    scenarios: &[Scenario],
    names: &[String],
    events: Option<u64>,
    asked: &SyncOptions,
    common: &CommonArgs,
) -> anyhow::Result<PathBuf> {
    if let Some(name) = names.iter().find(|name| !scenarios.iter().any(|one| one.is_in(name))) {
        bail!("unknown scenario or set {name}: `zeolite-bench list` shows them");
    }
    let (engines, mut skipped) =
        engine::select(engine::load(&common.engine_file)?, &common.engine)?;
    let short = names.iter().any(|name| name == SHORT);
    let rounds = common.rounds.or(short.then_some(1));
    let (measurements, unsupported) = plan(scenarios, names, &engines, rounds, asked);
    skipped.extend(unsupported);
    for Skipped { name, reason } in &skipped {
        // Few relays have a command for every method, so only the report lists those pairs.
        if reason != NO_SYNC_COMMAND || measurements.is_empty() {
            eprintln!("Without {name}: {reason}");
        }
    }
    ensure!(!measurements.is_empty(), "no installed relay can run these scenarios");
    let seconds = measurements.iter().map(|measurement| {
        let own = measurement.scenario.corpus.as_ref().map(|choice| choice.events);
        match (&measurement.task, events.or(own)) {
            _ if short => SHORT_ESTIMATE_S,
            (Task::SyncFrom(..), Some(events)) => SYNC_S_PER_100_000 * events / 100_000,
            (Task::Disk(_), _) => DISK_JOB_ESTIMATE_S * measurement.scenario.run.len() as u64,
            (Task::Growth, Some(events)) => GROWTH_S_PER_100_000 * events / 100_000,
            _ => FULL_ESTIMATE_S,
        }
    });
    let (count, minutes) = (measurements.len(), seconds.sum::<u64>().div_ceil(60));
    let relays: Vec<&str> = engines.iter().map(Installed::name).collect();
    eprintln!("{count} measurements of {}: about {minutes} min", relays.join(" and "));

    let launcher = Launcher::new()?;
    let out = out_dir_or_default(common.out.as_deref());
    let mut folder = Folder::create(&out)?;
    let mut info = RunInfo {
        date: utc_timestamp(),
        asked: names.to_vec(),
        machine: Machine::describe(&out)?,
        engines: engines.iter().map(Installed::identity).collect(),
        skipped,
        complete: false,
    };
    folder.describe(&info)?;

    let progress = progress_bar(measurements.len())?;
    let mut bench = Bench::new(launcher.clone(), common, events, short, progress, &out)?;
    for measurement in &measurements {
        let outcome = measurement.run(&mut bench);
        if launcher.is_interrupted() {
            break;
        }
        for record in measurement.records(&bench, outcome) {
            folder.append(&record)?;
        }
        bench.progress.inc(1);
    }
    // Dropping `bench` deletes the temporary stores.
    drop(bench);
    info.complete = !launcher.is_interrupted();
    folder.describe(&info)?;
    Ok(out)
}

struct Measurement<'a> {
    scenario: &'a Scenario,
    round: u32,
    /// The relay being measured. For a sync, this is the sink.
    engine: &'a Installed,
    task: Task<'a>,
}

enum Task<'a> {
    Load(&'a Run),
    Transfer,
    Growth,
    /// Disk jobs, with the memory limit as a percentage of the store size.
    Disk(u64),
    SyncFrom(&'a Installed, SyncOptions),
}

/// Returns the measurements in execution order, and the ones skipped as unsupported.
fn plan<'a>(
    scenarios: &'a [Scenario],
    names: &'a [String],
    engines: &'a [Installed],
    rounds: Option<u32>,
    asked: &SyncOptions,
) -> (Vec<Measurement<'a>>, Vec<Skipped>) {
    let (mut measurements, mut unsupported) = (Vec::new(), Vec::new());
    let cgroup_error = MemoryLimit::probe().err().map(|error| format!("{error:#}"));
    let rounds_of = |scenario: &Scenario| rounds.unwrap_or(scenario.rounds);
    for round in 0..scenarios.iter().map(rounds_of).max().unwrap_or(0) {
        for scenario in scenarios.iter().filter(|scenario| round < rounds_of(scenario)) {
            let Some(set) = names.iter().find(|name| scenario.is_in(name)) else { continue };
            let limit = scenario.corpus.as_ref().and_then(|choice| choice.memory_percent);
            let mut skip = |relays: &str, reason: &str| {
                if round == 0 {
                    let name = format!("{} of {relays}", scenario.name);
                    unsupported.push(Skipped { name, reason: reason.to_owned() });
                }
            };
            let mut supported = Vec::new();
            for engine in engines {
                match (engine.engine.why_unsupported(scenario), &cgroup_error) {
                    (Some(reason), _) => skip(engine.name(), &format!("unsupported: {reason}")),
                    (None, Some(reason)) if scenario.needs_cgroup() => skip(engine.name(), reason),
                    _ => supported.push(engine),
                }
            }
            // Alternate the order, since the relay that runs second benefits from a warm machine.
            if round % 2 == 1 {
                supported.reverse();
            }
            let mut add = |engine, task| {
                measurements.push(Measurement { scenario, round, engine, task });
            };
            match scenario.kind {
                Kind::Transfer => {
                    for engine in &supported {
                        match limit {
                            _ if scenario.name == GROWTH_SCENARIO => add(engine, Task::Growth),
                            Some(percent) => add(engine, Task::Disk(percent)),
                            None => add(engine, Task::Transfer),
                        }
                    }
                }
                Kind::Load => {
                    for run in scenario.runs_in(set) {
                        supported.iter().for_each(|engine| add(engine, Task::Load(run)));
                    }
                }
                Kind::Sync => {
                    let only_source = scenario.source.as_deref().or(asked.source.as_deref());
                    let mut sources = filter_by_name(&supported, only_source);
                    sources.retain(|source| !asked.sinks_only.contains(&source.name()));
                    for source in sources {
                        if let Some(reason) = source.engine.why_not_a_source() {
                            let relay = format!("{} as the source", source.name());
                            skip(&relay, &format!("unsupported: {reason}"));
                            continue;
                        }
                        let mut sinks = filter_by_name(&supported, asked.sink.as_deref());
                        if round > 0 || source.name() != STRFRY {
                            sinks.retain(|sink| !asked.slow_sinks.contains(&sink.name()));
                        }
                        for sink in sinks {
                            let pair = [source.name(), sink.name()].join(" → ");
                            match sync_setup(scenario, asked, source, sink) {
                                Some(setup) => add(sink, Task::SyncFrom(source, setup)),
                                None => skip(&pair, NO_SYNC_COMMAND),
                            }
                        }
                    }
                }
            }
        }
    }
    (measurements, unsupported)
}

/// Returns the relay called `name`, or all relays if `name` is `None`.
fn filter_by_name<'a>(relays: &[&'a Installed], name: Option<&str>) -> Vec<&'a Installed> {
    relays.iter().copied().filter(|relay| name.is_none_or(|name| name == relay.name())).collect()
}

/// Chooses the sync settings for a relay pair. `None` if it supports no suitable mechanism.
fn sync_setup(
    scenario: &Scenario,
    asked: &SyncOptions,
    source: &Installed,
    sink: &Installed,
) -> Option<SyncOptions> {
    let preferred = scenario.mechanism.unwrap_or(asked.mechanism);
    let mechanisms = [preferred].into_iter().chain(scenario.fallback_mechanism);
    let mut setups = mechanisms.map(|mechanism| SyncOptions { mechanism, ..asked.clone() });
    setups.find(|setup| sync::is_supported(setup, source, sink))
}

impl<'a> Measurement<'a> {
    fn run(&self, bench: &mut Bench<'a>) -> anyhow::Result<Outcome> {
        match &self.task {
            Task::Load(run) => load::run(bench, self.scenario, run, self.engine),
            Task::Transfer => transfer::run(bench, self.scenario, self.engine),
            Task::Growth => growth::run(bench, self.scenario, self.engine),
            Task::Disk(percent) => disk::run(bench, self.scenario, self.engine, *percent),
            Task::SyncFrom(source, setup) => {
                sync::measure(bench, self.scenario, setup, source, self.engine)
            }
        }
    }

    /// Converts `outcome` to records. A failed measurement becomes a single error record.
    fn records(&self, bench: &Bench<'_>, outcome: anyhow::Result<Outcome>) -> Vec<Record> {
        let outcome = outcome.unwrap_or_else(|error| {
            let mut row = error_row(&error);
            if let Task::SyncFrom(source, setup) = &self.task {
                row = sync::label_row(row, source.name(), setup);
            }
            Outcome { rows: vec![(row, None)], ..Outcome::default() }
        });
        let redact_paths = |text: String| bench.without_paths(self.engine, &text);
        let record = |(mut report, usage): (Report, _)| {
            report.scenario.clone_from(&self.scenario.name);
            report.error = report.error.map(redact_paths);
            let stderr = outcome
                .stderr
                .clone()
                .filter(|_| report.status != Status::Passed)
                .map(redact_paths);
            let corpus = outcome.corpus.clone();
            Record {
                engine: self.engine.identity(),
                corpus,
                round: self.round,
                report,
                usage,
                stderr,
            }
        };
        outcome.rows.into_iter().map(record).collect()
    }
}
