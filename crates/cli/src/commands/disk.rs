//! Calls a full disk by its name.

use std::io;
use std::path::Path;

use rustix::io::Errno;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, free_on_disk};

/// A file system refuses writes a little before its last block is taken.
const FULL_BELOW_BYTES: u64 = 1 << 20;

/// Puts the cause and the next step before an error that came from a full disk under `path`.
pub(crate) fn explain_full(error: anyhow::Error, path: &Path) -> anyhow::Error {
    if is_cause_of(&error, path) { error.context(full(path)) } else { error }
}

/// Whether the error came from a full disk under `path`.
pub(crate) fn is_cause_of(error: &anyhow::Error, path: &Path) -> bool {
    // The errors of LMDB do not pass on their source.
    let text = format!("{error:#}");
    let is = |errno: Errno| text.contains(&io::Error::from(errno).to_string());
    // LMDB reports a write that the disk took only in part as an I/O error.
    is(Errno::NOSPC) || is(Errno::DQUOT) || (is(Errno::IO) && is_full(path))
}

/// Why a store takes no more events: it has reached the end of its disk, or of its map.
pub(crate) fn why_store_is_full(config: &Config) -> String {
    let file_bytes = config.db.join(DATA_FILE).metadata().map_or(0, |file| file.len());
    match free_bytes(&config.db) {
        Some(free) if file_bytes.saturating_add(free) < config.store.map_bytes as u64 => {
            format!("{} (the store keeps a reserve for deletions)", full(&config.db))
        }
        _ => "the store is full: raise store.map_bytes, or free up space with delete".to_owned(),
    }
}

pub(crate) fn is_full(path: &Path) -> bool {
    free_bytes(path).is_some_and(|free| free < FULL_BELOW_BYTES)
}

fn free_bytes(path: &Path) -> Option<u64> {
    free_on_disk(path).map(|bytes| bytes as u64)
}

pub(crate) fn full(path: &Path) -> String {
    format!("the disk is full at {}; free up disk space and run the command again", path.display())
}
