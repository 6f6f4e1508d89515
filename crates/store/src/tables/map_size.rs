//! Chooses the size of LMDB's memory map, where the default exceeds the address space. Many arm64
//! kernels address only 512 GiB, and `ulimit -v` can allow far less.

use std::iter::successors;
use std::path::Path;

use super::data_file::DATA_FILE;
use crate::limits::MAP_BYTES_DEFAULT;
use crate::system::can_map;

const MIB: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum MapUse {
    /// Needs only enough for the writes of another process while it reads.
    Read,
    Write,
}

/// The map size with which the store in `dir` would be opened for writing, given
/// [`Options::map_bytes`](crate::Options::map_bytes). The store need not exist.
pub fn usable_map_bytes(dir: &Path, wanted: usize) -> usize {
    map_bytes(wanted, data_file_bytes(dir), MapUse::Write)
}

pub(super) fn data_file_bytes(dir: &Path) -> usize {
    dir.join(DATA_FILE).metadata().map_or(0, |file| file.len() as usize)
}

/// Returns `wanted`, unless that is the default and cannot be mapped.
pub(crate) fn map_bytes(wanted: usize, file_bytes: usize, map_use: MapUse) -> usize {
    if wanted != MAP_BYTES_DEFAULT || can_map(wanted) {
        return wanted;
    }
    let mut sizes = successors(Some(wanted), |&bytes| (bytes > MIB).then_some(bytes / 8 * 7));
    let available = sizes.find(|&bytes| can_map(bytes)).unwrap_or(0);
    share_of(available, file_bytes, map_use)
}

/// The whole file, and a part of the remaining address space for it to grow into. The rest is left
/// for the heap, and for other stores that the process opens.
fn share_of(available: usize, file: usize, map_use: MapUse) -> usize {
    let spare = available.saturating_sub(file);
    let growth = match map_use {
        MapUse::Read => spare / 8,
        MapUse::Write => spare / 2,
    };
    (file + growth).next_multiple_of(MIB).max(MIB)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: usize = 1 << 30;

    #[test]
    fn map_holds_the_file_and_leaves_address_space_free() {
        for (available, file, read, write) in
            [(8, 0, 1, 4), (320, 0, 40, 160), (320, 96, 124, 208), (8, 9, 9, 9)]
        {
            let share = |map_use| share_of(available * GIB, file * GIB, map_use);
            assert_eq!((share(MapUse::Read), share(MapUse::Write)), (read * GIB, write * GIB));
        }
    }
}
