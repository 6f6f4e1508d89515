//! Picks and runs the random steps of one round.

mod backups;
mod clients;
mod faults;
mod mishaps;
mod moves;
mod operator;
mod restores;
mod syncs;

use rand::RngExt;
use rand::seq::IndexedRandom;

pub(super) use self::backups::Backup;
use super::authors::Traffic;
use super::events::EventIndex;
use super::model::PublishOutcome;
use super::relay::Role;
use super::{DAY, HOUR, Simulation};

pub(super) type Step = fn(&mut Simulation);

/// The possible steps and their weights. A step that doesn't apply to the setup does nothing.
const STEPS: &[(Step, u32)] = &[
    (Simulation::clients_publish, 220),
    (Simulation::upstream_gets_events, 110),
    (Simulation::operator_imports, 130),
    (Simulation::time_passes, 140),
    (Simulation::one_address_floods, 25),
    (Simulation::client_hoards_memory, 6),
    (Simulation::many_events_expire, 1),
    (Simulation::operator_deletes, 35),
    (Simulation::operator_bans, 45),
    (Simulation::operator_toggles_allowlist_entry, 20),
    (Simulation::operator_changes_limits, 55),
    (Simulation::operator_upgrades, 20),
    (Simulation::operator_restarts, 25),
    (Simulation::relay_is_killed, 40),
    (Simulation::operator_rebuilds_store, 40),
    (Simulation::configuration_is_lost, 35),
    (Simulation::operator_imports_near_limit, 80),
];

/// The number of leading entries of `STEPS` that every run enables.
const ALWAYS_ENABLED_STEPS: usize = 3;

impl Simulation {
    /// Randomly disables some steps and favours others (swarm testing). If all were always enabled,
    /// restarts would soon mask bugs in a relay's in-memory state.
    pub(super) fn random_step_weights(&mut self) -> Vec<(Step, u32)> {
        let mut steps = STEPS.to_vec();
        for (_, weight) in &mut steps[ALWAYS_ENABLED_STEPS..] {
            *weight *= self.pick(&[0, 0, 1, 2]);
        }
        steps
    }

    /// These steps come first in a round, while the model knows the store's exact contents.
    pub(super) fn run_first_step(&mut self) {
        match self.rng.random_range(0..8) {
            0..2 => self.operator_backs_up(),
            2..4 => self.operator_restores(),
            _ => {}
        }
    }

    pub(super) fn run_steps(&mut self, steps: &[(Step, u32)]) {
        if self.rng.random_ratio(1, 3) {
            self.begin_fault();
        }
        for _ in 0..self.rng.random_range(1..6) {
            let (step, _) =
                steps.choose_weighted(&mut self.rng, |(_, weight)| *weight).expect("a step");
            step(self);
        }
        self.end_faults();
    }

    fn time_passes(&mut self) {
        let seconds = self.pick(&[90, 2 * HOUR, 4 * DAY, 40 * DAY, 200 * DAY]);
        self.log_step(format_args!("{seconds} s pass"));
        self.machine.skip(seconds);
    }

    fn upstream_gets_events(&mut self) {
        if self.setup.roles().contains(&Role::Upstream) {
            let numbers = self.generate_events(Traffic::History, "the upstream gets");
            self.import(Role::Upstream, &numbers, "");
        }
    }

    /// Generates events of a random traffic type, biased towards `usual`.
    fn generate_events(&mut self, usual: Traffic, what_happens: &str) -> Vec<EventIndex> {
        use Traffic::{Everyday, Expiring, Flood, History, Repeats, Updates, Wraps};
        let other = self.pick(&[Everyday, Flood, History, Updates, Expiring, Wraps, Repeats]);
        let traffic = if self.rng.random_ratio(2, 5) { usual } else { other };
        let numbers = self.authors.write(traffic, self.machine.now());
        self.log_step(format_args!("{what_happens} {} events: {traffic:?}", numbers.len()));
        numbers
    }

    /// The main relay, and the second node if there is one.
    pub(super) fn nodes(&self) -> Vec<Role> {
        self.setup.roles().into_iter().filter(|&role| role != Role::Upstream).collect()
    }

    fn random_running_node(&mut self) -> Role {
        let role = self.pick(&[Role::Main, Role::Main, Role::Second]);
        if self.is_running(role) { role } else { Role::Main }
    }

    /// Records an event's arrival in the relay's model, and in those it may replicate to.
    fn record_arrival(&mut self, role: Role, number: EventIndex, outcome: PublishOutcome) {
        self.model(role).record_arrival(number, outcome);
        self.record_replication_from(role, number);
    }

    pub(super) fn record_replication_from(&mut self, from: Role, number: EventIndex) {
        for to in [Role::Main, Role::Second, Role::Upstream] {
            if self.setup.replicates(&self.authors.events[number], from, to) {
                self.model(to).record_replicated(number);
            }
        }
    }
}
