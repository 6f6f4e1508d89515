//! A simulated event store, backed by the testkit's oracle.
//!
//! The oracle takes seconds for thousands of events, so it is bypassed as long as all events are
//! "plain": of a regular kind and without tags.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde_json::Value;
use zeolite_mirror::Horizon;
use zeolite_policy::Retention;
use zeolite_proto::{
    Event, EventId, EventParser, Filter, Kind, KindClass, Outcome, Prefix, Reason, StorageLimit,
    Timestamp,
};
use zeolite_testkit::{OracleOutcome, OracleStore};

/// The default store clock, early enough that no test event has expired.
const NOW: u64 = 1_600_000_000;

/// How many seconds in the future an event may be dated, if `rejects_future` is set.
const FUTURE_SECONDS_MAX: u64 = 900;

pub(crate) struct Store {
    oracle: OracleStore,
    events: BTreeMap<EventId, Event>,
    is_plain: bool,
    pub blocked: HashSet<EventId>,
    /// Events that the non-member quota rejects.
    pub over_quota: HashSet<EventId>,
    /// Events that the write budget rejects once each. It has refilled by the next time.
    pub over_budget: HashSet<EventId>,
    /// The number of published events, repetitions included.
    pub published: u64,
    /// The store's clock, in Unix seconds.
    pub now: u64,
    pub retention: Arc<Retention>,
    pub watermark: Option<Timestamp>,
    pub rejects_future: bool,
    pub is_full: bool,
    /// New events that were not passed on to mirrors yet.
    pub new_events: Vec<Event>,
    /// Every event that was ever stored, in order. An event's `Seq` is its index plus one.
    pub log: Vec<EventId>,
    ephemeral: HashSet<EventId>,
}

impl Store {
    pub(crate) fn new() -> Self {
        Self {
            oracle: OracleStore::new(&["wss://relay.example"]),
            events: BTreeMap::new(),
            is_plain: true,
            blocked: HashSet::new(),
            over_quota: HashSet::new(),
            over_budget: HashSet::new(),
            published: 0,
            now: NOW,
            retention: Arc::default(),
            watermark: None,
            rejects_future: false,
            is_full: false,
            new_events: Vec::new(),
            log: Vec::new(),
            ephemeral: HashSet::new(),
        }
    }

    pub(crate) fn publish(&mut self, event: &Event) -> Outcome {
        self.published += 1;
        let id = event.view().id();
        if self.blocked.contains(&id) {
            return Outcome::Blocked(Reason::blocked("not wanted"));
        }
        if self.is_too_old(event) {
            let reason = Reason::blocked("older than this relay keeps");
            return Outcome::Blocked(reason.due_to(StorageLimit::Retention));
        }
        if self.over_quota.contains(&id) {
            // The text resembles an age limit's, which must not matter.
            let reason = Reason::blocked("older than this relay keeps for non-members");
            return Outcome::Blocked(reason.due_to(StorageLimit::Quota));
        }
        if self.over_budget.remove(&id) {
            let reason = Reason::new(Prefix::RateLimited, "the relay is full");
            return Outcome::Blocked(reason.due_to(StorageLimit::Budget));
        }
        if self.rejects_future && event.view().created_at().0 > self.now + FUTURE_SECONDS_MAX {
            return Outcome::Invalid(Reason::invalid("too new"));
        }
        if self.is_full {
            return Outcome::Failed;
        }
        if !is_plain(event) && std::mem::take(&mut self.is_plain) {
            self.events.values().for_each(|kept| _ = self.oracle.publish(&value(kept), self.now));
        }
        let is_new = self.events.insert(id, event.clone()).is_none();
        let outcome = match self.is_plain {
            true if is_new => OracleOutcome::Stored,
            true => OracleOutcome::Duplicate,
            false => self.oracle.publish(&value(event), self.now),
        };
        let outcome = match outcome {
            OracleOutcome::Stored => Outcome::Stored,
            OracleOutcome::Duplicate => Outcome::Duplicate,
            OracleOutcome::Superseded => Outcome::Superseded,
            OracleOutcome::Deleted => Outcome::Deleted,
            OracleOutcome::Vanished => Outcome::Vanished,
            OracleOutcome::Expired => Outcome::Expired,
            OracleOutcome::Ephemeral if self.ephemeral.insert(id) => Outcome::Ephemeral,
            OracleOutcome::Ephemeral => Outcome::Duplicate,
        };
        if outcome == Outcome::Stored {
            self.log.push(id);
        }
        if matches!(outcome, Outcome::Stored | Outcome::Ephemeral) {
            self.new_events.push(event.clone());
        }
        outcome
    }

    pub(crate) fn is_too_old(&self, event: &Event) -> bool {
        self.retention.refuses(event.view(), Timestamp(self.now), self.watermark)
    }

    pub(crate) fn horizon(&self) -> Horizon {
        Horizon::new(Arc::clone(&self.retention), self.watermark)
    }

    /// Sets the clock, and removes the events that are too old by then.
    pub(crate) fn expire_at(&mut self, now: u64) {
        self.now = now;
        let too_old = self.events.values().filter(|event| self.is_too_old(event));
        too_old.map(Event::id).collect::<Vec<_>>().iter().for_each(|id| self.remove(id));
    }

    /// Removes an event without leaving a tombstone.
    pub(crate) fn remove(&mut self, id: &EventId) {
        self.events.remove(id);
        self.oracle.remove(&id.to_string());
    }

    /// Whether this ephemeral event went to live subscribers.
    pub(crate) fn has_broadcast(&self, event: &Event) -> bool {
        self.ephemeral.contains(&event.view().id())
    }

    /// The outcome that [`Store::publish`] would return.
    pub(crate) fn predict_outcome(&self, event: &Event) -> Outcome {
        let mut copy = Self {
            oracle: self.oracle.clone(),
            events: if self.is_plain { self.events.clone() } else { BTreeMap::new() },
            is_plain: self.is_plain,
            blocked: self.blocked.clone(),
            now: self.now,
            retention: Arc::clone(&self.retention),
            watermark: self.watermark,
            ..Self::new()
        };
        copy.publish(event)
    }

    /// Stored matches, newest first.
    pub(crate) fn query(&self, filter: &Filter) -> Vec<Event> {
        if self.is_plain {
            let candidates: Vec<&Event> = match &filter.ids {
                Some(ids) => ids.iter().filter_map(|id| self.events.get(id)).collect(),
                None => self.events.values().collect(),
            };
            let matches = candidates.into_iter().filter(|event| filter.matches(event.view()));
            let mut matches: Vec<Event> = matches.cloned().collect();
            matches.sort_by_cached_key(|event| Reverse(event.created_at()));
            return matches;
        }
        let filter = serde_json::to_value(filter).expect("a filter is JSON");
        let ids = self.oracle.query(&[filter], self.now);
        ids.iter().map(|id| self.events[&EventId::from_hex(id).expect("an id")].clone()).collect()
    }

    pub(crate) fn get(&self, id: &EventId) -> Option<Event> {
        let event = self.events.get(id)?;
        (self.is_plain || self.oracle.get(&id.to_string()).is_some()).then(|| event.clone())
    }
}

fn is_plain(event: &Event) -> bool {
    event.kind().class() == KindClass::Regular
        && ![Kind::DELETION, Kind::VANISH].contains(&event.kind())
        && event.view().tags().next().is_none()
}

pub(crate) fn parse(value: &Value) -> Event {
    EventParser::new().parse(&value.to_string()).expect("a valid event")
}

fn value(event: &Event) -> Value {
    serde_json::from_slice(event.json()).expect("an event is JSON")
}
