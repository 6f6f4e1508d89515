//! A discrete-event simulator for the sync state machine, its relays and its local store.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap};
use std::time::Duration;

use rand::RngExt;
use zeolite_mirror::{
    Effect, Flow, Input, Machine, Position, RelayLimits, Settings, Side, Summary,
};
use zeolite_proto::{Event, EventId, EventParser, Filter, FromRelay, Outcome, Seq, Timestamp};
use zeolite_testkit::{Factory, TestRng};

use crate::local_side::LocalSide;
use crate::store::{Store, parse};
use crate::upstream::{Reaction, Upstream};
use crate::upstream_behaviour::Behaviour;

/// Unix time at the start of a simulation.
pub(crate) const START_TIME: u64 = 1_700_010_000;

/// Step limit that detects livelock. Terminating runs need far fewer steps.
const STEPS_MAX: u64 = 400_000;

enum Action {
    LocalResponse(Input),
    /// A message arrives from a relay (or at one, below) on the numbered connection.
    FromRelay(Side, u64, String),
    ToRelay(Side, u64, String),
    Disconnect(Side, u64),
    Connect(Side),
    /// The relay starts reading from the connection, and sends its greeting.
    Listen(Side, u64, Vec<Reaction>),
    Deadline,
    /// The local store commits the next batch of queued events.
    Commit,
    PublishLocal(Event),
    PublishAt(Side, Event),
    /// Turns off all random faults.
    StopFaults,
}

#[derive(Default)]
struct Connection {
    number: u64,
    is_up: bool,
    drops_input: bool,
    /// Arrival time of the last message in each lane. Messages within a lane stay in order.
    lanes: BTreeMap<String, Duration>,
    /// Bytes in flight from the relay to the mirror.
    unsent_bytes: usize,
}

pub(crate) struct Simulator<'r> {
    pub machine: Machine,
    /// The constructor that `restart` uses for the new state machine.
    pub make_machine: fn(Settings, u32) -> Machine,
    pub upstream: Upstream,
    /// The `--into` relay, which replaces the local store if set.
    pub into: Option<Upstream>,
    pub local: LocalSide,
    pub rng: &'r mut TestRng,
    now: Duration,
    last_number: u64,
    schedule: BinaryHeap<Reverse<(Duration, u64)>>,
    actions: HashMap<u64, Action>,
    connections: [Connection; 2],
    /// The current timer's deadline and action number. Earlier timers are ignored.
    deadline: (Duration, u64),
    /// Events waiting to be committed to the local store.
    commit_queue: Vec<Event>,
    /// The duration and maximum size of one local commit.
    pub commit_time: Duration,
    pub commit_events_max: usize,
    /// How long a message takes to reach a relay.
    pub latency: Duration,
    /// How many more connection attempts to the upstream will fail.
    pub connect_failures_left: u32,
    pub summary: Option<Summary>,
    steps: u64,
    /// Peak bytes read for upload but not yet accepted by the upstream.
    pub peak_upload_bytes: usize,
    /// The saved positions of a `live_only` table, and how far its feed has read the store's log.
    positions: Vec<(Flow, Position)>,
    log_read: Option<usize>,
}

impl<'r> Simulator<'r> {
    pub(crate) fn new(settings: Settings, behaviour: Behaviour, rng: &'r mut TestRng) -> Self {
        let machine = Machine::new(settings, rng.random());
        Self::with(machine, behaviour, None, rng)
    }

    /// The mirror copies private events too, unless the settings say otherwise.
    pub(crate) fn between_relays(
        settings: Settings,
        [from, into]: [Behaviour; 2],
        rng: &'r mut TestRng,
    ) -> Self {
        let settings = Settings { private: settings.private.or(Some(true)), ..settings };
        let machine = Machine::between_relays(settings, rng.random());
        Self::with(machine, from, Some(Upstream::new(into)), rng)
    }

    fn with(
        machine: Machine,
        behaviour: Behaviour,
        into: Option<Upstream>,
        rng: &'r mut TestRng,
    ) -> Self {
        Self {
            machine,
            make_machine: Machine::new,
            upstream: Upstream::new(behaviour),
            into,
            local: LocalSide::new(),
            rng,
            now: Duration::ZERO,
            last_number: 0,
            schedule: BinaryHeap::new(),
            actions: HashMap::new(),
            connections: Default::default(),
            deadline: (Duration::ZERO, 0),
            commit_queue: Vec::new(),
            commit_time: Duration::from_millis(2),
            commit_events_max: 1000,
            latency: Duration::from_millis(1),
            connect_failures_left: 0,
            summary: None,
            steps: 0,
            peak_upload_bytes: 0,
            positions: Vec::new(),
            log_read: None,
        }
    }

    fn schedule_at(&mut self, time: Duration, action: Action) {
        self.last_number += 1;
        self.schedule.push(Reverse((time, self.last_number)));
        self.actions.insert(self.last_number, action);
    }

    fn random_delay(&mut self) -> Duration {
        Duration::from_micros(self.rng.random_range(100..20_000))
    }

    fn schedule_local_response(&mut self, input: Input) {
        let time = self.now + self.random_delay();
        self.schedule_at(time, Action::LocalResponse(input));
    }

    pub(crate) fn publish_local_at(&mut self, time: Duration, event: Event) {
        self.schedule_at(time, Action::PublishLocal(event));
    }

    pub(crate) fn publish_upstream_at(&mut self, time: Duration, event: Event) {
        self.publish_at(Side::From, time, event);
    }

    pub(crate) fn publish_at(&mut self, side: Side, time: Duration, event: Event) {
        self.schedule_at(time, Action::PublishAt(side, event));
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    /// Kills the mirror, and restarts it from its current sync state after `pause`. Uncommitted
    /// events are lost.
    pub(crate) fn restart(&mut self, settings: Settings, pause: Duration) {
        let saved = serde_json::to_string(&self.machine.record()).expect("a record is JSON");
        self.machine = (self.make_machine)(settings, self.rng.random());
        self.machine.resume(serde_json::from_str(&saved).expect("a record can be read"));
        self.schedule.clear();
        self.actions.clear();
        self.deadline = (Duration::ZERO, 0);
        self.commit_queue.clear();
        self.local.uncommitted = 0;
        self.local.is_followed = false;
        self.connections.iter_mut().for_each(|connection| connection.is_up = false);
        self.summary = None;
        self.now += pause;
        self.upstream.served = 0;
        self.upstream.neg_bytes = 0;
        self.upstream.fingerprints = 0;
        self.upstream.requested.clear();
    }

    /// Gives a new `live_only` table its positions, as a relay does before it accepts events.
    pub(crate) fn add_live_table(&mut self, log_end: usize) {
        let time = Timestamp(START_TIME + self.now.as_secs());
        let dir = self.machine.settings().dir;
        let flows = [dir.is_up().then_some(Flow::Upload), dir.is_down().then_some(Flow::Download)];
        let start = |flow| (flow, Position { seq: log_end as u64, time });
        self.positions = flows.into_iter().flatten().map(start).collect();
        self.restart_live_table(Duration::ZERO, log_end);
    }

    pub(crate) fn save_positions(&mut self) {
        for (flow, position) in &mut self.positions {
            *position = self.machine.live_position(*flow);
        }
    }

    /// Like [`Self::restart`], from the positions that were last saved.
    pub(crate) fn restart_live_table(&mut self, pause: Duration, log_end: usize) {
        self.restart(self.machine.settings().clone(), pause);
        for (flow, position) in &self.positions {
            self.machine.resume_live(*flow, *position, Seq(log_end as u64));
            if *flow == Flow::Upload {
                self.log_read = Some(position.seq as usize);
            }
        }
    }

    /// Passes the next batch from the store's log. Returns false if there is none to pass.
    fn read_log(&mut self) -> bool {
        let is_wanted = self.local.is_followed && self.machine.wants_local_events();
        let end = self.local.store.log.len();
        let Some(after) = self.log_read.filter(|after| is_wanted && *after < end) else {
            return false;
        };
        let through = end.min(after + self.rng.random_range(1..20));
        for at in after..through {
            if let Some(event) = self.local.store.get(&self.local.store.log[at]) {
                self.handle(Side::From, Input::LocalLive(event));
            }
        }
        self.handle(Side::From, Input::LogRead(Seq(through as u64)));
        self.log_read = Some(through);
        true
    }

    pub(crate) fn disconnect(&mut self) {
        self.schedule_reactions(Side::From, vec![Reaction::Drop]);
    }

    pub(crate) fn stop_faults_at(&mut self, time: Duration) {
        self.schedule_at(time, Action::StopFaults);
    }

    /// Runs until the mirror has ended, or until nothing is left to happen before `end`.
    pub(crate) fn run(&mut self, end: Duration) {
        self.execute_effects();
        while self.summary.is_none()
            && let Some(Reverse((time, number))) = self.schedule.pop()
        {
            if time > end {
                self.schedule.push(Reverse((time, number)));
                break;
            }
            self.steps += 1;
            assert!(self.steps < STEPS_MAX, "no end: {:#?}", self.machine.progress());
            self.now = self.now.max(time);
            let action = self.actions.remove(&number).expect("each number once");
            self.perform(number, action);
            self.execute_effects();
        }
    }

    fn handle(&mut self, side: Side, input: Input) {
        self.machine.handle(self.now, side, input);
    }

    fn relay(&mut self, side: Side) -> &mut Upstream {
        match (side, &mut self.into) {
            (Side::Into, Some(into)) => into,
            _ => &mut self.upstream,
        }
    }

    fn perform(&mut self, number: u64, action: Action) {
        match action {
            Action::LocalResponse(input) => self.handle(Side::From, input),
            Action::FromRelay(side, connection, text)
                if self.is_current_connection(side, connection) =>
            {
                self.connections[side as usize].unsent_bytes -= text.len();
                self.handle(
                    side,
                    match FromRelay::parse(&text, &mut EventParser::new()) {
                        Ok(message) => Input::Received(message),
                        Err(error) => Input::Unreadable(error),
                    },
                );
            }
            Action::Listen(side, connection, greeting)
                if self.is_current_connection(side, connection) =>
            {
                self.connections[side as usize].drops_input = false;
                self.schedule_reactions(side, greeting);
            }
            Action::ToRelay(side, ..) if self.connections[side as usize].drops_input => {}
            Action::ToRelay(side, connection, text)
                if self.is_current_connection(side, connection) =>
            {
                let relay = match (side, &mut self.into) {
                    (Side::Into, Some(into)) => into,
                    _ => &mut self.upstream,
                };
                let reactions = relay.handle_message(&text, self.now, self.rng);
                self.schedule_reactions(side, reactions);
            }
            Action::Disconnect(side, connection)
                if self.is_current_connection(side, connection) =>
            {
                self.connections[side as usize].is_up = false;
                self.handle(side, Input::Disconnected { reason: "connection reset".into() });
            }
            Action::Connect(side) => self.connect(side),
            Action::Deadline if number == self.deadline.1 => {
                self.handle(Side::From, Input::DeadlineReached);
            }
            Action::Commit => self.commit(),
            Action::PublishLocal(event) => {
                let (_, fresh) = self.local.ingest(vec![event]);
                self.stream_local_events(fresh);
            }
            Action::PublishAt(side, event) => {
                let reactions = self.relay(side).publish(&event);
                self.schedule_reactions(side, reactions);
            }
            Action::StopFaults => {
                for relay in [Some(&mut self.upstream), self.into.as_mut()].into_iter().flatten() {
                    relay.behaviour = relay.behaviour.without_random_faults();
                }
                self.connect_failures_left = 0;
            }
            // Ignore superseded timers, and actions on closed connections.
            _ => {}
        }
    }

    fn is_current_connection(&self, side: Side, number: u64) -> bool {
        let connection = &self.connections[side as usize];
        connection.is_up && connection.number == number
    }

    fn connect(&mut self, side: Side) {
        if side == Side::From && self.connect_failures_left > 0 {
            self.connect_failures_left -= 1;
            return self.handle(side, Input::Disconnected { reason: "connection refused".into() });
        }
        let number = self.connections[side as usize].number + 1;
        self.connections[side as usize] =
            Connection { number, is_up: true, ..Connection::default() };
        let relay = self.relay(side);
        let greeting = relay.connect();
        let behaviour = &relay.behaviour;
        let limits = RelayLimits {
            results_max: behaviour.stated_results_max,
            message_bytes_max: behaviour.stated_message_bytes_max,
            subscriptions_max: behaviour.stated_subscriptions_max,
        };
        let wall = Timestamp(START_TIME + self.now.as_secs());
        self.handle(side, Input::Connected { wall, limits });
        let drops_input_for = self.relay(side).behaviour.drops_input_for;
        if drops_input_for.is_zero() {
            return self.schedule_reactions(side, greeting);
        }
        self.connections[side as usize].drops_input = true;
        self.schedule_at(self.now + drops_input_for, Action::Listen(side, number, greeting));
    }

    /// Returns when a message sent now arrives: after `delay`, and in order within its lane.
    fn arrival_time(&mut self, side: Side, lane: String, delay: Duration) -> Duration {
        let last = self.connections[side as usize].lanes.entry(lane).or_default();
        *last = (self.now + delay).max(*last);
        *last
    }

    fn schedule_reactions(&mut self, side: Side, reactions: Vec<Reaction>) {
        let connection = self.connections[side as usize].number;
        for reaction in reactions {
            let delay = self.random_delay();
            match reaction {
                Reaction::Send { lane, text } => {
                    self.connections[side as usize].unsent_bytes += text.len();
                    let unsent_bytes = self.connections[side as usize].unsent_bytes;
                    if unsent_bytes > self.relay(side).behaviour.unsent_bytes_max {
                        return self
                            .schedule_at(self.now + delay, Action::Disconnect(side, connection));
                    }
                    let time = self.arrival_time(side, lane, delay);
                    self.schedule_at(time, Action::FromRelay(side, connection, text));
                }
                Reaction::Drop => {
                    self.schedule_at(self.now + delay, Action::Disconnect(side, connection));
                }
            }
        }
    }

    fn execute_effects(&mut self) {
        loop {
            while let Some((side, effect)) = self.machine.poll() {
                self.execute(side, effect);
            }
            if !self.read_log() {
                break;
            }
        }
        if let Some(time) = self.machine.deadline()
            && self.deadline.0 != time
        {
            assert!(time >= self.now, "a deadline in the past");
            self.schedule_at(time, Action::Deadline);
            self.deadline = (time, self.last_number);
        }
    }

    fn execute(&mut self, side: Side, effect: Effect) {
        match effect {
            Effect::Send(text) => {
                let Connection { number, is_up, .. } = self.connections[side as usize];
                assert!(is_up, "sent without a connection: {text}");
                let time = self.arrival_time(side, "out".into(), self.latency);
                self.schedule_at(time, Action::ToRelay(side, number, text));
            }
            Effect::SignLogin { challenge } => {
                assert_eq!(*challenge, self.connections[side as usize].number.to_string());
                let (id, event) = auth_event(START_TIME + self.now.as_secs(), &challenge);
                self.handle(side, Input::LoginSigned { id, event });
            }
            Effect::Reconnect { after } => {
                self.connections[side as usize].is_up = false;
                let time = self.now + after + Duration::from_millis(1);
                self.schedule_at(time, Action::Connect(side));
            }
            Effect::Finished(summary) => self.summary = Some(*summary),
            effect => {
                assert!(self.into.is_none(), "there is no store: {effect:?}");
                self.execute_on_store(effect);
            }
        }
    }

    /// Executes an effect on the local store.
    fn execute_on_store(&mut self, effect: Effect) {
        match effect {
            Effect::Reconcile { id, step } => {
                let result = self.local.reconcile(step);
                self.schedule_local_response(Input::Reconciled { id, result });
            }
            Effect::EndReconcile => self.local.comparison = None,
            Effect::Ingest(events) => {
                self.local.uncommitted += events.len();
                self.local.peak_uncommitted =
                    self.local.peak_uncommitted.max(self.local.uncommitted);
                if self.commit_queue.is_empty() {
                    self.schedule_at(self.now + self.commit_time, Action::Commit);
                }
                self.commit_queue.extend(events);
            }
            Effect::FetchLocal { ids, bytes_max } => {
                let answer = self.local.read(&ids, bytes_max);
                let held = self.local.read_bytes.saturating_sub(self.upstream.accepted_bytes);
                self.peak_upload_bytes = self.peak_upload_bytes.max(held);
                self.schedule_local_response(answer);
            }
            Effect::QueryLocal { id, filter, .. } => {
                let mut events = self.local.store.query(&filter);
                events.truncate(filter.limit.map_or(usize::MAX, |limit| limit as usize));
                self.schedule_local_response(Input::LocalMatches { id, result: Ok(events) });
            }
            Effect::FollowLocal => self.local.is_followed = true,
            other => panic!("not for a store: {other:?}"),
        }
    }

    fn commit(&mut self) {
        let count = self.commit_events_max.min(self.commit_queue.len());
        let events: Vec<Event> = self.commit_queue.drain(..count).collect();
        self.local.uncommitted -= events.len();
        let (outcomes, fresh) = self.local.ingest(events);
        self.handle(Side::From, Input::Ingested(outcomes));
        self.stream_local_events(fresh);
        if !self.commit_queue.is_empty() {
            self.schedule_at(self.now + self.commit_time, Action::Commit);
        }
    }

    /// Notifies the mirror of an event that someone else added to the local store or the upstream.
    pub(crate) fn on_external_event(&mut self, now: Duration, is_here: bool, event: &Event) {
        self.now = self.now.max(now);
        if is_here {
            self.stream_local_events(vec![event.clone()]);
        } else {
            let mut reactions = Vec::new();
            self.upstream.fan_out(event, &mut reactions);
            self.schedule_reactions(Side::From, reactions);
        }
    }

    fn stream_local_events(&mut self, mut fresh: Vec<Event>) {
        fresh.retain(|event| self.log_read.is_none() || event.kind().is_ephemeral());
        if self.local.is_followed {
            fresh
                .into_iter()
                .for_each(|event| self.schedule_local_response(Input::LocalLive(event)));
        }
    }

    /// Counts the events that a side is missing and would accept, as (local side, upstream).
    pub(crate) fn missing_counts(&self, filter: &Filter) -> (usize, usize) {
        let there = &self.upstream.store;
        let here = self.into.as_ref().map_or(&self.local.store, |into| &into.store);
        let Behaviour { hidden, refused, .. } = &self.upstream.behaviour;
        let count = |from: &Store, to: &Store, excused: &std::collections::HashSet<EventId>| {
            let is_missing = |event: &&Event| {
                let id = event.view().id();
                !excused.contains(&id)
                    && to.get(&id).is_none()
                    && to.predict_outcome(event) == Outcome::Stored
            };
            from.query(filter).iter().filter(is_missing).count()
        };
        (count(there, here, hidden), count(here, there, refused))
    }
}

/// Builds an `AUTH` event with a dummy signature. Returns its id and JSON.
fn auth_event(at: u64, challenge: &str) -> (EventId, String) {
    let mut factory = Factory::unsigned(9);
    let draft = factory.draft(0).kind(22_242).at(at);
    let event = draft.tag(&["challenge", challenge]).build();
    (parse(&event).view().id(), event.to_string())
}
