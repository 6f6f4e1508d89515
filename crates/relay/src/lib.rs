//! The relay server: sockets, threads and files around the crates that do no IO.
//!
//! [`start`] is the place to begin reading. `docs/architecture.md` shows the life of an event and
//! of a subscription. [`service`] adds signals, reloads and upgrades.

mod admin;
mod client;
mod cluster;
pub mod config;
mod conn;
pub mod data_dir;
mod http;
mod ingest;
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
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::admin::removal::Remover;
use crate::cluster::{Identity, Node};
use crate::config::Config;
pub use crate::http::Monitor;
use crate::http::tls::{Certificate, TlsTasks};
use crate::http::{HttpState, Tls, accept};
pub use crate::ingest::EventGate;
use crate::ingest::plugin::try_program;
use crate::limits::{LISTEN_BACKLOG, LOOKS_PER_S, TLS_DESCRIPTORS};
use crate::mirrors::MirrorStatus;
use crate::server::suspend::SuspendedConn;
use crate::server::{AppState, Core, Inherited, OpenStore};
use crate::system::raise_descriptor_limit;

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
    let (listener, certificate) = (listen(config.listen)?, Certificate::load(&config.tls)?);
    let identity = Identity::load(&config)?;
    try_program(&config.policy)?;
    let start_mirrors = |core: &Core| {
        core.config().mirror.iter().map(|settings| mirrors::start(core, settings)).collect()
    };
    let mut relay =
        Relay::open(config, identity, &listener, &mut None, Inherited::default(), start_mirrors)?;
    let tasks = TlsTasks::new(relay.core.runtime().handle());
    relay.serve(Vec::new(), certificate.zip(Some(tasks)));
    Ok((listener.local_addr()?, relay.core))
}

fn listen(addr: SocketAddr) -> anyhow::Result<std::net::TcpListener> {
    let listener =
        std::net::TcpListener::bind(addr).with_context(|| format!("listen on {addr}"))?;
    rustix::net::listen(&listener, LISTEN_BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn listen_for_metrics(addr: SocketAddr, runtime: &Runtime) -> anyhow::Result<TcpListener> {
    let listener = runtime.block_on(TcpListener::bind(addr));
    listener.with_context(|| format!("listen on {addr} (metrics.listen)"))
}

/// A relay with one configuration. A reload replaces it.
struct Relay {
    http: Arc<HttpState>,
    /// Until it serves.
    listener: Option<TcpListener>,
    /// The task that accepts sockets, and the token that ends it.
    accepting: Option<(JoinHandle<()>, CancellationToken)>,
    /// Dropped last: its threads end when nothing refers to them.
    core: Core,
}

impl Relay {
    /// Does everything that can fail, and nothing that clients notice. `prepare_mirrors` is the last
    /// step that can fail.
    ///
    /// It takes `store`, and opens the store if there is none. After an error `store` holds the store
    /// if that is still open.
    fn open(
        mut config: Config,
        identity: Option<Identity>,
        listener: &std::net::TcpListener,
        store: &mut Option<OpenStore>,
        inherited: Inherited,
        prepare_mirrors: impl FnOnce(&Core) -> anyhow::Result<Vec<MirrorStatus>>,
    ) -> anyhow::Result<Self> {
        let files_each = if config.tls.key_file.is_some() { TLS_DESCRIPTORS } else { 1 };
        let connections_max = raise_descriptor_limit(config.server.connections_max, files_each);
        config.auth.privileged_pubkeys.extend(identity.iter().map(|it| it.secret.pubkey()));
        let mut core = Core::open(&config, connections_max, store.take(), inherited)?;
        match Self::open_http(config, identity, listener, &core, prepare_mirrors) {
            Ok((http, listener)) => {
                Ok(Self { http, listener: Some(listener), accepting: None, core })
            }
            Err(error) => {
                *store = core.suspend().1;
                Err(error)
            }
        }
    }

    fn open_http(
        config: Config,
        identity: Option<Identity>,
        listener: &std::net::TcpListener,
        core: &Core,
        prepare_mirrors: impl FnOnce(&Core) -> anyhow::Result<Vec<MirrorStatus>>,
    ) -> anyhow::Result<(Arc<HttpState>, TcpListener)> {
        let listener =
            core.runtime().block_on(async { TcpListener::from_std(listener.try_clone()?) })?;
        let addr = listener.local_addr().context("read the listening address")?;
        let metrics_listener = config
            .metrics
            .listen
            .map(|addr| listen_for_metrics(addr, core.runtime()))
            .transpose()?;
        // After the sockets, since it removes what `moderation.json` bans.
        let remover = Remover::start(core).context("start administration")?;
        let node = identity.map(|identity| Node::start(&config, identity, core, remover.clone()));
        let node = node.transpose()?;
        if let Some(listener) = metrics_listener {
            tracing::info!("metrics on http://{}/metrics", listener.local_addr()?);
            core.spawn(Monitor::of_relay(core, node.clone()).serve(listener));
        }
        let mirrors = prepare_mirrors(core)?;
        core.spawn(watch_clients(Arc::clone(core.app()), &config));
        Ok((Arc::new(HttpState::new(config, addr, core, mirrors, remover, node)), listener))
    }

    /// Resumes these connections, and accepts new ones.
    fn serve(&mut self, connections: Vec<SuspendedConn>, tls: Option<Tls>) {
        let (core, listener) = (&self.core, self.listener.take().expect("it serves once"));
        let permits = core.runtime().block_on(core.app().ingest.idle());
        let _context = core.runtime().enter();
        for mut suspended in connections {
            suspended.state.input.ingest_permits = Some(Arc::clone(&permits));
            http::resume(core.app(), &self.http, suspended);
        }
        if let Some((certificate, _)) = &tls {
            core.spawn(Arc::clone(certificate).watch());
        }
        let (app, http, stop) =
            (Arc::clone(core.app()), Arc::clone(&self.http), core.stopping().child_token());
        self.accepting = Some((tokio::spawn(accept(listener, tls, app, http, stop.clone())), stop));
        core.start_jobs();
    }

    /// New sockets wait in the listener's backlog from here on.
    fn stop_accepting(self) -> Core {
        if let Some((task, stop)) = self.accepting {
            stop.cancel();
            let _ended = self.core.runtime().block_on(task);
        }
        self.core
    }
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
