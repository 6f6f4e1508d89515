//! Compares index lookups with a linear scan over many subscribed filters.
//!
//! Run `just bench-index`; `--short` skips the million-filter case. The two methods alternate, and
//! the fastest round is reported, to approximate an idle machine.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::collections::BTreeSet;
use std::time::Instant;
use std::{env, fs, io, slice};

use zeolite_filter_index::FilterIndex;
use zeolite_proto::{Event, EventParser, Filter, Matcher, PubKey};

const CORPUS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../corpus/network-v2-2k.ndjson.zst");
const ROUNDS: usize = 3;

fn main() -> io::Result<()> {
    let is_short = env::args().any(|arg| arg == "--short");
    let counts: &[usize] =
        if is_short { &[100, 1000, 100_000] } else { &[100, 1000, 100_000, 1_000_000] };
    let corpus = io::read_to_string(zstd::Decoder::new(fs::File::open(CORPUS)?)?)?;
    let mut parser = EventParser::new();
    // Use every tenth event, since the linear scan takes milliseconds per event.
    let lines = corpus.lines().step_by(10);
    let events: Vec<_> = lines.map(|line| parser.parse(line).expect("a valid event")).collect();
    let authors = Vec::from_iter(events.iter().map(Event::pubkey).collect::<BTreeSet<_>>());
    println!(
        "Time to find the filters that match a sample event; fastest of {ROUNDS} rounds. The \
         filters select authors, mentions and hashtags.\n"
    );
    println!(
        "| filters | matches | index, us | linear scan, us | saved, us | insert a filter, us \
         | remove it, us |"
    );
    println!("|---:|---:|---:|---:|---:|---:|---:|");
    for &count in counts {
        let filters: Vec<_> = (0..count).map(|number| filter(&authors, number)).collect();
        compare(&filters, &events);
    }
    Ok(())
}

fn compare(filters: &[Filter], events: &[Event]) {
    let mut index = FilterIndex::new();
    let (insert, handles) = timed(filters.len(), || {
        let numbered = filters.iter().enumerate();
        numbered.map(|(at, filter)| index.insert(slice::from_ref(filter), at)).collect::<Vec<_>>()
    });
    let mut indexed = f64::INFINITY;
    let mut naive = f64::INFINITY;
    let mut matches = 0.0;
    for _ in 0..ROUNDS {
        let (us, mut found) = timed(events.len(), || find_by_index(&mut index, filters, events));
        indexed = indexed.min(us);
        let (us, expected) = timed(events.len(), || find_by_loop(filters, events));
        naive = naive.min(us);
        found.sort_unstable();
        assert!(found == expected && !found.is_empty());
        matches = found.len() as f64 / events.len() as f64;
    }
    let (remove, ()) = timed(filters.len(), || {
        for handle in handles {
            index.remove(handle).expect("it is there");
        }
    });
    println!(
        "| {} | {matches:.1} | {indexed:.1} | {naive:.1} | {:.1} | {insert:.2} | {remove:.2} |",
        filters.len(),
        naive - indexed
    );
}

/// A matching pair, as (event index, filter index).
type Match = (usize, usize);

fn find_by_index(
    index: &mut FilterIndex<usize>,
    filters: &[Filter],
    events: &[Event],
) -> Vec<Match> {
    let mut found = Vec::new();
    for (number, event) in events.iter().enumerate() {
        let matcher = Matcher::new(event.view());
        index.candidates(&event.view(), |&at| {
            if matcher.satisfies(&filters[at]) {
                found.push((number, at));
            }
        });
    }
    found
}

fn find_by_loop(filters: &[Filter], events: &[Event]) -> Vec<Match> {
    let mut found = Vec::new();
    for (number, event) in events.iter().enumerate() {
        let matcher = Matcher::new(event.view());
        for (at, filter) in filters.iter().enumerate() {
            if matcher.satisfies(filter) {
                found.push((number, at));
            }
        }
    }
    found
}

/// Runs `work`, and returns the elapsed microseconds divided by `count`, with its result.
fn timed<T>(count: usize, work: impl FnOnce() -> T) -> (f64, T) {
    let start = Instant::now();
    let result = work();
    (start.elapsed().as_secs_f64() * 1e6 / count as f64, result)
}

/// Generates a filter: 60% by author and kind, 30% by `#p`, and 10% by 20 authors and a topic.
fn filter(authors: &[PubKey], number: usize) -> Filter {
    let key = |number| authors.get(number).copied().unwrap_or_else(|| unused_pubkey(number));
    match number % 10 {
        0..6 => Filter::new().kinds([1, 6, 7]).authors([key(number)]),
        6..9 => Filter::new().tag('p', [key(number)]),
        _ => Filter::new().authors((number..number + 20).map(key)).tag('t', ["nostr"]),
    }
}

/// A made-up public key that appears in no event. The index doesn't validate keys.
fn unused_pubkey(number: usize) -> PubKey {
    let mut bytes = [0xa5; 32];
    bytes[..8].copy_from_slice(&(number as u64).to_le_bytes());
    PubKey(bytes)
}
