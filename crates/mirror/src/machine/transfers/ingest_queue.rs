//! The queue of downloaded events awaiting a local outcome. Requests are limited to its free
//! capacity, and live events are limited by backpressure on the socket.

use std::collections::{HashMap, VecDeque};

use zeolite_proto::{Event, EventId, Kind};

use crate::machine::limits::INGEST_BYTES_MAX;
use crate::machine::peer::Capacity;
use crate::machine::plan::window::ChunkKey;
use crate::machine::sync_state::coverage::Ticket;
use crate::machine::sync_state::rejections::Rejected;

/// How an event was downloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum Origin {
    /// Fetched by id after a comparison. The catch-up waits for its outcome.
    Fetched,
    /// Received in a page, so possibly a duplicate. The catch-up waits for its outcome.
    Paged(ChunkKey),
    /// Received through the live subscription.
    Live,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct Entry {
    pub origin: Origin,
    pub author: u64,
    pub kind: Kind,
    pub created_at: u64,
    bytes: usize,
    /// The earliest barrier that cannot complete until this event has an outcome.
    ticket: Ticket,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct IngestQueue {
    events_max: usize,
    pending: Vec<Event>,
    awaiting_outcome: HashMap<EventId, Entry>,
    bytes: usize,
    /// The number of pending events that the catch-up waits for.
    catch_up_events: usize,
    /// Pending event counts between consecutive barriers, starting at `oldest`.
    by_ticket: VecDeque<usize>,
    oldest: Ticket,
}

impl IngestQueue {
    pub(super) fn new(events_max: usize) -> Self {
        Self { events_max, by_ticket: VecDeque::from([0]), ..Self::default() }
    }

    /// Adds an event, unless it is already pending.
    pub(super) fn push(&mut self, event: Event, origin: Origin) {
        let id = event.id();
        if self.await_if_pending(&id, origin) {
            return;
        }
        let last = self.by_ticket.len() - 1;
        let ticket = Ticket(self.oldest.0 + last as u64);
        let bytes = event.record_bytes();
        let entry = Entry {
            origin,
            author: Rejected::author_prefix(&event),
            kind: event.kind(),
            created_at: event.created_at().0,
            bytes,
            ticket,
        };
        self.awaiting_outcome.insert(id, entry);
        self.by_ticket[last] += 1;
        self.bytes += bytes;
        self.catch_up_events += usize::from(origin != Origin::Live);
        self.pending.push(event);
    }

    /// Returns whether the event is queued. If so, the catch-up awaits it unless `origin` is live.
    pub(super) fn await_if_pending(&mut self, id: &EventId, origin: Origin) -> bool {
        let Some(entry) = self.awaiting_outcome.get_mut(id) else { return false };
        if origin != Origin::Live && entry.origin == Origin::Live {
            entry.origin = origin;
            self.catch_up_events += 1;
        }
        true
    }

    pub(super) fn contains(&self, id: &EventId) -> bool {
        self.awaiting_outcome.contains_key(id)
    }

    pub(in crate::machine) fn is_live(&self, id: &EventId) -> bool {
        self.awaiting_outcome.get(id).is_some_and(|entry| entry.origin == Origin::Live)
    }

    /// Removes an event once it has an outcome. Returns `None` if it was not pending.
    pub(super) fn remove(&mut self, id: &EventId) -> Option<Entry> {
        let entry = self.awaiting_outcome.remove(id)?;
        self.bytes -= entry.bytes;
        self.catch_up_events -= usize::from(entry.origin != Origin::Live);
        self.by_ticket[(entry.ticket.0 - self.oldest.0) as usize] -= 1;
        self.drop_completed_tickets();
        Some(entry)
    }

    fn drop_completed_tickets(&mut self) {
        while self.by_ticket.len() > 1 && self.by_ticket[0] == 0 {
            self.by_ticket.pop_front();
            self.oldest.0 += 1;
        }
    }

    pub(in crate::machine) fn take_ticket(&mut self) -> Ticket {
        self.by_ticket.push_back(0);
        let ticket = Ticket(self.oldest.0 + self.by_ticket.len() as u64 - 2);
        self.drop_completed_tickets();
        ticket
    }

    /// The oldest incomplete ticket.
    pub(in crate::machine) fn oldest_ticket(&self) -> Ticket {
        self.oldest
    }

    /// Takes the events added since the last call.
    pub(in crate::machine) fn take_pending(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.pending)
    }

    /// Whether the catch-up waits for the outcome of an event.
    pub(in crate::machine) fn is_awaited(&self) -> bool {
        self.catch_up_events > 0
    }

    /// Releases excess capacity after a catch-up.
    pub(in crate::machine) fn shrink(&mut self) {
        self.awaiting_outcome.shrink_to_fit();
    }

    /// The free capacity. Requests stop at the limits, and socket reads at twice the limits.
    /// `share_bytes` is the machine's share of a pool's memory.
    pub(super) fn capacity(&self, share_bytes: usize) -> Capacity {
        let events = self.awaiting_outcome.len();
        let bytes_max = INGEST_BYTES_MAX.min(share_bytes).max(1);
        let has_bytes = self.bytes < bytes_max;
        Capacity {
            events: if has_bytes { self.events_max.saturating_sub(events) } else { 0 },
            bytes: share_bytes.saturating_sub(self.bytes),
            is_empty: events == 0,
            may_read_socket: events < 2 * self.events_max && self.bytes < 2 * bytes_max,
        }
    }
}
