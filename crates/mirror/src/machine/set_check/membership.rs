//! Checks that the events served by `REQ` are members of the relay's NIP-77 set.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::ops::Range;

use zeolite_proto::{Event, EventId, Timestamp};
use zeolite_reconcile::{Body, Bound, Ranges, SetItem, Writer};

use crate::machine::plan::span::Span;
use crate::machine::plan::window::EventKey;

/// Maximum events checked per `REQ` response, oldest first.
const EVENTS_PER_RESPONSE_MAX: usize = 64;

/// Maximum events per NIP-77 message. Each takes 80 bytes, and the smallest frame holds 4,096.
const EVENTS_PER_REQUEST_MAX: usize = 32;

/// The largest set to cache when a single response lists all of it.
const CACHED_SET_IDS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub(super) struct MembershipCheck {
    /// Served events not yet checked against the set.
    unchecked: Vec<EventKey>,
    /// The part of `unchecked` that the latest request asked about.
    queried: Range<usize>,
    /// Served events that are missing from the set.
    suspects: Vec<EventKey>,
    /// The oldest timestamp missing from the first set. Set once a second set is requested.
    oldest_suspect: Option<Timestamp>,
    whole_set: Option<HashSet<EventId>>,
}

/// The next step of the membership check.
pub(super) enum Next {
    Query(Writer),
    /// Open a fresh set and recheck the missing events.
    QueryNewSet,
    /// Two sets have omitted some events. Confirm that the relay still serves them.
    Confirm,
    Pass,
}

impl MembershipCheck {
    pub(super) fn is_empty(&self) -> bool {
        self.unchecked.is_empty() && self.suspects.is_empty()
    }

    pub(super) fn oldest_suspect(&self) -> Option<Timestamp> {
        self.oldest_suspect
    }

    pub(super) fn suspect_ids(&self) -> impl Iterator<Item = &EventId> {
        self.suspects.iter().map(|(_, id)| id)
    }

    pub(super) fn record_whole_set(&mut self, ids: &[[u8; 32]]) {
        if ids.len() <= CACHED_SET_IDS_MAX {
            self.whole_set = Some(ids.iter().copied().map(EventId).collect());
        }
    }

    pub(super) fn add(&mut self, events: &[Event], span: Span) {
        let is_listed =
            |event: &&Event| !event.kind().is_ephemeral() && span.contains(event.created_at().0);
        let mut items: Vec<EventKey> =
            events.iter().filter(is_listed).map(|event| (event.created_at(), event.id())).collect();
        // Within one second, check the highest ids first, since truncation drops those.
        items.sort_unstable_by_key(|(time, id)| (*time, Reverse(*id)));
        self.unchecked.extend(items.into_iter().take(EVENTS_PER_RESPONSE_MAX));
    }

    /// Returns the next step. `listed` holds ids known to be in the first set.
    pub(super) fn next(&mut self, listed: &[EventId]) -> Next {
        if self.oldest_suspect.is_none() {
            let listed: HashSet<&EventId> = listed.iter().collect();
            self.unchecked.retain(|(_, id)| !listed.contains(id));
        }
        if let Some(whole) = self.whole_set.take() {
            self.suspects.extend(self.unchecked.drain(..).filter(|(_, id)| !whole.contains(id)));
        }
        if !self.unchecked.is_empty() {
            let mut request = Writer::default();
            self.push_queries(&mut request, Bound::ZERO);
            Next::Query(request)
        } else if self.suspects.is_empty() {
            Next::Pass
        } else if self.oldest_suspect.is_some() {
            Next::Confirm
        } else {
            self.unchecked = std::mem::take(&mut self.suspects);
            self.oldest_suspect = self.unchecked.iter().map(|(time, _)| *time).min();
            Next::QueryNewSet
        }
    }

    /// Appends a range for each unchecked event to a request that ends at `from`.
    pub(super) fn push_queries(&mut self, request: &mut Writer, from: Bound) {
        self.unchecked.sort_unstable();
        self.unchecked.dedup();
        let first = self.unchecked.partition_point(|item| singleton_range(item).0 < from);
        self.queried = first..self.unchecked.len().min(first + EVENTS_PER_REQUEST_MAX);
        for item in &self.unchecked[self.queried.clone()] {
            let (lower, upper) = singleton_range(item);
            request.push(&lower, &Body::Skip);
            request.push(&upper, &Body::Ids(&[]));
        }
    }

    /// Handles a NIP-77 response. Returns false if it resolves none of the queried events.
    pub(super) fn handle_response(&mut self, ranges: &Ranges<'_>) -> bool {
        let in_flight = self.queried.len();
        let mut unanswered = Vec::new();
        for witness @ (time, id) in self.unchecked.drain(std::mem::take(&mut self.queried)) {
            let item = SetItem { timestamp: time.0, id: id.0 };
            match ranges.clone().find(|range| range.upper.is_above(&item)).map(|range| range.body) {
                Some(Body::Ids(ids)) if ids.contains(&id.0) => {}
                // The response was truncated before this event.
                Some(Body::Fingerprint(_)) => unanswered.push(witness),
                _ => self.suspects.push(witness),
            }
        }
        let is_informative = unanswered.len() < in_flight;
        self.unchecked.extend(unanswered);
        is_informative
    }
}

/// The bounds of the range that holds only this event.
fn singleton_range((Timestamp(timestamp), EventId(id)): &EventKey) -> (Bound, Bound) {
    let lower = Bound { timestamp: *timestamp, id: *id };
    let Some(last) = id.iter().rposition(|byte| *byte < u8::MAX) else {
        return (lower, Bound::at_time(timestamp + 1));
    };
    let mut upper = lower;
    upper.id[last] += 1;
    upper.id[last + 1..].fill(0);
    (lower, upper)
}
