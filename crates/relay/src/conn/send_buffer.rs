//! The per-connection buffer of outgoing WebSocket frames.
//!
//! Everything sent to a client is appended to one buffer as whole frames. The connection's writer
//! task takes the buffer and writes it to the socket in one call. If the client doesn't read, the
//! buffer fills up, and the effect depends on the type of frame:
//!
//! | frames | added by | when the send buffer is full |
//! |---|---|---|
//! | replies (`OK`, `NOTICE`, `CLOSED`, pongs) | session, committer | the reader pauses |
//! | stored events, replays | query workers | the job is parked until the buffer drains |
//! | live events | fan-out | the subscription lags, and is resumed from the log later |
//! | the close frame | anyone, once | it is still queued, as the last frame |
//!
//! A connection's memory is thus limited to [`BufferLimits`] plus one frame of each type, or less
//! under memory pressure. Large live events are shared between buffers rather than copied.
//!
//! Waking an idle writer costs as much as writing a frame. So if the buffer is empty and an event
//! has few recipients, the fan-out writes to the socket itself, and leaves any remainder to the
//! writer. The committer does the same with a lone `OK`, and query jobs with stored events: see
//! `direct_write.rs`.
//!
//! A subscription's frames are added under the buffer's lock, and only while its
//! [`SubscriptionToken`] is active. Ending it takes the same lock, so nothing is sent for a `REQ`
//! after it has been closed or replaced (NIP-01).

mod direct_write;
mod reader_writer;
#[cfg(test)]
pub(crate) mod tests;

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::Notify;
use zeolite_proto::{Event, RelayMsg};
use zeolite_session::SubKey;
use zeolite_websocket::{Opcode, push_close, push_frame, push_head, push_text};

pub(crate) use self::direct_write::UpcomingWork;
use self::reader_writer::ReaderPhase;
use crate::conn::send_limit::SendLimit;
use crate::limits::{
    COALESCE_BYTES_MAX, INGEST_BYTES_MAX, INGEST_PER_CONN_DIVISOR, SCAN_SLICE_BYTES,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct BufferLimits {
    /// The high-water mark, at which query jobs are parked.
    pub(crate) high_water_bytes: usize,
    /// The low-water mark, at which parked jobs and lagging subscriptions resume.
    pub(crate) low_water_bytes: usize,
    /// Queued bytes above which live events are not added, and their subscriptions lag.
    pub(crate) live_bytes_max: usize,
    /// Queued reply bytes above which the reader pauses.
    pub(crate) reply_bytes_max: usize,
    /// Bytes of unacknowledged events from this connection above which the reader pauses.
    pub(crate) ingest_bytes_max: usize,
}

impl BufferLimits {
    /// Stored events may fill an eighth of the buffer, 128 kB by default. That leaves space for
    /// live events, and limits a thousand stalled queries to 200 MB. More would not be faster,
    /// since less would stay in the CPU cache. A worker refills one half while the writer drains
    /// the other.
    ///
    /// Replies may fill the whole buffer, because a script may send 10,000 events before it reads
    /// any `OK`, and the kernel buffers few of them.
    pub(crate) fn new(live_bytes_max: usize) -> Self {
        Self {
            high_water_bytes: live_bytes_max / 8,
            low_water_bytes: live_bytes_max / 16,
            live_bytes_max,
            reply_bytes_max: live_bytes_max,
            ingest_bytes_max: INGEST_BYTES_MAX / INGEST_PER_CONN_DIVISOR,
        }
    }
}

/// A shared flag that is cleared when a subscription ends, to stop all further output for it.
pub(crate) struct SubscriptionToken(AtomicBool);

impl Default for SubscriptionToken {
    fn default() -> Self {
        Self(AtomicBool::new(true))
    }
}

impl SubscriptionToken {
    /// False once the subscription has ended. The send buffer checks again under its lock.
    pub(crate) fn is_active(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// When a live event or an `OK` is written to the socket, and by whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    /// The caller writes it immediately, if the writer task is idle.
    Immediate,
    ByWriter,
    /// With the next frame that is not deferred, or at [`SendBuffer::flush`].
    Deferred,
}

/// The result of adding a live event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The event is queued for the writer task.
    Queued,
    /// The event is queued, and the caller must call [`SendBuffer::flush`] later.
    NeedsFlush,
    /// This many bytes were written to the socket. Any remainder is queued.
    Sent(usize),
    /// The event was not added. [`ResumableProducers::lag`] will signal when there is space.
    Full,
    /// The subscription has ended or the connection is closing.
    Gone,
}

/// The result of [`SendBuffer::take`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TakeResult {
    Frames,
    /// Nothing is ready to write. Wait with [`SendBuffer::wait_for_frames`].
    Nothing,
    /// The close frame has already been taken, so there will be no more output.
    Closed,
}

/// Which producers can resume, because the buffer has drained to its low-water mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResumableProducers {
    pub(crate) jobs: bool,
    pub(crate) lag: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Closing {
    #[default]
    No,
    Requested,
    FrameTaken,
}

/// The bytes of a large live event, which send buffers share.
#[derive(Clone)]
pub(crate) enum SharedEvent {
    Json(Event),
    Compressed(Arc<[u8]>),
}

impl SharedEvent {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Json(event) => event.json(),
            Self::Compressed(bytes) => bytes,
        }
    }

    /// Its memory, divided by the number of holders.
    fn shared_bytes(&self) -> usize {
        match self {
            Self::Json(event) => event.shared_bytes(),
            Self::Compressed(bytes) => bytes.len() / Arc::strong_count(bytes),
        }
    }
}

/// Shared events, each with the offset in the frame buffer at which it is spliced in.
type SharedEvents = Vec<(usize, SharedEvent)>;

#[derive(Default)]
struct State {
    /// Frames that the writer has not taken.
    pending: Vec<u8>,
    pending_events: SharedEvents,
    /// Bytes that the writer has taken but not yet written.
    taken_bytes: usize,
    /// The capacity of the buffer that the writer has taken.
    taken_capacity: usize,
    taken_events: SharedEvents,
    /// An additional limit on queued bytes, which is lowered under memory pressure.
    queued_bytes_max: usize,
    /// The bytes of `pending` and of the taken buffer that are replies.
    reply_bytes: usize,
    taken_reply_bytes: usize,
    ingest_bytes: usize,
    closing: Closing,
    reader: ReaderPhase,
    is_writer_idle: bool,
    /// Set by an update that adds a deferred frame, so that it does not wake the writer.
    is_deferred: bool,
    /// [`Delivery::NeedsFlush`] was returned, and the flush has not come yet.
    awaits_flush: bool,
    /// Whether anything was written since the last keep-alive check.
    was_sent: bool,
    sent_bytes: u64,
    is_reader_paused: bool,
    has_parked_jobs: bool,
    has_lagging_subscriptions: bool,
    ended: Vec<SubKey>,
    socket: Option<Arc<OwnedWriteHalf>>,
    /// A job has taken `socket`, and writes without the lock.
    is_socket_lent: bool,
    /// Bytes written directly by query jobs, and not yet reported to the metrics.
    direct_bytes: u32,
    upcoming: UpcomingWork,
    send_limit: Option<Arc<SendLimit>>,
}

pub(crate) struct SendBuffer {
    state: Mutex<State>,
    /// Shared by all connections.
    bounds: Arc<BufferLimits>,
    /// Caches that the buffer is open and holds no memory, until the next update. It is written
    /// under the lock but read without it, to keep checks of thousands of idle connections cheap.
    is_unused: AtomicBool,
    filled: Notify,
    reader_wakeup: Notify,
}

fn event_bytes(events: &SharedEvents) -> usize {
    events.iter().map(|(_, event)| event.bytes().len()).sum()
}

impl State {
    fn queued_bytes(&self) -> usize {
        self.pending.len() + event_bytes(&self.pending_events) + self.taken_bytes
    }

    fn is_at_low_water(&self, bounds: &BufferLimits) -> bool {
        self.queued_bytes() <= bounds.low_water_bytes.min(self.queued_bytes_max / 2)
    }

    fn drop_pending(&mut self) {
        self.pending = Vec::new();
        self.pending_events = Vec::new();
        self.reply_bytes = 0;
    }

    fn is_open(&self) -> bool {
        self.closing == Closing::No
    }

    fn may_reader_resume(&self, bounds: &BufferLimits) -> bool {
        let replies = self.reply_bytes + self.taken_reply_bytes;
        let replies_max = bounds.reply_bytes_max.min(self.queued_bytes_max);
        !self.is_open()
            || self.reader != ReaderPhase::Running
            || (replies <= replies_max && self.ingest_bytes <= bounds.ingest_bytes_max)
    }

    /// Returns true, and clears the waiting flag, if a paused reader should be woken.
    fn take_waiting_reader(&mut self, bounds: &BufferLimits) -> bool {
        let wake = self.is_reader_paused && self.may_reader_resume(bounds);
        self.is_reader_paused &= !wake;
        wake
    }

    /// Writes pending frames directly if the writer is idle, and returns the bytes written. Socket
    /// errors are left for the writer to detect.
    fn send(&mut self) -> usize {
        let is_paid =
            || self.send_limit.as_ref().is_none_or(|limit| limit.try_charge(self.pending.len()));
        let socket = self.socket.as_ref().filter(|_| self.is_writer_idle && is_paid());
        let sent = socket.and_then(|socket| socket.try_write(&self.pending).ok()).unwrap_or(0);
        self.was_sent |= sent > 0;
        self.sent_bytes += sent as u64;
        if sent == self.pending.len() {
            // An idle connection holds no buffer.
            self.pending = Vec::new();
        } else {
            self.pending.drain(..sent);
        }
        sent
    }

    fn push_reply(&mut self, add: impl FnOnce(&mut Vec<u8>)) {
        if self.is_open() {
            let before = self.pending.len();
            add(&mut self.pending);
            self.reply_bytes += self.pending.len() - before;
        }
    }
}

/// Methods for the producers of frames.
impl SendBuffer {
    pub(super) fn new(bounds: impl Into<Arc<BufferLimits>>) -> Self {
        Self {
            state: Mutex::new(State { queued_bytes_max: usize::MAX, ..State::default() }),
            bounds: bounds.into(),
            is_unused: AtomicBool::new(false),
            filled: Notify::new(),
            reader_wakeup: Notify::new(),
        }
    }

    /// Applies a bandwidth limit to direct writes. Frames over the limit are left to the writer.
    pub(super) fn with_send_limit(mut self, limit: Option<Arc<SendLimit>>) -> Self {
        self.state.get_mut().send_limit = limit;
        self
    }

    /// Changes the state, and wakes the writer if that gave it something to do.
    fn update<T>(&self, update: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        self.is_unused.store(false, Ordering::Relaxed);
        let out = update(&mut state);
        let has_work = !state.pending.is_empty() || state.closing == Closing::Requested;
        let is_deferred = mem::take(&mut state.is_deferred);
        let wake = has_work && !is_deferred && mem::take(&mut state.is_writer_idle);
        drop(state);
        if wake {
            self.filled.notify_one();
        }
        out
    }

    fn add_reply(&self, add: impl FnOnce(&mut Vec<u8>)) {
        self.update(|state| state.push_reply(add));
    }

    /// Queues a reply even if the buffer is full. Replies are still bounded, because the reader
    /// awaits [`SendBuffer::wait_until_reader_may_resume`] before each message.
    pub(crate) fn reply(&self, message: &RelayMsg<'_>) {
        self.add_reply(|out| push_text(out, |out| message.encode(out)));
    }

    pub(crate) fn reply_json(&self, json: &[u8]) {
        self.add_reply(|out| push_frame(out, Opcode::Text, &[json]));
    }

    pub(crate) fn pong(&self, payload: &[u8]) {
        self.add_reply(|out| push_frame(out, Opcode::Pong, &[payload]));
    }

    pub(crate) fn ping(&self) {
        self.add_reply(|out| push_frame(out, Opcode::Ping, &[]));
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.state.lock().sent_bytes
    }

    pub(crate) fn take_was_sent(&self) -> bool {
        mem::take(&mut self.state.lock().was_sent)
    }

    /// Moves query results from `frames` into the buffer. Returns false if the subscription has
    /// ended or the connection is closing.
    pub(crate) fn push_results(&self, token: &SubscriptionToken, frames: &mut Vec<u8>) -> bool {
        self.update(|state| {
            if !state.is_open() || !token.is_active() {
                frames.clear();
                return false;
            }
            // Swap buffers to avoid a copy, unless that would retain mostly unused capacity.
            if state.pending.is_empty() && frames.capacity() <= 2 * frames.len() {
                mem::swap(&mut state.pending, frames);
            } else {
                state.pending.append(frames);
            }
            true
        })
    }

    /// Tries to add a live event, as one message that concatenates `parts`.
    pub(crate) fn offer_live(
        &self,
        token: &SubscriptionToken,
        opcode: Opcode,
        parts: &[&[u8]],
        flush: Flush,
    ) -> Delivery {
        self.offer(token, |state| {
            push_frame(&mut state.pending, opcode, parts);
            state.is_deferred = flush == Flush::Deferred
                && state.is_writer_idle
                && state.pending.len() < COALESCE_BYTES_MAX
                && state.is_at_low_water(&self.bounds);
            match if flush == Flush::Immediate { state.send() } else { 0 } {
                0 if state.is_deferred && !mem::replace(&mut state.awaits_flush, true) => {
                    Delivery::NeedsFlush
                }
                0 => Delivery::Queued,
                sent => Delivery::Sent(sent),
            }
        })
    }

    /// Writes deferred frames, or wakes the writer for them. Returns the bytes that were written.
    pub(crate) fn flush(&self, write_directly: bool) -> usize {
        self.update(|state| {
            state.awaits_flush = false;
            if write_directly && !state.pending.is_empty() { state.send() } else { 0 }
        })
    }

    /// Tries to add a large live event without copying it, wrapped in `before` and `after`.
    pub(crate) fn offer_shared(
        &self,
        token: &SubscriptionToken,
        opcode: Opcode,
        before: &[u8],
        event: SharedEvent,
        after: &[u8],
    ) -> Delivery {
        self.offer(token, |State { pending, pending_events, .. }| {
            push_head(pending, opcode, before.len() + event.bytes().len() + after.len());
            pending.extend_from_slice(before);
            pending_events.push((pending.len(), event));
            pending.extend_from_slice(after);
            Delivery::Queued
        })
    }

    fn offer(
        &self,
        token: &SubscriptionToken,
        add: impl FnOnce(&mut State) -> Delivery,
    ) -> Delivery {
        self.update(|state| {
            if !state.is_open() || !token.is_active() {
                Delivery::Gone
            } else if state.queued_bytes() > self.bounds.live_bytes_max.min(state.queued_bytes_max)
            {
                state.has_lagging_subscriptions = true;
                Delivery::Full
            } else {
                add(state)
            }
        })
    }

    /// Stops all further output for a subscription or reconciliation that the client closed.
    pub(crate) fn end(&self, token: &SubscriptionToken) {
        let _nobody_adds = self.state.lock();
        token.0.store(false, Ordering::Relaxed);
    }

    /// Ends a subscription or reconciliation with the message `last`, unless it has already ended.
    /// The session learns of ended subscriptions through [`SendBuffer::take_ended_subscriptions`].
    pub(crate) fn end_with(
        &self,
        token: &SubscriptionToken,
        subscription: Option<SubKey>,
        last: &RelayMsg<'_>,
    ) {
        self.update(|state| {
            if state.is_open() && token.0.swap(false, Ordering::Relaxed) {
                state.push_reply(|out| push_text(out, |out| last.encode(out)));
                state.ended.extend(subscription);
            }
        });
    }

    pub(crate) fn has_space_for_results(&self) -> bool {
        let state = self.state.lock();
        let high_bytes = self.bounds.high_water_bytes.min(state.queued_bytes_max);
        !state.is_open() || state.queued_bytes() < high_bytes
    }

    /// Requests a [`ResumableProducers::jobs`] signal. Returns false if already drained or closing.
    pub(crate) fn wait_for_low_water(&self) -> bool {
        let mut state = self.state.lock();
        state.has_parked_jobs = state.is_open() && !state.is_at_low_water(&self.bounds);
        state.has_parked_jobs
    }

    /// Queues a close frame, unless already closing. Code 1005 sends no status code.
    pub(crate) fn close(&self, code: u16, reason: &str) {
        self.update(|state| {
            if state.is_open() {
                push_close(&mut state.pending, code, reason);
                state.closing = Closing::Requested;
            }
        });
        self.reader_wakeup.notify_one();
    }

    /// Closes the connection to free memory, and discards its queued frames if possible.
    pub(crate) fn shed(&self, reason: &str) {
        self.update(|state| {
            // If the writer has taken nothing, `pending` may begin in the middle of a frame.
            if state.is_open() && state.taken_bytes > 0 {
                state.drop_pending();
            }
        });
        self.close(1013, reason);
    }

    /// Sets a limit on queued bytes, in addition to the configured ones.
    pub(crate) fn set_queue_limit(&self, bytes_max: usize) {
        self.state.lock().queued_bytes_max = bytes_max;
    }

    /// How many bytes of results a job should produce per time slice.
    pub(crate) fn slice_bytes(&self) -> usize {
        SCAN_SLICE_BYTES.min(self.state.lock().queued_bytes_max)
    }

    /// Memory used by queued output. Shared events are counted pro rata.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.is_unused.load(Ordering::Relaxed) {
            return 0;
        }
        let state = self.state.lock();
        let bytes = |events: &SharedEvents| {
            events.iter().map(|(_, event)| event.shared_bytes()).sum::<usize>()
        };
        // Taken events count twice, because the writer holds a second reference.
        let events = bytes(&state.pending_events) + 2 * bytes(&state.taken_events);
        let total = state.pending.capacity() + state.taken_capacity + events;
        self.is_unused.store(total == 0 && state.is_open(), Ordering::Relaxed);
        total
    }

    /// Discards queued output and stops the writer, after the peer has disconnected.
    pub(crate) fn abandon(&self) {
        self.update(|state| {
            state.drop_pending();
            state.closing = Closing::Requested;
        });
        self.reader_wakeup.notify_one();
    }
}
