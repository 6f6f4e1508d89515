//! Runs the `--from` mirror as a job in the relay that has the store open.

use std::path::Path;
use std::time::Duration;

use anyhow::{anyhow, bail};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeolite_mirror::{End, Phase, Progress, Settings, Summary};
use zeolite_relay::cli::control::RunningRelay;
use zeolite_relay::cli::service::{JobRequest, StoreLoan, run_job};

use super::args::CommandLine;
use crate::commands::startup_wait::wait_for_start;
use crate::commands::terminal;

/// How many times in a row a job is submitted to a relay that drops it without a result. An upgrade
/// does that to a job that is slow to stop.
const LOST_JOBS_MAX: usize = 5;

/// Gives a relay that was killed the time to close its control socket.
const RESUBMIT_DELAY: Duration = Duration::from_millis(100);

/// How often a mirror that has the store open checks whether a relay is waiting for it.
const START_POLL_PERIOD: Duration = Duration::from_millis(250);

const RELAY_STOPPED: &str =
    "the relay stopped before the sync had finished; run the command again to resume it";

/// The process that opens the store.
pub(super) enum Writer {
    Relay(RunningRelay),
    /// With a loan, this process must close the store when a relay starts.
    ThisProcess(Option<StoreLoan>),
}

/// Waits for any relay that is starting. `yields` says whether to make way for a later one.
pub(super) fn find_writer(db: &Path, yields: bool) -> anyhow::Result<Writer> {
    loop {
        wait_for_start(db)?;
        if let Some(relay) = RunningRelay::find(db)? {
            return Ok(Writer::Relay(relay));
        }
        let loan = if yields { StoreLoan::take(db) } else { None };
        if !RunningRelay::is_starting(db) && RunningRelay::find(db)?.is_none() {
            return Ok(Writer::ThisProcess(loan));
        }
    }
}

/// Completes when a relay begins to start on the store.
pub(super) async fn relay_starts(db: &Path) {
    while !RunningRelay::is_starting(db) {
        tokio::time::sleep(START_POLL_PERIOD).await;
    }
}

/// Returns the `--from` mirror, and a note for each of the `tables`, none of which will run. Fails if
/// any other part of the command would have no effect in this relay.
pub(super) fn select(
    cli: &CommandLine,
    tables: &[Settings],
    relay: &RunningRelay,
) -> anyhow::Result<(Settings, Vec<String>)> {
    if let Some(flag) = cli.store_flags.first() {
        bail!(
            "{flag} cannot apply, because a relay is running on the store and uses its own settings; \
             omit the flag, or change the relay's configuration and reload it"
        );
    }
    let running = if tables.is_empty() { Vec::new() } else { relay.status()?.mirrors };
    let mut notes = Vec::new();
    for Settings { name, .. } in tables {
        if !running.iter().any(|mirror| mirror.name == *name) {
            bail!(
                "[[mirror]] {name} in --config cannot run, because a relay is running on the store; \
                 add the table to the relay's configuration and reload it, or use --db and --from"
            );
        }
        notes.push(format!("[[mirror]] {name} does not run here: the relay already runs it"));
    }
    let Some(mut mirror) = cli.mirror.clone() else {
        bail!("there is nothing to run; name a relay with --from URL\n  {}", notes.join("\n  "));
    };
    mirror.complete(&[]).map_err(|why| anyhow!("the --from mirror: {why}"))?;
    Ok((mirror, notes))
}

/// Runs the job until it ends, and submits it again whenever a reload or an upgrade stops it.
pub(super) async fn run(
    db: &Path,
    request: &JobRequest,
    progress: watch::Sender<Progress>,
    stop: &CancellationToken,
) -> anyhow::Result<Summary> {
    let mut earlier: Option<Progress> = None;
    let mut lost_jobs = 0;
    loop {
        let with_earlier = |mut latest: Progress| {
            earlier.iter().for_each(|earlier| latest.add_earlier(earlier));
            latest
        };
        // Only the result says whether a mirror that has finished is the last one.
        let on_progress = |latest: Progress| {
            if latest.phase != Phase::Finished {
                progress.send_replace(with_earlier(latest));
            }
        };
        let (end, latest) = match run_job(db, request, on_progress, stop).await? {
            Some(result) => {
                lost_jobs = 0;
                result.size_warning.iter().for_each(terminal::warn);
                (result.end, with_earlier(result.progress))
            }
            None => {
                lost_jobs += 1;
                tokio::time::sleep(RESUBMIT_DELAY).await;
                (End::Stopped, progress.borrow().clone())
            }
        };
        let end = if end != End::Stopped || stop.is_cancelled() {
            end
        } else if lost_jobs < LOST_JOBS_MAX && RunningRelay::find(db)?.is_some() {
            progress.send_replace(Progress { phase: Phase::Connecting, ..latest.clone() });
            earlier = Some(latest);
            continue;
        } else {
            End::LocalFailed(RELAY_STOPPED.to_owned())
        };
        let counts = latest.counts.clone();
        progress.send_replace(Progress { phase: Phase::Finished, ..latest });
        return Ok(Summary { end, counts });
    }
}
