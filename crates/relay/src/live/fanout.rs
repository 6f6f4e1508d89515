//! Delivers each admitted event to the matching subscriptions. It starts no threads and reads no
//! clock.
//!
//! The fan-out tracks the newest admitted `Seq` (the *cursor*), and keeps a filter index of all
//! subscriptions. It also buffers recent events, to cover the gap between a query's ceiling and the
//! moment when its subscription is attached.
//!
//! The work per client is limited, because all other clients wait for it. If a subscription has
//! missed many events, or an event costs too much for its connection, a query worker replays the
//! log for it instead.
//!
//! ```text
//!         attach(stored_seq)
//!                  |  missed much: Replaying from the log
//!                  v  <---------------------------------------+
//!   has all up to the cursor: Live ---- buffer full ----> Lagging -----+ buffer drained
//!                              |                            | too far behind, or too long
//!                              |                            v
//!                              |                          CLOSED "error: too slow"
//!                              +---- too much work ----> HeldBack -----> as after a lag, at a tick
//! ```
//!
//! *Invariant:* a `Live` subscription has received every matching event up to the cursor. It can be
//! ahead of the cursor, because its query may have seen admitted events that have not reached the
//! fan-out yet.

mod catch_up;
mod coalesce;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rustc_hash::FxBuildHasher;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use zeolite_filter_index::{FilterIndex, Handle};
use zeolite_proto::{Event, Matcher, PrivateKinds, Recipients, Seq};
use zeolite_search::{Document, SearchKinds, TOKENISER_WALKS};
use zeolite_session::SubKey;

pub(crate) use self::coalesce::Coalescer;
use super::deferred_attach::FanoutPosition;
use crate::conn::ConnId;
use crate::conn::send_buffer::{Delivery, Flush};
use crate::limits::{
    DELIVERY_COST_STEPS, DIRECT_WRITE_EVENTS_MAX, INLINE_EVENTS_MAX, PRIORITY_RECIPIENTS_MAX,
    TOKENISED_BYTES_PER_TICK_MAX, UNINDEX_ENTRIES_PER_STEP,
};
use crate::live::recent_events::{RecentEphemerals, RecentEvents};
use crate::live::subscription::{Broadcast, Subscription};
use crate::metrics::activity::EventArrival;

/// Messages to the fan-out thread. If its inbox is full, the sender waits, but only briefly, since
/// the fan-out never blocks.
#[derive(Debug)]
pub(crate) enum FanoutInput {
    /// From the admitter, in the order of their `Seq`. Receipts are for the metrics.
    Admitted(Arc<[(Seq, Event)]>, Vec<EventArrival>),
    /// From the admitter. Ephemeral events are numbered in their order.
    Ephemeral { number: u64, event: Event, is_from_node: bool, receipts: Vec<EventArrival> },
    /// From the admitter: a commit failed, and events after this one are lost.
    RolledBack(Seq),
    /// From a query worker: a subscription was given everything up to `stored_seq`, and `EOSE`.
    Attach {
        subscription: Arc<Subscription>,
        stored_seq: Seq,
        /// The number of the newest ephemeral event when the `REQ` arrived.
        ephemeral_seq: u64,
    },
    /// From a query worker: a [`Replay`] has reached this `Seq`.
    Replayed { conn: ConnId, key: SubKey, reached: Seq },
    /// From a connection's writer: the send buffer was full and has drained.
    Drained(ConnId),
    /// From a connection's reader: the subscription was closed or replaced.
    Detach(ConnId, SubKey),
    /// From a connection's writer: the connection is gone.
    Disconnect(ConnId),
    /// From a resumed reader, after attaching: its share of the permits that keep ingest paused.
    Resumed(Arc<[OwnedSemaphorePermit]>),
    /// Once a second: the time since start.
    Tick(Duration),
}

impl FanoutInput {
    pub(super) fn is_from_admitter(&self) -> bool {
        matches!(self, Self::Admitted(..) | Self::Ephemeral { .. } | Self::RolledBack(_))
    }
}

pub(crate) type FanoutSender = mpsc::Sender<FanoutInput>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct FanoutLimits {
    /// The size of the buffer of recent events. It also limits the bytes matched per message for
    /// subscriptions that are catching up.
    pub(crate) recent_bytes_max: usize,
    /// Events a subscription may be behind the cursor before it is ended.
    pub(crate) lag_events_max: u64,
    /// How long a lagging subscription's send buffer may stay full before it is ended.
    pub(crate) lag_max: Duration,
    /// How many deliveries per message the fan-out may write directly to sockets.
    pub(crate) direct_writes_max: usize,
    /// The most that one event may cost for one connection, in [steps](Matcher::steps).
    pub(crate) steps_max: usize,
}

/// Work for the query workers: send a subscription its matches in the `Seq` range `(after,
/// through]`, then reply with [`FanoutInput::Replayed`].
#[derive(Debug)]
pub(crate) struct Replay {
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) after: Seq,
    pub(crate) through: Seq,
}

/// Counts for the metrics, which are described in `metrics.rs`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FanoutStats {
    pub(crate) delivered: u64,
    /// Bytes that the fan-out wrote directly to sockets.
    pub(crate) sent_bytes: u64,
    pub(crate) lagged: u64,
    pub(crate) held_back: u64,
    pub(crate) ended: u64,
    pub(crate) ephemeral_dropped: u64,
    /// Set each time that the ticks have checked all subscriptions.
    pub(crate) lag: Option<Lag>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Lag {
    pub(crate) subscriptions: usize,
    /// How far the slowest lagging subscription is behind the cursor.
    pub(crate) events: u64,
}

#[derive(Clone, Copy)]
enum Phase {
    /// Has everything up to the cursor, and up to `stored_seq` if that is ahead of the cursor.
    Live { stored_seq: Seq },
    /// Has everything up to `stored_seq`; waits for its send buffer to drain.
    Lagging { stored_seq: Seq, since: Duration },
    /// Has everything up to `stored_seq`; waits for a tick.
    HeldBack { stored_seq: Seq },
    /// A query worker is sending it what it missed.
    Replaying,
}

struct LiveSubscription {
    subscription: Arc<Subscription>,
    /// The most passes over an event's bytes that matching it can take.
    match_passes: usize,
    ephemeral_seq: u64,
    phase: Phase,
    /// The entry in the filter index, added when the subscription first becomes live.
    handle: Option<Handle>,
}

impl LiveSubscription {
    /// Whether the subscription has yet to be offered this event.
    fn is_due(&self, order: EventPosition) -> bool {
        match order {
            EventPosition::Stored(seq) => {
                matches!(self.phase, Phase::Live { stored_seq } if stored_seq < seq)
            }
            // Every node gets the event from the node that first received it. A forwarded copy
            // could arrive after a reload has forgotten its id, and be delivered twice.
            EventPosition::Ephemeral { number, is_from_node } => {
                self.ephemeral_seq < number
                    && !(is_from_node && self.subscription.conn.auth.claims_to_be_node())
            }
        }
    }
}

#[derive(Clone, Copy)]
enum EventPosition {
    Stored(Seq),
    Ephemeral { number: u64, is_from_node: bool },
}

/// The cost of the current event for one connection, over all its subscriptions.
#[derive(Default)]
struct EventCostPerConn {
    /// Identifies the current event, by its value of `Fanout::events`.
    event: u64,
    /// Whether the client may read the event. `None` until that is first needed.
    may_read: Option<bool>,
    steps_left: usize,
    was_offered: bool,
    /// How many filters the event was matched against.
    #[cfg(test)]
    matched: usize,
}

impl EventCostPerConn {
    /// Whether the event matches the subscription. `None` if matching would exceed the budget.
    fn is_wanted(
        &mut self,
        matcher: &Matcher<'_>,
        document: &Document<'_>,
        subscription: &Subscription,
    ) -> Option<bool> {
        if let Some(search) = &subscription.search {
            self.steps_left = self.steps_left.checked_sub(search.steps(matcher, document))?;
            #[cfg(test)]
            self.count_matched(subscription.filters.len());
            return Some(search.matches_prepared(matcher, document));
        }
        for filter in subscription.filters.iter() {
            self.steps_left = self.steps_left.checked_sub(matcher.steps(filter))?;
            #[cfg(test)]
            self.count_matched(1);
            if matcher.satisfies(filter) {
                return Some(true);
            }
        }
        Some(false)
    }

    #[cfg(test)]
    fn count_matched(&mut self, filters: usize) {
        self.matched += filters;
    }
}

type Slot = u32;

pub(crate) struct Fanout {
    /// Jobs for the query workers, which the caller takes.
    pub(crate) replays: Vec<Replay>,
    /// Connections that are gone and still have subscriptions here. The caller takes them, and
    /// repeats their [`FanoutInput::Disconnect`].
    pub(crate) pending_disconnects: Vec<ConnId>,
    /// Counts since the caller last took them.
    pub(crate) stats: FanoutStats,
    bounds: FanoutLimits,
    pub(crate) private_kinds: Arc<PrivateKinds>,
    pub(crate) search_kinds: Arc<SearchKinds>,
    pub(crate) coalescer: Coalescer,
    now: Duration,
    cursor: Seq,
    index: FilterIndex<Slot>,
    slots: Vec<Option<LiveSubscription>>,
    free: Vec<Slot>,
    by_key: BTreeMap<(ConnId, SubKey), Slot>,
    /// Search subscriptions that may be in the `Live` phase.
    searches: BTreeSet<Slot>,
    /// The work done for each connection that an event may have matched.
    work: HashMap<ConnId, EventCostPerConn, FxBuildHasher>,
    /// The number of events fanned out so far.
    events: u64,
    recent: RecentEvents,
    ephemerals: RecentEphemerals,
    /// The slot that the next tick checks first.
    next_lag_check: usize,
    /// The lag of the subscriptions before `next_lag_check`.
    lag: Lag,
    /// How many more deliveries of this message may be written directly to sockets.
    direct_writes_left: usize,
    /// How many bytes of events may still be matched for this message, for searches and for
    /// subscriptions that catch up.
    match_bytes_left: usize,
    /// How many bytes of events may still be tokenised before the next tick.
    tokenise_bytes_left: usize,
}

impl Fanout {
    /// `cursor` is the newest event of the store.
    pub(crate) fn new(bounds: FanoutLimits, private_kinds: Arc<PrivateKinds>, cursor: Seq) -> Self {
        Self {
            replays: Vec::new(),
            pending_disconnects: Vec::new(),
            stats: FanoutStats::default(),
            bounds,
            private_kinds,
            search_kinds: Arc::default(),
            coalescer: Coalescer::default(),
            now: Duration::ZERO,
            cursor,
            index: FilterIndex::new(),
            slots: Vec::new(),
            free: Vec::new(),
            by_key: BTreeMap::new(),
            searches: BTreeSet::new(),
            work: HashMap::default(),
            events: 0,
            recent: RecentEvents::new(cursor),
            ephemerals: RecentEphemerals::default(),
            next_lag_check: 0,
            lag: Lag::default(),
            direct_writes_left: 0,
            match_bytes_left: 0,
            tokenise_bytes_left: TOKENISED_BYTES_PER_TICK_MAX,
        }
    }

    pub(crate) fn cursor(&self) -> Seq {
        self.cursor
    }

    pub(super) fn handled_position(&self) -> FanoutPosition {
        FanoutPosition { stored_seq: self.cursor, ephemeral_seq: self.ephemerals.newest() }
    }

    pub(crate) fn subscriptions(&self) -> usize {
        self.by_key.len()
    }

    /// Records in each subscription where another fan-out has to resume it.
    pub(crate) fn save_positions(mut self) {
        self.coalescer.hand_over();
        for LiveSubscription { subscription, phase, .. } in self.slots.into_iter().flatten() {
            subscription.set_position(match phase {
                Phase::Live { stored_seq } => stored_seq.max(self.cursor),
                Phase::Lagging { stored_seq, .. } | Phase::HeldBack { stored_seq } => stored_seq,
                // The replay job has already recorded the position.
                Phase::Replaying => continue,
            });
        }
    }

    /// Whether the message has a few events, which only a few subscriptions can match.
    pub(super) fn is_quick(&mut self, input: &FanoutInput) -> bool {
        // Searches are indexed by their words, and tokenising is too slow to do twice.
        let mut candidates = self.searches.len();
        let mut count = |event: &Event| {
            let document = Document::shared(event.view(), &self.search_kinds).without_text();
            self.index.candidates(&document, |_| candidates += 1);
            candidates <= PRIORITY_RECIPIENTS_MAX
        };
        match input {
            FanoutInput::Admitted(events, _) => {
                events.len() <= INLINE_EVENTS_MAX && events.iter().all(|(_, event)| count(event))
            }
            FanoutInput::Ephemeral { event, .. } => count(event),
            _ => false,
        }
    }

    /// `has_event` tells whether an event is queued behind this message, which can become true
    /// during the call. [`Self::write_deferred`] must follow.
    pub(crate) fn handle(&mut self, input: FanoutInput, mut has_event: impl FnMut() -> bool) {
        self.direct_writes_left = if has_event() { 0 } else { self.bounds.direct_writes_max };
        self.match_bytes_left = self.bounds.recent_bytes_max;
        match input {
            FanoutInput::Admitted(events, _) => {
                if events.len() > DIRECT_WRITE_EVENTS_MAX {
                    self.direct_writes_left = 0;
                }
                for (at, (seq, event)) in events.iter().enumerate() {
                    self.admitted(*seq, event, || at + 1 < events.len() || has_event());
                }
            }
            FanoutInput::Ephemeral { number, event, is_from_node, .. } => {
                self.offer_to_all(
                    &event,
                    EventPosition::Ephemeral { number, is_from_node },
                    has_event,
                );
                self.ephemerals.push(number, event);
            }
            FanoutInput::RolledBack(durable) => self.recent.roll_back(durable),
            FanoutInput::Attach { subscription, stored_seq, ephemeral_seq } => {
                self.attach(subscription, stored_seq, ephemeral_seq);
            }
            FanoutInput::Replayed { conn, key, reached } => {
                if let Some(&slot) = self.by_key.get(&(conn, key)) {
                    self.catch_up(slot, reached);
                }
            }
            FanoutInput::Drained(conn) => {
                for slot in self.slots_of(conn) {
                    if let Phase::Lagging { stored_seq, .. } = self.slot(slot).phase {
                        self.catch_up(slot, stored_seq);
                    }
                }
            }
            FanoutInput::Detach(conn, key) => {
                if let Some(&slot) = self.by_key.get(&(conn, key)) {
                    self.remove(slot);
                }
            }
            FanoutInput::Disconnect(conn) => self.disconnect(conn),
            FanoutInput::Resumed(permits) => drop(permits),
            FanoutInput::Tick(now) => self.tick(now),
        }
    }

    fn admitted(&mut self, seq: Seq, event: &Event, has_event: impl FnMut() -> bool) {
        assert!(seq > self.cursor, "events must arrive in Seq order");
        self.cursor = seq;
        self.recent.push(seq, event.clone(), self.bounds.recent_bytes_max);
        self.offer_to_all(event, EventPosition::Stored(seq), has_event);
    }

    /// Offers an event to every matching subscription that has not been given it.
    fn offer_to_all(
        &mut self,
        event: &Event,
        order: EventPosition,
        mut has_event: impl FnMut() -> bool,
    ) {
        let view = event.view();
        let is_private = self.private_kinds.cover(view.kind()) || view.is_unpublished();
        let to = is_private.then(|| Recipients::new(view));
        let matcher = Matcher::new(view);
        let has_text = !self.searches.is_empty() && self.try_charge_tokenising(event, order);
        let document = Document::shared(view, &self.search_kinds);
        let document = if has_text { document } else { document.without_text() };
        let broadcast = Broadcast::new(event);
        let seq = if let EventPosition::Stored(seq) = order { Some(seq) } else { None };
        self.events += 1;
        let Self {
            index,
            slots,
            work,
            events,
            bounds,
            stats,
            now,
            direct_writes_left,
            coalescer,
            ..
        } = self;
        let ahead = coalescer.deferred.len();
        let mut receivers = 0;
        index.candidates(&document, |&slot| {
            let live = slots[slot as usize].as_mut().expect("the index names filled slots");
            if !live.is_due(order) {
                return;
            }
            let work = work.entry(live.subscription.conn.id).or_default();
            if work.event != *events {
                let steps_left = bounds.steps_max;
                *work =
                    EventCostPerConn { event: *events, steps_left, ..EventCostPerConn::default() };
            }
            let may_read = |to| live.subscription.conn.auth.may_receive_live(seq, view, Some(to));
            if let Some(to) = &to
                && !*work.may_read.get_or_insert_with(|| may_read(to))
            {
                return;
            }
            let offer = match work.is_wanted(&matcher, &document, &live.subscription) {
                Some(false) => return,
                Some(true) if matches!(live.phase, Phase::Live { .. }) => {
                    let is_first = !std::mem::replace(&mut work.was_offered, true);
                    receivers += usize::from(is_first);
                    let flush = if coalescer.should_defer(&mut has_event) {
                        Flush::Deferred
                    } else if is_first && *direct_writes_left > 0 {
                        Flush::Immediate
                    } else if coalescer.senders.is_some() && receivers > bounds.direct_writes_max {
                        Flush::Deferred
                    } else {
                        // The connection's writer sends any further copies in one write.
                        Flush::ByWriter
                    };
                    let offer = live.subscription.offer_broadcast(&broadcast, flush);
                    if offer != Delivery::Full {
                        work.steps_left = work.steps_left.saturating_sub(DELIVERY_COST_STEPS);
                    }
                    Some(offer)
                }
                Some(true) => Some(Delivery::Full),
                None => None,
            };
            match (offer, order) {
                (Some(Delivery::Queued), _) => stats.delivered += 1,
                (Some(Delivery::NeedsFlush), _) => {
                    stats.delivered += 1;
                    coalescer.deferred.push_back(Arc::clone(&live.subscription.conn));
                    // Let the sender threads start while more recipients are being found.
                    if receivers > PRIORITY_RECIPIENTS_MAX
                        && coalescer.has_full_group()
                        && !coalescer.should_wait(&mut has_event)
                    {
                        coalescer.hand_over();
                    }
                }
                (Some(Delivery::Sent(bytes)), _) => {
                    stats.delivered += 1;
                    stats.sent_bytes += bytes as u64;
                    *direct_writes_left -= 1;
                }
                (_, EventPosition::Ephemeral { .. }) => stats.ephemeral_dropped += 1,
                (Some(Delivery::Gone), EventPosition::Stored(_)) => {}
                (Some(Delivery::Full), EventPosition::Stored(seq)) => {
                    stats.lagged += 1;
                    live.phase = Phase::Lagging { stored_seq: Seq(seq.0 - 1), since: *now };
                }
                (None, EventPosition::Stored(seq)) => {
                    stats.held_back += 1;
                    live.phase = Phase::HeldBack { stored_seq: Seq(seq.0 - 1) };
                }
            }
        });
        if receivers <= PRIORITY_RECIPIENTS_MAX {
            self.flush_all_but_first(ahead);
        }
    }

    /// Whether to tokenise an event. Text can be stored a hundred times faster than it is
    /// tokenised, so once the budget is spent, all searches are held back and left to the query
    /// workers.
    fn try_charge_tokenising(&mut self, event: &Event, order: EventPosition) -> bool {
        if !Document::new(event.view(), &self.search_kinds).has_searched_kind() {
            return false;
        }
        let bytes = event.record_bytes();
        let match_bytes_left = self.match_bytes_left.checked_sub(TOKENISER_WALKS * bytes);
        if let Some(left) = match_bytes_left.zip(self.tokenise_bytes_left.checked_sub(bytes)) {
            (self.match_bytes_left, self.tokenise_bytes_left) = left;
            return true;
        }
        let EventPosition::Stored(seq) = order else { return false };
        for slot in std::mem::take(&mut self.searches) {
            let live = self.slots[slot as usize].as_mut().expect("a known slot is filled");
            if let Phase::Live { stored_seq } = live.phase {
                self.stats.held_back += 1;
                live.phase = Phase::HeldBack { stored_seq: stored_seq.max(Seq(seq.0 - 1)) };
            }
        }
        false
    }

    fn slot(&self, slot: Slot) -> &LiveSubscription {
        self.slots[slot as usize].as_ref().expect("a known slot is filled")
    }

    /// Removes a connection's subscriptions, or only some of them if their filters have many
    /// values.
    fn disconnect(&mut self, conn: ConnId) {
        let mut entries = 0;
        for slot in self.slots_of(conn) {
            if entries >= UNINDEX_ENTRIES_PER_STEP {
                return self.pending_disconnects.push(conn);
            }
            let filters = self.slot(slot).subscription.filters.iter();
            entries += filters.map(|filter| 1 + filter.value_count()).sum::<usize>();
            self.remove(slot);
        }
        self.work.remove(&conn);
    }

    fn remove(&mut self, slot: Slot) {
        let live = self.slots[slot as usize].take().expect("a known slot is filled");
        if let Some(handle) = live.handle {
            self.index.remove(handle);
        }
        self.by_key.remove(&(live.subscription.conn.id, live.subscription.key));
        self.searches.remove(&slot);
        self.free.push(slot);
    }

    fn slots_of(&self, conn: ConnId) -> Vec<Slot> {
        let keys = (conn, SubKey(0))..=(conn, SubKey(u64::MAX));
        self.by_key.range(keys).map(|(_, &slot)| slot).collect()
    }
}
