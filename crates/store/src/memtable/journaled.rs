//! The changes that are durable in the [journal](crate::journal), and not in LMDB's log yet.

use std::sync::Arc;

use heed::{RoTxn, RwTxn};
use zeolite_proto::{Event, EventRef, Seq};

use crate::accumulators::change::Change;
use crate::accumulators::{ItemKey, SumItem};
use crate::error::ReadError;
use crate::journal::Changes;
use crate::options::Options;
use crate::tables::Tables;
use crate::tables::new_tombstones::NewTombstones;
use crate::tables::stored_bytes::{StoredBytes, event_bytes};

/// One fold moves all of them to LMDB, so a transaction sees either all or none. The methods that take
/// a transaction need one from before the fold.
#[derive(Default)]
pub(crate) struct Journaled {
    /// The new events, in seq order. No entry is empty.
    entries: Vec<Arc<[(Seq, Event)]>>,
    /// Sorted. These events may be in the log or in `entries`.
    pub(crate) removed: Vec<Seq>,
    pub(crate) tombstones: Arc<NewTombstones>,
    /// How much the sum of the store's [`event_bytes`] grows.
    pub(crate) growth_bytes: i64,
}

impl Journaled {
    /// Returns a copy that also has these later changes.
    pub(crate) fn with(
        &self,
        Changes { events, removed, tombstones }: &Changes,
        tables: &Tables,
        txn: &RoTxn<'_>,
    ) -> Result<Self, ReadError> {
        let added: u64 = events.iter().map(|(_, event)| event_bytes(event.view())).sum();
        let entry = (!events.is_empty()).then(|| events[..].into());
        let mut all = Self {
            entries: self.entries.iter().cloned().chain(entry).collect(),
            removed: [&self.removed[..], removed].concat(),
            tombstones: Arc::clone(&self.tombstones),
            growth_bytes: self.growth_bytes + added as i64,
        };
        if !tombstones.is_empty() {
            Arc::make_mut(&mut all.tombstones).extend(tombstones);
        }
        all.removed.sort();
        for seq in removed {
            all.growth_bytes -= all.read(tables, txn, *seq)?.map_or(0, event_bytes) as i64;
        }
        Ok(all)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn last_seq(&self) -> Option<Seq> {
        self.entries.last()?.last().map(|(seq, _)| *seq)
    }

    /// The new events, including any that have been removed since.
    pub(crate) fn events(&self) -> impl Iterator<Item = &(Seq, Event)> {
        self.entries.iter().flat_map(|entry| entry.iter())
    }

    pub(crate) fn removes(&self, seq: Seq) -> bool {
        self.removed.binary_search(&seq).is_ok()
    }

    pub(crate) fn find(&self, seq: Seq) -> Option<&Event> {
        // Nearly all reads are of older events.
        if seq < self.entries.first()?[0].0 {
            return None;
        }
        let entry = &self.entries[self.entries.partition_point(|entry| entry[0].0 <= seq) - 1];
        let at = entry.binary_search_by_key(&seq, |(seq, _)| *seq).ok()?;
        Some(&entry[at].1)
    }

    /// Reads an event from here or from the log. A corrupt one is `None`, so that the store still opens.
    fn read<'a>(
        &'a self,
        tables: &Tables,
        txn: &'a RoTxn<'_>,
        seq: Seq,
    ) -> Result<Option<EventRef<'a>>, ReadError> {
        if let Some(event) = self.find(seq) {
            return Ok(Some(event.view()));
        }
        match tables.event(txn, seq) {
            Err(ReadError::Damaged { .. }) => Ok(None),
            stored => Ok(stored?.map(|stored| stored.event)),
        }
    }

    pub(crate) fn removed_events<'a>(
        &'a self,
        tables: &Tables,
        txn: &'a RoTxn<'_>,
    ) -> Result<Vec<(Seq, EventRef<'a>)>, ReadError> {
        let read = |seq: &Seq| self.read(tables, txn, *seq).map(|it| Some((*seq, it?))).transpose();
        self.removed.iter().filter_map(read).collect()
    }

    /// The NIP-77 accumulators' changes for the removed events up to `through`, sorted by key.
    pub(crate) fn sum_removals(
        &self,
        tables: &Tables,
        txn: &RoTxn<'_>,
        options: &Options,
        through: Seq,
    ) -> Result<Vec<Change>, ReadError> {
        let mut changes = Vec::new();
        for (_, event) in self.removed_events(tables, txn)?.iter().filter(|it| it.0 <= through) {
            let is_private = options.is_private(event.kind());
            changes.push(Change::removal(SumItem { key: ItemKey::of(*event), is_private }));
        }
        changes.sort_by(|a, b| a.key().cmp(b.key()));
        Ok(changes)
    }

    /// Applies the changes to the tables and to `stored_bytes`. The caller must update `last_seq`, and apply
    /// [`Self::sum_removals`] to the `sums` table.
    pub(crate) fn fold(
        &self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        options: &Options,
        stored_bytes: &mut StoredBytes,
    ) -> Result<(), ReadError> {
        let (exempt, mut value) = (options.exempt.as_ref(), Vec::new());
        for (seq, event) in self.events() {
            tables.append_event(txn, *seq, event.view(), &mut value)?;
            stored_bytes.add(StoredBytes::of(event.view(), exempt));
        }
        for seq in &self.removed {
            stored_bytes.subtract(tables.remove_event(txn, *seq, exempt)?.unwrap_or_default());
        }
        Ok(self.tombstones.write(tables, txn)?)
    }
}
