//! The relay as a process: signals, commands, reloads and upgrades.
//!
//! Reloads and upgrades work the same way: suspend the connections, stop the relay, start a new
//! one, and resume the connections there. In an upgrade, the new relay runs in a new process. If it
//! fails to start, this process rolls back to its previous configuration. Sockets stay open
//! throughout, so clients only notice a pause. Mirrors survive a reload if the store stays open.
//!
//! Files are read and checked before suspending, and a rollback needs none of them; see `setup`.

mod commands;
mod config_file;
pub(crate) mod control;
mod handover;
mod ipc;
pub(crate) mod job;
pub(crate) mod mirror_process;
mod setup;
pub(crate) mod signals;
mod start_lock;
pub(crate) mod store_loan;
pub(crate) mod temporary;

use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use crossbeam_channel::bounded;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tokio::runtime::{Handle, Runtime};
use tokio::signal::unix::{self, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use zeolite_proto::Seq;

use self::commands::{ControlClient, ControlServer};
use self::config_file::{ActiveConfigFile, unused_file_warning};
use self::control::{ControlSocket, RelayStatus, Request};
use self::handover::{Handover, Predecessor, Successor};
use self::setup::{Setup, check_state_files, check_store_file};
use self::signals::stop_on_signal;
use self::start_lock::StartLock;
use self::temporary::{Lifetime, Temporary};
use crate::config::{Config, Resolved};
use crate::data_dir::crash_marker::CrashMarker;
use crate::data_dir::forwarding;
use crate::data_dir::{access, store_options, with_kept_app_data};
use crate::http::accept::{Tls, listen};
use crate::http::metrics_port::MetricsPort;
use crate::http::tls::TlsTasks;
use crate::instance::Relay;
use crate::limits::{REOPEN_ATTEMPTS, REOPEN_RETRY_DELAY};
use crate::metrics::problems::Condition;
use crate::mirrors::{JobRequest, MirrorSet};
use crate::server::suspend::SuspendedConn;
use crate::server::{Core, InheritedState, OpenStore, supervisor};
use crate::system::log::Log;
use crate::system::memory::{release_free_memory, tune_allocator};
use crate::system::{permissions, systemd};
use crate::upkeep::retention::size_limit::SizeUsage;

/// A callback that rereads the configuration.
pub type Loader<'a> = &'a dyn Fn() -> anyhow::Result<Resolved>;

/// Runs a relay until SIGTERM or SIGINT, then shuts down gracefully. A second signal exits
/// immediately.
///
/// This takes over the process's signals, `tracing` subscriber and allocator settings. To embed a
/// relay in an application, use [`start`](crate::start).
///
/// # Errors
///
/// Fails if the store or listen address cannot be opened, or if a relay thread panics. After a
/// crash it checks the store first, and fails if it is corrupt.
pub fn serve(resolved: Resolved, load: Loader<'_>) -> anyhow::Result<()> {
    if Handle::try_current().is_err() {
        return serve_on_this_thread(resolved, load);
    }
    // Serve on a thread outside the caller's runtime. `load` isn't `Send`, so proxy calls to it.
    let (ask, asked) = bounded(0);
    let (answer, answered) = bounded(0);
    let load_there = move || {
        ask.send(())?;
        answered.recv()?
    };
    let answer_loads = move || {
        for () in asked {
            let _has_ended = answer.send(load());
        }
    };
    supervisor::on_other_thread(move || serve_on_this_thread(resolved, &load_there), answer_loads)
}

fn serve_on_this_thread(resolved: Resolved, load: Loader<'_>) -> anyhow::Result<()> {
    tune_allocator(crate::config::usable_memory::bytes());
    let mut predecessor = Predecessor::find()?;
    let service = Service::start(resolved, load, predecessor.as_mut(), None);
    if let (Err(error), Some(predecessor)) = (&service, &mut predecessor) {
        predecessor.report_failure(error);
    }
    service?.run()
}

/// The parts of a process that outlive a reload.
struct Service<'a> {
    /// Dropped before the relay, whose threads cannot end while mirrors refer to it.
    mirrors: MirrorSet,
    /// `None` while connections are suspended, and if no relay could be started afterwards.
    relay: Option<Relay>,
    /// The new process, after a successful upgrade.
    successor: Option<Successor>,
    setup: Rc<Setup>,
    load: Loader<'a>,
    listener: TcpListener,
    addr: SocketAddr,
    metrics_port: MetricsPort,
    /// The control socket. `None` if the store's file system doesn't support Unix sockets.
    control: Option<UnixListener>,
    commands: ControlServer,
    inherited: InheritedState,
    crash_marker: CrashMarker,
    lifetime: Lifetime,
    stop: CancellationToken,
    hangups: unix::Signal,
    tls: TlsTasks,
    /// Runs signal handlers, the control socket and TLS tasks.
    runtime: Runtime,
    log: Log,
}

enum Input {
    Stop,
    Hangup,
    Command(ControlClient, anyhow::Result<Request>),
    /// A thread has panicked, or the store must be opened again.
    Failure,
    /// This node has adopted private kinds from its cluster.
    NewPrivateKinds,
}

impl<'a> Service<'a> {
    fn start(
        resolved: Resolved,
        load: Loader<'a>,
        mut predecessor: Option<&mut Predecessor>,
        temporary: Option<Temporary>,
    ) -> anyhow::Result<Self> {
        let log = Log::start(&resolved.config)?;
        let start_lock = StartLock::take(&resolved.config.db);
        let (version, pid) = (env!("CARGO_PKG_VERSION"), std::process::id());
        tracing::info!(db = %resolved.config.db.display(), version, pid, "starting");
        let has_file = temporary.is_none() && resolved.file().is_some();
        if let Some(warning) = unused_file_warning(&resolved).filter(|_| has_file) {
            tracing::warn!("{warning}");
        }
        let runtime = supervisor::runtime("service", None).context("start the runtime")?;
        let hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
        let crash_marker = CrashMarker::watch(&resolved.config.db);
        let has_store = resolved.config.db.join(zeolite_store::DATA_FILE).exists();
        let long_start =
            (has_store && predecessor.is_none()).then(|| systemd::extend_start_timeout(&runtime));
        // Skip the check during an upgrade: the store is in use, and clients would have to wait.
        if predecessor.is_none() {
            store_loan::await_return(&resolved.config.db);
            crash_marker.check_store()?;
        }
        let mut setup = Setup::load(resolved, &runtime)?;
        let (lifetime, stop, bound) = match temporary {
            Some(Temporary { stop, listener }) => (Lifetime::Temporary, stop, Some(listener)),
            None => (Lifetime::Permanent, CancellationToken::new(), None),
        };
        let Handover { listener, metrics_addr, control, connections } = match &mut predecessor {
            Some(predecessor) => predecessor.take_over(&mut setup)?,
            None => Handover {
                listener: bound.map_or_else(|| listen(setup.config().listen), Ok)?,
                metrics_addr: None,
                control: None,
                connections: Vec::new(),
            },
        };
        let mut service = Self {
            mirrors: MirrorSet::default(),
            relay: None,
            successor: None,
            addr: listener.local_addr().context("cannot get the listen address")?,
            metrics_port: MetricsPort::with_default(metrics_addr),
            inherited: InheritedState::default(),
            crash_marker,
            lifetime,
            stop,
            tls: TlsTasks::new(runtime.handle()),
            setup: Rc::new(setup),
            load,
            listener,
            control,
            commands: ControlServer::default(),
            hangups,
            runtime,
            log,
        };
        let relay = service.open_with_current_setup(&mut None);
        let relay = relay.map_err(|error| service.crash_marker.explain_failed_start(error))?;
        // Bind only now, because only the store's lock holder may replace the control socket.
        service.control =
            service.control.or_else(|| ControlSocket::Relay.listen(&service.setup.config().db));
        drop(start_lock);
        if lifetime == Lifetime::Permanent {
            stop_on_signal(&service.runtime, service.stop.clone())?;
        }
        drop(long_start);
        match predecessor {
            Some(predecessor) => predecessor.report_ready(service.stop.clone())?,
            None => systemd::notify("READY=1"),
        }
        service.resume(relay, connections);
        if cfg!(debug_assertions) {
            tracing::info!(
                "this is a development build; to deploy or measure, use `cargo install`"
            );
        }
        let (addr, scheme) = (service.addr, service.setup.config().tls.scheme());
        tracing::info!(%addr, "listening on {scheme}://{addr}");
        Ok(service)
    }

    /// Opens a relay from `setup`. See [`Relay::open`] for how `store` is used.
    fn open(
        &mut self,
        setup: &Setup,
        inherited: InheritedState,
        store: &mut Option<OpenStore>,
    ) -> anyhow::Result<Relay> {
        if store.is_none() {
            // Mirrors hold the store open, and LMDB cannot be opened twice in one process.
            self.mirrors.stop();
        }
        let config = setup.config().clone();
        let prepare_mirrors = |core: &Core, share| self.mirrors.update(core, &setup.mirrors, share);
        Relay::open(
            config,
            setup.identity.clone(),
            &self.listener,
            &mut self.metrics_port,
            store,
            inherited,
            prepare_mirrors,
        )
    }

    /// Opens a relay with the current in-memory configuration and policy.
    fn open_with_current_setup(&mut self, store: &mut Option<OpenStore>) -> anyhow::Result<Relay> {
        let setup = Rc::clone(&self.setup);
        self.open(&setup, self.inherited.clone(), store)
    }

    /// Retries [`Self::open_with_current_setup`], because a killed process or a leftover task
    /// may briefly still hold the store.
    fn reopen(&mut self, mut store: Option<OpenStore>) -> anyhow::Result<Relay> {
        for _ in 1..REOPEN_ATTEMPTS {
            if let Ok(relay) = self.open_with_current_setup(&mut store) {
                return Ok(relay);
            }
            std::thread::sleep(REOPEN_RETRY_DELAY);
        }
        self.open_with_current_setup(&mut store)
    }

    fn resume(&mut self, mut relay: Relay, connections: Vec<SuspendedConn>) {
        let certificate = self.setup.certificate.clone();
        let tls = certificate.map(|certificate| Tls { certificate, tasks: self.tls.clone() });
        self.report_unused_file(&relay);
        relay.serve(connections, tls);
        self.mirrors.resume(&relay.core);
        self.inherited.policy = Some(Arc::clone(&relay.core.app().policy));
        self.inherited.ephemeral_cache.clone_from(&relay.core.app().ephemeral_cache);
        self.metrics_port.previous = relay.http.addrs.metrics;
        self.relay = Some(relay);
    }

    fn suspend(&mut self) -> anyhow::Result<(Vec<SuspendedConn>, Option<OpenStore>, Instant)> {
        let mut core = self.relay.take().context("the relay has stopped")?.stop_accepting();
        let start = Instant::now();
        self.mirrors.pause();
        let (connections, store) = core.suspend();
        Ok((connections, store, start))
    }

    /// Resumes the connections with the previous configuration, and returns `error`.
    fn roll_back(
        &mut self,
        connections: Vec<SuspendedConn>,
        store: Option<OpenStore>,
        error: anyhow::Error,
    ) -> anyhow::Error {
        match self.reopen(store) {
            Ok(relay) => {
                self.resume(relay, connections);
                error
            }
            Err(again) => again.context(format!("{error:#}; the rollback failed too")),
        }
    }

    fn run(mut self) -> anyhow::Result<()> {
        while let Some(relay) = &self.relay {
            let input = self.runtime.block_on(async {
                tokio::select! {
                    biased;
                    () = self.stop.cancelled() => Input::Stop,
                    () = relay.core.failed.cancelled() => Input::Failure,
                    () = relay.core.has_new_private_kinds.cancelled() => Input::NewPrivateKinds,
                    _ = self.hangups.recv() => Input::Hangup,
                    (caller, request) = self.commands.next(self.control.as_ref()) => {
                        Input::Command(caller, request)
                    }
                }
            });
            match input {
                Input::Stop => {
                    tracing::info!("stopping; a second signal stops at once");
                    systemd::notify("STOPPING=1");
                    ControlSocket::Relay.remove(&self.setup.config().db);
                    self.mirrors.stop();
                    drop((self.listener, self.metrics_port));
                    let store = relay.core.store().clone();
                    self.relay = None;
                    forwarding::pause(&store);
                    tracing::info!("stopped");
                    return Ok(());
                }
                Input::Failure => {
                    if !relay.core.store().must_reopen() {
                        self.crash_marker.set();
                        bail!("a thread of the relay panicked; see the log");
                    }
                    tracing::warn!("the disk failed; opening the store again");
                    self.mirrors.stop();
                    self.relay = None;
                    let relay = self.reopen(None)?;
                    self.resume(relay, Vec::new());
                }
                Input::NewPrivateKinds => {
                    self.mirrors.stop();
                    let (connections, store, _) = self.suspend()?;
                    drop(store);
                    let relay = self.reopen(None)?;
                    self.resume(relay, connections);
                }
                Input::Hangup if self.lifetime == Lifetime::Temporary => self.stop.cancel(),
                Input::Hangup => _ = self.run_and_log("reload", Self::reload),
                Input::Command(caller, Ok(Request::Mirror(job))) => self.start_job(&job, caller),
                Input::Command(caller, request) => {
                    let answer = request.and_then(|request| self.handle_request(request));
                    self.runtime.block_on(caller.respond(answer, &self.stop));
                }
            }
        }
        self.linger_after_upgrade()
    }

    fn start_job(&mut self, request: &JobRequest, caller: ControlClient) {
        let Some(relay) = &self.relay else { return };
        match self.mirrors.prepare_job(&relay.core, request) {
            Ok(prepared) => {
                let Ok(socket) = caller.into_std() else { return };
                self.mirrors.start_job(prepared, |job| job::serve(job, socket));
            }
            Err(error) => self.runtime.block_on(caller.respond(Err(error), &self.stop)),
        }
    }

    fn handle_request(&mut self, request: Request) -> anyhow::Result<serde_json::Value> {
        let relay = self.relay.as_ref().context("the relay has stopped")?;
        Ok(match request {
            Request::Reload => json!(self.run_and_log("reload", Self::reload)?),
            Request::Upgrade => json!(self.run_and_log("upgrade", Self::upgrade)?),
            Request::Status => json!(self.status(relay)),
            Request::ConfigFile => json!(ActiveConfigFile::of(&self.setup.resolved)),
            Request::Admin(body) => relay.http.admin.handle_local(&body)?,
            Request::Import { events, is_trusted, run } => {
                json!(control::import(&relay.core, &events, is_trusted, run)?)
            }
            Request::Delete { seqs, archived, filters, audit } => {
                let seqs = seqs.into_iter().map(Seq).collect();
                relay.http.admin.delete(seqs, &archived, filters.as_deref())?;
                json!(audit.map(|entry| relay.http.admin.audit_deletion(*entry).is_ok()))
            }
            Request::Mirror(_) => bail!("a mirror job has no single response"),
        })
    }

    fn status(&self, relay: &Relay) -> RelayStatus {
        self.report_unused_file(relay);
        let mut status = relay.http.status(relay.core.app());
        status.mirrors.extend(self.mirrors.job_summaries());
        status.policy_refusals = relay.core.inherited().policy_refusals.list();
        if self.lifetime == Lifetime::Permanent && self.setup.resolved.is_from_file() {
            let checked = (self.load)().and_then(|file| {
                status.unapplied_settings = file.differences_from(&self.setup.resolved);
                access::check(&file.config, relay.core.store())
            });
            status.config_error = checked.err().map(|error| format!("{error:#}"));
        }
        status
    }

    /// Reports an unused `relay.toml`, unless we have our own file: it may then be another relay's.
    fn report_unused_file(&self, relay: &Relay) {
        let resolved = &self.setup.resolved;
        let lacks_file = self.lifetime == Lifetime::Permanent && resolved.file().is_none();
        let warning = lacks_file.then(|| unused_file_warning(resolved)).flatten();
        relay.core.app().metrics.problems.set(Condition::ConfigFileUnused, warning);
    }

    /// Runs a reload or an upgrade, and logs its result.
    fn run_and_log(
        &mut self,
        name: &str,
        change: fn(&mut Self) -> anyhow::Result<String>,
    ) -> anyhow::Result<String> {
        let result = change(self).with_context(|| match self.relay {
            Some(_) => format!("the {name} failed, and the relay runs as before"),
            None => format!("the {name} failed, and the relay has stopped"),
        });
        let result =
            result.map_err(|error| permissions::explain(error, Some(&self.setup.config().db)));
        match &result {
            Ok(report) => report.lines().for_each(|line| tracing::info!("{line}")),
            Err(error) => tracing::warn!("{error:#}"),
        }
        result
    }

    /// Reloads the configuration, and returns a human-readable report.
    fn reload(&mut self) -> anyhow::Result<String> {
        let mut resolved = (self.load)()?;
        let mut report = resolved.warnings.clone();
        let old = self.setup.config();
        report.extend(resolved.config.keep_restart_only_settings(old.listen, &old.db));
        let running = self.relay.as_ref().context("the relay has stopped")?;
        access::check(&resolved.config, running.core.store())?;
        report.extend(self.eviction_warning(&resolved.config));
        let setup = Setup::load(resolved, &self.runtime)?;
        let config = setup.config();
        check_state_files(config)?;
        // Test-bind the new metrics address, unless the running relay holds that port.
        if let Some(addr) = config.metrics.listen
            && self.metrics_port.previous.is_none_or(|old| old.port() != addr.port())
        {
            MetricsPort::default().listen(addr)?;
        }
        check_store_file(&config.db)?;
        // Check the log file last, because doing so creates it.
        Log::check(config)?;
        let in_force = with_kept_app_data(config, Some(running.core.store()));
        let keeps_store = store_options(&in_force) == store_options(running.core.config());

        if !keeps_store {
            // Stop the mirrors before suspending, so that clients don't wait for them.
            self.mirrors.stop();
        }
        let (connections, store, start) = self.suspend()?;
        let mut store = store.filter(|_| keeps_store);
        let inherited = InheritedState { policy: None, ..self.inherited.clone() };
        let relay = match self.open(&setup, inherited, &mut store) {
            Ok(relay) => relay,
            Err(error) => {
                let store = store.filter(|_| keeps_store);
                return Err(self.roll_back(connections, store, error));
            }
        };
        self.report_unused_file(&relay);
        report.extend(relay.core.app().metrics.problems.warnings());
        let changed = setup.resolved.changed_since(&self.setup.resolved).join(", ");
        let changed = if changed.is_empty() { "no setting" } else { &changed };
        report
            .push(format!("reloaded; changed: {changed}; {}", describe_pause(&connections, start)));
        self.log.configure(config);
        self.setup = Rc::new(setup);
        self.resume(relay, connections);
        Ok(report.join("\n"))
    }

    /// Hands all connections to a new process, and returns a human-readable report.
    fn upgrade(&mut self) -> anyhow::Result<String> {
        ensure!(self.lifetime == Lifetime::Permanent, temporary::NO_UPGRADE_ERROR);
        check_store_file(&self.setup.config().db)?;
        let warning = (self.load)().ok().and_then(|new| self.eviction_warning(&new.config));
        let mut successor = Successor::start()?;
        self.mirrors.stop();
        let (connections, store, start) = self.suspend()?;
        drop(store);
        self.metrics_port.close();
        let (config, control) = (self.setup.config(), self.control.as_ref());
        let metrics_addr = self.metrics_port.previous;
        let handed =
            successor.hand_over(config, &self.listener, metrics_addr, control, &connections);
        if let Err(error) = handed {
            // Kill the new process, so that it releases the store.
            let error = successor.abort(error);
            return Err(self.roll_back(connections, None, error));
        }
        let Successor { version, pid, .. } = &successor;
        let report = format!(
            "upgraded to version {version}, process {pid}; {}",
            describe_pause(&connections, start)
        );
        self.successor = Some(successor);
        Ok(warning.into_iter().chain([report]).collect::<Vec<_>>().join("\n"))
    }

    /// Says how much will be evicted, if `new` changes the retention so that the store won't fit.
    fn eviction_warning(&self, new: &Config) -> Option<String> {
        let retention = new.rules().retention;
        if retention == self.setup.config().rules().retention {
            return None;
        }
        let usage = SizeUsage::of(self.relay.as_ref()?.core.store(), &retention).ok()??;
        Some(format!("warning: {}", usage.excess_warning()?))
    }

    /// Runs the old process after an upgrade, terminating TLS for its remaining connections.
    /// Supervisors other than systemd would treat our exit as the relay's, so under them we stay
    /// alive and forward signals to the new process.
    fn linger_after_upgrade(mut self) -> anyhow::Result<()> {
        let successor = self.successor.context("the relay could not start again; see the log")?;
        drop((self.listener, self.control, self.commands, self.inherited));
        release_free_memory();
        let mut process = successor.process;
        let pid =
            Pid::from_raw(successor.pid.cast_signed()).context("the new process has no PID")?;
        if systemd::is_supervisor() {
            // Forward a stop signal that arrived during the upgrade.
            if self.stop.is_cancelled() {
                kill_process(pid, Signal::TERM)?;
            }
            self.runtime.block_on(self.stop.run_until_cancelled(self.tls.ended()));
            return Ok(());
        }
        let mut ended = self.runtime.spawn_blocking(move || process.wait());
        let status = self.runtime.block_on(async {
            loop {
                tokio::select! {
                    status = &mut ended => return status,
                    _ = self.hangups.recv() => { _ = kill_process(pid, Signal::HUP) }
                    () = self.stop.cancelled() => break,
                }
            }
            successor.channel.close();
            ended.await
        })??;
        ensure!(status.success(), "the upgraded relay ended with {status}");
        Ok(())
    }
}

fn describe_pause(connections: &[SuspendedConn], start: Instant) -> String {
    format!("{} connections paused for {} ms", connections.len(), start.elapsed().as_millis())
}
