//! Tools for tests that share no code with the product: an event factory, oracles, seeded runs,
//! relays as processes with a client for them, and the simulation of a relay's life.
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
pub use seeds::{Scheduler, for_seeds, for_seeds_including, new_seed, run_seeds, scaled};
pub use skip::{is_on_path, skip, skip_for_processor, skips_without, skips_without_loopback_range};
pub use temp::temp_dir;
pub use universe::Universe;

/// The generator of all seeded randomness: the same bytes on every platform.
pub use rand_chacha::ChaCha8Rng as TestRng;

/// Nothing that is waited for takes so long, on any machine that runs tests.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The least time between two checks of what is waited for.
const PAUSE_MIN: Duration = Duration::from_millis(20);

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
}

/// Waits for one step. For an amount of work there is [`await_progress`].
#[track_caller]
pub fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let start = Instant::now();
    loop {
        let asked = Instant::now();
        if holds() {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "it never came to be: {what}");
        // A check that starts a process would otherwise take a core from what it waits for.
        let pause = 3 * asked.elapsed();
        std::thread::sleep(pause.clamp(PAUSE_MIN, Duration::from_millis(400)));
    }
}

/// Waits until no work is `left`. That may take any time, as long as the work keeps getting less.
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
            std::thread::sleep(PAUSE_MIN);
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
