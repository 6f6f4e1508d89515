//! The threads that write events with many receivers to their sockets.
//!
//! Most of the cost of a delivery is the system call. The fan-out leaves the frames in the outboxes, and
//! passes the connections on in groups, instead of waking the task of each.
//!
//! *Invariant:* a connection waits for one turn at most, which bounds the queue. Frames that it gets
//! meanwhile share the write.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::conn::Conn;
use crate::limits::{SENDER_GROUP_CONNS, SENDER_JOIN_CONNS};

/// Connections with deferred frames, in the order of their turns.
#[derive(Default)]
pub(crate) struct SendQueue {
    state: Mutex<State>,
    filled: Condvar,
}

#[derive(Default)]
struct State {
    conns: VecDeque<Arc<Conn>>,
    /// The senders that write, or were woken for it.
    awake: usize,
    is_closed: bool,
}

impl SendQueue {
    /// Takes all of `conns`, unless the queue is closed.
    pub(super) fn append(&self, conns: &mut VecDeque<Arc<Conn>>) {
        let mut state = self.state.lock();
        if !state.is_closed {
            state.conns.append(conns);
        }
        while state.conns.len() > state.awake * SENDER_JOIN_CONNS && self.filled.notify_one() {
            state.awake += 1;
        }
    }

    /// Ends the senders once all connections have had their turn.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.awake += self.filled.notify_all();
    }

    /// The work of one sender.
    pub(crate) fn run(&self, mut count_sent: impl FnMut(usize)) {
        let mut state = self.state.lock();
        state.awake += 1;
        loop {
            let count = state.conns.len().min(SENDER_GROUP_CONNS);
            if count > 0 {
                let group: Vec<_> = state.conns.drain(..count).collect();
                drop(state);
                count_sent(group.into_iter().map(|conn| conn.outbox.flush(true)).sum());
                state = self.state.lock();
            } else if state.is_closed {
                return;
            } else {
                state.awake -= 1;
                // The waker counts it as awake again: parking_lot has no spurious wake-ups.
                self.filled.wait(&mut state);
            }
        }
    }
}
