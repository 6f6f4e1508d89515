//! The frames that wait for one connection's socket.
//!
//! Everything sent to a client is put into its outbox as whole WebSocket frames, in one buffer. The
//! connection's writer takes the buffer and hands it to the socket in one call. A client that does
//! not read fills its outbox. The consequence depends on the kind of frame:
//!
//! | frames | added by | when the outbox is full |
//! |---|---|---|
//! | replies (`OK`, `NOTICE`, `CLOSED`, pongs) | session, committer | the connection is not read any more |
//! | stored events, replays | query workers | the job waits until the socket has taken enough |
//! | live events | fan-out | the subscription lags, and is resumed from the log later |
//! | the close frame | anyone, once | it goes out last, whatever waits |
//!
//! So the memory of a connection is bounded by [`OutboxBounds`] and one frame of each kind, and by
//! less where there are many connections. A large live event is not copied: all outboxes share its
//! bytes.
//!
//! Waking an idle writer for a frame costs as much as writing the frame. So the fan-out hands a
//! live event to the socket itself if nothing waits and the event has few receivers. What the
//! socket does not take waits for the writer. Jobs do the same with stored events: see `direct.rs`.
//!
//! Frames of a subscription are added under the outbox's lock, and only while its
//! [`SubscriptionToken`] is active. Ending it takes the same lock, so nothing of a closed or
//! replaced `REQ` follows its end (NIP-01).

mod direct;
mod tasks;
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

pub(crate) use self::direct::Following;
use self::tasks::ReaderPhase;
use crate::conn::send_limit::SendLimit;
use crate::limits::{
    COALESCE_BYTES_MAX, INGEST_BYTES_MAX, INGEST_SHARE_OF_CONNECTION, SCAN_SLICE_BYTES,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct OutboxBounds {
    /// Waiting bytes at which query jobs wait.
    pub(crate) results_high_bytes: usize,
    /// Waiting bytes at which these jobs and lagging subscriptions go on.
    pub(crate) low_bytes: usize,
    /// Waiting bytes above which a live event is not added and its subscription lags.
    pub(crate) live_bytes_max: usize,
    /// Waiting bytes of replies above which the reader takes no further message.
    pub(crate) reply_bytes_max: usize,
    /// Bytes of this connection's events between parser and `OK` above which the reader waits.
    pub(crate) ingest_bytes_max: usize,
}

impl OutboxBounds {
    /// Stored events stop at an eighth of what live events may fill, 128 kB by default. So a long
    /// answer leaves room for the live feed, and a thousand clients that ask for everything and
    /// read nothing take 200 MB. More does not make reading faster, as less stays in the
    /// processor's cache. A worker refills one half while the writer empties the other.
    ///
    /// Replies may fill it all: a script that reads no `OK` before it has sent 10,000 events finds
    /// little room for them in the kernel.
    pub(crate) fn new(live_bytes_max: usize) -> Self {
        Self {
            results_high_bytes: live_bytes_max / 8,
            low_bytes: live_bytes_max / 16,
            live_bytes_max,
            reply_bytes_max: live_bytes_max,
            ingest_bytes_max: INGEST_BYTES_MAX / INGEST_SHARE_OF_CONNECTION,
        }
    }
}

/// Whether a subscription may still be sent anything. Shared by all that feed it.
pub(crate) struct SubscriptionToken(AtomicBool);

impl Default for SubscriptionToken {
    fn default() -> Self {
        Self(AtomicBool::new(true))
    }
}

impl SubscriptionToken {
    /// False once the subscription was closed, replaced or ended. The outbox checks again under its
    /// lock.
    pub(crate) fn is_active(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// When a live event is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    /// By the caller, if the writer is idle.
    AtOnce,
    ByWriter,
    /// With the next frame that is not deferred, or at [`Outbox::flush`].
    Deferred,
}

/// The result of adding a live event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Offer {
    /// It waits for the writer.
    Queued,
    /// It waits, and the caller must call [`Outbox::flush`] later.
    NeedsFlush,
    /// The socket took this many bytes at once. The rest, if any, waits.
    Sent(usize),
    /// Nothing was added. [`Drained::lag`] follows.
    Full,
    /// The subscription has ended or the connection is closing.
    Gone,
}

/// The content of the outbox, as the writer finds it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    Frames,
    /// [`Outbox::filled`] tells when something waits.
    Nothing,
    /// The close frame was taken before. Nothing follows.
    Closed,
}

/// The parties that waited for room in the outbox and can continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Drained {
    pub(crate) jobs: bool,
    pub(crate) lag: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Closing {
    #[default]
    No,
    Asked,
    FrameTaken,
}

/// The bytes of a large live event, which outboxes share.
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

/// Events that belong into a buffer of frames, each with its place there.
type SharedEvents = Vec<(usize, SharedEvent)>;

#[derive(Default)]
struct State {
    /// Frames that the writer has not taken.
    pending: Vec<u8>,
    pending_events: SharedEvents,
    /// Bytes that the writer took and the socket did not.
    taken_bytes: usize,
    /// Of the buffer that they are in.
    taken_capacity: usize,
    taken_events: SharedEvents,
    /// The present limit for waiting bytes, if it is below that of the bounds.
    waiting_bytes_max: usize,
    /// The bytes of `pending` and of the taken buffer that are replies.
    reply_bytes: usize,
    taken_reply_bytes: usize,
    ingest_bytes: usize,
    closing: Closing,
    reader: ReaderPhase,
    is_writer_idle: bool,
    /// The last change added a frame for which the writer is not woken.
    is_deferred: bool,
    /// [`Offer::NeedsFlush`] was returned, and the flush has not come yet.
    awaits_flush: bool,
    /// Whether the socket took something since the last look.
    was_sent: bool,
    sent_bytes: u64,
    does_reader_wait: bool,
    do_jobs_wait: bool,
    does_lag_wait: bool,
    ended: Vec<SubKey>,
    socket: Option<Arc<OwnedWriteHalf>>,
    /// A job has taken `socket`, and writes without the lock.
    is_socket_lent: bool,
    /// The bytes of such writes that the metrics do not have yet.
    direct_bytes: u32,
    following: Following,
    send_limit: Option<Arc<SendLimit>>,
}

pub(crate) struct Outbox {
    state: Mutex<State>,
    /// The same for all connections.
    bounds: Arc<OutboxBounds>,
    /// Set while it is open and holds no memory, from one look to the next change. Written under the
    /// lock and read without it: most of many thousand outboxes are so at each look.
    is_unused: AtomicBool,
    filled: Notify,
    reader_may_go_on: Notify,
}

fn event_bytes(events: &SharedEvents) -> usize {
    events.iter().map(|(_, event)| event.bytes().len()).sum()
}

impl State {
    fn waiting_bytes(&self) -> usize {
        self.pending.len() + event_bytes(&self.pending_events) + self.taken_bytes
    }

    fn is_low(&self, bounds: &OutboxBounds) -> bool {
        self.waiting_bytes() <= bounds.low_bytes.min(self.waiting_bytes_max / 2)
    }

    fn drop_pending(&mut self) {
        self.pending = Vec::new();
        self.pending_events = Vec::new();
        self.reply_bytes = 0;
    }

    fn is_open(&self) -> bool {
        self.closing == Closing::No
    }

    fn may_reader_go_on(&self, bounds: &OutboxBounds) -> bool {
        let replies = self.reply_bytes + self.taken_reply_bytes;
        let replies_max = bounds.reply_bytes_max.min(self.waiting_bytes_max);
        !self.is_open()
            || self.reader != ReaderPhase::Running
            || (replies <= replies_max && self.ingest_bytes <= bounds.ingest_bytes_max)
    }

    /// True if the reader waits and has to be woken.
    fn take_waiting_reader(&mut self, bounds: &OutboxBounds) -> bool {
        let wake = self.does_reader_wait && self.may_reader_go_on(bounds);
        self.does_reader_wait &= !wake;
        wake
    }

    /// Hands what waits to the socket of an idle writer, and returns how many bytes it took. The
    /// writer finds out what is wrong with a broken socket.
    fn send(&mut self) -> usize {
        let is_paid =
            || self.send_limit.as_ref().is_none_or(|limit| limit.try_pay(self.pending.len()));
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

/// For those who add frames.
impl Outbox {
    pub(super) fn new(bounds: impl Into<Arc<OutboxBounds>>) -> Self {
        Self {
            state: Mutex::new(State { waiting_bytes_max: usize::MAX, ..State::default() }),
            bounds: bounds.into(),
            is_unused: AtomicBool::new(false),
            filled: Notify::new(),
            reader_may_go_on: Notify::new(),
        }
    }

    /// Frames that the limit does not allow at once are left to the writer.
    pub(super) fn with_send_limit(mut self, limit: Option<Arc<SendLimit>>) -> Self {
        self.state.get_mut().send_limit = limit;
        self
    }

    /// Changes the state, and wakes the writer if that gave it something to do.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        self.is_unused.store(false, Ordering::Relaxed);
        let out = change(&mut state);
        let has_work = !state.pending.is_empty() || state.closing == Closing::Asked;
        let is_deferred = mem::take(&mut state.is_deferred);
        let wake = has_work && !is_deferred && mem::take(&mut state.is_writer_idle);
        drop(state);
        if wake {
            self.filled.notify_one();
        }
        out
    }

    fn add_reply(&self, add: impl FnOnce(&mut Vec<u8>)) {
        self.change(|state| state.push_reply(add));
    }

    /// Adds a reply. It is never refused: the reader waits for [`Outbox::reader_room`] before each
    /// message, so what is under way is bounded.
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

    /// Adds and empties frames of stored events. False if the subscription has ended or the
    /// connection is closing.
    pub(crate) fn results(&self, token: &SubscriptionToken, frames: &mut Vec<u8>) -> bool {
        self.change(|state| {
            if !state.is_open() || !token.is_active() {
                frames.clear();
                return false;
            }
            // The worker keeps a buffer that is mostly empty.
            if state.pending.is_empty() && frames.capacity() <= 2 * frames.len() {
                mem::swap(&mut state.pending, frames);
            } else {
                state.pending.append(frames);
            }
            true
        })
    }

    /// Offers a live event as the parts of one message.
    pub(crate) fn live(
        &self,
        token: &SubscriptionToken,
        opcode: Opcode,
        parts: &[&[u8]],
        flush: Flush,
    ) -> Offer {
        self.offer(token, |state| {
            push_frame(&mut state.pending, opcode, parts);
            state.is_deferred = flush == Flush::Deferred
                && state.is_writer_idle
                && state.pending.len() < COALESCE_BYTES_MAX
                && state.is_low(&self.bounds);
            match if flush == Flush::AtOnce { state.send() } else { 0 } {
                0 if state.is_deferred && !mem::replace(&mut state.awaits_flush, true) => {
                    Offer::NeedsFlush
                }
                0 => Offer::Queued,
                sent => Offer::Sent(sent),
            }
        })
    }

    /// Writes deferred frames, or wakes the writer for them. Returns the bytes that were written.
    pub(crate) fn flush(&self, at_once: bool) -> usize {
        self.change(|state| {
            state.awaits_flush = false;
            if at_once && !state.pending.is_empty() { state.send() } else { 0 }
        })
    }

    /// Offers a large live event between `before` and `after`, without a copy of it.
    pub(crate) fn live_shared(
        &self,
        token: &SubscriptionToken,
        opcode: Opcode,
        before: &[u8],
        event: SharedEvent,
        after: &[u8],
    ) -> Offer {
        self.offer(token, |State { pending, pending_events, .. }| {
            push_head(pending, opcode, before.len() + event.bytes().len() + after.len());
            pending.extend_from_slice(before);
            pending_events.push((pending.len(), event));
            pending.extend_from_slice(after);
            Offer::Queued
        })
    }

    fn offer(&self, token: &SubscriptionToken, add: impl FnOnce(&mut State) -> Offer) -> Offer {
        self.change(|state| {
            if !state.is_open() || !token.is_active() {
                Offer::Gone
            } else if state.waiting_bytes()
                > self.bounds.live_bytes_max.min(state.waiting_bytes_max)
            {
                state.does_lag_wait = true;
                Offer::Full
            } else {
                add(state)
            }
        })
    }

    /// Ends a subscription or reconciliation that the client closed. Nothing of it is added
    /// afterwards.
    pub(crate) fn end(&self, token: &SubscriptionToken) {
        let _nobody_adds = self.state.lock();
        token.0.store(false, Ordering::Relaxed);
    }

    /// Ends a subscription or reconciliation with its last message, unless it has ended. The
    /// session learns of an ended subscription through [`Outbox::take_ended`].
    pub(crate) fn end_with(
        &self,
        token: &SubscriptionToken,
        subscription: Option<SubKey>,
        last: &RelayMsg<'_>,
    ) {
        self.change(|state| {
            if state.is_open() && token.0.swap(false, Ordering::Relaxed) {
                state.push_reply(|out| push_text(out, |out| last.encode(out)));
                state.ended.extend(subscription);
            }
        });
    }

    pub(crate) fn has_results_room(&self) -> bool {
        let state = self.state.lock();
        let high_bytes = self.bounds.results_high_bytes.min(state.waiting_bytes_max);
        !state.is_open() || state.waiting_bytes() < high_bytes
    }

    /// Makes a query job wait for [`Drained::jobs`]. False if the outbox is at low water already.
    pub(crate) fn wait_for_low_water(&self) -> bool {
        let mut state = self.state.lock();
        state.do_jobs_wait = state.is_open() && !state.is_low(&self.bounds);
        state.do_jobs_wait
    }

    /// Closes the connection once what waits was written. Only the first close counts. 1005 stands
    /// for no code.
    pub(crate) fn close(&self, code: u16, reason: &str) {
        self.change(|state| {
            if state.is_open() {
                push_close(&mut state.pending, code, reason);
                state.closing = Closing::Asked;
            }
        });
        self.reader_may_go_on.notify_one();
    }

    /// Closes the connection without writing what waits, because of the memory that it takes.
    pub(crate) fn shed(&self, reason: &str) {
        self.change(|state| {
            // If the writer has taken nothing, `pending` may begin in the middle of a frame.
            if state.is_open() && state.taken_bytes > 0 {
                state.drop_pending();
            }
        });
        self.close(1013, reason);
    }

    /// From now on this much may wait, if the bounds do not say less.
    pub(crate) fn bound_waiting(&self, bytes_max: usize) {
        self.state.lock().waiting_bytes_max = bytes_max;
    }

    /// How many bytes of results to add at once.
    pub(crate) fn slice_bytes(&self) -> usize {
        SCAN_SLICE_BYTES.min(self.state.lock().waiting_bytes_max)
    }

    /// Memory of what waits. Of an event that others hold as well it counts a share.
    pub(crate) fn memory_bytes(&self) -> usize {
        if self.is_unused.load(Ordering::Relaxed) {
            return 0;
        }
        let state = self.state.lock();
        let bytes = |events: &SharedEvents| {
            events.iter().map(|(_, event)| event.shared_bytes()).sum::<usize>()
        };
        // The writer holds what it took as well.
        let events = bytes(&state.pending_events) + 2 * bytes(&state.taken_events);
        let total = state.pending.capacity() + state.taken_capacity + events;
        self.is_unused.store(total == 0 && state.is_open(), Ordering::Relaxed);
        total
    }

    /// Drops what waits: the peer is gone.
    pub(crate) fn abandon(&self) {
        self.change(|state| {
            state.drop_pending();
            state.closing = Closing::Asked;
        });
        self.reader_may_go_on.notify_one();
    }
}
