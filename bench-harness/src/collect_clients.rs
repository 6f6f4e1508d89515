//! What collecting costs the clients of a relay. The driver `live` runs against the same relay by
//! turns: while it only serves them, and while it also collects from other relays.
//!
//! The driver has 1,000 subscribers and publishes 500 notes per second. Each run starts a fresh
//! relay, and a reload adds the collector. Four upstreams each hold a quarter of `network-v2`. They
//! stand in for other machines, so they run at idle priority. A run only counts if collected events
//! are stored during every second of it.
#![allow(clippy::print_stdout, reason = "the program's own output")]

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use clap::{Args, value_parser};
use rustix::process::{Pid, Signal, kill_process};
use zeolite_loadgen::report::{Latency, Report, Status, Window};

use crate::bench::{Bench, progress_bar};
use crate::cli::CommonArgs;
use crate::engine::{self, Installed};
use crate::instance::Instance;
use crate::process::{Launcher, Process};
use crate::results::Spread;
use crate::{generator, scenario};

const ABOUT: &str = "\
Subscribers follow one author each, and notes are published at a steady rate. In every other run a reload adds a
[[mirror]] table with the URLs of all upstreams, once the subscribers are there. That run counts only if the relay
stores collected events in each second of it. The upstreams stand for other machines, so they run at idle priority
(`chrt --idle`). The default takes about a minute.

Examples:
  zeolite-bench collect-clients
  zeolite-bench collect-clients --events 1000000 --seconds 60 --rounds 1    long enough for merges of the store

Exit codes: 0 measured, 1 failed, 2 wrong usage";

/// Each holds a part of the corpus of its own.
const UPSTREAMS: u64 = 4;

/// The time between the last subscription and the first note, in which collecting begins.
const LEAD_S: u64 = 2;

/// The time between two reads of the relay's metrics while notes are published.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);

/// The time that a run may take beyond its notes.
const SLACK: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
#[command(after_help = ABOUT)]
pub struct CollectClientsArgs {
    /// Events of network-v2 that the upstreams hold together
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u64).range(100..=10_000_000))]
    events: u64,
    /// Sockets with a subscription
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    subscribers: u32,
    /// Notes that are published in a second
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// How long they are published in each run
    #[arg(long, value_name = "S", default_value_t = 6, value_parser = value_parser!(u64).range(3..=3_600))]
    seconds: u64,
    /// Pairs of runs
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Where the stores are kept during the benchmark
    #[arg(long, value_name = "DIR", default_value = "results")]
    work: PathBuf,
    /// Where generated events are kept
    #[arg(long, value_name = "DIR", default_value = "results/corpora")]
    corpora: PathBuf,
}

/// The result of one run.
struct Measured {
    ok: Latency,
    delivery: Latency,
    collected_per_s: f64,
}

/// The collected events that the relay had stored at one time.
#[derive(Clone, Copy, Debug)]
struct Sample {
    unix_ms: u64,
    collected: f64,
}

pub fn run(args: &CollectClientsArgs) -> anyhow::Result<ExitCode> {
    let common = CommonArgs {
        engine_file: Vec::new(),
        engine: vec!["zeolite".to_owned()],
        corpus: "network-v2".to_owned(),
        rounds: None,
        out: None,
        corpora: args.corpora.clone(),
        stores: None,
    };
    let (engines, skipped) = engine::select(engine::load(&[])?, &common.engine)?;
    if let Some(skipped) = skipped.first() {
        bail!("{}", skipped.reason);
    }
    let zeolite = engines.first().context("zeolite is not among the relays")?;
    let upstream = as_upstream(zeolite);
    fs::create_dir_all(&args.work).context("cannot create the folder of --work")?;
    let progress = progress_bar(2 * args.rounds as usize)?;
    let events = Some(args.events);
    let bench = Bench::new(Launcher::new()?, &common, events, false, progress, &args.work)?;
    let upstreams = start_upstreams(&bench, &upstream)?;
    let urls: Vec<String> = upstreams.iter().map(|(_, instance)| instance.url()).collect();
    let table = format!("\n[[mirror]]\nurls = {}\n", serde_json::to_string(&urls)?);

    let mut without = Vec::new();
    let mut collecting = Vec::new();
    for round in 1..=args.rounds {
        bench.say(format!("round {round}: without collecting"));
        without.push(measure(&bench, zeolite, args, None)?);
        bench.say(format!("round {round}: collecting"));
        collecting.push(measure(&bench, zeolite, args, Some(&table))?);
        bench.progress.inc(2);
    }
    bench.progress.finish_and_clear();
    print_table(args, &without, &collecting);
    Ok(ExitCode::SUCCESS)
}

/// The same relay at idle priority, and without a search index to build.
fn as_upstream(zeolite: &Installed) -> Installed {
    let mut upstream = zeolite.clone();
    upstream.engine.command.splice(..0, ["chrt", "--idle", "0"].map(str::to_owned));
    if let Some(config) = &mut upstream.engine.config {
        config.template += "\n[search]\nenabled = false\n";
    }
    upstream
}

/// Each process comes before its directory, so that it is dropped first.
fn start_upstreams<'a>(
    bench: &Bench<'a>,
    upstream: &'a Installed,
) -> anyhow::Result<Vec<(Process, Instance<'a>)>> {
    let scenarios = scenario::load(&[])?;
    let sync = scenarios.iter().find(|scenario| scenario.name == "sync");
    let corpus = bench.corpus(sync.context("there is no scenario sync")?)?;
    let corpus = corpus.context("the scenario sync has no corpus")?;
    let start = |at: u64| {
        let part = at * 100 / UPSTREAMS..(at + 1) * 100 / UPSTREAMS;
        let instance = bench.fill(upstream, &corpus, &part)?;
        Ok((instance.start()?, instance))
    };
    (0..UPSTREAMS).map(start).collect()
}

/// Runs the clients against a new relay, which is given `table` when they have subscribed.
fn measure<'a>(
    bench: &Bench<'a>,
    zeolite: &'a Installed,
    args: &CollectClientsArgs,
    table: Option<&str>,
) -> anyhow::Result<Measured> {
    let CollectClientsArgs { subscribers, rate, seconds, .. } = *args;
    let instance = bench.instance(&bench.launcher, zeolite)?;
    let relay = instance.start()?;
    let words = format!(
        "run --url {} live --subscribers {subscribers} --rate {rate} --events {} --idle-s {LEAD_S}",
        instance.url(),
        u64::from(rate) * seconds,
    );
    let words: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
    let mut load = generator::spawn(&bench.launcher, &words, instance.dir())?;
    let mut samples = Vec::new();
    let mut sampled: Option<Instant> = None;
    let status = load.wait(Duration::from_secs(seconds) + SLACK, || {
        if sampled.is_some_and(|at| at.elapsed() < SAMPLE_PERIOD) {
            return Ok(());
        }
        let metrics = instance.get("/metrics", "text/plain").with_context(|| relay.last_words())?;
        if sampled.is_none() {
            if metric(&metrics, "zeolite_subscriptions")? < f64::from(subscribers) {
                return Ok(());
            }
            reload(&instance, &relay, table.unwrap_or_default())?;
        }
        sampled = Some(Instant::now());
        samples.push(Sample::of(&metrics)?);
        Ok(())
    })?;
    generator::check_exit(&load, status)?;
    let log = relay.last_words();
    relay.stop();

    let mut report = passed_row(generator::rows(instance.dir()))?;
    let window = report.window.context("the load generator has not measured")?;
    let collected_per_s = match table {
        None => 0.0,
        Some(_) => steady_rate(&samples, window).with_context(|| {
            format!("the relay did not collect all the time; if it was done, raise --events\n{log}")
        })?,
    };
    let mut latency = |name| report.latencies.remove(name).context("a latency is missing");
    Ok(Measured { ok: latency("ok")?, delivery: latency("delivery")?, collected_per_s })
}

/// Adds to the configuration of a running relay.
fn reload(instance: &Instance<'_>, relay: &Process, addition: &str) -> anyhow::Result<()> {
    let config = instance.installed.engine.config.as_ref().context("there is no configuration")?;
    let mut file = File::options().append(true).open(instance.dir().join(&config.name))?;
    file.write_all(addition.as_bytes())?;
    let pid = Pid::from_raw(i32::try_from(relay.id())?).context("the relay has no process id")?;
    Ok(kill_process(pid, Signal::HUP)?)
}

fn passed_row(mut rows: Vec<Report>) -> anyhow::Result<Report> {
    let row = rows.pop().context("the load generator has reported nothing")?;
    if let Some(error) = &row.error {
        bail!("the clients failed: {error}");
    }
    let failed: Vec<_> = row.checks.iter().filter(|check| !check.passed).collect();
    ensure!(row.status == Status::Passed, "the clients got wrong answers: {failed:?}");
    Ok(row)
}

pub(crate) fn metric(metrics: &str, series: &str) -> anyhow::Result<f64> {
    let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
    metrics.lines().find_map(value).with_context(|| format!("the relay has no metric {series}"))
}

impl Sample {
    fn of(metrics: &str) -> anyhow::Result<Self> {
        let stored = metric(metrics, r#"zeolite_events_total{verdict="stored"}"#)?;
        let published = metric(metrics, "zeolite_publish_seconds_count")?;
        let unix_ms = u64::try_from(UNIX_EPOCH.elapsed()?.as_millis())?;
        Ok(Self { unix_ms, collected: stored - published })
    }
}

/// Collected events a second within a window. `None` unless some came before its first sample, and
/// between all later ones.
fn steady_rate(samples: &[Sample], window: Window) -> Option<f64> {
    // The two counters of a sample are not read at once, so it may be off by a few events.
    const GROWTH_MIN: f64 = 10.0;
    let first = samples.iter().position(|sample| sample.unix_ms >= window.from_unix_ms)?;
    let last = samples.iter().rposition(|sample| sample.unix_ms <= window.to_unix_ms)?;
    let mut pairs = samples.get(first.checked_sub(1)?..=last)?.windows(2);
    if last <= first || pairs.any(|pair| pair[1].collected < pair[0].collected + GROWTH_MIN) {
        return None;
    }
    let seconds = (samples[last].unix_ms - samples[first].unix_ms) as f64 / 1e3;
    Some((samples[last].collected - samples[first].collected) / seconds)
}

fn print_table(args: &CollectClientsArgs, without: &[Measured], collecting: &[Measured]) {
    let CollectClientsArgs { subscribers, rate, seconds, rounds, .. } = args;
    println!(
        "{subscribers} subscribers, {rate} notes a second for {seconds} s; {UPSTREAMS} upstreams at idle \
         priority; median (range) of {rounds} rounds\n"
    );
    println!("{:18}{:>24}{:>24}{:>8}", "", "without", "collecting", "ratio");
    let print_row = |name: &str, time_us: fn(&Measured) -> f64| {
        let [without, with] =
            [without, collecting].map(|runs| Spread::of(runs.iter().map(time_us)));
        let Some((without, with)) = without.zip(with) else { return };
        let ratio = with.median / without.median;
        println!("{name:18}{:>24}{:>24}{ratio:>8.2}", without.text(1e-3, 2), with.text(1e-3, 2));
    };
    print_row("OK p50, ms", |run| run.ok.p50_us);
    print_row("OK p99, ms", |run| run.ok.p99_us);
    print_row("delivery p50, ms", |run| run.delivery.p50_us);
    print_row("delivery p99, ms", |run| run.delivery.p99_us);
    if let Some(collected) = Spread::of(collecting.iter().map(|run| run.collected_per_s)) {
        println!("{:42}{:>24}", "collected events/s", collected.text(1.0, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_counts_only_if_events_are_collected_throughout_the_window() {
        let window = Window { from_unix_ms: 500, to_unix_ms: 3_500 };
        for (counts, expected) in [
            ([0.0, 900.0, 1_000.0, 1_500.0, 1_500.0], Some(300.0)),
            ([0.0, 0.0, 1_000.0, 2_000.0, 3_000.0], None),
            ([0.0, 1_000.0, 2_000.0, 2_001.0, 2_001.0], None),
        ] {
            let sample =
                |(second, collected): (u64, f64)| Sample { unix_ms: second * 1_000, collected };
            let samples: Vec<Sample> = (0..).zip(counts).map(sample).collect();
            assert_eq!(steady_rate(&samples, window), expected, "{counts:?}");
        }
    }
}
