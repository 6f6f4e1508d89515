//! A batch: what one call of the admitter changes, on its way to the log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use zeolite_proto::{Event, EventId, PubKey, RemovalCause, Seq, Timestamp};

use crate::archive::{ArchiveCause, ArchivePart};
use crate::deletion::AddressTombstone;
use crate::sums::SumItem;
use crate::sums::change::Change;
use crate::tables::keys::AddressKey;
use crate::tables::pins::{DeadPins, Pin, TombstoneRef};
use crate::tables::stored_bytes::StoredBytes;

/// A key of the `deleted` table: target, 32 bytes | deleter, 32 bytes.
pub(crate) type TombstoneKey = [u8; 64];

pub(crate) fn tombstone_key(target: &EventId, deleter: &PubKey) -> TombstoneKey {
    let mut key = [0; 64];
    key[..32].copy_from_slice(&target.0);
    key[32..].copy_from_slice(&deleter.0);
    key
}

/// A stored event that was removed.
#[derive(Clone, Copy, Debug)]
pub struct RemovedEvent {
    pub seq: Seq,
    pub cause: RemovalCause,
    pub(crate) item: SumItem,
    /// Why the archive keeps it, if it does.
    pub(crate) archive_as: Option<ArchiveCause>,
}

impl RemovedEvent {
    pub fn id(&self) -> EventId {
        self.item.key.id()
    }
}

/// It is final once it is published. Until it is committed the head shows it to readers and to the
/// admissions that follow.
#[derive(Default)]
pub(crate) struct Batch {
    /// Batches are numbered in the order of their admission, without gaps.
    pub(crate) number: u64,
    /// The number of failed commits before its admission.
    pub(crate) rollbacks: u64,
    /// The highest seq admitted so far, by this batch or before it.
    pub(crate) last_seq: Seq,
    /// New events that the batch itself did not remove again, in seq order.
    pub(crate) events: Arc<[(Seq, Event)]>,
    /// Bytes of the records of these events.
    pub(crate) record_bytes: usize,
    /// Their part of the size of the store.
    pub(crate) stored_bytes: StoredBytes,
    /// Bytes of their keys.
    pub(crate) key_bytes: usize,
    /// Events of earlier batches that it removes, by seq.
    pub(crate) removed: Arc<[RemovedEvent]>,
    /// The cost of those removals that could have waited, see
    /// [`REMOVAL_COST_MAX`](crate::limits::REMOVAL_COST_MAX).
    pub(crate) removal_cost: usize,
    /// New events that the batch itself removed again, for the archive.
    pub(crate) archived: Vec<(ArchiveCause, Event)>,
    pub(crate) archive_wipes: Vec<ArchivePart>,
    /// In the order of the timeline.
    pub(crate) sum_changes: Vec<Change>,
    pub(crate) tombstones: BTreeSet<TombstoneKey>,
    pub(crate) address_tombstones: HashMap<AddressKey, AddressTombstone>,
    /// Each of those tombstones has a pin here, or is listed as permanent.
    pub(crate) pins: Vec<Pin>,
    pub(crate) permanent: Vec<TombstoneRef>,
    /// Pins whose requests are no longer stored.
    pub(crate) removed_pins: Vec<Pin>,
    /// The new estimate of dead pins, if it has changed.
    pub(crate) dead_pins: Option<DeadPins>,
    /// The time of the newest request to vanish by each key.
    pub(crate) vanished: BTreeMap<PubKey, Timestamp>,
    /// Removals for such requests: still going on, or (`None`) done.
    pub(crate) vanishing: HashMap<PubKey, Option<Timestamp>>,
}

impl Batch {
    pub(crate) fn removes(&self, seq: Seq) -> bool {
        !self.removed.is_empty()
            && self.removed.binary_search_by_key(&seq, |removed| removed.seq).is_ok()
    }

    pub(crate) fn event(&self, seq: Seq) -> Option<&Event> {
        let at = self.events.binary_search_by_key(&seq, |(seq, _)| *seq).ok()?;
        Some(&self.events[at].1)
    }

    /// True if committing it would change nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
            && self.removed.is_empty()
            && self.archived.is_empty()
            && self.archive_wipes.is_empty()
            && self.tombstones.is_empty()
            && self.address_tombstones.is_empty()
            && self.removed_pins.is_empty()
            && self.dead_pins.is_none()
            && self.vanished.is_empty()
            && self.vanishing.is_empty()
    }
}

/// A batch that the committer has not seen yet. Give it every one, in the order of admission.
#[must_use = "a batch that is not committed is lost"]
pub struct PendingBatch(pub(crate) Arc<Batch>);

impl PendingBatch {
    /// The number of new events.
    pub fn events(&self) -> usize {
        self.0.events.len()
    }

    /// Bytes of their records.
    pub fn bytes(&self) -> usize {
        self.0.record_bytes
    }
}
