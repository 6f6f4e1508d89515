//! What one relay must hold, and what it must not.
//!
//! Removals and mirrors run in the background, so no model can foretell the exact set of events. This
//! one notes all that happens in a round. It then looks at the store, and demands a documented reason
//! for each event that is missing. The next round begins with what it has seen.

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

#[derive(Clone, Copy, Debug)]
struct Arrival {
    receipt: Receipt,
    /// The places in the order of arrival at which the event was sent first and last.
    first: usize,
    last: usize,
}

/// The bans that are in force, or that were at some time in a round.
#[derive(Clone, Debug, Default)]
pub(super) struct Bans {
    pub(super) keys: BTreeSet<usize>,
    pub(super) events: BTreeSet<Number>,
}

/// What the size limit has removed, and so refuses for as long as the store is nearly full.
#[derive(Clone, Default)]
pub(super) struct KeptOut {
    /// The latest `created_at` among events that are older than an hour.
    floor: Option<u64>,
    /// Newer events, which only mirrors may not bring back.
    events: HashSet<Number>,
    /// Whether the same holds for events of non-members, also while half of their quota is used.
    has_strangers: bool,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    /// The events at the start of the round, in the order of their arrival.
    pub(super) held: Vec<Number>,
    round_start: u64,
    /// Those events, and all that clients and imports have brought in this round.
    arrivals: BTreeMap<Number, Arrival>,
    places: usize,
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
    kept_out: KeptOut,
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
        self.places += 1;
        let new = Arrival { receipt, first: self.places, last: self.places };
        let arrival = self.arrivals.entry(number).or_insert(new);
        arrival.last = self.places;
        arrival.receipt = arrival.receipt.max(receipt);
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
        if let Some(arrival) = self.arrivals.get_mut(&number) {
            arrival.receipt = Receipt::Removed;
        }
    }

    /// Goes back to the events of a backup. Today's bans stay, as `docs/backup.md` advises.
    pub(super) fn restore(&mut self, backup: Self) {
        let inflow = std::mem::take(&mut self.inflow);
        let limits = self.limits.pop().expect("some limits are in force");
        self.ever_stored = backup.ever_stored;
        self.kept_out = backup.kept_out;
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

    pub(super) fn end_round(&mut self, kept_out: KeptOut, events: &Events) {
        self.peak_bytes = self.peak_bytes(events);
        self.kept_out = kept_out;
    }
}
