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

/// ZFS rounds a dataset's free space down to its record size, which is a power of two up to this.
const RECORD_BYTES_MAX: u64 = 16 * MIB;

/// The disk that holds a backup directory.
pub(super) struct Disk {
    pub(super) free_bytes: u64,
    /// Whether the store draws on the same free space.
    pub(super) has_store: bool,
    /// The size of the store's file, and so of a new copy.
    pub(super) store_bytes: u64,
    /// The free space as the store sees it.
    store_free_bytes: u64,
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
        let free = |path: &Path| free_on_disk(path).unwrap_or(0) as u64;
        let is_same_pool = (0..5).any(|_| may_be_equal(free(dir), free(&data_file)));
        Ok(Self {
            free_bytes: free(dir),
            store_free_bytes: free(&data_file),
            has_store: is_same_pool || dir.metadata()?.dev() == file.dev(),
            store_bytes: file.len(),
        })
    }

    /// The free space that it takes to make a copy now.
    pub(super) fn bytes_for_copy(&self) -> u64 {
        self.store_bytes + if self.has_store { self.headroom(self.store_bytes) } else { 0 }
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
        growth.saturating_add(self.headroom(full_bytes)).max(self.bytes_for_copy())
    }

    /// Twice the store's reserve for deletions, even after its file system has rounded it down.
    /// Eviction starts below 1.25 times the reserve.
    fn headroom(&self, store_bytes: u64) -> u64 {
        let bytes = (store_bytes / 4).clamp(4 * MIB, 512 * MIB);
        bytes.next_multiple_of(rounding(self.store_free_bytes))
    }

    /// The free space on the store's disk below which a running backup gives up: 1.5 times the reserve.
    /// A disk that was tight to begin with may lose half of what it had.
    pub(super) fn free_bytes_min(&self) -> u64 {
        (self.headroom(self.store_bytes) / 4 * 3).min(self.store_free_bytes / 2)
    }

    /// Fails if a copy would leave the store so little disk space that a relay evicts or rejects events.
    pub(super) fn check_headroom(&self) -> anyhow::Result<()> {
        // Some network file systems always report 0, but not next to a store that reports more.
        let is_known = self.free_bytes > 0 || self.store_free_bytes > 0;
        if self.has_store && is_known && self.free_bytes < self.bytes_for_copy() {
            bail!(
                "the disk is full: the copy needs {} MiB, the store on the same disk needs another {} \
                 MiB, and {} MiB are free; free up disk space, or back up to another disk",
                self.store_bytes.div_ceil(MIB),
                self.headroom(self.store_bytes) / MIB,
                self.free_bytes / MIB
            );
        }
        Ok(())
    }
}

/// The largest record size that an amount of free space may have been rounded to.
fn rounding(free_bytes: u64) -> u64 {
    1 << (free_bytes | RECORD_BYTES_MAX).trailing_zeros()
}

/// Whether two amounts of free space may be the same one, rounded to different record sizes.
fn may_be_equal(one: u64, other: u64) -> bool {
    one.abs_diff(other) < rounding(one).max(rounding(other))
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
            let disk = Disk {
                free_bytes: 0,
                has_store,
                store_bytes: store_mib * MIB,
                store_free_bytes: 1,
            };
            assert_eq!(disk.bytes_to_leave(limit_mib.map(|mib| mib * MIB)), expected_mib * MIB);
        }
    }

    #[test]
    fn free_space_is_the_same_pool_however_it_is_rounded() {
        let free = 1000 * MIB + 12_345_678;
        for (one, other) in (9..=24).flat_map(|one| (9..=24).map(move |other| (one, other))) {
            assert!(may_be_equal(free >> one << one, free >> other << other), "{one} {other}");
        }
        assert!(!may_be_equal(1024 * MIB, 1040 * MIB));
        assert!(!may_be_equal(100 * MIB + 4096, 101 * MIB + 4096));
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
