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
//! The relay runs until it is stopped or dropped, so bind it to a named variable rather than `_`.
//! Shutdown is graceful: the relay responds to events in flight, closes all connections and the
//! store, and ends its threads. If startup fails, `start` returns the error and leaves nothing
//! running.
//!
//! The store stays open and locked while you hold a clone of it, a clone of the `app()` state, a
//! `Monitor` or a `MirroredStore`, so drop these before you stop the relay. `stop` waits up to two
//! seconds for the last three to be dropped.
//!
//! Use [`Core::store`] to read events, and [`Core::publish`] to publish them. If [`Core::failed`]
//! is cancelled, a thread has panicked or the disk has failed: stop the relay and start a new one.
//!
//! The fields of `Config` correspond to the settings: for example, `store.archive` is
//! `config.store.archive`. Values that you assign directly are not range-checked. `config::load`
//! reads a configuration file and the `ZEOLITE_` environment variables, and validates them just as
//! the binary does. Unlike `Config::default()`, it also scales the memory limits to the machine.
//!
//! The relay has its own threads and its own runtime. You can call `start` and `stop`, or drop the
//! relay, inside `#[tokio::main]` and `#[tokio::test]` with either runtime flavour, but all three
//! block the calling thread. Stopping can take a few seconds if clients do not respond. Use
//! [`start_async`] and [`Core::stop_async`] when other tasks, such as the relay's clients, need to
//! keep running.
//!
//! # Effects on the host process
//!
//! One process can run several relays, each with its own port and store. A relay does not install a
//! signal handler, logger or metrics recorder. It logs to your `tracing` subscriber, so the `log`,
//! `log_file` and `log_format` settings have no effect. It opens a metrics port only if
//! `metrics.listen` is set. It does have these process-wide effects:
//!
//! | effect | when |
//! |---|---|
//! | raises the soft limit on open files | at startup, if `server.connections_max` requires it |
//! | returns free heap memory to the operating system | every 10 seconds, with glibc |
//! | marks open files close-on-exec | when it starts a write policy plugin |
//!
//! An embedded relay has no control socket, hot reload or zero-downtime upgrade, so commands such
//! as `zeolite-relay status` cannot reach it. `service::serve` adds these features, but takes over
//! the process's signal handling and `tracing` subscriber.
//!
//! # Reading the code
//!
//! The header of `ingest.rs` follows an event from the socket to the disk, and the header of
//! `query.rs` follows a request from `REQ` to `CLOSE`. `docs/architecture.md` has the whole map.

mod admin;
#[doc(hidden)]
pub mod cli;
mod client;
mod cluster;
pub mod config;
mod conn;
mod data_dir;
mod http;
mod ingest;
mod instance;
mod limits;
mod live;
mod metrics;
pub mod mirrors;
mod query;
pub mod server;
pub mod service;
mod system;
mod upkeep;

use std::net::SocketAddr;

use crate::config::Config;
pub use crate::http::Monitor;
use crate::instance::Relay;
use crate::server::Core;
use crate::server::supervisor::{in_background, outside_runtime};

/// Opens the store, starts every thread and listens. Port 0 selects any free port. Returns the
/// listen address and the relay, which runs until it is stopped or dropped.
///
/// It blocks the calling thread, which may belong to a tokio runtime. It installs no signal handler and
/// no logger.
///
/// # Errors
///
/// Fails if the address or the store is in use, if a file or plugin that `config` names cannot be
/// used, or if `config` would publish a private store. Nothing is left
/// running after an error.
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
