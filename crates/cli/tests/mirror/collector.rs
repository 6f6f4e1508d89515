//! Tests `zeolite-mirror` with several upstreams, `--people` and `[[mirror]]` tables. Relay lists
//! point only to loopback servers that the same test started.

mod archived_versions;
mod config_file;
mod context;
mod failure_reporting;
pub(crate) mod harness;
mod live;
mod multiple_upstreams;
pub(crate) mod people;
mod protected;
mod rejections;
mod reports;
mod restarts;
mod restore;
mod routing;
mod untrusted_lists;
pub(crate) mod upstream;
