//! Hard-coded search limits.

use std::time::Duration;

// Text limits. Changing any of them requires a new `INDEX_VERSION`.

/// How much of an event's text is searchable: about 10,000 words.
pub(crate) const TEXT_BYTES_MAX: usize = 64 << 10;

/// Tokeniser output is truncated at this size. Japanese grows by a third when tokenised, and
/// characters such as `㌖` would grow eightfold.
pub(crate) const TOKENISED_BYTES_MAX: usize = TEXT_BYTES_MAX * 3 / 2;

/// Titles and names are truncated to this size.
pub(crate) const TITLE_BYTES_MAX: usize = 256;

/// Longer words are truncated. They are mostly keys and invoices, each of which adds a term.
pub(crate) const WORD_CHARS_MAX: usize = 24;

/// Compound words like `BitcoinBob` are indexed by part too, if they have at most this many parts.
pub(crate) const WORD_PARTS_MAX: usize = 6;
pub(crate) const WORD_PART_CHARS_MIN: usize = 2;

/// Indexed words with digits are truncated to this size. Most are unique hashes in URLs.
pub(crate) const HASH_PREFIX_BYTES: usize = 12;

/// Unbroken base64 or hex of this length is treated as ciphertext. 32 bytes encode to 44.
pub(crate) const CIPHERTEXT_BYTES_MIN: usize = 40;

/// Maximum number of titles or names indexed per event.
pub(crate) const TITLES_MAX: usize = 3;

/// The longest indexed name prefix. Longer prefixes are verified against the stored event.
pub(crate) const PREFIX_CHARS_MAX: usize = 15;

/// Positions in short texts are stored modulo this, in 4 bits instead of about 10. Non-adjacent
/// words then match as a phrase 1 time in 16, until verified against the stored event.
pub(crate) const POSITION_MODULUS: u32 = 16;

/// Texts with about this many terms or more keep exact positions, to limit false phrase matches.
pub(crate) const LONG_TEXT_TERMS: u32 = 400;

// Queries.

pub(crate) const QUERY_CHARS_MAX: usize = 256;
pub(crate) const QUERY_WORDS_MAX: usize = 16;

/// Cap on a phrase's frequency in one event. BM25 has reached 93 % of its maximum by then.
pub(crate) const OCCURRENCES_MAX: usize = 16;

/// Hard cap on results per filter, because they are ranked in memory at 100 bytes each.
pub(crate) const RESULTS_MAX: usize = 5_000;

/// If there are fewer full matches than this, up to this many partial matches are appended.
pub(crate) const PARTIAL_MATCH_THRESHOLD: usize = 10;

/// How many top notes are reranked by replies, reactions and zaps. Each needs one store scan.
pub(crate) const RERANKED_NOTES: usize = 64;

/// Maximum number of replies, reactions and zaps read per reranked note.
pub(crate) const ENGAGEMENT_EVENTS_MAX: u64 = 32;

/// Maximum number of unindexed events that a search reads from the tail of the log: a deferred
/// commit, and a burst on top of it.
pub(crate) const TAIL_EVENTS_MAX: u64 = SMALL_COMMIT_EVENTS + 5_000;

/// Maximum bytes of those events' text. It bounds the work, which the time budget does not cover.
pub(crate) const TAIL_BYTES_MAX: usize = 16 * SMALL_COMMIT_BYTES;

/// What reading an event costs apart from its text, in bytes of text. It also applies to removed ones.
pub(crate) const LOOKUP_COST_BYTES: usize = 64;

/// A search that reads this many events or bytes in the tail makes the indexer commit them. They take
/// about as long as the rest of a quick search.
pub(crate) const LONG_TAIL_EVENTS: u64 = 32;
pub(crate) const LONG_TAIL_BYTES: usize = 16 << 10;

/// Maximum number of open posting lists (2 kB each) per phrase or condition, and of conditions
/// checked in the index. The remaining terms and conditions are checked on the stored event.
pub(crate) const CURSORS_MAX: usize = 8;

/// How many postings and positions are read between deadline checks.
pub(crate) const STEPS_PER_DEADLINE_CHECK: usize = 4_096;

/// How many consecutive documents are matched in one batch. Takes a byte per document and word.
pub(crate) const WINDOW_ENTRIES: usize = 1_024;

/// Documents per block of the `created_at` min/max index, which takes 24 kB per million documents.
pub(crate) const TIME_BLOCK_ENTRIES: u32 = 1_024;

/// The search for the newest matches tries the latest 1/256 of the time range, then 1/16, then all.
pub(crate) const TIME_WINDOW_DIVISORS: [u64; 3] = [256, 16, 1];

/// How many authenticated keys' follow lists affect ranking. Further keys are mostly group chats.
pub(crate) const FOLLOW_LISTS_MAX: usize = 32;

// Limits for matching new events against open search subscriptions.

/// Size of the cache of tokenised events: about 300 notes of 28 kB. Throttled live searches catch
/// up once a second.
pub(crate) const RECENT_TEXT_BYTES_MAX: usize = 8 << 20;

/// The fixed overhead of an entry in the cache of tokenised events.
pub(crate) const RECENT_ENTRY_BYTES: usize = 256;

// Indexing.

/// The indexer commits after this much time or buffered data, whichever comes first.
pub(crate) const COMMIT_PERIOD: Duration = Duration::from_secs(2);
pub(crate) const COMMIT_BYTES_MAX: usize = 24 << 20;

/// Commits with fewer events, and fewer bytes of searchable ones, are deferred for up to
/// `SMALL_COMMIT_PERIOD_MAX`. Meanwhile searches read those events, and end the wait if they are many.
pub(crate) const SMALL_COMMIT_EVENTS: u64 = 2_000;
pub(crate) const SMALL_COMMIT_BYTES: usize = 1 << 20;
pub(crate) const SMALL_COMMIT_PERIOD_MAX: Duration = Duration::from_secs(60);

/// Indexing pauses while the write rate exceeds this, as in an initial sync. Despite its low
/// priority, it would take a quarter of the CPU time.
pub(crate) const BULK_EVENTS_PER_S: f64 = 10_000.0;

/// Maximum number of events read in one store transaction.
pub(crate) const SLICE_EVENTS: usize = 256;

/// Size of the batch of events that an indexer thread takes. Its index entries use up to 2 MB.
pub(crate) const SLICE_BYTES: usize = 128 << 10;

/// One indexer thread runs per this many backlog events, CPUs permitting. The threads share
/// [`COMMIT_BYTES_MAX`], so more of them would write smaller segments and cause more merges.
pub(crate) const BACKLOG_EVENTS_PER_THREAD: u64 = 10_000;
pub(crate) const INDEXER_THREADS_MAX: u64 = 4;

/// Free disk space required for a commit: enough for the longest text, plus a block per file.
pub(crate) const COMMIT_DISK_BYTES_MIN: usize = 192 << 10;

/// How many documents are sampled to estimate whether most of a segment's events were removed.
pub(crate) const SAMPLED_ENTRIES: usize = 64;

/// The delay before retrying after a failed index write.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_secs(30);

/// Larger segments are not merged with others: the memory of a merge grows with its documents.
pub(crate) const MERGED_DOCUMENTS_MAX: usize = 1_000_000;

/// A segment with deletions waits one second per this many documents before it is rewritten (52
/// minutes for 100,000), and at least `EXPUNGE_WAIT_S_MIN`.
pub(crate) const EXPUNGED_DOCUMENTS_PER_S: u64 = 32;
pub(crate) const EXPUNGE_WAIT_S_MIN: u64 = 600;

/// How many recent events a checkpoint saves to recognise its store. Some may be removed later.
pub(crate) const CHECKPOINT_ANCHORS: usize = 32;

/// The interval between follower recounts, as a multiple of their duration: 1 % of a core.
pub(crate) const FOLLOWER_RECOUNT_DELAY_FACTOR: u32 = 100;

/// After a time slice that read from disk, a follower recount sleeps this many times as long.
pub(crate) const DISK_READ_DELAY_FACTOR: u32 = 9;
