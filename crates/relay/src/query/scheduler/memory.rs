//! Counts the memory of paused scans, and decides when no further ones may begin.
//!
//! | scans | take more than | then |
//! |---|---|---|
//! | the others of a connection | [`CONN_BYTES_MAX`] | its running job keeps the turn until it is done |
//! | of all connections that read their answers | an eighth of the clients' memory | connections wait before they begin a scan |
//!
//! So requests that come at once take turns, and cost nobody the connection. Scans that wait for their
//! client delay no others. Like all scans, they count for their connection, which may be closed for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::Notify;

use super::{JobQueue, Phase};

/// About 200 usual scans.
const CONN_BYTES_MAX: usize = 1 << 20;

/// Scans up to this size always take turns: 500 subscriptions have 4 MB. So does a job that waits for
/// another one, since it has no scan yet.
const TINY_SCAN_BYTES_MAX: usize = 8 << 10;

/// The part of the clients' memory for scans that can run.
const RUNNABLE_FRACTION: usize = 8;

/// The clients' memory is checked whenever requests and scans have taken this part of it. Workers can
/// allocate all of it between two checks by the clock.
const UNCHECKED_FRACTION: usize = 16;

pub(super) struct ScanMemory {
    /// `server.client_memory_bytes_max`.
    bytes_max: usize,
    /// Of the queues that are not parked.
    runnable_bytes: usize,
    unchecked_bytes: usize,
    pub(super) check_is_due: Arc<Notify>,
}

impl Default for ScanMemory {
    fn default() -> Self {
        Self::new(usize::MAX)
    }
}

impl ScanMemory {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, runnable_bytes: 0, unchecked_bytes: 0, check_is_due: Arc::default() }
    }

    pub(super) fn is_scarce(&self) -> bool {
        self.runnable_bytes > self.bytes_max / RUNNABLE_FRACTION
    }

    /// Gives a queue its phase and the memory of its scans.
    pub(super) fn update(&mut self, queue: &mut JobQueue, phase: Phase, bytes: usize) {
        let runnable = |phase, bytes| if phase == Phase::Parked { 0 } else { bytes };
        let before = queue.scan_bytes;
        self.runnable_bytes -= runnable(queue.phase, before);
        self.runnable_bytes += runnable(phase, bytes);
        queue.phase = phase;
        queue.scan_bytes = bytes;
        if bytes > before {
            queue.conn.subscription_bytes.fetch_add(bytes - before, Ordering::Relaxed);
            self.note_growth(bytes - before);
        } else if bytes < before {
            queue.conn.subscription_bytes.fetch_sub(before - bytes, Ordering::Relaxed);
        }
    }

    pub(super) fn note_growth(&mut self, bytes: usize) {
        self.unchecked_bytes += bytes;
        if self.unchecked_bytes > self.bytes_max / UNCHECKED_FRACTION {
            self.unchecked_bytes = 0;
            self.check_is_due.notify_one();
        }
    }
}

/// Whether a job must be done before another one of its connection begins or grows.
pub(super) fn keeps_turn(own_bytes: usize, others_bytes: usize) -> bool {
    own_bytes > TINY_SCAN_BYTES_MAX && others_bytes > CONN_BYTES_MAX
}
