//! The handover protocol for zero-downtime upgrades. The old process spawns the new one with a
//! [`Channel`] as its standard input.
//!
//! ```text
//! old process                                     new process
//! serves                                          reads and checks all files, and the store's format
//!                              <---- Hello ----
//! suspends, closes the store
//!                              ---- Offer, sockets, connections ---->
//!                                                 opens the store, starts its threads
//!                              <---- ready ----
//! tells systemd                ----- go ------>
//!                                                 serves
//! ```
//!
//! The new process does not use a socket before "go". Until then the old one can end it and resume
//! the connections itself.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::{env, fs, thread};

use anyhow::{Context, anyhow, ensure};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use zeolite_plugin::close_descriptors_on_exec;

use super::ipc::Channel;
use super::setup::{Setup, check_state_files, check_store_format};
use crate::cluster::Identity;
use crate::config::{Config, UPGRADE_VARIABLE};
use crate::limits::{UPGRADE_HELLO_TIMEOUT, UPGRADE_OPEN_TIMEOUT};
use crate::server::suspend::SuspendedConn;
use crate::system::{identity, systemd};

/// The version of these messages and of [`ConnState`](crate::server::suspend::ConnState). A new field
/// with a default needs no new version.
const PROTOCOL_VERSION: u32 = 1;

/// A shell script that backgrounds its arguments with the same stdin and exits, so that systemd
/// adopts the process. systemd gives no shutdown grace period to a `MAINPID` that isn't its child.
const DETACH_SCRIPT: &str = r#"exec 3<&0; "$0" "$@" <&3 3<&- &"#;

#[derive(Serialize, Deserialize)]
struct Hello {
    protocol: u32,
    version: String,
    pid: u32,
}

#[derive(Serialize, Deserialize)]
struct HandoverOffer {
    listen: SocketAddr,
    metrics_addr: Option<SocketAddr>,
    db: PathBuf,
    has_control: bool,
    connections: usize,
}

#[derive(Serialize, Deserialize)]
struct TakeoverSignal {
    /// The old process stays alive for the supervisor to watch. The new one must then shut down
    /// when the old one closes the channel or is killed.
    stays: bool,
}

/// The listeners and connections that a process starts serving with.
pub(super) struct Handover {
    pub(super) listener: TcpListener,
    /// Where the old process served its metrics.
    pub(super) metrics_addr: Option<SocketAddr>,
    pub(super) control: Option<UnixListener>,
    pub(super) connections: Vec<SuspendedConn>,
}

/// The new process, as the old one sees it.
pub(super) struct Successor {
    /// The new process or, under systemd, the shell that launched it.
    pub(super) process: Child,
    pub(super) channel: Channel,
    pub(super) version: String,
    pub(super) pid: u32,
}

impl Successor {
    /// Re-executes our command line, and waits until the new process is ready for the sockets.
    pub(super) fn start() -> anyhow::Result<Self> {
        // Use `argv[0]`, because `current_exe` is the old binary even if a symlink was updated.
        let mut arguments = env::args_os();
        let program = arguments.next().context("cannot determine this binary's path")?;
        let (ours, theirs) = UnixStream::pair()?;
        let channel = Channel(ours);
        channel.set_timeout(UPGRADE_HELLO_TIMEOUT)?;
        let mut command = Command::new(&program);
        if systemd::is_supervisor() {
            command = Command::new("/bin/sh");
            command.args(["-c", DETACH_SCRIPT]).arg(&program);
        }
        close_descriptors_on_exec();
        command
            .args(arguments)
            .env(UPGRADE_VARIABLE, "1")
            .stdin(OwnedFd::from(theirs))
            // Use a new process group, so that terminal signals only reach it through us.
            .process_group(0);
        // If root started us, the new process needs root's files too. It switches users by itself.
        let mut process = identity::as_root(|| command.spawn())
            .with_context(|| format!("cannot run {}", program.display()))?;
        // `command` holds the child's end of the channel. Drop it to see EOF if the child exits.
        drop(command);
        if systemd::is_supervisor() {
            process.wait()?;
        }
        let mut successor = Self { process, channel, version: String::new(), pid: 0 };
        match successor.receive() {
            Ok(Hello { protocol: PROTOCOL_VERSION, version, pid }) => {
                Ok(Self { version, pid, ..successor })
            }
            Ok(Hello { version, .. }) => {
                Err(successor.abort(anyhow!("version {version} needs a restart")))
            }
            Err(error) => Err(successor.abort(error)),
        }
    }

    fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        self.channel.receive::<Result<T, String>>()?.map_err(anyhow::Error::msg)
    }

    /// Passes the sockets to the new process. On error they are untouched, and can be resumed.
    pub(super) fn hand_over(
        &mut self,
        config: &Config,
        listener: &TcpListener,
        metrics_addr: Option<SocketAddr>,
        control: Option<&UnixListener>,
        connections: &[SuspendedConn],
    ) -> anyhow::Result<()> {
        let channel = &mut self.channel;
        channel.send(&HandoverOffer {
            listen: config.listen,
            metrics_addr,
            db: config.db.clone(),
            has_control: control.is_some(),
            connections: connections.len(),
        })?;
        channel.send_descriptor(listener)?;
        control.map(|control| channel.send_descriptor(control)).transpose()?;
        for SuspendedConn { socket, state } in connections {
            channel.send_descriptor(socket)?;
            channel.send(state)?;
        }
        channel.set_timeout(UPGRADE_OPEN_TIMEOUT)?;
        self.receive::<()>()?;
        self.channel.send(&TakeoverSignal { stays: !systemd::is_supervisor() })?;
        if systemd::is_supervisor() {
            systemd::notify(&format!("MAINPID={}", self.pid));
        }
        Ok(())
    }

    /// Kills the new process, and returns `error` with added context.
    pub(super) fn abort(mut self, error: anyhow::Error) -> anyhow::Error {
        let group = Pid::from_child(&self.process);
        let _may_have_ended = (kill_process_group(group, Signal::KILL), self.process.wait());
        error.context("the new program did not start (see the relay's standard error)")
    }
}

/// The old process, as the new one sees it.
pub(super) struct Predecessor(Channel);

impl Predecessor {
    /// `None` unless an upgrade started this process.
    pub(super) fn find() -> anyhow::Result<Option<Self>> {
        if env::var_os(UPGRADE_VARIABLE).is_none() {
            return Ok(None);
        }
        let input = fs::File::from(io::stdin().as_fd().try_clone_to_owned()?);
        ensure!(
            input.metadata()?.file_type().is_socket(),
            "{UPGRADE_VARIABLE} is for the relay's own use; unset it"
        );
        Ok(Some(Self(Channel(OwnedFd::from(input).into()))))
    }

    /// Receives the old process's sockets. Clients are paused until [`Self::report_ready`].
    pub(super) fn take_over(&mut self, setup: &mut Setup) -> anyhow::Result<Handover> {
        let config = &mut setup.resolved.config;
        check_store_format(&config.db)?;
        check_state_files(config)?;
        let channel = &mut self.0;
        let (version, pid) = (env!("CARGO_PKG_VERSION").to_owned(), std::process::id());
        let hello = Hello { protocol: PROTOCOL_VERSION, version, pid };
        channel.send(&Ok::<_, String>(hello))?;
        let offer: HandoverOffer = channel.receive()?;
        let warnings = config.keep_restart_only_settings(offer.listen, &offer.db);
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        let listener = channel.receive_descriptor()?.into();
        let control = offer.has_control.then(|| channel.receive_descriptor()).transpose()?;
        let mut connections = Vec::new();
        for _ in 0..offer.connections {
            let socket = channel.receive_descriptor()?.into();
            connections.push(SuspendedConn { socket, state: channel.receive()? });
        }
        // `listen` or `db` was reset, so recheck. The old process can't read an error any earlier.
        if !warnings.is_empty() {
            identity::act_as_owner(&config.db)?;
            check_store_format(&config.db)?;
            setup.identity = Identity::load(config)?;
        }
        let control = control.map(Into::into);
        Ok(Handover { listener, metrics_addr: offer.metrics_addr, control, connections })
    }

    /// Reports readiness, and blocks until the old process gives up the sockets.
    pub(super) fn report_ready(&mut self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut socket = self.0.0.try_clone()?;
        self.0.send(&Ok::<_, String>(()))?;
        if self.0.receive::<TakeoverSignal>()?.stays {
            thread::Builder::new().name("predecessor".into()).spawn(move || {
                let _closed = socket.read_exact(&mut [0]);
                stop.cancel();
            })?;
        }
        Ok(())
    }

    pub(super) fn report_failure(&mut self, error: &anyhow::Error) {
        let _may_have_ended = self.0.send(&Err::<(), _>(format!("{error:#}")));
    }
}
