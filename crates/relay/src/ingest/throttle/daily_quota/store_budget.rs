//! Connects the [`Budget`] to a running relay: its events, its store and its metrics.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_policy::{Policy, client_group};
use zeolite_proto::{EventRef, Prefix, PubKey, Reason, Seq, StorageLimit, Timestamp};
use zeolite_store::Store;

use super::budget::{Budget, Standing, Write};
use super::is_request;
use super::lookups::{Lookups, Party};
use super::usage::ipv6_site_prefix;
use crate::ingest::origin::{Origin, Source};
use crate::ingest::throttle::usual_traffic::DAY_S;
use crate::metrics::Metrics;
use crate::system::clock;

const OVER_BUDGET: Reason = Reason::of_limit(
    StorageLimit::Budget,
    Prefix::RateLimited,
    "this relay is receiving more than it can keep; try again later, or use another relay",
);

/// The budget is saved before the commit that would leave 1/N of its capacity unaccounted for.
const SAVES_PER_CAPACITY: u64 = 32;

/// Which part of the store is history. The eviction journal keeps this up to date.
#[derive(Default)]
pub(crate) struct Established {
    /// The last `Seq` that was imported, or arrived over a day ago.
    pub(crate) through: AtomicU64,
    pub(crate) is_importing: AtomicBool,
}

impl Established {
    fn through(&self) -> Seq {
        Seq(self.through.load(Ordering::Relaxed))
    }
}

pub(crate) struct BudgetSetup<'a> {
    /// The value of `store.events_bytes_max`.
    pub(crate) bytes_max: u64,
    pub(crate) store: &'a Store,
    pub(crate) metrics: &'a Arc<Metrics>,
    pub(crate) established: Arc<Established>,
    /// Returns when the last event arrived, and the daily volume of the stored history. It samples
    /// the store, so it is called only if no budget was saved.
    pub(crate) read_history: &'a dyn Fn() -> (Timestamp, u64),
}

#[derive(Serialize, Deserialize)]
pub(super) struct SavedBudget {
    /// The last committed event.
    last_seq: u64,
    bucket: Budget,
}

/// The provisional charge for one event.
pub(super) struct Payment {
    write: Write,
    standing: Standing,
    paid_bytes: u64,
}

pub(crate) struct StoreBudget {
    store: Store,
    metrics: Arc<Metrics>,
    established: Arc<Established>,
    /// Keyed, so that a spammer cannot choose keys that use up a victim's share.
    hasher: RandomState,
    state: Mutex<State>,
    /// Locked during an eviction, so that the space that it frees is not refunded.
    eviction: Mutex<()>,
}

struct State {
    budget: Budget,
    lookups: Lookups,
    unsaved_bytes: u64,
    is_save_due: bool,
}

impl StoreBudget {
    pub(super) fn open(
        setup: BudgetSetup<'_>,
        saved: Option<SavedBudget>,
        admins: &[PubKey],
    ) -> Self {
        let BudgetSetup { bytes_max, store, .. } = setup;
        // A budget that is ahead of the log belongs to a store that a backup has replaced.
        let saved = saved.filter(|saved| saved.last_seq <= store.last_seq().0);
        let mut budget = saved.map(|saved| saved.bucket).unwrap_or_else(|| {
            let (last_arrival, bytes_per_day) = (setup.read_history)();
            let mut bucket = Budget::new(bytes_max, last_arrival);
            bucket.set_history(bytes_per_day);
            bucket.observe_size(store.stored_bytes().unwrap_or_default());
            bucket
        });
        budget.set_limit(bytes_max);
        budget.advance(clock::steady());
        let lookups = Lookups::new(store, admins);
        let opened = Self {
            store: store.clone(),
            metrics: Arc::clone(setup.metrics),
            established: setup.established,
            hasher: RandomState::new(),
            state: Mutex::new(State { budget, lookups, unsaved_bytes: 0, is_save_due: false }),
            eviction: Mutex::default(),
        };
        opened.tick();
        opened
    }

    /// Whether the event is charged at all. The relay's own events are not. Nor are old events while a
    /// new store is being filled: they become its history, and displace none.
    pub(super) fn applies(
        &self,
        origin: &Origin,
        event: EventRef<'_>,
        policy: &Policy,
        now: Timestamp,
    ) -> bool {
        let is_filling = self.established.through() == Seq::ZERO
            || (origin.is_from_node() && self.established.is_importing.load(Ordering::Relaxed));
        let is_history = origin.is_import() || (is_filling && event.is_older(DAY_S, now));
        !is_history && origin.responsible_member(event, policy).is_none()
    }

    pub(super) fn charge(
        &self,
        origin: &Origin,
        event: EventRef<'_>,
        bytes: u64,
        now: Timestamp,
        removes_events: &dyn Fn() -> bool,
    ) -> Result<Payment, Reason> {
        let party = Party::of(event);
        let is_message = matches!(party, Party::Recipient(_));
        let write = Write {
            bytes,
            sender: self.sender(origin),
            party: self.hasher.hash_one(party),
            is_message,
            is_request: is_request(event),
        };
        let mut state = self.state.lock();
        let State { budget, lookups, unsaved_bytes, is_save_due } = &mut *state;
        *is_save_due |= budget.advance(now);
        if budget.is_low(bytes) {
            self.observe_size(budget);
        }
        let is_known = || lookups.is_known(party, self.established.through());
        let as_request = || removes_events().then_some(Standing::Regular);
        let Some(standing) = budget.decide(&write, &is_known).or_else(as_request) else {
            *is_save_due |= budget.shortfall().is_none();
            budget.reject(&write, &is_known);
            self.metrics.write_budget_rejected.increment(1);
            return Err(OVER_BUDGET);
        };
        // A node's event cannot be rejected, so it needs no reservation.
        let paid_bytes = if origin.is_from_node() { 0 } else { bytes };
        budget.pay(&write, standing, paid_bytes);
        *unsaved_bytes += bytes;
        Ok(Payment { write, standing, paid_bytes })
    }

    fn sender(&self, origin: &Origin) -> Option<u64> {
        let Source::Client { conn, .. } = &origin.source else {
            // An application that embeds the relay has no IP address, and publishes for many authors.
            return (!origin.is_from_node()).then(|| self.hasher.hash_one(origin.id));
        };
        let address = conn.rate_limit_key();
        let site = ipv6_site_prefix(address).filter(|_| !conn.client.is_hidden());
        let sender: IpAddr = site.unwrap_or_else(|| client_group(address));
        Some(self.hasher.hash_one(sender))
    }

    pub(super) fn settle(&self, payment: &Payment, due_bytes: u64) {
        let Payment { write, standing, paid_bytes } = payment;
        if due_bytes > *paid_bytes {
            self.state.lock().budget.pay(write, *standing, due_bytes - paid_bytes);
        } else if due_bytes < *paid_bytes {
            self.state.lock().budget.repay(write, paid_bytes - due_bytes);
        }
    }

    /// Whether the event is from or to a regular user.
    pub(crate) fn is_known(&self, event: EventRef<'_>) -> bool {
        self.state.lock().lookups.is_known(Party::of(event), self.established.through())
    }

    fn observe_size(&self, budget: &mut Budget) {
        if let Some(_no_eviction) = self.eviction.try_lock()
            && let Ok(stored_bytes) = self.store.stored_bytes()
        {
            budget.observe_size(stored_bytes);
        }
    }

    /// Runs `remove`, which evicts events of this size, and blocks until that is committed.
    pub(crate) fn evict<T>(&self, bytes: u64, remove: impl FnOnce() -> T) -> T {
        let _evicting = self.eviction.lock();
        let result = remove();
        self.state.lock().budget.on_evicted(bytes);
        result
    }

    pub(crate) fn set_history(&self, bytes_per_day: u64) {
        self.state.lock().budget.set_history(bytes_per_day);
    }

    pub(crate) fn usual_bytes_per_day(&self) -> u64 {
        self.state.lock().budget.usual_bytes_per_day()
    }

    /// After recent rejections, describes them, and returns the size limit that would have fit.
    pub(crate) fn shortfall(&self) -> Option<(String, u64)> {
        let (rejected, fitting_bytes) = self.state.lock().budget.shortfall()?;
        let text = format!(
            "{} events were rejected to protect the history, {} of them from or to regular users",
            rejected.events, rejected.of_regulars
        );
        Some((text, fitting_bytes))
    }

    /// Call once a second. True if the budget should be saved.
    pub(super) fn tick(&self) -> bool {
        let state = &mut *self.state.lock();
        state.is_save_due |= state.budget.advance(clock::steady());
        self.observe_size(&mut state.budget);
        state.lookups.clear_cache();
        self.metrics.write_budget_bytes.set(state.budget.left() as f64);
        state.is_save_due
    }

    /// Whether a crash would now give a flood back a noticeable part of the budget.
    pub(super) fn must_save(&self) -> bool {
        let state = self.state.lock();
        state.unsaved_bytes >= state.budget.capacity() / SAVES_PER_CAPACITY
    }

    pub(super) fn to_saved(&self) -> SavedBudget {
        let mut state = self.state.lock();
        state.unsaved_bytes = 0;
        state.is_save_due = false;
        let committed = self.store.snapshot().and_then(|snapshot| snapshot.committed_seq());
        SavedBudget { last_seq: committed.map_or(0, |seq| seq.0), bucket: state.budget.clone() }
    }
}
