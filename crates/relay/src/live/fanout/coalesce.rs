//! Lets events with many receivers share their writes, while these would keep the machine busy.
//!
//! A write to a socket takes the kernel about 6 us, whether it holds one event or four. So 100 events a
//! second for 1,000 sockets take most of a core. Such writes have a rate limit. Above it, frames stay
//! in their outboxes until the next round of writes, or until anything else is sent to that client.
//!
//! A round for thousands of sockets takes longer than the time between two events. The events that
//! arrive meanwhile share the next round; a round for each would fall further and further behind.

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
    /// When the first of them was added.
    deferred_at: Duration,
    /// Messages that were in the inbox then, and still are.
    backlog: usize,
}

impl Coalescer {
    pub(crate) fn new(delay_max: Duration, cores: usize) -> Self {
        Self { delay_max, interval: COALESCE_WRITE_INTERVAL / cores as u32, ..Self::default() }
    }

    /// Decides whether to defer the writes of the next message, behind which so many are in the inbox.
    pub(crate) fn prepare(&mut self, now: Duration, waiting: usize) {
        self.busy_until = self.busy_until.max(now);
        self.backlog = self.backlog.saturating_sub(1).min(waiting);
        if self.deferred.is_empty() {
            (self.deferred_at, self.backlog) = (now, waiting);
        }
        let can_share = waiting > 0 || !self.deferred.is_empty();
        self.is_deferring = self.next_round() > now || (can_share && !self.delay_max.is_zero());
    }

    fn next_round(&self) -> Duration {
        self.busy_until.saturating_sub(COALESCE_BURST)
    }

    fn deadline(&self) -> Duration {
        self.deferred_at + self.delay_max
    }

    fn charge(&mut self, writes: u32) {
        self.busy_until += (self.interval * writes).min(self.delay_max);
    }
}

impl Fanout {
    /// When deferred frames are due if no message waits.
    pub(crate) fn next_flush(&self) -> Option<Duration> {
        let coalescer = &self.coalescer;
        (!coalescer.deferred.is_empty()).then(|| coalescer.next_round().min(coalescer.deadline()))
    }

    /// Writes deferred frames if it is time. The backlog goes first, and further messages do up to the
    /// longest delay.
    pub(crate) fn flush_due(&mut self, now: Duration, is_idle: bool) {
        let coalescer = &mut self.coalescer;
        let writes = std::mem::take(&mut coalescer.writes);
        coalescer.charge(writes);
        let is_overdue = coalescer.deadline() <= now && (is_idle || coalescer.backlog == 0);
        if is_overdue || (is_idle && coalescer.next_round() <= now) {
            coalescer.charge(coalescer.deferred.len() as u32);
            self.flush();
        }
    }

    pub(super) fn flush(&mut self) {
        for (at, conn) in self.coalescer.deferred.drain(..).enumerate() {
            self.stats.sent_bytes += conn.outbox.flush(at < self.bounds.at_once_max) as u64;
        }
    }
}
