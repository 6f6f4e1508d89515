//! Limits that operators do not set.

use std::time::Duration;

// Texts. A change here needs a new `RULES_VERSION`.

/// Bytes of an event's text that are searched: about 10,000 words.
pub(crate) const TEXT_BYTES_MAX: usize = 64 << 10;

/// Bytes of a tokenised text from which the rest is left out. Japanese grows by a third; characters
/// such as `㌖` would grow eightfold.
pub(crate) const UNITS_BYTES_MAX: usize = TEXT_BYTES_MAX * 3 / 2;

/// Bytes of a title or name that are searched.
pub(crate) const TITLE_BYTES_MAX: usize = 256;

/// Longer words are cut. They are mostly keys and invoices, each of which is a new term.
pub(crate) const WORD_CHARS_MAX: usize = 24;

/// A word such as `BitcoinBob` is found by its parts, if it has at most so many. Shorter parts are left out.
pub(crate) const PARTS_MAX: usize = 6;
pub(crate) const PART_CHARS_MIN: usize = 2;

/// The index keeps so many bytes of a word with digits. Most are hashes in links, and each is a new term.
pub(crate) const CODE_BYTES_MAX: usize = 12;

/// From this length, base64 or hex without a space is taken for a ciphertext. 32 bytes are 44 digits.
pub(crate) const CIPHERTEXT_BYTES_MIN: usize = 40;

/// Titles or names of one event that count as such.
pub(crate) const TITLES_MAX: usize = 3;

/// The longest prefix of a name that the index knows. Longer ones are compared with the event.
pub(crate) const PREFIX_CHARS_MAX: usize = 15;

/// The index keeps the positions in short texts modulo this, in 4 bits instead of about 10. Two words
/// that are not adjacent then pass as a phrase once in 16 times, until their event is read.
pub(crate) const SHORT_POSITIONS: u32 = 16;

/// Terms from which a text keeps exact positions, roughly: its common words would pass as any phrase.
pub(crate) const LONG_TEXT_TERMS: u32 = 400;

// Queries.

pub(crate) const QUERY_CHARS_MAX: usize = 256;
pub(crate) const QUERY_WORDS_MAX: usize = 16;

/// Occurrences of a phrase in one event that count. BM25 is at 93 % of its maximum by then.
pub(crate) const OCCURRENCES_MAX: usize = 16;

/// Results of one filter, even if the operator sets no limit. They are ranked in memory, 100 bytes each.
pub(crate) const RESULTS_MAX: usize = 5_000;

/// With fewer full matches than this, up to so many partial ones follow.
pub(crate) const FEW_RESULTS: usize = 10;

/// The best notes by text whose replies, reactions and zaps are counted, by one scan each.
pub(crate) const RERANKED_NOTES: usize = 64;

/// Events that such a scan reads.
pub(crate) const RESPONSES_MAX: u64 = 32;

/// The newest events that a search reads from the log if the index lacks them.
pub(crate) const TAIL_EVENTS_MAX: u64 = 5_000;

/// Lists of postings that are open for one phrase or condition, and conditions that the index checks.
/// An open list takes 2 kB. Whatever is left out is checked on the event.
pub(crate) const CURSORS_MAX: usize = 8;

/// Postings and positions that are read between two looks at the clock.
pub(crate) const STEPS_PER_CHECK: usize = 4_096;

/// Consecutive entries for which the postings of each word are read in one go, a byte each.
pub(crate) const WINDOW_ENTRIES: usize = 1_024;

/// Consecutive entries whose oldest and newest time are kept in memory: 24 kB for a million.
pub(crate) const TIME_BLOCK_ENTRIES: u32 = 1_024;

/// The newest matches are sought in 1/256 of the time in which they must lie, then in 1/16, then in all.
pub(crate) const NEWEST_SPAN_DIVISORS: [u64; 3] = [256, 16, 1];

/// Logins whose follow lists rank a search. Further ones are mostly the keys of group chats.
pub(crate) const READERS_MAX: usize = 32;

// Live searches.

/// Memory for the tokenised texts of recent events: about 300 notes of 28 kB.
/// Searches that are held back catch up once a second.
pub(crate) const RECENT_TEXT_BYTES_MAX: usize = 8 << 20;

/// Memory of such an event beside its text.
pub(crate) const RECENT_ENTRY_BYTES: usize = 256;

// Indexing.

/// A commit follows after this time or this much memory, whichever is first.
pub(crate) const COMMIT_PERIOD: Duration = Duration::from_secs(2);
pub(crate) const COMMIT_BYTES_MAX: usize = 24 << 20;

/// Fewer events than this wait for more, for up to this time. Each search reads them from the log
/// meanwhile, as it does on a relay with 50 events a second.
pub(crate) const SMALL_COMMIT_EVENTS: u64 = 100;
pub(crate) const SMALL_COMMIT_PERIOD_MAX: Duration = Duration::from_secs(60);

/// While more events than this are stored, as in a first sync, indexing waits. In spite of its low
/// priority it would take a quarter of the processor time.
pub(crate) const BULK_EVENTS_PER_S: f64 = 10_000.0;

/// Events that are read in one transaction of the store.
pub(crate) const SLICE_EVENTS: usize = 256;

/// Bytes of searched events that a thread takes from the log at once. Their entries take up to 2 MB.
pub(crate) const SLICE_BYTES: usize = 128 << 10;

/// A backlog gets a thread for so many events, as long as there are cores. The threads share
/// [`COMMIT_BYTES_MAX`], so more of them would write smaller segments and cause more merges.
pub(crate) const BACKLOG_EVENTS_PER_THREAD: u64 = 10_000;
pub(crate) const INDEXER_THREADS_MAX: u64 = 4;

/// Disk space without which no commit begins: enough for the longest text, and a block for each file.
pub(crate) const COMMIT_DISK_BYTES_MIN: usize = 192 << 10;

/// Entries that are looked up to tell whether most events of a segment are gone.
pub(crate) const SAMPLED_ENTRIES: usize = 64;

/// The pause after the index could not be written.
pub(crate) const RETRY_PERIOD: Duration = Duration::from_secs(30);

/// Larger segments are not merged with others: the memory of a merge grows with its documents.
pub(crate) const MERGED_DOCUMENTS_MAX: usize = 1_000_000;

/// A segment with deleted entries is rewritten after a second for so many of its entries, and not before
/// this time: 52 minutes for 100,000.
pub(crate) const EXPUNGED_DOCUMENTS_PER_S: u64 = 32;
pub(crate) const EXPUNGE_WAIT_S_MIN: u64 = 600;

/// The newest events by which an index recognises its store. Some may be removed later.
pub(crate) const ANCHORS: usize = 32;

/// After counting followers the indexer waits this many times as long, so it takes 1 % of a core.
pub(crate) const RECOUNT_PAUSE_FACTOR: u32 = 100;

/// After a slice of that count has read from disk, it pauses this many times as long.
pub(crate) const DISK_PAUSE_FACTOR: u32 = 9;
