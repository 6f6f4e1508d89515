//! Kills the collector at random moments. Each store that it then completes must equal an undisturbed one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::ensure;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use zeolite_loadgen::corpus::SEED;

use super::EVENTS_PER_AUTHOR;
use super::collector::Collector;
use super::network::is_exact;
use super::relays::{Quirk, Relays, SITES};
use crate::rig::Rig;
use crate::table::{Row, count};

/// A small world makes many kills quick. Its relays are the first ones, of which none is slow.
const EVENTS_MAX: usize = 5_000;
const RELAYS: usize = 8;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(PartialEq, Eq)]
enum End {
    Killed,
    Completed,
}

pub(super) fn run(rig: &Rig, kills: u32, events: usize) -> anyhow::Result<Row> {
    let events = events.min(EVENTS_MAX);
    let (mut relays, world) =
        Relays::load(rig, &SITES[..RELAYS], events, events / EVENTS_PER_AUTHOR / 2)?;
    let upstreams = relays.start_directly(&[Quirk::None, Quirk::Private, Quirk::NoNip77])?;
    let undisturbed = Collector::new(rig, &world)?;
    let mut whole = Duration::from_secs_f64(undisturbed.run_once()?.seconds);
    let expected = undisturbed.stored()?;
    let is_right = is_exact(&world.judge(&expected, &upstreams));

    eprintln!("Killing the collector {kills} times, within runs of {:.2} s", whole.as_secs_f64());
    let mut rng = ChaCha8Rng::seed_from_u64(SEED);
    let mut killed = 0;
    let mut stores = 0;
    let mut equal = 0;
    while killed < kills {
        let collector = Collector::new(rig, &world)?;
        let killed_before = killed;
        loop {
            if killed == kills {
                ensure!(collector.run_once()?.is_success, "the run after a kill is incomplete");
                break;
            }
            let delay = whole.mul_f64(rng.random());
            if run_for(rig, &collector, delay)? == End::Killed {
                killed += 1;
                continue;
            }
            if killed == killed_before {
                // A whole collection has taken less than this, so later kills would come too late.
                whole = delay;
            }
            break;
        }
        if killed > killed_before {
            let stored = collector.stored()?;
            stores += 1;
            if stored == expected {
                equal += 1;
            } else if let Some(id) = stored.symmetric_difference(&expected).next() {
                eprintln!("After kills, a store differs in the id that begins with {id:032x}");
            }
        }
    }
    let result =
        format!("{equal} of {stores} stores have the same {} events", count(expected.len()));
    let row = Row::new(format!("{kills} kills at random moments, in a small world"), result)
        .shown_as("kills at random moments", count(kills as usize))
        .shown_as("stores that differ after them", count(stores - equal));
    Ok(row.requiring("the same final set", is_right && equal == stores))
}

/// Sends SIGKILL after `delay`, unless the collection is complete by then.
fn run_for(rig: &Rig, collector: &Collector<'_>, delay: Duration) -> anyhow::Result<End> {
    let start = Instant::now();
    let mut process = collector.start_once()?;
    loop {
        ensure!(!rig.launcher.is_interrupted(), "interrupted");
        if let Some(status) = process.exit_status() {
            ensure!(status.success(), "the collector failed: {status}\n{}", process.last_words());
            return Ok(End::Completed);
        }
        if start.elapsed() >= delay {
            process.kill();
            return Ok(End::Killed);
        }
        thread::sleep(POLL_INTERVAL);
    }
}
