//! One load, and how much history it may displace.
//!
//! Eviction is oldest first and happens later, so the load works out at admission what it will cost.
//! The oldest quarter of what the store held at the start is its *allowance*:
//!
//! ```text
//!  oldest             protected_since                                       newest
//!    |----- allowance ------|--|---------- must not be evicted -----------------|  free space
//! ```
//!
//! An event first takes free space. After that, an event that is older than `protected_since` costs
//! nothing, since it is evicted before any protected one. A newer event displaces its own size. The
//! load's older events extend the allowance by the free space that they took, as they go first.

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use super::History;
use crate::ingest::throttle::usual_traffic::DAY_S;

/// An event to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Write {
    /// How much the store grows.
    pub(super) bytes: u64,
    pub(super) created_at: Timestamp,
    /// How much earlier than its creation the event may be dated, as a gift wrap is.
    pub(super) backdated_s: u64,
    /// Set for lists and user data, which are evicted by their author's activity.
    pub(super) stays_with_author: bool,
    /// Set for requests and lists that do not count toward the size limit.
    pub(super) is_never_evicted: bool,
}

/// How far into the allowance an event may go, in 64ths. A load of history stops first, so that
/// new events still get through, and a flood of new events stops before the regular users do.
#[derive(Clone, Copy)]
pub(super) enum Claim {
    History = 53,
    New = 56,
    Regular = 64,
}

/// What an accepted event has taken, so that it can be refunded.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) free: u64,
    pub(super) own_older: u64,
    pub(super) displaced: u64,
    pub(super) never_evicted: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Load {
    pub(super) began_at: u64,
    /// The size of the store's evictable events at that time.
    pub(super) held_bytes: u64,
    /// `None` if the store held nothing.
    protected_since: Option<Timestamp>,
    allowance_bytes: u64,
    own_older_bytes: u64,
    pub(super) displaced_bytes: u64,
    pub(super) never_evicted_bytes: u64,
    /// Everything that the source has offered since the start, and the part that was newly created.
    pub(super) offered_bytes: u64,
    pub(super) new_bytes: u64,
    pub(super) left_out_events: u64,
    /// The most by which `offered_bytes` has exceeded the usual traffic, and when it did.
    pub(super) peak_bytes: u64,
    pub(super) peak_at: u64,
}

impl Load {
    pub(super) fn begin(history: &History, now: u64) -> Self {
        Self {
            began_at: now,
            held_bytes: history.bytes,
            protected_since: history.protected_since,
            allowance_bytes: history.quarter_bytes,
            ..Self::default()
        }
    }

    pub(super) fn protects_nothing(&self) -> bool {
        self.protected_since.is_none()
    }

    pub(super) fn cost(&self, write: &Write, free_bytes: u64) -> Cost {
        if write.is_never_evicted {
            return Cost { never_evicted: write.bytes, ..Cost::default() };
        }
        let free = write.bytes.min(free_bytes);
        if self.goes_first(write) {
            Cost { free, own_older: free, ..Cost::default() }
        } else {
            Cost { free, displaced: write.bytes - free, ..Cost::default() }
        }
    }

    /// Whether the event would be evicted before any protected one.
    fn goes_first(&self, write: &Write) -> bool {
        let Some(protected_since) = self.protected_since else { return true };
        // The author's newer events may be yet to come. Few authors have any if the history is young.
        let may_be_active =
            write.stays_with_author && protected_since.0 < self.began_at.saturating_sub(DAY_S);
        !may_be_active && write.created_at.saturating_add(write.backdated_s) < protected_since
    }

    fn allowed_bytes(&self, claim: Claim) -> u64 {
        self.allowance_bytes / 64 * claim as u64 + self.own_older_bytes
    }

    pub(super) fn allows(&self, cost: &Cost, claim: Claim) -> bool {
        cost.displaced == 0 || self.displaced_bytes + cost.displaced <= self.allowed_bytes(claim)
    }

    /// How much has been taken of the part that only regular users may claim.
    pub(super) fn reserve_used(&self) -> u64 {
        self.displaced_bytes.saturating_sub(self.allowed_bytes(Claim::New))
    }

    pub(super) fn allowance_left(&self) -> u64 {
        (self.allowance_bytes + self.own_older_bytes).saturating_sub(self.displaced_bytes)
    }

    /// `operation` adds the cost, or subtracts it for a refund.
    pub(super) fn book(&mut self, cost: &Cost, operation: fn(u64, u64) -> u64) {
        self.own_older_bytes = operation(self.own_older_bytes, cost.own_older);
        self.displaced_bytes = operation(self.displaced_bytes, cost.displaced);
        self.never_evicted_bytes = operation(self.never_evicted_bytes, cost.never_evicted);
    }
}
