//! Imports directly into the store. Events are admitted in input order, and committed concurrently.

use std::iter;
use std::time::Instant;

use anyhow::{Context, anyhow};
use indicatif::ProgressBar;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use zeolite_proto::{Event, Outcome, Verified};
use zeolite_store::{Store, WriterError};

use super::check::{CheckedChunk, Prechecks, parse, preload, verify};
use super::tally::{Location, Tally};
use super::{Import, ImportResult, show_progress};
use crate::commands::eviction_notice::preview;
use crate::commands::store::open_to_write;
use crate::commands::{disk, terminal};
use zeolite_relay::cli::clock;
use zeolite_relay::cli::data_dir::keeps_protected;
use zeolite_relay::cli::retention::{ImportLoad, Ticket};
use zeolite_relay::cli::system::EventVerifier;
use zeolite_relay::config::Config;

/// Without a terminal, a progress line is printed once per this many events.
const EVENTS_PER_LOG_LINE: u64 = 1_000_000;

/// Stores events until the input ends, the user interrupts or the store fails. All admitted events are
/// committed before this returns, unless the commit itself fails.
pub(super) fn run(import: &Import<'_>) -> anyhow::Result<ImportResult> {
    let Import { args, config, bar, .. } = import;
    let advice = "stop it, or publish through it with import --to ws://ADDRESS";
    let (store, mut writer) = open_to_write(config, advice)?;
    let verifier = (!args.no_verify).then(EventVerifier::default);
    let setting = import.config.server.signature_verifier;
    let mut gate = Prechecks::new(import);
    gate.set_store(store.clone());
    gate.load_bans()?;
    if keeps_protected(config, &store) {
        gate.accept_protected();
    }
    if args.policy {
        gate.load_policy(store.clone())?;
    }
    let load = begin_load(config, &store)?;
    let check = move |chunk| {
        let checked = verify(parse(chunk, &gate), verifier.as_ref(), setting, &store);
        preload(&checked.events, &store);
        checked
    };
    let mut results = import.spawn_reader(writer.load_batch_bytes_max(), check)?;

    let batches = iter::from_fn(|| {
        let CheckedChunk { mut tally, events } = Handle::current().block_on(results.next())?;
        let (lines, events) = charge(load.as_ref(), events, &mut tally);
        Some((events, clock::steady(), (tally, lines)))
    });
    let mut progress = Progress::new(bar, load.as_ref());
    let count = |(tally, lines), outcomes| progress.add(tally, lines, outcomes);
    let loaded = block_in_place(|| writer.load(batches, count)).map_err(|error| match error {
        WriterError::Full => anyhow!(disk::why_store_is_full(config)),
        WriterError::Commit(error) => {
            anyhow!(error).context("a commit failed; none of its events were stored")
        }
        error => error.into(),
    });
    let flushed = writer.flush().context("cannot flush the indexes to disk");
    Ok(ImportResult { tally: progress.total, result: loaded.and(flushed) })
}

/// Returns `None` if there is no size limit.
fn begin_load(config: &Config, store: &Store) -> anyhow::Result<Option<ImportLoad>> {
    let retention = &config.rules().retention;
    let mut too_old_bytes = 0;
    if retention.bytes_max.is_some() && !retention.rules.is_empty() {
        let pending = preview(config, store, |_| true)?;
        too_old_bytes = pending.rules.iter().map(|share| share.bytes).sum();
    }
    Ok(ImportLoad::begin(store, retention, too_old_bytes))
}

/// An event's position in the input, and its charge against the size limit.
type Line = (Location, Option<Ticket>);

/// Tallies the events that the size limit leaves out, and returns the others.
fn charge(
    load: Option<&ImportLoad>,
    events: Vec<(Location, Verified<Event>)>,
    tally: &mut Tally,
) -> (Vec<Line>, Vec<Verified<Event>>) {
    let views = events.iter().map(|(_, event)| event.view());
    let mut charges = load.map(|load| Vec::from_iter(load.charge(views)).into_iter());
    let mut accepted = (Vec::with_capacity(events.len()), Vec::with_capacity(events.len()));
    for (location, event) in events {
        match charges.as_mut().and_then(Iterator::next).unwrap_or(Ok(None)) {
            Ok(ticket) => accepted.extend([((location, ticket), event)]),
            Err(reason) => tally.add(Outcome::Blocked(reason), location),
        }
    }
    accepted
}

/// Tallies committed chunks and displays the progress.
struct Progress<'a> {
    bar: &'a ProgressBar,
    load: Option<&'a ImportLoad>,
    total: Tally,
    /// The event count when the last progress line was printed.
    logged_events: u64,
    logged_at: Instant,
}

impl<'a> Progress<'a> {
    fn new(bar: &'a ProgressBar, load: Option<&'a ImportLoad>) -> Self {
        Self { bar, load, total: Tally::default(), logged_events: 0, logged_at: Instant::now() }
    }

    /// Records a committed chunk. `tally` covers the events filtered out before admission.
    fn add(&mut self, tally: Tally, lines: Vec<Line>, outcomes: Vec<Outcome>) {
        self.total.merge(tally);
        for ((location, ticket), outcome) in lines.into_iter().zip(outcomes) {
            if let Some((load, ticket)) = self.load.zip(ticket) {
                load.settle(&ticket, &outcome);
            }
            // Don't count events that didn't fit: the import stops, and a rerun will store them.
            if outcome != Outcome::Full {
                self.total.add(outcome, location);
            }
        }
        let events = self.total.total();
        show_progress(events, self.bar);
        if self.bar.is_hidden()
            && events / EVENTS_PER_LOG_LINE > self.logged_events / EVENTS_PER_LOG_LINE
        {
            let seconds = self.logged_at.elapsed().as_secs_f64();
            let rate = (events - self.logged_events) as f64 / seconds;
            terminal::say(format_args!("{events:>12} so far, {rate:.0} events/s"));
            self.logged_events = events;
            self.logged_at = Instant::now();
        }
    }
}
