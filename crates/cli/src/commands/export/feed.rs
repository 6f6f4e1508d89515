//! `export --cursor`: writes the events that have arrived since the last run, at least once.
//!
//! ```text
//! open the log -> check the position -> fsync -> read a batch -> close the log
//!      ^                                                              |
//!      +------- save the cursor <- confirm the output <- write <------+
//! ```
//!
//! The log is closed while the feed waits for events or for its reader. It therefore pins no pages, and
//! follows `compact`, `repair` and `restore` when they replace the data file.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use zeolite_proto::{Filter, Seq};
use zeolite_relay::cli::clock::now;
use zeolite_relay::cli::data_dir::advise;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, LogCursor, LogReader, Swap};

use super::cursor_file::{CursorFile, Position};
use super::stdout::Stdout;
use super::{open_sink, report_skipped};
use crate::args::ExportArgs;
use crate::commands::backup::READ_ERROR;
use crate::commands::search::SearchMatcher;
use crate::commands::store::{LOG_SLICE_BUDGET, log_cursor};
use crate::commands::{Exit, terminal};

/// Bounds the memory. Each batch reopens the log, and restarts its read-ahead.
const BATCH_BYTES: usize = 8 << 20;

/// How often a follower looks for new events.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often the cursor is saved while there is a backlog, since confirming the output takes time.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(
    args: &ExportArgs,
    cursor: &Path,
    filters: Vec<Filter>,
    config: &Config,
) -> anyhow::Result<Exit> {
    ensure!(
        filters.iter().all(|filter| filter.limit.is_none()),
        "a limit selects the newest events, but --cursor exports all new ones; remove the limit"
    );
    let matcher = SearchMatcher::new(&filters, config)?;
    let log = open_log(&config.db)?;
    let mut file = CursorFile::open(cursor)?;
    let position = file.position().cloned().map_or_else(|| Position::at(&log, Seq::ZERO), Ok)?;
    position.check(&log, cursor)?;
    // Without an end, a busy relay could keep a single run going forever.
    let end = (!args.follow).then(|| log.last_seq());
    drop(log);

    let mut sink = open_sink(args)?;
    let mut stdout = Stdout::open()?;
    if args.out.is_none() && !args.zstd && !args.gzip {
        stdout.end_incomplete_line().map_err(explain_output)?;
    }
    let log = log_cursor(&filters, position.seq);
    let mut feed = Feed { db: &config.db, cursor, log, matcher, position, events: 0, skipped: 0 };
    let (mut lines, mut saved_at, mut confirmed) = (Vec::new(), Instant::now(), 0);
    loop {
        lines.clear();
        let has_more = feed.read_batch(&mut lines)?;
        sink.write_all(&lines).map_err(explain_output)?;
        if end.is_some_and(|end| !has_more || feed.position.seq >= end) {
            break;
        }
        let is_due = !has_more || saved_at.elapsed() >= SAVE_INTERVAL;
        if is_due && sink.flush().map_err(explain_output)? {
            if feed.events > confirmed {
                stdout.confirm().map_err(explain_output)?;
            }
            file.save(&feed.position)?;
            (saved_at, confirmed) = (Instant::now(), feed.events);
        }
        if !has_more {
            stdout.wait(POLL_INTERVAL).map_err(explain_output)?;
        }
    }
    sink.finish().map_err(explain_output)?;
    if args.out.is_some() {
        terminal::say(format_args!("{} events exported", feed.events));
    } else if feed.events > confirmed {
        stdout.confirm().map_err(explain_output)?;
    }
    file.save(&feed.position)?;
    Ok(if feed.skipped == 0 { Exit::Done } else { Exit::Findings })
}

struct Feed<'a> {
    db: &'a Path,
    cursor: &'a Path,
    log: LogCursor,
    matcher: SearchMatcher,
    /// How far the log has been read, which may be ahead of the cursor's file.
    position: Position,
    events: u64,
    /// The number of corrupt events.
    skipped: u64,
}

impl Feed<'_> {
    /// Appends the next events to `lines`, and returns true if the log has more.
    fn read_batch(&mut self, lines: &mut Vec<u8>) -> anyhow::Result<bool> {
        let log = open_log(self.db)?;
        self.position.check(&log, self.cursor)?;
        if self.position.seq == log.last_seq() {
            return Ok(false);
        }
        log.fsync()?;
        let skipped = log.slice(&mut self.log, now(), LOG_SLICE_BUDGET, &mut |_, event| {
            if self.matcher.select(event) {
                event.push_json(lines);
                lines.push(b'\n');
                self.events += 1;
            }
            lines.len() < BATCH_BYTES
        })?;
        report_skipped(skipped);
        self.skipped += skipped;
        self.position = Position::at(&log, self.log.position())?;
        Ok(self.position.seq < log.last_seq())
    }
}

/// Waits while another command is replacing the data file.
fn open_log(db: &Path) -> anyhow::Result<LogReader> {
    let inode = || db.join(DATA_FILE).metadata().ok().map(|file| file.ino());
    loop {
        let before = inode();
        if !Swap::is_unfinished(db) {
            let log = LogReader::open(db);
            // Otherwise a new data file may have been opened with the old one's reader table.
            if inode() == before {
                return log.map_err(advise).context(READ_ERROR);
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

fn explain_output(error: io::Error) -> anyhow::Error {
    let outcome = "the next run repeats any events that may not have arrived";
    match error.kind() {
        ErrorKind::BrokenPipe => anyhow!("the reader has closed the output; {outcome}"),
        _ => anyhow!("cannot write: {error}; {outcome}"),
    }
}
