//! Generates reproducible sets of Nostr events, and load-tests any relay over real WebSockets.
//!
//! This is the library behind the `zeolite-load` binary. It is empty on systems other than Linux.
//!
//! ```no_run
//! # #[cfg(target_os = "linux")] {
//! use std::path::Path;
//! use std::time::Duration;
//!
//! use clap::Parser;
//! use zeolite_loadgen::Target;
//! use zeolite_loadgen::cli::{Cli, Command};
//! use zeolite_loadgen::commands::run_scenario;
//! use zeolite_loadgen::corpus::{self, SEED, Shape};
//!
//! // Write 10,000 signed events that resemble a public relay's traffic.
//! corpus::generate(Path::new("events.ndjson"), Shape::Network, 10_000, SEED, |_| {})?;
//!
//! // Publish them to a running relay. Scenarios take the same options as on the command line.
//! let relay = Target::new("ws://127.0.0.1:7447", None, Duration::from_secs(20))?;
//! let cli = Cli::try_parse_from(["zeolite-load", "run", "ingest", "--corpus", "events.ndjson"])?;
//! if let Command::Run { scenario, .. } = cli.command {
//!     run_scenario(&relay, &scenario, &mut |report| {
//!         println!("{}: {:?} {:?}", report.case, report.status, report.figures);
//!     });
//! }
//! # }
//! # Ok::<(), anyhow::Error>(())
//! ```
//!
//! Every scenario also checks the relay's responses. Use a report's measurements only if its
//! status is [`Passed`](report::Status::Passed).
//!
//! - [`corpus`] generates, imports and reads event files, and computes what a relay should store.
//! - [`cli::Scenario`] lists the load scenarios, and [`report`] describes their results.
//! - [`world`] simulates a network of relays, for testing outbox-model (NIP-65) collectors.
//! - [`aging`], [`members`] and [`cpu`] are building blocks for `zeolite-bench`.

// Processes are measured through `/proc`.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]

pub mod aging;
pub mod cli;
pub mod commands;
pub mod corpus;
pub mod cpu;
mod drivers;
pub mod members;
mod message;
mod null_server;
pub mod report;
mod result_row;
mod socket;
pub mod world;

pub use socket::{Target, metrics_address};
