//! Divides a search into time slices, and enforces its total time budget.
//!
//! A search is an `async fn` only so that the compiler keeps its state between slices. It waits for
//! nothing and needs no runtime: each poll runs one slice.

use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use zeolite_store::SliceBudget;

/// Each value is the stage's deadline in quarters of the budget, leaving time for later stages.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    Index = 3,
    Store = 4,
}

pub(super) struct Timer {
    pub(super) slice: SliceBudget,
    time_max: Duration,
    /// Time used in earlier slices, excluding the waits between them.
    spent: Duration,
    /// The part of the used time that does not count toward `time_max`.
    refunded: Duration,
    slice_start: Instant,
}

impl Timer {
    pub(super) fn start(slice: SliceBudget, time_max: Duration) -> Self {
        Self {
            slice,
            time_max,
            spent: Duration::ZERO,
            refunded: Duration::ZERO,
            slice_start: Instant::now(),
        }
    }

    pub(super) fn is_slice_over(&self) -> bool {
        self.slice_start.elapsed() >= self.slice.time_max
    }

    /// Yields if the time slice is over, so the caller must not hold a store snapshot.
    pub(super) async fn yield_if_due(&mut self) {
        if self.is_slice_over() {
            self.spent += self.slice_start.elapsed();
            let mut next = Poll::Pending;
            poll_fn(|_| std::mem::replace(&mut next, Poll::Ready(()))).await;
            self.slice_start = Instant::now();
        }
    }

    /// Whether the stage still has time left. Yields like [`Self::yield_if_due`].
    pub(super) async fn allows(&mut self, stage: Stage) -> bool {
        self.yield_if_due().await;
        self.used().saturating_sub(self.refunded) < self.time_max / 4 * stage as u32
    }

    /// The time that the search has worked so far.
    pub(super) fn used(&self) -> Duration {
        self.spent + self.slice_start.elapsed()
    }

    /// Leaves the work since [`Self::used`] returned `start` out of the budget.
    pub(super) fn refund_since(&mut self, start: Duration) {
        self.refunded += self.used().saturating_sub(start);
    }
}
