//! Benchmarks Nostr relays: runs them under load, verifies every response, and writes reports.
//!
//! Each layer uses only the layers below it.
//!
//! ```text
//! commands       the command line                dispatch -> cli, run
//! reports        reports and the results page    figures -> report, plot; cmp
//! measurements   one module for each workload    schedule -> load, sync, transfer, disk, growth
//!                                                collect, members, aging
//! testbed        relays, stores and processes    bench -> corpus -> instance -> engine, process
//! data           scenario and result files       scenario, results, table
//! ```
//!
//! Every measurement gets its relays from a [`bench::Bench`]. Scenarios are saved as
//! [`results::Record`]s, and the verdicts of `collect` and `members` as a [`table::Table`].

// Processes are measured through `/proc`.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program's own output")]

mod commands {
    pub mod cli;
    pub(crate) mod dispatch;
    pub mod run;
}

mod reports {
    pub mod cmp;
    pub mod figures;
    pub mod plot;
    pub mod report;
    mod result_groups;
}

mod measurements {
    pub mod aging;
    pub mod collect;
    pub(crate) mod disk;
    mod growth;
    pub mod load;
    pub mod members;
    pub(crate) mod schedule;
    mod standalone_runner;
    pub mod sync;
    pub mod transfer;
}

mod testbed {
    pub(crate) mod args;
    pub mod bench;
    pub(crate) mod corpus;
    mod dump_to_corpus;
    pub mod engine;
    pub mod generator;
    pub(crate) mod idle_wait;
    pub mod instance;
    pub(crate) mod latency_probe;
    pub mod line;
    pub(crate) mod memory_lock;
    pub mod process;
    pub(crate) mod stall_detector;
    mod store_cache;
}

mod data {
    pub(crate) mod outcome;
    pub mod results;
    pub mod scenario;
    pub mod table;
    pub(crate) mod text_table;
}

pub use commands::dispatch::main;
pub use commands::{cli, run};
pub use data::{results, scenario, table};
pub use measurements::{aging, collect, load, members, sync, transfer};
pub use reports::{cmp, figures, plot, report};
pub use testbed::{bench, engine, generator, instance, line, process};
