//! Benchmarks large sessions against the `negentropy` crate, with the same items and frame size.
//!
//! Run `just bench-reconcile` or `cargo bench -p zeolite-reconcile`; `-- --short` skips the slowest
//! case. Items are random, since only timestamps and ids matter. Runs alternate between the
//! implementations, and the fastest is reported. Building the sets is not timed.
#![allow(clippy::print_stdout, reason = "a benchmark reports")]

use std::fmt;
use std::time::{Duration, Instant};

use negentropy::{Id, Negentropy, NegentropyStorageVector};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zeolite_reconcile::{FrameLimit, Initiator, SetItem, SortedSet, respond};

/// The frame size limit that relays commonly use.
const FRAME_BYTES_MAX: usize = 500_000;

const ITEMS: usize = 1_000_000;
const ROUNDS: usize = 3;

/// Each case's name, and the percentage of items missing from the initiator and the responder.
const CASES: [(&str, u32, u32); 4] = [
    ("equal", 0, 0),
    ("the initiator lacks 1 %", 1, 0),
    ("the initiator is empty", 100, 0),
    ("each lacks 20 %", 20, 20),
];

fn main() {
    let is_short = std::env::args().any(|arg| arg == "--short");
    let cases = if is_short { &CASES[..3] } else { &CASES };
    println!(
        "Each side's time to reconcile {ITEMS} items in memory, with {} kB frames; \
         fastest of {ROUNDS} rounds.\n",
        FRAME_BYTES_MAX / 1000
    );
    println!(
        "| sets | differences | zeolite, ms: initiator | responder | negentropy, ms: initiator | \
         responder | saved per difference, us |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|");
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let mut all = random_items(&mut rng, ITEMS);
    all.sort_unstable();
    for &(name, initiator_lacks, responder_lacks) in cases {
        let items = [initiator_lacks, responder_lacks].map(|percent| {
            let kept = all.iter().filter(|_| rng.random_range(0..100) >= percent);
            kept.copied().collect::<Vec<_>>()
        });
        compare(name, items);
    }
}

fn compare(name: &str, items: [Vec<SetItem>; 2]) {
    let storages = items.each_ref().map(|items| storage(items));
    let sets = items.map(SortedSet::new);
    let mut rounds = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        rounds[0].push(time_zeolite(&sets));
        rounds[1].push(time_negentropy(&storages));
    }
    let [ours, theirs] = rounds.map(|rounds| {
        let mut fastest = rounds.into_iter().min_by_key(Times::total).expect("there is a round");
        fastest.found.sort_unstable();
        fastest.found.dedup();
        fastest
    });
    assert!(ours.found == theirs.found);
    let differences = ours.found.len();
    let saved_us = (theirs.total().as_secs_f64() - ours.total().as_secs_f64()) * 1e6;
    let saved = if differences == 0 {
        String::new()
    } else {
        format!("{:.1}", saved_us / differences as f64)
    };
    println!("| {name} | {differences} | {ours} | {theirs} | {saved} |");
}

fn random_items(rng: &mut impl Rng, count: usize) -> Vec<SetItem> {
    let items = (0..count).map(|_| SetItem {
        timestamp: 1_700_000_000 + rng.random_range(0..10_000_000),
        id: rng.random(),
    });
    items.collect()
}

#[derive(Default)]
struct Times {
    responder: Duration,
    initiator: Duration,
    /// Ids missing from either side. May contain duplicates when frame sizes are limited.
    found: Vec<[u8; 32]>,
}

impl Times {
    fn total(&self) -> Duration {
        self.initiator + self.responder
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |time: Duration| time.as_secs_f64() * 1e3;
        write!(f, "{:.2} | {:.2}", ms(self.initiator), ms(self.responder))
    }
}

/// Runs `work`, and adds the elapsed time to `total`.
fn timed<T>(total: &mut Duration, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let result = work();
    *total += start.elapsed();
    result
}

fn time_zeolite([ours, theirs]: &[SortedSet; 2]) -> Times {
    let limit = FrameLimit::new(FRAME_BYTES_MAX).expect("an allowed limit");
    let mut initiator = Initiator::new(limit);
    let mut times = Times::default();
    let Ok(mut message) = timed(&mut times.initiator, || initiator.start(ours));
    loop {
        let response = timed(&mut times.responder, || respond(theirs, &message, limit));
        let response = response.expect("valid message");
        let progress = timed(&mut times.initiator, || initiator.step(ours, &response));
        let progress = progress.expect("valid response");
        times.found.extend(progress.have.into_iter().chain(progress.need));
        let Some(next) = progress.next else { return times };
        message = next;
    }
}

fn storage(items: &[SetItem]) -> NegentropyStorageVector {
    let mut storage = NegentropyStorageVector::with_capacity(items.len());
    for item in items {
        storage.insert(item.timestamp, Id::from_byte_array(item.id)).expect("not sealed");
    }
    storage.seal().expect("not sealed");
    storage
}

fn time_negentropy([ours, theirs]: &[NegentropyStorageVector; 2]) -> Times {
    let limit = FRAME_BYTES_MAX as u64;
    let mut initiator = Negentropy::borrowed(ours, limit).expect("an allowed limit");
    let mut responder = Negentropy::borrowed(theirs, limit).expect("an allowed limit");
    let mut times = Times::default();
    let mut message = timed(&mut times.initiator, || initiator.initiate()).expect("a message");
    let (mut have, mut need) = (Vec::new(), Vec::new());
    loop {
        let response = timed(&mut times.responder, || responder.reconcile(&message));
        let response = response.expect("valid message");
        let next = timed(&mut times.initiator, || {
            initiator.reconcile_with_ids(&response, &mut have, &mut need)
        });
        let Some(next) = next.expect("valid response") else { break };
        message = next;
    }
    times.found = have.iter().chain(&need).map(|id| id.to_bytes()).collect();
    times
}
