//! How much disk space backups must leave to a store on the same disk.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use zeolite_store::{DATA_FILE, free_on_disk};

const MIB: u64 = 1 << 20;

/// With space for fewer copies than this, an exact figure is worth flushing the whole file system.
const TIGHT_BELOW_COPIES: u64 = 8;

/// The disk that holds a backup directory.
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    /// Whether the store draws on the same free space.
    pub(super) has_store: bool,
    /// The size of the store's file, and so of a new copy.
    store_bytes: u64,
}

impl Disk {
    pub(super) fn measure(db: &Path, dir: &Path) -> anyhow::Result<Self> {
        let data_file = db.join(DATA_FILE);
        let file = data_file.metadata()?;
        // Btrfs and ZFS report the latest writes and removals only after their next commit.
        let tight_bytes = file.len().saturating_mul(TIGHT_BELOW_COPIES);
        if free_on_disk(dir).is_some_and(|free| (free as u64) < tight_bytes) {
            sync_file_system(dir);
        }
        // Btrfs subvolumes and ZFS datasets have their own device numbers, but report their pool's free
        // space. A write between the two calls can make it differ, so there are several attempts.
        let is_same_pool = (0..5).any(|_| free_on_disk(dir) == free_on_disk(&data_file));
        Ok(Self {
            free_bytes: free_on_disk(dir).unwrap_or(0) as u64,
            has_store: is_same_pool || dir.metadata()?.dev() == file.dev(),
            store_bytes: file.len(),
        })
    }

    /// The free space that it takes to make a copy now.
    pub(super) fn bytes_for_copy(&self) -> u64 {
        self.store_bytes + if self.has_store { headroom(self.store_bytes) } else { 0 }
    }

    /// The free space to leave between backups. The store may use it to grow to its size `limit`,
    /// and otherwise it holds the next copy until an older one is pruned.
    pub(super) fn bytes_to_leave(&self, limit: Option<u64>) -> u64 {
        if !self.has_store {
            return 0;
        }
        // Free pages and merges make the file up to a quarter larger than the limit.
        let full_bytes = limit.map_or(0, |limit| limit.saturating_add(limit / 4));
        let growth = full_bytes.saturating_sub(self.store_bytes);
        growth.saturating_add(headroom(full_bytes)).max(self.bytes_for_copy())
    }
}

/// Waits until removals have raised the free space in `dir` to `bytes`. Btrfs and ZFS free space in
/// the background, and never if a snapshot holds it.
pub(super) fn wait_for(dir: &Path, bytes: u64, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    let is_short = || free_on_disk(dir).is_some_and(|free| (free as u64) < bytes);
    while is_short() && Instant::now() < deadline {
        sync_file_system(dir);
        thread::sleep(Duration::from_millis(500));
    }
}

#[cfg(target_os = "linux")]
fn sync_file_system(dir: &Path) {
    let _best_effort = std::fs::File::open(dir).map(rustix::fs::syncfs);
}

#[cfg(not(target_os = "linux"))]
fn sync_file_system(_dir: &Path) {}

/// Twice the store's reserve for deletions. Eviction starts below 1.25 times the reserve.
fn headroom(store_bytes: u64) -> u64 {
    (store_bytes / 4).clamp(4 * MIB, 512 * MIB)
}

/// Fails if a backup in `dir` would leave the store so little disk space that a relay evicts or rejects
/// events.
pub(super) fn check_headroom(db: &Path, dir: &Path) -> anyhow::Result<()> {
    let disk = Disk::measure(db, dir)?;
    // Some network file systems always report 0.
    if disk.has_store && (1..disk.bytes_for_copy()).contains(&disk.free_bytes) {
        bail!(
            "the disk is full: the copy needs {} MiB, the store on the same disk needs another {} MiB, \
             and {} MiB are free; free up disk space, or back up to another disk",
            disk.store_bytes.div_ceil(MIB),
            headroom(disk.store_bytes) / MIB,
            disk.free_bytes / MIB
        );
    }
    Ok(())
}

/// How many of the copies with these `sizes` must be removed, in order, to raise `free_bytes` to
/// `wanted_bytes`. `None` if removing all of them is not enough.
pub(super) fn copies_to_remove(sizes: &[u64], free_bytes: u64, wanted_bytes: u64) -> Option<usize> {
    let mut missing = wanted_bytes.saturating_sub(free_bytes);
    let mut count = 0;
    while missing > 0 {
        missing = missing.saturating_sub(*sizes.get(count)?);
        count += 1;
    }
    Some(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_leave_space_for_growth_or_the_next_copy() {
        for (has_store, store_mib, limit_mib, expected_mib) in [
            (false, 100, Some(1600), 0),
            (true, 100, None, 125),
            (true, 100, Some(1600), 1900 + 500),
            (true, 2000, Some(1600), 2000 + 500),
            (true, 4000, Some(16), 4000 + 512),
        ] {
            let disk = Disk { free_bytes: 0, has_store, store_bytes: store_mib * MIB };
            assert_eq!(disk.bytes_to_leave(limit_mib.map(|mib| mib * MIB)), expected_mib * MIB);
        }
    }

    #[test]
    fn no_more_copies_are_removed_than_necessary() {
        for (wanted, expected) in
            [(5, Some(0)), (6, Some(1)), (15, Some(1)), (16, Some(2)), (36, None)]
        {
            assert_eq!(copies_to_remove(&[10, 20], 5, wanted), expected, "{wanted}");
        }
    }
}
