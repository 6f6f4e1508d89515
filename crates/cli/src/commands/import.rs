//! `import`: events from files into the store, or through a running relay.
//!
//! ```text
//! file -> unpack -> scan -> [parse, check, verify] -> admit -> commit     (local)
//!                           [parse, check]         -> socket -> OK        (remote)
//!                           [parse, check]         -> control socket      (running)
//! ```
//!
//! One thread reads. A few more than there are cores work on chunks, whose results are taken in the order of
//! the input.

mod check;
mod chunk;
mod input;
mod local;
mod lookahead;
mod members;
mod remote;
mod running;
mod scan;
mod tally;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use indicatif::ProgressBar;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::chunk::{Chunk, Chunker};
use self::input::PrivateFiles;
use self::scan::Scanner;
use self::tally::{Finding, Tally};
use super::{Exit, disk, terminal};
use crate::args::ImportArgs;
use zeolite_relay::config::Config;
use zeolite_relay::service::control::RunningRelay;
use zeolite_relay::system::lower_thread_priority;

/// Chunks under way beside one for each core, so that the cores have work while a commit is slow. A
/// chunk takes about 4 MiB while it waits, and twice that in work.
const SPARE_CHUNKS: usize = 6;

/// Workers beside one for each core, which work while others wait for the disk.
const SPARE_WORKERS: usize = 2;

pub(crate) fn run(args: &ImportArgs, config: &Config) -> anyhow::Result<Exit> {
    run_until(args, config, "run the command again with --private", terminal::stop_on_signal)
}

/// Imports for a caller that handles signals itself. `stop` makes the token that interrupts, and
/// `to_read_private` tells the user how to import a private file.
pub(super) fn run_until(
    args: &ImportArgs,
    config: &Config,
    to_read_private: &str,
    stop: impl FnOnce(&Runtime) -> anyhow::Result<CancellationToken>,
) -> anyhow::Result<Exit> {
    let start = Instant::now();
    // Reader, admitter and committer come first: all stages wait while one of them has no core.
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(cores() + SPARE_WORKERS)
        .on_thread_start(lower_thread_priority)
        .build()?;
    let stop = stop(&runtime)?;
    if args.files.iter().any(|path| path.as_os_str() == input::STDIN) && io::stdin().is_terminal() {
        terminal::say("reading events from standard input; end with Ctrl-D");
    }
    let import = Import { args, config, stop, bar: progress_bar(args) };
    let ended = runtime.block_on(async {
        match &args.to {
            Some(url) => remote::run(&import, url).await,
            None => match RunningRelay::find(&config.db)? {
                Some(relay) => running::run(&import, &relay).await,
                None => local::run(&import),
            },
        }
    });
    import.bar.finish_and_clear();
    let explain = |error| match args.to {
        Some(_) => error,
        None => disk::explain_full(error, &config.db),
    };
    let mut ended = ended.map_err(explain)?;
    ended.result = ended.result.map_err(explain);
    report(ended, &import, to_read_private, start)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

struct Import<'a> {
    args: &'a ImportArgs,
    config: &'a Config,
    stop: CancellationToken,
    bar: ProgressBar,
}

struct Ended {
    tally: Tally,
    result: anyhow::Result<()>,
}

/// The results of the work on each chunk, in the order of the input.
struct Results<T> {
    ordered: mpsc::Receiver<JoinHandle<T>>,
    /// The next result, while it is waited for.
    next: Option<JoinHandle<T>>,
    stop: CancellationToken,
}

impl Import<'_> {
    /// Begins to read. A reader that waits for standard input ends with the process.
    fn read<T: Send + 'static>(
        &self,
        chunk_bytes_max: usize,
        work: impl Fn(Chunk) -> T + Send + Sync + 'static,
    ) -> io::Result<Results<T>> {
        let (sender, ordered) = mpsc::channel(cores() + SPARE_CHUNKS);
        let (work, runtime, bar) = (Arc::new(work), Handle::current(), self.bar.clone());
        let files = self.args.files.clone();
        let event_bytes_max = self.config.limits.message_bytes_max;
        let private = if self.args.private { PrivateFiles::Read } else { PrivateFiles::Skip };
        let read_all = move || {
            let mut pass_on = |chunk: Chunk| {
                let work = Arc::clone(&work);
                let result = runtime.spawn_blocking(move || work(chunk));
                sender.blocking_send(result).is_ok()
            };
            let mut scanner = Scanner::new(event_bytes_max);
            let mut chunker = Chunker::new(chunk_bytes_max, &mut pass_on);
            for (file, path) in files.iter().enumerate() {
                if input::read(path, file, private, &mut scanner, &mut chunker, &bar).is_err() {
                    return;
                }
            }
            // It may hold the store, which the caller may open again once the results have ended.
            drop(work);
        };
        thread::Builder::new().name("import-read".to_owned()).spawn(read_all)?;
        Ok(Results { ordered, next: None, stop: self.stop.clone() })
    }
}

impl<T> Results<T> {
    /// `None` at the end of the input, or when the user interrupts. Nothing is lost if the future is
    /// dropped.
    async fn next(&mut self) -> Option<T> {
        let Self { ordered, next, stop } = self;
        let result = async {
            if next.is_none() {
                *next = Some(ordered.recv().await?);
            }
            let result = next.as_mut()?.await.expect("the work does not panic");
            *next = None;
            Some(result)
        };
        stop.run_until_cancelled(result).await.flatten()
    }
}

/// It counts compressed bytes, whose total is known if every input is a file.
fn progress_bar(args: &ImportArgs) -> ProgressBar {
    let length = |path: &Path| Some(path.metadata().ok().filter(|file| file.is_file())?.len());
    let total: Option<u64> = args.files.iter().map(|path| length(path)).sum();
    let template = match total {
        Some(_) => "[{elapsed_precise}] {wide_bar} {bytes}/{total_bytes} {msg} (left: {eta})",
        None => "[{elapsed_precise}] {spinner} {bytes} {msg}",
    };
    terminal::progress_bar(total, template)
}

/// Shows how many events are finished, refused ones included.
fn show(events: u64, bar: &ProgressBar) {
    let rate = events as f64 / bar.elapsed().as_secs_f64();
    bar.set_message(format!("{events} events, {rate:.0}/s"));
}

fn input_names(args: &ImportArgs) -> Vec<String> {
    let name = |path: &PathBuf| match path.to_str() {
        Some(input::STDIN) => "standard input".to_owned(),
        _ => path.display().to_string(),
    };
    args.files.iter().map(name).collect()
}

/// Where the events go. A store is named in full, since its default is relative.
fn destination(import: &Import<'_>) -> String {
    if let Some(url) = &import.args.to {
        return format!("the relay {url}");
    }
    let db = &import.config.db;
    format!("the store {}", std::path::absolute(db).as_deref().unwrap_or(db).display())
}

fn report(
    ended: Ended,
    import: &Import<'_>,
    to_read_private: &str,
    start: Instant,
) -> anyhow::Result<Exit> {
    let args = import.args;
    let Ended { tally, result } = ended;
    let names = input_names(args);
    let seconds = start.elapsed().as_secs_f64();
    let rate = tally.total() as f64 / seconds.max(f64::EPSILON);
    terminal::say(tally.summary(&names));
    let destination = destination(import);
    terminal::say(format_args!("{rate:>12.0} events/s in {seconds:.2} s, into {destination}"));
    let is_interrupted = import.stop.is_cancelled() && result.is_ok();
    if is_interrupted {
        terminal::say(
            "interrupted: the work counted above is done; run the command again to finish",
        );
    }
    for (file, _, text) in &tally.findings {
        terminal::say(format_args!("{}: {text}", names[*file]));
    }
    let has_skipped_private = tally.findings.iter().any(|(_, found, _)| *found == Finding::Private);
    if has_skipped_private {
        terminal::say(format_args!(
            "importing a private file exposes its events to anyone who can read from the relay; \
             to import it anyway, {to_read_private}"
        ));
    }
    result?;
    if is_interrupted {
        return Ok(Exit::Interrupted);
    }
    let inputs_with = |wanted: Finding| {
        let findings = tally.findings.iter().filter(|(_, finding, _)| *finding == wanted);
        findings.map(|(file, ..)| file).collect::<BTreeSet<_>>().len()
    };
    let all = names.len();
    let failed = inputs_with(Finding::Unread);
    anyhow::ensure!(failed == 0, "{failed} of {all} inputs could not be read to the end");
    if args.strict && tally.refused_total() > 0 {
        return Ok(Exit::Findings);
    }
    let failed = inputs_with(Finding::NoEvent);
    anyhow::ensure!(failed == 0, "{failed} of {all} inputs had no readable event");
    anyhow::ensure!(
        !has_skipped_private || tally.total() > 0,
        "nothing was imported, since all events are in private files"
    );
    Ok(Exit::Done)
}
