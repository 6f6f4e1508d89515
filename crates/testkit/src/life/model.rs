//! What one relay must hold, and what it must not.
//!
//! Removals and mirrors run in the background, so no model can foretell the exact set of events. This
//! one notes all that happens in a round. It then looks at the store, and demands a documented reason
//! for each event that is missing. The next round begins with what it has seen.
//!
//! It bounds how much a size limit evicts, and knows nothing of the order.

mod retention;
mod verdict;

use std::collections::{BTreeMap, BTreeSet, HashSet};

pub(super) use self::verdict::Judge;
use super::events::{Events, Number};
use super::setup::Limits;

/// What a relay has said about an event. A later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receipt {
    /// The operator has removed the event since, or its author may not write.
    Removed,
    /// The relay has refused the event, which needs a reason.
    Refused,
    /// A kill or a fault has left it open whether the event is stored.
    Unknown,
    /// An import has succeeded, which does not tell what became of each event.
    Imported,
    /// The relay has answered `OK true`, or has had the event at the start of the round.
    Stored,
}

/// The bans that are in force, or that were at some time in a round.
#[derive(Clone, Debug, Default)]
pub(super) struct Bans {
    pub(super) keys: BTreeSet<usize>,
    pub(super) events: BTreeSet<Number>,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// The events at the start of the round, in the order of their arrival.
    pub(super) held: Vec<Number>,
    round_start: u64,
    /// Those events, and all that clients and imports have brought in this round.
    arrivals: BTreeMap<Number, Receipt>,
    /// The events that mirrors and nodes may have brought in this round.
    inflow: BTreeSet<Number>,
    /// The inflow of the whole life.
    ever_inflow: HashSet<Number>,
    /// All events that may ever have reached the relay.
    ever_offered: HashSet<Number>,
    /// All that are known to have been stored.
    ever_stored: HashSet<Number>,
    /// The limits of this round; the last are in force.
    pub(super) limits: Vec<Limits>,
    pub(super) bans: Bans,
    pub(super) bans_of_round: Bans,
    /// When the ban of each key was last lifted.
    pub(super) unbanned_at: BTreeMap<usize, u64>,
    /// Events that the operator has deleted on a node. The cluster may keep them out.
    pub(super) deleted_in_cluster: HashSet<Number>,
    /// Whether the disk has been full in this round.
    pub(super) has_disk_pressure: bool,
    /// Whether the relay may reject evictable events because it has evicted some in an earlier round.
    has_evicted: bool,
    /// The most bytes that the events of a round have had together.
    peak_bytes: u64,
}

impl Model {
    pub(super) fn begin_round(&mut self, held: Vec<Number>, limits: Limits, now: u64) {
        self.round_start = now;
        self.arrivals.clear();
        self.inflow.clear();
        for &number in &held {
            self.note_arrival(number, Receipt::Stored);
        }
        self.held = held;
        self.limits = vec![limits];
        self.bans_of_round = self.bans.clone();
    }

    pub(super) fn note_arrival(&mut self, number: Number, receipt: Receipt) {
        let known = self.arrivals.entry(number).or_insert(receipt);
        *known = receipt.max(*known);
        self.ever_offered.insert(number);
        if receipt == Receipt::Stored {
            self.ever_stored.insert(number);
        }
    }

    pub(super) fn note_inflow(&mut self, number: Number) {
        self.inflow.insert(number);
        self.ever_inflow.insert(number);
        self.ever_offered.insert(number);
    }

    pub(super) fn note_removal(&mut self, number: Number) {
        if let Some(receipt) = self.arrivals.get_mut(&number) {
            *receipt = Receipt::Removed;
        }
    }

    /// Goes back to the events of a backup. Today's bans stay, as `docs/backup.md` advises.
    pub(super) fn restore(&mut self, backup: Self) {
        let inflow = std::mem::take(&mut self.inflow);
        let limits = self.limits.pop().expect("some limits are in force");
        self.ever_stored = backup.ever_stored;
        self.has_evicted = backup.has_evicted;
        self.begin_round(backup.held, limits, self.round_start);
        self.inflow = inflow;
    }

    /// All events that the store may have had in this round.
    pub(super) fn candidates(&self) -> impl Iterator<Item = Number> {
        let only_inflow = self.inflow.iter().filter(|number| !self.arrivals.contains_key(number));
        self.arrivals.keys().chain(only_inflow).copied()
    }

    pub(super) fn peak_bytes(&self, events: &Events) -> u64 {
        self.peak_bytes.max(self.candidates().map(|number| events[number].bytes).sum())
    }

    pub(super) fn end_round(&mut self, has_evicted: bool, events: &Events) {
        self.peak_bytes = self.peak_bytes(events);
        self.has_evicted = has_evicted;
        self.has_disk_pressure = false;
    }
}
