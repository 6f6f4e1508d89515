//! What is measured for the page: built-in scenarios, at the sizes that the documents quote.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};

use super::sections::{Section, Source};
use super::{large, queries, subscribers, writes};
use crate::args::defaults;
use crate::collect::simulation::SimulateCollectArgs;
use crate::collect::{self, CollectArgs};
use crate::members::{self, MembersArgs};
use crate::scenario::{self, GROWTH, Scenario};
use crate::sync::options::SyncSetup;

/// The scenario `sync` over the network link of `just bench-sync-slow`.
pub(super) const SYNC_SLOW: &str = "sync-slow";
const ROUND_TRIP_MS: u64 = 100;
const MBIT_PER_S: u64 = 20;

pub(super) const DAY: &str = "day-apps";
pub(super) const DISK: &str = "disk";
pub(super) const DISK_APPS: &str = "disk-apps";

/// The fewest rounds whose median ignores an outlier.
const HEADLINE_ROUNDS: u32 = 3;

/// A store of a million events takes longer than the scenarios allow.
const TIMEOUT_S: u64 = 3600;

const MILLION: u64 = 1_000_000;

const KILLS: u32 = 200;

/// A trial has so many times fewer kills, simulated upstreams, authors and members.
const TRIAL_DIVISOR: u32 = 20;

pub(super) struct Step {
    pub(super) scenario: &'static str,
    /// Instead of the events that the scenario names.
    events: Option<u64>,
    rounds: u32,
}

const fn step(scenario: &'static str, events: Option<u64>, rounds: u32) -> Step {
    Step { scenario, events, rounds }
}

/// Latencies come early, before large stores keep the disk busy.
pub(super) const SECTIONS: &[Section] = &[
    Section {
        name: "parts",
        heading: "Component benchmarks",
        source: Source::Parts(&["batch", "compact", "frames", "deflate"]),
    },
    Section {
        name: "observers",
        heading: "Cost by number of observers",
        source: Source::Parts(&["live"]),
    },
    Section {
        name: "fanout",
        heading: "Fan-out",
        source: Source::Scenarios(
            &[step("fanout-scaling", None, 2), step("fanout-broadcast", None, 2)],
            subscribers::fan_out,
        ),
    },
    Section {
        name: "churn",
        heading: "Subscription churn",
        source: Source::Scenarios(&[step("churn", None, 2)], subscribers::churn),
    },
    Section {
        name: "connections",
        heading: "Connections",
        source: Source::Scenarios(&[step("connections", None, 1)], subscribers::connections),
    },
    Section {
        name: "ingest",
        heading: "Ingest",
        source: Source::Scenarios(&[step("ingest", Some(50_000), 2)], writes::ingest),
    },
    Section {
        name: "publish",
        heading: "Publishing",
        source: Source::Scenarios(&[step("publish", None, HEADLINE_ROUNDS)], writes::publish),
    },
    Section {
        name: "transfer",
        heading: "Import and size",
        source: Source::Scenarios(&[step("transfer", Some(100_000), 2)], writes::transfer),
    },
    Section {
        name: "sync-slow",
        heading: "Mirroring over a slow network link",
        source: Source::Scenarios(&[step(SYNC_SLOW, Some(10_000), 1)], writes::slow_link),
    },
    Section {
        name: "messenger",
        heading: "Private messages",
        source: Source::Scenarios(&[step("messenger", Some(200_000), 2)], queries::messenger),
    },
    Section {
        name: "search",
        heading: "Search",
        source: Source::Scenarios(&[step("search", None, 1)], queries::search),
    },
    Section {
        name: "apps",
        heading: "App requests",
        source: Source::Scenarios(&[step("apps", None, HEADLINE_ROUNDS)], queries::apps),
    },
    Section {
        name: "day",
        heading: "Mixed workload",
        source: Source::Scenarios(&[step(DAY, None, 1)], queries::day),
    },
    Section {
        name: "visits",
        heading: "Queries that never repeat",
        source: Source::Scenarios(&[step("visits", None, 2)], queries::visits),
    },
    Section {
        name: "query",
        heading: "Repeated filters",
        source: Source::Scenarios(
            &[step("query", Some(MILLION), 2), step("query-deflate", Some(MILLION), 1)],
            queries::repeated,
        ),
    },
    Section {
        name: "first-copy",
        heading: "Initial sync",
        source: Source::Scenarios(&[step("first-copy", None, HEADLINE_ROUNDS)], writes::first_copy),
    },
    Section {
        name: "sync",
        heading: "Mirroring",
        source: Source::Scenarios(
            &[
                step("sync", Some(MILLION), 1),
                step("sync-paged", Some(MILLION), 1),
                step("sync-auto", Some(MILLION), 1),
            ],
            writes::mirroring,
        ),
    },
    Section {
        name: "reconcile",
        heading: "Reconciling a nearly full sink",
        source: Source::Scenarios(&[step("reconcile", None, 1)], writes::reconcile),
    },
    Section {
        name: "disk-apps",
        heading: "Queries on a store larger than RAM",
        source: Source::Scenarios(&[step(DISK_APPS, None, HEADLINE_ROUNDS)], large::apps),
    },
    Section {
        name: "disk",
        heading: "Bulk work on a store larger than RAM",
        source: Source::Scenarios(&[step(DISK, None, 1)], large::bulk_work),
    },
    Section {
        name: "growth",
        heading: "Ingest as the store grows",
        source: Source::Scenarios(&[step(GROWTH, None, 1)], large::growth),
    },
    Section { name: "collecting", heading: "Collecting", source: Source::Collecting },
    Section { name: "members", heading: "Private relay logins and joins", source: Source::Members },
];

pub(super) fn scenarios(steps: &[Step]) -> anyhow::Result<Vec<Scenario>> {
    let built_in = scenario::load(&[])?;
    let mut scenarios = Vec::new();
    for step in steps {
        let name = if step.scenario == SYNC_SLOW { "sync" } else { step.scenario };
        let found = built_in.iter().find(|scenario| scenario.name == name);
        let mut scenario = found.with_context(|| format!("no scenario is called {name}"))?.clone();
        if step.scenario == SYNC_SLOW {
            scenario.name = SYNC_SLOW.to_owned();
            scenario.title = "Mirroring over a slow network link".to_owned();
            scenario.summary.clear();
            scenario.plot.clear();
        }
        scenario.sets.clear();
        scenario.rounds = step.rounds;
        scenario.timeout_s = TIMEOUT_S;
        if let (Some(corpus), Some(events)) = (&mut scenario.corpus, step.events) {
            corpus.events = events;
        }
        scenarios.push(scenario);
    }
    Ok(scenarios)
}

pub(super) fn sync_options(scenario: &Scenario) -> SyncSetup {
    let mut setup = SyncSetup::default();
    if scenario.name == SYNC_SLOW {
        setup.options.round_trip_ms = Some(ROUND_TRIP_MS);
        setup.options.mbit_per_s = Some(MBIT_PER_S);
        setup.realistic = true;
    }
    setup
}

/// `trial_events` replaces the size of the corpus.
pub(super) fn measure_collecting(
    out: &Path,
    trial_events: Option<u64>,
) -> anyhow::Result<ExitCode> {
    let mut real = CollectArgs { kills: KILLS, out: Some(out.to_owned()), ..defaults() };
    let mut simulated = SimulateCollectArgs { out: Some(out.to_owned()), ..defaults() };
    if let Some(events) = trial_events {
        real.events = events;
        real.kills /= TRIAL_DIVISOR;
        simulated.upstreams /= TRIAL_DIVISOR;
        simulated.authors /= TRIAL_DIVISOR;
    }
    ensure!(collect::run(&real)? == ExitCode::SUCCESS, "interrupted");
    collect::run_simulated(&simulated)
}

pub(super) fn measure_members(out: &Path, trial_events: Option<u64>) -> anyhow::Result<ExitCode> {
    let mut args = MembersArgs { out: Some(out.to_owned()), ..defaults() };
    if trial_events.is_some() {
        args.members /= TRIAL_DIVISOR;
    }
    members::run(&args)
}
