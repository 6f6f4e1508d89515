//! Keeps a `zeolite-mirror` that has a stopped relay's store open from failing that relay's start.
//!
//! The mirror holds a shared `flock` on a file for as long as it may have the store open. It closes
//! the store when it sees the relay's start lock, and the relay waits for that. Each side takes its
//! own lock before it tests the other's, so at least one of them sees the other. The file lists the
//! mirrors' PIDs, so that the relay can name one that is suspended.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use zeolite_store::{create_private_dir, inherit_owner};

const MIRROR_LOCK_FILE: &str = "mirror.lock";

/// How long a starting relay waits for the store. Closing it takes seconds, unless the mirror is
/// converting the store or applying retention to it.
const STORE_LOAN_TIMEOUT: Duration = Duration::from_secs(600);
const STORE_LOAN_POLL_PERIOD: Duration = Duration::from_millis(20);

/// A promise to close the store as soon as a relay starts on it. Drop it after the store.
pub struct StoreLoan(File);

impl StoreLoan {
    /// Creates the store's directory if necessary. Look for a relay only after this has returned.
    /// `None` if the directory is unusable, which opening the store will report.
    pub fn take(dir: &Path) -> Option<Self> {
        create_private_dir(dir).ok()?;
        let path = dir.join(MIRROR_LOCK_FILE);
        let mut options = OpenOptions::new();
        let mut file = options.read(true).append(true).create(true).mode(0o600).open(&path).ok()?;
        inherit_owner(&path);
        if file.try_lock().is_ok() {
            let _stale_pids_are_harmless = file.set_len(0);
        }
        file.lock_shared().ok()?;
        let _only_for_the_log = file.write_all(format!("{}\n", std::process::id()).as_bytes());
        Some(Self(file))
    }
}

impl Drop for StoreLoan {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is being spawned has a copy of the descriptor.
        let _closing_follows = self.0.unlock();
    }
}

/// Waits until no mirror has the store on loan. After the timeout, opening the store reports the
/// process that holds it.
pub(super) fn await_return(dir: &Path) {
    let path = dir.join(MIRROR_LOCK_FILE);
    let Ok(file) = File::open(&path) else { return };
    let is_on_loan = || matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    if is_on_loan() {
        tracing::info!("waiting for zeolite-mirror to close the store");
    }
    let start = Instant::now();
    let mut reported = None;
    while is_on_loan() && start.elapsed() < STORE_LOAN_TIMEOUT {
        let pids = fs::read_to_string(&path).unwrap_or_default();
        let suspended =
            pids.lines().filter_map(|pid| pid.parse().ok()).find(|pid| is_suspended(*pid));
        if let Some(pid) = suspended.filter(|_| suspended != reported) {
            tracing::warn!(
                "zeolite-mirror (process {pid}) has the store open and is suspended, so the relay \
                 cannot start; resume it with `fg` or `kill -CONT {pid}`"
            );
        }
        reported = suspended;
        thread::sleep(STORE_LOAN_POLL_PERIOD);
    }
}

/// Whether a signal or a debugger has stopped the process. Always false without Linux's `/proc`.
fn is_suspended(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the command's name, which may itself contain parentheses.
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['T', 't']))
}
