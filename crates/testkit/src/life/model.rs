//! A model of which events a relay must store, and which it must not.
//!
//! Removals and mirrors run in the background, so the exact set of events is unpredictable. The
//! model records everything that happens in a round, then inspects the store and requires a
//! documented reason for each missing event. The next round starts from the observed contents.

mod retention;
mod store_checker;

use std::collections::{BTreeMap, BTreeSet, HashSet};

pub(super) use self::store_checker::StoreChecker;
use super::events::{EventIndex, Events};
use super::setup::Limits;

/// The known outcome of sending an event to a relay. Later variants override earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PublishOutcome {
    /// The operator has removed the event since, or its author may not write.
    Removed,
    /// The relay rejected the event, which the model must be able to justify.
    Rejected,
    /// The event may or may not be stored, because of a kill or an injected fault.
    Unknown,
    /// The event was part of a successful import, which doesn't report per-event outcomes.
    Imported,
    /// The relay responded `OK true`, or already had the event at the start of the round.
    Stored,
}

/// A set of banned authors and events.
#[derive(Clone, Debug, Default)]
pub(super) struct Bans {
    pub(super) keys: BTreeSet<usize>,
    pub(super) events: BTreeSet<EventIndex>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// The events at the start of the round, in the order of their arrival.
    pub(super) stored: Vec<EventIndex>,
    round_start: u64,
    /// The outcomes of the initial events, and of those published or imported in this round.
    arrivals: BTreeMap<EventIndex, PublishOutcome>,
    /// The events that have arrived more than once in this round.
    sent_again: HashSet<EventIndex>,
    /// The events that mirrors and other nodes may have delivered in this round.
    replicated: BTreeSet<EventIndex>,
    /// The union of `replicated` over all rounds.
    ever_replicated: HashSet<EventIndex>,
    /// All events that may ever have reached the relay.
    ever_offered: HashSet<EventIndex>,
    /// All events known to have been stored at some point.
    ever_stored: HashSet<EventIndex>,
    /// Every set of limits used in this round. The last one is current.
    pub(super) limits: Vec<Limits>,
    pub(super) bans: Bans,
    pub(super) bans_of_round: Bans,
    /// When the ban of each key was last lifted.
    pub(super) unbanned_at: BTreeMap<usize, u64>,
    /// Events that the operator has deleted on a node. The cluster may keep them out.
    pub(super) deleted_in_cluster: HashSet<EventIndex>,
    /// The paths of the backups that were made from this store, or restored into it.
    pub(super) known_backups: BTreeSet<String>,
    /// The paths of the backups with a longer log than a later one that was restored. A store cannot
    /// tell whether those are part of its history.
    pub(super) doubtful_backups: BTreeSet<String>,
    /// Whether the relay may reject evictable events because it has evicted some in an earlier round.
    has_evicted: bool,
    /// The largest total size of any round's candidate events.
    peak_bytes: u64,
}

impl Model {
    pub(super) fn begin_round(&mut self, stored: Vec<EventIndex>, limits: Limits, now: u64) {
        self.round_start = now;
        self.arrivals.clear();
        self.sent_again.clear();
        self.replicated.clear();
        for &number in &stored {
            self.record_arrival(number, PublishOutcome::Stored);
        }
        self.stored = stored;
        self.limits = vec![limits];
        self.bans_of_round = self.bans.clone();
    }

    pub(super) fn record_arrival(&mut self, number: EventIndex, outcome: PublishOutcome) {
        if self.arrivals.contains_key(&number) {
            self.sent_again.insert(number);
        }
        let known = self.arrivals.entry(number).or_insert(outcome);
        *known = outcome.max(*known);
        self.ever_offered.insert(number);
        if outcome == PublishOutcome::Stored {
            self.ever_stored.insert(number);
        }
    }

    pub(super) fn record_replicated(&mut self, number: EventIndex) {
        self.replicated.insert(number);
        self.ever_replicated.insert(number);
        self.ever_offered.insert(number);
    }

    pub(super) fn record_removal(&mut self, number: EventIndex) {
        if let Some(outcome) = self.arrivals.get_mut(&number) {
            *outcome = PublishOutcome::Removed;
        }
    }

    /// Forgets everything that was in the data directory.
    pub(super) fn lose_store(&mut self) {
        self.arrivals.clear();
        self.stored.clear();
        self.ever_stored.clear();
        self.known_backups.clear();
        self.bans = Bans::default();
        self.bans_of_round = Bans::default();
        self.has_evicted = false;
    }

    /// Adds a backup's events and its authors' deletions to those that the store already has.
    pub(super) fn restore(&mut self, backup: &Self) {
        self.ever_stored.extend(&backup.ever_stored);
        self.known_backups.extend(backup.known_backups.iter().cloned());
        self.has_evicted |= backup.has_evicted;
        for &number in &backup.stored {
            self.record_arrival(number, PublishOutcome::Stored);
        }
    }

    /// All events that the store may have had in this round.
    pub(super) fn candidates(&self) -> impl Iterator<Item = EventIndex> {
        let only_inflow =
            self.replicated.iter().filter(|number| !self.arrivals.contains_key(number));
        self.arrivals.keys().chain(only_inflow).copied()
    }

    pub(super) fn peak_bytes(&self, events: &Events) -> u64 {
        self.peak_bytes.max(self.candidates().map(|number| events[number].bytes).sum())
    }

    pub(super) fn end_round(&mut self, has_evicted: bool, events: &Events) {
        self.peak_bytes = self.peak_bytes(events);
        self.has_evicted = has_evicted;
    }
}
