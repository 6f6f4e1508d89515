//! Temporary directories with enough space for the tests that run at the same time.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::{env, fs};

use tempfile::TempDir;

/// Concurrent tests use a few hundred megabytes, and some expect plenty of free space besides.
const FREE_BYTES_MIN: u64 = 2 << 30;

static PARENT: LazyLock<PathBuf> = LazyLock::new(|| {
    let system = env::temp_dir();
    let space = rustix::fs::statvfs(&system);
    if space.is_ok_and(|space| space.f_bavail * space.f_frsize >= FREE_BYTES_MIN) {
        return system;
    }
    // Test binaries are in target/PROFILE/deps.
    let program = env::current_exe().expect("this program has a path");
    let in_target = program.ancestors().nth(3).map(|target| target.join("tmp"));
    in_target.filter(|dir| fs::create_dir_all(dir).is_ok()).unwrap_or(system)
});

/// A new directory in the system's temporary directory, or in `target/tmp` if that is too small.
pub fn temp_dir() -> TempDir {
    tempfile::tempdir_in(&*PARENT).expect("a directory can be made")
}
