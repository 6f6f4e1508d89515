//! Deduplicates downloads across a pool: a machine claims an event id before fetching it.
//!
//! ```text
//!   free --first request---> claimed --the event is admitted, or outdated--> settled
//!     ^                         |
//!     +-------------------------+  the event is missing or rejected, or the claim expires
//! ```
//!
//! Only the local side's outcome settles an id, so an upstream that sends a bad signature or
//! nothing delays the event only briefly. All machines sharing a table must use the same clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use zeolite_proto::{EventId, Outcome};

use crate::machine::recent_ids::RecentIds;

/// A claim expires when its upstream has delivered nothing for this long.
const CLAIM_IDLE_MAX: Duration = Duration::from_secs(3);

/// Maximum age of a claim, so that an upstream cannot hold ids by trickling other events.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(30);

/// Maximum cached ids of finished downloads, which other machines then skip. At 18 bytes each in
/// two tables, they take under 32 MB. An evicted id costs one extra download.
const SETTLED_IDS_MAX: usize = 768 * 1024;
const SETTLED_TTL: Duration = Duration::from_secs(600);

/// The values stored with each id in `Table::settled`.
const FORGOTTEN: u8 = 0;
const STORED: u8 = 1;
const OUTDATED: u8 = 2;

/// Whether an event still needs to be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::machine) enum ClaimStatus {
    /// No other machine is fetching the event.
    Free,
    /// Another machine is fetching the event.
    Claimed,
    Stored,
    /// The local side has a newer version or a deletion, or the event has expired.
    Outdated,
}

#[derive(Debug)]
struct Claim {
    owner: u64,
    requested_at: Duration,
    /// The event has been received and is being ingested.
    is_received: bool,
}

#[derive(Debug, Default)]
struct Table {
    claims: HashMap<EventId, Claim>,
    /// When each claimant's upstream has last delivered an event.
    delivered_at: HashMap<u64, Duration>,
    settled: RecentIds,
    last_owner: u64,
}

impl Table {
    fn status(&self, id: &EventId, requester: u64, now: Duration) -> ClaimStatus {
        match self.settled.get(id) {
            Some(STORED) => return ClaimStatus::Stored,
            Some(OUTDATED) => return ClaimStatus::Outdated,
            _ => {}
        }
        let Some(claim) = self.claims.get(id).filter(|claim| claim.owner != requester) else {
            return ClaimStatus::Free;
        };
        let delivered_at = self.delivered_at.get(&claim.owner).copied().unwrap_or_default();
        let is_active =
            claim.is_received || now < claim.requested_at.max(delivered_at) + CLAIM_IDLE_MAX;
        if is_active && now < claim.requested_at + CLAIM_AGE_MAX {
            ClaimStatus::Claimed
        } else {
            ClaimStatus::Free
        }
    }

    fn release(&mut self, id: &EventId, owner: u64) {
        if self.claims.get(id).is_some_and(|claim| claim.owner == owner) {
            self.claims.remove(id);
        }
    }
}

/// A pool's shared claim table, and its memory budget for events in flight.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    table: Mutex<Table>,
    bytes_max: AtomicUsize,
    claimants: AtomicUsize,
    /// The number of claimants with events in flight.
    busy: AtomicUsize,
}

impl Claims {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let table = Table { settled: RecentIds::new(SETTLED_IDS_MAX), ..Table::default() };
        Self { table: Mutex::new(table), bytes_max: AtomicUsize::new(bytes_max), ..Self::default() }
    }

    pub(crate) fn set_bytes_max(&self, bytes_max: usize) {
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }
}

/// One machine's handle to the claim table. Dropping it releases the machine's claims.
#[derive(Debug)]
pub(in crate::machine) struct Claimant {
    claims: Arc<Claims>,
    owner: u64,
    is_busy: AtomicBool,
}

impl Claimant {
    pub(in crate::machine) fn new(claims: Arc<Claims>) -> Self {
        claims.claimants.fetch_add(1, Ordering::Relaxed);
        let mut table = claims.table.lock();
        table.last_owner += 1;
        let owner = table.last_owner;
        drop(table);
        Self { claims, owner, is_busy: AtomicBool::new(false) }
    }

    /// Whether this is the pool's only machine, which skips claiming to avoid the overhead.
    pub(in crate::machine) fn is_alone(&self) -> bool {
        self.claims.claimants.load(Ordering::Relaxed) == 1
    }

    pub(in crate::machine) fn status(&self, id: &EventId, now: Duration) -> ClaimStatus {
        self.claims.table.lock().status(id, self.owner, now)
    }

    /// Claims the id if it is [`ClaimStatus::Free`].
    pub(in crate::machine) fn claim(&self, id: &EventId, now: Duration) -> ClaimStatus {
        let mut table = self.claims.table.lock();
        // A machine that finds all of its ids settled never becomes busy.
        table.settled.forget_after(SETTLED_TTL, now);
        let status = table.status(id, self.owner, now);
        if status == ClaimStatus::Free {
            table
                .claims
                .insert(*id, Claim { owner: self.owner, requested_at: now, is_received: false });
        }
        status
    }

    /// Records that the upstream has delivered a claimed event.
    pub(in crate::machine) fn on_received(&self, id: &EventId, now: Duration) {
        let mut table = self.claims.table.lock();
        table.delivered_at.insert(self.owner, now);
        if let Some(claim) = table.claims.get_mut(id).filter(|claim| claim.owner == self.owner) {
            claim.is_received = true;
        }
    }

    /// Releases the claims on these ids, so that other machines can fetch them.
    pub(in crate::machine) fn release(&self, ids: impl IntoIterator<Item = EventId>) {
        let mut table = self.claims.table.lock();
        for id in ids {
            table.release(&id, self.owner);
        }
    }

    pub(in crate::machine) fn release_all(&self) {
        let mut table = self.claims.table.lock();
        table.claims.retain(|_, claim| claim.owner != self.owner);
        table.delivered_at.remove(&self.owner);
    }

    /// Records ingest outcomes. A rejection only releases the claim, because this copy's signature
    /// may be bad, or the policy may depend on the upstream.
    pub(in crate::machine) fn settle(&self, outcomes: &[(EventId, Outcome)], now: Duration) {
        let is_alone = self.is_alone();
        let mut table = self.claims.table.lock();
        if is_alone && table.claims.is_empty() {
            return;
        }
        // Count this as activity: backpressure may have kept the socket from being read.
        table.delivered_at.insert(self.owner, now);
        for (id, outcome) in outcomes {
            let number = match outcome {
                Outcome::Stored | Outcome::Duplicate => STORED,
                Outcome::Superseded | Outcome::Deleted | Outcome::Vanished | Outcome::Expired => {
                    OUTDATED
                }
                _ => {
                    table.release(id, self.owner);
                    continue;
                }
            };
            table.claims.remove(id);
            table.settled.insert(id, number);
        }
    }

    /// Clears the `Stored` status of an event that turns out to be missing locally.
    pub(in crate::machine) fn clear_stored(&self, id: &EventId) {
        let mut table = self.claims.table.lock();
        if table.settled.get(id) == Some(STORED) {
            table.settled.insert(id, FORGOTTEN);
        }
    }

    /// Clears all settled ids. Call it after local events were removed.
    pub(in crate::machine) fn forget_settled(&self) {
        self.claims.table.lock().settled.clear();
    }

    /// Records whether this machine has events in flight, and expires old settled ids.
    pub(in crate::machine) fn set_busy(&self, is_busy: bool, now: Duration) {
        if self.is_busy.swap(is_busy, Ordering::Relaxed) == is_busy {
            return;
        }
        if is_busy {
            self.claims.busy.fetch_add(1, Ordering::Relaxed);
            self.claims.table.lock().settled.forget_after(SETTLED_TTL, now);
        } else {
            self.claims.busy.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// This machine's byte budget for events in flight. Busy machines get equal shares, so that a
    /// slow upstream cannot starve the others.
    pub(in crate::machine) fn share_bytes(&self) -> usize {
        let is_counted = self.is_busy.load(Ordering::Relaxed);
        let busy = self.claims.busy.load(Ordering::Relaxed) + usize::from(!is_counted);
        self.claims.bytes_max.load(Ordering::Relaxed) / busy.max(1)
    }
}

impl Drop for Claimant {
    fn drop(&mut self) {
        self.release_all();
        self.set_busy(false, Duration::ZERO);
        self.claims.claimants.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::Reason;

    use super::*;

    const ID: EventId = EventId([1; 32]);
    const START: Duration = Duration::from_secs(100);

    /// Returns two claimants, the first of which has claimed [`ID`].
    fn competing_claimants() -> (Claimant, Claimant) {
        let claims = Arc::new(Claims::new(1000));
        let first = Claimant::new(Arc::clone(&claims));
        let second = Claimant::new(claims);
        assert_eq!(first.claim(&ID, START), ClaimStatus::Free);
        assert_eq!(second.claim(&ID, START), ClaimStatus::Claimed);
        (first, second)
    }

    #[test]
    fn only_stored_or_outdated_outcome_settles_a_claim() {
        for (outcome, expected) in [
            (Outcome::Stored, ClaimStatus::Stored),
            (Outcome::Duplicate, ClaimStatus::Stored),
            (Outcome::Superseded, ClaimStatus::Outdated),
            (Outcome::Invalid(Reason::invalid("bad signature")), ClaimStatus::Free),
            (Outcome::Blocked(Reason::blocked("not from there")), ClaimStatus::Free),
            (Outcome::Failed, ClaimStatus::Free),
        ] {
            let (first, second) = competing_claimants();
            first.on_received(&ID, START);
            assert_eq!(second.status(&ID, START + CLAIM_IDLE_MAX), ClaimStatus::Claimed);
            first.settle(&[(ID, outcome)], START);
            assert_eq!(second.status(&ID, START), expected);
        }
    }

    #[test]
    fn idle_claim_expires_and_old_owner_cannot_release_the_new_one() {
        let (first, second) = competing_claimants();
        let later = START + CLAIM_IDLE_MAX;
        assert_eq!(second.claim(&ID, later), ClaimStatus::Free);
        first.release([ID]);
        assert_eq!(first.status(&ID, later), ClaimStatus::Claimed);
    }

    #[test]
    fn claim_expires_at_max_age_even_if_upstream_is_active() {
        let (first, second) = competing_claimants();
        for seconds in 1..=CLAIM_AGE_MAX.as_secs() {
            let now = START + Duration::from_secs(seconds);
            first.on_received(&EventId([2; 32]), now);
            let is_free = second.status(&ID, now) == ClaimStatus::Free;
            assert_eq!(is_free, now == START + CLAIM_AGE_MAX, "after {seconds} s");
        }
    }

    #[test]
    fn dropping_a_claimant_releases_its_claims_and_memory_share() {
        let (first, second) = competing_claimants();
        first.set_busy(true, START);
        assert_eq!(second.share_bytes(), 500);
        drop(first);
        assert_eq!(second.status(&ID, START), ClaimStatus::Free);
        assert_eq!(second.share_bytes(), 1000);
    }

    #[test]
    fn settled_id_expires_while_no_machine_is_busy() {
        let (first, second) = competing_claimants();
        first.settle(&[(ID, Outcome::Stored)], START);
        assert_eq!(second.claim(&ID, START), ClaimStatus::Stored);
        assert_eq!(second.claim(&ID, START + 2 * SETTLED_TTL), ClaimStatus::Free);
    }

    #[test]
    fn stored_event_can_be_claimed_again_once_reported_missing() {
        let (first, second) = competing_claimants();
        first.settle(&[(ID, Outcome::Stored)], START);
        second.clear_stored(&ID);
        assert_eq!(second.status(&ID, START), ClaimStatus::Free);
    }
}
