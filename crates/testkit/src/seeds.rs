//! Seeded runs: random, repeatable, and with the command that repeats a failure.

use std::hash::{BuildHasher, RandomState};

use rand::{RngExt, SeedableRng};

use crate::TestRng;

/// The percentage of their repetitions that tests run unless `TEST_DEPTH` says otherwise.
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

/// An alias of [`for_seeds`] that ignores its first argument.
pub fn run_seeds(_name: &str, runs: u64, check: impl FnMut(&mut TestRng)) {
    for_seeds(runs, check);
}

/// 32 random bits: enough never to meet a seed twice, and short enough to type.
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

/// `--workspace` reuses the build of the whole suite, and the depth decides the size of some tests.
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

/// Draws which of several actors moves next, and keeps the trace of what it drew.
///
/// A simulation asks it at every step; when the test panics the last steps are printed.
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

    /// The generator, for draws that are no step of their own.
    pub fn rng(&mut self) -> &mut TestRng {
        self.rng
    }

    /// Draws one of the choices, each as often as its weight says.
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

    /// Adds to the trace what the latest step did.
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
