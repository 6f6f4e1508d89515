//! Lets events with many receivers share their writes when the fan-out cannot keep up with them.
//!
//! A write to a socket costs the kernel about as much for four events as for one, and a round of
//! writes to thousands of sockets can take longer than the time between two events. So when the next
//! event arrives, the fan-out stops writing and adds that event to the outboxes. Then it goes on where
//! it stopped: sockets take turns, and each gets all its frames in one write.
//!
//! ```text
//! event 1   write A, write B, | defer C, D
//! event 2                     ^ arrives      defer A, B, C, D
//! no event                                                     write C (1, 2), D (1, 2), A (2), B (2)
//! ```
//!
//! With several cores the fan-out writes to the first few sockets only, and the senders give the others
//! their turns.
//!
//! *Invariant:* frames stay deferred only while an event waits for the fan-out or other sockets are
//! written to. No thread sleeps on them, so there is no timer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::Fanout;
use crate::conn::Conn;
use crate::limits::SENDER_GROUP_CONNS;
use crate::live::senders::SendQueue;

/// The default defers nothing. Times count from any fixed moment.
#[derive(Default)]
pub(crate) struct Coalescer {
    /// How long waiting events may keep the fan-out from writing.
    delay_max: Duration,
    /// Connections whose writers were not woken, each once, in the order of their turns.
    pub(super) deferred: VecDeque<Arc<Conn>>,
    /// Since when events have kept the fan-out from writing to them.
    put_off_at: Option<Duration>,
    /// Without senders, the connections' writers get what the fan-out does not write.
    pub(crate) senders: Option<Arc<SendQueue>>,
}

impl Coalescer {
    pub(crate) fn new(delay_max: Duration) -> Self {
        Self { delay_max, ..Self::default() }
    }

    /// Whether to leave a frame in its outbox: other sockets are ahead of it, or a further event may
    /// share its write.
    pub(super) fn should_defer(&self, has_event: impl FnOnce() -> bool) -> bool {
        self.should_wait(|| !self.deferred.is_empty() || has_event())
    }

    /// Whether to put deferred frames off for a further event.
    pub(super) fn should_wait(&self, has_event: impl FnOnce() -> bool) -> bool {
        !self.delay_max.is_zero() && has_event()
    }

    /// Whether enough connections wait to pass them to the senders.
    pub(super) fn has_group(&self) -> bool {
        self.senders.is_some() && self.deferred.len() >= SENDER_GROUP_CONNS
    }

    /// Leaves all deferred frames to other threads.
    pub(super) fn hand_over(&mut self) {
        self.put_off_at = None;
        if let Some(senders) = &self.senders {
            senders.append(&mut self.deferred);
        }
        for conn in self.deferred.drain(..) {
            conn.outbox.flush(false);
        }
    }
}

impl Fanout {
    /// Writes deferred frames until none is left or an event waits. To be called after each message.
    /// If events have left no time for that for too long, other threads take over.
    pub(crate) fn write_deferred(&mut self, now: Duration, mut has_event: impl FnMut() -> bool) {
        if self.coalescer.senders.is_some() && !self.coalescer.deferred.is_empty() && !has_event() {
            return self.coalescer.hand_over();
        }
        self.at_once_left = self.bounds.at_once_max;
        let before = self.coalescer.deferred.len();
        while !has_event()
            && let Some(conn) = self.coalescer.deferred.pop_front()
        {
            self.flush(&conn);
        }
        let coalescer = &mut self.coalescer;
        if coalescer.deferred.is_empty() || coalescer.deferred.len() < before {
            coalescer.put_off_at = None;
        } else if now - *coalescer.put_off_at.get_or_insert(now) >= coalescer.delay_max {
            coalescer.hand_over();
        }
    }

    /// Gives the connections behind the first `ahead` their turn now.
    pub(super) fn flush_behind(&mut self, ahead: usize) {
        while self.coalescer.deferred.len() > ahead
            && let Some(conn) = self.coalescer.deferred.pop_back()
        {
            self.flush(&conn);
        }
    }

    fn flush(&mut self, conn: &Conn) {
        let sent_bytes = conn.outbox.flush(self.at_once_left > 0);
        self.at_once_left -= usize::from(sent_bytes > 0);
        self.stats.sent_bytes += sent_bytes as u64;
    }
}
