//! Limits and tuning constants, with the reasoning behind their values.

use std::time::Duration;

/// Size of the address space that LMDB maps by default. The file grows as it fills, so this costs
/// nothing until it is used: 1 TiB is a thousand million events of 1 kB, and 1/128 of what a
/// process on x86-64 can address.
pub const MAP_BYTES_DEFAULT: usize = 1 << 40;

/// The map's size is a multiple of this: the largest page size of any system.
pub(crate) const MAP_STEP_BYTES: usize = 64 << 10;

/// Default memtable limit in events, above which flushing takes priority over commit latency. An
/// event has about eight 24-byte index keys and one 42-byte time index entry, so this is about 61
/// MB, and takes about half a second to rebuild at startup.
pub const HEAD_EVENTS_MAX_DEFAULT: usize = 1 << 18;

/// Default memtable limit in bytes: twice the size of [`HEAD_EVENTS_MAX_DEFAULT`] typical events.
/// Tag-heavy events, such as contact lists with 2,000 tags, hit this limit first.
pub const HEAD_BYTES_MAX_DEFAULT: usize = 128 << 20;

/// Maximum entries in a merged memtable run. The largest merge copies 12 MB, which stalls the
/// admitter for about 5 ms, once per 65,536 events.
pub(crate) const RUN_KEYS_MAX: usize = 65_536 * 9;

/// LMDB reader slots for all processes: one per reading thread, at 64 bytes of lock file each.
pub(crate) const READERS_MAX: u32 = 1_024;

/// Default minimum number of entries that each commit writes during a merge: 10 pages.
pub const FLUSH_KEYS_MIN_DEFAULT: usize = 2_048;

/// Merge rate: for each new entry, a commit merges (runs on disk / this) entries. Under load, each
/// size tier has about three runs and merges each entry once. More would stall the other threads.
pub(crate) const MERGE_RATE_DIVISOR: usize = 3;

/// A run is merged with all smaller runs once they total this percentage of its size. Under load
/// that takes four equal runs instead of two, which trades slower reads for fewer writes.
pub(crate) const MERGE_PERCENT: u64 = 80;
pub(crate) const MERGE_PERCENT_UNDER_LOAD: u64 = 250;

/// All runs are merged into one once 1/N of their events have been removed.
pub(crate) const COMPACT_ALL_DIVISOR: u64 = 2;
pub(crate) const COMPACT_ALL_DIVISOR_IF_FULL: u64 = 8;

/// A memtable run is purged of stale entries immediately once this many of its events, and a
/// quarter of them, have been removed. That copies at most three live events per removed one.
pub(crate) const PURGE_EVENTS_MIN: usize = 16;
pub(crate) const PURGE_THRESHOLD_DIVISOR: usize = 4;

/// Delay before a non-urgent purge, per key in the run: 18 s for the largest run. Small runs are
/// treated as having [`PURGE_KEYS_MIN`] keys.
pub(crate) const PURGE_WAIT_PER_KEY: Duration = Duration::from_micros(30);
pub(crate) const PURGE_KEYS_MIN: usize = 4_096;

/// A sweep rewrites a block if stale entries outnumber live ones by this many in some contiguous
/// range (a *cluster*). That costs at most 512 written bytes per dropped entry.
pub(crate) const STALE_CLUSTER_MIN: u64 = 8;

/// A table is swept immediately after this many removals per block (4 % of all events, for the time
/// index), or after reads have skipped [`SWEEP_STALE_HITS_PER_BLOCK`] stale entries per block.
pub(crate) const SWEEP_REMOVALS_PER_BLOCK: u64 = 4;
pub(crate) const SWEEP_STALE_HITS_PER_BLOCK: u64 = 64;

/// Delay between non-urgent sweeps, per block. Limits their reads to 512 kB/s on average.
pub(crate) const SWEEP_WAIT_PER_BLOCK: Duration = Duration::from_millis(8);

/// Delay between full sweeps, per block. Limits their writes to 4 kB/s on average.
pub(crate) const FULL_SWEEP_WAIT_PER_BLOCK: Duration = Duration::from_secs(1);

/// The minimum table size, in blocks, used to compute sweep delays.
pub(crate) const SWEEP_BLOCKS_MIN: u64 = 64;

/// Blocks swept per commit: about 6,000 index keys if a client is waiting, or 25,000 when idle.
pub(crate) const SWEEP_SLICE_BLOCKS: usize = 16;
pub(crate) const IDLE_SWEEP_SLICE_BLOCKS: usize = 64;

/// After this long without a removal, stale entry cleanup may run up to [`CLEANUP_BURST_CREDIT`] ahead of
/// schedule. That is enough to purge a whole memtable, and to sweep 60 MB of a table.
pub(crate) const CLEANUP_QUIET_PERIOD: Duration = Duration::from_secs(1);
pub(crate) const CLEANUP_BURST_CREDIT: Duration = Duration::from_secs(120);

/// Work budget per admitter call, in index keys, for deferrable removals: deletion requests,
/// requests to vanish, expiration and operator removals. The last removal may overshoot it.
pub(crate) const REMOVAL_COST_MAX: usize = 4_096;

/// The cost of removing an event without tags.
pub(crate) const REMOVAL_COST_OF_EVENT: usize = 12;

/// The most events that one call to the admitter removes.
pub(crate) const REMOVED_EVENTS_MAX: usize = REMOVAL_COST_MAX.div_ceil(REMOVAL_COST_OF_EVENT);

/// The cost per deletion target, whether stored or not: one lookup and two rows written.
pub(crate) const DELETION_TARGET_COST: usize = 3;

/// Free pages required per unit of removal cost. Removing an event may copy a page each of the log,
/// the removal bitmap and the `sums` table. The old pages are only reusable two commits later, and
/// one admitter call has three separate removal budgets.
pub(crate) const FREE_PAGES_PER_REMOVAL_COST: usize = 4;

/// Commits wait for a slow reader once the free disk space is less than this many times the reserve.
pub(crate) const LOW_DISK_RESERVE_FACTOR: usize = 2;

/// How long a commit waits for a slow reader at most, and how often it polls.
pub(crate) const SLOW_READER_WAIT_MAX: Duration = Duration::from_secs(5);
pub(crate) const SLOW_READER_POLL: Duration = Duration::from_millis(1);

/// Archive keys deleted per commit, at about a microsecond each.
pub(crate) const ARCHIVE_WIPE_KEYS: usize = 4_096;

/// Index keys to examine for an event address before using its tombstones to bound the search. Only
/// one version is live, so any further keys are stale.
pub(crate) const ADDRESS_PROBE_KEYS: usize = 4;

/// Maximum capacity of the tombstone Bloom filter: 16 MB. Beyond it, false positives increase.
pub(crate) const TOMBSTONE_FILTER_IDS_MAX: u64 = 8 << 20;

/// Tombstones loaded into the Bloom filter per incoming event: a tenth of a page.
pub(crate) const TOMBSTONES_LOADED_PER_EVENT: usize = 4;

/// Maximum deletion requests read to resolve a legacy address tombstone: up to a millisecond.
pub(crate) const LEGACY_TOMBSTONE_READS_MAX: usize = 64;

/// Index keys examined for requests to vanish per admitter call: 2 ms, at about 0.5 us each.
pub(crate) const VANISH_SLICE_KEYS: usize = 4_096;

/// Minimum cost of an index read, in keys, since most requests to vanish match nothing.
pub(crate) const VANISH_SEEK_COST: usize = 4;

/// Maximum expired events removed per batch. The next batch waits until this one is committed.
pub(crate) const EXPIRE_EVENTS_MAX: usize = 512;

/// An eviction frees 1/N of the size limit, so that evictions are rare.
pub(crate) const EVICTION_SIZE_DIVISOR: u64 = 16;

/// Queue capacity between admitter and committer during a bulk load. Queued batches share a commit,
/// so a longer queue means fewer fsyncs on a slow disk, but more memory.
pub(crate) const LOAD_BATCHES_WAITING: usize = 2;

/// Limits a bulk load batch to 1/N of the reserve. Up to 2 * [`LOAD_BATCHES_WAITING`] + 2 batches
/// are uncommitted, and must fit in it, so that a full store is detected before a commit fails.
pub(crate) const LOAD_BATCHES_PER_RESERVE: usize = 2 * LOAD_BATCHES_WAITING + 4;

/// Index keys, including stale ones, that an expiration pass examines per event it may remove.
pub(crate) const EXPIRE_KEYS_PER_EVENT: usize = 8;

/// Events per run when rebuilding the memtable: 590,000 keys, which matches [`RUN_KEYS_MAX`].
pub(crate) const RECOVERY_RUN_EVENTS: usize = 1 << 16;

/// Entries merged per commit when idle: 160 pages, or one to two milliseconds.
pub(crate) const IDLE_MERGE_KEYS: usize = 1 << 15;

/// Entries flushed per commit at shutdown: 5 MB, so a full memtable takes 25 fsyncs.
pub(crate) const FLUSH_ALL_KEYS: usize = 1 << 18;

/// Maximum entries flushed per commit, unless more are needed to stop the memtable from growing.
pub(crate) const FLUSH_KEYS_MAX: usize = 1 << 15;

/// Bytes counted per index key in an event's size. A packed key usually needs half of that.
pub(crate) const INDEX_ENTRY_BYTES: usize = 21;

/// Index keys counted for an event without tags: id, author, kind, and address or expiration.
pub(crate) const KEYS_PER_PLAIN_EVENT: usize = 4;

/// LMDB's overhead per log record: the key and a 10-byte node. Appending leaves pages full.
pub(crate) const LOG_NODE_BYTES: usize = 18;

/// LMDB moves larger values to overflow pages, so that two nodes always fit on a page.
pub(crate) const INLINE_RECORD_BYTES_MAX: usize = 2_038;

/// On-disk size of a time index entry: 42 bytes, plus its share of the B-tree overhead.
pub(crate) const TIME_ENTRY_DISK_BYTES: usize = 43;

/// 1/N of the store's capacity is reserved for deletions.
pub(crate) const RESERVE_SIZE_DIVISOR: usize = 8;
/// Minimum reserve. A commit that removes 250 events from different pages allocates that many new
/// pages before it frees the old ones, and so may the next commit.
pub(crate) const RESERVE_BYTES_MIN: usize = 2 << 20;
/// Maximum reserve: 65,536 pages.
pub(crate) const RESERVE_BYTES_MAX: usize = 256 << 20;

/// LMDB's smallest page size. Index blocks and event sizes assume it, even if pages are larger.
pub(crate) const PAGE_BYTES: usize = 4_096;

/// Maximum read-ahead request. The kernel silently truncates one that exceeds the disk's limits.
pub(crate) const REQUEST_BYTES_MAX: usize = 128 << 10;

/// The fixed cost of a disk request, in pages transferred: 16 kB at 16,000 IOPS and 250 MB/s.
pub(crate) const REQUEST_COST_PAGES: u64 = 4;

/// The size of a read-ahead burst, in pages: 1.5 ms at 250 MB/s.
pub(crate) const READ_AHEAD_PAGES: u64 = 96;

/// Read-ahead bursts in flight per reader, so the disk stays busy while the reader waits for one.
pub(crate) const BURSTS_IN_FLIGHT: usize = 2;

/// The largest gap between two needed pages that is cheaper to read than to skip.
pub(crate) const GAP_PAGES_MAX: u64 = REQUEST_COST_PAGES - 1;

/// The largest gap between consecutive leaf pages that is read rather than skipped. Such gaps
/// mostly hold overflow pages and later leaves, which are needed anyway.
pub(crate) const LEAF_GAP_PAGES_MAX: u64 = 4 * REQUEST_COST_PAGES;

/// The read-ahead window grows by one leaf for every N pages that the scan has read.
pub(crate) const WINDOW_GROWTH_DIVISOR: u64 = 8;
pub(crate) const READ_AHEAD_WINDOW_LEAVES_MIN: u64 = 24;
pub(crate) const READ_AHEAD_WINDOW_LEAVES_MAX: u64 = 512;

/// Caps a read-ahead window, including overflow pages, at this multiple of its leaf count. Three
/// windows use up to 18 MiB of page cache.
pub(crate) const WINDOW_PAGES_PER_LEAF: u64 = 3;

/// Branch pages prefetched ahead of a scan. In the log, each points to about 220 leaves.
pub(crate) const PREFETCHED_BRANCH_PAGES: usize = 5;

/// Maximum read-ahead for one overflow value, since a corrupt length may claim 4 GiB.
pub(crate) const READ_AHEAD_VALUE_BYTES_MAX: usize = 4 << 20;

/// A scan only starts read-ahead after this many rows. Most log scans end sooner.
pub(crate) const ROWS_WITHOUT_READ_AHEAD: usize = 16;

/// Events per disk prefetch in a long scan: typically 330 kB.
pub(crate) const PREFETCHED_EVENTS_MAX: usize = 256;

/// Ids per disk prefetch. Their events are scattered, so a larger batch shares more pages.
pub(crate) const PREFETCHED_IDS_MAX: usize = 32 * READ_BATCH_EVENTS;

/// Index blocks per disk prefetch, once a scan has had to wait for a block.
pub(crate) const PREFETCHED_BLOCKS: usize = 24;

/// A page access that takes longer than this must have gone to disk.
pub(crate) const SLOW_PAGE_READ_TIME: Duration = Duration::from_micros(30);

/// Maximum owners or deletion targets preloaded per event: half a second on a slow disk.
pub(crate) const PRELOADED_LOOKUPS_MAX: usize = 256;

/// How far read-ahead may run ahead of a backup's output. It must exceed one read-ahead window plus
/// LMDB's 2 MiB write buffer.
pub(crate) const COPY_READ_AHEAD_BYTES: u64 = 16 << 20;
pub(crate) const COPY_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How often a backup's output is flushed from the page cache: every 2 MB at 200 MB/s.
pub(crate) const WRITE_BEHIND_PERIOD: Duration = Duration::from_millis(10);

/// Free pages required per block that a merge writes: one for the block and one for the B-tree,
/// doubled because freed pages are only reusable two commits later, and doubled again for the rest
/// of the commit.
pub(crate) const FREE_PAGES_PER_BLOCK: usize = 8;

/// A conservative block capacity: a block holds 97 time index entries, or about 400 index keys.
pub(crate) const ENTRIES_PER_BLOCK: usize = 97;

/// Initial read buffer per run in a k-way merge. Most runs contribute nothing to a result.
pub(crate) const MERGE_BUFFER_ENTRIES_MIN: usize = 4;

/// Maximum read buffer per run in a k-way merge: 10 kB of index keys, which fit the CPU cache.
pub(crate) const MERGE_BUFFER_ENTRIES_MAX: usize = 512;

/// Problems that a check reports in full; the others are counted.
pub(crate) const PROBLEMS_MAX: usize = 100;

/// Entries checked between progress reports: about 20 ms.
pub(crate) const CHECK_PROGRESS_ENTRIES: u64 = 65_536;

/// Buckets in the set hash with which `check` compares index and log: 64 kB, to fit the CPU cache.
pub(crate) const CHECK_BUCKETS: usize = 4_096;

/// Possibly dangling entries that `check` buffers and groups by event: up to 12 MB.
pub(crate) const CHECK_SUSPECT_ENTRIES: usize = 1 << 18;

/// Pages checked between progress reports: 1 MB.
pub(crate) const CHECK_PROGRESS_PAGES: u64 = 256;

/// The page check may lead the entry check by this many times [`CHECK_PROGRESS_PAGES`]: 2 MB.
pub(crate) const PAGE_CHECK_LEAD_MAX: usize = 2;

/// Record bytes per verifier thread in `check`: about 10 ms, or 200 times the cost of spawning it.
pub(crate) const CHECK_BATCH_BYTES: usize = 2 << 20;

/// Batches that are being verified while the check works on an earlier one.
pub(crate) const CHECK_BATCHES_AHEAD: usize = 2;

/// Bytes that a repair writes in one commit. LMDB keeps the pages of a commit in memory.
pub(crate) const REPAIR_BATCH_BYTES: usize = 4 << 20;

/// Events per batched lookup: about as many cache misses as a CPU can have outstanding.
pub(crate) const READ_BATCH_EVENTS: usize = 16;

/// Key groups (one per filter value) that a scan seeks in one batch, before reading any.
pub(crate) const GROUPS_PER_SEEK_BATCH: usize = 16;

/// A batch of page reads that takes longer than this plus the per-page time probably hit the disk.
/// A cached page takes 0.2 us, or 1 us with a prefetch call; a fast disk takes at least 8 us.
pub(crate) const SLOW_BATCH_BASE_TIME: Duration = Duration::from_micros(15);
pub(crate) const SLOW_BATCH_TIME_PER_PAGE: Duration = Duration::from_micros(3);

/// A slow read batch adds this to the cold-cache score, and a fast one subtracts 1. Two slow
/// batches mark the store as cold, and 57 fast ones clear that.
pub(crate) const COLD_SCORE_STEP: u32 = 6;
pub(crate) const COLD_SCORE_MIN: u32 = 8;
pub(crate) const COLD_SCORE_MAX: u32 = 64;

/// Cap on the cold-cache score after a slow prefetch, which adds 1 per event.
pub(crate) const COLD_SCORE_OF_PREFETCH: u32 = 1_024;

/// Maximum bytes of a large record to prefetch from disk before it is known to match.
pub(crate) const PREFETCHED_RECORD_BYTES_MAX: usize = 64 << 10;

pub(crate) const CACHE_LINE_BYTES: usize = 64;

/// How many records ahead a scan prefetches into the CPU cache, and how many lines of each (2 KiB).
/// The hardware prefetcher handles the rest of a longer record.
pub(crate) const PREFETCHED_RECORDS: usize = 2;
pub(crate) const PREFETCHED_RECORD_LINES: usize = 32;

/// Size of a snapshot's cache of index leaf pages: enough for six runs times five key families.
pub(crate) const LEAF_CACHE_SIZE: usize = 32;

/// Entries in a cursor's first buffer refill. The size then doubles, so 20 results take two
/// refills.
pub(crate) const REFILL_KEYS_MIN: usize = 8;

/// Maximum entries per cursor refill: 4 KiB. This amortises the 1.5 us seek to 6 ns per entry.
pub(crate) const REFILL_KEYS_MAX: usize = 256;

/// Filter values that the planner samples per candidate index: 16 reads take about 30 us.
pub(crate) const PROBED_GROUPS_MAX: usize = 16;

/// Total index samples per filter, about 0.2 ms. Planning a filter cannot be split across slices.
pub(crate) const PROBES_MAX: usize = 4 * PROBED_GROUPS_MAX;

/// With up to this many authors or tag values, the planner ignores the kind and time indexes.
/// Opening the values beyond [`PROBED_GROUPS_MAX`] costs as much as sampling those indexes.
pub(crate) const QUICK_PLAN_VALUES_MAX: usize = 2 * PROBED_GROUPS_MAX;

/// A plan that ignored some indexes is redone after this many misses, which cost as much as
/// planning.
pub(crate) const QUICK_PLAN_MISSES_MAX: u64 = 64;

/// Maximum keys per run that one cursor refill tests against a prefilter: about 4 us.
pub(crate) const PREFILTERED_KEYS_MAX: usize = 2_048;

/// Events that the planner reads to estimate an index's match rate: about 25 us.
pub(crate) const SAMPLED_EVENTS_MAX: usize = 32;

/// Minimum non-matching entries before a scan is replanned: about 1.5 ms, or 20 times the cost.
pub(crate) const REPLAN_MISSES_MIN: u64 = 2048;

/// A scan is replanned once its misses exceed the planner's estimate by this factor.
pub(crate) const REPLAN_FACTOR: u64 = 4;

/// Maximum expired events that an index-only count can exclude. Collecting them takes about 1 ms of
/// each 20 ms slice.
pub(crate) const COUNT_EXPIRED_MAX: usize = 16_384;

/// Index entries that a count reads per chunk: 40 kB of keys, and about 20 us.
pub(crate) const COUNT_CHUNK_ENTRIES: usize = if cfg!(test) { 100 } else { 2_048 };

/// Minimum events by an author for an index-only count. Fewer are cheaper to read for expiry.
pub(crate) const INDEX_ONLY_COUNT_MIN: usize = 8;

/// Once a NIP-77 set reaches this size (about 0.5 ms), a count checks whether it will be too large.
pub(crate) const SET_SIZE_CHECK_ITEMS: usize = if cfg!(test) { 10 } else { 1_024 };

/// A count with up to this many authors skips comparing indexes: opening them takes about 0.1 ms.
pub(crate) const QUICK_COUNT_AUTHORS_MAX: usize = 64;

/// Safety factor for a multi-key scan's initial time window, applied to the estimated age of the
/// oldest result. Having to widen the window costs as much as scanning without one.
pub(crate) const LOOKBACK_FACTOR: f64 = 2.0;

/// Minimum open cursors before a multi-key scan uses their entries to narrow its time window.
pub(crate) const LOOKBACK_CURSORS_MIN: usize = 32;

/// A second index is only intersected if it is at most this many times as dense as the first.
/// Skipping this many entries takes about half as long as reading one event.
pub(crate) const SECOND_INDEX_DENSITY_RATIO_MAX: u64 = 32;

/// Entries per batch when intersecting with a second index: 32 kB.
pub(crate) const SECOND_INDEX_ENTRIES_MAX: usize = 2_048;

/// Size of the seq bitmap for an index intersection, per entry: up to 256 kB in total. Distant seqs
/// may share a bit, which only costs an extra event read.
pub(crate) const SECOND_INDEX_BITS_PER_ENTRY: u64 = 1_024;

/// Estimated cost of opening a cursor: one seek in LMDB, and one in each memtable run.
pub(crate) const OPEN_CURSOR_NS: f64 = 1_500.0;

/// Estimated cost of examining an index entry: reading its event and matching the filter.
pub(crate) const EXAMINE_ENTRY_NS: f64 = 700.0;

/// Estimated cost of testing one key against a prefilter.
pub(crate) const PREFILTER_KEY_NS: f64 = 3.0;

/// Cost of finding one event by id.
pub(crate) const FIND_ID_NS: f64 = 3_000.0;

/// The limit that the planner assumes for a filter without one.
pub(crate) const ASSUMED_LIMIT: u64 = 100_000;

/// Maximum value length to read from a corrupt file: twice the largest configurable message size.
pub(crate) const SALVAGED_BYTES_MAX: usize = 128 << 20;

/// Default events per NIP-77 accumulator bucket. A bucket takes 120 bytes, or half a byte per
/// event. Reading its events takes about 15 us, and each range bound in a message reads two
/// buckets.
pub const BUCKET_ITEMS_DEFAULT: usize = 256;

/// Buckets per copy-on-write chunk of accumulators. A batch copies each chunk that it touches (7.5
/// kB, 0.5 us), and a pointer to all others (64 per million events). Unit tests use tiny chunks to
/// exercise splitting and merging.
pub(crate) const CHUNK_BUCKETS: usize = if cfg!(test) { 3 } else { 64 };
/// A chunk with more buckets than this is split.
pub(crate) const CHUNK_BUCKETS_MAX: usize = 2 * CHUNK_BUCKETS;

/// Maximum expired or vanished events awaiting removal that a NIP-77 view can exclude. Each costs
/// one read and 49 bytes, or 51 MB in total. Removal is continuous, so there are rarely many.
pub(crate) const HIDDEN_EVENTS_MAX: usize = 1 << 20;

/// A scan reads this many removed events before it starts to check the removal bitmap first.
pub(crate) const STALE_READS_MAX: u64 = READ_BATCH_EVENTS as u64;

/// Entries between progress reports while rebuilding the `sums` table: about half a second.
pub(crate) const REBUILD_PROGRESS_EVENTS: u64 = 1_000_000;

/// The size of the journal file. It is part of the format, since a shorter file counts as truncated.
pub(crate) const JOURNAL_BYTES: usize = 256 * PAGE_BYTES;

/// The largest group of batches that goes to the journal. A larger one shares LMDB's second flush among
/// enough events, and would only be written twice.
pub(crate) const JOURNAL_EVENTS_MAX: usize = 64;
pub(crate) const JOURNAL_RECORD_BYTES_MAX: usize = 128 << 10;

/// The most removed events and tombstone rows in one lap of the journal. Each can make the fold copy
/// several pages.
pub(crate) const JOURNAL_REMOVAL_ROWS_MAX: usize = 128;

/// How much a fold can add to the data file. A record may leave half of its page empty, and a removal
/// copies a leaf and a branch page in each of `log` and `sums`. A tombstone needs no more.
pub(crate) const JOURNAL_FOLD_BYTES_MAX: usize =
    2 * JOURNAL_BYTES + JOURNAL_REMOVAL_ROWS_MAX * 4 * PAGE_BYTES;

/// How long the journal stays closed after an IO error.
pub(crate) const JOURNAL_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum interval between write retries after a failed commit. It is just under a second, so that
/// each of the relay's once-a-second admitter calls retries.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(900);

/// Time between checks for the reader slots of dead processes. Each takes a few system calls.
pub(crate) const STALE_READER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How much shorter than its page count the data file may legitimately be, with 4 KiB pages. LMDB
/// never writes pages that a transaction allocated but did not use.
pub(crate) const UNWRITTEN_BYTES_MAX: u64 = 1 << 20;

/// Log bytes per run when reindexing: about 100,000 typical events, with 40 MB of keys.
pub(crate) const REINDEX_PART_BYTES: usize = 128 << 20;

/// Minimum interval between progress reports while reindexing.
pub(crate) const REINDEX_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
