//! A run: one measurement after the other, then the report.
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{bail, ensure};

use crate::bench::{Bench, progress_bar};
use crate::cli::{CommonArgs, RunArgs, SyncArgs, SyncOptions, SyncSetup};
use crate::engine::{self, Installed};
use crate::load::{self, Outcome};
use crate::process::{INTERRUPTED, Launcher, MemoryLimit};
use crate::results::{Folder, Machine, Record, Results, RunInfo, Skipped, date_and_time, number};
use crate::scenario::{self, Kind, Run, SHORT, Scenario};
use crate::{disk, growth, report, sync, transfer};

/// Roughly how long a measurement takes on two cores, its preparation included.
const SHORT_S: u64 = 10;
const FULL_S: u64 = 40;
const DISK_JOB_S: u64 = 18;
const GROWTH_S_PER_100_000: u64 = 13;
const SYNC_S_PER_100_000: u64 = 20;

pub fn run_sets(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let mut scenarios = scenario::load(&args.scenario_file)?;
    let mut names = Vec::new();
    for name in &args.names {
        names.push(select_jobs(&mut scenarios, name)?.to_owned());
    }
    let options = |_: &Scenario| SyncSetup::default();
    finish(&measure(&scenarios, &names, args.events, &options, &args.common)?, &scenarios)
}

/// For a name such as `disk:export,compact`, drops the scenario's other jobs and returns `disk`.
fn select_jobs<'a>(scenarios: &mut [Scenario], asked: &'a str) -> anyhow::Result<&'a str> {
    let Some((name, jobs)) = asked.split_once(':') else { return Ok(asked) };
    let has_jobs = |one: &Scenario| one.kind == Kind::Transfer && !one.run.is_empty();
    let Some(scenario) = scenarios.iter_mut().find(|one| one.name == name && has_jobs(one)) else {
        return Ok(asked);
    };
    let jobs: Vec<&str> = jobs.split(',').collect();
    let known: Vec<&str> = scenario.run.iter().map(|run| run.load.as_str()).collect();
    if let Some(job) = jobs.iter().find(|job| !known.contains(job)) {
        bail!("{name} has no job called {job:?}: choose from {}", known.join(", "));
    }
    scenario.run.retain(|run| run.load == disk::PROBE || jobs.contains(&run.load.as_str()));
    Ok(name)
}

pub fn run_sync(args: &SyncArgs) -> anyhow::Result<ExitCode> {
    run_pairs(args, SyncSetup::default())
}

pub(crate) fn run_pairs(args: &SyncArgs, mut setup: SyncSetup) -> anyhow::Result<ExitCode> {
    setup.options = args.options.clone();
    for name in setup.source.iter().chain(&setup.sink) {
        ensure!(args.common.engine.contains(name), "{name} does not take part: add it to --engine");
    }
    match args.common.dump() {
        Some(dump) => eprintln!("Relays mirror the events of {} from each other", dump.display()),
        None => eprintln!("Relays mirror {} events from each other", number(args.events as f64, 0)),
    }
    let scenarios = scenario::load(&[])?;
    let mut names = vec!["sync".to_owned()];
    // An option asks for one experiment, unless it only describes the link of a realistic run.
    let mut experiment = args.options.clone();
    if setup.realistic {
        experiment.round_trip_ms = None;
        experiment.mbit_per_s = None;
    }
    if !setup.has_mechanism && experiment == SyncOptions::default() {
        names.extend(["sync-paged", "sync-auto"].map(str::to_owned));
    }
    let out = measure(&scenarios, &names, Some(args.events), &|_| setup.clone(), &args.common)?;
    let code = finish(&out, &scenarios)?;
    let has_errors = !Results::read(&out)?.rows.iter().all(Record::passed);
    Ok(if has_errors && code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code })
}

/// Writes the report of a results folder, and prints its tables.
fn finish(out: &Path, scenarios: &[Scenario]) -> anyhow::Result<ExitCode> {
    print!("{}", report::write(out, scenarios)?);
    let is_complete = Results::read(out)?.info.complete;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(INTERRUPTED) })
}

/// Measures the sets and scenarios of these names, and gives the results folder.
pub(crate) fn measure(
    scenarios: &[Scenario],
    names: &[String],
    events: Option<u64>,
    options: &dyn Fn(&Scenario) -> SyncSetup,
    common: &CommonArgs,
) -> anyhow::Result<PathBuf> {
    if let Some(name) = names.iter().find(|name| !scenarios.iter().any(|one| one.is_in(name))) {
        bail!("no set and no scenario is called {name}: `zeolite-bench list` shows them");
    }
    let (engines, mut skipped) =
        engine::select(engine::load(&common.engine_file)?, &common.engine)?;
    let short = names.iter().any(|name| name == SHORT);
    let rounds = common.rounds.or(short.then_some(1));
    let (measurements, left_out) = plan(scenarios, names, &engines, rounds, options);
    skipped.extend(left_out);
    for Skipped { name, reason } in &skipped {
        eprintln!("Without {name}: {reason}");
    }
    ensure!(!measurements.is_empty(), "no relay is here that can be measured");
    let seconds = measurements.iter().map(|measurement| {
        let own = measurement.scenario.corpus.as_ref().map(|choice| choice.events);
        match (&measurement.task, events.or(own)) {
            _ if short => SHORT_S,
            (Task::SyncFrom(..), Some(events)) => SYNC_S_PER_100_000 * events / 100_000,
            (Task::Disk(_), _) => DISK_JOB_S * measurement.scenario.run.len() as u64,
            (Task::Growth, Some(events)) => GROWTH_S_PER_100_000 * events / 100_000,
            _ => FULL_S,
        }
    });
    let (count, minutes) = (measurements.len(), seconds.sum::<u64>().div_ceil(60));
    let relays: Vec<&str> = engines.iter().map(Installed::name).collect();
    eprintln!("{count} measurements of {}: about {minutes} min", relays.join(" and "));

    let launcher = Launcher::new()?;
    let date = date_and_time();
    let out = common.out.clone().unwrap_or_else(|| PathBuf::from("results").join(&date));
    let mut folder = Folder::create(&out)?;
    let mut info = RunInfo {
        date,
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
    // Removes the stores.
    drop(bench);
    info.complete = !launcher.is_interrupted();
    folder.describe(&info)?;
    Ok(out)
}

struct Measurement<'a> {
    scenario: &'a Scenario,
    round: u32,
    /// Whom the rows are about; the sink of a sync.
    engine: &'a Installed,
    task: Task<'a>,
}

enum Task<'a> {
    Load(&'a Run),
    Transfer,
    Growth,
    /// With the relay's memory, in per cent of its store.
    Disk(u64),
    SyncFrom(&'a Installed, SyncSetup),
}

/// All measurements in their order, and what a relay cannot do.
fn plan<'a>(
    scenarios: &'a [Scenario],
    names: &'a [String],
    engines: &'a [Installed],
    rounds: Option<u32>,
    options: &dyn Fn(&Scenario) -> SyncSetup,
) -> (Vec<Measurement<'a>>, Vec<Skipped>) {
    let (mut measurements, mut left_out) = (Vec::new(), Vec::new());
    let no_limit = MemoryLimit::new(1 << 30).err().map(|error| format!("{error:#}"));
    let rounds_of = |scenario: &Scenario| rounds.unwrap_or(scenario.rounds);
    for round in 0..scenarios.iter().map(rounds_of).max().unwrap_or(0) {
        for scenario in scenarios.iter().filter(|scenario| round < rounds_of(scenario)) {
            let Some(set) = names.iter().find(|name| scenario.is_in(name)) else { continue };
            let limit = scenario.corpus.as_ref().and_then(|choice| choice.memory_percent);
            let is_limited = limit.is_some() || scenario.name == growth::NAME;
            let mut able = Vec::new();
            for engine in engines {
                let reason = engine.engine.why_unsupported(scenario);
                let reason = reason.map(|reason| format!("unsupported: {reason}"));
                match reason.or(no_limit.clone().filter(|_| is_limited)) {
                    None => able.push(engine),
                    Some(reason) if round == 0 => {
                        let name = format!("{} of {}", scenario.name, engine.name());
                        left_out.push(Skipped { name, reason });
                    }
                    Some(_) => {}
                }
            }
            // The relay that comes second finds a warm machine.
            if round % 2 == 1 {
                able.reverse();
            }
            let mut add = |engine, task| {
                measurements.push(Measurement { scenario, round, engine, task });
            };
            match scenario.kind {
                Kind::Transfer if scenario.name == growth::NAME => {
                    for engine in &able {
                        add(engine, Task::Growth);
                    }
                }
                Kind::Transfer => {
                    for engine in &able {
                        add(engine, limit.map_or(Task::Transfer, Task::Disk));
                    }
                }
                Kind::Load => {
                    for run in scenario.runs_in(set) {
                        able.iter().for_each(|engine| add(engine, Task::Load(run)));
                    }
                }
                Kind::Sync => {
                    let asked = options(scenario);
                    let only_source = scenario.source.as_deref().or(asked.source.as_deref());
                    for source in named(&able, only_source) {
                        for sink in named(&able, asked.sink.as_deref()) {
                            if let Some(setup) = sync_setup(scenario, &asked, source, sink) {
                                add(sink, Task::SyncFrom(source, setup));
                            } else if round == 0 {
                                let pair = [source.name(), sink.name()].join(" → ");
                                let name = format!("{} of {pair}", scenario.name);
                                let reason = "unsupported: no sync command for this method";
                                left_out.push(Skipped { name, reason: reason.to_owned() });
                            }
                        }
                    }
                }
            }
        }
    }
    (measurements, left_out)
}

/// The relay with this name, or all of them.
fn named<'a>(relays: &[&'a Installed], name: Option<&str>) -> Vec<&'a Installed> {
    relays.iter().copied().filter(|relay| name.is_none_or(|name| name == relay.name())).collect()
}

/// How one relay mirrors another in a scenario; `None` if this pair cannot.
fn sync_setup(
    scenario: &Scenario,
    asked: &SyncSetup,
    source: &Installed,
    sink: &Installed,
) -> Option<SyncSetup> {
    let preferred = scenario.mechanism.unwrap_or(asked.options.mechanism);
    let mechanisms = [preferred].into_iter().chain(scenario.fallback_mechanism);
    let mut options =
        mechanisms.map(|mechanism| SyncOptions { mechanism, ..asked.options.clone() });
    let options = options.find(|options| sync::is_supported(options, source, sink))?;
    Some(SyncSetup { options, ..asked.clone() })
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

    /// A measurement that failed is a row that says why.
    fn records(&self, bench: &Bench<'_>, outcome: anyhow::Result<Outcome>) -> Vec<Record> {
        let outcome = outcome.unwrap_or_else(|error| {
            let mut row = load::error_row(&error);
            if let Task::SyncFrom(source, setup) = &self.task {
                row = sync::describe(row, source.name(), setup);
            }
            Outcome { rows: vec![(row, None)], ..Outcome::default() }
        });
        let public = |text: String| bench.without_paths(self.engine, &text);
        let record = |(mut report, usage): (zeolite_loadgen::report::Report, _)| {
            report.scenario.clone_from(&self.scenario.name);
            report.error = report.error.map(public);
            let mut record = Record {
                engine: self.engine.identity(),
                corpus: outcome.corpus.clone(),
                round: self.round,
                report,
                usage,
                stderr: None,
            };
            if !record.passed() {
                record.stderr = outcome.stderr.clone().map(public);
            }
            record
        };
        outcome.rows.into_iter().map(record).collect()
    }
}
