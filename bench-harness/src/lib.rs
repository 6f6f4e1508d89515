//! Compares Nostr relays: starts them as processes, loads them, checks every answer, and reports.
//!
//! [`run`] goes through the measurements: [`load`], [`transfer`] or [`sync`]. Each works on an
//! [`instance::Instance`] of a relay, whose store [`bench::Bench`] has filled. Rows go to
//! [`results`], and from there to [`report`], [`cmp`] and the page of [`figures`].

// Processes are measured through `/proc`.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "progress and results are for the user"
)]

pub mod aging;
mod args;
pub mod bench;
pub mod cli;
mod client;
pub mod cmp;
pub mod collect;
pub mod collect_clients;
mod corpus;
mod disk;
mod dump;
pub mod engine;
pub mod figures;
pub mod generator;
mod grid;
mod groups;
mod growth;
mod idle;
pub mod instance;
mod kept;
pub mod line;
pub mod load;
mod locked;
pub mod members;
mod outcome;
pub mod plot;
pub mod process;
mod program;
pub mod report;
pub mod results;
pub mod run;
pub mod scenario;
mod schedule;
mod standalone;
pub mod sync;
pub mod table;
pub mod transfer;

#[doc(hidden)]
pub use program::main;
