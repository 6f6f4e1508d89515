//! Internal test support: an event factory, oracles, seeded test runs, relay processes and clients,
//! and the life simulation.
//!
//! Nothing here depends on another crate of this workspace, so that a test which compares the
//! product with an oracle compares two readings of the specification. Everything works on
//! [`serde_json::Value`]: slow, obvious, and a different shape from the product's records.

#![forbid(unsafe_code)]

use std::io;
use std::time::{Duration, Instant, SystemTime};

mod client;
pub mod empty_file;
mod factory;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod life;
mod oracle;
mod process;
mod reference;
mod seeds;
mod skip;
mod temp;
mod universe;

pub use client::{RelayEndpoint, WsClient, exchange};
pub use factory::{BASE, Draft, Factory, Ids, canonical_id, id_of, ids_of, notes};
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub use life::Lives;
pub use oracle::{
    OracleLimits, OracleOutcome, OracleStore, oracle_matches, oracle_matches_for_client,
    oracle_may_read,
};
pub use process::{CommandOutput, RelayProcess, TestDir, free_port, peak_memory_bytes, signal};
pub use reference::check_tables;
pub use seeds::{Scheduler, for_seeds, for_seeds_including, new_seed, scaled};
pub use skip::{is_on_path, skip, skip_for_processor, skips_without, skips_without_loopback_range};
pub use temp::temp_dir;
pub use universe::Universe;

/// The RNG for all seeded tests. Its output is the same on every platform.
pub use rand_chacha::ChaCha8Rng as TestRng;

/// The timeout for any single wait in a test, generous enough for the slowest machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The minimum interval between polls of a condition.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

/// Polls until `holds` is true, or panics on timeout. For long work, use [`await_progress`].
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        if holds() {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "timed out waiting until: {what}");
        // Poll expensive conditions less often, so that they don't starve the awaited work.
        let pause = 3 * asked.elapsed();
        std::thread::sleep(pause.clamp(POLL_INTERVAL_MIN, Duration::from_millis(400)));
    }
}

/// Waits until `left` returns zero. The timeout restarts whenever it reaches a new minimum.
#[track_caller]
pub fn await_progress(what: &str, mut left: impl FnMut() -> u64) {
    let mut least = left();
    while least > 0 {
        let before = least;
        eventually(what, || {
            least = least.min(left());
            least < before
        });
        if least > 0 {
            std::thread::sleep(POLL_INTERVAL_MIN);
        }
    }
}

/// Retries a call that a signal interrupted. The kernel does not restart a read on a socket with a
/// timeout, and any test can receive the `SIGCHLD` of another test's child process.
pub fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
