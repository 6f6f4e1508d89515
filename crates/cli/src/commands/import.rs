//! `import`: loads events from files into the store, directly or through a relay.
//!
//! ```text
//! file -> unpack -> scan -> [parse, check, verify] -> admit -> commit     (local)
//!                           [parse, check]         -> socket -> OK        (remote)
//!                           [parse, check]         -> control socket      (control_socket)
//! ```
//!
//! One thread reads. A pool of workers processes the chunks, and the results are used in input order.
//! A signal only ends the input: everything that has been read still passes through all stages.

mod check;
mod chunk;
mod control_socket;
mod entry_stats;
mod input;
mod local;
mod lookahead;
mod remote;
mod scan;
mod size_check;
mod tally;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use indicatif::ProgressBar;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::chunk::{Chunk, Chunker};
use self::input::{PrivateFiles, Reader};
use self::scan::Scanner;
use self::size_check::SizeCheck;
use self::tally::{InputProblem, Tally};
use super::{Exit, disk, terminal};
use crate::args::ImportArgs;
use zeolite_relay::cli::control::{RelayStatus, RunningRelay};
use zeolite_relay::cli::identity::at_named_path;
use zeolite_relay::cli::system::{
    default_pool_size, lower_thread_priority, tune_allocator_for_pools,
};
use zeolite_relay::config::Config;

/// Maximum chunks to read ahead, so that the workers stay busy during a slow commit.
const QUEUE_CHUNKS_MAX: usize = 8;

/// Maximum input bytes in flight: ten full chunks (the queue, plus one at each end), or fewer if
/// events are very large. A chunk uses twice its size in memory while it is being parsed.
const QUEUE_BYTES_MAX: usize = 44 << 20;

/// Extra workers, which run while others wait for the disk.
const EXTRA_WORKERS: usize = 2;

/// How long a user at a terminal has to cancel an import that a mirror would forward.
const FORWARDING_DELAY: Duration = Duration::from_secs(5);

pub(crate) fn run(args: &ImportArgs, config: &Config) -> anyhow::Result<Exit> {
    run_until(args, config, "run the command again with --private", terminal::stop_on_signal)
}

/// Runs an import with the caller's own signal handling. `stop` creates the cancellation token, and
/// `private_advice` is the advice to print if a private file is skipped.
pub(super) fn run_until(
    args: &ImportArgs,
    config: &Config,
    private_advice: &str,
    stop: impl FnOnce(&Runtime) -> anyhow::Result<CancellationToken>,
) -> anyhow::Result<Exit> {
    let start = Instant::now();
    tune_allocator_for_pools();
    // Lower the workers' priority: a starved reader, admitter or committer stalls every stage.
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .worker_threads(1)
        .max_blocking_threads(default_pool_size() + EXTRA_WORKERS)
        .on_thread_start(lower_thread_priority)
        .build()?;
    let stop = stop(&runtime)?;
    if args.files.iter().any(|path| path.as_os_str() == input::STDIN) && io::stdin().is_terminal() {
        terminal::say("reading events from standard input; end with Ctrl-D");
    }
    let relay = if args.to.is_none() { RunningRelay::find(&config.db)? } else { None };
    let status = relay.as_ref().and_then(|relay| relay.status().ok());
    if status.as_ref().is_some_and(warn_of_forwarding) && io::stderr().is_terminal() {
        terminal::say(format_args!("starting in {FORWARDING_DELAY:?}; press Ctrl-C to cancel"));
        let delay = async { tokio::time::sleep(FORWARDING_DELAY).await };
        if runtime.block_on(stop.run_until_cancelled(delay)).is_none() {
            return Ok(Exit::Interrupted);
        }
    }
    let size_check = args.to.is_none().then(|| SizeCheck::begin(config, status.as_ref()));
    let config = size_check.as_ref().map_or(config, |check| &check.config);
    let import = Import { args, config, stop, bar: progress_bar(args) };
    let ended = runtime.block_on(async {
        match &args.to {
            Some(url) => remote::run(&import, url).await,
            None => match &relay {
                Some(relay) => control_socket::run(&import, relay).await,
                None => local::run(&import),
            },
        }
    });
    deliver_pending_signal(&runtime);
    import.bar.finish_and_clear();
    let explain = |error| match args.to {
        Some(_) => error,
        None => disk::explain_full(error, &config.db),
    };
    let mut ended = ended.map_err(explain)?;
    ended.result = ended.result.map_err(explain);
    // After a failed write, the reader may still hold the store.
    let size_check = size_check.as_ref().filter(|_| ended.result.is_ok());
    let intake = ended.tally.intake;
    let exit = report(ended, &import, private_advice, start);
    let Some(size_check) = size_check else { return exit };
    let warnings = size_check.finish(&intake, relay.as_ref());
    warnings.iter().flatten().for_each(terminal::warn);
    let exit = exit?;
    let warnings = warnings.context("cannot tell whether the store will keep the events")?;
    Ok(if exit == Exit::Done && !warnings.is_empty() { Exit::Findings } else { exit })
}

/// Warns of each live-only mirror that would upload the imported events. False if there is none.
fn warn_of_forwarding(status: &RelayStatus) -> bool {
    let mirrors = Vec::from_iter(status.mirrors.iter().filter(|mirror| mirror.uploads_live_only));
    for mirror in &mirrors {
        terminal::warn(format_args!(
            "the live-only mirror {} will forward the imported events that match its filter. To \
             prevent that, remove its [[mirror]] table and reload before you import",
            mirror.name
        ));
    }
    !mirrors.is_empty()
}

/// Ctrl-C also kills the process that feeds a pipe, so the input may end before the signal has been
/// handled. The timer makes the runtime's only worker poll for signals, and the yield runs their task.
fn deliver_pending_signal(runtime: &Runtime) {
    let _cannot_fail = runtime.block_on(runtime.spawn(async {
        tokio::time::sleep(Duration::from_millis(1)).await;
        tokio::task::yield_now().await;
    }));
}

struct Import<'a> {
    args: &'a ImportArgs,
    config: &'a Config,
    stop: CancellationToken,
    bar: ProgressBar,
}

struct ImportResult {
    tally: Tally,
    result: anyhow::Result<()>,
}

/// Yields the workers' result for each chunk, in input order.
struct ChunkResults<T> {
    ordered: mpsc::Receiver<QueuedChunk<T>>,
    /// The result being awaited. Stored here to make `next` cancel-safe.
    next: Option<QueuedChunk<T>>,
}

struct QueuedChunk<T> {
    result: JoinHandle<T>,
    /// The chunk's share of [`QUEUE_BYTES_MAX`].
    _permit: OwnedSemaphorePermit,
}

impl Import<'_> {
    fn spawn_reader<T: Send + 'static>(
        &self,
        chunk_bytes_max: usize,
        work: impl Fn(Chunk) -> T + Send + Sync + 'static,
    ) -> io::Result<ChunkResults<T>> {
        // Queued chunks are still sent after a signal, which is slow with a rate-limited relay.
        let chunks_max = if self.args.to.is_some() { 1 } else { QUEUE_CHUNKS_MAX };
        let (sender, ordered) = mpsc::channel(chunks_max);
        let keep_open = sender.clone();
        let capacity = Arc::new(Semaphore::new(QUEUE_BYTES_MAX));
        let (work, runtime) = (Arc::new(work), Handle::current());
        let enqueue = move |chunk: Chunk| {
            let bytes = chunk.bytes.min(QUEUE_BYTES_MAX) as u32;
            let permit = runtime.block_on(Arc::clone(&capacity).acquire_many_owned(bytes));
            let _permit = permit.expect("the semaphore is never closed");
            let work = Arc::clone(&work);
            let result = runtime.spawn_blocking(move || work(chunk));
            sender.blocking_send(QueuedChunk { result, _permit }).is_ok()
        };
        let chunker = Chunker::new(chunk_bytes_max, enqueue);
        let reader = Reader::new(chunker, self.bar.clone(), self.stop.clone());
        let files = self.args.files.clone();
        let event_bytes_max = self.config.limits.message_bytes_max;
        let private = if self.args.private { PrivateFiles::Read } else { PrivateFiles::Skip };
        let read_all = move || {
            let mut scanner = Scanner::new(event_bytes_max);
            for (file, path) in files.iter().enumerate() {
                let result = input::read(path, file, private, &mut scanner, &reader);
                if result.is_err() || reader.is_interrupted() {
                    break;
                }
            }
            // The reader may hold the store, which the caller may reopen once the channel closes.
            drop(reader);
            drop(keep_open);
        };
        thread::Builder::new().name("import-read".to_owned()).spawn(read_all)?;
        Ok(ChunkResults { ordered, next: None })
    }
}

impl<T> ChunkResults<T> {
    /// Returns `None` at the end of the input. Cancel-safe.
    async fn next(&mut self) -> Option<T> {
        if self.next.is_none() {
            self.next = self.ordered.recv().await;
        }
        let QueuedChunk { result, .. } = self.next.as_mut()?;
        let result = result.await.expect("the work does not panic");
        self.next = None;
        Some(result)
    }
}

/// Progress is measured in compressed bytes. The total is known only if all inputs are files.
fn progress_bar(args: &ImportArgs) -> ProgressBar {
    let metadata = |path: &Path| at_named_path(path, || path.metadata()).ok();
    let length = |path: &Path| Some(metadata(path).filter(|file| file.is_file())?.len());
    let total: Option<u64> = args.files.iter().map(|path| length(path)).sum();
    let template = match total {
        Some(_) => "[{elapsed_precise}] {wide_bar} {bytes}/{total_bytes} {msg} (left: {eta})",
        None => "[{elapsed_precise}] {spinner} {bytes} {msg}",
    };
    terminal::progress_bar(total, template)
}

/// Updates the bar with the number of events processed, including rejected ones.
fn show_progress(events: u64, bar: &ProgressBar) {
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

/// Describes the import's destination. Uses an absolute path, since the default one is relative.
fn describe_destination(import: &Import<'_>) -> String {
    if let Some(url) = &import.args.to {
        return format!("the relay {url}");
    }
    let db = &import.config.db;
    format!("the store {}", std::path::absolute(db).as_deref().unwrap_or(db).display())
}

fn report(
    ended: ImportResult,
    import: &Import<'_>,
    private_advice: &str,
    start: Instant,
) -> anyhow::Result<Exit> {
    let args = import.args;
    let ImportResult { tally, result } = ended;
    let names = input_names(args);
    let seconds = start.elapsed().as_secs_f64();
    let rate = tally.total() as f64 / seconds.max(f64::EPSILON);
    terminal::say(tally.summary(&names));
    for remedy in tally.remedies(args.to.is_some()) {
        terminal::say(format_args!("{:>12} {remedy}", "next:"));
    }
    let destination = describe_destination(import);
    terminal::say(format_args!("{rate:>12.0} events/s in {seconds:.2} s, into {destination}"));
    let is_interrupted = import.stop.is_cancelled() && result.is_ok();
    if is_interrupted {
        terminal::say(
            "interrupted: the work counted above is done; run the command again to finish",
        );
    }
    for (file, _, text) in &tally.problems {
        terminal::say(format_args!("{}: {text}", names[*file]));
    }
    let has_skipped_private =
        tally.problems.iter().any(|(_, found, _)| *found == InputProblem::Private);
    if has_skipped_private {
        terminal::say(format_args!(
            "importing a private file exposes its events to anyone who can read from the relay; \
             to import it anyway, {private_advice}"
        ));
    }
    result?;
    if is_interrupted {
        return Ok(Exit::Interrupted);
    }
    let inputs_with = |wanted: InputProblem| {
        let problems = tally.problems.iter().filter(|(_, problem, _)| *problem == wanted);
        problems.map(|(file, ..)| file).collect::<BTreeSet<_>>().len()
    };
    let all = names.len();
    let failed = inputs_with(InputProblem::ReadFailed);
    anyhow::ensure!(failed == 0, "{failed} of {all} inputs could not be read to the end");
    let exit = if tally.rejected_total() > 0 { Exit::Findings } else { Exit::Done };
    if args.strict && exit == Exit::Findings {
        return Ok(exit);
    }
    let failed = inputs_with(InputProblem::NoEvent);
    anyhow::ensure!(failed == 0, "{failed} of {all} inputs had no readable event");
    anyhow::ensure!(
        !has_skipped_private || tally.total() > 0,
        "nothing was imported, since all events are in private files"
    );
    Ok(exit)
}
