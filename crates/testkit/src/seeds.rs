//! Reproducible randomised tests, which print a replay command on failure.

use std::hash::{BuildHasher, RandomState};

use rand::{RngExt, SeedableRng};

use crate::TestRng;

/// The default `TEST_DEPTH`: the percentage of their repetitions that tests run.
const DEFAULT_DEPTH: u64 = 10;

/// Scales a number of seeds, lives or stress rounds by `TEST_DEPTH`, rounding up. CI runs `full`.
pub fn scaled(full: u64) -> u64 {
    let percent = number_from_env("TEST_DEPTH").unwrap_or(DEFAULT_DEPTH);
    assert!(percent > 0, "TEST_DEPTH is a percentage of at least 1; CI uses 100");
    (full * percent).div_ceil(100)
}

/// Runs `check` with [`scaled`] fixed seeds. A failing seed prints the command that replays it.
///
/// `ZEOLITE_SEED=n` runs that seed alone, and `ZEOLITE_SEEDS=n` runs n new seeds.
pub fn for_seeds(runs: u64, check: impl FnMut(&mut TestRng)) {
    for_seeds_including(&[], runs, check);
}

/// Like [`for_seeds`], and also runs the seeds that have failed before, at any depth.
pub fn for_seeds_including(regressions: &[u64], runs: u64, mut check: impl FnMut(&mut TestRng)) {
    let seeds = match (number_from_env("ZEOLITE_SEED"), number_from_env("ZEOLITE_SEEDS")) {
        (Some(seed), _) => vec![seed],
        (None, Some(count)) => (0..count).map(new_seed).collect(),
        (None, None) => regressions.iter().copied().chain(0..scaled(runs)).collect(),
    };
    for seed in seeds {
        let _report = ReplayOnPanic { seed };
        check(&mut TestRng::seed_from_u64(seed));
    }
}

/// A random 32-bit seed: large enough to make repeats unlikely, and short enough to type.
pub fn new_seed(nth: u64) -> u64 {
    RandomState::new().hash_one(nth) >> 32
}

fn number_from_env(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}")))
}

/// Prints the replay command when the run it guards panics.
struct ReplayOnPanic {
    seed: u64,
}

impl Drop for ReplayOnPanic {
    #[allow(clippy::print_stderr, reason = "the report of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", replay_command(self.seed));
        }
    }
}

/// Uses `--workspace` to reuse the suite's build, and sets `TEST_DEPTH`, which sizes some tests.
fn replay_command(seed: u64) -> String {
    // The harness names each thread after its test.
    let thread = std::thread::current();
    let name = thread.name().unwrap_or_default();
    let depth = scaled(100);
    let package = std::env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "PACKAGE".to_owned());
    let program = std::env::current_exe().unwrap_or_default();
    let program = program.file_stem().unwrap_or_default().to_string_lossy();
    // Cargo appends a hash to the name of the target.
    let target = match program.rsplit_once('-') {
        Some((target, _)) if target != package.replace('-', "_") => format!("--test {target}"),
        _ => "--lib".to_owned(),
    };
    format!(
        "replay with: TEST_DEPTH={depth} ZEOLITE_SEED={seed} \
         cargo test --workspace {target} {name} -- --nocapture"
    )
}

/// Randomly picks a simulation's next action, and records a trace of the choices.
///
/// If the test panics, the most recent steps are printed.
pub struct Scheduler<'r> {
    rng: &'r mut TestRng,
    trace: Vec<String>,
}

/// How many of the latest steps a failure prints.
const TRACE_PRINTED_MAX: usize = 60;

impl<'r> Scheduler<'r> {
    pub fn new(rng: &'r mut TestRng) -> Self {
        Self { rng, trace: Vec::new() }
    }

    /// The RNG, for random values that shouldn't appear in the trace.
    pub fn rng(&mut self) -> &mut TestRng {
        self.rng
    }

    /// Picks a weighted random choice, and records it in the trace.
    ///
    /// # Panics
    /// If no choice has a weight.
    pub fn choose<'c>(&mut self, choices: &[(&'c str, u32)]) -> &'c str {
        let total: u32 = choices.iter().map(|(_, weight)| weight).sum();
        let mut draw = self.rng.random_range(0..total);
        for &(name, weight) in choices {
            if draw < weight {
                self.trace.push(name.to_owned());
                return name;
            }
            draw -= weight;
        }
        unreachable!("the draw is below the sum of the weights")
    }

    /// Adds a description of the latest step to the trace.
    pub fn note(&mut self, text: impl std::fmt::Display) {
        self.trace.push(format!("  {text}"));
    }
}

impl Drop for Scheduler<'_> {
    #[allow(clippy::print_stderr, reason = "the report of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let first = self.trace.len().saturating_sub(TRACE_PRINTED_MAX);
            eprintln!("the last steps of {}:", self.trace.len());
            for step in &self.trace[first..] {
                eprintln!("{step}");
            }
        }
    }
}
