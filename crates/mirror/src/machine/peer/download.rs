//! Fetching events by id.
//!
//! A missing event is requested again, in a batch too small to be truncated, along with a control:
//! an event that the relay has served before. It counts as withheld only if the control alone is
//! returned. A response without the control indicates a relay failure and proves nothing.
//!
//! In a pool, each id is claimed when requested. Ids claimed by another machine are deferred.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use zeolite_client::{Client, Ending, List, Refusal, Refused, RequestId, Requester};
use zeolite_proto::{Event, EventId, Filter, KindClass};

use super::claims::{ClaimStatus, Claimant};
use crate::limits::Limits;

/// Batch sizes that few relays truncate, and that no relay is expected to truncate.
const LIKELY_SAFE_BATCH_IDS: usize = 20;
const SAFE_BATCH_IDS: usize = 5;

/// How often a working relay may omit an event before it counts as withheld. The higher limit is
/// for a relay that has omitted events and served them later, or has served too few to be trusted.
const MISSES_MAX: u8 = 2;
const MISSES_MAX_UNRELIABLE: u8 = 8;

/// Events that a relay must serve by id to count as reliable. A relay that drops a third of its
/// results is almost certain to be caught by then.
const RELIABLE_EVENTS_MIN: usize = 32;

/// Empty responses per id, with backoff, if no known event can show that the relay is working.
const MISSES_MAX_WITHOUT_CONTROL: u8 = 4;

/// Fetching by id is abandoned after this many consecutive responses omit a known event.
const CONTROL_MISSES_MAX: u32 = 6;

/// Consecutive successful responses after which the batch size ceiling doubles.
const SUCCESSES_PER_CEILING_RAISE: u32 = 64;

/// The polling interval for deferred ids: a base, plus an increment per id. Checking an id takes
/// 0.1 us, so 20 machines spend less than half a core on polling.
const RECHECK_MIN: Duration = Duration::from_millis(10);
const RECHECK_PER_ID: Duration = Duration::from_micros(10);

#[derive(Debug)]
pub(in crate::machine) enum DownloadEvent {
    Received(Event),
    /// Another machine in the pool has fetched the event, or it can never be valid.
    Settled {
        id: EventId,
        is_outdated: bool,
    },
    /// The relay responds, but omits this event.
    Withheld(EventId),
    /// The relay does not serve requests by id. Holds the abandoned ids.
    Unserved(Vec<EventId>, Refused),
}

/// An id whose event has not been received yet.
#[derive(Clone, Copy, Debug)]
struct PendingId {
    id: EventId,
    misses: u8,
    /// The id's position in its batch, before that was sorted.
    place: usize,
}

/// One `REQ` in flight.
#[derive(Debug)]
struct Batch {
    request: RequestId,
    is_retry: bool,
    /// The requested ids, sorted, each with whether its event was received.
    ids: Vec<(PendingId, bool)>,
    delivered: usize,
    /// The id of a known event, requested to test the relay, and whether it was received.
    control: Option<(EventId, bool)>,
}

impl Batch {
    /// Returns false if the event was not requested, or has arrived before.
    fn record_arrival(&mut self, id: &EventId) -> bool {
        match self.ids.binary_search_by_key(id, |(missed, _)| missed.id) {
            Ok(at) if !self.ids[at].1 => self.ids[at].1 = true,
            _ => return false,
        }
        self.delivered += 1;
        true
    }

    /// The ids whose events have not been received, in the order in which they were queued.
    fn missing(&self) -> impl DoubleEndedIterator<Item = PendingId> {
        let missing = self.ids.iter().filter(|(_, came)| !came);
        let mut missing: Vec<_> = missing.map(|(missed, _)| *missed).collect();
        missing.sort_unstable_by_key(|missed| missed.place);
        missing.into_iter()
    }
}

#[derive(Debug)]
pub(in crate::machine) struct Download {
    requester: Requester,
    limits: Limits,
    /// The filter to combine with the ids, for a relay that rejects ids-only filters.
    chunk: Option<Filter>,
    unrequested: VecDeque<EventId>,
    missed: VecDeque<PendingId>,
    /// Ids claimed by another machine, each with whether it is a retry.
    deferred: Vec<(PendingId, bool)>,
    recheck_at: Duration,
    pub claimant: Option<Arc<Claimant>>,
    /// All ids that are queued or in flight.
    wanted: HashSet<EventId>,
    batches: Vec<Batch>,
    /// The next batch size. It halves after a rejection and doubles after a success.
    batch_size: usize,
    batch_ceiling: usize,
    successes: u32,
    control: Option<EventId>,
    control_misses: u32,
    is_unreliable: bool,
    /// The number of events received by id, including controls.
    served: usize,
    /// The retry number of the latest empty batch, used to back off only once per retry round.
    retry_round: u8,
    events: VecDeque<DownloadEvent>,
}

impl Download {
    pub(super) fn new(requester: Requester, limits: &Limits) -> Self {
        Self {
            requester,
            limits: limits.clone(),
            chunk: None,
            unrequested: VecDeque::new(),
            missed: VecDeque::new(),
            deferred: Vec::new(),
            recheck_at: Duration::ZERO,
            claimant: None,
            wanted: HashSet::new(),
            batches: Vec::new(),
            batch_size: limits.fetch_batch_ids_max,
            batch_ceiling: limits.fetch_batch_ids_max,
            successes: 0,
            control: None,
            control_misses: 0,
            is_unreliable: false,
            served: 0,
            retry_round: 0,
            events: VecDeque::new(),
        }
    }

    pub(super) fn poll(&mut self) -> Option<DownloadEvent> {
        self.events.pop_front()
    }

    /// Releases excess capacity after a catch-up.
    pub(super) fn shrink(&mut self) {
        self.unrequested.shrink_to_fit();
        self.missed.shrink_to_fit();
        self.deferred.shrink_to_fit();
        self.wanted.shrink_to_fit();
        self.events.shrink_to_fit();
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        (!self.deferred.is_empty()).then_some(self.recheck_at)
    }

    pub(super) fn chunk(&self) -> Option<&Filter> {
        self.chunk.as_ref()
    }

    /// Restricts later requests to this chunk. Returns false while another chunk's ids are pending.
    pub(super) fn select_chunk(&mut self, chunk: &Filter) -> bool {
        if self.is_idle() && self.chunk() != Some(chunk) {
            self.chunk = Some(chunk.clone());
            self.control = None;
        }
        self.chunk() == Some(chunk)
    }

    /// Queues an id for download. Returns false if the queue is full.
    pub(in crate::machine) fn push(&mut self, id: EventId) -> bool {
        if self.wanted.contains(&id) {
            return true;
        }
        let has_room = self.waiting() < self.limits.waiting_ids_max;
        if has_room {
            self.wanted.insert(id);
            self.unrequested.push_back(id);
        }
        has_room
    }

    /// Remembers a served event for testing the relay later. Prefers non-replaceable kinds.
    pub(super) fn record_served(&mut self, event: &Event) {
        let is_lasting = event.kind().class() == KindClass::Regular;
        let is_within = self.chunk().is_none_or(|chunk| chunk.matches(event.view()));
        // An event that is still to be downloaded cannot also serve as the test event.
        let is_suitable = is_lasting && !self.wanted.contains(&event.id());
        if is_within && (is_suitable || self.control.is_none()) {
            self.control = Some(event.id());
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.unrequested.len() + self.missed.len() + self.deferred.len()
    }

    /// The number of events requested but not yet received.
    pub(super) fn in_flight(&self) -> usize {
        self.wanted.len() - self.waiting()
    }

    /// Whether no ids are queued or in flight.
    pub(in crate::machine) fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.events.is_empty()
    }

    /// Requeues all ids in flight.
    pub(super) fn requeue_in_flight(&mut self) {
        while let Some(batch) = self.batches.pop() {
            self.release(&batch);
            self.requeue(&batch);
        }
    }

    /// Cancels all queued and in-flight ids, and returns them.
    pub(super) fn clear(&mut self, client: &mut Client) -> Vec<EventId> {
        for batch in &self.batches {
            client.close(batch.request);
            self.release(batch);
        }
        let claimant = self.claimant.take();
        let cleared =
            Self { control: self.control, claimant, ..Self::new(self.requester, &self.limits) };
        let old = std::mem::replace(self, cleared);
        self.events = old.events;
        self.chunk = old.chunk;
        old.wanted.into_iter().collect()
    }

    /// Requests up to `capacity` events, in full batches unless nothing else is in flight.
    pub(super) fn pump(&mut self, mut capacity: usize, mut is_alone: bool, client: &mut Client) {
        self.poll_deferred_ids(client.now());
        while self.waiting() > self.deferred.len()
            && self.batches.len() < self.limits.fetch_batches_max
            && client.may_ask()
        {
            let known = client.known();
            // Each id takes 67 bytes of JSON, on top of the message overhead.
            let overhead = 200 + self.chunk().map_or(0, |chunk| chunk.to_string().len());
            let by_bytes =
                SAFE_BATCH_IDS.max(known.request_bytes_max().saturating_sub(overhead) / 67);
            let batch_size =
                self.batch_size.min(known.results_max().unwrap_or(usize::MAX)).min(by_bytes);
            let may_cut = self.is_unreliable || known.largest_answer() >= 2 * SAFE_BATCH_IDS;
            let assumed = if may_cut { SAFE_BATCH_IDS } else { LIKELY_SAFE_BATCH_IDS };
            // Reserve one slot for the control event.
            let uncut = known.largest_answer().max(assumed).min(batch_size.max(2)) - 1;
            let is_retry = self.unrequested.is_empty() || self.missed.len() >= batch_size;
            let wish = if is_retry {
                uncut.min(self.missed.len())
            } else {
                batch_size.min(self.unrequested.len())
            };
            if capacity == 0 || (capacity < wish && !is_alone) {
                return;
            }
            let ids = self.claim(wish.min(capacity), is_retry, client.now());
            if !ids.is_empty() {
                capacity -= ids.len();
                is_alone = false;
                self.send_request(ids, is_retry, client);
            }
        }
    }

    /// Dequeues and claims up to `len` ids that no other machine is fetching.
    fn claim(&mut self, len: usize, is_retry: bool, now: Duration) -> Vec<(PendingId, bool)> {
        let claimant = self.claimant.clone().filter(|claimant| !claimant.is_alone());
        let mut ids = Vec::with_capacity(len);
        while ids.len() < len {
            let next = if is_retry {
                self.missed.pop_front()
            } else {
                self.unrequested.pop_front().map(|id| PendingId { id, misses: 0, place: 0 })
            };
            let Some(missed) = next else { break };
            match claimant
                .as_ref()
                .map_or(ClaimStatus::Free, |claimant| claimant.claim(&missed.id, now))
            {
                ClaimStatus::Free => ids.push((PendingId { place: ids.len(), ..missed }, false)),
                ClaimStatus::Claimed => self.defer(missed, is_retry, now),
                status => self.record_fetched_elsewhere(missed.id, status),
            }
        }
        ids
    }

    fn defer(&mut self, missed: PendingId, is_retry: bool, now: Duration) {
        if self.deferred.is_empty() {
            self.recheck_at = now + RECHECK_MIN;
        }
        self.deferred.push((missed, is_retry));
    }

    /// Polls the claim status of the deferred ids.
    fn poll_deferred_ids(&mut self, now: Duration) {
        let is_due = !self.deferred.is_empty() && now >= self.recheck_at;
        let Some(claimant) = self.claimant.clone().filter(|_| is_due) else { return };
        for (missed, is_retry) in std::mem::take(&mut self.deferred) {
            match claimant.status(&missed.id, now) {
                ClaimStatus::Free if is_retry => self.missed.push_back(missed),
                ClaimStatus::Free => self.unrequested.push_back(missed.id),
                ClaimStatus::Claimed => self.deferred.push((missed, is_retry)),
                status => self.record_fetched_elsewhere(missed.id, status),
            }
        }
        self.recheck_at = now + RECHECK_MIN + RECHECK_PER_ID * self.deferred.len() as u32;
    }

    fn record_fetched_elsewhere(&mut self, id: EventId, status: ClaimStatus) {
        self.wanted.remove(&id);
        let is_outdated = status == ClaimStatus::Outdated;
        self.events.push_back(DownloadEvent::Settled { id, is_outdated });
    }

    /// Releases the claims on the batch's missing events.
    fn release(&self, batch: &Batch) {
        if let Some(claimant) = &self.claimant {
            claimant.release(batch.missing().map(|missed| missed.id));
        }
    }

    fn send_request(
        &mut self,
        mut ids: Vec<(PendingId, bool)>,
        is_retry: bool,
        client: &mut Client,
    ) {
        ids.sort_unstable_by_key(|(missed, _)| missed.id);
        // Lookups need no control event: a false miss only causes a redundant upload.
        let needs_control = is_retry && self.requester == Requester::Download;
        let is_asked = |id: &EventId| ids.iter().any(|(missed, _)| missed.id == *id);
        let control = self.control.filter(|control| needs_control && !is_asked(control));
        let chunk = self.chunk().map(Filter::without_and_tags).unwrap_or_default().into_owned();
        let filter = chunk.ids(ids.iter().map(|(missed, _)| missed.id).chain(control));
        // Set `limit` explicitly, because some relays apply a low default.
        let limit = List::Ids.len(&filter) as u64;
        let request = client.ask(self.requester, &[filter.limit(limit)]);
        let control = control.map(|id| (id, false));
        self.batches.push(Batch { request, is_retry, ids, delivered: 0, control });
    }

    /// Handles a received event. Returns false if it was not requested.
    pub(super) fn handle_event(
        &mut self,
        request: RequestId,
        event: Event,
        client: &mut Client,
    ) -> bool {
        let Some(batch) = self.batches.iter_mut().find(|batch| batch.request == request) else {
            return false;
        };
        let id = event.id();
        if batch.control == Some((id, false)) {
            batch.control = Some((id, true));
            return true;
        }
        let is_awaited = batch.record_arrival(&id);
        if is_awaited {
            self.deliver(event, client);
        }
        is_awaited
    }

    /// Like [`Self::handle_event`], for an event that can never be valid.
    pub(super) fn handle_invalid(&mut self, request: RequestId, id: EventId) -> bool {
        let batch = self.batches.iter_mut().find(|batch| batch.request == request);
        let is_awaited = batch.is_some_and(|batch| batch.record_arrival(&id));
        if is_awaited {
            self.claimant.iter().for_each(|claimant| claimant.release([id]));
            self.record_fetched_elsewhere(id, ClaimStatus::Outdated);
        }
        is_awaited
    }

    /// Handles an event received after its request's `EOSE`. Returns false if it is not needed.
    pub(super) fn handle_late_event(&mut self, event: Event, client: &mut Client) -> bool {
        let id = event.id();
        if !self.wanted.contains(&id) {
            return false;
        }
        if let Some(batch) = self
            .batches
            .iter()
            .find(|it| it.ids.iter().any(|(missed, came)| missed.id == id && !came))
        {
            return self.handle_event(batch.request, event, client);
        }
        let Some(at) = self.missed.iter().rposition(|missed| missed.id == id) else { return false };
        self.missed.remove(at);
        self.deliver(event, client);
        true
    }

    fn deliver(&mut self, event: Event, client: &mut Client) {
        let id = event.id();
        if let Some(claimant) = self.claimant.as_ref().filter(|claimant| !claimant.is_alone()) {
            claimant.on_received(&id, client.now());
        }
        self.wanted.remove(&id);
        self.record_served(&event);
        client.note_progress();
        client.note_gain();
        self.events.push_back(DownloadEvent::Received(event));
    }

    pub(super) fn handle_end(&mut self, request: RequestId, ending: Ending, client: &mut Client) {
        let Some(at) = self.batches.iter().position(|batch| batch.request == request) else {
            return;
        };
        let batch = self.batches.remove(at);
        self.release(&batch);
        self.served += batch.delivered + usize::from(matches!(batch.control, Some((_, true))));
        let half = (batch.ids.len() / 2).max(1);
        match ending {
            Ending::Answered { .. } if !batch.is_retry => {
                self.grow_batch();
                self.missed.extend(batch.missing());
            }
            Ending::Answered { is_clean, .. } => self.end_retry(&batch, is_clean, client),
            Ending::Again(_) => {
                self.batch_size = self.batch_size.min(half.max(SAFE_BATCH_IDS));
                self.requeue(&batch);
            }
            Ending::Refused(refused) if batch.ids.len() == 1 || refused.may_be_about_kinds() => {
                self.requeue(&batch);
                self.give_up(refused, client);
            }
            Ending::Refused(_) => {
                self.cap_batch(half);
                self.requeue(&batch);
            }
        }
    }

    fn end_retry(&mut self, batch: &Batch, is_clean: bool, client: &mut Client) {
        if batch.delivered > 0 {
            // A retry succeeded, so the relay truncates its responses or is inconsistent.
            self.is_unreliable = true;
            self.control_misses = 0;
            self.cap_batch(client.known().largest_answer().max(SAFE_BATCH_IDS));
            return self.missed.extend(batch.missing());
        }
        if !is_clean || matches!(batch.control, Some((_, false))) {
            self.is_unreliable = true;
            self.control_misses += 1;
            self.requeue(batch);
            client.pause();
            if self.control_misses >= CONTROL_MISSES_MAX {
                let text = "it does not give events by id that it has given before";
                self.give_up(Refused::new(Refusal::Final, text), client);
            }
            return;
        }
        self.control_misses = 0;
        let misses_max = match self.requester {
            Requester::Lookup => 1,
            _ if self.is_unreliable => MISSES_MAX_UNRELIABLE,
            _ if batch.control.is_none() => {
                let retry_round = batch.ids[0].0.misses + 1;
                if std::mem::replace(&mut self.retry_round, retry_round) < retry_round {
                    client.pause();
                }
                MISSES_MAX_WITHOUT_CONTROL
            }
            _ if self.served < RELIABLE_EVENTS_MIN => MISSES_MAX_UNRELIABLE,
            _ => MISSES_MAX,
        };
        for PendingId { id, misses, place } in batch.missing() {
            if misses + 1 < misses_max {
                self.missed.push_back(PendingId { id, misses: misses + 1, place });
            } else {
                self.wanted.remove(&id);
                self.events.push_back(DownloadEvent::Withheld(id));
            }
        }
        client.note_gain();
    }

    fn grow_batch(&mut self) {
        self.successes += 1;
        if self.successes.is_multiple_of(SUCCESSES_PER_CEILING_RAISE) {
            self.batch_ceiling = self.limits.fetch_batch_ids_max.min(2 * self.batch_ceiling);
        }
        self.batch_size = self.batch_ceiling.min(2 * self.batch_size);
    }

    fn cap_batch(&mut self, batch_size: usize) {
        self.batch_ceiling = self.batch_ceiling.min(batch_size);
        self.batch_size = self.batch_size.min(batch_size);
        self.successes = 0;
    }

    fn requeue(&mut self, batch: &Batch) {
        for missed in batch.missing().rev() {
            if batch.is_retry {
                self.missed.push_front(missed);
            } else {
                self.unrequested.push_front(missed.id);
            }
        }
    }

    fn give_up(&mut self, refused: Refused, client: &mut Client) {
        let ids = self.clear(client);
        self.events.push_back(DownloadEvent::Unserved(ids, refused));
    }
}
