//! The log, on standard error or in a file. It never stops or delays the relay: a thread writes the
//! lines, and those that cannot be written (full disk, closed pipe, stuck reader) are dropped and
//! counted.

mod journal;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::Context;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::FilterExt;
use tracing_subscriber::layer::{self, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};
use zeolite_settings::secrets::hide_secrets;
use zeolite_store::inherit_owner;

pub use self::journal::with_priority;
use super::escape::escape_controls;
use super::identity::at_named_path;
use crate::config::{Config, LogFormat};

/// Capacity of the writer thread's queue: about a megabyte of log lines.
const QUEUED_LINES_MAX: usize = 8_192;

/// The minimum interval between errors logged from the same call site.
const ERROR_PERIOD: Duration = Duration::from_secs(60);

/// Lines that could not be written.
static FAILED_LINES: AtomicU64 = AtomicU64::new(0);
/// Lines dropped because the queue was full.
static DROPPED_LINES: OnceLock<ErrorCounter> = OnceLock::new();

type Formatter = Box<dyn Layer<Registry> + Send + Sync>;

/// The process-wide logger. Dropping it flushes the queued lines.
pub struct Log {
    filter: reload::Handle<EnvFilter, Registry>,
    formatter: reload::Handle<Formatter, Registry>,
    file: Arc<ArcSwapOption<PathBuf>>,
    writer: NonBlocking,
    _flush_guard: WorkerGuard,
}

impl Log {
    pub fn start(config: &Config) -> anyhow::Result<Self> {
        Self::check(config)?;
        let file = Arc::default();
        let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUED_LINES_MAX);
        let (writer, guard) = builder.finish(Output { file: Arc::clone(&file) });
        let _first_call_counts = DROPPED_LINES.set(writer.error_counter());
        let (levels, filter) = reload::Layer::new(EnvFilter::default());
        let (lines, formatter) = reload::Layer::new(layer::Identity::new().boxed());
        let lines = lines.with_filter(levels.and(ErrorRateLimiter::default()));
        tracing_subscriber::registry().with(lines).init();
        let log = Self { filter, formatter, file, writer, _flush_guard: guard };
        log.configure(config);
        Ok(log)
    }

    /// Fails if `log_file` cannot be written.
    pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
        let Some(path) = &config.log_file else { return Ok(()) };
        open(path).map(drop).with_context(|| format!("cannot write log_file {}", path.display()))
    }

    pub(crate) fn configure(&self, config: &Config) {
        self.file.store(config.log_file.clone().map(Arc::new));
        let has_colours = config.log_file.is_none() && io::stderr().is_terminal();
        let lines = fmt::layer().with_writer(self.writer.clone());
        let lines = match config.log_format {
            LogFormat::Text => lines.with_ansi(has_colours).boxed(),
            LogFormat::Json => lines.json().flatten_event(true).boxed(),
        };
        self.formatter.reload(lines).expect("the subscriber is global");
        // Quieten the NATS client, which logs every connection attempt, and credentials at `trace`.
        let levels = EnvFilter::new(format!("async_nats=error,{}", config.log));
        self.filter.reload(levels).expect("the subscriber is global");
    }
}

/// Opens the log file for appending. It isn't world-readable, because it contains client IPs.
fn open(path: &Path) -> io::Result<File> {
    at_named_path(path, || {
        let is_new = !path.exists();
        let file = File::options().append(true).create(true).mode(0o640).open(path)?;
        if is_new {
            inherit_owner(path);
        }
        Ok(file)
    })
}

pub(crate) fn lost_lines() -> u64 {
    let dropped = DROPPED_LINES.get().map_or(0, ErrorCounter::dropped_lines);
    FAILED_LINES.load(Ordering::Relaxed) + dropped as u64
}

/// Opens the file for each line, so that rotation needs no signal and loses nothing.
struct Output {
    file: Arc<ArcSwapOption<PathBuf>>,
}

impl Write for Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        // Admin requests and client input are logged verbatim, so redact any secrets in them.
        let text = hide_secrets(&text);
        let written = match self.file.load_full() {
            Some(path) => {
                open(&path).and_then(|mut file| file.write_all(escape_controls(&text).as_bytes()))
            }
            None if io::stderr().is_terminal() => {
                io::stderr().write_all(escape_except_colours(&text).as_bytes())
            }
            None => {
                let level = journal::level_of(&text);
                io::stderr().write_all(with_priority(level, &escape_controls(&text)).as_bytes())
            }
        };
        if written.is_err() {
            FAILED_LINES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes control characters, except for the ANSI colour codes that the formatter emits.
fn escape_except_colours(line: &str) -> String {
    let mut parts = line.split('\u{1b}');
    let mut escaped = escape_controls(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let code = part.strip_prefix('[').and_then(|rest| rest.split_once('m'));
        let is_colour = code.is_some_and(|(number, _)| number.parse::<u8>().is_ok());
        escaped.push_str(if is_colour { "\u{1b}" } else { r"\u001b" });
        escaped.push_str(&escape_controls(part));
    }
    escaped
}

/// Rate-limits errors to one per call site per [`ERROR_PERIOD`]. Otherwise a full disk would be
/// logged for every event that a client sends.
#[derive(Default)]
struct ErrorRateLimiter(Mutex<HashMap<Identifier, Instant>>);

impl ErrorRateLimiter {
    fn should_log(&self, location: Identifier, now: Instant) -> bool {
        let mut last = self.0.lock();
        let is_due =
            last.get(&location).is_none_or(|last| now.duration_since(*last) >= ERROR_PERIOD);
        if is_due {
            last.insert(location, now);
        }
        is_due
    }
}

impl<S: Subscriber> layer::Filter<S> for ErrorRateLimiter {
    fn enabled(&self, _: &Metadata<'_>, _: &layer::Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &layer::Context<'_, S>) -> bool {
        let metadata = event.metadata();
        *metadata.level() != Level::ERROR || self.should_log(metadata.callsite(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_output_escapes_all_but_colour_codes() {
        let line = "\u{1b}[32mINFO\u{1b}[0m \u{1b}[2Jm\u{9b}\n";
        assert_eq!(escape_except_colours(line), "\u{1b}[32mINFO\u{1b}[0m \\u001b[2Jm\\u009b\n");
    }

    #[test]
    fn repeated_error_is_logged_once_a_minute() {
        let errors = ErrorRateLimiter::default();
        let [one, other] = [
            tracing::callsite!(name: "one", kind: tracing::metadata::Kind::EVENT, fields: message),
            tracing::callsite!(name: "other", kind: tracing::metadata::Kind::EVENT, fields: message),
        ]
        .map(|location| Identifier(location));
        let start = Instant::now();
        let should_log = |location: &Identifier, s| {
            errors.should_log(location.clone(), start + Duration::from_secs(s))
        };
        assert!(should_log(&one, 0) && should_log(&other, 1));
        assert!(!should_log(&one, 59) && !should_log(&other, 60));
        assert!(should_log(&one, 60) && !should_log(&one, 61));
    }
}
