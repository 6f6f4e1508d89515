//! The ingest queue, between the connections' readers and the verifiers.

mod round_robin;

use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};
use zeolite_proto::{Event, EventError, EventRef, Timestamp, UnhashedEvent};
use zeolite_store::Snapshot;

use self::round_robin::FairQueue;
use crate::data_dir::removals::RemovalLog;
use crate::ingest::checks::recheck::PolicyVersion;
use crate::ingest::origin::{Origin, SenderId, Source};
use crate::limits::{
    BULK_BATCH_EVENTS, BULK_COST_FACTOR, EVENT_BASE_COST, FAIR_QUEUE_QUANTUM, IN_FLIGHT_COST_MAX,
    MIRROR_IN_FLIGHT_COST_MAX, RECORD_BYTES_PER_COST, UNPROVEN_SENDER_COST, VERIFY_BATCH_COST_MAX,
    VERIFY_BATCH_EVENTS_MAX, VERIFY_SPLIT_EVENTS_MIN,
};
use crate::metrics::activity::EventArrival;

pub(crate) enum ReceivedEvent {
    Hashed(Event),
    /// The id is not checked yet, because the client mostly sends duplicates, or sends enough
    /// events to hash them in batches.
    Unhashed(UnhashedEvent),
}

impl ReceivedEvent {
    pub(crate) fn view(&self) -> EventRef<'_> {
        match self {
            Self::Hashed(event) => event.view(),
            Self::Unhashed(event) => event.view(),
        }
    }

    /// Checks the ids of the unhashed events together. The results are in the order of the events.
    pub(crate) fn check_ids(events: Vec<Self>) -> impl Iterator<Item = Result<Event, EventError>> {
        let mut hashed = Vec::with_capacity(events.len());
        let mut unhashed = Vec::new();
        for event in events {
            match event {
                Self::Hashed(event) => hashed.push(Some(event)),
                Self::Unhashed(event) => {
                    hashed.push(None);
                    unhashed.push(event);
                }
            }
        }
        let mut checked = UnhashedEvent::check_ids(unhashed).into_iter();
        hashed.into_iter().map(move |event| match event {
            Some(event) => Ok(event),
            None => checked.next().expect("one result for each unhashed event"),
        })
    }
}

/// An event whose signature is not verified.
pub(crate) struct Submission {
    pub(crate) origin: Origin,
    pub(crate) event: ReceivedEvent,
    /// The cost of storing the event, in index keys. It excludes signature verification.
    store_cost: usize,
}

impl Submission {
    pub(crate) fn new(
        source: Source,
        event: ReceivedEvent,
        received: Option<Instant>,
        policy_version: Option<PolicyVersion>,
        removals: Option<&Arc<RemovalLog>>,
    ) -> Self {
        let view = event.view();
        let store_cost = store_cost(view);
        let receipt = EventArrival { kind: view.kind(), at: received };
        let origin = Origin {
            id: view.id(),
            author: view.pubkey(),
            receipt,
            source,
            policy_version,
            removals: removals.cloned(),
            in_flight: None,
            held_response: None,
        };
        Self { origin, event, store_cost }
    }

    pub(crate) fn view(&self) -> EventRef<'_> {
        self.event.view()
    }

    /// Whether the index shows this to be a duplicate, provided that its id is right. An expired
    /// event is rejected even if it is stored, and a read error is left to the admitter to report.
    /// The index cannot tell whether a protected event's stored copy is unpublished.
    pub(crate) fn is_indexed(&self, snapshot: &Snapshot<'_>, now: Timestamp) -> bool {
        let event = self.view();
        self.origin.may_reveal_duplicate()
            && snapshot.is_indexed(&event.id(), event.created_at()).unwrap_or(false)
            && !event.is_expired(now)
            && !event.is_protected()
    }

    /// The total cost, in index keys. A key takes about a microsecond on the shared threads.
    fn cost(&self) -> usize {
        let is_proven = self.origin.signatures().has_valid_streak();
        self.store_cost + if is_proven { 0 } else { UNPROVEN_SENDER_COST }
    }
}

/// The cost of storing an event, in index keys.
pub(crate) fn store_cost(event: EventRef<'_>) -> usize {
    let index_keys = EVENT_BASE_COST + event.letter_tags().count();
    index_keys + event.record().len() / RECORD_BYTES_PER_COST
}

/// Events that one connection sent together. Waking a verifier costs more than parsing an event,
/// and batch verification is much cheaper per signature. The reader therefore queues its events
/// only when it has to wait for something, or has a full batch.
#[derive(Default)]
pub(crate) struct SubmissionBatch(pub(crate) Mutex<Vec<Submission>>);

impl SubmissionBatch {
    /// Returns true once the batch is full.
    pub(crate) fn push(&self, submission: Submission) -> bool {
        let mut batch = self.0.lock();
        batch.push(submission);
        batch.len() >= VERIFY_SPLIT_EVENTS_MIN
    }
}

/// Senders take turns, weighted by the cost of their events. That is fair only if events wait here
/// rather than in the later inboxes, which are first come, first served. A batch is therefore
/// handed out only while the uncommitted batches cost less than [`IN_FLIGHT_COST_MAX`]. A sender's
/// first turn is cheap, and exempt from that limit. [`Ingest`](crate::ingest::Ingest) limits the
/// queue's size.
pub(crate) struct Queue {
    state: Mutex<State>,
    /// Signalled when there may be a batch to take.
    ready: Condvar,
    /// Held by the admitter from reading the policy until the batch is visible.
    pub(crate) admission: Mutex<()>,
    verifiers: usize,
}

struct State {
    submissions: FairQueue<SenderId, Submission>,
    in_flight_cost: usize,
    /// The number of verifiers that are working on a batch.
    busy: usize,
    next_batch: u64,
    closed: bool,
    /// See [`Queue::for_bulk`].
    is_bulk: bool,
}

impl State {
    fn cost_factor(&self) -> usize {
        if self.is_bulk { BULK_COST_FACTOR } else { 1 }
    }

    fn has_batch(&self) -> bool {
        let cost_max = IN_FLIGHT_COST_MAX * self.cost_factor();
        let has_room = self.in_flight_cost < cost_max || self.submissions.has_new_sender();
        has_room && !self.submissions.is_empty()
    }

    /// Whether to wake another verifier. A few events are better left for a busy one: they would be
    /// admitted after its batch anyway, and signatures cost less in a larger batch.
    fn needs_verifier(&self) -> bool {
        let is_worth_it = if self.is_bulk {
            self.in_flight_cost == 0 || self.submissions.len() >= BULK_BATCH_EVENTS
        } else {
            self.busy == 0 || self.submissions.len() >= VERIFY_SPLIT_EVENTS_MIN
        };
        self.has_batch() && (is_worth_it || self.closed)
    }

    /// Gives senders their turns until the batch is full. The batch can be empty, if only first
    /// turns were allowed and each sender's next event costs more than one turn. Also returns what
    /// the batch has added to the in-flight cost.
    fn take_batch(&mut self, events_max: usize) -> (Vec<Submission>, usize) {
        let (mut submissions, mut cost) = (Vec::new(), 0);
        let cost_max = VERIFY_BATCH_COST_MAX * self.cost_factor();
        let in_flight_before = self.in_flight_cost;
        while self.has_batch() && submissions.len() < events_max && cost < cost_max {
            let turn = self.submissions.dequeue_next_sender(Submission::cost, &mut submissions);
            let is_mirrored = submissions.last().is_some_and(|last| last.origin.is_from_relay());
            self.in_flight_cost += if is_mirrored && !self.is_bulk {
                turn * IN_FLIGHT_COST_MAX / MIRROR_IN_FLIGHT_COST_MAX
            } else {
                turn
            };
            cost += turn;
        }
        (submissions, self.in_flight_cost - in_flight_before)
    }
}

pub(crate) struct VerifyBatch {
    /// The batch's position in the admission order.
    pub(crate) number: u64,
    pub(crate) submissions: Vec<Submission>,
    pub(crate) in_flight: Arc<InFlight>,
}

/// Counts the cost of a batch until the last of its events is acknowledged.
pub(crate) struct InFlight {
    queue: Arc<Queue>,
    cost: usize,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.in_flight_cost -= self.cost;
        let (needs_verifier, closed) = (state.needs_verifier(), state.closed);
        drop(state);
        if closed {
            self.queue.ready.notify_all();
        } else if needs_verifier {
            self.queue.ready.notify_one();
        }
    }
}

impl Queue {
    pub(crate) fn new(verifiers: usize) -> Self {
        let submissions = FairQueue::new(FAIR_QUEUE_QUANTUM);
        let state = State {
            submissions,
            in_flight_cost: 0,
            busy: 0,
            next_batch: 0,
            closed: false,
            is_bulk: false,
        };
        Self {
            state: Mutex::new(state),
            ready: Condvar::new(),
            admission: Mutex::new(()),
            verifiers,
        }
    }

    /// A queue for a process without clients. While earlier events are uncommitted, later ones wait
    /// until they fill a large batch, which is cheaper to verify, admit and commit.
    pub(crate) fn for_bulk(verifiers: usize) -> Self {
        let mut queue = Self::new(verifiers);
        queue.state.get_mut().is_bulk = true;
        queue
    }

    /// Adds events of one sender.
    pub(crate) fn push(&self, submissions: Vec<Submission>) {
        let Some(first) = submissions.first() else { return };
        let sender = first.origin.sender();
        let mut state = self.state.lock();
        state.submissions.push(sender, submissions);
        let needs_verifier = state.needs_verifier();
        drop(state);
        if needs_verifier {
            self.ready.notify_one();
        }
    }

    /// Reports that a batch was verified. [`Self::take`] must follow.
    pub(crate) fn verified(&self) {
        self.state.lock().busy -= 1;
    }

    /// Like [`Self::verified`], for a verifier that has other work to do first.
    pub(crate) fn hand_over(&self) {
        let mut state = self.state.lock();
        state.busy -= 1;
        let needs_verifier = state.needs_verifier();
        drop(state);
        if needs_verifier {
            self.ready.notify_one();
        }
    }

    /// Waits for events, and takes all of them, or one verifier's share if there are many. Returns
    /// `None` once the queue is closed and empty.
    pub(crate) fn take(self: &Arc<Self>) -> Option<VerifyBatch> {
        let mut state = self.state.lock();
        let (submissions, cost) = loop {
            if state.needs_verifier() {
                let share = state.submissions.len().div_ceil(self.verifiers);
                let events_max = if state.is_bulk {
                    BULK_BATCH_EVENTS
                } else {
                    share.clamp(VERIFY_SPLIT_EVENTS_MIN, VERIFY_BATCH_EVENTS_MAX)
                };
                let batch = state.take_batch(events_max);
                if !batch.0.is_empty() {
                    break batch;
                }
            } else if state.closed && state.submissions.is_empty() {
                return None;
            } else {
                self.ready.wait(&mut state);
            }
        };
        let number = state.next_batch;
        state.next_batch += 1;
        state.busy += 1;
        let has_more = state.needs_verifier();
        drop(state);
        if has_more {
            self.ready.notify_one();
        }
        let in_flight = Arc::new(InFlight { queue: Arc::clone(self), cost });
        Some(VerifyBatch { number, submissions, in_flight })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state.lock().submissions.is_empty()
    }

    /// Makes the verifiers exit once the queue is empty.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.ready.notify_all();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};
    use tokio::sync::Semaphore;
    use zeolite_proto::EventParser;
    use zeolite_testkit::Factory;

    use super::*;
    use crate::conn::Conn;
    use crate::ingest::origin::{MirrorBatch, Upstream, Verification};
    use crate::limits::SIGNATURE_STREAK_MIN;

    /// Unsigned events, each with `tags` indexed tags.
    pub(crate) fn submissions(conn: &Arc<Conn>, events: usize, tags: usize) -> Vec<Submission> {
        let mut factory = Factory::unsigned(conn.id.0);
        let tags: Value = (0..tags).map(|tag| json!(["t", tag.to_string()])).collect();
        let submission = |at: usize| {
            let event = factory.draft(0).at(at as u64).tags(tags.clone()).build().to_string();
            let event = EventParser::new().parse(&event).expect("an event");
            Submission::new(Source::for_tests(conn), ReceivedEvent::Hashed(event), None, None, None)
        };
        (0..events).map(submission).collect()
    }

    fn senders(batch: &VerifyBatch) -> Vec<SenderId> {
        batch.submissions.iter().map(|submission| submission.origin.sender()).collect()
    }

    fn verify_next(queue: &Arc<Queue>) -> Option<VerifyBatch> {
        queue.take().inspect(|_| queue.verified())
    }

    #[test]
    fn second_verifier_starts_only_for_many_events() {
        let (queue, conn) = (Arc::new(Queue::new(2)), Conn::for_tests(1));
        let needs_verifier_after = |events| {
            queue.push(submissions(&conn, events, 0));
            queue.state.lock().needs_verifier()
        };
        assert!(needs_verifier_after(1));
        queue.take();
        assert!(!needs_verifier_after(1));
        queue.verified();
        assert!(needs_verifier_after(0));
        queue.take();
        assert!(!needs_verifier_after(VERIFY_SPLIT_EVENTS_MIN - 1));
        assert!(needs_verifier_after(1));
    }

    #[test]
    fn bulk_events_wait_for_full_batch_or_empty_pipeline() {
        let (queue, conn) = (Arc::new(Queue::for_bulk(2)), Conn::for_tests(1));
        (0..SIGNATURE_STREAK_MIN).for_each(|_| conn.signatures.add(true));
        let needs_verifier_after = |events| {
            queue.push(submissions(&conn, events, 0));
            queue.state.lock().needs_verifier()
        };
        assert!(needs_verifier_after(1));
        let first = verify_next(&queue);
        assert!(!needs_verifier_after(BULK_BATCH_EVENTS - 1));
        assert!(needs_verifier_after(1));
        let second = verify_next(&queue).expect("events");
        assert_eq!(second.submissions.len(), BULK_BATCH_EVENTS);
        assert!(!needs_verifier_after(1));
        drop((first, second));
        assert!(needs_verifier_after(0));
    }

    /// The others have sent plain events, signed or not, or events with thousands of index keys.
    #[test]
    fn event_does_not_wait_behind_backlogs_of_others() {
        for (tags, is_proven) in [(0, false), (0, true), (2_000, true)] {
            let queue = Arc::new(Queue::new(2));
            for id in 0..8 {
                let conn = Conn::for_tests(id);
                (0..SIGNATURE_STREAK_MIN).for_each(|_| conn.signatures.add(is_proven));
                queue.push(submissions(&conn, if tags == 0 { 500 } else { 10 }, tags));
            }
            // All of them have had their first turn.
            let _before = [verify_next(&queue), verify_next(&queue)];
            let bystander = Conn::for_tests(100);
            queue.push(submissions(&bystander, 1, 3));
            let batch = verify_next(&queue).expect("events");
            assert!(senders(&batch).contains(&SenderId::Client(bystander.id)), "{tags} tags");
        }
    }

    #[test]
    fn batch_has_bounded_cost_and_preserves_order() {
        for (queued, tags, is_proven, events_max) in
            [(100, 0, false, 70), (1_500, 0, true, 1_087), (10, 2_000, true, 5)]
        {
            let (queue, conn) = (Arc::new(Queue::new(1)), Conn::for_tests(1));
            (0..SIGNATURE_STREAK_MIN).for_each(|_| conn.signatures.add(is_proven));
            queue.push(submissions(&conn, queued, tags));
            let batch = verify_next(&queue).expect("events");
            let times = batch.submissions.iter().map(|one| one.event.view().created_at().0);
            assert!(times.eq(0..batch.submissions.len() as u64), "in order");
            let events = batch.submissions.len();
            assert!((1..=events_max).contains(&events), "{events} with {tags} tags");
        }
    }

    #[test]
    fn mirror_has_fewer_events_in_flight_only_where_clients_may_wait() {
        let cost_in_flight = |queue: Queue, upstream: Upstream| {
            let (queue, conn) = (Arc::new(queue), Conn::for_tests(1));
            let mut events = submissions(&conn, 300, 1_000);
            let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("a permit");
            let (batch, _) =
                MirrorBatch::new(300, Verification::Trusted, Arc::new(upstream), None, permit);
            for (at, event) in events.iter_mut().enumerate() {
                event.origin.source = Source::Mirror(Arc::clone(&batch), at);
            }
            queue.push(events);
            let mut taken = Vec::new();
            while queue.state.lock().needs_verifier() {
                taken.extend(verify_next(&queue));
            }
            let cost: usize =
                taken.iter().flat_map(|batch| &batch.submissions).map(Submission::cost).sum();
            drop(taken);
            assert_eq!(queue.state.lock().in_flight_cost, 0);
            cost
        };
        let relay = || Upstream::relay("wss://relay.example");
        let mirrored = cost_in_flight(Queue::new(1), relay());
        assert!(
            mirrored.abs_diff(MIRROR_IN_FLIGHT_COST_MAX) < 3 * FAIR_QUEUE_QUANTUM,
            "{mirrored}"
        );
        assert!(cost_in_flight(Queue::new(1), Upstream::import()) >= IN_FLIGHT_COST_MAX);
        assert!(cost_in_flight(Queue::for_bulk(1), relay()) > mirrored);
    }

    #[test]
    fn backlog_stays_queued_at_in_flight_limit() {
        let queue = Arc::new(Queue::new(1));
        queue.push(submissions(&Conn::for_tests(1), 100, 2_000));
        let has_batch = || queue.state.lock().has_batch();
        let mut taken = Vec::new();
        while has_batch() {
            taken.extend(verify_next(&queue));
        }
        let events: usize = taken.iter().map(|batch| batch.submissions.len()).sum();
        assert!((2..=30).contains(&events), "{events} events of 2,000 keys were handed out");
        let bystander = Conn::for_tests(100);
        queue.push(submissions(&bystander, 1, 3));
        let batch = verify_next(&queue).expect("a first turn does not wait");
        assert_eq!(senders(&batch), [SenderId::Client(bystander.id)]);
        assert!(!has_batch());
        taken.pop();
        assert!(has_batch());
    }
}
