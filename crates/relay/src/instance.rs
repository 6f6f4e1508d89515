//! Assembles one relay from the core, the HTTP server, administration, the cluster and mirrors.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{HostShare, Settings};

use crate::admin::{Announcer, Enforcer};
use crate::cluster::{Identity, Node};
use crate::config::Config;
use crate::data_dir::access::app_data::{kept_app_data_warning, with_kept_app_data};
use crate::data_dir::forwarding::{self, OtherTables};
use crate::data_dir::relay_key::RelayKey;
use crate::data_dir::{access, advise};
use crate::http::accept::{Tls, accept, listen};
use crate::http::metrics_port::{self, MetricsPort};
use crate::http::tls::{Certificate, TlsTasks};
use crate::http::{self, HttpState, ListenAddrs};
use crate::ingest::plugin::probe_plugin;
use crate::limits::UPSTREAM_SOCKETS_MIN;
use crate::metrics::problems::Condition;
use crate::mirrors::{self, MirrorStatus};
use crate::server::suspend::SuspendedConn;
use crate::server::timers::{watch_clients, watch_members};
use crate::server::{Core, InheritedState, OpenStore, Role};
use crate::system::descriptors::make_room_for_relay;

/// A relay with one configuration. A reload replaces it.
pub(crate) struct Relay {
    pub(crate) http: Arc<HttpState>,
    /// Moved into the accept task by [`Self::serve`].
    listener: Option<TcpListener>,
    /// The task that accepts sockets, and the token that ends it.
    accepting: Option<(JoinHandle<()>, CancellationToken)>,
    /// Must be dropped last, because its threads only exit once nothing references them.
    pub(crate) core: Core,
}

impl Relay {
    /// Starts an embedded relay. It is never reloaded, so mirrors and TLS share its runtime.
    pub(crate) fn start(config: Config) -> anyhow::Result<(SocketAddr, Core)> {
        let listener = listen(config.listen)?;
        let addr = listener.local_addr().context("cannot get the listen address")?;
        let certificate = Certificate::load(&config.tls)?;
        let identity = Identity::load(&config)?;
        probe_plugin(&config.policy)?;
        let start_mirrors = |core: &Core, share: Option<HostShare>| {
            if share.is_some() {
                core.pool().set_share(share);
            }
            core.config().mirror.iter().map(|settings| mirrors::start(core, settings)).collect()
        };
        let inherited = InheritedState::default();
        let mut relay = Self::open(
            config,
            identity,
            &listener,
            &mut MetricsPort::default(),
            &mut None,
            inherited,
            start_mirrors,
        )?;
        let tasks = TlsTasks::new(relay.core.runtime().handle());
        relay.serve(Vec::new(), certificate.map(|certificate| Tls { certificate, tasks }));
        Ok((addr, relay.core))
    }

    /// Runs all fallible startup steps, without serving clients yet. `prepare_mirrors` is the last
    /// such step; in a cluster it receives the upstream hosts assigned to this node.
    ///
    /// Reuses `store`, or opens the store if it is `None`. On error, a still-open store is put
    /// back.
    pub(crate) fn open(
        config: Config,
        identity: Option<Identity>,
        listener: &std::net::TcpListener,
        metrics_port: &mut MetricsPort,
        store: &mut Option<OpenStore>,
        inherited: InheritedState,
        prepare_mirrors: impl FnOnce(&Core, Option<HostShare>) -> anyhow::Result<Vec<MirrorStatus>>,
    ) -> anyhow::Result<Self> {
        if store.is_none() {
            // An interrupted restore decides which store's private kinds apply.
            zeolite_store::finish_swap(&config.db).map_err(advise)?;
        }
        let mut config = with_kept_app_data(&config, store.as_ref().map(|open| &open.0));
        let connections_max = reserve_descriptors(&mut config);
        config.auth.privileged_pubkeys.extend(identity.iter().map(|it| it.secret.pubkey()));
        let role = Role::Relay { connections_max };
        let mut core = Core::open(&config, role, store.take(), inherited)?;
        match Self::open_http(config, identity, listener, metrics_port, &core, prepare_mirrors) {
            Ok((http, listener)) => {
                // Do this last, so that a failed start leaves the saved restrictions unchanged.
                save_and_report_access(&core);
                forwarding::resume(core.store(), &core.config().mirror, OtherTables::Drop);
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
        metrics_port: &mut MetricsPort,
        core: &Core,
        prepare_mirrors: impl FnOnce(&Core, Option<HostShare>) -> anyhow::Result<Vec<MirrorStatus>>,
    ) -> anyhow::Result<(Arc<HttpState>, TcpListener)> {
        let register =
            |listener| core.runtime().block_on(async { TcpListener::from_std(listener) });
        let listener = register(listener.try_clone()?)?;
        let addr = listener.local_addr().context("cannot get the listen address")?;
        let metrics_listener = metrics_port.open(&config, addr)?.map(register).transpose()?;
        let metrics = metrics_listener.as_ref().map(TcpListener::local_addr).transpose()?;
        let addrs = ListenAddrs { clients: addr, metrics };
        let cluster_secret = identity.as_ref().map(|identity| Arc::clone(&identity.secret));
        let key = Arc::new(RelayKey::open(&config, cluster_secret)?);
        // These two steps modify files and remove banned events, so run them only after binding.
        core.app().policy.repair_files()?;
        let enforcer = Enforcer::start(core, Arc::clone(&key))?;
        let node = identity.map(|identity| {
            Node::start(&config, identity, core, enforcer.clone(), Arc::clone(&key))
        });
        let node = node.transpose()?;
        let mirrors = prepare_mirrors(core, node.as_deref().and_then(Node::host_share))?;
        core.spawn(watch_clients(Arc::clone(core.app()), &config));
        if config.auth.members_only {
            core.spawn(watch_members(Arc::clone(core.app())));
        }
        let announcer = Announcer::start(&config, core, key, node.clone());
        let http = HttpState::new(config, addrs, core, mirrors, enforcer, announcer, node);
        if let Some((listener, addr)) = metrics_listener.zip(metrics) {
            if metrics_port.previous != Some(addr) {
                tracing::info!("metrics on {}", metrics_port::url(addr));
            }
            core.spawn(http.monitor.clone().serve(listener));
        }
        Ok((Arc::new(http), listener))
    }

    /// Resumes these connections, and accepts new ones.
    pub(crate) fn serve(&mut self, connections: Vec<SuspendedConn>, tls: Option<Tls>) {
        let core = &self.core;
        let listener = self.listener.take().expect("it serves once");
        let permits = core.runtime().block_on(core.app().ingest.idle());
        let _context = core.runtime().enter();
        for mut suspended in connections {
            suspended.state.input.ingest_permits = Some(Arc::clone(&permits));
            http::upgrade::resume(core.app(), &self.http, suspended);
        }
        if let Some(Tls { certificate, .. }) = &tls {
            core.spawn(Arc::clone(certificate).watch(Arc::clone(&core.app().metrics)));
        }
        core.spawn(Arc::clone(&self.http).watch_problems(Arc::clone(core.app())));
        let app = Arc::clone(core.app());
        let http = Arc::clone(&self.http);
        let stop = core.stopping().child_token();
        self.accepting = Some((tokio::spawn(accept(listener, tls, app, http, stop.clone())), stop));
        core.start_jobs();
    }

    /// Stops the accept loop. New connections queue in the listener's backlog.
    pub(crate) fn stop_accepting(self) -> Core {
        if let Some((task, stop)) = self.accepting {
            stop.cancel();
            let _ended = self.core.runtime().block_on(task);
        }
        self.core
    }
}

/// Saves who may use the store, and reports where the configuration may be more open than intended.
fn save_and_report_access(core: &Core) {
    let (config, problems) = (core.config(), &core.app().metrics.problems);
    let moderation = Arc::clone(&core.app().policy.current().moderation);
    problems
        .set(Condition::AccessWidened, access::save_at_startup(config, core.store(), &moderation));
    problems.set(Condition::MessagesPublic, access::public_messages_warning(config));
    problems.set(Condition::AppDataPrivate, kept_app_data_warning(config));
    let uploads = config.mirror.iter().filter_map(|mirror| mirrors::upload_warning(config, mirror));
    problems.set(Condition::PrivateEventsUploaded, uploads);
    let held = config.mirror.iter().filter_map(|mirror| mirrors::held_back_warning(config, mirror));
    problems.set(Condition::PrivateEventsHeldBack, held);
}

/// Raises the open file limit, caps the collectors' sockets to fit, and returns the client limit.
fn reserve_descriptors(config: &mut Config) -> usize {
    let has_collector = config.mirror.iter().any(Settings::is_collector);
    let upstreams = if has_collector { config.upstreams.sockets_max } else { 0 };
    let available = make_room_for_relay(config, upstreams);
    if has_collector {
        config.upstreams.sockets_max = available.upstreams.max(UPSTREAM_SOCKETS_MIN);
    }
    available.clients
}
