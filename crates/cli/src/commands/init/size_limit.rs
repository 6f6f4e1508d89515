//! Chooses `store.events_bytes_max` for the disk of the store.

use std::path::Path;

use zeolite_store::{DATA_FILE, free_on_disk};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// Half of the default `store.map_bytes`.
const BYTES_MAX: u64 = 512 * GIB;

/// What a disk is taken to have free if the system does not say.
const UNKNOWN_FREE_BYTES: u64 = 2 * GIB;

/// The value as it is written in the file. The store need not exist yet.
pub(super) fn for_store(db: &Path) -> String {
    let free = db.ancestors().find_map(free_on_disk).map_or(UNKNOWN_FREE_BYTES, |free| free as u64);
    choose(free, db.join(DATA_FILE).metadata().map_or(0, |file| file.len()))
}

/// Half of the room: the search index, free pages and the events that always stay come on top. The limit
/// is above what is stored already, so that a new configuration removes nothing. Index keys can count for
/// more than they take in the file, hence the margin.
fn choose(free_bytes: u64, stored_bytes: u64) -> String {
    let half = (free_bytes.saturating_add(stored_bytes) / 2).min(BYTES_MAX);
    let least = (stored_bytes + stored_bytes / 4).clamp(MIB, 2 * BYTES_MAX);
    let (unit, name) = if half >= 10 * GIB { (GIB, "GiB") } else { (MIB, "MiB") };
    format!("{} {name}", (half / unit).max(least.div_ceil(unit)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_half_of_the_room_and_above_what_is_stored() {
        for (free, stored, expected) in [
            (0, 0, "1 MiB"),
            (3 * GIB, 0, "1536 MiB"),
            (81 * GIB, 0, "40 GiB"),
            (70 * GIB, 10 * GIB, "40 GiB"),
            (20 * GIB, 60 * GIB, "75 GiB"),
            (u64::MAX, 0, "512 GiB"),
        ] {
            assert_eq!(choose(free, stored), expected);
        }
    }
}
