//! Keeps a slow reader from growing the file until the disk is full.
//!
//! LMDB cannot reuse the pages that an open snapshot may still show, so meanwhile every commit appends to the
//! file, which never shrinks. A busy machine can suspend a background thread for seconds in the middle of a
//! short read. If the file then took the rest of the disk, the search index and the other files would have
//! no space for good.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Instant;

use crate::Inner;
use crate::limits::{LOW_DISK_RESERVE_FACTOR, SLOW_READER_POLL, SLOW_READER_WAIT_MAX};
use crate::memtable::Epoch;
use crate::system::free_on_disk;
use crate::tables::env::file_bytes;

#[derive(Default)]
pub(super) struct SlowReaders {
    /// One token per earlier commit, alive as long as a snapshot from before that commit exists.
    epochs: Vec<Weak<()>>,
    /// The data file's size when a slow reader was last seen, to detect growth.
    file_bytes: usize,
}

impl SlowReaders {
    pub(super) fn begin_epoch(&mut self, current: &mut Epoch) {
        self.epochs.push(Arc::downgrade(&std::mem::take(current)));
    }

    /// Waits for the snapshots from before the last commit, if the file is growing on a nearly full disk.
    /// A snapshot that outlasts the wait, such as a backup's, is not waited for again.
    pub(super) fn wait(&mut self, inner: &Inner) {
        if !self.exist() || !self.is_disk_running_out(inner) {
            return;
        }
        let deadline = Instant::now() + SLOW_READER_WAIT_MAX;
        while self.exist() && Instant::now() < deadline {
            thread::sleep(SLOW_READER_POLL);
        }
        self.epochs.clear();
    }

    fn exist(&mut self) -> bool {
        self.epochs.retain(|epoch| epoch.strong_count() > 0);
        !self.epochs.is_empty()
    }

    fn is_disk_running_out(&mut self, inner: &Inner) -> bool {
        let before = std::mem::replace(&mut self.file_bytes, file_bytes(&inner.env));
        let free_bytes_min = LOW_DISK_RESERVE_FACTOR * inner.free_space().reserve_bytes;
        self.file_bytes > before
            && free_on_disk(&inner.dir).is_some_and(|free| free < free_bytes_min)
    }
}
