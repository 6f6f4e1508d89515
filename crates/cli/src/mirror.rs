//! The `zeolite-mirror` binary, which runs one or more mirrors into a store or a relay.

pub(crate) mod args;
mod dry_restore;
mod in_relay;
mod outcome;
mod read_only;
mod report;
mod rules;
mod selection;
mod store_run;

use std::ffi::OsString;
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
use zeolite_relay::cli::service::{Metrics, StatusSocket, UploadView};
use zeolite_relay::cli::system::{
    Log, default_pool_size, make_room_for_upstreams, tune_allocator_for_pools,
};
use zeolite_relay::cli::{crash, identity, permissions};
use zeolite_relay::config::{Config, Resolved};
use zeolite_relay::mirrors::{MirrorStatus, mirror_into, upload_warning};
use zeolite_relay::server::Core;
use zeolite_store::{DATA_FILE, Store};

use self::args::CommandLine;
use self::dry_restore::TemporaryCopy;
use self::outcome::{MirrorOutcome, RunOutcome};
use self::read_only::DryRunStore;
use self::report::Reporter;
use self::rules::Rules;
use self::selection::{Selection, select};
use crate::commands::startup_wait::wait_for_start;
use crate::commands::{Exit, FAILED, configure, exit_with, finish, terminal};

pub fn main() -> ExitCode {
    run_command(CommandLine::read(std::env::args_os()).unwrap_or_else(|error| exit_with(&error)))
}

/// Runs `zeolite-relay mirror`. `flags` are the arguments that its own parser has left.
pub(crate) fn main_as_relay_command(
    settings: &crate::args::Settings,
    flags: &[OsString],
) -> ExitCode {
    let mut line = vec![OsString::from("zeolite-mirror")];
    line.extend(settings.db.iter().flat_map(|db| ["--db".into(), db.into()]));
    line.extend(settings.config.iter().flat_map(|file| ["--config".into(), file.into()]));
    line.extend(settings.set.iter().flat_map(|pair| ["--set".into(), pair.into()]));
    line.extend_from_slice(flags);
    let cli = CommandLine::read(line).unwrap_or_else(|error| exit_with(&error));
    run_command(CommandLine { is_relay_command: true, ..cli })
}

fn run_command(cli: CommandLine) -> ExitCode {
    let resolved = configure(cli.config.as_deref(), &cli.set, &[("db", cli.db.as_ref())]);
    let ran = resolved.and_then(|mut resolved| {
        if cli.is_relay_command {
            resolved.config.mirror.clear();
        }
        match run(&cli, &select(&cli, &resolved)?, &resolved) {
            Err(error) if error.is::<UsageError>() => Err(error),
            ran => Ok(ran.map_err(|error| permissions::explain(error, Some(&resolved.config.db)))),
        }
    });
    finish("zeolite-mirror", ran)
}

/// A mistake in the command line that shows only once a running relay has been found.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UsageError(String);

fn run(cli: &CommandLine, selection: &Selection, resolved: &Resolved) -> anyhow::Result<Exit> {
    let config = &resolved.config;
    crash::explain(FAILED);
    if cli.into.is_none() {
        identity::act_as_owner(&config.db)?;
        crate::commands::in_place::finish_interrupted(&config.db)?;
    }
    let writes_store = cli.into.is_none() && !cli.dry_run;
    if writes_store {
        // Wait before the signal handler is installed, so that Ctrl-C ends the wait.
        wait_for_start(&config.db)?;
    }
    tune_allocator_for_pools();
    let log = log_filter(cli, config).to_owned();
    let _flushed_at_the_end = Log::start(&Config { log, ..config.clone() })?;
    let only_sends = selection.mirrors.iter().all(|mirror| !mirror.dir.is_down());
    if cli.into.is_none() && only_sends && !config.db.join(DATA_FILE).exists() {
        let db = config.db.display();
        bail!("there is no store at {db}, so there is nothing to send; point --db at your store");
    }
    // Mirrors that write to a store run on the runtime of its core, or in its relay.
    let threads = if writes_store { 1 } else { default_pool_size() };
    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let runtime = runtime.context("start the runtime")?;
    let stop = terminal::stop_on_signal(&runtime)?;
    runtime.spawn(zeolite_relay::cli::service::ignore_hangups());
    let run = RunContext { cli, resolved, stop, start: Instant::now() };
    let ended = match &cli.into {
        Some(into) => {
            let target = |mirror: &Settings| run.relay_target(into, mirror);
            run.run_to_completion(run.announce(selection), target, &runtime, None, &run.stop)
        }
        None if cli.dry_run => run.dry_run(run.announce(selection), &runtime),
        None => run.run_on_store(selection, &runtime),
    };
    // Don't wait for DNS lookups that are still in flight.
    runtime.shutdown_background();
    ended?.report(run.stop.is_cancelled())
}

/// Logs only warnings unless `log` is set, since the progress reports cover the rest.
fn log_filter<'c>(cli: &CommandLine, config: &'c Config) -> &'c str {
    if config.log != Config::default().log {
        &config.log
    } else if cli.quiet && cli.once && config.log_file.is_none() {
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
    resolved: &'a Resolved,
    /// Cancelled by SIGINT or SIGTERM.
    stop: CancellationToken,
    start: Instant,
}

impl RunContext<'_> {
    /// Prints the notes and warnings about the selected mirrors, and returns the mirrors.
    fn announce(&self, Selection { mirrors, notes }: &Selection) -> Vec<Settings> {
        if !self.cli.quiet {
            notes.iter().for_each(terminal::say);
        }
        warn_of_uploads(&self.resolved.config, mirrors);
        mirrors.clone()
    }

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

    fn dry_run(&self, mirrors: Vec<Settings>, runtime: &Runtime) -> anyhow::Result<FinishedRun> {
        let config = &self.resolved.config;
        let store = read_only::open(config)?;
        let mut copy = None;
        if mirrors.iter().any(|mirror| mirror.restore) {
            terminal::say("the dry run collects into a temporary copy; the store is not modified");
            let made = TemporaryCopy::new(store.as_ref(), config, &mirrors);
            copy = Some(made.context("cannot make a temporary copy of the people's events")?);
        }
        let target = |mirror: &Settings| {
            Ok(Target::Store(match (&copy, &store) {
                (Some(copy), _) if mirror.restore => {
                    DryRunStore::Copy(copy.store_for(mirror).into())
                }
                (_, Some(store)) => {
                    let view = UploadView::standalone(config, store, mirror);
                    view.check(mirror)?;
                    DryRunStore::ReadOnly(Some((store.clone(), view)))
                }
                (_, None) => DryRunStore::ReadOnly(None),
            }))
        };
        let mirrors = mirrors.into_iter().map(dry_restore::limit_to_restored_events).collect();
        let ended = self.run_to_completion(mirrors, target, runtime, None, &self.stop)?;
        if let (Some(copy), Some(collection)) = (&copy, ended.outcome.collection())
            && !self.cli.json
        {
            copy.print_plan(&collection)?;
        }
        match &store {
            Some(store) => ended.with_held_back(config, store),
            None => Ok(ended),
        }
    }

    /// Runs the mirrors to completion. `core` is set if they write to the local store.
    fn run_to_completion<S: LocalStore>(
        &self,
        settings: Vec<Settings>,
        target: impl Fn(&Settings) -> anyhow::Result<Target<S>>,
        runtime: &Runtime,
        core: Option<&Core>,
        stop: &CancellationToken,
    ) -> anyhow::Result<FinishedRun> {
        let prepare = |settings: Settings| {
            let target = target(&settings)?;
            mirror_into(settings, target, self.cli.ca.as_deref())
        };
        let (mirrors, statuses): (Vec<_>, Vec<_>) =
            settings.into_iter().map(prepare).collect::<anyhow::Result<_>>()?;
        let _removed_at_the_end = core.map(|core| StatusSocket::open(core, statuses.clone()));
        let failed = core.map(|core| core.failed.clone()).unwrap_or_default();
        self.report_while(statuses, runtime, core, async |reporter| {
            let summaries = failed.run_until_cancelled(self.run_all(mirrors, reporter, stop)).await;
            summaries.flatten().context("a thread panicked or the store failed; see the log")
        })
    }

    /// Reports the progress of some mirrors, until `run` returns one summary for each.
    fn report_while(
        &self,
        statuses: Vec<MirrorStatus>,
        runtime: &Runtime,
        core: Option<&Core>,
        run: impl AsyncFnOnce(&Reporter) -> anyhow::Result<Vec<Summary>>,
    ) -> anyhow::Result<FinishedRun> {
        let reporter = Reporter::new(self.cli, statuses.clone(), self.start);
        let ended = CancellationToken::new();
        let mut watchers = JoinSet::new();
        for status in &statuses {
            let watching = reporter.clone().watch(status.clone());
            watchers.spawn_on(ended.clone().run_until_cancelled_owned(watching), runtime.handle());
        }
        self.monitor(&statuses, runtime, core)?;
        let summaries = runtime.block_on(run(&reporter));
        // The summary must be the last line.
        ended.cancel();
        runtime.block_on(watchers.join_all());
        reporter.clear();
        let mirrors = statuses.into_iter().zip(summaries?);
        let mirrors = mirrors.map(|(status, summary)| MirrorOutcome::new(status, summary));
        let outcome = RunOutcome { mirrors: mirrors.collect() };
        Ok(FinishedRun { reporter, outcome, rules: None })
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
            let monitor = Monitor::new(&metrics, core, statuses.to_vec());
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
        let budget = &self.resolved.config.upstreams;
        if is_alone && *budget == Budget::default() {
            return Some(vec![mirrors.pop()?.run(stop.clone()).await]);
        }
        let room = make_room_for_upstreams(budget.sockets_max);
        let pool = Pool::new(&Budget { sockets_max: room.max(2), ..budget.clone() });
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
    /// Set if the run has written to a store.
    rules: Option<Rules>,
}

impl FinishedRun {
    /// Adds the number of stored events that each mirror has kept from its upstream.
    fn with_held_back(mut self, config: &Config, store: &Store) -> anyhow::Result<Self> {
        for mirror in self.outcome.mirrors.iter_mut().filter(|it| it.settings.dir.is_up()) {
            let view = UploadView::standalone(config, store, &mirror.settings);
            if let Some(finding) = view.held_back(store, mirror.settings.all_filters())? {
                mirror.add_finding(finding);
            }
        }
        Ok(self)
    }

    fn report(self, was_interrupted: bool) -> anyhow::Result<Exit> {
        self.reporter.finish(&self.outcome, self.rules.as_ref())?;
        match self.outcome.end() {
            end if end.is_success() => {}
            end @ End::Unreachable(_) if self.outcome.mirrors.len() > 1 => bail!("{end}"),
            _ if self.reporter.has_text_summary() => bail!("incomplete; see above"),
            end => bail!("{end}"),
        }
        Ok(if was_interrupted { Exit::Interrupted } else { Exit::Done })
    }
}
