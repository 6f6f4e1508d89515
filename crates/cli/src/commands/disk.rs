//! Detects errors caused by a full disk, and explains them to the user.

use std::io;
use std::path::Path;

use rustix::io::Errno;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, free_on_disk};

/// Free space below which a disk counts as full. Writes start failing before it reaches zero.
const FULL_BELOW_BYTES: u64 = 1 << 20;

/// Adds an explanation and advice to `error` if it was caused by a full disk at `path`.
pub(crate) fn explain_full(error: anyhow::Error, path: &Path) -> anyhow::Error {
    if is_disk_full_error(&error, path) { error.context(full_message(path)) } else { error }
}

pub(crate) fn is_disk_full_error(error: &anyhow::Error, path: &Path) -> bool {
    // Match on the message, because LMDB errors don't expose the underlying `io::Error`.
    let text = format!("{error:#}");
    let is = |errno: Errno| text.contains(&io::Error::from(errno).to_string());
    // LMDB reports a short write as `EIO`.
    is(Errno::NOSPC) || is(Errno::DQUOT) || (is(Errno::IO) && is_full(path))
}

/// Explains whether a full store ran out of disk space or reached `store.map_bytes`.
pub(crate) fn why_store_is_full(config: &Config) -> String {
    let file_bytes = config.db.join(DATA_FILE).metadata().map_or(0, |file| file.len());
    match free_bytes(&config.db) {
        Some(free) if file_bytes.saturating_add(free) < config.store.map_bytes as u64 => {
            format!("{} (the store keeps a reserve for deletions)", full_message(&config.db))
        }
        _ => "the store is full: raise store.map_bytes, or free up space with delete".to_owned(),
    }
}

pub(crate) fn is_full(path: &Path) -> bool {
    free_bytes(path).is_some_and(|free| free < FULL_BELOW_BYTES)
}

pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    free_on_disk(path).map(|bytes| bytes as u64)
}

pub(crate) fn full_message(path: &Path) -> String {
    format!("the disk is full at {}; free up disk space and run the command again", path.display())
}
