//! A job is a mirror that a command runs inside the relay, for as long as that command waits for it.
//!
//! It reaches the store as a `[[mirror]]` table does. Unlike a table, it has a connection pool of
//! its own, so that it syncs all of its upstreams even on a cluster node. Uploads to one relay share
//! a rate limiter throughout the process.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{
    Budget, Connector, End, Environment, Fact, Mirror, Pool, Progress, Settings, Summary, Target,
    Verdict,
};
use zeolite_proto::Kind;
use zeolite_settings::{Table, Value};
use zeolite_store::{Durability, Store};

use super::core_link::CoreLink;
use super::setup::{Dialer, probe_plugins};
use super::{MirrorStatus, MirroredStore, UploadView, upload_warning};
use crate::config::Config;
use crate::data_dir::access;
use crate::data_dir::secret_key::SecretKey;
use crate::limits::UPSTREAM_SOCKETS_MIN;
use crate::server::Core;
use crate::system::descriptors::make_room_for_relay;

/// Describes a job. It holds the caller's key and proxy credentials, so it must never be logged.
#[derive(Clone, Serialize, Deserialize)]
pub struct JobRequest {
    /// The settings that were given, by their names in a `[[mirror]]` table.
    values: BTreeMap<String, Value>,
    once: bool,
    /// The contents of `auth_key_file`.
    key: Option<String>,
    environment: Environment,
    /// The caller's process id, for `status` and the log.
    process: u32,
}

impl JobRequest {
    /// Describes the mirror that `values` define and `settings` is the result of. Reads its key file,
    /// the certificates in `ca` and the proxy variables, which the relay may not have access to.
    pub fn new(
        values: BTreeMap<String, Value>,
        settings: &Settings,
        ca: Option<&Path>,
    ) -> anyhow::Result<Self> {
        let key = settings.auth_key_file.as_deref().map(SecretKey::read_private).transpose()?;
        Ok(Self {
            values,
            once: settings.once,
            key: key.map(|key| key.to_hex()),
            environment: Environment::capture(ca)?,
            process: std::process::id(),
        })
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let mut settings = Settings { once: self.once, ..Settings::default() };
        let mut known = settings.settings("");
        for (name, value) in &self.values {
            let setting = known.iter_mut().find(|setting| setting.name == name);
            let setting = setting.with_context(|| format!("it has no mirror setting {name}"))?;
            (setting.set)(value).map_err(|why| anyhow!("{name} {why}"))?;
        }
        drop(known);
        settings.complete(&[]).map_err(anyhow::Error::msg)?;
        Ok(settings)
    }
}

/// How a job has ended.
#[derive(Serialize, Deserialize)]
pub struct JobResult {
    /// [`End::Stopped`] if either the caller or the relay has stopped the job.
    pub end: End,
    pub progress: Progress,
    /// Set if what the job has brought does not fit in the store.
    pub size_warning: Option<String>,
}

/// What a job may download with its key, and what it may upload. Both are fixed when it starts, so a
/// reload that changes them must stop it.
#[derive(Clone, PartialEq)]
pub(super) struct Privacy {
    authenticated_kinds: Option<BTreeSet<Kind>>,
    upload_view: UploadView,
}

impl Privacy {
    pub(super) fn of(config: &Config, settings: &Settings) -> Self {
        let has_key = settings.auth_key_file.is_some();
        Self {
            authenticated_kinds: access::authenticated_kinds(config).filter(|_| has_key),
            upload_view: UploadView::in_relay(config, settings),
        }
    }
}

/// A job that is ready to run.
pub(crate) struct Job {
    pub(crate) status: MirrorStatus,
    pub(crate) warning: Option<String>,
    pub(super) process: u32,
    pub(super) privacy: Privacy,
    /// Cancelled when the caller or the relay ends the job.
    pub(crate) stop: CancellationToken,
    mirror: Mirror<MirroredStore>,
    link: watch::Receiver<CoreLink>,
    store: Store,
    /// `None` for a single upstream, which is faster without a pool.
    budget: Option<Budget>,
}

impl Job {
    pub(super) fn prepare(
        request: &JobRequest,
        core: &Core,
        link: watch::Receiver<CoreLink>,
    ) -> anyhow::Result<Self> {
        let settings = request.settings()?;
        let privacy = Privacy::of(core.config(), &settings);
        privacy.upload_view.check(&settings)?;
        probe_plugins(&settings, &mut BTreeSet::new())
            .context("it starts plugins as its own user, and in its own working directory")?;
        let timeout = Duration::from_secs(settings.timeout_s);
        let upstream =
            Connector::on_behalf_of(&request.environment, settings.url.clone(), timeout)?;
        let dialer = Dialer {
            upstream: upstream.with_proxy(settings.proxy.clone()),
            key: request.key.as_deref().map(SecretKey::parse).transpose()?.map(Arc::new),
        };
        let budget = settings.is_collector().then(|| collector_budget(core));
        let target = Target::Store(MirroredStore::linked(core, &settings, link.clone()));
        let (mirror, status) = dialer.into_mirror(settings, target);
        Ok(Self {
            warning: upload_warning(core.config(), &status.settings),
            status,
            process: request.process,
            privacy,
            stop: CancellationToken::new(),
            mirror,
            link,
            store: core.store().clone(),
            budget,
        })
    }

    /// Runs the mirror until it ends, and then until its events are on disk.
    pub(crate) async fn run(self) -> JobResult {
        let Self { status, process, privacy, stop, mirror, link, store, budget, .. } = self;
        let size_warnings = || {
            link.borrow().lease.as_ref().map(|lease| lease.app.load_warnings()).unwrap_or_default()
        };
        let earlier_warnings = size_warnings();
        let name = &status.settings.name;
        tracing::info!(mirror = %name, process, "a mirror job has started");
        let Summary { end, counts } = match budget {
            Some(budget) => {
                let pool = Pool::new(&budget);
                pool.count_copies();
                mirror.run_in(pool, stop.clone()).await
            }
            None => mirror.run(stop.clone()).await,
        };
        let mut progress = Progress { counts, ..status.progress.borrow().clone() };

        let settings = status.settings.clone();
        let durability = link.borrow().config.store.durability;
        let finish = move || {
            if durability != Durability::Durable {
                store.fsync().context("cannot flush the store")?;
            }
            if !settings.dir.is_up() {
                return Ok(None);
            }
            privacy.upload_view.held_back(&store, settings.all_filters())
        };
        let (failure, held_back) =
            match spawn_blocking(finish).await.map_err(anyhow::Error::from).flatten() {
                Ok(held_back) => (None, held_back.map(Fact::Missing)),
                Err(error) => (Some(Fact::Ended(End::LocalFailed(format!("{error:#}")))), None),
            };
        let run = Fact::Part(Verdict { end, findings: progress.findings });
        let facts = [failure, Some(run), held_back].into_iter().flatten();
        let Verdict { end, findings } = Verdict::conclude(&status.settings, facts);
        progress.findings = findings;
        let (stored, sent) = (progress.counts.stored, progress.counts.sent);
        tracing::info!(mirror = %name, process, %end, stored, sent, "a mirror job has ended");
        let size_warning = size_warnings().into_iter().find(|it| !earlier_warnings.contains(it));
        JobResult { end, progress, size_warning }
    }
}

/// The `[upstreams]` limits, with no more sockets than fit next to the relay's clients.
fn collector_budget(core: &Core) -> Budget {
    let config = core.config();
    let available = make_room_for_relay(config, config.upstreams.sockets_max);
    Budget {
        sockets_max: available.upstreams.max(UPSTREAM_SOCKETS_MIN),
        ..config.upstreams.clone()
    }
}
