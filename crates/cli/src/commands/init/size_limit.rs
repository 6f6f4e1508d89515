//! Chooses `store.events_bytes_max` based on the available disk space.

use std::path::Path;

use zeolite_store::{DATA_FILE, free_on_disk, usable_map_bytes};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The limit is 1/N of the available space, so that `backup --keep` can keep the seven copies of
/// `zeolite-backup.service` on the same disk. The file can reach 1.25 times the limit, so the store, seven
/// copies and the one being written take 11.25 times the limit. The rest is for headroom and the search
/// index.
const DISK_SHARE_DIVISOR: u64 = 13;

/// Free space to assume if the file system doesn't report it.
const ASSUMED_FREE_BYTES: u64 = 2 * GIB;

/// Returns the limit, formatted for the configuration file. The store need not exist yet.
pub(super) fn for_store(db: &Path, map_bytes: usize) -> String {
    let free = db.ancestors().find_map(free_on_disk).map_or(ASSUMED_FREE_BYTES, |free| free as u64);
    let stored = db.join(DATA_FILE).metadata().map_or(0, |file| file.len());
    choose_limit(free, stored, usable_map_bytes(db, map_bytes) as u64)
}

/// The limit stays above the store's current size, so that the new configuration evicts nothing. The
/// 25 % margin is for index keys, which can be charged more than their size on disk.
fn choose_limit(free_bytes: u64, stored_bytes: u64, map_bytes: u64) -> String {
    let share = (free_bytes.saturating_add(stored_bytes) / DISK_SHARE_DIVISOR).min(map_bytes / 2);
    let least = (stored_bytes + stored_bytes / 4).max(MIB);
    let (unit, name) = if share.max(least) >= 10 * GIB { (GIB, "GiB") } else { (MIB, "MiB") };
    format!("{} {name}", (share / unit).max(least.div_ceil(unit)).min(map_bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_a_thirteenth_of_available_space_but_above_store_size() {
        for (free, stored, expected) in [
            (0, 0, "1 MiB"),
            (13 * GIB / 2, 0, "512 MiB"),
            (175 * GIB, 0, "13 GiB"),
            (160 * GIB, 10 * GIB, "13 GiB"),
            (20 * GIB, 60 * GIB, "75 GiB"),
            (u64::MAX, 0, "512 GiB"),
        ] {
            assert_eq!(choose_limit(free, stored, 1024 * GIB), expected);
        }
    }

    #[test]
    fn limit_stays_within_a_small_map() {
        for (stored, expected) in [(0, "80 GiB"), (100 * GIB, "125 GiB"), (150 * GIB, "160 GiB")] {
            assert_eq!(choose_limit(u64::MAX, stored, 160 * GIB), expected);
        }
    }
}
