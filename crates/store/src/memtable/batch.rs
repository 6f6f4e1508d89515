//! A write batch: the changes from one admitter call, waiting to be committed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use zeolite_proto::{Event, EventId, Kind, PubKey, RemovalCause, Seq, Timestamp};

use crate::accumulators::SumItem;
use crate::accumulators::change::Change;
use crate::archive::{ArchiveCause, ArchivePart};
use crate::tables::new_tombstones::NewTombstones;
use crate::tables::stored_bytes::StoredBytes;
use crate::tables::tombstone_pins::{OrphanedPins, Pin};

/// A stored event that was removed.
#[derive(Clone, Copy, Debug)]
pub struct RemovedEvent {
    pub seq: Seq,
    pub cause: RemovalCause,
    pub(crate) item: SumItem,
    /// The cause under which to archive the event, or `None` to discard it.
    pub(crate) archive_as: Option<ArchiveCause>,
}

impl RemovedEvent {
    /// The removed event's id.
    pub fn id(&self) -> EventId {
        self.item.key.id()
    }
}

/// The changes from one admitter call. A published batch is immutable, and is visible through the
/// memtable until it is committed.
#[derive(Default)]
pub(crate) struct Batch {
    /// Batches are numbered in the order of their admission, without gaps.
    pub(crate) number: u64,
    /// The number of commits that had failed when this batch was admitted.
    pub(crate) rollbacks: u64,
    /// The highest seq admitted so far, by this batch or before it.
    pub(crate) last_seq: Seq,
    /// The new events in seq order, except any that this same batch removed.
    pub(crate) events: Arc<[(Seq, Event)]>,
    /// The total size of the records in `events`.
    pub(crate) record_bytes: usize,
    /// How much `events` add to the store's size totals.
    pub(crate) stored_bytes: StoredBytes,
    /// The total size of the index entries for `events`.
    pub(crate) key_bytes: usize,
    /// Previously admitted events that this batch removes, sorted by seq.
    pub(crate) removed: Arc<[RemovedEvent]>,
    /// The cost that this batch charged to the [removal budget](crate::limits::REMOVAL_COST_MAX).
    pub(crate) removal_cost: usize,
    /// Events that go straight to the archive, without being written to the log.
    pub(crate) archived: Vec<(ArchiveCause, Event)>,
    pub(crate) archive_wipes: Vec<ArchivePart>,
    /// Updates to the NIP-77 accumulators, sorted by timestamp and id.
    pub(crate) sum_changes: Vec<Change>,
    pub(crate) tombstones: NewTombstones,
    /// Tombstone pins to delete, because their deletion requests are gone.
    pub(crate) removed_pins: Vec<Pin>,
    /// The updated estimate of orphaned tombstone pins, or `None` if it is unchanged.
    pub(crate) orphaned_pins: Option<OrphanedPins>,
    /// The time of the newest request to vanish by each key.
    pub(crate) vanished: BTreeMap<PubKey, Timestamp>,
    /// Vanish jobs that this batch starts (with the request's timestamp) or completes (`None`).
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
        self.events.is_empty() && self.fits_journal()
    }

    /// True if it has nothing but new events, and the replacements and deletions that those cause.
    pub(crate) fn fits_journal(&self) -> bool {
        let is_discarded = |event: &RemovedEvent| {
            matches!(event.cause, RemovalCause::Replaced | RemovalCause::Deleted)
                && event.archive_as.is_none()
        };
        let has_request = || self.events.iter().any(|(_, it)| it.view().kind() == Kind::DELETION);
        (self.removed.is_empty() || !self.events.is_empty())
            && self.removed.iter().all(is_discarded)
            && (self.tombstones.is_empty() || has_request())
            && self.archived.is_empty()
            && self.archive_wipes.is_empty()
            && self.removed_pins.is_empty()
            && self.orphaned_pins.is_none()
            && self.vanished.is_empty()
            && self.vanishing.is_empty()
    }
}

/// An admitted batch. Each one must be passed to the committer, in admission order.
#[must_use = "a batch that is not committed is lost"]
pub struct PendingBatch(pub(crate) Arc<Batch>);

impl PendingBatch {
    /// The number of new events.
    pub fn events(&self) -> usize {
        self.0.events.len()
    }

    /// The total size of the new events' records.
    pub fn bytes(&self) -> usize {
        self.0.record_bytes
    }
}
