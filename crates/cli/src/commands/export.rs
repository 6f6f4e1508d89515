//! `export` and `scan`: stream events as NDJSON in constant memory, even while a relay is running.

mod cursor_file;
mod feed;
mod ndjson_writer;
mod sink;
mod stdout;

use anyhow::Context;
use zeolite_proto::{EventRef, Filter, Viewer};
use zeolite_store::{Scan, ScanOptions, ScanState, Store, count};

use self::ndjson_writer::NdjsonWriter;
use self::sink::{Compression, Sink};
use super::search::SearchMatcher;
use super::store::{EventCursor, SLICE_BUDGET, open_to_read};
use super::{Exit, filters, terminal};
use crate::args::{ExportArgs, Order, ScanArgs};
use zeolite_relay::cli::clock::now;
use zeolite_relay::config::Config;

pub(crate) fn run(args: &ExportArgs, config: &Config) -> anyhow::Result<Exit> {
    if args.salvage {
        return salvage(args, config);
    }
    let filters = filters::parse(&args.filters)?;
    if let Some(cursor) = &args.cursor {
        return feed::run(args, cursor, filters, config);
    }
    anyhow::ensure!(
        args.archived
            || args.order == Order::Newest
            || filters.iter().all(|filter| filter.limit.is_none()),
        "a limit selects the newest events, so it needs --order newest"
    );
    let matcher = SearchMatcher::new(&filters, config)?;
    let candidates = SearchMatcher::candidates(&filters);
    let store = open_to_read(config)?;
    let all = [Filter::default()];
    let cursor = match args.order {
        _ if args.archived => EventCursor::archived(&store, &filters)?,
        Order::Stored => EventCursor::log_order(&store, &filters)?,
        Order::Newest if filters.is_empty() => EventCursor::newest_first(&store, &all),
        Order::Newest => EventCursor::newest_first(&store, &candidates),
    };
    let events = write(cursor, matcher, open_sink(args)?)?;
    if args.out.is_some() {
        terminal::say(format_args!("{events} events exported"));
    }
    Ok(report_skipped(store.skipped()))
}

pub(crate) fn scan(args: &ScanArgs, config: &Config) -> anyhow::Result<Exit> {
    let mut filters = filters::parse(&args.filters)?;
    if args.count {
        filters.iter_mut().for_each(|filter| filter.limit = None);
    }
    let matcher = SearchMatcher::new(&filters, config)?;
    let filters = SearchMatcher::candidates(&filters);
    let store = open_to_read(config)?;
    if args.count && matcher.has_search() {
        terminal::print(count_selected(EventCursor::newest_first(&store, &filters), matcher)?)?;
    } else if args.count {
        let total = count(&store, &filters, &Viewer::of_everything().into(), now(), &mut |_| true)?;
        terminal::print(total.expect("the count is never cancelled"))?;
    } else if args.explain {
        terminal::print(explain_query_plan(&store, &filters)?)?;
        if matcher.has_search() {
            terminal::print("`search` is then checked on each of these events, without an index")?;
        }
    } else {
        write(EventCursor::newest_first(&store, &filters), matcher, Sink::escaped_stdout())?;
    }
    Ok(report_skipped(store.skipped()))
}

fn count_selected(mut cursor: EventCursor<'_>, mut matcher: SearchMatcher) -> anyhow::Result<u64> {
    let mut total = 0;
    let mut count = |_, event: EventRef<'_>| {
        total += u64::from(matcher.select(event));
        true
    };
    while cursor.slice(&mut count)? {}
    Ok(total)
}

/// Runs the query, and returns the index used and the cost for each filter.
fn explain_query_plan(store: &Store, filters: &[Filter]) -> anyhow::Result<String> {
    let viewer = Viewer::of_everything().into();
    let options = ScanOptions { default_limit: None, max_limit: None };
    let mut scan = Scan::new(store, filters, options, &viewer);
    while scan.slice(now(), SLICE_BUDGET, &mut |_, _| true)? == ScanState::More {}
    let explanations = scan.explain();
    Ok(explanations.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))
}

/// Warns and returns `Exit::Findings` if any corrupt events were skipped.
fn report_skipped(skipped: u64) -> Exit {
    match skipped {
        0 => Exit::Done,
        skipped => {
            terminal::say(format_args!(
                "{skipped} damaged events were skipped; `check` lists them"
            ));
            Exit::Findings
        }
    }
}

fn salvage(args: &ExportArgs, config: &Config) -> anyhow::Result<Exit> {
    let mut is_intact = true;
    let events = NdjsonWriter::write_to(open_sink(args)?, |lines| {
        is_intact =
            zeolite_store::salvage(&config.db, &mut |event| lines.push(event) || lines.flush())
                .with_context(|| format!("read the store {}", config.db.display()))?;
        Ok(())
    })?;
    terminal::say(format_args!("{events} events saved"));
    if is_intact {
        return Ok(Exit::Done);
    }
    terminal::say(
        "the log is damaged: events may be missing, and deleted ones may reappear; `repair` counts \
         the losses, and `restore` adds what a backup has",
    );
    Ok(Exit::Findings)
}

fn open_sink(args: &ExportArgs) -> anyhow::Result<Sink> {
    let compression = match (args.zstd, args.gzip) {
        (true, _) => Compression::Zstd,
        (_, true) => Compression::Gzip,
        _ => Compression::from_extension(args.out.as_deref()),
    };
    match &args.out {
        Some(path) => Sink::create(path, compression),
        None => Ok(Sink::stdout(compression)?),
    }
}

/// Writes the selected events to `sink`, and returns how many there were.
fn write(
    mut cursor: EventCursor<'_>,
    mut matcher: SearchMatcher,
    sink: Sink,
) -> anyhow::Result<u64> {
    NdjsonWriter::write_to(sink, |lines| {
        loop {
            let has_more = cursor.slice(|_, event| !matcher.select(event) || lines.push(event))?;
            if !has_more || matcher.is_complete() || !lines.flush() {
                return Ok(());
            }
        }
    })
}
