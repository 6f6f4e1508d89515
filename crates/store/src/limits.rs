//! The limits of this crate, each with its arithmetic.

use std::time::Duration;

/// Size of the address space that LMDB maps by default. The file grows as it fills, so this costs
/// nothing until it is used: 1 TiB is a thousand million events of 1 kB, and 1/128 of what a
/// process on x86-64 can address.
pub const MAP_BYTES_DEFAULT: usize = 1 << 40;

/// The size where that fails: a process on many arm64 boards can address only 512 GiB.
pub(crate) const MAP_BYTES_FALLBACK: usize = 64 << 30;

/// The map's size is a multiple of this: the largest page size of any system.
pub(crate) const MAP_STEP_BYTES: usize = 64 << 10;

/// Events the head holds before flushing takes precedence over short commits. An event has about
/// eight index keys of 24 bytes and one timeline entry of 42 bytes, so 262,144 events are about 61
/// MB, and reading them back at start takes about half a second.
pub const HEAD_EVENTS_MAX_DEFAULT: usize = 1 << 18;

/// Bytes of keys the head holds before flushing takes precedence over short commits: twice what
/// [`HEAD_EVENTS_MAX_DEFAULT`] usual events need. Contact lists of 2,000 tags reach it first.
pub const HEAD_BYTES_MAX_DEFAULT: usize = 128 << 20;

/// Keys in a run above which it is not merged any further: merging two runs of half this size moves
/// 12 MB, which takes about 5 ms on the admitter's thread, once in 65,536 events.
pub(crate) const RUN_KEYS_MAX: usize = 65_536 * 9;

/// Readers of all processes together. Each slot is 64 bytes of the lock file; a process needs as
/// many as it has threads that read.
pub(crate) const READERS_MAX: u32 = 1_024;

/// Entries of a run that a commit merges at least, once a merge has begun: they fill 10 pages.
pub const FLUSH_KEYS_MIN_DEFAULT: usize = 2_048;

/// For each new entry, a commit merges one entry for so many runs on disk. Each size of runs has about
/// three under load, and needs one merge of each entry. Faster merges would leave the other threads idle.
pub(crate) const RUNS_PER_MERGED_KEY: usize = 3;

/// A run is merged with all smaller ones when they have more than this part of its size together. Under
/// load that takes four equal runs instead of two: fewer writes, and more runs to read until it is quiet.
pub(crate) const MERGE_PERCENT: u64 = 80;
pub(crate) const MERGE_PERCENT_UNDER_LOAD: u64 = 250;

/// All runs are merged into one when this share of their events was removed: half of them, or an
/// eighth if the store is full.
pub(crate) const REMOVED_SHARE: u64 = 2;
pub(crate) const REMOVED_SHARE_IF_FULL: u64 = 8;

/// A run of the head is purged at once when so many of its events were removed, and this share: a quarter.
/// So the keys of at most three events are copied for each removed one.
pub(crate) const PURGE_EVENTS_MIN: usize = 16;
pub(crate) const PURGE_SHARE: usize = 4;

/// The wait for other purges, for each key of the run: 18 s for the largest. A smaller run counts as so
/// many keys.
pub(crate) const PURGE_WAIT_PER_KEY: Duration = Duration::from_micros(30);
pub(crate) const PURGE_KEYS_MIN: usize = 4_096;

/// A block has a cluster if some stretch of it has so many more dead entries than live ones. Rewriting it
/// takes at most 512 bytes for each entry that goes.
pub(crate) const CLUSTER_ENTRIES_MIN: u64 = 8;

/// A table of runs is swept for clusters at once when there were so many removals for each of its blocks,
/// or reads have met so many dead entries. The first is 4 % of the events for the timeline.
pub(crate) const SWEEP_REMOVALS_PER_BLOCK: u64 = 4;
pub(crate) const SWEEP_DEAD_MET_PER_BLOCK: u64 = 64;

/// The wait for other such sweeps, for each block: they read 512 kB a second on average.
pub(crate) const SWEEP_WAIT_PER_BLOCK: Duration = Duration::from_millis(8);

/// The wait for a sweep that drops every dead entry, for each block: they write at most 4 kB a second on
/// average.
pub(crate) const FULL_SWEEP_WAIT_PER_BLOCK: Duration = Duration::from_secs(1);

/// For both waits, a smaller table counts as so many blocks.
pub(crate) const SWEEP_BLOCKS_MIN: u64 = 64;

/// Blocks that a commit sweeps: about 6,000 index keys if a client waits, else 25,000.
pub(crate) const SWEEP_SLICE_BLOCKS: usize = 16;
pub(crate) const IDLE_SWEEP_SLICE_BLOCKS: usize = 64;

/// After so long without a removal, purges and sweeps for clusters may be so far ahead of their waits:
/// enough for a whole head, and for 60 MB of a table.
pub(crate) const REMOVALS_QUIET: Duration = Duration::from_secs(1);
pub(crate) const QUIET_ADVANCE: Duration = Duration::from_secs(120);

/// The limit for the cost of removals in one call to the admitter, in index keys, when they can
/// wait for the next one: those of deletions, requests to vanish, expirations and operators. The
/// last of them may cost more.
pub(crate) const REMOVAL_COST_MAX: usize = 4_096;

/// The cost of removing an event without tags.
pub(crate) const REMOVAL_COST_OF_EVENT: usize = 12;

/// The most events that one call to the admitter removes.
pub(crate) const REMOVED_EVENTS_MAX: usize = REMOVAL_COST_MAX.div_ceil(REMOVAL_COST_OF_EVENT);

/// The cost of a deletion's target, stored or not: a lookup, a tombstone and its pin.
pub(crate) const DELETION_TARGET_COST: usize = 3;

/// Free pages that there must be for a removal of cost 1: an event may take a page of the log, one
/// of the graveyard and one of the sums, which come back two commits later, and there are three
/// kinds of removals in a call.
pub(crate) const FREE_PAGES_PER_REMOVAL_COST: usize = 4;

/// Commits wait for a slow reader once the free disk space is less than this many times the reserve.
pub(crate) const SLOW_READER_RESERVES: usize = 2;

/// The longest such wait, and how often it checks whether the reader has finished.
pub(crate) const SLOW_READER_WAIT_MAX: Duration = Duration::from_secs(5);
pub(crate) const SLOW_READER_POLL: Duration = Duration::from_millis(1);

/// Keys that one commit takes out of the archive: a microsecond each.
pub(crate) const ARCHIVE_WIPE_KEYS: usize = 4_096;

/// Keys of an address that are looked at before its tombstones are. There is one live
/// version; more keys are there only until the removed ones are purged.
pub(crate) const ADDRESS_LOOK_KEYS: usize = 4;

/// Tombstones up to which their filter in memory grows: 16 MB. With more, it rules out fewer ids.
pub(crate) const TOMBSTONE_FILTER_IDS_MAX: u64 = 8 << 20;

/// Tombstones that are read into it for each new event: a tenth of a page.
pub(crate) const TOMBSTONES_LOADED_PER_EVENT: usize = 4;

/// Deletion requests that are looked at for an address whose tombstone is of a kind that is no
/// longer written: up to a millisecond.
pub(crate) const OLD_TOMBSTONE_LOOK_REQUESTS: usize = 64;

/// Index keys that one call to the admitter looks at on behalf of requests to vanish. At about 0.5 us each
/// this is 2 ms.
pub(crate) const VANISH_SLICE_KEYS: usize = 4_096;

/// The cost of starting a walk over index keys, in keys: most requests to vanish find nothing.
pub(crate) const VANISH_WALK_COST: usize = 4;

/// Expired events that one batch of a backlog removes at most. The next batch follows when that is on
/// disk.
pub(crate) const EXPIRE_EVENTS_MAX: usize = 512;

/// The part of a writer's size bound that an eviction frees, so that evictions are rare: a sixteenth.
pub(crate) const EVICTED_FRACTION: u64 = 16;

/// Batches of a load between admitter and committer; the admitter waits when there are so many. A
/// commit takes all that wait, so a slow disk gets fewer syncs. Its memory grows with them.
pub(crate) const LOAD_BATCHES_WAITING: usize = 2;

/// Twice [`LOAD_BATCHES_WAITING`] and two more batches can be between admission and commit. They take
/// less than the store keeps free, so that a full store is noticed before a commit fails.
pub(crate) const LOAD_BATCHES_PER_RESERVE: usize = 2 * LOAD_BATCHES_WAITING + 4;

/// Dead index keys that one call for the removal of expired events looks at, for each event it may
/// remove.
pub(crate) const EXPIRE_KEYS_PER_EVENT: usize = 8;

/// Events of one run when the head is rebuilt from the log: 590,000 keys, as many as a run of the
/// admitter has at most.
pub(crate) const RECOVERY_RUN_EVENTS: usize = 1 << 16;

/// Entries that a commit merges while no client waits: 160 pages, one or two milliseconds.
pub(crate) const IDLE_MERGE_KEYS: usize = 1 << 15;

/// Entries that a commit writes while the store closes: 5 MB, so a full head takes 25 syncs.
pub(crate) const FLUSH_ALL_KEYS: usize = 1 << 18;

/// Entries that a drain writes in one commit, however full the head is, unless the commit brings so
/// many new ones that the head would grow.
pub(crate) const FLUSH_KEYS_MAX: usize = 1 << 15;

/// Bytes for which the size of an event allows for each index key. Packed ones usually take half of that.
pub(crate) const INDEX_ENTRY_BYTES: usize = 21;

/// Index keys for which the size of an event without one-letter tags allows: id, author, kind, and one for
/// an address or an expiration.
pub(crate) const KEYS_PER_PLAIN_EVENT: usize = 4;

/// Bytes a record takes in LMDB beside its own: the key, and a node of 10 bytes. The log is
/// appended to, so its pages are full.
pub(crate) const LOG_NODE_BYTES: usize = 18;

/// Bytes of a node above which LMDB gives its value pages of its own: two fit on a page.
pub(crate) const INLINE_RECORD_BYTES_MAX: usize = 2_038;

/// Bytes a timeline entry takes on disk: 42, in full pages, and its part of the table of blocks.
pub(crate) const TIMELINE_ENTRY_BYTES_STORED: usize = 43;

/// The part of the map that is kept free for deletions.
pub(crate) const RESERVE_FRACTION: usize = 8;
/// The least that is kept free: a commit that removes 250 events, each on a page of its own, needs
/// that many new pages before it frees the old ones, and so may the one after it.
pub(crate) const RESERVE_BYTES_MIN: usize = 2 << 20;
/// The most that is kept free: 65,536 pages.
pub(crate) const RESERVE_BYTES_MAX: usize = 256 << 20;

/// The smallest page of LMDB, for which blocks and the sizes of events are made. A file may have larger ones.
pub(crate) const PAGE_BYTES: usize = 4_096;

/// Bytes of one request to the kernel, which silently cuts it at a disk's read-ahead size or transfer size.
pub(crate) const REQUEST_BYTES_MAX: usize = 128 << 10;

/// A separate request costs a disk as much time as this many pages: 16 kB at 16,000 IOPS and 250 MB/s.
pub(crate) const REQUEST_COST_PAGES: u64 = 4;

/// The disk time that is requested at once, in pages: 1.5 ms on such a disk.
pub(crate) const READ_AHEAD_PAGES: u64 = 96;

/// Such bursts that one reader has in flight, so that the disk works while the reader waits for one.
pub(crate) const BURSTS_IN_FLIGHT: usize = 2;

/// A gap between two wanted pages that is cheaper to read than to skip.
pub(crate) const GAP_PAGES_MAX: u64 = REQUEST_COST_PAGES - 1;

/// The longest gap between consecutive leaves that is read along with them. Such gaps mostly hold their
/// long values and later leaves.
pub(crate) const LEAF_GAP_PAGES_MAX: u64 = 4 * REQUEST_COST_PAGES;

/// Leaves in a window of read-ahead: one for this many pages that the walk has read, within bounds.
pub(crate) const WINDOW_GROWTH_DIVISOR: u64 = 8;
pub(crate) const WINDOW_LEAVES_MIN: u64 = 24;
pub(crate) const WINDOW_LEAVES_MAX: u64 = 1_024;

/// Long values end a window early, at this many pages for each leaf. Three windows take up to 36 MiB of
/// page cache.
pub(crate) const WINDOW_PAGES_PER_LEAF: u64 = 3;

/// Branches that are requested before a walk enters them. One has about 220 leaves of the log.
pub(crate) const BRANCHES_AHEAD: usize = 5;

/// Bytes of a long value that are read ahead. A corrupt length may claim 4 GiB.
pub(crate) const READ_AHEAD_VALUE_BYTES_MAX: usize = 4 << 20;

/// Rows after which a walk starts to read ahead. Most walks over the log end before that.
pub(crate) const ROWS_WITHOUT_READ_AHEAD: usize = 16;

/// Events that a long scan fetches from the disk together: 330 kB of typical ones.
pub(crate) const PREFETCHED_EVENTS_MAX: usize = 256;

/// Ids whose events are fetched together. They come in random order, so a larger batch shares more pages.
pub(crate) const PREFETCHED_IDS_MAX: usize = 32 * READ_BATCH_EVENTS;

/// Blocks of a run that a walk requests at a time, once it has waited for one.
pub(crate) const PREFETCHED_BLOCKS: usize = 24;

/// Reading from a page takes longer than this only if it waits for the disk.
pub(crate) const SLOW_PAGE: Duration = Duration::from_micros(30);

/// Owners or deletion targets of one event that are preloaded: half a second of a slow disk.
pub(crate) const PRELOADED_LOOKUPS_MAX: usize = 256;

/// How far the read-ahead of a copy leads the written file. It exceeds a window, plus the 2 MiB that
/// LMDB buffers before it writes.
pub(crate) const COPY_LEAD_BYTES: u64 = 16 << 20;
pub(crate) const COPY_LOOK_PERIOD: Duration = Duration::from_millis(1);

/// Between two flushes of a copy: 2 MB at 200 MB/s.
pub(crate) const WRITE_BEHIND_PERIOD: Duration = Duration::from_millis(10);

/// Free pages that there must be for each block that a merge writes: one for the block, as many for
/// the table of blocks, twice that because what a commit frees comes back two commits later, and as
/// much again for what else is in the commit.
pub(crate) const FREE_PAGES_PER_BLOCK: usize = 8;

/// The entries of a block: about 400 index keys, or 97 entries of the timeline.
pub(crate) const ENTRIES_PER_BLOCK: usize = 97;

/// Entries of each run that a walk reads at first: most runs add nothing to an answer.
pub(crate) const WALK_BUFFER_ENTRIES_MIN: usize = 4;

/// Entries of a run that it reads at once: 10 kB of index keys, which stay in the cache.
pub(crate) const WALK_BUFFER_ENTRIES_MAX: usize = 512;

/// Problems that a check reports in full; the others are counted.
pub(crate) const PROBLEMS_MAX: usize = 100;

/// Entries between two reports of a check's progress: about 20 ms.
pub(crate) const CHECK_PROGRESS_ENTRIES: u64 = 65_536;

/// The buckets of a check's fingerprint: 64 kB, which stay in the CPU cache.
pub(crate) const CHECK_BUCKETS: usize = 4_096;

/// Suspect entries that a check sorts by event before comparing them: up to 12 MB.
pub(crate) const CHECK_SUSPECT_ENTRIES: usize = 1 << 18;

/// Pages between two reports of the check of pages: 1 MB.
pub(crate) const CHECK_PROGRESS_PAGES: u64 = 256;

/// Reports by which the page check may lead the check of entries: 8 MB, which must stay cached.
pub(crate) const CHECK_LEAD_REPORTS: usize = 8;

/// Bytes of records that one thread of a check verifies: about 10 ms, or 200 times the thread's start.
pub(crate) const CHECK_BATCH_BYTES: usize = 2 << 20;

/// Batches that are being verified while the check works on an earlier one.
pub(crate) const CHECK_BATCHES_AHEAD: usize = 2;

/// Bytes that a repair writes in one commit. LMDB keeps the pages of a commit in memory.
pub(crate) const REPAIR_BATCH_BYTES: usize = 4 << 20;

/// Events that are looked up together: about as many as a processor can wait for at once.
pub(crate) const READ_BATCH_EVENTS: usize = 16;

/// Groups whose blocks are found before any of them is read.
pub(crate) const OPEN_BATCH_GROUPS: usize = 16;

/// A batch of pages that takes longer than this, and so much for each page, has probably waited for the disk.
/// A page in memory takes 0.2 us, or 1 us if it is requested first; a fast disk takes 8 us or more.
pub(crate) const SLOW_BATCH: Duration = Duration::from_micros(15);
pub(crate) const SLOW_BATCH_PER_PAGE: Duration = Duration::from_micros(3);

/// A slow batch outweighs so many fast ones. Two slow ones make a store count as cold, and after 57 fast ones
/// it does not any more.
pub(crate) const COLD_SCORE_STEP: u32 = 6;
pub(crate) const COLD_SCORE_MIN: u32 = 8;
pub(crate) const COLD_SCORE_MAX: u32 = 64;

/// A prefetch that has waited adds 1 for each of its events, up to this score.
pub(crate) const COLD_SCORE_OF_PREFETCH: u32 = 1_024;

/// Bytes of a long record that are requested from the disk before it is known to match.
pub(crate) const PREFETCHED_RECORD_BYTES_MAX: usize = 64 << 10;

pub(crate) const CACHE_LINE_BYTES: usize = 64;

/// Records that are on their way into the cache while one is written, and the lines of each: 2 KiB. The
/// processor follows a longer record by itself.
pub(crate) const PREFETCHED_RECORDS: usize = 2;
pub(crate) const PREFETCHED_RECORD_LINES: usize = 32;

/// Leaves of the index that a snapshot remembers: one for each of six runs and five families.
pub(crate) const REMEMBERED_LEAVES: usize = 32;

/// Entries of a walk's first refill. A twenty-row answer from one group takes two refills.
pub(crate) const REFILL_KEYS_MIN: usize = 8;

/// Entries of a late refill, 4 KiB. A refill costs about 1.5 us before its first entry: over 256
/// entries that is 6 ns each.
pub(crate) const REFILL_KEYS_MAX: usize = 256;

/// Groups of one candidate index that the planner reads from: 16 refills are about 30 us.
pub(crate) const PROBED_GROUPS_MAX: usize = 16;

/// Groups of all candidate indexes of one filter that the planner reads from. A slice plans at least one
/// filter: 64 refills are about 0.2 ms.
pub(crate) const PROBES_MAX: usize = 4 * PROBED_GROUPS_MAX;

/// Authors or tag values that are walked without a look at the indexes of kinds and of time. Those beyond
/// [`PROBED_GROUPS_MAX`] cost as much as a sample of [`SAMPLED_EVENTS_MAX`].
pub(crate) const UNCOMPARED_GROUPS_MAX: usize = 2 * PROBED_GROUPS_MAX;

/// Looks without a match after which such a walk is planned again: they cost as much as the plan.
pub(crate) const PROVISIONAL_MISSES_MAX: u64 = 64;

/// Keys of a run that one refill tests with a sieve: about 4 us.
pub(crate) const SIEVED_KEYS_MAX: usize = 2_048;

/// Events the planner matches to see how many of another index's entries fit: 32 are about 25 us.
pub(crate) const SAMPLED_EVENTS_MAX: usize = 32;

/// Looks that every plan is good for, about a millisecond and a half: twenty times the cost of
/// planning again.
pub(crate) const DOUBT_LOOKS_MIN: u64 = 2048;

/// How many times the expected looks a walk may take before it is planned again.
pub(crate) const DOUBT_FACTOR: u64 = 4;

/// Expired events up to which a count by index entries alone leaves them out by a set: they take
/// about a millisecond to gather for each slice of 20 ms.
pub(crate) const COUNT_EXPIRED_MAX: usize = 16_384;

/// Entries of a group that a count takes at once: 40 kB of keys, and about 20 us.
pub(crate) const COUNT_CHUNK_ENTRIES: usize = if cfg!(test) { 100 } else { 2_048 };

/// Entries of an author from which a count gathers the expired events, instead of reading so many records.
pub(crate) const COUNT_UNREAD_ENTRIES_MIN: usize = 8;

/// Items of a set for NIP-77 that are gathered before its index entries are counted: about 0.5 ms.
pub(crate) const UNCOUNTED_SET_ITEMS_MAX: usize = if cfg!(test) { 10 } else { 1_024 };

/// Groups of authors up to which a count opens them without a look at other indexes: about 0.1 ms.
pub(crate) const COUNT_GROUPS_UNPLANNED: usize = 64;

/// How many times the expected age of the oldest event in an answer a walk over many groups reaches
/// back at first. A second attempt costs as much as a walk without this.
pub(crate) const REACH_FACTOR: f64 = 2.0;

/// Groups that must be open before their entries may shorten that reach.
pub(crate) const REACH_GROUPS_MIN: usize = 32;

/// How many times as dense as the chosen index a second one may be. Skipping so many entries takes
/// about half as long as reading one event.
pub(crate) const SECOND_INDEX_FACTOR: u64 = 32;

/// Entries that are compared with a second index at once: 32 kB.
pub(crate) const SECOND_INDEX_ENTRIES_MAX: usize = 2_048;

/// Bits of the set of seqs in a second index, for each entry that is compared: 256 kB in all. Seqs that
/// lie further apart may share a bit, which costs a look.
pub(crate) const SECOND_INDEX_BITS_PER_ENTRY: u64 = 1_024;

/// Cost of opening one group: a seek in LMDB and one in every run of the head.
pub(crate) const OPEN_NS: f64 = 1_500.0;

/// Cost of looking at one entry: reading its record and matching.
pub(crate) const LOOK_NS: f64 = 700.0;

/// Cost of testing one key with a sieve.
pub(crate) const SIEVE_NS: f64 = 3.0;

/// Cost of finding one event by id.
pub(crate) const FIND_ID_NS: f64 = 3_000.0;

/// The limit that the planner assumes for a filter without one.
pub(crate) const UNLIMITED_PLANNED: u64 = 100_000;

/// Bytes of the longest value that is looked for in a damaged file, whose lengths may be wrong:
/// twice the longest message that a relay can be told to take.
pub(crate) const SALVAGED_BYTES_MAX: usize = 128 << 20;

/// Items of a new bucket of sums. A bucket takes 120 bytes, half a byte for each item; reading one
/// takes about 15 us, and a message of a reconciliation reads two for each place that it names.
pub const BUCKET_ITEMS_DEFAULT: usize = 256;

/// Buckets of a new chunk: 7.5 kB that a batch copies for each chunk it touches, in about half a
/// microsecond. A million events are 64 of them, and publishing a head copies a pointer to each.
/// Unit tests have small stores, and cut and merge all the time.
pub(crate) const CHUNK_BUCKETS: usize = if cfg!(test) { 3 } else { 64 };
/// Buckets above which a chunk is cut.
pub(crate) const CHUNK_BUCKETS_MAX: usize = 2 * CHUNK_BUCKETS;

/// Stored events that are expired or covered by a request to vanish, up to which there is a view of the
/// sums. Each takes a look and 47 bytes: 49 MB in all. They are removed all the time, so there are rarely
/// more than a few.
pub(crate) const HIDDEN_EVENTS_MAX: usize = 1 << 20;

/// Hidden items of a view for each sum that it keeps of them: 2 bytes an item.
pub(crate) const HIDDEN_ITEMS_PER_SUM: usize = 16;

/// Records of removed events that a walk looks for before it tests entries by their bits: one batch.
pub(crate) const DEAD_LOOKS_MAX: u64 = READ_BATCH_EVENTS as u64;

/// Entries between two reports while the sums are made again: about half a second.
pub(crate) const REBUILD_PROGRESS_EVENTS: u64 = 1_000_000;

/// After a failed commit: the least time between two attempts to write. The relay calls the
/// admitter once a second at least, and each of these calls is to be an attempt.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(900);

/// Commits between two searches for readers that were killed: a few system calls each.
pub(crate) const STALE_READERS_COMMITS: u64 = 1_024;

/// Bytes by which the data file may be shorter than its last page: pages that a transaction took
/// and did not need are never written. It grows with the size of pages.
pub(crate) const UNWRITTEN_BYTES_MAX: u64 = 1 << 20;

/// Bytes of records from which a conversion makes one run: about 100,000 usual events, whose keys take 40 MB.
pub(crate) const REINDEX_PART_BYTES: usize = 128 << 20;

/// The least time between two reports of a conversion's progress.
pub(crate) const REINDEX_PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
