//! `aging --disk`: checks that an unattended relay survives ingesting three times its disk size.
//!
//! The relay uses the configuration that `init public` writes for that disk, plus the mirror and a
//! rate limit exemption for loopback. It receives the same mix of events until the upstream, which
//! has no size limit, holds three times the disk's free space. The run fails if the relay rejects a
//! note from the timed client, or if search cannot find a new note at the end.
//!
//! ```sh
//! mkdir -p /mnt/small && mount -t tmpfs -o size=256m tmpfs /mnt/small
//! just bench-aging --disk /mnt/small --memory-mb 0
//! ```

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::thread;
use std::time::Instant;

use anyhow::{Context, ensure};
use toml::{Table, Value};
use zeolite_loadgen::Target;
use zeolite_loadgen::aging::{BLOCK_EVENTS, Source, publish_and_search};
use zeolite_loadgen::corpus::Author;

use super::{Relays, SAMPLE_PERIOD, STEPS, TABLE_HEADER};
use crate::testbed::bench::Bench;
use crate::testbed::latency_probe::STALL_TIMEOUT;

const INGEST_TO_DISK_RATIO: u64 = 3;

/// Approximate stored size of an event. Only used to choose the number of events per step.
const EVENT_BYTES: u64 = 1_200;

/// Cap on ingest steps: twice the planned number, in case events are smaller than estimated.
const STEPS_MAX: usize = 2 * STEPS;

pub(super) fn run(bench: &Bench<'_>, relays: &Relays, disk: &Path) -> anyhow::Result<ExitCode> {
    let disk = disk.canonicalize().with_context(|| format!("cannot open {}", disk.display()))?;
    ensure!(
        disk.metadata()?.dev() != relays.upstream.dir().metadata()?.dev(),
        "--disk needs a disk of its own, and --work is on the same one; mount a small one, as in \
         `mount -t tmpfs -o size=256m tmpfs DIR`"
    );
    let space = rustix::fs::statvfs(&disk)?;
    let disk_bytes = space.f_bavail * space.f_frsize;
    let store = tempfile::tempdir_in(&disk)?;
    relays.aging.link_store(store.path())?;
    let limit = init_public(relays)?;
    let relay = relays.aging.start()?;

    let goal_bytes = INGEST_TO_DISK_RATIO * disk_bytes;
    let blocks = ((goal_bytes / EVENT_BYTES) as usize).div_ceil(STEPS * BLOCK_EVENTS);
    let mut source = Source::new(blocks * STEPS_MAX);
    let mut ingested_bytes = 0;
    println!("{}\n\n{TABLE_HEADER}", bench.provenance()?);
    for step in 1..=STEPS_MAX {
        let (cells, _) =
            relays.measure_step(&mut source, blocks).with_context(|| relay.last_words())?;
        println!("| {} | {cells} | |", step * blocks * BLOCK_EVENTS);
        // The upstream never evicts, so its size equals the total amount ingested.
        ingested_bytes = relays.upstream.stats()?.get("stored.bytes")? as u64;
        if ingested_bytes >= goal_bytes {
            break;
        }
    }
    ensure!(ingested_bytes >= goal_bytes, "the corpus ran out after {ingested_bytes} bytes");

    let target = Target::new(&relays.aging.url(), None, STALL_TIMEOUT)?;
    publish_and_search(&target, || await_index(relays)).with_context(|| relay.last_words())?;
    let stored = relays.aging.metrics()?.get(r#"zeolite_events_total{verdict="stored"}"#)?;
    println!(
        "\nThe disk has {} MB, and init chose a size limit of {limit}. The mirror has brought {} MB, \
         and the relay has stored {stored} events over time. It accepts a new note and finds it by search.",
        disk_bytes / 1_000_000,
        ingested_bytes / 1_000_000
    );
    Ok(ExitCode::SUCCESS)
}

/// Runs `init public`, adapts its configuration to the benchmark, and returns the size limit.
fn init_public(relays: &Relays) -> anyhow::Result<Value> {
    let aging = &relays.aging;
    let owner = Author::new(0, 0).pubkey.to_npub();
    // `init` reuses the store path and listen address from the file that it overwrites.
    let line = format!("init public --force --domain relay.example --owner {owner}");
    aging.command(&line, Stdio::null())?.wait_for_success()?;

    let file: Table = aging.config()?.parse()?;
    relays.configure(&file.to_string())?;
    aging.set("clients.exempt", vec!["127.0.0.1"])?;
    let limit = file.get("store").and_then(|store| store.get("events_bytes_max"));
    limit.cloned().context("init public has set no size limit")
}

/// Waits for the search index to catch up. A search would hide lag by scanning new events.
fn await_index(relays: &Relays) -> anyhow::Result<()> {
    let mut least_lag = f64::INFINITY;
    let mut last_progress = Instant::now();
    loop {
        let lag = relays.aging.metrics()?.get("zeolite_search_lag_events")?;
        if lag == 0.0 {
            return Ok(());
        }
        if lag < least_lag {
            least_lag = lag;
            last_progress = Instant::now();
        }
        ensure!(
            last_progress.elapsed() < STALL_TIMEOUT,
            "the search index has stalled, {lag} events behind"
        );
        ensure!(!relays.aging.is_interrupted(), "interrupted");
        thread::sleep(SAMPLE_PERIOD);
    }
}
