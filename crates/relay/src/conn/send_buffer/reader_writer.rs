//! The send buffer's interface for the connection's reader and writer tasks.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::tcp::OwnedWriteHalf;
use zeolite_session::SubKey;

use super::{
    Closing, Flush, ResumableProducers, SendBuffer, SharedEvents, TakeResult, event_bytes,
};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ReaderPhase {
    #[default]
    Running,
    StopRequested,
    Stopped,
}

/// Methods for the reader task.
impl SendBuffer {
    /// Backpressure: waits while there are too many unsent replies or unacknowledged events.
    pub(crate) async fn wait_until_reader_may_resume(&self) {
        while !self.poll_reader_may_resume() {
            self.reader_wakeup.notified().await;
        }
    }

    pub(super) fn poll_reader_may_resume(&self) -> bool {
        let mut state = self.state.lock();
        state.is_reader_paused = !state.may_reader_resume(&self.bounds);
        !state.is_reader_paused
    }

    pub(crate) fn is_closing(&self) -> bool {
        !self.is_unused.load(Ordering::Relaxed) && !self.state.lock().is_open()
    }

    /// The subscriptions that the relay ended since the last call.
    pub(crate) fn take_ended_subscriptions(&self) -> Vec<SubKey> {
        mem::take(&mut self.state.lock().ended)
    }

    /// Counts an event as in flight. Returns true if it is the connection's only one.
    pub(crate) fn on_ingest_started(&self, bytes: usize) -> bool {
        let before = &mut self.state.lock().ingest_bytes;
        *before += bytes;
        *before == bytes
    }

    /// The bytes charged for this connection's unacknowledged events.
    pub(crate) fn ingest_bytes(&self) -> usize {
        self.state.lock().ingest_bytes
    }

    /// Releases `bytes` of in-flight events without a reply.
    pub(crate) fn on_ingest_finished(&self, bytes: usize) {
        self.acknowledge(bytes, &[], Flush::ByWriter);
    }

    /// Releases `bytes` of in-flight events, and queues their `OK` frames. Returns the bytes that
    /// were written directly, which happens only if nothing else is queued.
    pub(crate) fn acknowledge(&self, bytes: usize, frames: &[u8], flush: Flush) -> usize {
        let (sent, wake_reader) = self.update(|state| {
            let is_direct =
                flush == Flush::Immediate && state.is_open() && state.queued_bytes() == 0;
            state.push_reply(|out| out.extend_from_slice(frames));
            let sent = if is_direct { state.send() } else { 0 };
            state.reply_bytes -= sent;
            state.ingest_bytes -= bytes;
            (sent, state.take_waiting_reader(&self.bounds))
        });
        if wake_reader {
            self.reader_wakeup.notify_one();
        }
        sent
    }
}

/// Methods for the writer task.
impl SendBuffer {
    /// Sets the socket for direct writes. Pass `None` when the writer exits.
    pub(crate) fn set_socket(&self, socket: Option<Arc<OwnedWriteHalf>>) {
        self.lock_with_socket().socket = socket;
    }

    /// Waits until there may be frames to write.
    pub(crate) async fn wait_for_frames(&self) {
        self.filled.notified().await;
    }

    /// Swaps all pending frames into `frames`, which must be empty.
    pub(crate) fn take(&self, frames: &mut Vec<u8>) -> TakeResult {
        debug_assert!(frames.is_empty(), "the previous batch must be written first");
        let mut state = self.state.lock();
        if state.is_socket_lent {
            state.is_writer_idle = true;
            return TakeResult::Nothing;
        }
        if state.closing == Closing::FrameTaken {
            return TakeResult::Closed;
        }
        if state.closing == Closing::Requested {
            state.closing = Closing::FrameTaken;
        }
        if state.pending.is_empty() {
            // Free any buffer left over from an earlier burst.
            state.pending = Vec::new();
            state.taken_capacity = 0;
            state.taken_events = Vec::new();
            state.is_writer_idle = true;
            let is_closed = state.closing == Closing::FrameTaken;
            return if is_closed { TakeResult::Closed } else { TakeResult::Nothing };
        }
        mem::swap(&mut state.pending, frames);
        state.taken_events = mem::take(&mut state.pending_events);
        state.taken_bytes = frames.len() + event_bytes(&state.taken_events);
        state.taken_capacity = frames.capacity();
        state.taken_reply_bytes = mem::take(&mut state.reply_bytes);
        TakeResult::Frames
    }

    /// The shared events to splice into the taken frames, each with its offset.
    pub(crate) fn taken_events(&self) -> SharedEvents {
        self.state.lock().taken_events.clone()
    }

    /// Records that `bytes` of the taken frames were written, and returns who can resume.
    pub(crate) fn on_written(&self, bytes: usize) -> ResumableProducers {
        let mut state = self.state.lock();
        state.was_sent = true;
        state.sent_bytes += bytes as u64;
        state.taken_bytes -= bytes;
        if state.taken_bytes == 0 {
            state.taken_reply_bytes = 0;
        }
        let mut drained = ResumableProducers::default();
        if state.is_at_low_water(&self.bounds) {
            drained.jobs = mem::take(&mut state.has_parked_jobs);
            drained.lag = mem::take(&mut state.has_lagging_subscriptions);
        }
        let wake_reader = state.take_waiting_reader(&self.bounds);
        drop(state);
        if wake_reader {
            self.reader_wakeup.notify_one();
        }
        drained
    }
}

/// Methods for suspending the connection. See `server/suspend.rs` for the sequence.
impl SendBuffer {
    /// Asks the reader to stop before its next message.
    pub(crate) fn suspend_reader(&self) {
        self.state.lock().reader = ReaderPhase::StopRequested;
        self.reader_wakeup.notify_one();
    }

    pub(crate) fn is_suspending(&self) -> bool {
        self.state.lock().reader != ReaderPhase::Running
    }

    /// For the reader: waits until it is asked to stop.
    pub(crate) async fn wait_for_suspend(&self) {
        while !self.is_suspending() {
            self.reader_wakeup.notified().await;
        }
    }

    pub(crate) fn mark_reader_stopped(&self) {
        self.state.lock().reader = ReaderPhase::Stopped;
    }

    pub(crate) fn is_reader_stopped(&self) -> bool {
        let state = self.state.lock();
        state.reader == ReaderPhase::Stopped || !state.is_open()
    }

    /// All output that has not been written yet. `frames` is the stopped writer's buffer.
    pub(crate) fn unsent(&self, frames: &[u8]) -> Vec<u8> {
        let state = self.state.lock();
        let mut bytes = Vec::new();
        let taken = (state.taken_bytes > 0).then_some((frames, &state.taken_events));
        for (frames, events) in taken.into_iter().chain([(&*state.pending, &state.pending_events)])
        {
            let mut start = 0;
            for (position, event) in events {
                bytes.extend_from_slice(&frames[start..*position]);
                bytes.extend_from_slice(event.bytes());
                start = *position;
            }
            bytes.extend_from_slice(&frames[start..]);
        }
        bytes.split_off(bytes.len() - state.queued_bytes())
    }

    pub(crate) fn restore(&mut self, unsent: Vec<u8>, sent_bytes: u64) {
        let state = self.state.get_mut();
        (state.pending, state.sent_bytes) = (unsent, sent_bytes);
    }
}
