//! The `zeolite-mirror` binary, which runs one or more mirrors into a store or a relay.

pub mod args;
mod dry_restore;
mod outcome;
mod read_only;
mod report;
mod selection;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{
    Budget, Connector, End, LocalStore, Mirror, Pool, Proxy, RelayAddress, Settings, Summary,
    Target,
};
use zeolite_relay::Monitor;
use zeolite_relay::config::{Config, Resolved};
use zeolite_relay::data_dir::is_for_members;
use zeolite_relay::metrics::Metrics;
use zeolite_relay::mirrors::{
    MirrorStatus, MirroredStore, mirror_into, size_limit_warning, upload_warning,
};
use zeolite_relay::server::{Core, Role};
use zeolite_relay::service::mirror_process::StatusSocket;
use zeolite_relay::system::log::Log;
use zeolite_relay::system::{
    crash, default_pool_size, identity, make_room_for_upstreams, permissions,
    tune_allocator_for_pools,
};
use zeolite_store::DATA_FILE;

use self::args::{CommandLine, Verbosity};
use self::dry_restore::TemporaryCopy;
use self::outcome::{MirrorOutcome, RunOutcome};
use self::read_only::DryRunStore;
use self::report::Reporter;
use self::selection::{Selection, select};
use crate::commands::{Exit, FAILED, configure, exit_with, finish, in_use, terminal};

const STORE_LOCKED_MESSAGE: &str = "the store is locked by another process; if that is a zeolite-relay, add the \
    upstream to its configuration as [[mirror]], and reload it";

pub fn main() -> ExitCode {
    let cli = match CommandLine::read(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => exit_with(&error),
    };
    let resolved = configure(cli.config.as_deref(), &cli.set, &[("db", cli.db.as_ref())]);
    let ran = resolved.and_then(|resolved| {
        let selection = select(&cli, &resolved)?;
        let ran = run(&cli, selection, &resolved);
        Ok(ran.map_err(|error| permissions::explain(error, Some(&resolved.config.db))))
    });
    finish("zeolite-mirror", ran)
}

fn run(cli: &CommandLine, selection: Selection, resolved: &Resolved) -> anyhow::Result<Exit> {
    let config = &resolved.config;
    crash::explain(FAILED);
    if cli.into.is_none() {
        identity::act_as_owner(&config.db)?;
        crate::commands::in_place::finish_interrupted(&config.db)?;
    }
    tune_allocator_for_pools();
    let Selection { mirrors, notes } = selection;
    let run = RunContext { cli, budget: &config.upstreams, start: Instant::now() };
    let log = log_filter(cli, config).to_owned();
    let _flushed_at_the_end = Log::start(&Config { log, ..config.clone() })?;
    if cli.verbosity != Verbosity::Quiet {
        notes.iter().for_each(terminal::say);
    }
    warn_of_uploads(config, &mirrors);
    let only_sends = mirrors.iter().all(|mirror| !mirror.dir.is_down());
    if cli.into.is_none() && only_sends && !config.db.join(DATA_FILE).exists() {
        let db = config.db.display();
        bail!("there is no store at {db}, so there is nothing to send; point --db at your store");
    }
    if cli.into.is_none() && !cli.dry_run {
        let core = Core::start_with(config, &resolved.extra, Role::Mirror)
            .map_err(|error| in_use(error, STORE_LOCKED_MESSAGE))?;
        if !config.auth.members_only && is_for_members(core.store())? {
            let mut private = config.clone();
            private.auth.members_only = true;
            warn_of_uploads(&private, &mirrors);
        }
        let target = |mirror: &Settings| Ok(Target::Store(MirroredStore::new(&core, mirror)));
        let ended = run.run_to_completion(mirrors, target, core.runtime(), Some(&core));
        let size_warning = size_limit_warning(&core);
        // Dropping the core commits pending writes, which must precede the summary.
        drop(core);
        size_warning.iter().for_each(terminal::warn);
        return ended?.report();
    }
    // `--into` and `--dry-run` don't write to the store, so they need only a runtime.
    let runtime =
        Builder::new_multi_thread().worker_threads(default_pool_size()).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let ended = match &cli.into {
        Some(into) => {
            let target = |mirror: &Settings| run.relay_target(into, mirror);
            run.run_to_completion(mirrors, target, &runtime, None)
        }
        None => run.dry_run(mirrors, resolved, &runtime),
    };
    // Don't wait for DNS lookups that are still in flight.
    runtime.shutdown_background();
    ended?.report()
}

/// Logs only warnings unless `log` is set, since the progress reports cover the rest.
fn log_filter<'c>(cli: &CommandLine, config: &'c Config) -> &'c str {
    if config.log != Config::default().log {
        &config.log
    } else if cli.verbosity == Verbosity::Quiet && cli.once && config.log_file.is_none() {
        // A failed `--once` run prints a summary, whereas a live mirror needs its warnings.
        "error"
    } else {
        "warn"
    }
}

fn warn_of_uploads(config: &Config, mirrors: &[Settings]) {
    for warning in mirrors.iter().filter_map(|mirror| upload_warning(config, mirror)) {
        tracing::warn!("{warning}");
    }
}

/// State shared by all mirrors in this process.
struct RunContext<'a> {
    cli: &'a CommandLine,
    budget: &'a Budget,
    start: Instant,
}

impl RunContext<'_> {
    fn relay_target(
        &self,
        into: &RelayAddress,
        mirror: &Settings,
    ) -> anyhow::Result<Target<DryRunStore>> {
        let timeout = Duration::from_secs(mirror.timeout_s);
        // The proxy for a distant upstream, such as Tor, cannot reach a relay on this machine.
        let is_direct =
            into.is_loopback() && !mirror.upstreams().iter().all(RelayAddress::is_loopback);
        let proxy = if is_direct { Proxy::NONE } else { mirror.proxy.clone() };
        let connector = Connector::new(into.clone(), self.cli.ca.as_deref(), timeout)?;
        Ok(Target::Relay(connector.with_proxy(proxy)))
    }

    fn dry_run(
        &self,
        mirrors: Vec<Settings>,
        Resolved { config, extra, .. }: &Resolved,
        runtime: &Runtime,
    ) -> anyhow::Result<FinishedRun> {
        let store = read_only::open(config)?;
        let mut copy = None;
        if mirrors.iter().any(|mirror| mirror.restore) {
            terminal::say("the dry run collects into a temporary copy; the store is not modified");
            let made = TemporaryCopy::new(store.as_ref(), config, extra, &mirrors);
            copy = Some(made.context("cannot make a temporary copy of the people's events")?);
        }
        let target = |mirror: &Settings| {
            Ok(Target::Store(match &copy {
                Some(copy) if mirror.restore => DryRunStore::Copy(copy.store_for(mirror)),
                _ => DryRunStore::ReadOnly(store.clone()),
            }))
        };
        let mirrors = mirrors.into_iter().map(dry_restore::limit_to_restored_events).collect();
        let ended = self.run_to_completion(mirrors, target, runtime, None)?;
        if let (Some(copy), Some(collection)) = (&copy, ended.outcome.collection())
            && !self.cli.json
        {
            copy.print_plan(&collection)?;
        }
        Ok(ended)
    }

    /// Runs the mirrors to completion. `core` is set if they write to the local store.
    fn run_to_completion<S: LocalStore>(
        &self,
        settings: Vec<Settings>,
        target: impl Fn(&Settings) -> anyhow::Result<Target<S>>,
        runtime: &Runtime,
        core: Option<&Core>,
    ) -> anyhow::Result<FinishedRun> {
        let prepare = |settings: Settings| {
            let target = target(&settings)?;
            mirror_into(settings, target, self.cli.ca.as_deref())
        };
        let (mirrors, statuses): (Vec<_>, Vec<_>) =
            settings.into_iter().map(prepare).collect::<anyhow::Result<_>>()?;
        let stop = terminal::stop_on_signal(runtime)?;
        runtime.spawn(zeolite_relay::ignore_hangups());
        let reporter = Reporter::new(self.cli, statuses.clone(), self.start);
        let ended = CancellationToken::new();
        let mut watchers = JoinSet::new();
        for status in &statuses {
            let watching = reporter.clone().watch(status.clone());
            watchers.spawn_on(ended.clone().run_until_cancelled_owned(watching), runtime.handle());
        }
        let _removed_at_the_end = core.map(|core| StatusSocket::open(core, statuses.clone()));
        self.monitor(&statuses, runtime, core)?;
        let failed = core.map(|core| core.failed.clone()).unwrap_or_default();
        let running = self.run_all(mirrors, &reporter, &stop);
        let summaries = runtime.block_on(failed.run_until_cancelled(running)).flatten();
        // The summary must be the last line.
        ended.cancel();
        runtime.block_on(watchers.join_all());
        let summaries = summaries.context("a thread panicked or the store failed; see the log")?;
        let mirrors = statuses.into_iter().zip(summaries);
        let mirrors = mirrors.map(|(status, summary)| MirrorOutcome::new(status, summary));
        let outcome = RunOutcome { mirrors: mirrors.collect() };
        Ok(FinishedRun { reporter, outcome, was_interrupted: stop.is_cancelled() })
    }

    /// Keeps the metrics and the log up to date, and serves `--listen`.
    fn monitor(
        &self,
        statuses: &[MirrorStatus],
        runtime: &Runtime,
        core: Option<&Core>,
    ) -> anyhow::Result<()> {
        let metrics: Arc<Metrics> =
            core.map(|core| Arc::clone(&core.app().metrics)).unwrap_or_default();
        for status in statuses {
            runtime.spawn(status.clone().watch(&metrics));
        }
        if let Some(address) = self.cli.listen {
            let listener = identity::as_root(|| runtime.block_on(TcpListener::bind(address)));
            let listener = listener.with_context(|| format!("listen on {address}"))?;
            let address = listener.local_addr().context("read the listening address")?;
            tracing::info!(%address, "serving /metrics and /health");
            let monitor = Monitor::new(&metrics, core, None).with_mirrors(statuses.to_vec());
            runtime.spawn(monitor.serve(listener));
        }
        Ok(())
    }

    /// Returns one summary per mirror, in order, or `None` if a mirror panicked.
    async fn run_all<S: LocalStore>(
        &self,
        mut mirrors: Vec<Mirror<S>>,
        reporter: &Reporter,
        stop: &CancellationToken,
    ) -> Option<Vec<Summary>> {
        // A single upstream shares no connections or downloads, so skip the pool's overhead.
        let is_alone = matches!(&mirrors[..], [mirror] if !mirror.settings.is_collector());
        if is_alone && *self.budget == Budget::default() {
            return Some(vec![mirrors.pop()?.run(stop.clone()).await]);
        }
        let room = make_room_for_upstreams(self.budget.sockets_max);
        let pool = Pool::new(&Budget { sockets_max: room.max(2), ..self.budget.clone() });
        pool.count_copies();
        let mut summaries = vec![None; mirrors.len()];
        let mut running = JoinSet::new();
        for (at, mirror) in mirrors.into_iter().enumerate() {
            let name = mirror.settings.name.clone();
            let ending = mirror.run_in(pool.clone(), stop.clone());
            running.spawn(async move { (at, name, ending.await) });
        }
        while let Some(ended) = running.join_next().await {
            let (at, name, summary) = ended.ok()?;
            if !running.is_empty() && !summary.end.is_success() {
                reporter.report_early_failure(&name, &summary.end);
            }
            summaries[at] = Some(summary);
        }
        summaries.into_iter().collect()
    }
}

struct FinishedRun {
    reporter: Reporter,
    outcome: RunOutcome,
    was_interrupted: bool,
}

impl FinishedRun {
    fn report(self) -> anyhow::Result<Exit> {
        self.reporter.finish(&self.outcome)?;
        match self.outcome.end() {
            end if end.is_success() => {}
            end @ End::Unreachable(_) if self.outcome.mirrors.len() > 1 => bail!("{end}"),
            _ if self.reporter.has_text_summary() => bail!("incomplete; see above"),
            end => bail!("{end}"),
        }
        Ok(if self.was_interrupted { Exit::Interrupted } else { Exit::Done })
    }
}
