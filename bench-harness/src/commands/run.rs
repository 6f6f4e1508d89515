//! The commands `run` and `sync`: measure scenarios, and then write the report.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};

use super::cli::{RunArgs, SyncArgs};
use crate::data::results::{Record, Results, number};
use crate::data::scenario::{self, Kind, Scenario};
use crate::measurements::sync::options::SyncOptions;
use crate::measurements::{disk, schedule};
use crate::reports::report;
use crate::testbed::process::INTERRUPTED;

pub fn run_sets(args: &RunArgs) -> anyhow::Result<ExitCode> {
    let mut scenarios = scenario::load(&args.scenario_file)?;
    let mut names = Vec::new();
    for name in &args.names {
        names.push(select_jobs(&mut scenarios, name)?.to_owned());
    }
    let setup = SyncOptions::default();
    write_report(&schedule::run(&scenarios, &names, args.events, &setup, &args.common)?, &scenarios)
}

/// For a name such as `disk:export,compact`, drops the scenario's other jobs and returns `disk`.
fn select_jobs<'a>(scenarios: &mut [Scenario], selector: &'a str) -> anyhow::Result<&'a str> {
    let Some((name, jobs)) = selector.split_once(':') else { return Ok(selector) };
    let has_jobs = |one: &Scenario| one.kind == Kind::Transfer && !one.run.is_empty();
    let Some(scenario) = scenarios.iter_mut().find(|one| one.name == name && has_jobs(one)) else {
        return Ok(selector);
    };
    let jobs: Vec<&str> = jobs.split(',').collect();
    let known: Vec<&str> = scenario.run.iter().map(|run| run.load.as_str()).collect();
    if let Some(job) = jobs.iter().find(|job| !known.contains(job)) {
        bail!("{name} has no job called {job:?}: choose from {}", known.join(", "));
    }
    scenario
        .run
        .retain(|run| run.load == disk::DISK_PROBE_JOB || jobs.contains(&run.load.as_str()));
    Ok(name)
}

/// `has_mechanism_flag` tells whether `--mechanism` was given.
pub(crate) fn run_sync(args: &SyncArgs, has_mechanism_flag: bool) -> anyhow::Result<ExitCode> {
    let setup = &args.options;
    for name in setup.source.iter().chain(&setup.sink) {
        ensure!(args.common.engine.contains(name), "{name} is not selected: add it to --engine");
    }
    match args.common.dump() {
        Some(dump) => eprintln!("Relays mirror the events of {} from each other", dump.display()),
        None => eprintln!("Relays mirror {} events from each other", number(args.events as f64, 0)),
    }
    let scenarios = scenario::load(&[])?;
    let mut names = vec!["sync".to_owned()];
    // Without sync options, also measure `REQ`. Link options don't count with `--realistic`.
    let mut experiment =
        SyncOptions { source: None, sink: None, realistic: false, ..setup.clone() };
    if setup.realistic {
        experiment.round_trip_ms = None;
        experiment.mbit_per_s = None;
    }
    if !has_mechanism_flag && !setup.running && experiment == SyncOptions::default() {
        names.push("sync-paged".to_owned());
    }
    let out = schedule::run(&scenarios, &names, Some(args.events), setup, &args.common)?;
    let code = write_report(&out, &scenarios)?;
    let has_errors = !Results::read(&out)?.rows.iter().all(Record::passed);
    Ok(if has_errors && code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code })
}

/// Writes the report into the results directory `out`, and prints its tables.
fn write_report(out: &Path, scenarios: &[Scenario]) -> anyhow::Result<ExitCode> {
    print!("{}", report::write(out, scenarios)?);
    let is_complete = Results::read(out)?.info.complete;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(INTERRUPTED) })
}
