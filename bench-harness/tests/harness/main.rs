//! Integration tests of `zeolite-bench`: small runs of its commands, and the reports it writes.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic in a test is its report")]

mod aging;
mod broken_relays;
mod bundled_files;
mod collect;
mod disk;
mod emulated_link;
mod figures;
mod figures_runs;
mod interruption;
mod load_scenarios;
mod members;
mod ports;
mod private_kinds;
mod report;
mod support;
mod sync;
