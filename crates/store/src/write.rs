//! The write path. The admitter accepts or rejects events and makes them visible, and the committer
//! makes them durable.
//!
//! 1. The admitter decides on each event in a batch, assigns seqs, builds a run, and publishes a
//!    new memtable that includes it. Readers can now see the batch. Its tombstones and removals are
//!    also in the memtable, so later decisions take them into account.
//! 2. The committer writes all pending batches in one LMDB transaction. It appends records with
//!    `MDB_APPEND`, removes records, writes tombstones, `last_seq` and `stored_bytes`, and runs one
//!    slice of a merge. It then commits, which fsyncs.
//! 3. The committer publishes a memtable without these batches' events, which are read from the log
//!    from then on.
//!
//! The relay, the CLI commands and `zeolite-db` share this code. `backlog` handles work that spans
//! several batches, and `group_commit` handles failed commits and compaction when idle. The relay
//! drives them from two threads, and the others use [`Writer`](crate::Writer).
//!
//! # Write amplification
//!
//! LMDB is copy-on-write: a commit copies every page that it changes, along with that page's
//! ancestors. Committing one small event therefore takes two fsyncs and writes six 4 KiB pages: the
//! last leaf of `log` and its branch page, `meta` for `last_seq`, LMDB's table list and free list,
//! and finally LMDB's own meta page. The relay therefore commits a few new or replacing events to the
//! [journal](crate::journal) instead, with one fsync and one page. The next LMDB transaction *folds*
//! them into the log, before its own batches.
//!
//! Events that arrive together share these page writes. Index keys and NIP-77 accumulators stay in
//! the memtable until it is flushed, and a duplicate writes nothing. Once its stale entries are
//! gone, an idle relay writes only to `lock.mdb`, which every transaction modifies.
//!
//! # Removal
//!
//! An event is removed when it is replaced, deleted, covered by a request to vanish, expired, or
//! dropped by retention. The removal is recorded in the memtable as soon as its batch is admitted.
//! Once the batch has committed, the event's entries in the runs are *stale*.
//!
//! The cost of a removal is proportional to the event's number of index keys, and a single message
//! can request thousands of removals. All removals that can wait are therefore done in slices:
//! those caused by deletion requests, requests to vanish, expiration and operators. If a deletion
//! request has too many targets for one slice, the admitter defers it, and stores it only once it
//! has been fully carried out; until then, each slice acts like a smaller deletion request. The
//! relay starts a slice only when the previous one is on disk. While a long-running reader such as
//! a backup is active, every removal consumes new pages, so the relay slows down expiration.
//!
//! # Stale entries
//!
//! Readers skip stale entries, using the `removed` bitmap where there are many. Stale entries never
//! count toward any limit that affects a result. The search for expired events starts from a cursor
//! in the memtable, which is moved back by a failed commit or by a new event that expires earlier.
//!
//! Merges drop stale entries, but large runs are rarely merged. The committer therefore also
//! removes stale entries from existing runs, even under load:
//!
//! | operation | drops | starts |
//! |---|---|---|
//! | purge (`write/purge.rs`) | all stale entries in one memtable run | when a quarter of the run's events have been removed, or otherwise after a delay |
//! | sweep (`write/sweep.rs`) | stale entries in the on-disk blocks where they are concentrated | after many removals, when reads have hit many stale entries, or otherwise after a delay |
//! | full sweep | all stale entries on disk | after a delay of one second per block, counted from the last full sweep or from when the store was opened |
//!
//! Each delay is proportional to the amount of work, which bounds the average CPU and IO cost. On
//! average, full sweeps write at most one block per second.

pub(crate) mod admitter;
pub(crate) mod backlog;
mod batch_builder;
pub(crate) mod committer;
pub(crate) mod decision;
pub(crate) mod failure;
pub(crate) mod free_space;
pub(crate) mod group_commit;
pub(crate) mod inexact_expirations;
mod journal;
mod merge;
mod purge;
pub(crate) mod reindex;
mod slow_readers;
pub(crate) mod stored_requests;
mod sweep;
mod throttle;
pub(crate) mod tombstone_filter;
mod tombstone_gc;
mod vanish_job;
