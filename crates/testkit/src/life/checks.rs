//! Lets the relays settle after a round, and compares each store with its model.

mod query_cost;
mod query_results;
mod requests;

use std::collections::HashSet;

use super::authors::{BLOCKED_WORD, COLLECTED, NON_MEMBER};
use super::events::{Event, EventIndex};
use super::model::StoreChecker;
use super::relay::Role;
use super::setup::{AUDIT_PERIOD_S, Limits};
use super::{DAY, HOUR, Simulation};

/// How long a retention pass may take, on top of the `store.retention_s` interval.
const RETENTION_PASS_S_MAX: u64 = 10;

/// How far the clock advances between checks of the stores. The total covers a mirror's longest
/// backoff, its audits, and the hour for which a relay distrusts its clock after a jump.
const CLOCK_ADVANCES_S: [u64; 16] =
    [2, 60, HOUR, 2, 60, 2, 2 * AUDIT_PERIOD_S, 2, 60, 2, 2 * AUDIT_PERIOD_S, 2, 60, 2, 10, 10];

/// Allowance for LMDB's free pages and small tables, on top of three times the events' size.
const FILE_SLACK_PAGES: u64 = 2_048;

/// A snapshot of a relay's stored events, in arrival order.
struct StoreSnapshot {
    role: Role,
    events: Vec<EventIndex>,
}

impl Simulation {
    /// Advances time until every relay matches its model, and then starts the next round.
    pub(super) fn settle(&mut self) {
        let since = self.machine.now();
        let mut waits_s =
            CLOCK_ADVANCES_S.into_iter().chain([DAY, 60].repeat(self.days_to_converge()));
        self.machine.skip(self.limits.retention_s + 1);
        loop {
            let looked_at = self.machine.now();
            let roles = self.setup.roles().into_iter();
            let all: Vec<_> = roles
                .map(|role| StoreSnapshot { role, events: self.await_size_limit(role) })
                .collect();
            let mismatches = all
                .iter()
                .filter_map(|own| Some((own.role, self.find_mismatch(own, &all, since)?)));
            let Some((role, mismatch)) = mismatches.collect::<Vec<_>>().pop() else {
                return self.end_round(all, looked_at);
            };
            self.log_step(format_args!("  waiting, {role:?}: {mismatch:.130}"));
            let wait_s =
                waits_s.next().unwrap_or_else(|| panic!("{role:?} never settles: {mismatch}"));
            self.machine.skip(wait_s);
        }
    }

    /// Days that a mirror may take to fetch missed or rejected events (`docs/reference/mirror.md`).
    fn days_to_converge(&self) -> usize {
        if self.setup.mirror.is_some() && self.setup.reads_pages {
            32
        } else if self.is_guest_allowed {
            2
        } else {
            0
        }
    }

    /// Waits until a store is within its size limit, and returns its events.
    fn await_size_limit(&mut self, role: Role) -> Vec<EventIndex> {
        let limits = self.limits_of(role);
        let mut waits_s = Vec::new();
        let mut seen = HashSet::new();
        loop {
            let events = self.export(role, "");
            let bytes = limits.counted_bytes(&self.authors.events, events.iter().copied());
            if limits.bytes_max.is_none_or(|max| bytes <= max + max / 100) {
                return events;
            }
            // Restart the deadline if a mirror has added events, even fewer than were just evicted.
            if events.iter().any(|event| !seen.contains(event)) {
                waits_s = vec![1; RETENTION_PASS_S_MAX as usize];
                waits_s.push(limits.retention_s);
            }
            seen.extend(events);
            let wait_s = waits_s.pop().unwrap_or_else(|| panic!("{role:?} stays at {bytes} bytes"));
            self.machine.skip(wait_s);
        }
    }

    /// Panics on a permanent violation. Returns a mismatch that may still resolve with time.
    fn find_mismatch(
        &mut self,
        own: &StoreSnapshot,
        all: &[StoreSnapshot],
        since: u64,
    ) -> Option<String> {
        let role = own.role;
        let has_archive = self.setup.has_archive && role != Role::Upstream;
        let archived = if has_archive { self.export(role, "--archived") } else { Vec::new() };
        let checker = self.checker(own);
        let loss = checker.find_loss().or_else(|| checker.find_needless_eviction());
        let loss = loss.or_else(|| checker.find_misordered_eviction());
        if let Some(fault) = loss.or_else(|| checker.find_forbidden_event()) {
            panic!("{role:?}: {fault}");
        }
        self.check_rules_were_applied(own);
        let expected = all.iter().flat_map(|other| {
            let must_replicate = |number: &EventIndex| {
                let is_kept_out =
                    checker.may_be_rationed(*number) || self.left_out.contains(number);
                self.must_replicate(&self.authors.events[*number], other.role, role)
                    && !(other.role == Role::Upstream && is_kept_out)
            };
            other.events.iter().copied().filter(must_replicate)
        });
        checker
            .find_overdue_removal(since)
            .or_else(|| checker.find_unreplicated(expected))
            .or_else(|| checker.find_wrongly_archived(&archived, since))
            .or_else(|| self.find_wrong_status(own))
    }

    /// Checks that the stopped main relay's store has the `expected` events, and no forbidden ones.
    pub(super) fn check_store_has(&mut self, expected: &[EventIndex]) {
        let own = StoreSnapshot { role: Role::Main, events: self.export(Role::Main, "") };
        let checker = self.checker(&own);
        if let Some(fault) =
            checker.find_missing(expected).or_else(|| checker.find_forbidden_event())
        {
            panic!("in the new store, {fault}");
        }
    }

    /// Whether the main relay is yet to remove some of these `events`, for their age or a ban.
    pub(super) fn has_pending_removals(&self, events: Vec<EventIndex>) -> bool {
        let own = StoreSnapshot { role: Role::Main, events };
        self.checker(&own).find_overdue_removal(self.machine.now()).is_some()
    }

    /// The stored events that had to pass the write policy. Imports bypass it.
    fn policy_checked_events(&self, own: &StoreSnapshot) -> impl Iterator<Item = &Event> {
        let is_judged =
            |number: &&EventIndex| own.role != Role::Upstream && !self.imported.contains(number);
        own.events.iter().filter(is_judged).map(|&number| &self.authors.events[number])
    }

    fn check_rules_were_applied(&self, own: &StoreSnapshot) {
        for event in self.policy_checked_events(own) {
            let is_forbidden = self.setup.has_program && event.has_word(BLOCKED_WORD);
            let is_strangers_note = event.author == Some(NON_MEMBER) && event.kind == 1;
            let is_wrong =
                is_forbidden || (is_strangers_note && self.setup.restricts_all_sources());
            assert!(!is_wrong, "{:?} has let in {event}", own.role);
        }
    }

    fn checker(&self, own: &StoreSnapshot) -> StoreChecker<'_> {
        let has_members = self.setup.has_members && own.role != Role::Upstream;
        let model = &self.relay(own.role).model;
        StoreChecker::new(model, &self.authors.events, &own.events, has_members, self.machine.now())
    }

    /// Whether a mirror, a collector or the cluster must copy this event from `from` to `to`.
    fn must_replicate(&self, event: &Event, from: Role, to: Role) -> bool {
        match (from, to) {
            (Role::Main, Role::Second) | (Role::Second, Role::Main) => true,
            (Role::Main, Role::Upstream) => self.setup.pushes(event),
            (Role::Upstream, Role::Main) => {
                let is_collected = self.setup.has_collector
                    && !event.is_private()
                    && event.author.is_some_and(|key| COLLECTED.contains(&key));
                (self.setup.pulls() || is_collected) && self.must_admit(event)
            }
            _ => false,
        }
    }

    fn find_wrong_status(&self, own: &StoreSnapshot) -> Option<String> {
        let relay = self.relay(own.role);
        if !relay.is_healthy() {
            return Some(format!(
                "unhealthy: {:?}",
                relay.endpoint.get("/health", "").lines().last()
            ));
        }
        for series in ["zeolite_healthy", "zeolite_store_room_bytes"] {
            if relay.endpoint.metric(series) == 0 {
                return Some(format!("/health answers 200, and {series} is 0"));
            }
        }
        if own.role != Role::Main {
            return None;
        }
        let output = self.run(own.role, "status --json");
        let status = output.json();
        let file_bytes = status["file_bytes"].as_u64().expect("status has the size");
        let events_bytes = relay.model.peak_bytes(&self.authors.events);
        assert!(
            file_bytes <= 3 * events_bytes + FILE_SLACK_PAGES * self.setup.page_bytes as u64,
            "the file has {file_bytes} bytes, and the events never had more than {events_bytes}"
        );
        let is_live = || relay.endpoint.metric("zeolite_mirror_live{mirror=\"mirror\"}") == 1;
        let is_true = output.code == 0
            && status["healthy"] == true
            && status["events"] == own.events.len()
            && (self.setup.mirror.is_none() || is_live());
        (!is_true).then(|| format!("with {} events, status says {status}", own.events.len()))
    }

    /// The upstream's events that the main relay lacks, if its `status` reports a stopped load.
    fn find_left_out(&self, all: &[StoreSnapshot]) -> HashSet<EventIndex> {
        let events_of =
            |role| all.iter().filter(move |it| it.role == role).flat_map(|it| &it.events);
        let stored: HashSet<_> = events_of(Role::Main).collect();
        let missing = events_of(Role::Upstream).filter(|number| !stored.contains(number));
        let missing: HashSet<_> = missing.copied().collect();
        let is_reported = !missing.is_empty()
            && self.run(Role::Main, "status").stdout.contains("left out to protect the history");
        if is_reported { missing } else { HashSet::new() }
    }

    fn end_round(&mut self, all: Vec<StoreSnapshot>, looked_at: u64) {
        self.left_out = self.find_left_out(&all);
        for own in &all {
            let has_evicted = self.checker(own).has_evicted();
            self.relays[own.role as usize].model.end_round(has_evicted, &self.authors.events);
            self.begin_round(own.role, own.events.clone(), looked_at);
        }
        for StoreSnapshot { role, events } in all {
            let bytes =
                self.limits_of(role).counted_bytes(&self.authors.events, events.iter().copied());
            self.log_step(format_args!(
                "  {role:?} has {} events, and counts {bytes} bytes",
                events.len()
            ));
            for number in events {
                self.record_replication_from(role, number);
            }
        }
    }

    pub(super) fn begin_round(&mut self, role: Role, stored: Vec<EventIndex>, now: u64) {
        let limits = self.limits_of(role);
        self.model(role).begin_round(stored, limits, now);
    }

    fn limits_of(&self, role: Role) -> Limits {
        if role == Role::Upstream { Limits::default() } else { self.limits.clone() }
    }
}
