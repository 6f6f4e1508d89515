//! The control socket in the store's directory, through which commands reach a running relay.
//!
//! Only the relay's user and root may use it; both can write the store anyway. A connection carries
//! one request, and requests are answered one at a time. So a long import, which is many requests,
//! continues through a reload or an upgrade. Only a mirror job keeps its connection; see `job`.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use zeolite_proto::{Event, EventId, EventParser, Filter, Outcome, Seq};
use zeolite_store::inherit_owner;

use super::config_file::ActiveConfigFile;
use super::ipc::Channel;
use super::start_lock;
pub use crate::admin::{AccessSummary, Audience};
use crate::conn::log::summarize_filters;
use crate::data_dir::audit::AuditEntry;
pub use crate::http::status::RelayStatus;
pub use crate::ingest::plugin::PolicyRefusal;
use crate::ingest::{LoadSource, Upstream, Verification};
pub use crate::metrics::problems::{Problem, Severity};
use crate::mirrors::JobRequest;
pub use crate::mirrors::summary::{CollectorSummary, MirrorSummary, UpstreamSummary};
use crate::server::Core;
use crate::system::identity::connect_in_store;

/// Timeout for `status`. A reload queued ahead of it takes seconds, unless it scans the store.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Reload,
    Upgrade,
    Status,
    ConfigFile,
    /// A NIP-86 request, as JSON.
    Admin(String),
    Import {
        events: Vec<Box<RawValue>>,
        is_trusted: bool,
        /// Identifies the run of `import`, whose requests are one load.
        run: u64,
    },
    Delete {
        seqs: Vec<u64>,
        archived: Vec<EventId>,
        /// The filters that selected the events, for the log.
        filters: Option<String>,
        audit: Option<Box<AuditEntry>>,
    },
    Mirror(Box<JobRequest>),
}

/// A control socket client for the relay that is running on a store.
pub struct RunningRelay {
    dir: PathBuf,
}

impl RunningRelay {
    /// `None` if no relay runs on the store in `dir`.
    pub fn find(dir: &Path) -> anyhow::Result<Option<Self>> {
        Ok(ControlSocket::Relay.is_listening(dir)?.then(|| Self { dir: dir.into() }))
    }

    /// Whether a relay is starting on the store in `dir`, and [`Self::find`] does not find it yet.
    pub fn is_starting(dir: &Path) -> bool {
        start_lock::is_held(dir) && matches!(Self::find(dir), Ok(None))
    }

    /// Makes the relay reload its configuration, and returns a human-readable report.
    pub fn reload(&self) -> anyhow::Result<String> {
        self.send_request(&Request::Reload)
    }

    /// Performs a zero-downtime upgrade, and returns a human-readable report.
    pub fn upgrade(&self) -> anyhow::Result<String> {
        self.send_request(&Request::Upgrade)
    }

    /// Fetches the relay's status. Fails on a timeout.
    pub fn status(&self) -> anyhow::Result<RelayStatus> {
        ControlSocket::Relay.request_with_timeout(&self.dir, &Request::Status)
    }

    /// Says why this configuration file has no effect on the relay, and names the file in use. `None` if
    /// the relay reads this one. Fails as [`Self::status`] does.
    pub fn config_file_mismatch(&self, file: &Path) -> anyhow::Result<Option<String>> {
        let in_use: ActiveConfigFile =
            ControlSocket::Relay.request_with_timeout(&self.dir, &Request::ConfigFile)?;
        Ok(in_use.mismatch(file))
    }

    /// Executes a NIP-86 request, and returns its result.
    pub fn administer(&self, request: String) -> anyhow::Result<Value> {
        self.send_request(&Request::Admin(request))
    }

    /// Imports events, blocking until each is committed or rejected. The relay verifies signatures
    /// unless `is_trusted`, and applies bans but no other rules.
    pub fn import(
        &self,
        events: &[Event],
        is_trusted: bool,
        run: u64,
    ) -> anyhow::Result<Vec<Outcome>> {
        let events = events.iter().map(|event| serde_json::from_slice(event.json()));
        self.send_request(&Request::Import {
            events: events.collect::<Result<_, _>>()?,
            is_trusted,
            run,
        })
    }

    /// Removes stored and archived events, blocking until that is committed. The relay logs the
    /// filters that selected them, and adds `audit` to its audit log. Returns false if that failed.
    pub fn delete(
        &self,
        filters: &[Filter],
        seqs: &[Seq],
        archived: &[EventId],
        audit: &AuditEntry,
    ) -> anyhow::Result<bool> {
        let seqs = seqs.iter().map(|seq| seq.0).collect();
        let is_recorded: Value = self.send_request(&Request::Delete {
            seqs,
            archived: archived.to_vec(),
            filters: (!filters.is_empty()).then(|| summarize_filters(filters)),
            audit: Some(Box::new(audit.clone())),
        })?;
        Ok(is_recorded == true)
    }

    fn send_request<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        exchange(ControlSocket::Relay.connect(&self.dir)?, request)
    }
}

fn exchange<T: DeserializeOwned>(mut channel: Channel, request: &Request) -> anyhow::Result<T> {
    channel.send(request)?;
    channel.receive::<Result<T, String>>()?.map_err(anyhow::Error::msg)
}

/// The kind of process that listens on a control socket.
#[derive(Clone, Copy)]
pub(super) enum ControlSocket {
    Relay,
    Mirror,
}

impl ControlSocket {
    fn file(self) -> &'static str {
        match self {
            Self::Relay => "control.sock",
            Self::Mirror => "mirror.sock",
        }
    }

    fn owner(self) -> &'static str {
        match self {
            Self::Relay => "relay",
            Self::Mirror => "mirror",
        }
    }

    pub(super) fn is_listening(self, dir: &Path) -> anyhow::Result<bool> {
        use ErrorKind::{ConnectionRefused, NotADirectory, NotFound};
        match self.with_path(dir, connect_in_store) {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | ConnectionRefused) => {
                Ok(false)
            }
            Err(error) => Err(error).with_context(|| {
                let path = dir.join(self.file());
                format!("cannot use {}; run this as the {}'s user", path.display(), self.owner())
            }),
        }
    }

    pub(super) fn request_with_timeout<T: DeserializeOwned>(
        self,
        dir: &Path,
        request: &Request,
    ) -> anyhow::Result<T> {
        let channel = self.connect(dir)?;
        channel.set_timeout(STATUS_TIMEOUT)?;
        exchange(channel, request)
    }

    pub(super) fn connect(self, dir: &Path) -> anyhow::Result<Channel> {
        let socket = self.with_path(dir, connect_in_store).map(Channel);
        socket.with_context(|| format!("the {} has stopped; run the command again", self.owner()))
    }

    /// Calls `open` on the socket's path, going via `/proc/self/fd` if it exceeds the ~100-byte
    /// limit.
    fn with_path<T>(self, dir: &Path, open: fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
        match open(dir.join(self.file())) {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {
                let dir = File::open(dir)?;
                open(format!("/proc/self/fd/{}/{}", dir.as_raw_fd(), self.file()).into())
            }
            opened => opened,
        }
    }

    /// Binds the socket; the caller must hold the store's lock. Failure is logged, and not fatal.
    pub(super) fn listen(self, dir: &Path) -> Option<UnixListener> {
        self.remove(dir);
        let file = self.file();
        let listener = self.with_path(dir, UnixListener::bind).and_then(|listener| {
            fs::set_permissions(dir.join(file), Permissions::from_mode(0o600))?;
            inherit_owner(&dir.join(file));
            listener.set_nonblocking(true)?;
            Ok(listener)
        });
        let what = format!("cannot be created: commands will not find this {}", self.owner());
        listener.inspect_err(|error| tracing::warn!(%error, "{file} {what}")).ok()
    }

    pub(super) fn remove(self, dir: &Path) {
        let _there_is_none = fs::remove_file(dir.join(self.file()));
    }
}

/// Imports events through the ingest queue, which is shared fairly and feeds live subscriptions.
pub(super) fn import(
    core: &Core,
    events: &[Box<RawValue>],
    is_trusted: bool,
    run: u64,
) -> anyhow::Result<Vec<Outcome>> {
    let mut parser = EventParser::new();
    let events = events.iter().map(|json| parser.parse(json.get())).collect::<Result<_, _>>()?;
    let load_source = LoadSource::import(run);
    core.app().prepare_load(&load_source);
    let source = Arc::new(Upstream::import().with_load_source(Some(load_source)));
    let verification = Verification::from_trust(is_trusted);
    let outcomes = async {
        core.app().ingest.submit_mirrored(events, verification, &source, None).await.all().await
    };
    let _import = core.app().journal.as_ref().map(|journal| journal.begin_import());
    let outcomes = core.runtime().block_on(core.failed.run_until_cancelled(outcomes));
    outcomes.flatten().context("the store is not accepting changes")
}
