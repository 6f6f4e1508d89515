//! The outbox's part in suspending a connection; `server/suspend.rs` has the steps.

use super::Outbox;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ReaderPhase {
    #[default]
    Running,
    AskedToStop,
    Stopped,
}

impl Outbox {
    /// Asks the reader to stop before its next message.
    pub(crate) fn suspend_reader(&self) {
        self.state.lock().reader = ReaderPhase::AskedToStop;
        self.reader_may_go_on.notify_one();
    }

    pub(crate) fn is_suspending(&self) -> bool {
        self.state.lock().reader != ReaderPhase::Running
    }

    /// For the reader: waits until it is asked to stop.
    pub(crate) async fn suspending(&self) {
        while !self.is_suspending() {
            self.reader_may_go_on.notified().await;
        }
    }

    pub(crate) fn mark_reader_stopped(&self) {
        self.state.lock().reader = ReaderPhase::Stopped;
    }

    pub(crate) fn is_reader_stopped(&self) -> bool {
        let state = self.state.lock();
        state.reader == ReaderPhase::Stopped || !state.is_open()
    }

    /// The bytes that the socket has not taken. `frames` is the buffer of the stopped writer.
    pub(crate) fn unsent(&self, frames: &[u8]) -> Vec<u8> {
        let state = self.state.lock();
        let mut bytes = Vec::new();
        let taken = (state.taken_bytes > 0).then_some((frames, &state.taken_events));
        for (frames, events) in taken.into_iter().chain([(&*state.pending, &state.pending_events)])
        {
            let mut start = 0;
            for (place, event) in events {
                bytes.extend_from_slice(&frames[start..*place]);
                bytes.extend_from_slice(event.bytes());
                start = *place;
            }
            bytes.extend_from_slice(&frames[start..]);
        }
        bytes.split_off(bytes.len() - state.waiting_bytes())
    }

    pub(crate) fn restore(&mut self, unsent: Vec<u8>, sent_bytes: u64) {
        let state = self.state.get_mut();
        (state.pending, state.sent_bytes) = (unsent, sent_bytes);
    }
}
