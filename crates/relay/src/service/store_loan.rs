//! Keeps a `zeolite-mirror` that has a stopped relay's store open from failing that relay's start.
//!
//! The mirror holds a shared `flock` on a file for as long as it may have the store open. It closes
//! the store when it sees the relay's start lock, and the relay waits for that. Each side takes its
//! own lock before it tests the other's, so at least one of them sees the other.

use std::fs::{File, OpenOptions, TryLockError};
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
        let file = options.read(true).write(true).create(true).mode(0o600).open(&path).ok()?;
        inherit_owner(&path);
        file.lock_shared().ok()?;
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
    let Ok(file) = File::open(dir.join(MIRROR_LOCK_FILE)) else { return };
    let is_on_loan = || matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    if is_on_loan() {
        tracing::info!("waiting for zeolite-mirror to close the store");
    }
    let start = Instant::now();
    while is_on_loan() && start.elapsed() < STORE_LOAN_TIMEOUT {
        thread::sleep(STORE_LOAN_POLL_PERIOD);
    }
}
