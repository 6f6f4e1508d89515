//! Shared helpers for running the relay binary in temporary directories.

use zeolite_testkit::{CommandOutput, TestDir};

/// The default `created_at` for test events.
pub(crate) const TIME: u64 = 1_700_000_000;

/// NIP-19's example secret key, as hex and as an nsec, and its public key.
pub(crate) const SECRET: &str = "67dea2ed018072d675f5415ecfaed7d2597555e202d85b3d65ea4e58d2d92ffa";
pub(crate) const NSEC: &str = "nsec1vl029mgpspedva04g90vltkh6fvh240zqtv9k0t9af8935ke9laqsnlfe5";
pub(crate) const PUBKEY: &str = "7e7e9c42a91bfef19fa929e5fda1b72e0ebc1a4c1141673e2794234d86addf4e";

pub(crate) fn test_dir() -> TestDir {
    TestDir::new(env!("CARGO_BIN_EXE_zeolite-relay"))
}

/// Sends a command to a running relay, as its administrator.
pub(crate) fn admin(dir: &TestDir, url: &str, words: &[&str]) -> CommandOutput {
    let mut command = dir.command(&format!("admin --url {url}"));
    CommandOutput::of(command.args(words).env("ZEOLITE_ADMIN_KEY", SECRET))
}

/// Sorts the lines, for order-independent comparison.
pub(crate) fn sorted(mut lines: Vec<String>) -> Vec<String> {
    lines.sort();
    lines
}

/// Counts the voluntary context switches of the threads with this name, as evidence that they ran.
#[cfg(target_os = "linux")]
pub(crate) fn thread_sleeps(pid: u32, name: &str) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("its threads");
    let all =
        threads.flatten().flat_map(|task| std::fs::read_to_string(task.path().join("status")));
    let sleeps = |status: String| {
        let (_, count) = status.split_once("\nvoluntary_ctxt_switches:")?;
        count.split_whitespace().next()?.parse::<u64>().ok()
    };
    all.filter(|status| status.starts_with(&format!("Name:\t{name}\n"))).filter_map(sleeps).sum()
}
