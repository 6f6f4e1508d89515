//! Simulation steps performed by clients.

use rand::RngExt;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use crate::WsClient;
use crate::life::Simulation;
use crate::life::authors::{BLOCKED_WORD, GUEST, MEMBERS, OWNER, PRIVILEGED, Traffic};
use crate::life::events::{Event, EventIndex};
use crate::life::machine::private_bytes;
use crate::life::model::PublishOutcome;
use crate::life::relay::Role;
use crate::life::setup::{CLIENT_MEMORY_BYTES, Purpose};

/// An honest client sends less than a hundredth of the smallest size limit.
const HONEST_CLIENT_BYTES_MAX: u64 = 9_000;

/// The quota cost of each deletion target. Every simulated deletion has exactly one.
const TOMBSTONE_BYTES: u64 = 210;

/// How many events one client pipelines. Concurrent clients would make the order unpredictable.
const EVENTS_IN_FLIGHT: usize = 50;

/// Allowance on top of the client memory limit, for allocator overhead and background work.
const MEMORY_SLACK_BYTES: u64 = 24 << 20;

impl Simulation {
    pub(super) fn clients_publish(&mut self) {
        let role = self.random_running_node();
        let numbers = self.generate_events(Traffic::Everyday, &format!("clients send {role:?}"));
        self.publish(role, &numbers);
    }

    /// Publishes events, spread over enough IP addresses that none exceeds its quota.
    pub(in crate::life) fn publish(&mut self, role: Role, mut numbers: &[EventIndex]) {
        while !numbers.is_empty() {
            let (part, rest) = numbers.split_at(self.count_within_quota(numbers));
            numbers = rest;
            let mut client = self.connect(role, self.publisher_login());
            self.send_events(&mut client, part);
            for (number, answer) in self.read_responses(&mut client, part.len()) {
                self.handle_response(role, number, &answer);
            }
        }
    }

    fn count_within_quota(&self, numbers: &[EventIndex]) -> usize {
        let mut bytes = 0;
        let fitting = numbers.iter().take(EVENTS_IN_FLIGHT).take_while(|&&number| {
            let event = &self.authors.events[number];
            bytes += event.bytes + if event.kind == 5 { TOMBSTONE_BYTES } else { 0 };
            bytes <= HONEST_CLIENT_BYTES_MAX || !self.has_address_quota()
        });
        fitting.count().max(1)
    }

    fn has_address_quota(&self) -> bool {
        self.limits.bytes_max.is_some() && !self.setup.has_members
    }

    pub(super) fn publisher_login(&self) -> Option<usize> {
        (self.setup.purpose == Purpose::Private).then_some(OWNER)
    }

    pub(super) fn send_events(&self, client: &mut WsClient, numbers: &[EventIndex]) {
        for &number in numbers {
            let message = format!("[\"EVENT\",{}]", self.authors.events[number].text);
            client.socket.write(Message::text(message)).expect("the relay reads");
        }
        client.socket.flush().expect("the relay reads");
    }

    pub(super) fn read_responses(
        &self,
        client: &mut WsClient,
        count: usize,
    ) -> Vec<(EventIndex, Value)> {
        let mut answers = Vec::new();
        for _ in 0..count {
            let answer = client.answer();
            let number = answer[1].as_str().and_then(|id| self.authors.events.find(id));
            answers.push((number.unwrap_or_else(|| panic!("unexpected {answer}")), answer));
        }
        answers
    }

    pub(super) fn handle_response(&mut self, role: Role, number: EventIndex, answer: &Value) {
        let event = &self.authors.events[number];
        let is_restricted = role != Role::Upstream && !self.must_admit(event);
        let outcome = if answer[2] == true {
            let is_new = !has_prefix(answer, "duplicate:");
            let is_wrong = is_new && role == Role::Main && self.must_reject(event);
            assert!(!is_wrong, "{event} gets {answer}");
            PublishOutcome::Stored
        } else if has_prefix(answer, "error:") {
            assert!(self.has_fault, "without a fault, {event} gets {answer}");
            PublishOutcome::Unknown
        } else if is_restricted {
            PublishOutcome::Removed
        } else {
            // The model checks whether the write budget or the non-member quota can have run out.
            let is_throttled = has_prefix(answer, "rate-limited:")
                && !has_prefix(answer, "rate-limited: this relay ");
            assert!(!is_throttled, "an honest client gets {answer}");
            PublishOutcome::Rejected
        };
        self.record_arrival(role, number, outcome);
    }

    /// Whether the event passes both the membership check and the write policy plugin.
    pub(in crate::life) fn must_admit(&self, event: &Event) -> bool {
        self.may_write(event) && !(self.setup.has_program && event.has_word(BLOCKED_WORD))
    }

    /// Whether the relay must reject the event. Non-members may write some kinds, within a quota.
    fn must_reject(&self, event: &Event) -> bool {
        !self.must_admit(event) && !matches!(event.kind, 5 | 62 | 1059)
    }

    fn may_write(&self, event: &Event) -> bool {
        !self.setup.has_members || event.author.is_some_and(|key| self.is_member(key))
    }

    pub(in crate::life) fn is_member(&self, key: usize) -> bool {
        MEMBERS.contains(&key) || (key == GUEST && self.is_guest_allowed)
    }

    /// One IP address floods, reconnecting for each note. The operator may then delete the flood.
    pub(super) fn one_address_floods(&mut self) {
        let Some(bytes_max) = self.limits.bytes_max.filter(|_| self.has_address_quota()) else {
            return;
        };
        self.log_step("one address floods");
        let address = self.new_address();
        let mut accepted = Vec::new();
        let mut new = Vec::new();
        for number in self.authors.write(Traffic::Flood, self.machine.now()) {
            let mut client = self.connect_from(address, Role::Main, None);
            self.send_events(&mut client, &[number]);
            let answer = client.answer();
            if !has_prefix(&answer, "rate-limited:") {
                self.handle_response(Role::Main, number, &answer);
            }
            if answer[2] == true {
                accepted.push(number);
                new.extend((!has_prefix(&answer, "duplicate:")).then_some(number));
            }
        }
        let bytes = self.limits.counted_bytes(&self.authors.events, accepted);
        assert!(bytes <= bytes_max / 10, "one address stores {bytes} bytes");
        // `operator_deletes` covers removals in a cluster.
        if !self.setup.has_second_node && address.to_bits().is_multiple_of(2) {
            self.operator_removes_flood(address, new);
        }
    }

    /// Opens many large subscriptions without reading, and checks the relay's memory growth.
    pub(super) fn client_hoards_memory(&mut self) {
        let key = self.authors.factory.pubkey(OWNER);
        let filters = [
            json!({"authors": [key], "kinds": [1235]}),
            json!({"#p": [key]}),
            json!({"kinds": [1, 7]}),
        ];
        let filter = &filters[self.rng.random_range(0..filters.len())];
        self.log_step(format_args!("clients hoard memory with {filter}"));
        self.machine.await_idle();
        let pid = self.relay(Role::Main).pid;
        let before = private_bytes(pid);
        let filters = format!(",{filter}").repeat(200);
        let mut clients = Vec::new();
        // The rate limits from `init` allow a burst of 5,000 filters per IP address.
        for _ in 0..8 {
            let mut client = self.connect(Role::Main, Some(PRIVILEGED));
            for nth in 0..25 {
                let request = format!("[\"REQ\",\"{nth}\"{filters}]");
                let _may_be_closed = client.socket.send(Message::text(request));
            }
            clients.push(client);
        }
        self.machine.await_idle();
        let grown = private_bytes(pid).saturating_sub(before);
        assert!(grown <= CLIENT_MEMORY_BYTES + MEMORY_SLACK_BYTES, "clients take {grown} bytes");
        drop(clients);
        self.machine.skip(1);
    }

    pub(super) fn relay_is_killed(&mut self) {
        let role = self.random_running_node();
        let numbers = self.generate_events(Traffic::Everyday, &format!("{role:?} is killed amid"));
        let (earlier, last) = numbers.split_at(numbers.len().saturating_sub(20));
        self.publish(role, earlier);
        let last = &last[..self.count_within_quota(last)];
        let mut client = self.connect(role, self.publisher_login());
        for &number in last {
            self.record_arrival(role, number, PublishOutcome::Unknown);
        }
        self.send_events(&mut client, last);
        let answered = self.rng.random_range(0..=last.len());
        let answers = self.read_responses(&mut client, answered);
        self.stop(role, Signal::KILL);
        for (number, answer) in answers {
            self.handle_response(role, number, &answer);
        }
        self.start(role);
    }
}

pub(super) fn has_prefix(ok: &Value, prefix: &str) -> bool {
    ok[3].as_str().is_some_and(|text| text.starts_with(prefix))
}
