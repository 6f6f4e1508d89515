//! Tracks the memory of paused scans, and decides when new scans must wait.
//!
//! | if | exceed | then |
//! |---|---|---|
//! | a connection's other scans | [`CONN_BYTES_MAX`] | its current job runs to completion first |
//! | all runnable scans | an eighth of the client memory | new scans wait |
//! | allocations since the last check of the limit | a quarter of the client memory | workers wait for that check |
//!
//! A burst of requests is thus queued instead of causing disconnects. Scans that are parked on a
//! slow client delay no others, but still count toward that connection's memory, and may get it
//! closed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

use super::{JobQueue, Phase};

/// The scan memory per connection above which jobs stop interleaving: about 200 typical scans.
const CONN_BYTES_MAX: usize = 1 << 20;

/// Scans up to this size always interleave: 500 of them use 4 MB. This includes a job that is
/// waiting for another, since it has no scan yet.
const TINY_SCAN_BYTES_MAX: usize = 8 << 10;

/// Runnable scans may use the client memory limit divided by this.
const RUNNABLE_MEMORY_DIVISOR: usize = 8;

/// Client memory is rechecked each time that jobs allocate 1/16 of the limit, because workers could
/// exhaust it between two periodic checks.
const MEMORY_CHECK_DIVISOR: usize = 16;

/// The check runs on another thread, which a busy machine may delay. Workers get ahead of it by at
/// most the limit divided by this.
const OVERDUE_CHECK_DIVISOR: usize = 4;

pub(super) struct ScanMemory {
    /// `server.client_memory_bytes_max`.
    bytes_max: usize,
    /// The scan memory of all connections that are not parked.
    runnable_bytes: usize,
    /// Allocated since a check was last requested.
    unchecked_bytes: usize,
    /// Allocated since the start of the last completed check.
    pub(super) unenforced_bytes: usize,
    pub(super) check_is_due: Arc<Notify>,
}

impl Default for ScanMemory {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl ScanMemory {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            runnable_bytes: 0,
            unchecked_bytes: 0,
            unenforced_bytes: 0,
            check_is_due: Arc::default(),
        }
    }

    pub(super) fn is_scarce(&self) -> bool {
        self.runnable_bytes > self.bytes_max / RUNNABLE_MEMORY_DIVISOR
    }

    pub(super) fn is_check_overdue(&self) -> bool {
        self.unenforced_bytes > self.bytes_max / OVERDUE_CHECK_DIVISOR
    }

    /// Sets a queue's phase and scan memory, and updates the totals.
    pub(super) fn update(&mut self, queue: &mut JobQueue, phase: Phase, bytes: usize) {
        let runnable = |phase, bytes| if phase == Phase::Parked { 0 } else { bytes };
        let before = queue.scan_bytes;
        self.runnable_bytes -= runnable(queue.phase, before);
        self.runnable_bytes += runnable(phase, bytes);
        queue.phase = phase;
        queue.scan_bytes = bytes;
        if bytes > before {
            queue.conn.subscription_bytes.fetch_add(bytes - before, Ordering::Relaxed);
            self.record_growth(bytes - before);
        } else if bytes < before {
            queue.conn.subscription_bytes.fetch_sub(before - bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn record_growth(&mut self, bytes: usize) {
        self.unchecked_bytes += bytes;
        self.unenforced_bytes = self.unenforced_bytes.saturating_add(bytes);
        if self.unchecked_bytes > self.bytes_max / MEMORY_CHECK_DIVISOR {
            self.unchecked_bytes = 0;
            self.check_is_due.notify_one();
        }
    }
}

/// Whether a job must finish before its connection's other jobs may run.
pub(super) fn must_run_to_completion(own_bytes: usize, others_bytes: usize) -> bool {
    own_bytes > TINY_SCAN_BYTES_MAX && others_bytes > CONN_BYTES_MAX
}
