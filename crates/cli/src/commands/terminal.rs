//! Terminal output and signal handling for commands. Results go to stdout, and everything else to
//! stderr. Control characters are escaped, because any message may quote untrusted input.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::Level;
use zeolite_relay::cli::system::{escape_controls, with_priority};
use zeolite_settings::secrets::hide_secrets;

/// Delay before a progress bar appears, so that quick commands never show one.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

const PROGRESS_TICK: Duration = Duration::from_millis(200);

/// How many lines [`without_blocking`] keeps for a reader: about an hour of progress reports.
const QUEUED_LINES_MAX: usize = 4096;

pub(crate) fn print(text: impl Display) -> anyhow::Result<()> {
    print_verbatim(&escape_controls(&text.to_string()))
}

/// Prints without escaping. For trusted text, such as TOML, where escaping could change a value.
pub(crate) fn print_verbatim(text: &str) -> anyhow::Result<()> {
    let text = text.to_owned();
    ignore_broken_pipe(write_or_queue(move || {
        let mut out = io::stdout().lock();
        writeln!(out, "{text}").and_then(|()| out.flush())
    }))?;
    Ok(())
}

type Output = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// The queue of [`without_blocking`], while it runs.
fn output_queue() -> MutexGuard<'static, Option<SyncSender<Output>>> {
    static QUEUE: Mutex<Option<SyncSender<Output>>> = Mutex::new(None);
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn write_or_queue(write: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let Some(queue) = output_queue().clone() else { return write() };
    let _dropped_if_full = queue.try_send(Box::new(write));
    Ok(())
}

/// Runs `work` while a thread does its printing, so that a reader that has stopped reading cannot
/// block it. Returns once everything is printed.
pub(crate) fn without_blocking<T>(work: impl FnOnce() -> T) -> T {
    let (queue, lines) = sync_channel::<Output>(QUEUED_LINES_MAX);
    let printer = thread::spawn(move || lines.into_iter().for_each(|write| _ = write()));
    *output_queue() = Some(queue);
    let result = work();
    *output_queue() = None;
    let _cannot_panic = printer.join();
    result
}

/// Prints to stderr, with secret keys redacted. Ignores write errors.
pub(crate) fn say(text: impl Display) {
    let _ = write_or_queue(line_for_stderr(&text.to_string()));
}

/// Like [`say`], while a progress bar is showing.
pub(crate) fn say_above(bar: &ProgressBar, text: &str) {
    let write = line_for_stderr(text);
    update_bar(bar, |bar| _ = bar.suspend(write));
}

fn line_for_stderr(text: &str) -> impl FnOnce() -> io::Result<()> + use<> {
    let text = escape_controls(&hide_secrets(text)).into_owned();
    move || writeln!(io::stderr(), "{text}")
}

/// Changes a bar in order with all other output. Like a write, that blocks after Ctrl-S.
pub(crate) fn update_bar(bar: &ProgressBar, update: impl FnOnce(&ProgressBar) + Send + 'static) {
    let bar = bar.clone();
    let _ = write_or_queue(move || {
        update(&bar);
        Ok(())
    });
}

/// Like [`say`], but adds a priority prefix when writing to the systemd journal.
pub(crate) fn say_at_level(level: Level, text: impl Display) {
    say(with_priority(level, &text.to_string()));
}

pub(crate) fn warn(warning: impl Display) {
    say_at_level(Level::WARN, format_args!("warning: {warning}"));
}

pub(crate) fn print_error(error: impl Display) {
    say_at_level(Level::ERROR, format_args!("zeolite-relay: {error}"));
}

/// Treats a broken pipe, as caused by `| head`, as success.
pub(crate) fn ignore_broken_pipe(written: io::Result<()>) -> io::Result<()> {
    match written {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

/// Creates a progress bar on stderr, if that is a terminal. Dropping the last clone clears it.
pub(crate) fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well formed");
    let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::hidden()).with_style(style);
    let hidden = bar.downgrade();
    thread::spawn(move || {
        thread::sleep(PROGRESS_DELAY);
        if let Some(bar) = hidden.upgrade() {
            bar.set_draw_target(ProgressDrawTarget::stderr());
            bar.enable_steady_tick(PROGRESS_TICK);
        }
    });
    bar
}

/// A [`progress_bar`] that counts events, with a spinner if their `total` is unknown.
pub(crate) fn event_bar(verb: &str, total: Option<u64>) -> ProgressBar {
    let template = match total {
        Some(_) => "{wide_bar} {pos}/{len} events (left: {eta})",
        None => "{spinner} {pos} events",
    };
    progress_bar(total, &format!("{verb} {template}"))
}

/// Returns a token that the first SIGINT or SIGTERM cancels. A second signal exits immediately.
pub(crate) fn stop_on_signal(runtime: &Runtime) -> anyhow::Result<CancellationToken> {
    let _context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let stop = CancellationToken::new();
    let cancelled = stop.clone();
    runtime.spawn(async move {
        let mut next = async || {
            tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
        };
        next().await;
        cancelled.cancel();
        next().await;
        std::process::exit(130);
    });
    Ok(stop)
}
