//! `zeolite-bench aging`: sends a relay twice as many events as its size limit allows, and prints
//! its disk usage, memory and client latency after each tenth of the run.
//!
//! The relay has its default settings, except that all kinds are readable without authentication,
//! and receives events as fast as it can accept them. `ABOUT` gives their mix, which includes 400
//! live streams. The mirror trusts its upstream, since signing its events would take most of the
//! run. The upstream and the generator run on the same machine.
//!
//! The timed client of the `growth` scenario runs throughout, and the run fails if any of its notes
//! is missing at the end. A restart is timed from the signal to the next successful handshake.

mod fixed_disk;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use zeolite_loadgen::Target;
use zeolite_loadgen::aging::{BLOCK_EVENTS, ClientTimes, Source, run_client};
use zeolite_loadgen::world::served;

use crate::testbed::bench::Bench;
use crate::testbed::instance::Instance;
use crate::testbed::latency_probe::{STALL_TIMEOUT, percentile_ms};

const ABOUT: &str = "\
Of the events, 85 % are network-v2 and 10 % are notes that expire after a minute; a mirror brings both, and trusts their
signatures. The others come over a socket: notes, expiring notes and versions of live streams. The size limit is five times
what the first tenth takes. The relay is restarted after the first tenth and after the last.

With --disk, the relay runs with the file of `init public` and takes in three times the free space of that disk. It must then
accept a new note and find it by search.

Examples:
  zeolite-bench aging                          ten million events; needs 30 GB of disk, and the right to make a control group
  zeolite-bench aging 200000 --memory-mb 0     a short trial
  zeolite-bench aging --disk /mnt/small        a relay that must run unattended; --work needs five times that disk

Exit codes: 0 measured, 1 failed or an acknowledged note is lost, 2 wrong usage";

const STEPS: usize = 10;

const SAMPLE_PERIOD: Duration = Duration::from_millis(250);

const CONFIG: &str = r#"
listen = "127.0.0.1:{port}"
db = "{dir}"
auth.private_kinds = []
clients.exempt = ["127.0.0.1"]
"#;

const TABLE_HEADER: &str = "\
| events sent | seconds | stored, MB | of that exempt | data.mdb, MB | directory, MB | peak private memory, MB | OK p99, ms | query p99, ms | restart, s |
|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|";

#[derive(Args, Debug)]
#[command(after_help = ABOUT)]
pub struct AgingArgs {
    /// Events that the relay gets
    #[arg(default_value_t = 10_000_000, value_parser = value_parser!(u32).range(10_000..))]
    events: u32,
    /// The relay's memory, with the cached pages of its files; 0 is no limit
    #[arg(long, value_name = "MB", default_value_t = 2_000)]
    memory_mb: u64,
    /// Where the stores are kept during the benchmark
    #[arg(long, value_name = "DIR", default_value = "results")]
    work: PathBuf,
    /// A directory on a small disk of its own, which the relay fills with the file of `init public`
    #[arg(long, value_name = "DIR", conflicts_with = "events")]
    disk: Option<PathBuf>,
}

struct Relays {
    aging: Instance<'static>,
    upstream: Instance<'static>,
}

pub fn run(args: &AgingArgs) -> anyhow::Result<ExitCode> {
    let bench = Bench::standalone(&args.work)?;
    let relays = Relays::new(&bench, args.memory_mb)?;
    let _upstream = relays.upstream.start()?;
    if let Some(disk) = &args.disk {
        return fixed_disk::run(&bench, &relays, disk);
    }
    let mut relay = relays.aging.start()?;
    let blocks = args.events as usize / STEPS / BLOCK_EVENTS;
    let mut source = Source::new(blocks * STEPS);
    let mut notes = Vec::new();
    let mut limit_bytes = 0;
    println!("{}\n\n{TABLE_HEADER}", bench.provenance()?);
    for step in 1..=STEPS {
        let (cells, times) =
            relays.measure_step(&mut source, blocks).with_context(|| relay.last_words())?;
        notes.extend(times.notes);
        if step == 1 {
            limit_bytes = relays.aging.non_exempt_bytes()? as i64 * STEPS as i64 / 2;
            relays.aging.set("store.events_bytes_max", limit_bytes)?;
        }
        let mut restart_s = String::new();
        if step == 1 || step == STEPS {
            let start = Instant::now();
            relay.stop();
            relay = relays.aging.start()?;
            restart_s = format!("{:.2}", start.elapsed().as_secs_f64());
        }
        println!("| {} | {cells} | {restart_s} |", step * blocks * BLOCK_EVENTS);
    }
    notes.sort_by_key(|note| note.id());
    notes.dedup();
    let kept = served(relays.aging.address(), &notes)?.len();
    ensure!(kept == notes.len(), "{kept} of {} acknowledged notes are left", notes.len());
    println!(
        "\nThe size limit is {} MB. All {kept} notes of the timed client are there.",
        limit_bytes / 1_000_000
    );
    Ok(ExitCode::SUCCESS)
}

impl Relays {
    fn new(bench: &Bench<'_>, memory_mb: u64) -> anyhow::Result<Self> {
        let upstream = bench.zeolite()?;
        let config = format!("{CONFIG}search.enabled = false\nstore.durability = 'fast'");
        upstream.configure(&config)?;
        let mut aging = bench.zeolite()?;
        if memory_mb > 0 {
            aging
                .limit_memory(memory_mb * 1_000_000)
                .context("run it as root, or with --memory-mb 0")?;
        }
        let relays = Self { aging, upstream };
        relays.configure(CONFIG)?;
        // The store only tracks eviction-exempt bytes if it has a size limit, so set a huge one.
        relays.aging.set("store.events_bytes_max", 500_i64 << 30)?;
        Ok(relays)
    }

    /// Writes the aging relay's configuration: `config` plus a mirror of the upstream.
    fn configure(&self, config: &str) -> anyhow::Result<()> {
        let url = self.upstream.url();
        self.aging
            .configure(&format!("{config}\n[[mirror]]\nname = 'up'\nurl = '{url}'\ntrust = true"))
    }

    /// The write budget lets a new store fill with old events only until it has imported some. An
    /// initial sync or a backfill counts as an import, so it must end before events are sent.
    fn await_live_mirror(&self) -> anyhow::Result<()> {
        let start = Instant::now();
        while self.aging.metrics()?.get(r#"zeolite_mirror_live{mirror="up"}"#).unwrap_or(0.0) < 1.0
        {
            ensure!(start.elapsed() < STALL_TIMEOUT, "the mirror has not caught up");
            thread::sleep(SAMPLE_PERIOD);
        }
        Ok(())
    }

    /// Sends `blocks` of events while timing a client. Returns table cells and client latencies.
    fn measure_step(
        &self,
        source: &mut Source,
        blocks: usize,
    ) -> anyhow::Result<(String, ClientTimes)> {
        self.await_live_mirror()?;
        let start = Instant::now();
        let target = Target::new(&self.aging.url(), None, STALL_TIMEOUT)?;
        let has_client_failed = AtomicBool::new(false);
        let (private_bytes, times) = thread::scope(|scope| {
            let feeder =
                scope.spawn(|| self.publish_and_await_mirror(source, blocks, &has_client_failed));
            let measured = thread::scope(|scope| {
                let sampler = scope.spawn(|| self.peak_private_bytes(|| feeder.is_finished()));
                let times = run_client(&target, || feeder.is_finished())
                    .inspect_err(|_| has_client_failed.store(true, Ordering::Relaxed))?;
                anyhow::Ok((sampler.join().expect("the sampler panicked")?, times))
            });
            feeder.join().expect("the feeder panicked").and(measured)
        })?;
        let seconds = start.elapsed().as_secs();
        // Use `stats`, as `/metrics` only updates the exempt bytes on each retention pass.
        let stats = self.aging.stats()?;
        let stored_bytes = stats.get("stored.bytes")? as u64;
        let exempt_bytes = stats.get("exempt.bytes")? as u64;
        let file_bytes = fs::metadata(self.aging.store().join("data.mdb"))?.len();
        // Retry once, since the search index may delete a file while we scan the directory.
        let directory_bytes = self.aging.store_bytes().or_else(|_| self.aging.store_bytes())?;
        let sizes = [stored_bytes, exempt_bytes, file_bytes, directory_bytes, private_bytes];
        let sizes = sizes.map(|bytes| (bytes / 1_000_000).to_string()).join(" | ");
        let ok_ms = percentile_ms(&times.ok, 99);
        let query_ms = percentile_ms(&times.queries, 99);
        Ok((format!("{seconds} | {sizes} | {ok_ms:.1} | {query_ms:.1}"), times))
    }

    /// Sends `blocks` of events and waits until the last one is mirrored. `is_aborted` cancels the
    /// wait, which is needed because a full relay's mirror retries forever.
    fn publish_and_await_mirror(
        &self,
        source: &mut Source,
        blocks: usize,
        is_aborted: &AtomicBool,
    ) -> anyhow::Result<()> {
        let (input, pipe) = std::io::pipe()?;
        let import = self.upstream.command("import --no-verify -", input)?;
        let last = [source.send(blocks, pipe, self.aging.address())?];
        import.wait_for_success()?;
        let mut sent_bytes = 0.0;
        let mut last_progress = Instant::now();
        while !is_aborted.load(Ordering::Relaxed) && served(self.aging.address(), &last)?.is_empty()
        {
            let sent = self.upstream.metrics()?.get("zeolite_sent_bytes_total")?;
            if sent > sent_bytes + 1e4 {
                sent_bytes = sent;
                last_progress = Instant::now();
            }
            ensure!(last_progress.elapsed() < STALL_TIMEOUT, "the mirror has stalled");
            ensure!(!self.aging.is_interrupted(), "interrupted");
            thread::sleep(SAMPLE_PERIOD);
        }
        Ok(())
    }

    fn peak_private_bytes(&self, is_done: impl Fn() -> bool) -> anyhow::Result<u64> {
        let mut peak = 0;
        loop {
            peak = peak.max(self.aging.metrics()?.get("zeolite_memory_private_bytes")? as u64);
            if is_done() {
                return Ok(peak);
            }
            thread::sleep(SAMPLE_PERIOD);
        }
    }
}
