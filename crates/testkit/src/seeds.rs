//! Seeded runs: random, repeatable, and with the command that repeats a failure.

use std::hash::{BuildHasher, RandomState};

use rand::{RngExt, SeedableRng};

use crate::TestRng;

/// Runs `check` with this many seeds: the same ones every time, and for a quarter of them new ones. With
/// `ZEOLITE_SEED=n` in the environment it runs that seed alone; with `ZEOLITE_SEEDS=n` it runs n new ones.
///
/// `name` is the name of the calling test: a failing seed prints the command that replays it.
pub fn run_seeds(name: &str, runs: u64, mut check: impl FnMut(&mut TestRng)) {
    let new_runs = runs.div_ceil(4);
    let (known, new) = match (number_from_env("ZEOLITE_SEED"), number_from_env("ZEOLITE_SEEDS")) {
        (Some(seed), _) => (seed..seed + 1, 0),
        (None, Some(new)) => (0..0, new),
        (None, None) => (0..runs - new_runs, new_runs),
    };
    for seed in known.chain((0..new).map(new_seed)) {
        let _report = ReplayOnPanic { name, seed };
        check(&mut TestRng::seed_from_u64(seed));
    }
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
struct ReplayOnPanic<'n> {
    name: &'n str,
    seed: u64,
}

impl Drop for ReplayOnPanic<'_> {
    #[allow(clippy::print_stderr, reason = "the report of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", replay_command(self.name, self.seed));
        }
    }
}

fn replay_command(name: &str, seed: u64) -> String {
    let package = std::env::var("CARGO_PKG_NAME").unwrap_or_else(|_| "PACKAGE".to_owned());
    let program = std::env::current_exe().unwrap_or_default();
    let program = program.file_stem().unwrap_or_default().to_string_lossy();
    // Cargo appends a hash to the name of the target.
    let target = match program.rsplit_once('-') {
        Some((target, _)) if target != package.replace('-', "_") => format!("--test {target}"),
        _ => "--lib".to_owned(),
    };
    format!(
        "replay with: ZEOLITE_SEED={seed} cargo test -p {package} {target} {name} -- --nocapture"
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A failing seed panics on, and its command names the seed, the package and the test.
    #[test]
    fn a_failing_seed_can_be_replayed() {
        let failed = std::panic::catch_unwind(|| {
            run_seeds("a_failing_seed_can_be_replayed", 3, |_| panic!("on purpose"));
        });
        assert!(failed.is_err());
        assert_eq!(
            replay_command("some_test", 12),
            "replay with: ZEOLITE_SEED=12 cargo test -p zeolite-testkit --lib some_test -- --nocapture"
        );
    }

    #[test]
    fn some_seeds_are_new_each_time() {
        let draws = || {
            let mut draws = Vec::new();
            run_seeds("some_seeds_are_new_each_time", 8, |rng| draws.push(rng.random::<u64>()));
            draws
        };
        let (first, second) = (draws(), draws());
        assert_eq!(first[..6], second[..6]);
        assert!(first[6..].iter().all(|new| !second.contains(new)));
    }
}
