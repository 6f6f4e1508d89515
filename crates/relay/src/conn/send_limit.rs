//! The limit on bytes that are sent to one address, over all its sockets.
//!
//! Bytes are paid for before they are written, so a new socket gets nothing for free. Writers that
//! cannot pay wait in turn, each for one portion, so a long answer on one connection holds up a short
//! one on another for a moment only. What waits stays in its outbox, as for a slow line.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Mutex;
use zeolite_policy::TokenBucket;

use crate::limits::{SCAN_SLICE_BYTES, SEND_PORTIONS_PER_S, THROTTLED_S};

pub(crate) struct SendLimit {
    /// Its holder is the next to send. The mutex is fair.
    bucket: Mutex<TokenBucket>,
    per_s: u64,
    burst: u64,
    start: Instant,
}

impl SendLimit {
    pub(super) fn new(per_s: u64, burst: u64) -> Self {
        Self { bucket: Mutex::default(), per_s, burst, start: Instant::now() }
    }

    /// The most that [`Self::pay`] takes at once. Half of the bucket stays free for what accrues
    /// while a timer is late.
    pub(crate) fn portion_bytes(&self) -> usize {
        let bytes = (self.per_s / SEND_PORTIONS_PER_S).min(self.burst / 2);
        bytes.clamp(1, SCAN_SLICE_BYTES as u64) as usize
    }

    /// Pays if that is possible at once and nobody waits.
    pub(crate) fn try_pay(&self, bytes: usize) -> bool {
        self.bucket.try_lock().is_ok_and(|mut bucket| self.take(&mut bucket, bytes).is_ok())
    }

    /// Waits until the bytes are paid for. If the future is dropped, the rest of them is not.
    pub(crate) async fn pay(&self, bytes: usize) {
        let mut left = bytes;
        while left > 0 {
            let portion = left.min(self.portion_bytes());
            let mut bucket = self.bucket.lock().await;
            while let Err(wait) = self.take(&mut bucket, portion) {
                tokio::time::sleep(wait).await;
            }
            left -= portion;
        }
    }

    /// Whether it equals a new one.
    pub(super) fn is_unused(&self) -> bool {
        self.bucket.try_lock().is_ok_and(|bucket| bucket.is_full(self.start.elapsed()))
    }

    fn take(&self, bucket: &mut TokenBucket, bytes: usize) -> Result<(), Duration> {
        bucket.take(self.start.elapsed(), bytes as u64, self.per_s, self.burst)
    }
}

/// Whether a connection has waited for its [`SendLimit`] in the last seconds. Its delay is then the
/// relay's doing, and no reason to end anything.
#[derive(Default)]
pub(crate) struct Throttled {
    seconds_left: AtomicU8,
}

impl Throttled {
    pub(crate) fn mark(&self) {
        self.seconds_left.store(THROTTLED_S, Ordering::Relaxed);
    }

    pub(crate) fn is_recent(&self) -> bool {
        self.seconds_left.load(Ordering::Relaxed) > 0
    }

    /// To be called once a second.
    pub(super) fn tick(&self) {
        let less = |seconds: u8| seconds.checked_sub(1);
        let _was_zero = self.seconds_left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }
}
