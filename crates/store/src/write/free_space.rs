//! Measures the free space in the map and on the disk.

use std::io;

use heed::RoTxn;

use crate::limits::{
    ENTRIES_PER_BLOCK, FREE_PAGES_PER_BLOCK, FREE_PAGES_PER_REMOVAL_COST, INDEX_ENTRY_BYTES,
    REMOVAL_COST_MAX, RESERVE_BYTES_MAX, RESERVE_BYTES_MIN, RESERVE_SIZE_DIVISOR,
};
use crate::memtable::Memtable;
use crate::snapshot::Snapshot;
use crate::system::{free_on_disk, preallocate};
use crate::tables::env;
use crate::{Inner, Store};

/// Minimum reserve for large page sizes. Half of it lets three commits copy 20 pages each.
const RESERVE_PAGES_MIN: usize = 128;

/// The free space after all admitted events are written.
#[derive(Clone, Copy, Default)]
pub(crate) struct FreeSpace {
    bytes: usize,
    used_bytes: usize,
    /// Space reserved for memtable flushes, and for deletions, which allocate before they free.
    pub(crate) reserve_bytes: usize,
    is_full: bool,
}

impl FreeSpace {
    /// Measures free space. `in_txn` is the number of the last batch already written in `txn`.
    pub(crate) fn measure(
        inner: &Inner,
        txn: &RoTxn<'_>,
        memtable: &Memtable,
        in_txn: u64,
    ) -> Result<Self, heed::Error> {
        let keys: usize = memtable.runs.iter().map(|run| run.keys()).sum();
        let uncommitted = memtable.uncommitted.iter().filter(|batch| batch.number > in_txn);
        let records: usize = uncommitted.map(|batch| batch.record_bytes).sum();
        let capacity = capacity(inner);
        let needed = used_bytes(inner, txn)? + keys * INDEX_ENTRY_BYTES + records;
        Ok(Self {
            bytes: capacity.saturating_sub(needed),
            used_bytes: needed,
            reserve_bytes: (capacity / RESERVE_SIZE_DIVISOR)
                .clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
                .max(RESERVE_PAGES_MIN * inner.map.page_bytes),
            is_full: false,
        })
    }

    /// The space available to new events, excluding the reserve.
    pub(crate) fn room_bytes(self) -> usize {
        if self.is_full { 0 } else { self.bytes.saturating_sub(self.reserve_bytes) }
    }

    pub(super) fn has_half_of_reserve(self) -> bool {
        self.bytes >= self.reserve_bytes / 2
    }
}

impl Inner {
    pub(crate) fn free_space(&self) -> FreeSpace {
        *self.free_space.lock()
    }

    pub(crate) fn set_free_space(&self, mut free_space: FreeSpace) {
        let mut current = self.free_space.lock();
        // Hysteresis: merges constantly allocate and free pages, so a full store needs an extra
        // margin to count as not full. At startup the previous state is unknown, so assume full.
        let may_be_full = current.is_full || current.reserve_bytes == 0;
        let margin = if may_be_full { free_space.reserve_bytes / 8 } else { 0 };
        free_space.is_full = free_space.bytes < free_space.reserve_bytes + margin;
        match (current.is_full, free_space.is_full) {
            (false, true) => {
                tracing::warn!(
                    "the store is full: only deletions are accepted, and nothing is archived"
                );
            }
            (true, false) => tracing::info!("the store has free space again"),
            _ => {}
        }
        *current = free_space;
    }

    /// Claims the disk space to add `bytes` to the file, and then to remove events.
    pub(super) fn preallocate(&self, bytes: usize) -> io::Result<()> {
        let start = env::file_bytes(&self.env);
        let end = start + bytes + RESERVE_PAGES_MIN * self.map.page_bytes;
        preallocate(&self.dir.join(env::DATA_FILE), start..end)
    }

    /// Whether the store is out of space, and accepts only deletion and vanish requests.
    pub(crate) fn is_full(&self) -> bool {
        self.free_space().is_full
    }
}

impl Store {
    /// The free disk space that other files must leave, so that the store keeps half of
    /// [its reserve](Self::reserve_bytes). Free pages in the store's file count toward that, down to a
    /// sixteenth of the reserve: they may be fragmented, and the files next to the store need space too.
    pub fn disk_bytes_needed(&self) -> usize {
        let FreeSpace { used_bytes, reserve_bytes, .. } = self.0.free_space();
        let growth = (used_bytes + reserve_bytes / 2).saturating_sub(self.file_bytes());
        growth.max(reserve_bytes / 16)
    }

    /// Claims a little disk space past the end of the file, where other programs cannot take it. A
    /// store with few free pages could otherwise not even remove events once they have filled the
    /// disk. Call it again when the file has grown. Does nothing if the file system can't do that.
    pub fn preallocate_for_removals(&self) {
        let _may_be_unsupported = self.0.preallocate(0);
    }
}

/// The size of all tables, excluding free pages.
fn used_bytes(inner: &Inner, txn: &RoTxn<'_>) -> Result<usize, heed::Error> {
    let mut used = 0;
    for table in inner.tables.all() {
        used += table.stat(txn)?.non_free_page_size();
    }
    Ok(used)
}

/// The maximum file size, limited by the map size and the free disk space.
pub(crate) fn capacity(inner: &Inner) -> usize {
    let free = free_on_disk(&inner.dir).unwrap_or(usize::MAX);
    inner.options.map_bytes.min(free.saturating_add(env::file_bytes(&inner.env)))
}

/// How many entries a commit has space to merge. Input pages are only reusable two commits later.
pub(crate) fn entries_max(inner: &Inner, txn: &RoTxn<'_>) -> Result<usize, heed::Error> {
    let free = capacity(inner).saturating_sub(used_bytes(inner, txn)?);
    Ok((free / inner.map.page_bytes / FREE_PAGES_PER_BLOCK).max(1) * ENTRIES_PER_BLOCK)
}

/// One batch's budget for deferrable removals. It shrinks when space is low, so that freed pages
/// become reusable before the free ones run out.
pub(crate) fn removal_cost_max(snapshot: &Snapshot<'_>) -> usize {
    let uncommitted: usize = snapshot.memtable.uncommitted.iter().map(|b| b.removal_cost).sum();
    let free_pages = snapshot.inner.free_space().bytes / snapshot.inner.map.page_bytes;
    let affordable = (free_pages / FREE_PAGES_PER_REMOVAL_COST).saturating_sub(uncommitted);
    // Guarantee progress: with no removals pending, a single one cannot make the store fuller.
    REMOVAL_COST_MAX.min(affordable).max(usize::from(uncommitted == 0))
}
