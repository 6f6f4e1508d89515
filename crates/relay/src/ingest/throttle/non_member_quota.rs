//! The storage quota for all non-members together, shared by the admitter and the retention thread.
//!
//! The quota never evicts. Anyone may use its first half. After that, each [`SenderGroup`] may hold
//! only a share of what is left, so one sender cannot fill it.

use std::collections::HashMap;

use parking_lot::Mutex;
use zeolite_mirror::RecentIds;
use zeolite_policy::{Retention, RetentionClass};
use zeolite_proto::{EventId, EventRef, Timestamp};
use zeolite_store::event_bytes;

use crate::data_dir::non_member_file::{Entry, SenderGroup};

/// At least half of these ids are retained, which is more than the ingest queue can hold.
const EXEMPT_IDS_MAX: usize = 1 << 18;

/// In the second half of the quota, a sender may hold 1/N of what is left.
const SHARE_DIVISOR: u64 = 8;

pub(crate) struct NonMemberQuota {
    pub(crate) bytes_max: u64,
    state: Mutex<State>,
    /// Incoming events that another node attributes to a member, and that are therefore exempt.
    exempt_ids: Mutex<RecentIds>,
}

/// The quota's usage, which includes expired and deleted events until retention's next sweep.
struct State {
    charges: HashMap<EventId, Charge>,
    /// The size of all `charges`.
    listed_bytes: u64,
    /// The part of that which counts toward the quota, in total and for each group.
    used_bytes: u64,
    by_group: [u64; SenderGroup::COUNT],
    /// The size of the `charges` that are [`Permanence::Permanent`].
    permanent_bytes: u64,
}

/// Whether `store.events_bytes_max` can evict a non-member's event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permanence {
    Removable,
    /// A profile or list. It does not count toward the limit, but an operator may free its space.
    List,
    /// Never evicted: a deletion, a request to vanish, or an event that a retention rule keeps.
    Permanent,
}

/// The quota charge for one stored event from a non-member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    pub(crate) entry: Entry,
    pub(crate) bytes: u64,
    pub(crate) permanence: Permanence,
    /// Set until the admitter knows whether the event is stored.
    pub(crate) is_pending: bool,
}

impl Charge {
    pub(crate) fn new(event: EventRef<'_>, entry: Entry, retention: &Retention) -> Self {
        let permanence = if retention.keeps_for_good(event) {
            Permanence::Permanent
        } else if retention.classify(event, Timestamp(0)) == RetentionClass::Kept {
            Permanence::List
        } else {
            Permanence::Removable
        };
        Self { entry, bytes: event_bytes(event), permanence, is_pending: false }
    }
}

impl State {
    fn update_totals(&mut self, charge: &Charge, operation: fn(u64, u64) -> u64) {
        let update = |total: &mut u64| *total = operation(*total, charge.bytes);
        update(&mut self.listed_bytes);
        if charge.entry.is_counted {
            update(&mut self.used_bytes);
            update(&mut self.by_group[charge.entry.group.index()]);
        }
        if charge.permanence == Permanence::Permanent {
            update(&mut self.permanent_bytes);
        }
    }
}

impl NonMemberQuota {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let state = State {
            charges: HashMap::new(),
            listed_bytes: 0,
            used_bytes: 0,
            by_group: [0; SenderGroup::COUNT],
            permanent_bytes: 0,
        };
        Self {
            bytes_max,
            state: Mutex::new(state),
            exempt_ids: Mutex::new(RecentIds::new(EXEMPT_IDS_MAX)),
        }
    }

    pub(crate) fn listed_bytes(&self) -> u64 {
        self.state.lock().listed_bytes
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.state.lock().used_bytes
    }

    /// Whether senders are limited to their shares.
    pub(crate) fn is_rationed(&self) -> bool {
        self.used_bytes() > self.bytes_max / 2
    }

    /// `removes_events` says whether the event is a request that removes stored events.
    pub(crate) fn has_space_for(&self, charge: &Charge, removes_events: &dyn Fn() -> bool) -> bool {
        let state = self.state.lock();
        let half = self.bytes_max / 2;
        // Nothing can free the space of permanent events, so they may take only half.
        if charge.permanence == Permanence::Permanent && state.permanent_bytes + charge.bytes > half
        {
            return false;
        }
        let left = self.bytes_max.checked_sub(state.used_bytes + charge.bytes);
        let held = state.by_group[charge.entry.group.index()];
        let fits =
            left.is_some_and(|left| state.used_bytes <= half || held <= left / SHARE_DIVISOR);
        drop(state);
        fits || removes_events()
    }

    /// Adds a charge, or replaces the one for the same event.
    pub(crate) fn add(&self, charge: Charge) {
        let mut state = self.state.lock();
        if let Some(replaced) = state.charges.insert(charge.entry.id, charge) {
            state.update_totals(&replaced, u64::saturating_sub);
        }
        state.update_totals(&charge, u64::saturating_add);
    }

    pub(crate) fn release(&self, id: &EventId) {
        let mut state = self.state.lock();
        if let Some(charge) = state.charges.remove(id) {
            state.update_totals(&charge, u64::saturating_sub);
        }
    }

    pub(crate) fn has_charged(&self, id: &EventId) -> bool {
        self.state.lock().charges.contains_key(id)
    }

    /// The entries of the events that have been stored.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let state = self.state.lock();
        state.charges.values().filter(|it| !it.is_pending).map(|it| it.entry).collect()
    }

    /// Exempts an event that another node attributes to a member.
    pub(crate) fn exempt(&self, id: &EventId) {
        self.exempt_ids.lock().insert(id, 0);
    }

    pub(crate) fn is_exempt(&self, id: &EventId) -> bool {
        self.exempt_ids.lock().contains(id)
    }
}
