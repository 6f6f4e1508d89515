//! Sending events to a relay, paced by its `OK`s.

mod answers;
mod ephemerals;
mod loss_tracker;
mod missing_ok;
mod shared_throttle;
#[cfg(test)]
mod tests;
mod throttle;

use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

use zeolite_proto::{Event, EventId, Kind, TagStr, Timestamp};

use self::ephemerals::EphemeralSender;
use self::loss_tracker::LossTracker;
pub use self::loss_tracker::SizeBound;
use self::missing_ok::RESEND_TIMEOUT;
pub use self::shared_throttle::clock_origin;
use self::shared_throttle::{Load, SharedThrottle};
use crate::address::RelayAddress;
use crate::client::{Action, Client};
use crate::learned_limits::LearnedLimits;
use crate::limits::QUEUED_EVENTS_MAX;

/// The initial in-flight window. Each `OK` grows it by one; the [`SharedThrottle`] may allow fewer.
const INITIAL_IN_FLIGHT_MAX: usize = 8;

/// After a backoff this long, queued events are reloaded in case they have been deleted.
const RELOAD_EVENTS_AFTER: Duration = Duration::from_secs(60);

/// Maximum number of events per read from the local store.
const READ_IDS_MAX: usize = 512;

/// Maximum bytes per read from the local store. This allows 2 kB per event, three times the typical
/// size.
const READ_BYTES_MAX: usize = 1 << 20;

/// Queue and in-flight limits for an [`Upload`].
#[derive(Clone, Copy, Debug, Default)]
pub struct UploadLimits {
    /// Maximum number of queued ids whose events have not been loaded yet.
    pub waiting_ids_max: usize,
    /// Maximum number of events awaiting an `OK`.
    pub send_events_max: usize,
    /// Maximum total record size of the events that are in flight or ready to send.
    pub send_bytes_max: usize,
}

/// Why an event is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UploadReason {
    /// A sync pass found that the relay is missing the event.
    CatchUp,
    /// The event is new.
    Live,
}

/// The final result of uploading an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadOutcome {
    Accepted,
    Duplicate,
    /// The relay rejected the event as outdated or as a duplicate.
    Superseded,
    /// The relay or the policy plugin rejected the event.
    Refused(String),
    /// The message exceeds the relay's size limit. `text` comes from the relay's `OK`, if any.
    TooLarge {
        bytes: usize,
        text: Option<String>,
    },
    /// The upload failed, but may succeed later.
    Failed(String),
    /// The relay requires authentication for this event, and possibly for all events.
    Barred(String),
    /// Not sent, because only its author may publish it (NIP-70 or an auth event).
    Protected,
    /// The event could not be loaded from the local store.
    Unread,
}

#[derive(Debug)]
pub enum UploadEvent {
    /// An event was sent or resent.
    Sent,
    Done {
        id: EventId,
        why_sent: UploadReason,
        outcome: UploadOutcome,
    },
    EphemeralAnswered(UploadOutcome),
    EphemeralDropped,
}

/// An event that is queued or awaiting its `OK`.
#[derive(Debug)]
struct PendingEvent {
    event: Event,
    why_sent: UploadReason,
    /// Whether the event waits behind live ones.
    is_backlog: bool,
    sent_at: Duration,
    /// The event's position in the send order.
    sequence: u64,
    /// The size of the `EVENT` message, set when it is sent.
    bytes: usize,
    /// Transient failures so far. A repeat counts only if another event was accepted in between.
    failures: u8,
    /// The upload's count of accepted events when this event last failed.
    accepted_at_last_failure: Option<u64>,
    /// The `NOTICE` that last arrived instead of this event's `OK`.
    notice: Option<String>,
    /// Whether this is an already accepted event, resent only to check that the relay works.
    is_canary: bool,
}

impl PendingEvent {
    fn new(event: Event, why_sent: UploadReason) -> Self {
        Self {
            event,
            why_sent,
            is_backlog: why_sent == UploadReason::CatchUp,
            sent_at: Duration::ZERO,
            sequence: 0,
            bytes: 0,
            failures: 0,
            accepted_at_last_failure: None,
            notice: None,
            is_canary: false,
        }
    }
}

/// Whether the relay is currently acknowledging events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RelayHealth {
    #[default]
    Unknown,
    /// No `OK` has arrived since the last disconnect or dropped event.
    Suspect,
    Responsive,
}

#[derive(Debug, Default)]
pub struct Upload {
    limits: UploadLimits,
    /// Ids whose events have yet to be loaded from the local store.
    queued_ids: VecDeque<EventId>,
    /// Ids whose events are being loaded.
    loading_ids: HashSet<EventId>,
    ready: VecDeque<PendingEvent>,
    in_flight: HashMap<EventId, PendingEvent>,
    /// Every id without an outcome, mapped to whether the current catch-up waits for it.
    pending_ids: HashMap<EventId, bool>,
    /// Bytes of the records in `ready` and `in_flight`.
    bytes: usize,
    /// How many pending events the current catch-up waits for.
    catch_up_events: usize,
    /// The congestion window. It grows with each `OK`, and shrinks on relay errors and disconnects.
    in_flight_max: usize,
    /// Whether one event is being sent in isolation, so that a disconnect can be attributed to it.
    is_isolating: bool,
    /// A notice received for the isolated event, and the deadline for that event's `OK`.
    isolation_notice: Option<(Duration, String)>,
    /// The resend cutoff: the send time of the newest event that was acknowledged, or that was sent
    /// just after the handshake.
    last_acked_sent_at: Duration,
    /// When to resend older unacknowledged events. Each `OK` postpones this.
    resend_at: Option<Duration>,
    sent_count: u64,
    throttle: SharedThrottle,
    /// For each kind, the `created_at` and message of a "too old" rejection without an event id. Older
    /// events are not sent, since each would cost a connection.
    age_cutoffs: HashMap<Kind, (Timestamp, String)>,
    ignores_age_cutoffs: bool,
    reconnect_reason: Option<String>,
    loss_tracker: LossTracker,
    health: RelayHealth,
    /// The smallest accepted event, which is resent to check that the relay works.
    canary: Option<Event>,
    /// How many consecutive events have been blamed for a disconnect or a missing `OK`.
    blamed_streak: u32,
    notice_only_streak: u32,
    accepted_count: u64,
    /// The outcome to give all remaining events, once the relay has proved to accept none.
    abort_outcome: Option<UploadOutcome>,
    /// A lasting relay error fails only the events that get it, since no later pass sends the others.
    pub(crate) tries_every_event: bool,
    ephemerals: EphemeralSender,
    updates: VecDeque<(UploadEvent, Option<Event>)>,
}

impl Upload {
    pub fn new(limits: UploadLimits, jitter: f64) -> Self {
        Self {
            limits,
            in_flight_max: INITIAL_IN_FLIGHT_MAX.min(limits.send_events_max),
            ephemerals: EphemeralSender::new(limits, jitter),
            ..Self::default()
        }
    }

    /// Shares the slow start and the rate limit backoff with all other uploads of this process to the same
    /// relay. Call it before queueing events, and give the [`Client`] the time since [`clock_origin`].
    pub fn share_throttle(&mut self, relay: &RelayAddress) {
        self.throttle = SharedThrottle::of(relay);
    }

    /// Sends every event, even if the relay is certain to reject it for its age.
    pub fn ignoring_age_cutoffs(self, ignores_age_cutoffs: bool) -> Self {
        Self { ignores_age_cutoffs, ..self }
    }

    /// Takes the next update. An [`UploadEvent::Done`] comes with its event, if that was ready to
    /// be sent.
    pub fn poll_with_event(&mut self) -> Option<(UploadEvent, Option<Event>)> {
        self.updates.pop_front()
    }

    /// Queues an id whose event will be loaded and sent. Returns false if the queue is full.
    pub fn push(&mut self, id: EventId) -> bool {
        if let Some(is_awaited) = self.pending_ids.get_mut(&id) {
            self.catch_up_events += usize::from(!std::mem::replace(is_awaited, true));
            return true;
        }
        let has_room = self.queued_ids.len() < self.limits.waiting_ids_max;
        if has_room {
            self.pending_ids.insert(id, true);
            self.catch_up_events += 1;
            self.queued_ids.push_back(id);
        }
        has_room
    }

    /// Queues a live event, which no catch-up waits for. The caller must apply backpressure.
    pub fn push_event(&mut self, event: Event) {
        self.push_loaded(PendingEvent::new(event, UploadReason::Live));
    }

    /// Like [`Self::push_event`], for an event that may wait behind the live ones.
    pub fn push_backlog(&mut self, event: Event) {
        self.push_loaded(PendingEvent {
            is_backlog: true,
            ..PendingEvent::new(event, UploadReason::Live)
        });
    }

    fn push_loaded(&mut self, pending: PendingEvent) {
        if !self.is_sending(&pending.event.id()) {
            self.pending_ids.insert(pending.event.id(), false);
            self.enqueue(pending);
        }
    }

    /// Sends an ephemeral event immediately, or drops it. Returns whether it was sent.
    pub fn send_ephemeral(&mut self, event: &Event, client: &mut Client) -> bool {
        if !may_republish(event) {
            return false;
        }
        let is_sent = self.abort_outcome.is_none()
            && self.throttle.pause_left(client.now()).is_zero()
            && self.size_bound(event.json().len(), client.known()).is_none()
            && self.ephemerals.send(event, client);
        let update = if is_sent { UploadEvent::Sent } else { UploadEvent::EphemeralDropped };
        self.updates.push_back((update, None));
        is_sent
    }

    /// Whether the send queue is below its count and size limits, each multiplied by `times`.
    pub fn has_room(&self, times: usize) -> bool {
        self.ready.len() < times * QUEUED_EVENTS_MAX
            && self.bytes < times * self.limits.send_bytes_max
    }

    fn enqueue(&mut self, pending: PendingEvent) {
        if !may_republish(&pending.event) {
            return self.report_outcome(
                pending.event.id(),
                pending.why_sent,
                UploadOutcome::Protected,
                Some(pending.event),
            );
        }
        self.bytes += pending.event.record_bytes();
        self.wait_in_line(pending);
    }

    /// Queues an event last, but a live one ahead of the backlog.
    fn wait_in_line(&mut self, pending: PendingEvent) {
        let ahead = self.ready.iter().rposition(|other| pending.is_backlog || !other.is_backlog);
        self.ready.insert(ahead.map_or(0, |at| at + 1), pending);
    }

    /// Handles the result of [`Action::ReadEvents`]. `found` may cover only a prefix of `ids`.
    pub fn take_read(&mut self, ids: &[EventId], found: Vec<Option<Event>>) {
        let (read, unread) = ids.split_at(found.len());
        for id in unread.iter().rev().filter(|id| self.loading_ids.remove(*id)) {
            self.queued_ids.push_front(*id);
        }
        for (id, event) in read.iter().zip(found) {
            match event {
                _ if !self.loading_ids.remove(id) => {}
                Some(event) => self.enqueue(PendingEvent::new(event, UploadReason::CatchUp)),
                None => {
                    self.report_outcome(*id, UploadReason::CatchUp, UploadOutcome::Unread, None)
                }
            }
        }
    }

    fn report_outcome(
        &mut self,
        id: EventId,
        why_sent: UploadReason,
        outcome: UploadOutcome,
        event: Option<Event>,
    ) {
        self.catch_up_events -= usize::from(self.pending_ids.remove(&id) == Some(true));
        self.loss_tracker.forget(&id);
        if self.pending_ids.is_empty() {
            self.throttle.release(Load::default());
        }
        self.updates.push_back((UploadEvent::Done { id, why_sent, outcome }, event));
    }

    fn complete_event(
        &mut self,
        pending: &PendingEvent,
        outcome: UploadOutcome,
        client: &mut Client,
    ) {
        client.note_gain();
        self.bytes -= pending.event.record_bytes();
        self.report_outcome(
            pending.event.id(),
            pending.why_sent,
            outcome,
            Some(pending.event.clone()),
        );
    }

    pub fn is_sending(&self, id: &EventId) -> bool {
        self.pending_ids.contains_key(id)
    }

    /// Whether no event is pending, and every outcome has been polled.
    pub fn is_idle(&self) -> bool {
        self.pending_ids.is_empty() && self.updates.is_empty()
    }

    pub(crate) fn size_bound(&self, bytes: usize, known: &LearnedLimits) -> Option<SizeBound> {
        self.loss_tracker.size_bound(bytes, known)
    }

    pub fn is_asking(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub fn catch_up_events(&self) -> usize {
        self.catch_up_events
    }

    /// Whether the relay has rate-limited the current burst of events.
    pub fn is_throttled(&self) -> bool {
        !self.pending_ids.is_empty() && self.throttle.is_rate_limited()
    }

    /// The estimated time to send all pending events, once the relay's rate limit is known.
    pub fn time_left(&self) -> Option<Duration> {
        self.throttle.time_for(self.pending_ids.len()).filter(|_| !self.pending_ids.is_empty())
    }

    /// Whether the relay has proved to accept no events, so that all fail until [`Self::renew`].
    pub fn has_given_up(&self) -> bool {
        self.abort_outcome.is_some()
    }

    /// Clears the failure state, so that uploads to this relay are attempted again.
    pub fn renew(&mut self) {
        self.abort_outcome = None;
        self.age_cutoffs.clear();
        self.blamed_streak = 0;
        self.notice_only_streak = 0;
    }

    /// Discards the queued ids whose events have not been loaded yet.
    pub fn clear_waiting(&mut self) {
        for id in self.queued_ids.drain(..).chain(self.loading_ids.drain()) {
            self.pending_ids.remove(&id);
            self.catch_up_events -= 1;
        }
    }

    /// Discards all pending events.
    pub fn clear(&mut self) {
        self.clear_waiting();
        self.ready.clear();
        self.in_flight.clear();
        self.pending_ids.clear();
        self.throttle.release(Load::default());
        self.bytes = 0;
        self.catch_up_events = 0;
    }

    /// Handles expired timers, then sends and loads as many events as the limits allow.
    pub fn pump(&mut self, client: &mut Client) {
        self.expire_isolated_event(client);
        self.resend_unacked(client);
        if let Some(outcome) = self.abort_outcome.clone() {
            for id in std::mem::take(&mut self.queued_ids) {
                self.report_outcome(id, UploadReason::CatchUp, outcome.clone(), None);
            }
            for pending in std::mem::take(&mut self.ready) {
                self.complete_event(&pending, outcome.clone(), client);
            }
            return;
        }
        self.is_isolating &= self.is_asking();
        let in_flight_max = self.throttle.reserve(self.load(client), client.now());
        self.send_ready(in_flight_max, client);
        self.throttle.release(self.load(client));
        match self.throttle.pause_left(client.now()) {
            Duration::ZERO => self.prefetch(client),
            pause if pause >= RELOAD_EVENTS_AFTER => self.unload(),
            _ => {}
        }
    }

    fn load(&self, client: &Client) -> Load {
        let in_flight = self.in_flight.len();
        let slots = if client.may_send() && !self.is_isolating { self.in_flight_max } else { 0 };
        let ready = self.ready.len().min(slots.saturating_sub(in_flight));
        Load { pending: self.pending_ids.len(), in_flight, ready }
    }

    /// Puts the loaded events of a catch-up back into the queue of ids.
    fn unload(&mut self) {
        for pending in std::mem::take(&mut self.ready).into_iter().rev() {
            if pending.why_sent == UploadReason::Live {
                self.ready.push_front(pending);
            } else {
                self.bytes -= pending.event.record_bytes();
                self.queued_ids.push_front(pending.event.id());
            }
        }
    }

    fn send_ready(&mut self, in_flight_max: usize, client: &mut Client) {
        while client.may_send()
            && !self.is_isolating
            && self.in_flight.len() < in_flight_max
            && let Some(pending) = self.ready.pop_front()
        {
            if let Some((until, text)) = self.age_cutoffs.get(&pending.event.kind())
                && pending.event.created_at() <= *until
            {
                self.complete_event(&pending, UploadOutcome::Refused(text.clone()), client);
                continue;
            }
            let id = pending.event.id();
            let message = pending.event.message();
            if self.size_bound(message.len(), client.known()).is_some() {
                self.complete_event(
                    &pending,
                    UploadOutcome::TooLarge { bytes: message.len(), text: None },
                    client,
                );
                continue;
            }
            let needs_isolation =
                self.loss_tracker.needs_isolation(&id, message.len(), client.known());
            if needs_isolation && self.is_asking() {
                return self.ready.push_front(pending);
            }
            // After a disconnect or a dropped event, the first event doubles as a health check.
            let is_suspect = self.health == RelayHealth::Suspect;
            self.is_isolating = needs_isolation || (is_suspect && self.notice_only_streak > 0);
            if needs_isolation
                && is_suspect
                && let Some(canary) = self.canary.clone().filter(|canary| canary.id() != id)
            {
                self.ready.push_front(pending);
                let message = canary.message();
                let canary = PendingEvent {
                    is_canary: true,
                    ..PendingEvent::new(canary, UploadReason::Live)
                };
                return self.put_in_flight(canary, message, client);
            }
            self.put_in_flight(pending, message, client);
            self.updates.push_back((UploadEvent::Sent, None));
        }
    }

    fn put_in_flight(&mut self, mut pending: PendingEvent, message: String, client: &mut Client) {
        self.sent_count += 1;
        pending.sequence = self.sent_count;
        if self.health != RelayHealth::Responsive
            && client.now() < client.connected_at + RESEND_TIMEOUT
        {
            // Some relays drop messages right after the handshake, so schedule a resend.
            self.resend_at = Some(client.now() + 2 * RESEND_TIMEOUT);
            self.last_acked_sent_at = client.now();
        }
        pending.sent_at = client.now();
        pending.bytes = message.len();
        client.send(message);
        self.in_flight.insert(pending.event.id(), pending);
    }

    /// Prefetches events from the local store, to keep about one in-flight window ready.
    fn prefetch(&mut self, client: &mut Client) {
        // Upper bound on the bytes that pending reads return, ignoring each read's last event.
        let bytes_max = |ids: usize| ids.div_ceil(READ_IDS_MAX) * READ_BYTES_MAX;
        let held_max = self.limits.send_bytes_max.saturating_sub(READ_BYTES_MAX);
        while !self.queued_ids.is_empty()
            && self.bytes + bytes_max(self.loading_ids.len()) <= held_max
            && self.ready.len() + self.loading_ids.len() < self.in_flight_max
        {
            let count = READ_IDS_MAX.min(self.queued_ids.len());
            let ids: Vec<EventId> = self.queued_ids.drain(..count).collect();
            self.loading_ids.extend(ids.iter().copied());
            client.push_action(Action::ReadEvents { ids, bytes_max: READ_BYTES_MAX });
        }
    }
}

/// Whether a third party may publish this event. Auth events and NIP-70 protected events are
/// excluded.
fn may_republish(event: &Event) -> bool {
    let view = event.view();
    let mut tags = view.tags();
    view.kind() != Kind::AUTH && !tags.any(|tag| tag.name() == Some(TagStr::Text(b"-")))
}
