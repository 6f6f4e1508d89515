//! Simulation steps performed by the operator.

use std::net::Ipv4Addr;

use rand::RngExt;
use rustix::process::Signal;
use serde_json::json;

use crate::life::authors::{COLLECTED, GUEST, MEMBERS, NON_MEMBER, TOPICS, Traffic};
use crate::life::events::EventIndex;
use crate::life::model::{Bans, PublishOutcome};
use crate::life::relay::Role;
use crate::life::setup::Limits;
use crate::life::{DAY, HOUR, Simulation};
use crate::oracle_matches;

impl Simulation {
    pub(super) fn operator_imports(&mut self) {
        let numbers = self.generate_events(Traffic::History, "import of");
        self.import(Role::Main, &numbers, "");
    }

    /// Fills a half-empty store to a little under or over its limit. The exit code must tell which.
    pub(super) fn operator_imports_near_limit(&mut self) {
        let Some(bytes_max) = self.limits.bytes_max.filter(|_| !self.has_fault) else { return };
        // A mirror or another node could add events in the meantime.
        let is_stopped = self.rng.random() || self.setup.roles().len() > 1;
        let (percent, expected_code) = self.pick(&[(90, 0), (110, 3)]);
        if is_stopped {
            self.stop(Role::Main, Signal::TERM);
        }
        let stored = self.export(Role::Main, "");
        let used = self.limits.counted_bytes(&self.authors.events, stored.iter().copied());
        // Events that are about to be removed would make space.
        if used < bytes_max / 2 && !self.has_pending_removals(stored) {
            self.log_step(format_args!("import to {percent} % of the limit, from {used} bytes"));
            let bytes = bytes_max * percent / 100 - used;
            let notes = self.authors.write_notes(bytes, self.machine.now());
            if is_stopped && self.rng.random() {
                self.write_events(&notes);
                self.run_with_mishap("import events.ndjson");
            }
            assert_eq!(
                self.import(Role::Main, &notes, ""),
                expected_code,
                "the import's exit code"
            );
        }
        if is_stopped {
            self.start(Role::Main);
        }
    }

    /// Returns the exit code.
    pub(super) fn import(&mut self, role: Role, numbers: &[EventIndex], flags: &str) -> i32 {
        self.write_events(numbers);
        if role == Role::Main {
            self.imported.extend(numbers);
        }
        for &number in numbers {
            self.record_arrival(role, number, PublishOutcome::Unknown);
        }
        // A failed import is retried, so the events are recorded both before and after it.
        let output = self.run_ok(role, &format!("import events.ndjson {flags}"));
        for &number in numbers {
            self.record_arrival(role, number, PublishOutcome::Imported);
            if role == Role::Main && self.is_removed_at_startup(number) {
                self.model(role).deleted_in_cluster.insert(number);
            }
        }
        output.code
    }

    /// Importing into a stopped node can't restore previously banned events
    /// (`docs/cluster-nats.md`).
    pub(super) fn is_removed_at_startup(&self, number: EventIndex) -> bool {
        let node = self.relay(Role::Main);
        let event = &self.authors.events[number];
        let unbanned_at = event.author.and_then(|key| node.model.unbanned_at.get(&key));
        self.setup.has_second_node
            && node.process.is_none()
            && unbanned_at.is_some_and(|&time| event.created_at <= time)
    }

    pub(in crate::life) fn write_events(&self, numbers: &[EventIndex]) {
        let lines: Vec<_> =
            numbers.iter().map(|&number| &*self.authors.events[number].text).collect();
        self.machine.dir.write("events.ndjson", lines.join("\n"));
    }

    /// Imports many expiring events. They are unsigned, so the relay stays down until they expire.
    pub(super) fn many_events_expire(&mut self) {
        let numbers = self.authors.write_mass_expiry(self.machine.now());
        self.log_step(format_args!("{} events are imported, and expire", numbers.len()));
        self.stop(Role::Main, Signal::TERM);
        self.import(Role::Main, &numbers, "--no-verify");
        self.machine.skip(2 * DAY);
        self.start(Role::Main);
    }

    pub(super) fn operator_deletes(&mut self) {
        let author = self.authors.factory.pubkey(self.rng.random_range(MEMBERS));
        let filter = match self.rng.random_range(0..4) {
            0 => json!({"kinds": [1]}),
            1 => json!({"kinds": [1, 1059], "until": self.machine.now() - HOUR}),
            2 => json!({"kinds": [0, 1, 7, 30_023], "authors": [author]}),
            _ => json!({"#t": [self.pick(&TOPICS)]}),
        };
        self.log_step(format_args!("delete {filter}"));
        self.run_ok(Role::Main, &format!("delete {filter}"));
        let matches =
            |number: &EventIndex| oracle_matches(&self.authors.events[*number].json, &filter);
        let deleted: Vec<_> = self.relay(Role::Main).model.candidates().filter(matches).collect();
        for &number in &deleted {
            self.model(Role::Main).record_removal(number);
        }
        if self.setup.has_second_node {
            for role in self.nodes() {
                self.model(role).deleted_in_cluster.extend(&deleted);
            }
        }
    }

    pub(super) fn operator_removes_flood(&mut self, address: Ipv4Addr, mut flood: Vec<EventIndex>) {
        self.administer(&format!("deleteeventsfrom {address}"));
        flood.retain(|&number| self.limits.counted_bytes(&self.authors.events, [number]) > 0);
        // With an upstream, a mirror may immediately refetch the deleted events.
        if !self.setup.roles().contains(&Role::Upstream) {
            let stored = self.export(Role::Main, "");
            assert!(
                !flood.iter().any(|number| stored.contains(number)),
                "a part of the flood stays"
            );
        }
        for number in flood {
            self.model(Role::Main).record_removal(number);
        }
    }

    /// Bans a key or an event, or lifts the ban of a key.
    pub(super) fn operator_bans(&mut self) {
        let key = self.pick(&[COLLECTED.end, COLLECTED.end, NON_MEMBER]);
        let pubkey = self.authors.factory.pubkey(key);
        let event = self.authors.random_earlier_event().filter(|_| self.rng.random_ratio(1, 3));
        if let Some(number) = event {
            self.administer(&format!("banevent {}", self.authors.events[number].id));
            self.change_bans(|bans| bans.events.insert(number));
        } else if self.relay(Role::Main).model.bans.keys.contains(&key) {
            self.administer(&format!("unbanpubkey {pubkey}"));
            self.change_bans(|bans| bans.keys.remove(&key));
            let now = self.machine.now();
            self.model(Role::Main).unbanned_at.insert(key, now);
        } else {
            self.administer(&format!("banpubkey {pubkey}"));
            self.change_bans(|bans| bans.keys.insert(key));
        }
    }

    fn change_bans(&mut self, change: impl Fn(&mut Bans) -> bool) {
        for role in self.nodes() {
            let model = self.model(role);
            change(&mut model.bans);
            model.bans_of_round.keys.extend(&model.bans.keys);
            model.bans_of_round.events.extend(&model.bans.events);
        }
    }

    pub(super) fn operator_toggles_allowlist_entry(&mut self) {
        if self.setup.has_members {
            let method = if self.is_guest_allowed { "unallowpubkey" } else { "allowpubkey" };
            let guest = self.authors.factory.pubkey(GUEST);
            self.administer(&format!("{method} {guest}"));
            self.is_guest_allowed = !self.is_guest_allowed;
        }
    }

    fn administer(&mut self, request: &str) {
        self.log_step(request);
        self.run_ok(Role::Main, &format!("admin {request}"));
    }

    pub(super) fn operator_changes_limits(&mut self) {
        let limits = Limits::random(&mut self.rng);
        self.log_step(format_args!("reload with {limits:?}"));
        let has_changed = limits.bytes_max != self.limits.bytes_max;
        self.limits = limits.clone();
        for role in self.nodes() {
            self.model(role).limits.push(limits.clone());
            self.write_config(role);
            if self.is_running(role) {
                let status = self.run(role, "status").stdout;
                assert!(
                    !has_changed || status.contains("reload"),
                    "the file has changed: {status}"
                );
                self.run_ok(role, "reload");
            }
        }
    }

    pub(super) fn operator_upgrades(&mut self) {
        let role = self.random_running_node();
        self.upgrade(role);
    }

    pub(super) fn upgrade(&mut self, role: Role) {
        self.log_step(format_args!("{role:?} is upgraded"));
        let mut client = self.connect(role, self.publisher_login());
        let report = self.run_ok(role, "upgrade");
        let pid = self.run(role, "status --json").json()["relay"]["process"].as_u64();
        self.relays[role as usize].pid = pid.unwrap_or_else(|| panic!("{report:?}")) as u32;
        self.probe(role, &mut client);
    }

    /// The relay is down for some time, in which the operator may work on its store.
    pub(super) fn operator_restarts(&mut self) {
        self.log_step("stop");
        self.stop(Role::Main, Signal::TERM);
        self.time_passes();
        if self.rng.random() {
            self.operator_imports();
        }
        if self.rng.random_ratio(1, 3) && self.limits.bytes_max.is_some() {
            self.log_step("retention");
            self.run_ok(Role::Main, "retention");
        }
        self.log_step("start");
        self.start(Role::Main);
    }
}
