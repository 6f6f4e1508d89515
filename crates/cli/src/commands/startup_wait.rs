//! Waits for a relay that is starting, before a command talks to it.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use zeolite_relay::cli::control::RunningRelay;

use super::terminal;
use crate::args::Command;

/// An ordinary start takes a few seconds at most, even on a busy machine. Checking a large store after
/// a crash takes longer than a script should hang.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Shorter waits print no progress line.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns at once unless the command uses the control socket and a relay is starting on the store.
pub(super) fn wait_for_relay(command: &Command, db: &Path) -> anyhow::Result<()> {
    let uses_control_socket = match command {
        Command::Admin(args) => args.url.is_none(),
        Command::Import(args) => args.to.is_none(),
        Command::Delete(args) => !args.dry_run,
        Command::Reload
        | Command::Upgrade
        | Command::Invite(_)
        | Command::Members
        | Command::Status { .. } => true,
        _ => false,
    };
    if !uses_control_socket {
        return Ok(());
    }
    match wait_for_start(db) {
        // Let `status` continue, so that it reports the unhealthy relay with its own exit code.
        Err(error) if matches!(command, Command::Status { .. }) => {
            terminal::warn(error);
            Ok(())
        }
        waited => waited,
    }
}

/// Returns once no relay is starting on the store.
pub(crate) fn wait_for_start(db: &Path) -> anyhow::Result<()> {
    wait(db, WAIT_MAX)
}

fn wait(db: &Path, wait_max: Duration) -> anyhow::Result<()> {
    let (start, seconds_max) = (Instant::now(), wait_max.as_secs());
    let mut is_announced = false;
    while RunningRelay::is_starting(db) {
        let db = db.display();
        ensure!(
            start.elapsed() < wait_max,
            "the relay on {db} is still starting after {seconds_max} s; check its log and try again"
        );
        if !is_announced && start.elapsed() >= ANNOUNCE_DELAY {
            terminal::say(format_args!(
                "waiting up to {seconds_max} s for the relay on {db} to finish starting"
            ));
            is_announced = true;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn wait_times_out_if_relay_never_finishes_starting() {
        let dir = tempfile::tempdir().unwrap();
        let start_lock = File::open(dir.path()).unwrap();
        start_lock.lock_shared().unwrap();
        let error = wait(dir.path(), 2 * POLL_INTERVAL).unwrap_err();
        assert!(error.to_string().contains("is still starting"), "{error}");
    }
}
