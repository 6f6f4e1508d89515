//! The control socket in the store's directory, through which commands reach a running relay.
//!
//! Only the relay's user and root may use it; both can write the store anyway. A connection carries
//! one request, and requests are answered one at a time. So a long import, which is many requests,
//! continues through a reload or an upgrade.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use zeolite_proto::{Event, EventId, EventParser, Outcome, Seq};

use super::channel::Channel;
use super::config_file::FileInUse;
use super::start_lock;
pub use crate::admin::{AccessSummary, Audience};
use crate::data_dir::access;
pub use crate::http::status::RelayStatus;
pub use crate::ingest::plugin::PolicyRefusal;
use crate::ingest::{Upstream, Verification};
pub use crate::metrics::problems::{Problem, Severity};
pub use crate::mirrors::summary::{CollectorSummary, MirrorSummary, UpstreamSummary};
use crate::server::Core;

const FILE: &str = "control.sock";

/// A reload before it in the queue takes a few seconds at most, unless it reads the whole store.
const STATUS_ANSWER_MAX: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Reload,
    Upgrade,
    Status,
    ConfigFile,
    /// A request of NIP-86.
    Admin(String),
    Import {
        events: Vec<Box<RawValue>>,
        is_trusted: bool,
    },
    Delete {
        seqs: Vec<u64>,
        archived: Vec<String>,
    },
}

/// The relay that runs on a store, for commands in other processes.
pub struct RunningRelay {
    dir: PathBuf,
}

impl RunningRelay {
    /// `None` if no relay runs on the store in `dir`.
    pub fn find(dir: &Path) -> anyhow::Result<Option<Self>> {
        use ErrorKind::{ConnectionRefused, NotADirectory, NotFound};
        match with_path(dir, UnixStream::connect) {
            Ok(_) => Ok(Some(Self { dir: dir.into() })),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | ConnectionRefused) => {
                Ok(None)
            }
            Err(error) => Err(error).with_context(|| {
                format!("cannot use {}; run this as the relay's user", dir.join(FILE).display())
            }),
        }
    }

    /// Whether a relay is starting on the store in `dir`, and [`Self::find`] does not find it yet.
    pub fn is_starting(dir: &Path) -> bool {
        start_lock::is_held(dir) && matches!(Self::find(dir), Ok(None))
    }

    /// Returns a report for the operator.
    pub fn reload(&self) -> anyhow::Result<String> {
        self.ask(&Request::Reload)
    }

    /// Returns a report for the operator.
    pub fn upgrade(&self) -> anyhow::Result<String> {
        // An earlier release tells neither its store nor its successor that it is private.
        let in_force = self.status().ok().and_then(|status| status.access);
        if in_force.is_some_and(|in_force| in_force.read == Audience::Members) {
            access::remember_members_only(&self.dir)?;
        }
        self.ask(&Request::Upgrade)
    }

    /// Fails if the relay does not answer in time, or is of a release without this request.
    pub fn status(&self) -> anyhow::Result<RelayStatus> {
        self.ask_in_time(&Request::Status)
    }

    /// Says why this configuration file has no effect on the relay, and names the file in use. `None` if
    /// the relay reads this one. Fails as [`Self::status`] does.
    pub fn config_file_mismatch(&self, file: &Path) -> anyhow::Result<Option<String>> {
        Ok(self.ask_in_time::<FileInUse>(&Request::ConfigFile)?.mismatch(file))
    }

    /// Returns the result of a request of NIP-86.
    pub fn administer(&self, request: String) -> anyhow::Result<Value> {
        self.ask(&Request::Admin(request))
    }

    /// Returns when the events are on disk or refused. The relay verifies signatures unless
    /// `is_trusted`, and applies bans but no other rule.
    pub fn import(&self, events: &[Event], is_trusted: bool) -> anyhow::Result<Vec<Outcome>> {
        let events = events.iter().map(|event| serde_json::from_slice(event.json()));
        self.ask(&Request::Import { events: events.collect::<Result<_, _>>()?, is_trusted })
    }

    /// Returns when these stored and archived events are gone from the disk.
    pub fn delete(&self, seqs: &[Seq], archived: &[EventId]) -> anyhow::Result<()> {
        let seqs = seqs.iter().map(|seq| seq.0).collect();
        self.ask(&Request::Delete {
            seqs,
            archived: archived.iter().map(EventId::to_string).collect(),
        })
    }

    fn ask<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        exchange(self.connect()?, request)
    }

    fn ask_in_time<T: DeserializeOwned>(&self, request: &Request) -> anyhow::Result<T> {
        let channel = self.connect()?;
        channel.set_timeout(STATUS_ANSWER_MAX)?;
        exchange(channel, request)
    }

    fn connect(&self) -> anyhow::Result<Channel> {
        let socket = with_path(&self.dir, UnixStream::connect);
        socket.map(Channel).context("the relay has stopped; run the command again")
    }
}

fn exchange<T: DeserializeOwned>(mut channel: Channel, request: &Request) -> anyhow::Result<T> {
    channel.send(request)?;
    channel.receive::<Result<T, String>>()?.map_err(anyhow::Error::msg)
}

/// The path of a socket may have about 100 bytes. Linux has a short name for an open directory.
fn with_path<T>(dir: &Path, open: fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    match open(dir.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => {
            let dir = File::open(dir)?;
            open(format!("/proc/self/fd/{}/{FILE}", dir.as_raw_fd()).into())
        }
        opened => opened,
    }
}

/// The caller must hold the store. A relay can serve without the socket, so an error is only logged.
pub(super) fn listen(dir: &Path) -> Option<UnixListener> {
    remove(dir);
    let listener = with_path(dir, UnixListener::bind).and_then(|listener| {
        fs::set_permissions(dir.join(FILE), Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    let what = "cannot be created: commands will not find this relay";
    listener.inspect_err(|error| tracing::warn!(%error, "{FILE} {what}")).ok()
}

pub(super) fn remove(dir: &Path) {
    let _there_is_none = fs::remove_file(dir.join(FILE));
}

/// The events take turns with those of clients, and reach live subscriptions.
pub(super) fn import(
    core: &Core,
    events: &[Box<RawValue>],
    is_trusted: bool,
) -> anyhow::Result<Vec<Outcome>> {
    let mut parser = EventParser::new();
    let events = events.iter().map(|json| parser.parse(json.get())).collect::<Result<_, _>>()?;
    let source = Arc::new(Upstream::import());
    let verification = Verification::unless(is_trusted);
    let outcomes = async {
        core.app().ingest.submit_mirrored(events, verification, &source, None).await.all().await
    };
    let _import = core.app().journal.as_ref().map(|journal| journal.begin_import());
    let outcomes = core.runtime().block_on(core.failed.run_until_cancelled(outcomes));
    outcomes.flatten().context("the store takes no changes")
}
