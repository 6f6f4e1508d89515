//! Decides about one event, given the stored ones. The result does not depend on the order in which
//! events arrive, or on their batches.

use zeolite_proto::{Address, EventId, EventRef, Kind, Outcome, PubKey, Timestamp};

use crate::deletion::{AddressTombstone, Version, can_be_deleted, owners};
use crate::error::ReadError;

/// The questions that the decision asks the store, uncommitted changes included.
pub(crate) trait Lookups {
    /// Whether one of `deleters`, which are sorted, asked for the deletion of this event.
    fn is_tombstoned(&self, id: &EventId, deleters: &[PubKey]) -> Result<bool, ReadError>;

    fn address_tombstone(&self, address: &Address) -> Result<Option<AddressTombstone>, ReadError>;

    /// The time of the newest request to vanish by one of these keys, which are sorted.
    fn vanished_until(&self, keys: &[PubKey]) -> Result<Option<Timestamp>, ReadError>;
}

/// [`Outcome::Stored`] means that the event is to be stored. `address` is the event's;
/// `is_own_vanish` says that it is a request to vanish that this store obeys. `newest` finds the stored
/// version of an address, unless it has expired.
pub(crate) fn decide(
    event: EventRef<'_>,
    address: Option<&Address>,
    is_stored: bool,
    is_own_vanish: bool,
    now: Timestamp,
    store: &impl Lookups,
    newest: impl FnOnce(&Address) -> Result<Option<Version>, ReadError>,
) -> Result<Outcome, ReadError> {
    // First of all: an expired event has no effect, and whether an earlier copy of it was already
    // removed must make no difference.
    if event.is_expired(now) {
        return Ok(Outcome::Expired);
    }
    if is_stored {
        return Ok(Outcome::Duplicate);
    }
    let (author, mut all) = ([event.pubkey()], Vec::new());
    let owners = match event.kind() {
        Kind::GIFT_WRAP => {
            all.extend(owners(event));
            all.sort_unstable();
            all.dedup();
            &all[..]
        }
        _ => &author[..],
    };
    if let Some(until) = store.vanished_until(owners)? {
        let time = event.created_at();
        if time < until || (time == until && !is_own_vanish) {
            return Ok(Outcome::Vanished);
        }
    }
    if can_be_deleted(event.kind()) && store.is_tombstoned(&event.id(), owners)? {
        return Ok(Outcome::Deleted);
    }
    let Some(address) = address else { return Ok(Outcome::Stored) };
    let version = Version::of(event);
    if store.address_tombstone(address)?.is_some_and(|tombstone| tombstone.covers(&version)) {
        return Ok(Outcome::Deleted);
    }
    let is_superseded = newest(address)?.is_some_and(|newest| newest.is_newer_than(&version));
    Ok(if is_superseded { Outcome::Superseded } else { Outcome::Stored })
}
