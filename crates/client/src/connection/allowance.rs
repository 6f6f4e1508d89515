//! The memory that one connection may take.
//!
//! A lone mirror has one connection, which is made for speed. A pool has hundreds, to relays that
//! strangers chose, so each has small buffers, and long messages are received in turns.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::Ending;

/// A connection of a pool needs a turn to buffer more than this of one message.
const LONG_MESSAGE_BYTES: usize = 512 << 10;

/// Connections that have a turn at once: 4 x 4 MiB for listed relays.
const TURNS_MAX: usize = 4;

/// While no turn is free, one must bring so many bytes in each period: 26 kB/s. So the turn of a listed
/// relay lasts 150 s at most.
const TURN_BYTES_MIN: usize = 256 << 10;
const TURN_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) enum Allowance {
    Lone,
    Pooled { turns: Turns, is_listed: bool },
}

impl Allowance {
    /// Bytes read at once at most: 300 or 80 events of 800 bytes, in one system call and one batch. A
    /// batch of inflated messages ends at this size too.
    pub(super) fn read_bytes(&self) -> usize {
        match self {
            Self::Lone => 256 << 10,
            Self::Pooled { .. } => 64 << 10,
        }
    }

    /// The size of the buffer for reads, until a read finds more.
    pub(super) fn first_read_bytes(&self) -> usize {
        match self {
            Self::Lone => 8 << 10,
            Self::Pooled { .. } => 2 << 10,
        }
    }

    /// The longest message taken from a relay, before and after inflating. Reconciliation messages of
    /// known relays take 1 MB; an event above our own limit is refused by itself and must not end the
    /// connection.
    pub(super) fn message_bytes_max(&self) -> usize {
        match self {
            Self::Pooled { is_listed: true, .. } => 4 << 20,
            Self::Pooled { .. } | Self::Lone => 16 << 20,
        }
    }

    /// The part of the write buffer that is kept between writes.
    pub(super) fn write_bytes_kept(&self) -> usize {
        match self {
            Self::Lone => 1 << 20,
            Self::Pooled { .. } => 1 << 10,
        }
    }
}

/// Hands out the right to buffer a long message, first come, first served.
#[derive(Clone)]
pub(super) struct Turns {
    free: Arc<Semaphore>,
    period: Duration,
}

impl Default for Turns {
    fn default() -> Self {
        Self::new(TURNS_MAX, TURN_PERIOD)
    }
}

impl Turns {
    pub(super) fn new(count: usize, period: Duration) -> Self {
        Self { free: Arc::new(Semaphore::new(count)), period }
    }

    pub(super) async fn take(&self) -> Turn {
        let permit = Arc::clone(&self.free).acquire_owned().await.expect("it is never closed");
        Turn { permit, period: self.period, period_end: Instant::now() + self.period, bytes: 0 }
    }
}

pub(super) struct Turn {
    permit: OwnedSemaphorePermit,
    period: Duration,
    period_end: Instant,
    /// The bytes that were read in this period.
    bytes: usize,
}

impl Turn {
    pub(super) fn is_needed(buffered_bytes: usize) -> bool {
        buffered_bytes > LONG_MESSAGE_BYTES
    }

    /// Waits for a read. Fails if the relay is slow while others may be waiting for the turn.
    pub(super) async fn watch(
        &mut self,
        read: impl Future<Output = Result<usize, Ending>>,
    ) -> Result<usize, Ending> {
        let mut read = pin!(read);
        loop {
            if Instant::now() >= self.period_end {
                if self.bytes < TURN_BYTES_MIN && self.permit.semaphore().available_permits() == 0 {
                    return Err(Ending::Dripping);
                }
                self.period_end = Instant::now() + self.period;
                self.bytes = 0;
            }
            if let Ok(result) = timeout_at(self.period_end, &mut read).await {
                return result.inspect(|bytes| self.bytes += bytes);
            }
        }
    }
}
