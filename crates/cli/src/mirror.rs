//! The program `zeolite-mirror`: one mirror, into a store or between two relays.

pub mod args;
mod read_only;
mod report;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use zeolite_mirror::{Connector, LocalStore, Proxy, Settings, Summary, Target};
use zeolite_relay::Monitor;
use zeolite_relay::config::Config;
use zeolite_relay::metrics::Metrics;
use zeolite_relay::mirrors::{MirroredStore, mirror_into};
use zeolite_relay::server::{Core, Role};
use zeolite_relay::system::crash;
use zeolite_relay::system::log::Log;
use zeolite_store::DATA_FILE;

use self::args::MirrorCli;
use self::read_only::ReadOnlyStore;
use self::report::Reporter;
use crate::commands::{Exit, FAILED, configure, exit_with, finish, in_use, terminal};

const HELD: &str = "the store is held by another process; if that is a zeolite-relay, add the upstream to its \
                    configuration as [[mirror]], or mirror through it with --into ws://ADDRESS";

pub fn main() -> ExitCode {
    let (cli, settings) = match MirrorCli::read(std::env::args_os()) {
        Ok(read) => read,
        Err(error) => exit_with(&error),
    };
    let resolved = configure(cli.config.as_deref(), &cli.set, &[("db", cli.db.as_ref())]);
    finish("zeolite-mirror", resolved.map(|resolved| run(&cli, settings, &resolved.config)))
}

fn run(cli: &MirrorCli, settings: Settings, config: &Config) -> anyhow::Result<Exit> {
    crash::explain(FAILED);
    let start = Instant::now();
    // The reports say what matters, so the log is for warnings unless it is configured.
    let is_default = config.log == Config::default().log;
    let log = if is_default { "warn" } else { &config.log }.to_owned();
    let _flushed_at_the_end = Log::start(&Config { log, ..config.clone() })?;
    if cli.into.is_none() && !settings.dir.is_down() && !config.db.join(DATA_FILE).exists() {
        let db = config.db.display();
        bail!("there is no store at {db}, so there is nothing to send; name yours with --db");
    }
    if cli.into.is_none() && !settings.dry_run {
        let core = Core::start_as(config, Role::Mirror).map_err(|error| in_use(error, HELD))?;
        let target = Target::Store(MirroredStore::new(&core, &settings));
        let ended = drive(cli, settings, target, core.runtime(), Some(&core), start);
        // This commits everything before it is reported.
        drop(core);
        return ended?.report();
    }
    // Nothing is kept here, so none of the threads of a store run.
    let target = match cli.into.clone() {
        Some(into) => {
            let timeout = Duration::from_secs(settings.timeout_s);
            // The proxy for a distant upstream, such as Tor, cannot reach a relay on this machine.
            let is_direct = into.is_loopback() && !settings.url.is_loopback();
            let proxy = if is_direct { Proxy::NONE } else { settings.proxy.clone() };
            Target::Relay(Connector::new(into, cli.ca.as_deref(), timeout)?.with_proxy(proxy))
        }
        None => Target::Store(ReadOnlyStore::open(config)?),
    };
    let runtime = Runtime::new().context("start the runtime")?;
    let ended = drive(cli, settings, target, &runtime, None, start);
    // A look-up of a host name may still be under way.
    runtime.shutdown_background();
    ended?.report()
}

/// Runs the mirror to its end. `core` is that of the target, if it has one.
fn drive<S: LocalStore>(
    cli: &MirrorCli,
    settings: Settings,
    target: Target<S>,
    runtime: &Runtime,
    core: Option<&Core>,
    start: Instant,
) -> anyhow::Result<Ended> {
    let metrics: Arc<Metrics> =
        core.map(|core| Arc::clone(&core.app().metrics)).unwrap_or_default();
    let (mirror, status) = mirror_into(settings, target, cli.ca.as_deref())?;
    let stop = terminal::stop_on_signal(runtime)?;
    runtime.spawn(zeolite_relay::ignore_hangups());
    let reporter = Reporter::new(cli.json, status.clone(), start);
    runtime.spawn(status.clone().watch(&metrics));
    runtime.spawn(reporter.clone().watch());
    if let Some(address) = cli.listen {
        let listener = runtime.block_on(TcpListener::bind(address));
        let listener = listener.with_context(|| format!("listen on {address}"))?;
        let address = listener.local_addr().context("read the listening address")?;
        tracing::info!(%address, "serving /metrics and /health");
        runtime.spawn(Monitor::new(&metrics, core, Some(status)).serve(listener));
    }
    let failed = core.map(|core| core.failed.clone()).unwrap_or_default();
    let summary = runtime.block_on(failed.run_until_cancelled(mirror.run(stop.clone())));
    let summary = summary.context("a thread panicked or the store failed; see the log")?;
    Ok(Ended { reporter, summary, was_interrupted: stop.is_cancelled() })
}

struct Ended {
    reporter: Reporter,
    summary: Summary,
    was_interrupted: bool,
}

impl Ended {
    fn report(self) -> anyhow::Result<Exit> {
        self.reporter.finish(&self.summary)?;
        if !self.summary.end.is_success() {
            bail!("{}", self.summary.end);
        }
        Ok(if self.was_interrupted { Exit::Interrupted } else { Exit::Done })
    }
}
