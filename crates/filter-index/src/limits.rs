//! Sizes that trade memory against time.

/// Author and kind pairs that one filter is filed under at most; a filter with more is filed
/// under its authors alone.
///
/// A pair costs about 20 bytes and saves the look at an event by that author of another kind. Up to
/// this many cost 1.3 kB, less than a connection's socket buffers.
pub(crate) const PAIRS_MAX: usize = 64;

/// Hash maps that share the keys. A map is copied when it grows: a single one of a million keys
/// would stop the caller for 20 ms, a 256th of it takes less than 0.1 ms.
pub(crate) const SHARDS: usize = 256;

/// Keys of a subscriber that are filed at its insertion. If it has more, its ids and authors are
/// queued.
pub(crate) const FILED_AT_ONCE_MAX: usize = 16;

/// Entries in the queue of a shard, at 8 bytes each. All queues together take 2 MiB at most, and hold
/// 500 filters of 500 authors. With 256 entries, filing such a filter takes nearly twice as long.
pub(crate) const QUEUED_MAX: usize = 1024;

/// Slots that a new list has room for: the smallest block of glibc's allocator.
pub(crate) const LIST_CAPACITY_MIN: usize = 6;

/// One entry of a removed subscriber is tolerated for so many keys of the others.
pub(crate) const KEYS_PER_REMOVED_ENTRY: usize = 4;

/// Beyond that, so many entries are swept for each key of a removed subscriber. About three keep the
/// share steady.
pub(crate) const SWEPT_PER_KEY: usize = 8;

/// Entries that are swept at any removal. So the slots that wait for the sweep take about a byte for
/// each entry.
pub(crate) const SWEPT_PER_SLOT: usize = 64;

/// The cost of sweeping an empty shard, in entries.
pub(crate) const SHARD_SWEEP_COST: usize = 8;

/// Subscribers in a chunk of memory, which is allocated and freed as a whole.
pub(crate) const CHUNK_SLOTS: usize = 1024;

/// Keys that the scratch buffer has room for between calls: 64 kB. An event or filter with more
/// allocates.
pub(crate) const SCRATCH_KEYS_MAX: usize = 4096;

/// Up to so many keys, duplicates are found by comparing each with each: 120 comparisons of 9 bytes
/// take less time than sorting.
pub(crate) const KEYS_COMPARED_MAX: usize = 16;
