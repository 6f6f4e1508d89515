//! Writing: the admitter decides about events and publishes them, the committer makes them durable.

pub(crate) mod admitter;
pub(crate) mod backlog;
pub(crate) mod committer;
pub(crate) mod decision;
mod draft;
pub(crate) mod failure;
pub(crate) mod free_space;
pub(crate) mod group_commit;
mod merge;
mod pace;
mod purge;
pub(crate) mod reindex;
mod slow_readers;
mod sweep;
pub(crate) mod tombstone_filter;
mod tombstone_gc;
mod vanish_job;
