//! Lets events with many receivers share their writes, while these would keep the machine busy.
//!
//! A write to a socket takes the kernel about 6 us, whether it holds one event or four. So 100 events a
//! second for 1,000 sockets take most of a core. Such writes have a rate limit. Above it, frames stay
//! in their outboxes until the next round of writes, or until anything else is sent to that client.

use std::sync::Arc;
use std::time::Duration;

use super::Fanout;
use crate::conn::Conn;
use crate::limits::{COALESCE_BURST, COALESCE_WRITE_INTERVAL};

/// The default defers nothing. Times count from any fixed moment.
#[derive(Default)]
pub(crate) struct Coalescer {
    delay_max: Duration,
    /// The time between two writes at the highest rate.
    interval: Duration,
    /// When the writes so far would have ended at that rate.
    busy_until: Duration,
    /// Writes that are not in `busy_until` yet.
    pub(super) writes: u32,
    pub(super) is_deferring: bool,
    /// Connections whose writers were not woken.
    pub(super) deferred: Vec<Arc<Conn>>,
}

impl Coalescer {
    pub(crate) fn new(delay_max: Duration, cores: usize) -> Self {
        Self { delay_max, interval: COALESCE_WRITE_INTERVAL / cores as u32, ..Self::default() }
    }

    fn next_round(&self) -> Duration {
        self.busy_until.saturating_sub(COALESCE_BURST)
    }

    fn charge(&mut self, writes: u32) {
        self.busy_until += (self.interval * writes).min(self.delay_max);
    }
}

impl Fanout {
    /// When [`Self::flush_due`] must be called at the latest.
    pub(crate) fn next_flush(&self) -> Option<Duration> {
        (!self.coalescer.deferred.is_empty()).then(|| self.coalescer.next_round())
    }

    /// Writes deferred frames if it is time, and decides whether to defer those of the next message.
    pub(crate) fn flush_due(&mut self, now: Duration) {
        let writes = std::mem::take(&mut self.coalescer.writes);
        self.coalescer.charge(writes);
        self.coalescer.busy_until = self.coalescer.busy_until.max(now);
        if self.coalescer.next_round() <= now {
            self.coalescer.charge(self.coalescer.deferred.len() as u32);
            self.flush();
        }
        self.coalescer.is_deferring = self.coalescer.next_round() > now;
    }

    pub(super) fn flush(&mut self) {
        for (at, conn) in self.coalescer.deferred.drain(..).enumerate() {
            self.stats.sent_bytes += conn.outbox.flush(at < self.bounds.at_once_max) as u64;
        }
    }
}
