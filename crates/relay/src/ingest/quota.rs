//! The quota for all that non-members store, as the admitter and retention share it.
//!
//! The admitter adds what it stores, and sends the ids to `upkeep/strangers.rs`, which makes room. Neither
//! waits for the other. While removals are far behind, the events of non-members are refused.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use zeolite_mirror::RecentIds;
use zeolite_policy::{Fate, Retention};
use zeolite_proto::{EventId, EventRef, Prefix, Reason, Timestamp};
use zeolite_store::event_bytes;

use crate::data_dir::strangers::{Entry, SenderGroup};
use crate::limits::{
    STRANGERS_LASTING_FRACTION, STRANGERS_NEW_S, STRANGERS_OVERDRAFT_BYTES,
    STRANGERS_REMOVED_IDS_MAX,
};

/// Half of them is more than the ingest queue holds.
const VOUCHED_IDS_MAX: usize = 1 << 18;

pub(crate) struct Quota {
    pub(crate) bytes_max: u64,
    /// Also counts events that have expired or were deleted, until retention next looks at the list.
    bytes: AtomicU64,
    /// The part of `bytes` that is [`Permanence::Lasting`].
    lasting_bytes: AtomicU64,
    /// For each group, one second more than the newest `created_at` that was removed.
    floors: [AtomicU64; SenderGroup::COUNT],
    /// Events that were removed last. The floors do not hold for new events, which may be dated back.
    removed: Mutex<RecentIds>,
    /// How often each event is charged: twice for a moment if it arrives again. Other nodes ask.
    charged: Mutex<HashMap<EventId, u32>>,
    /// Events on their way from other nodes, one of which holds them as a member's.
    vouched: Mutex<RecentIds>,
}

/// The refusal of an event that a mirror or another node would bring back.
pub(crate) const NO_ROOM: Reason = Reason {
    prefix: Prefix::Blocked,
    text: Cow::Borrowed("older than this relay keeps for non-members"),
};

/// What can remove an event of a non-member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permanence {
    /// The quota, and `store.events_bytes_max`.
    Removable,
    /// Only the quota: `store.events_bytes_max` does not count profiles and lists.
    List,
    /// Nothing: it is a deletion or a request to vanish, or a rule of retention keeps it.
    Lasting,
}

/// A stored event of a non-member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Charge {
    pub(crate) entry: Entry,
    pub(crate) created_at: Timestamp,
    pub(crate) bytes: u64,
    pub(crate) permanence: Permanence,
}

impl Charge {
    pub(crate) fn new(event: EventRef<'_>, group: SenderGroup, retention: &Retention) -> Self {
        let permanence = if retention.keeps_for_good(event) {
            Permanence::Lasting
        } else if retention.fate(event, Timestamp(0)) == Fate::Kept {
            Permanence::List
        } else {
            Permanence::Removable
        };
        let entry = Entry { id: event.id(), group };
        Self { entry, created_at: event.created_at(), bytes: event_bytes(event), permanence }
    }
}

impl Quota {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            bytes: AtomicU64::new(0),
            lasting_bytes: AtomicU64::new(0),
            floors: std::array::from_fn(|_| AtomicU64::new(0)),
            removed: Mutex::new(RecentIds::new(STRANGERS_REMOVED_IDS_MAX)),
            charged: Mutex::default(),
            vouched: Mutex::new(RecentIds::new(VOUCHED_IDS_MAX)),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, charge: &Charge) {
        *self.charged.lock().entry(charge.entry.id).or_default() += 1;
        self.bytes.fetch_add(charge.bytes, Ordering::Relaxed);
        if charge.permanence == Permanence::Lasting {
            self.lasting_bytes.fetch_add(charge.bytes, Ordering::Relaxed);
        }
    }

    pub(crate) fn release(&self, charge: &Charge) {
        if let hash_map::Entry::Occupied(mut count) = self.charged.lock().entry(charge.entry.id) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.bytes.fetch_sub(charge.bytes, Ordering::Relaxed);
        if charge.permanence == Permanence::Lasting {
            self.lasting_bytes.fetch_sub(charge.bytes, Ordering::Relaxed);
        }
    }

    /// Whether an event that was stored a moment ago is a non-member's. It is noted as removed before
    /// it is released, so one of the two checks finds it.
    pub(crate) fn has_charged(&self, id: &EventId) -> bool {
        self.charged.lock().contains_key(id) || self.removed.lock().contains(id)
    }

    /// Exempts an event that another node holds as a member's.
    pub(crate) fn vouch_for(&self, id: &EventId) {
        self.vouched.lock().insert(id, 0);
    }

    pub(super) fn is_vouched_for(&self, id: &EventId) -> bool {
        self.vouched.lock().contains(id)
    }

    /// Keeps mirrors from bringing back an event that is removed to make room.
    pub(crate) fn note_removal(&self, charge: &Charge) {
        let floor = &self.floors[charge.entry.group.index()];
        floor.fetch_max(charge.created_at.0.saturating_add(1), Ordering::Relaxed);
        self.removed.lock().insert(&charge.entry.id, 0);
    }

    pub(crate) fn forget_removals(&self) {
        for floor in &self.floors {
            floor.store(0, Ordering::Relaxed);
        }
        self.removed.lock().clear();
    }

    /// Whether this event was removed to make room, or would have been.
    pub(crate) fn has_removed(
        &self,
        event: EventRef<'_>,
        group: SenderGroup,
        now: Timestamp,
    ) -> bool {
        let floor = self.floors[group.index()].load(Ordering::Relaxed);
        let is_below_floor = event.created_at().0 < floor && event.is_older(STRANGERS_NEW_S, now);
        is_below_floor || self.removed.lock().contains(&event.id())
    }

    pub(super) fn is_overdrawn(&self) -> bool {
        self.bytes() > self.bytes_max + STRANGERS_OVERDRAFT_BYTES
    }

    pub(super) fn has_room_for_lasting(&self, bytes: u64) -> bool {
        let lasting_bytes = self.lasting_bytes.load(Ordering::Relaxed);
        lasting_bytes + bytes <= self.bytes_max / STRANGERS_LASTING_FRACTION
    }
}
