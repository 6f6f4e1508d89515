//! The relay server: sockets, threads and files around the crates that do no IO.
//!
//! [`start`] is the place to begin reading. `docs/architecture.md` shows the life of an event and
//! of a subscription.

pub mod config;
mod conn;
pub mod data_dir;
mod http;
mod ingest;
pub mod jobs;
mod limits;
mod live;
pub mod metrics;
mod query;
pub mod server;
pub mod system;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval};

use crate::config::Config;
pub use crate::http::Monitor;
use crate::http::{HttpState, accept};
use crate::jobs::mirrors;
use crate::limits::LOOKS_PER_S;
use crate::server::{AppState, Core};
use crate::system::raise_descriptor_limit;

/// Runs a relay until SIGTERM or SIGINT, then stops it in order. A second signal ends the process
/// at once.
///
/// # Errors
///
/// If the store or the address cannot be opened, or if one of the relay's threads panics.
pub fn serve(mut config: Config) -> anyhow::Result<()> {
    while !serve_until_stopped(&mut config)? {
        tracing::warn!("the disk failed; opening the store again");
    }
    tracing::info!("stopped");
    Ok(())
}

/// False if the store has to be opened again.
fn serve_until_stopped(config: &mut Config) -> anyhow::Result<bool> {
    let (addr, mut relay) = start(config.clone())?;
    // Port 0 is drawn once.
    config.listen = addr;
    tracing::info!(%addr, "listening on ws://{addr}");
    let failed = relay.failed.clone();
    relay.runtime().spawn(ignore_hangups());
    relay.runtime().block_on(async {
        tokio::select! {
            signalled = stop_signal() => signalled,
            () = failed.cancelled() => Ok(()),
        }
    })?;
    tracing::info!("stopping; a second signal stops at once");
    relay.runtime().spawn(async {
        if stop_signal().await.is_ok() {
            std::process::exit(1);
        }
    });
    let must_reopen = failed.is_cancelled() && relay.store().must_reopen();
    relay.stop();
    anyhow::ensure!(
        must_reopen || !failed.is_cancelled(),
        "a thread of the relay panicked; see the log"
    );
    Ok(!must_reopen)
}

async fn stop_signal() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    tokio::select! {
        _ = terminate.recv() => Ok(()),
        interrupted = tokio::signal::ctrl_c() => interrupted.context("listen for SIGINT"),
    }
}

/// SIGHUP ends a process that does not handle it.
pub async fn ignore_hangups() {
    let Ok(mut hangups) = signal(SignalKind::hangup()) else { return };
    while hangups.recv().await.is_some() {
        tracing::warn!("SIGHUP has no effect: restart to apply a changed configuration");
    }
}

/// Opens the store, starts every thread and listens. Port 0 takes any free one. Returns the address,
/// and the relay, which runs until it is stopped or dropped.
pub fn start(config: Config) -> anyhow::Result<(SocketAddr, Core)> {
    let connections_max = raise_descriptor_limit(config.server.connections_max);
    let core = Core::start(&config, connections_max)?;
    let listener = core
        .runtime()
        .block_on(TcpListener::bind(config.listen))
        .with_context(|| format!("listen on {}", config.listen))?;
    let addr = listener.local_addr().context("read the listening address")?;
    if let Some(addr) = config.metrics.listen {
        let listener = core.runtime().block_on(TcpListener::bind(addr));
        let listener = listener.with_context(|| format!("listen on {addr} (metrics.listen)"))?;
        tracing::info!("metrics on http://{}/metrics", listener.local_addr()?);
        core.spawn(Monitor::of_relay(&core).serve(listener));
    }
    let mirrors = config.mirror.iter().map(|settings| mirrors::start(&core, settings));
    let mirrors = mirrors.collect::<Result<_, _>>()?;
    let watch = watch_clients(Arc::clone(core.app()), &config);
    let http = HttpState::new(config, addr, &core, mirrors)?;
    core.spawn(accept(listener, Arc::clone(core.app()), Arc::new(http)));
    core.spawn(watch);
    Ok((addr, core))
}

/// Pings idle clients, and bounds the memory of all.
fn watch_clients(app: Arc<AppState>, config: &Config) -> impl Future<Output = ()> + use<> {
    let (ping_s, bytes_max) = (config.server.ping_s, config.server.client_memory_bytes_max);
    async move {
        let mut look = interval(Duration::from_secs(1) / LOOKS_PER_S as u32);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for nth in 0.. {
            look.tick().await;
            app.registry.keep_alive(nth, ping_s);
            let (bytes, closed) = app.registry.bound_memory(bytes_max);
            app.metrics.client_memory_bytes.set(bytes as f64);
            app.metrics.clients_shed.increment(closed);
            if closed > 0 {
                let what = "clients took too much memory; closed those that took most";
                tracing::warn!(bytes, closed, "{what}");
            }
        }
    }
}

#[cfg(test)]
#[path = "../tests/live_simulation/mod.rs"]
mod live_simulation;
