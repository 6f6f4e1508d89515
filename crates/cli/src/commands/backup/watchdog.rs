//! Gives up a backup before it fills the store's disk.
//!
//! LMDB cannot reuse the pages that a backup's snapshot shows, so while the copy runs, a relay's writes
//! grow the store's file. A slow or stalled destination can make that last until the disk is full. LMDB's
//! copy cannot be cancelled either, so it runs on a thread that ends with the process.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{process, thread};

use anyhow::{anyhow, bail};
use zeolite_store::DATA_FILE;

use super::space::Disk;
use crate::commands::disk::free_bytes;
use crate::commands::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How long the removal of the partial copy may take. A stalled destination would block it too.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(5);

const GAVE_UP: &str = "it gave up, because the store is running out of disk space, and cannot reuse \
    its pages during a backup; free up disk space, or back up to a faster disk or at a quieter time";

/// Runs `copy`, unless the store in `db` runs short of space because of it. The process must then exit.
pub(super) fn guard(
    db: &Path,
    disk: &Disk,
    copy: impl FnOnce() -> anyhow::Result<u64> + Send + 'static,
) -> anyhow::Result<u64> {
    let (sender, result) = mpsc::channel();
    thread::Builder::new().name("copy".into()).spawn(move || sender.send(copy()).is_ok())?;
    let data_file = db.join(DATA_FILE);
    let has_grown = || data_file.metadata().is_ok_and(|file| file.len() > disk.store_bytes);
    let is_short = || free_bytes(&data_file).is_some_and(|free| free < disk.free_bytes_min());
    loop {
        match result.recv_timeout(POLL_INTERVAL) {
            Ok(copied) => return copied,
            Err(RecvTimeoutError::Disconnected) => bail!("the copy has crashed"),
            Err(RecvTimeoutError::Timeout) if (disk.has_store || has_grown()) && is_short() => {
                break;
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
    thread::spawn(|| {
        thread::sleep(CLEANUP_TIME_MAX);
        terminal::print_error(format_args!("backup failed: {GAVE_UP}"));
        process::exit(1);
    });
    Err(anyhow!(GAVE_UP))
}
