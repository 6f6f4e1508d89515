//! Lets a query job write its results directly to the socket, without a copy or the writer task.
//!
//! Such a write takes tens of microseconds, which is too long to block the fan-out. The job
//! therefore borrows the idle writer's socket, and writes without holding the buffer's lock. Frames
//! added in the meantime are queued behind the job's.

use std::sync::Arc;
use std::{mem, thread};

use parking_lot::MutexGuard;
use tokio::net::tcp::OwnedWriteHalf;

use super::{SendBuffer, State, SubscriptionToken};
use crate::limits::{COALESCED_RESULT_BYTES, DIRECT_WRITE_BYTES_MIN, LONG_SLICE_BYTES};

/// Upcoming work on the connection whose output could share a write with the current job's.
#[derive(Clone, Copy, Default)]
pub(crate) enum UpcomingWork {
    Nothing,
    /// More query jobs are queued.
    #[default]
    Jobs,
    /// More messages from the same socket read. The writer runs once they are handled.
    Messages,
}

impl UpcomingWork {
    /// The smallest result that is written directly. Smaller ones are left to the writer task.
    fn direct_bytes_min(self) -> usize {
        match self {
            Self::Nothing => 1,
            Self::Jobs => DIRECT_WRITE_BYTES_MIN,
            Self::Messages => COALESCED_RESULT_BYTES,
        }
    }
}

impl SendBuffer {
    /// Call before running a job's time slice.
    pub(crate) fn set_upcoming_work(&self, upcoming: UpcomingWork) {
        self.state.lock().upcoming = upcoming;
    }

    /// Whether enough output has accumulated that the reader should yield to the idle writer.
    pub(crate) fn is_write_due(&self) -> bool {
        let state = self.state.lock();
        state.taken_bytes == 0 && state.pending.len() >= COALESCED_RESULT_BYTES
    }

    /// Whether everything has been written to the socket.
    pub(crate) fn is_drained(&self) -> bool {
        self.state.lock().queued_bytes() == 0
    }

    /// Like [`SendBuffer::push_results`], but writes directly to the socket if nothing is queued.
    pub(crate) fn send_results(&self, token: &SubscriptionToken, frames: &mut Vec<u8>) -> bool {
        if frames.len() < self.state.lock().upcoming.direct_bytes_min() {
            return self.push_results(token, frames);
        }
        let Some(socket) = self.lend_socket(token) else { return self.push_results(token, frames) };
        // Socket errors are left for the writer to detect.
        let sent = socket.try_write(frames).unwrap_or(0);
        self.return_socket(socket, sent, &frames[sent..]);
        frames.clear();
        true
    }

    /// Like [`SendBuffer::slice_bytes`], but larger while the socket keeps up. It grows only up to
    /// the high-water mark, so the memory bound is unchanged.
    pub(crate) fn long_slice_bytes(&self) -> usize {
        let usual = self.slice_bytes();
        let state = self.state.lock();
        if state.queued_bytes() > 0 {
            return usual;
        }
        let high_bytes = self.bounds.high_water_bytes.min(state.queued_bytes_max);
        usual.max(LONG_SLICE_BYTES.min(high_bytes))
    }

    /// The bytes that [`SendBuffer::send_results`] has written since the last call.
    pub(crate) fn take_direct_bytes(&self) -> u64 {
        mem::take(&mut self.state.lock().direct_bytes).into()
    }

    /// Borrows the idle writer's socket, unless the writer has a bandwidth limit to enforce.
    fn lend_socket(&self, token: &SubscriptionToken) -> Option<Arc<OwnedWriteHalf>> {
        let mut state = self.state.lock();
        let is_free = state.is_writer_idle && state.queued_bytes() == 0;
        if !is_free || state.send_limit.is_some() || !state.is_open() || !token.is_active() {
            return None;
        }
        let socket = state.socket.take()?;
        state.is_socket_lent = true;
        Some(socket)
    }

    fn return_socket(&self, socket: Arc<OwnedWriteHalf>, sent: usize, unsent: &[u8]) {
        self.update(|state| {
            state.socket = Some(socket);
            state.is_socket_lent = false;
            state.was_sent |= sent > 0;
            state.sent_bytes += sent as u64;
            state.direct_bytes = state.direct_bytes.saturating_add(sent as u32);
            if !unsent.is_empty() {
                state.pending = [unsent, &state.pending].concat();
                state.pending_events.iter_mut().for_each(|(position, _)| *position += unsent.len());
            }
        });
    }

    /// Locks the state once the socket is returned. Spins for at most one non-blocking write.
    pub(super) fn lock_with_socket(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        while state.is_socket_lent {
            MutexGuard::unlocked(&mut state, thread::yield_now);
        }
        state
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use zeolite_websocket::Opcode;

    use super::super::tests::connect;
    use super::super::{BufferLimits, SharedEvent, TakeResult};
    use super::*;

    fn send_buffer() -> (SendBuffer, SubscriptionToken) {
        (SendBuffer::new(BufferLimits::new(1 << 20)), SubscriptionToken::default())
    }

    fn slice(byte: u8) -> Vec<u8> {
        vec![byte; DIRECT_WRITE_BYTES_MIN]
    }

    #[tokio::test]
    async fn results_are_written_directly_unless_frames_are_queued() {
        let (send_buffer, token) = send_buffer();
        let mut far = connect(&send_buffer).await;
        assert!(send_buffer.send_results(&token, &mut slice(1)));
        assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
        assert_eq!(send_buffer.take_direct_bytes(), DIRECT_WRITE_BYTES_MIN as u64);
        let mut read = slice(0);
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(read, slice(1));

        send_buffer.ping();
        assert!(send_buffer.send_results(&token, &mut slice(2)));
        assert_eq!(send_buffer.unsent(&[]), [&b"\x89\x00"[..], &slice(2)].concat());
        assert_eq!(send_buffer.take_direct_bytes(), 0);
    }

    #[tokio::test]
    async fn small_results_are_buffered_only_if_more_work_is_pending() {
        for (upcoming, bytes, is_written) in [
            (UpcomingWork::Nothing, 10, true),
            (UpcomingWork::Jobs, 10, false),
            (UpcomingWork::Messages, DIRECT_WRITE_BYTES_MIN, false),
            (UpcomingWork::Messages, COALESCED_RESULT_BYTES, true),
        ] {
            let (send_buffer, token) = send_buffer();
            let _far = connect(&send_buffer).await;
            send_buffer.set_upcoming_work(upcoming);
            assert!(send_buffer.send_results(&token, &mut vec![0; bytes]));
            assert_eq!(send_buffer.sent_bytes() > 0, is_written, "{bytes} bytes");
        }
    }

    #[tokio::test]
    async fn results_of_an_ended_subscription_are_not_written() {
        let (send_buffer, token) = send_buffer();
        let _far = connect(&send_buffer).await;
        send_buffer.end(&token);
        assert!(!send_buffer.send_results(&token, &mut slice(1)));
        assert_eq!((send_buffer.sent_bytes(), send_buffer.unsent(&[])), (0, Vec::new()));
    }

    #[tokio::test]
    async fn frames_added_during_partial_write_queue_behind_its_remainder() {
        let (send_buffer, token) = send_buffer();
        let _far = connect(&send_buffer).await;
        let socket = send_buffer.lend_socket(&token).unwrap();
        assert!(send_buffer.send_results(&token, &mut slice(1)));
        let event = SharedEvent::Compressed(Arc::from(*b"event"));
        send_buffer.offer_shared(&token, Opcode::Text, b"<", event, b">");
        send_buffer.close(1005, "");
        assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Nothing);
        assert_eq!(send_buffer.sent_bytes(), 0);

        send_buffer.return_socket(socket, 3, b"rest");
        send_buffer.wait_for_frames().await;
        let expected = [&b"rest"[..], &slice(1), b"\x81\x07<event>\x88\x00"].concat();
        assert_eq!(send_buffer.unsent(&[]), expected);
        assert_eq!(send_buffer.take(&mut Vec::new()), TakeResult::Frames);
    }

    #[test]
    fn result_chunks_shrink_if_frames_are_queued_or_memory_is_low() {
        let (send_buffer, _) = send_buffer();
        assert_eq!(send_buffer.long_slice_bytes(), LONG_SLICE_BYTES);
        send_buffer.set_queue_limit(1_000);
        assert_eq!(send_buffer.long_slice_bytes(), 1_000);
        send_buffer.set_queue_limit(usize::MAX);
        send_buffer.ping();
        assert_eq!(send_buffer.long_slice_bytes(), send_buffer.slice_bytes());
    }

    /// A connection that is suspended needs the last reference to its socket.
    #[tokio::test]
    async fn removing_socket_waits_for_direct_write() {
        let (send_buffer, token) = send_buffer();
        let _far = connect(&send_buffer).await;
        let socket = send_buffer.lend_socket(&token).unwrap();
        let watched = Arc::downgrade(&socket);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                send_buffer.set_socket(None);
                watched.strong_count()
            });
            (0..100).for_each(|_| thread::yield_now());
            send_buffer.return_socket(socket, 0, &[]);
            assert_eq!(writer.join().unwrap(), 0);
        });
    }
}
