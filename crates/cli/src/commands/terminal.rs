//! What the commands have to do with the terminal: results go to standard output, all else to standard
//! error, and signals interrupt. Any text may quote a stranger, so control characters are escaped.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::Level;
use zeolite_relay::system::escape::escape_controls;
use zeolite_relay::system::log::with_priority;
use zeolite_settings::secrets::hide_secrets;

/// Time after which a progress bar appears: short runs end without one.
const QUIET: Duration = Duration::from_secs(2);

const TICK: Duration = Duration::from_millis(200);

pub(crate) fn print(text: impl Display) -> anyhow::Result<()> {
    print_verbatim(&escape_controls(&text.to_string()))
}

/// For the operator's own text, in a format in which an escape could change a value.
pub(crate) fn print_verbatim(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    until_closed(writeln!(out, "{text}").and_then(|()| out.flush()))?;
    Ok(())
}

/// Prints to standard error, without secret keys. A closed standard error is ignored.
pub(crate) fn say(text: impl Display) {
    let _ = writeln!(io::stderr(), "{}", escape_controls(&hide_secrets(&text.to_string())));
}

/// The same, with a priority for systemd's journal.
pub(crate) fn say_at(level: Level, text: impl Display) {
    say(with_priority(level, &text.to_string()));
}

pub(crate) fn warn(warning: impl Display) {
    say_at(Level::WARN, format_args!("warning: {warning}"));
}

pub(crate) fn complain(error: impl Display) {
    say_at(Level::ERROR, format_args!("zeolite-relay: {error}"));
}

/// False if standard output was closed, as by `| head`. That is no error.
pub(crate) fn until_closed(written: io::Result<()>) -> io::Result<bool> {
    match written {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// Shown on standard error if that is a terminal, until the last clone is dropped.
pub(crate) fn progress_bar(length: Option<u64>, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is well formed");
    let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::hidden()).with_style(style);
    let hidden = bar.downgrade();
    thread::spawn(move || {
        thread::sleep(QUIET);
        if let Some(bar) = hidden.upgrade() {
            bar.set_draw_target(ProgressDrawTarget::stderr());
            bar.enable_steady_tick(TICK);
        }
    });
    bar
}

/// Is cancelled by the first SIGINT or SIGTERM. A second one ends the process at once.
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
