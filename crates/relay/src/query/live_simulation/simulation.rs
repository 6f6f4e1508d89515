//! Steps the relay's components in a random order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tempfile::TempDir;
use zeolite_proto::{EventId, EventParser, Seq, Timestamp, Verified};
use zeolite_store::{
    Admitted, Admitter, Committer, Durability, Options, PendingBatch, ScanOptions, SliceBudget,
    Store,
};
use zeolite_testkit::{Factory, Scheduler, TestRng, Universe};

use super::client::{Client, ReaderCommand};
use super::history::History;
use super::request::Request;
use crate::conn::Conn;
use crate::conn::send_buffer::BufferLimits;
use crate::live::fanout::{Fanout, FanoutInput, FanoutLimits};
use crate::live::recent_events::EphemeralCount;
use crate::query::{Job, JobOwner, JobStatus, QueryContext, QueryScheduler};

const CLIENTS: usize = 3;
const WORKERS: usize = 2;
/// A run that is still busy after this many drain rounds is considered livelocked.
const ROUNDS_MAX: usize = 10_000;

/// The cost limit that lets one subscription of a connection get an event live.
const SINGLE_DELIVERY_BUDGET: usize = 33;

/// Counts the situations that the simulation must reach. Without them it proves nothing.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    lagged: u64,
    held_back: u64,
    ended: u64,
    replays: u64,
    parked: u64,
    replaced: u64,
    /// Attaches whose ceiling was ahead of the fan-out's cursor.
    attached_ahead: u64,
}

impl Coverage {
    pub(super) fn add(&mut self, other: &Self) {
        self.lagged += other.lagged;
        self.held_back += other.held_back;
        self.ended += other.ended;
        self.replays += other.replays;
        self.parked += other.parked;
        self.replaced += other.replaced;
        self.attached_ahead += other.attached_ahead;
    }

    pub(super) fn check(&self, runs: u64) {
        let Self { lagged, held_back, ended, replays, parked, replaced, attached_ahead } = *self;
        let often = lagged.min(parked).min(replaced);
        assert!(often >= runs, "{self:?} in {runs} runs");
        let sometimes = held_back.min(ended).min(attached_ahead).min(replays);
        assert!(sometimes >= runs / 20, "{self:?} in {runs} runs");
    }
}

/// A query worker. Each time slice takes three steps, so that other actions can interleave.
enum Worker {
    Idle,
    HasJob(Arc<Conn>, Job),
    Ran(Arc<Conn>, Job, JobStatus),
}

pub(super) struct Simulation<'r> {
    scheduler: Scheduler<'r>,
    _dir: TempDir,
    store: Store,
    admitter: Admitter,
    committer: Committer,
    /// A batch that is visible in the store, but not yet passed to the fan-out and committer.
    admitted: Option<Admitted>,
    pending: VecDeque<PendingBatch>,
    fanout: Fanout,
    ephemerals: EphemeralCount,
    inbox: VecDeque<FanoutInput>,
    queries: QueryScheduler,
    workers: Vec<Worker>,
    context: QueryContext,
    buffer_limits: BufferLimits,
    /// Whether only one subscription of a client gets an event live.
    is_held_back: bool,
    clients: Vec<Client>,
    last_client_id: u64,
    universe: Universe,
    parser: EventParser,
    requests: Vec<Request>,
    history: History,
    now: Timestamp,
    clock: Duration,
    /// The relative probabilities of a socket write and of a new `REQ`.
    write_weight: u32,
    req_weight: u32,
    steps: u64,
    pub(super) coverage: Coverage,
}

impl<'r> Simulation<'r> {
    pub(super) fn new(rng: &'r mut TestRng) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let options = Options {
            durability: Durability::Fast,
            map_bytes: 64 << 20,
            head_events_max: rng.random_range(1..50),
            own_urls: vec![Universe::OWN_URL.to_owned()],
            ..Options::default()
        };
        let (store, admitter, committer) =
            zeolite_store::open(dir.path(), options).expect("a store");
        let scan_options = ScanOptions { default_limit: None, max_limit: None };
        let budget =
            SliceBudget { events_max: rng.random_range(1..8), time_max: Duration::from_hours(1) };
        let (fanout_bounds, buffer_limits) = random_limits(rng);
        let fanout = Fanout::new(fanout_bounds, Arc::default(), Seq::ZERO);
        let context = QueryContext {
            store: store.clone(),
            #[cfg(feature = "search")]
            search: None,
            ephemerals: None,
            options: scan_options,
            eose_hint: true,
            budget,
            frames: Vec::new(),
            steps: crate::query::StepCounter(metrics::Counter::noop()),
        };
        let mut simulation = Self {
            store,
            admitter,
            committer,
            admitted: None,
            pending: VecDeque::new(),
            fanout,
            ephemerals: EphemeralCount::default(),
            inbox: VecDeque::new(),
            queries: QueryScheduler::default(),
            workers: (0..WORKERS).map(|_| Worker::Idle).collect(),
            context,
            buffer_limits,
            is_held_back: fanout_bounds.steps_max == SINGLE_DELIVERY_BUDGET,
            clients: Vec::new(),
            last_client_id: 0,
            universe: Universe::new(Factory::unsigned(rng.random())),
            parser: EventParser::new(),
            requests: Vec::new(),
            history: History::default(),
            now: Timestamp(Universe::now(rng)),
            clock: Duration::ZERO,
            write_weight: *[3, 10, 25].choose(rng).expect("not empty"),
            req_weight: *[2, 6].choose(rng).expect("not empty"),
            steps: 0,
            coverage: Coverage::default(),
            _dir: dir,
            scheduler: Scheduler::new(rng),
        };
        (0..CLIENTS).for_each(|_| simulation.connect());
        simulation
    }

    fn connect(&mut self) {
        self.last_client_id += 1;
        self.clients.push(Client::new(self.last_client_id, self.buffer_limits));
    }

    fn rng(&mut self) -> &mut TestRng {
        self.scheduler.rng()
    }

    fn random_client(&mut self) -> usize {
        self.rng().random_range(0..CLIENTS)
    }

    /// Performs one randomly chosen action.
    pub(super) fn step(&mut self) {
        self.steps += 1;
        match self.scheduler.choose(&[
            ("admit", 10),
            ("hand over", 10),
            ("commit", 6),
            ("fan out", 14),
            ("work", 30),
            ("write", self.write_weight),
            ("req", self.req_weight),
            ("close", 1),
            ("disconnect", 1),
            ("ephemeral", 3),
            ("expire", 1),
            ("delete", 1),
            ("tick", 2),
        ]) {
            "admit" => self.admit(),
            "hand over" => self.hand_over(),
            "commit" => self.commit(),
            "fan out" => self.fan_out(),
            "work" => self.step_worker(),
            "write" => self.write(),
            "req" => self.req(),
            "close" => self.close(),
            "disconnect" => self.disconnect(),
            "ephemeral" => self.ephemeral(),
            "expire" => self.expire(),
            "delete" => self.delete(),
            _ => self.tick(),
        }
    }

    fn event(&mut self) -> Value {
        self.universe.event(self.scheduler.rng())
    }

    fn admit(&mut self) {
        self.hand_over();
        let count = *[1, 1, 1, 2, 3, 12].choose(self.rng()).expect("not empty");
        let mut events = Vec::new();
        while events.len() < count {
            let event = self.event();
            let is_request = event["kind"] == 5 || event["kind"] == 62;
            // Skip most deletions, or too few events would remain to detect a missed one.
            if is_request && self.rng().random_ratio(3, 4) {
                continue;
            }
            // Never republish a removed event: it could get a second `Seq`, and the oracle
            // identifies events by id.
            let id = event["id"].as_str().expect("an id");
            if is_ephemeral(&event) || self.history.get(id).is_some_and(|s| s.removed.is_some()) {
                continue;
            }
            events.push(event);
        }
        let parsed = events.iter().map(|event| self.parse(event)).collect();
        let admitted = self.admitter.admit(parsed, self.now).expect("a store that takes events");
        self.record_admitted(admitted);
    }

    fn parse(&mut self, event: &Value) -> Verified<zeolite_proto::Event> {
        Verified::trusted(self.parser.parse(&event.to_string()).expect("a legal event"))
    }

    fn record_admitted(&mut self, admitted: Admitted) {
        for (seq, event) in admitted.stored.iter() {
            let json = serde_json::from_slice(event.json()).expect("JSON");
            self.scheduler.note(format_args!("{seq} is {}", event.view().id()));
            self.history.add(*seq, json);
        }
        self.admitted = Some(admitted);
        self.record_removals();
    }

    /// Passes the last admitted batch to the fan-out and committer, as the admitter thread does.
    fn hand_over(&mut self) {
        let Some(admitted) = self.admitted.take() else { return };
        if !admitted.stored.is_empty() {
            self.inbox.push_back(FanoutInput::Admitted(admitted.stored, Vec::new()));
        }
        self.pending.push_back(admitted.pending);
    }

    fn record_removals(&mut self) {
        let snapshot = self.store.snapshot().expect("a snapshot");
        let now = self.now;
        self.history.record_removals(self.steps, |seq, id| {
            let id = EventId::from_hex(id).expect("an id");
            let found = snapshot.by_id(&id).expect("a readable store");
            found.is_some_and(|(at, event)| at == seq && !event.is_expired(now))
        });
    }

    fn commit(&mut self) {
        let count = self.pending.len();
        let count = self.rng().random_range(0..=count);
        let batches = self.pending.drain(..count).collect();
        self.committer.commit(batches).expect("a commit");
    }

    fn fan_out(&mut self) {
        let Some(message) = self.inbox.pop_front() else { return };
        if let FanoutInput::Attach { stored_seq, .. } = &message {
            self.coverage.attached_ahead += u64::from(*stored_seq > self.fanout.cursor());
        }
        self.fanout.handle(message, || !self.inbox.is_empty());
        let stats = std::mem::take(&mut self.fanout.stats);
        self.coverage.lagged += stats.lagged;
        self.coverage.held_back += stats.held_back;
        self.coverage.ended += stats.ended;
        for replay in self.fanout.replays.drain(..) {
            self.coverage.replays += 1;
            self.scheduler.note(format_args!("replay of ({}, {}]", replay.after, replay.through));
            let conn = Arc::clone(&replay.subscription.conn);
            self.queries.push(&conn, Job::Replay(replay));
        }
    }

    /// Advances a random worker by one step: take a job, run a slice, or return the job.
    fn step_worker(&mut self) {
        let at = self.rng().random_range(0..WORKERS);
        self.workers[at] = match std::mem::replace(&mut self.workers[at], Worker::Idle) {
            Worker::Idle => match self.queries.try_next() {
                Some((conn, job)) => Worker::HasJob(conn, job),
                None => Worker::Idle,
            },
            Worker::HasJob(conn, mut job) => {
                let step = self.run(&conn, &mut job);
                Worker::Ran(conn, job, step)
            }
            Worker::Ran(conn, job, mut step) => {
                if let JobStatus::Done(message) = &mut step {
                    self.inbox.extend(message.take());
                }
                self.queries.finish(&conn, job, &step);
                Worker::Idle
            }
        };
    }

    fn run(&mut self, conn: &Conn, job: &mut Job) -> JobStatus {
        let request = self.request_of(conn, job);
        // A query begins only when its send buffer has space.
        if let (Some(number), Job::Query(_)) = (request, &*job)
            && conn.send_buffer.has_space_for_results()
        {
            let newest = self.store.snapshot().expect("a snapshot").ceiling();
            self.requests[number].started.get_or_insert((self.steps, newest));
        }
        let step = job.run(&mut self.context, self.now);
        self.coverage.parked += u64::from(matches!(step, JobStatus::Parked));
        self.scheduler.note(format_args!("a slice for REQ {request:?} of {}: {step:?}", conn.id));
        if let (Some(number), JobStatus::Done(Some(FanoutInput::Attach { stored_seq, .. }))) =
            (request, &step)
        {
            self.requests[number].ceiling = Some((*stored_seq, self.steps));
        }
        step
    }

    fn request_of(&self, conn: &Conn, job: &Job) -> Option<usize> {
        let client = self.clients.iter().find(|client| client.conn.id == conn.id)?;
        let JobOwner::Subscription(key) = job.owner() else { return None };
        client.requests.get(&key).copied()
    }

    fn write(&mut self) {
        let at = self.random_client();
        let bytes = *[1, 50, 1000, 100_000].choose(self.rng()).expect("not empty");
        self.write_to(at, bytes);
    }

    /// Acts as the connection's writer. True if there was something to write.
    fn write_to(&mut self, at: usize, bytes_max: usize) -> bool {
        let client = &mut self.clients[at];
        let (drained, bytes) = client.write(bytes_max);
        if drained.jobs {
            self.queries.unpark(client.conn.id);
        }
        if drained.lag {
            self.inbox.push_back(FanoutInput::Drained(client.conn.id));
        }
        client.read(&mut self.requests, &self.history);
        bytes > 0
    }

    fn req(&mut self) {
        let at = self.random_client();
        let mut filters = self.universe.filters(self.scheduler.rng());
        let is_short = self.rng().random_ratio(1, 2);
        for filter in &mut filters {
            // Loosen the filter so that it is likely to match. Other tests cover empty results.
            let members = filter.as_object_mut().expect("an object");
            members.retain(|_, value| value != &json!([]));
            if self.scheduler.rng().random_ratio(2, 3) {
                members.retain(|name, _| ["kinds", "authors", "limit"].contains(&&**name));
            }
            // A small limit makes the subscription go live sooner.
            if is_short {
                members.insert("limit".to_owned(), self.scheduler.rng().random_range(0..3).into());
            }
        }
        let sub = ["a", "b"][self.rng().random_range(0..2)];
        let mut message = vec![json!("REQ"), json!(sub)];
        message.extend(filters.iter().cloned());
        let number = self.requests.len();
        self.scheduler.note(format_args!("REQ {number}: {}", Value::from(message.clone())));
        self.requests.push(Request::new(filters, &self.history));
        self.send_message(at, &message.into(), number);
    }

    fn close(&mut self) {
        let at = self.random_client();
        let sub = ["a", "b"][self.rng().random_range(0..2)];
        self.send_message(at, &json!(["CLOSE", sub]), usize::MAX);
    }

    /// Handles a message like the connection's reader.
    fn send_message(&mut self, at: usize, message: &Value, request: usize) {
        let client = &mut self.clients[at];
        for order in client.send_message(self.now, message, request) {
            let conn = &client.conn;
            match order {
                ReaderCommand::Query(subscription) => {
                    self.queries.push(conn, Job::query(subscription, self.ephemerals.get()));
                }
                ReaderCommand::Detach(key) => {
                    self.queries.cancel(conn.id, JobOwner::Subscription(key));
                    self.coverage.replaced += u64::from(request != usize::MAX);
                    self.inbox.push_back(FanoutInput::Detach(conn.id, key));
                }
            }
        }
    }

    fn disconnect(&mut self) {
        let at = self.random_client();
        let mut client = self.clients.swap_remove(at);
        client.abandon(&mut self.requests);
        self.queries.clear(client.conn.id);
        self.inbox.push_back(FanoutInput::Disconnect(client.conn.id));
        self.connect();
    }

    fn ephemeral(&mut self) {
        let mut factory = Factory::unsigned(self.steps);
        let event = factory.draft(0).kind(20_001).content(&self.steps.to_string()).build();
        self.publish_ephemeral(event);
    }

    fn publish_ephemeral(&mut self, event: Value) {
        let parsed = self.parse(&event).into_inner();
        let id = event["id"].as_str().expect("an id").to_owned();
        self.history.ephemeral.insert(id, self.history.ephemeral.len() + 1);
        let number = self.ephemerals.increment();
        self.inbox.push_back(FanoutInput::Ephemeral {
            number,
            event: parsed,
            is_from_node: false,
            receipts: Vec::new(),
        });
    }

    fn expire(&mut self) {
        self.hand_over();
        self.now = self.now.saturating_add(1);
        let admitted = self.admitter.expire(self.now, 3).expect("a store that takes events");
        self.record_admitted(admitted);
    }

    /// Removes a random event, as an operator would.
    fn delete(&mut self) {
        self.hand_over();
        let alive: Vec<Seq> =
            self.history.stored.iter().filter(|s| s.removed.is_none()).map(|s| s.seq).collect();
        let Some(seq) = alive.choose(self.rng()) else { return };
        let admitted = self.admitter.remove(&mut vec![*seq]).expect("a store that takes events");
        self.record_admitted(admitted);
    }

    fn tick(&mut self) {
        self.clock += Duration::from_secs(self.scheduler.rng().random_range(0..3));
        self.inbox.push_back(FanoutInput::Tick(self.clock));
    }

    /// Runs until idle, then publishes an ephemeral event and a batch of stored ones, which every
    /// matching subscription must receive.
    pub(super) fn settle(&mut self) {
        self.drain();
        self.resume();
        let mut factory = Factory::unsigned(7);
        let event = factory.draft(0).kind(20_001).build();
        let id = event["id"].as_str().expect("an id").to_owned();
        self.publish_ephemeral(event.clone());
        self.drain();
        for (number, request) in self.requests.iter().enumerate() {
            let expected = request.end.is_none() && request.wants(&event);
            let saw = request.saw_ephemeral(&id);
            // A delayed subscription does not get ephemeral events.
            assert!(saw == expected || self.is_held_back && expected, "REQ {number}: {request:?}");
        }
        self.admit();
        self.drain();
        self.resume();
        let open = self.requests.iter().filter(|request| request.end.is_none()).count();
        assert_eq!(self.fanout.subscriptions(), open, "who is gone is forgotten");
    }

    /// Sends a tick, which resumes held-back subscriptions.
    fn resume(&mut self) {
        self.inbox.push_back(FanoutInput::Tick(self.clock));
        self.drain();
    }

    fn drain(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.steps += 1;
            self.hand_over();
            self.fan_out();
            (0..3 * WORKERS).for_each(|_| self.step_worker());
            let mut moved = self.workers.iter().any(|worker| !matches!(worker, Worker::Idle));
            for at in 0..CLIENTS {
                moved |= self.write_to(at, usize::MAX);
            }
            if !moved && self.inbox.is_empty() && self.is_idle() {
                let rest = self.pending.drain(..).collect();
                self.committer.commit(rest).expect("a commit");
                return;
            }
        }
        panic!("it never comes to rest");
    }

    /// Whether no job is ready. Workers are picked at random, so idle workers don't prove that.
    fn is_idle(&mut self) -> bool {
        match self.queries.try_next() {
            None => true,
            Some((conn, job)) => {
                self.queries.finish(&conn, job, &JobStatus::More);
                false
            }
        }
    }

    pub(super) fn check(&self) {
        for (number, request) in self.requests.iter().enumerate() {
            let _printed = PrintOnPanic(number, request);
            request.check(&self.history);
        }
    }
}

/// Prints which REQ failed.
struct PrintOnPanic<'a>(usize, &'a Request);

impl Drop for PrintOnPanic<'_> {
    #[allow(clippy::print_stderr, reason = "the report of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let Self(number, request) = self;
            eprintln!("REQ {number}: {:?}", request.filters);
            eprintln!("ceiling {:?}, end {:?}", request.ceiling, request.end);
        }
    }
}

/// Random limits that are small enough for every queue to fill up occasionally.
fn random_limits(rng: &mut TestRng) -> (FanoutLimits, BufferLimits) {
    let fanout = FanoutLimits {
        recent_bytes_max: *[0, 1000, 4000, 100_000].choose(rng).expect("not empty"),
        lag_events_max: *[8, 1000, 1000].choose(rng).expect("not empty"),
        lag_max: Duration::from_secs(*[3, 10_000].choose(rng).expect("not empty")),
        direct_writes_max: 0,
        steps_max: *[SINGLE_DELIVERY_BUDGET, 1_000_000].choose(rng).expect("not empty"),
    };
    // An event is 400 to 700 bytes, so a few fill the buffer. The run's final ephemeral event still
    // fits for both of a connection's subscriptions.
    let send_buffer = BufferLimits {
        high_water_bytes: rng.random_range(500..4000),
        low_water_bytes: rng.random_range(0..500),
        live_bytes_max: rng.random_range(500..3000),
        reply_bytes_max: 1 << 20,
        ingest_bytes_max: 1 << 20,
    };
    (fanout, send_buffer)
}

fn is_ephemeral(event: &Value) -> bool {
    event["kind"].as_u64().is_some_and(|kind| (20_000..30_000).contains(&kind))
}
