//! The relay server: sockets, threads and files around the crates that do no IO.
//!
//! [`start`] runs a relay inside your program, from a plain `main` or inside tokio:
//!
//! ```no_run
//! let mut config = zeolite_relay::config::Config::default();
//! config.listen.set_port(0);
//! config.db = "events".into();
//! let (addr, mut relay) = zeolite_relay::start(config)?;
//! println!("ws://{addr}");
//! relay.stop();
//! # anyhow::Ok(())
//! ```
//!
//! [`service`] runs it as a process, with signals, reloads and upgrades.
//!
//! To read the code, begin at `client/dispatch.rs`, which handles each message of a client, and at
//! `server/threads.rs`, which shows where it goes from there. `docs/architecture.md` has the whole map.

mod admin;
mod client;
mod cluster;
pub mod config;
mod conn;
pub mod data_dir;
mod http;
mod ingest;
mod instance;
pub mod jobs;
mod limits;
mod live;
pub mod metrics;
pub mod mirrors;
mod query;
pub mod server;
pub mod service;
pub mod system;
pub mod upkeep;

use std::net::SocketAddr;

use crate::config::Config;
pub use crate::http::Monitor;
pub use crate::ingest::EventGate;
use crate::instance::Relay;
use crate::server::Core;
use crate::server::supervisor::{in_background, outside_runtime};
pub use crate::service::signals::ignore_hangups;

/// Opens the store, starts every thread and listens. Port 0 takes any free one. Returns the address,
/// and the relay, which runs until it is stopped or dropped.
///
/// It blocks the calling thread, which may belong to a tokio runtime. It installs no signal handler and
/// no logger.
///
/// # Errors
///
/// If the address or the store is in use, or a file or program that `config` names cannot be used.
/// Also if `config` would [publish a private store](data_dir::is_exposure).
/// Nothing of the relay is left running then.
pub fn start(config: Config) -> anyhow::Result<(SocketAddr, Core)> {
    outside_runtime(|| Relay::start(config))
}

/// Starts a relay as [`start`] does, while the caller's tokio runtime continues its other tasks. If the
/// future is dropped, the relay stops as soon as it has started.
///
/// # Errors
///
/// As for [`start`].
pub async fn start_async(config: Config) -> anyhow::Result<(SocketAddr, Core)> {
    in_background(|| start(config)).await?
}
