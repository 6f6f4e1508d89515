//! What is measured for the page: built-in scenarios, at the sizes that the documents quote.

use std::path::Path;

use anyhow::Context;

use crate::cli::{self, CollectArgs, MembersArgs, SimulateCollectArgs, SyncOptions};
use crate::scenario::{self, Scenario};

/// The scenario `sync` over the network link of `just bench-sync-slow`.
pub(super) const SYNC_SLOW: &str = "sync-slow";
const ROUND_TRIP_MS: u64 = 100;
const MBIT_PER_S: u64 = 20;

/// A store of a million events takes longer than the scenarios allow.
const TIMEOUT_S: u64 = 3600;

const MILLION: u64 = 1_000_000;

const KILLS: u32 = 200;

/// A trial has so many times fewer kills, simulated upstreams, authors and members.
const TRIAL_DIVISOR: u32 = 20;

struct Step {
    scenario: &'static str,
    /// Instead of the events that the scenario names.
    events: Option<u64>,
    rounds: u32,
}

/// Latencies come first, before large stores keep the disk busy. Steps with the same corpus and size
/// share their imports.
const STEPS: &[Step] = &[
    Step { scenario: "fanout-scaling", events: None, rounds: 2 },
    Step { scenario: "fanout-broadcast", events: None, rounds: 2 },
    Step { scenario: "connections", events: None, rounds: 1 },
    Step { scenario: "ingest", events: Some(50_000), rounds: 2 },
    Step { scenario: "transfer", events: Some(100_000), rounds: 2 },
    Step { scenario: SYNC_SLOW, events: Some(10_000), rounds: 1 },
    Step { scenario: "messenger", events: Some(200_000), rounds: 2 },
    Step { scenario: "search", events: None, rounds: 1 },
    Step { scenario: "query", events: Some(MILLION), rounds: 2 },
    Step { scenario: "query-deflate", events: Some(MILLION), rounds: 1 },
    Step { scenario: "sync", events: Some(MILLION), rounds: 1 },
    Step { scenario: "sync-paged", events: Some(MILLION), rounds: 1 },
    Step { scenario: "sync-auto", events: Some(MILLION), rounds: 1 },
];

pub(super) fn scenarios() -> anyhow::Result<Vec<Scenario>> {
    let built_in = scenario::load(&[])?;
    let mut scenarios = Vec::new();
    for step in STEPS {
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

pub(super) fn sync_options(scenario: &Scenario) -> SyncOptions {
    let mut options = SyncOptions::default();
    if scenario.name == SYNC_SLOW {
        options.round_trip_ms = Some(ROUND_TRIP_MS);
        options.mbit_per_s = Some(MBIT_PER_S);
    }
    options
}

/// `trial_events` replaces the size of the corpus.
pub(super) fn collect(out: &Path, trial_events: Option<u64>) -> CollectArgs {
    CollectArgs {
        events: trial_events.unwrap_or(cli::COLLECT_EVENTS),
        kills: KILLS / divisor(trial_events),
        engine: cli::COLLECT_ENGINES.map(str::to_owned).to_vec(),
        out: Some(out.to_owned()),
    }
}

pub(super) fn simulate_collect(out: &Path, trial_events: Option<u64>) -> SimulateCollectArgs {
    SimulateCollectArgs {
        upstreams: cli::SIMULATED_UPSTREAMS / divisor(trial_events),
        authors: cli::SIMULATED_AUTHORS / divisor(trial_events),
        sockets: cli::SIMULATED_SOCKETS,
        timeout_s: cli::SIMULATED_TIMEOUT_S,
        out: Some(out.to_owned()),
    }
}

pub(super) fn members(out: &Path, trial_events: Option<u64>) -> MembersArgs {
    MembersArgs {
        members: cli::MEMBERS / divisor(trial_events),
        rounds: cli::MEMBERS_ROUNDS,
        out: Some(out.to_owned()),
    }
}

fn divisor(trial_events: Option<u64>) -> u32 {
    if trial_events.is_some() { TRIAL_DIVISOR } else { 1 }
}
