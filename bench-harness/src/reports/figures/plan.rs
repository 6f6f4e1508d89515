//! The scenarios, corpus sizes and round counts behind each section of the results page.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};

use super::tables::{NOSFRY, NULL_SERVER};
use crate::data::scenario::{self, GROWTH_SCENARIO, Scenario};
use crate::measurements::collect::simulation::SimulateCollectArgs;
use crate::measurements::collect::{self, CollectArgs};
use crate::measurements::members::{self, MembersArgs};
use crate::measurements::schedule;
use crate::measurements::sync::options::{Direction, SyncOptions};
use crate::reports::report;
use crate::testbed::args::{CommonArgs, defaults};
use crate::testbed::engine::{STRFRY, ZEOLITE};

/// The scenario `sync` over the network link of `just bench-sync-slow`.
pub(super) const SLOW_SYNC_SCENARIO: &str = "sync-slow";
pub(super) const ROUND_TRIP_MS: u64 = 100;
pub(super) const MBIT_PER_S: u64 = 20;

/// The scenario `sync-paged` over the same link. `strfry download` needs lifted limits, so this
/// cannot be part of [`SLOW_SYNC_SCENARIO`].
pub(super) const SLOW_PAGED_SCENARIO: &str = "sync-slow-paged";

/// The scenario `sync` with `--direction up`.
pub(super) const UPLOAD_SCENARIO: &str = "sync-up";

/// The scenario `sync` with `--running`.
const RUNNING_SINK_SCENARIO: &str = "sync-running";

/// The scenario `reconcile` with a smaller corpus.
pub(super) const SMALL_RECONCILE_SCENARIO: &str = "reconcile-small";

/// Scenarios that the page runs a second time, as `(name, built-in scenario, title)`.
const VARIANTS: [(&str, &str, &str); 5] = [
    (SLOW_SYNC_SCENARIO, "sync", "Mirroring over a slow network link"),
    (SLOW_PAGED_SCENARIO, "sync-paged", "Mirroring by REQ over a slow network link"),
    (UPLOAD_SCENARIO, "sync", "Uploading"),
    (RUNNING_SINK_SCENARIO, "sync", "Mirroring into a running relay"),
    (SMALL_RECONCILE_SCENARIO, "reconcile", "Reconciliation of a smaller set"),
];

pub(super) const FIRST_COPY_SCENARIO: &str = "first-copy";
pub(super) const DISK_SCENARIO: &str = "disk";
pub(super) const DISK_APPS_SCENARIO: &str = "disk-apps";

/// Rounds for results in the README. Three is the fewest whose median ignores an outlier.
const README_ROUNDS: u32 = 3;

/// Overrides the scenarios' timeouts, which are too short for a million events.
const TIMEOUT_S: u64 = 3600;

const NULL_SERVER_FILE: &str = "bench-harness/more/null-server.toml";

const MILLION: u64 = 1_000_000;

/// Enough events that a fifth of zeolite's store is above the minimum memory limit.
const LARGER_THAN_RAM_EVENTS: u64 = 600_000;

const KILLS: u32 = 200;

/// A trial run divides the numbers of kills, upstreams, authors and members by this factor.
const TRIAL_RUN_SIZE_DIVISOR: u32 = 20;

/// Each entry is `(section, scenario, corpus size override, rounds)`. The sizes and rounds keep a
/// full run under two hours on two cores. Scenarios of the same size share populated stores.
const SCENARIO_PLAN: &[(&str, &str, Option<u64>, u32)] = &[
    ("fanout", "fanout-scaling", None, README_ROUNDS),
    ("fanout", "fanout-broadcast", None, README_ROUNDS),
    ("churn", "churn", None, 1),
    ("connections", "connections", None, 1),
    ("ingest", "ingest", Some(50_000), README_ROUNDS),
    ("publish", "publish", None, README_ROUNDS),
    ("transfer", "transfer", Some(100_000), 1),
    ("sync-slow", SLOW_SYNC_SCENARIO, Some(10_000), 1),
    ("sync-slow-paged", SLOW_PAGED_SCENARIO, Some(10_000), 1),
    ("apps", "apps", Some(200_000), README_ROUNDS),
    ("query", "query", Some(100_000), 1),
    ("query", "query-deflate", Some(100_000), 1),
    ("sync", "sync", Some(MILLION), README_ROUNDS),
    ("sync", "sync-paged", Some(MILLION), README_ROUNDS),
    ("sync-running", RUNNING_SINK_SCENARIO, Some(100_000), 1),
    ("first-copy", FIRST_COPY_SCENARIO, Some(MILLION), 1),
    ("sync-up", UPLOAD_SCENARIO, Some(100_000), 1),
    ("reconcile", SMALL_RECONCILE_SCENARIO, Some(100_000), 1),
    ("reconcile", "reconcile", Some(500_000), 1),
    ("disk-apps", DISK_APPS_SCENARIO, Some(LARGER_THAN_RAM_EVENTS), README_ROUNDS),
    ("disk", DISK_SCENARIO, Some(LARGER_THAN_RAM_EVENTS), 1),
    ("growth", GROWTH_SCENARIO, None, 1),
    ("simple", "simple", Some(200_000), README_ROUNDS),
    ("inbox", "inbox", None, 1),
    ("messenger", "messenger", Some(200_000), 2),
    ("search", "search", None, 1),
];

pub(super) fn scenarios(section: &str) -> anyhow::Result<Vec<Scenario>> {
    let built_in = scenario::load(&[])?;
    let mut scenarios = Vec::new();
    for &(_, step, events, rounds) in SCENARIO_PLAN.iter().filter(|step| step.0 == section) {
        let variant = VARIANTS.into_iter().find(|variant| variant.0 == step);
        let name = variant.map_or(step, |(_, name, _)| name);
        let found = built_in.iter().find(|scenario| scenario.name == name);
        let mut scenario = found.with_context(|| format!("unknown scenario {name}"))?.clone();
        if let Some((_, _, title)) = variant {
            step.clone_into(&mut scenario.name);
            title.clone_into(&mut scenario.title);
            scenario.summary.clear();
            scenario.plot.clear();
        }
        scenario.sets.clear();
        scenario.rounds = rounds;
        scenario.timeout_s = TIMEOUT_S;
        if let (Some(corpus), Some(events)) = (&mut scenario.corpus, events) {
            corpus.events = events;
        }
        scenarios.push(scenario);
    }
    Ok(scenarios)
}

/// Runs a section's scenarios, and writes their results and report to `out`.
pub(super) fn measure_scenarios(
    section: &str,
    out: &Path,
    trial_events: Option<u64>,
    common: &CommonArgs,
) -> anyhow::Result<()> {
    let scenarios = scenarios(section)?;
    let names: Vec<String> = scenarios.iter().map(|one| one.name.clone()).collect();
    let mut common = CommonArgs { out: Some(out.to_owned()), ..common.clone() };
    // Each further source would add a sync into every sink.
    let mut setup = SyncOptions { sinks_only: &[NOSFRY], ..SyncOptions::default() };
    match section {
        "fanout" => {
            common.engine_file.push(NULL_SERVER_FILE.into());
            common.engine.push(NULL_SERVER.to_owned());
        }
        // strfry has no work left after a sync, so its figures are those of `sync`.
        FIRST_COPY_SCENARIO => setup.sink = Some(ZEOLITE.to_owned()),
        // These take several minutes to receive a million events, whatever the source.
        "sync" if common.rounds.is_none() => setup.slow_sinks = &[STRFRY, NOSFRY],
        SLOW_SYNC_SCENARIO | SLOW_PAGED_SCENARIO => {
            setup.round_trip_ms = Some(ROUND_TRIP_MS);
            setup.mbit_per_s = Some(MBIT_PER_S);
            setup.realistic = section == SLOW_SYNC_SCENARIO;
        }
        RUNNING_SINK_SCENARIO => {
            setup.running = true;
            setup.source = Some(ZEOLITE.to_owned());
        }
        UPLOAD_SCENARIO => setup.direction = Direction::Up,
        // Relays keep different subsets of `network-v2`, which would add differences to reconcile.
        "reconcile" => common.corpus = "classic-v2".to_owned(),
        _ => {}
    }
    schedule::run(&scenarios, &names, trial_events, &setup, &common)?;
    print!("{}", report::write(out, &scenarios)?);
    Ok(())
}

/// Runs both collector benchmarks. `trial_events` selects a small run with that many events.
pub(super) fn measure_collecting(
    out: &Path,
    trial_events: Option<u64>,
) -> anyhow::Result<ExitCode> {
    let mut real = CollectArgs { kills: KILLS, out: Some(out.to_owned()), ..defaults() };
    let mut simulated = SimulateCollectArgs { out: Some(out.to_owned()), ..defaults() };
    if let Some(events) = trial_events {
        real.events = events;
        real.kills /= TRIAL_RUN_SIZE_DIVISOR;
        simulated.upstreams /= TRIAL_RUN_SIZE_DIVISOR;
        simulated.authors /= TRIAL_RUN_SIZE_DIVISOR;
    }
    ensure!(collect::run(&real)? == ExitCode::SUCCESS, "interrupted");
    collect::run_simulated(&simulated)
}

pub(super) fn measure_members(out: &Path, trial_events: Option<u64>) -> anyhow::Result<ExitCode> {
    let mut args = MembersArgs { out: Some(out.to_owned()), ..defaults() };
    if trial_events.is_some() {
        args.members /= TRIAL_RUN_SIZE_DIVISOR;
    }
    members::run(&args)
}
