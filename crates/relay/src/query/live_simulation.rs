//! Simulates how a subscription goes from stored events to live ones.
//!
//! A seeded run drives the real store, admitter, committer, session, query jobs, outboxes and
//! fan-out on one thread, in a random order: admissions, commits, slices of queries and replays,
//! attaches, partial writes, lag and drain, replaced, closed and ended subscriptions, disconnects.
//! Every byte that the sockets take is read back as a client would, and compared with an oracle
//! that shares no code with the product.

mod client;
mod history;
mod replays;
mod request;
mod simulation;

use zeolite_testkit::for_seeds;

use simulation::{Coverage, Simulation};

/// Seeds of an ordinary run, which takes a few seconds. `ZEOLITE_SEEDS` sets another number.
const SEEDS: u64 = 300;
/// Steps of one run before everything comes to rest.
const STEPS: usize = 400;

/// NIP-01: each matching event exactly once, stored ones newest first before the one `EOSE`, live
/// ones in the order of their `Seq` after it; nothing above the ceiling before, nothing at or below
/// it after; a subscription that the relay ends gets a `CLOSED`.
#[test]
fn every_subscription_gets_every_event_once() {
    let mut runs = 0;
    let mut coverage = Coverage::default();
    for_seeds(SEEDS, |rng| {
        let mut simulation = Simulation::new(rng);
        for _ in 0..STEPS {
            simulation.step();
        }
        simulation.come_to_rest();
        simulation.check();
        runs += 1;
        coverage.add(&simulation.coverage);
    });
    if runs >= SEEDS {
        coverage.check(runs);
    }
}
