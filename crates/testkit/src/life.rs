//! The life simulation: runs the real binary, with many features combined, for simulated months.
//! `docs/internals/testing.md` explains how to run it.
//!
//! Odd seeds test the four guarantees (see `scenario`). Even seeds combine features and faults:
//!
//! ```text
//! seed --> setup --> round --> round --> .. --> compare the work with that of a new store
//!                    |
//!                    perhaps a fault, a few steps, the fault ends, settle, read
//! ```
//!
//! `steps` drive the relays through sockets and commands, and record each action in the relay's
//! `model`. `checks` then compare each relay with its model.
//!
//! # Random feature combinations
//!
//! The seed picks one of the three `init` configurations, and adds a random selection of: a size
//! limit, retention rules, the archive, search, members, a slow write policy plugin that exits on
//! some events, a mirror in either direction with or without NIP-77, a collector, a second node,
//! and 16 KiB database pages. It then runs four to nine rounds of a few steps each.
//!
//! | actor | possible steps |
//! |---|---|
//! | clients | publish, replace, delete and vanish; send floods, expiring events and duplicates; hoard memory |
//! | the operator | imports events, deletes by filter or IP address, bans, changes the members, reloads with different limits, upgrades, restarts, or loses the configuration; runs `backup --keep`, `compact --in-place` and `repair --in-place`; restores a backup over an intact, corrupt, missing or fresh store; in two final rounds, moves to a new machine through an off-site directory, cuts a transfer short, and names another relay's backup; in a last round, syncs another relay into the running one, through a reload, an upgrade, a start, or a kill of either side |
//! | the environment | advances the clock by up to 200 days, adds old events to the upstream, kills relays and commands, fills the disk, corrupts an event, or crashes the plugin |
//!
//! Ordinary settings are given small values, so that even a small store compacts its index and hits
//! its limits. A few runs import 70,000 events that all expire at the same moment.
//!
//! # Checks after each round
//!
//! After each round, the faults are cleared and the relays are given as long to recover as the
//! documentation promises. Each store is then compared with a model:
//!
//! 1. Every acknowledged event is present, unless a retention rule removes it. A full store must
//!    evict the oldest first, and keep at least half of its limit. Events that their author
//!    removed stay removed.
//! 2. `REQ`, `COUNT`, search and NIP-77 return the same results as the oracle, for an
//!    unauthenticated client, a non-member, a member and a privileged key.
//! 3. The store is within its size limit after `store.retention_s`, and no single IP address can
//!    fill a tenth of it. The database file stays in proportion to the stored events, and client
//!    memory to its limit.
//! 4. Mirrors, collectors and nodes have copied everything that they should have, and every
//!    rejection is justified. Without `private`, no upload has sent what an anonymous client may not read.
//! 5. `/health`, `status` and exit codes are consistent with what clients observe.
//! 6. At the end, a request takes at most three times as many steps (`zeolite_query_steps_total`)
//!    as it does in a fresh store with the same events. Counts below 16 are rounded up to 16.
//! 7. `export --cursor` has delivered every stored event, although it is killed now and then. Its cursor
//!    is refused only after the store was lost or corrupt.
//!
//! A command that replaces the store is also checked before the relay starts again: a kill must leave
//! the old store or the new one, a failure must change nothing, and a rerun must lose nothing.
//!
//! These runs don't cover power cuts, corrupted pages, NATS, invitations or live subscriptions, and
//! the upstream is always another zeolite. Other tests cover those cases, and `just bench-aging`
//! runs a large store at a high write rate.
//!
//! # Extending the simulation
//!
//! | to add | do this |
//! |---|---|
//! | a threat to a guarantee | Add a function to `scenario/workloads.rs`, `scenario/floods.rs`, `scenario/incidents.rs` or `scenario/config_mistakes.rs`. Assert on what the user was promised, never on the rule that implements it. |
//! | a feature or setting | Add it to `setup.rs`. |
//! | a new kind of step | Add a function to `steps`, and list it in `STEPS`. |
//! | a new reason, other than eviction, for an event to be missing | Document it first, and then add it to `model/store_checker.rs`. |

mod authors;
mod checks;
mod events;
mod feed;
mod machine;
mod model;
mod relay;
mod removals;
mod scenario;
mod setup;
mod steps;

use std::collections::HashSet;
use std::fmt::Display;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

use self::authors::Authors;
use self::events::EventIndex;
use self::feed::Feed;
use self::machine::{Binaries, Machine};
use self::relay::{Relay, Role};
use self::removals::RemovalStory;
use self::scenario::Scenario;
use self::setup::{Limits, Setup};
use self::steps::{Backup, Step};
use crate::TestRng;

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const PRIVATE_KINDS: [u64; 2] = [4, 1059];

/// Every seed that is a multiple of this also runs the story in `removals`.
const REMOVAL_SEED_STEP: u64 = 5;

/// How many lines from the end of each relay's log are printed on failure.
const LOG_LINES_PRINTED: usize = 12;

/// Runs spend about half of their time waiting, so several can share a core.
const RUNS_PER_CORE: usize = 3;
const RUNS_PER_PROGRESS_REPORT: usize = 100;

/// Executes simulation runs ("lives") against one `zeolite-relay` binary.
pub struct Lives(Binaries);

impl Lives {
    /// `program` is the absolute path of the relay binary.
    pub fn of(program: &'static str) -> Self {
        Self(Binaries::build(program))
    }

    /// A random seed. A sixth each select the bystander, rationing and load scenarios.
    pub fn new_seed(nth: u64) -> u64 {
        let first = match nth % 6 {
            0 => scenario::FIRST_BYSTANDER_SEED,
            3 => scenario::FIRST_LOAD_SEED,
            1 => scenario::FIRST_RATIONING_SEED,
            _ => 0,
        };
        first + crate::new_seed(nth)
    }

    /// Runs one simulation per seed, and returns the seeds that failed. A failing run prints its
    /// steps and the tail of each log.
    pub fn run(&self, seeds: &[u64]) -> Vec<u64> {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        self.run_at_once(seeds, RUNS_PER_CORE * cores)
    }

    /// Like [`Self::run`], but with fixed concurrency, so memory use is independent of core count.
    #[allow(clippy::print_stderr, reason = "the progress of a long run")]
    pub fn run_at_once(&self, seeds: &[u64], at_once: usize) -> Vec<u64> {
        let next = AtomicUsize::new(0);
        let run_some = || {
            let mut failed = Vec::new();
            loop {
                let nth = next.fetch_add(1, Ordering::Relaxed);
                let Some(&seed) = seeds.get(nth) else { return failed };
                if !self.simulation_passes(seed) {
                    eprintln!("life {} of {} has failed", nth + 1, seeds.len());
                    failed.push(seed);
                } else if (nth + 1).is_multiple_of(RUNS_PER_PROGRESS_REPORT) {
                    eprintln!("life {} of {}", nth + 1, seeds.len());
                }
            }
        };
        thread::scope(|scope| {
            let runners: Vec<_> = (0..at_once).map(|_| scope.spawn(run_some)).collect();
            runners.into_iter().flat_map(|runner| runner.join().expect("only lives fail")).collect()
        })
    }

    fn simulation_passes(&self, seed: u64) -> bool {
        // Name the thread after the seed, so that panic messages include it.
        let named = thread::Builder::new().name(format!("seed {seed}"));
        thread::scope(|scope| {
            let life = named.spawn_scoped(scope, || {
                if seed.is_multiple_of(REMOVAL_SEED_STEP) {
                    RemovalStory::new(&self.0, seed).simulate();
                }
                if seed.is_multiple_of(2) {
                    Simulation::new(&self.0, seed).simulate();
                } else {
                    Scenario::new(&self.0, seed).simulate();
                }
            });
            life.expect("a thread starts").join().is_ok()
        })
    }
}

struct Simulation {
    seed: u64,
    rng: TestRng,
    setup: Setup,
    limits: Limits,
    authors: Authors,
    /// Indexed by [`Role`].
    relays: [Relay; 4],
    machine: Machine,
    /// The copies that `backup --keep` has made and must still have, oldest first.
    backups: Vec<Backup>,
    /// Every event that the operator has imported into the main relay.
    imported: HashSet<EventIndex>,
    /// The upstream's events that a load has left out. Free space alone does not bring them.
    left_out: HashSet<EventIndex>,
    feed: Feed,
    is_guest_allowed: bool,
    /// Whether an injected fault is active, so that events may be rejected and commands may fail.
    has_fault: bool,
    /// How many client IP addresses have been allocated.
    addresses: u32,
    trace: Vec<String>,
}

impl Simulation {
    fn new(binaries: &Binaries, seed: u64) -> Self {
        let mut rng = TestRng::seed_from_u64(seed);
        Self {
            seed,
            setup: Setup::random(&mut rng),
            limits: Limits::random(&mut rng),
            authors: Authors::new(rng.random()),
            rng,
            relays: std::array::from_fn(|_| Relay::new()),
            machine: Machine::new(binaries),
            backups: Vec::new(),
            imported: HashSet::new(),
            left_out: HashSet::new(),
            feed: Feed::new(seed),
            is_guest_allowed: false,
            has_fault: false,
            addresses: 0,
            trace: Vec::new(),
        }
    }

    fn simulate(&mut self) {
        self.log_step(format!("{:?}\n{:?}", self.setup, self.limits));
        let steps = self.random_step_weights();
        self.begin();
        let rounds = self.rng.random_range(4..10);
        // A cluster node would get its bans and members from the other node.
        let moves = self.rng.random() && !self.setup.has_second_node;
        for round in 1..=rounds {
            self.run_round(round, &steps, Self::run_first_step);
        }
        if moves {
            let copies = self.run_round(rounds + 1, &steps, Self::operator_moves);
            self.run_round(rounds + 2, &steps, |it| it.operator_restores_from_off_site(copies));
        }
        if self.seed.is_multiple_of(3) {
            self.run_round(rounds + 3, &steps, Self::operator_syncs);
        }
        self.check_query_cost();
        for role in self.setup.roles().into_iter().rev() {
            self.stop(role, Signal::TERM);
            self.run_ok(role, "check");
        }
        assert_eq!(self.run(Role::Main, "status").code, 3, "status of a stopped relay");
    }

    fn run_round<T>(
        &mut self,
        round: u64,
        steps: &[(Step, u32)],
        first_step: impl FnOnce(&mut Self) -> T,
    ) -> T {
        // The checks' RNG use depends on timing. Reseed each round to keep steps reproducible.
        self.rng = TestRng::seed_from_u64(self.seed);
        self.rng.set_stream(round);
        self.log_step(format!("round {round}"));
        let result = first_step(self);
        self.run_steps(steps);
        self.settle();
        self.check_feed();
        self.check_readers();
        result
    }

    fn begin(&mut self) {
        self.init();
        for role in self.setup.roles() {
            self.write_config(role);
            self.start(role);
            self.begin_round(role, Vec::new(), self.machine.now());
            if role == Role::Upstream {
                let url = self.relay(role).endpoint.url.clone();
                let lists = self.authors.write_lists(&url, self.machine.now());
                self.publish(role, &lists);
            }
        }
        self.settle();
    }

    fn log_step(&mut self, step: impl Display) {
        self.trace.push(format!("{} {step}", self.machine.now()));
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        pick(&mut self.rng, choices)
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = |role: Role| Some((role.name(), self.relay(role).process.as_ref()?.log()));
            report_failure(self.seed, &self.trace, self.setup.roles().into_iter().filter_map(log));
        }
    }
}

/// Prints a failed run's steps, the tail of each log, and the replay command.
#[allow(clippy::print_stderr, reason = "the report of a failed test")]
fn report_failure(
    seed: u64,
    trace: &[String],
    logs: impl IntoIterator<Item = (&'static str, String)>,
) {
    let mut report = format!("the life of seed {seed} has failed:\n{}\n", trace.join("\n"));
    for (name, log) in logs {
        for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_PRINTED)) {
            report += &format!("{name}: {line}\n");
        }
    }
    eprintln!("{report}replay with: just replay-life {seed}");
}

fn pick<T: Copy>(rng: &mut TestRng, choices: &[T]) -> T {
    choices[rng.random_range(0..choices.len())]
}
