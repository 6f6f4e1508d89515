//! Benchmarks on a store larger than RAM: queries, bulk publishing, serving a mirror, and commands
//! that scan the whole store. Each `[[run]]` of a scenario names a [`Job`], which starts with a
//! cold cache.
//!
//! The store lives in the results directory, on the disk under test. Other output, such as the
//! mirror's copy, goes to the corpus directory.

mod aged;
mod client_latency;
mod probe;

use std::io::{self, BufRead, BufReader, Read};
use std::process::Stdio;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use tempfile::TempDir;
use zeolite_loadgen::report::Report;

use crate::data::outcome::{Outcome, error_row, row};
use crate::data::scenario::{AGED_SCENARIO, Mechanism, Scenario};
use crate::testbed::bench::Bench;
use crate::testbed::corpus::{Corpus, export_ids};
use crate::testbed::engine::{self, Installed};
use crate::testbed::generator;
use crate::testbed::instance::{Instance, disk_bytes, files_in};
use crate::testbed::process::Launcher;

/// Percentage of the corpus that is loaded up front. The rest is published as new events.
const PRELOADED_PERCENT: u64 = 90;

/// Time limit for jobs whose throughput can be measured without running to completion.
const JOB_TIME_MAX: Duration = Duration::from_secs(12);

/// Scales the load duration: one second per this many corpus events, up to [`JOB_TIME_MAX`].
const EVENTS_PER_BULK_SECOND: f64 = 80_000.0;

/// Fraction of the `apps` requests to send, small enough for a slow relay to finish them all.
const APPS_SCALE: &str = "0.05";

/// Name of the job that reports the disk speed, the store size and the memory limit.
pub(crate) const DISK_PROBE_JOB: &str = "probe";

/// Variants are in execution order: jobs without a memory limit first, mutating jobs last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Job {
    Probe,
    MirrorCached,
    Nip77Cached,
    Apps,
    Mirror,
    Nip77,
    Export,
    Compact,
    Check,
    Duplicates,
    New,
    Idle,
    BesideMirror,
    BesideFilteredNip77,
    BesideBan,
    BesideEviction,
    BesideReindex,
}

pub(crate) fn run<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    installed: &'a Installed,
    memory_percent: u64,
) -> anyhow::Result<Outcome> {
    let jobs = jobs(scenario)?;
    let corpus = bench.corpus(scenario)?.context("the scenario has no corpus")?;
    let mut store = prepare(bench, scenario, installed, &corpus)?;
    let runner = JobRunner {
        launcher: bench.launcher.clone(),
        scratch: tempfile::tempdir_in(
            corpus.path.parent().context("the corpus has no parent directory")?,
        )?,
        memory_bytes: store.memory_bytes(memory_percent)?,
        corpus: corpus.clone(),
        timeout: Duration::from_secs(scenario.timeout_s),
    };
    let mut reports = Vec::new();
    let mut is_limited = false;
    for (job, case) in jobs {
        ensure!(!store.is_interrupted(), "interrupted");
        let name = format!("{}:{case}", scenario.name);
        bench.say(format!("{name}: {}", installed.name()));
        store.reset_config()?;
        store.configure_for(&scenario.name)?;
        store.configure_for(&name)?;
        if job > Job::Nip77Cached && !is_limited {
            store.limit_memory(runner.memory_bytes)?;
            is_limited = true;
        }
        store.drop_page_cache()?;
        match runner.measure(job, case, &store) {
            Ok(measured) => reports.extend(measured),
            Err(error) => reports.push(Report { case: case.to_owned(), ..error_row(&error) }),
        }
    }
    let rows = reports.into_iter().map(|report| (report, None)).collect();
    Ok(Outcome { rows, stderr: None, corpus: Some(corpus.id) })
}

/// Returns a copy of the populated store, since some jobs modify it.
fn prepare<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    installed: &'a Installed,
    corpus: &Corpus,
) -> anyhow::Result<Instance<'a>> {
    let filled = if scenario.name == AGED_SCENARIO {
        bench.cached_store(installed, corpus, "-aged", |store| aged::fill(bench, store, corpus))?
    } else if installed.engine.is_zeolite() {
        return bench.filled_instance(installed, corpus, 0..PRELOADED_PERCENT);
    } else {
        // Other relays rely on the kernel's read-ahead, which works best on a compacted store.
        bench.cached_store(installed, corpus, "-compacted", |store| {
            bench.import(store, corpus, &(0..PRELOADED_PERCENT))?;
            if let Some(copy) = store.compacted_copy()?
                && let [file] = &files_in(copy.path())?[..]
            {
                fs::copy(file, store.largest_file()?)?;
            }
            Ok(())
        })?
    };
    filled.copy(&bench.launcher, bench.work.path())
}

/// A scenario's jobs with their names, in the order in which they must run.
fn jobs(scenario: &Scenario) -> anyhow::Result<Vec<(Job, &str)>> {
    let mut jobs = Vec::new();
    for run in &scenario.run {
        let job = Job::from_str(&run.load, false).map_err(anyhow::Error::msg)?;
        jobs.push((job, run.load.as_str()));
    }
    jobs.sort_unstable();
    Ok(jobs)
}

struct JobRunner {
    /// Starts helper processes, which are not subject to the relay's memory limit.
    launcher: Launcher,
    scratch: TempDir,
    memory_bytes: u64,
    corpus: Corpus,
    timeout: Duration,
}

impl JobRunner {
    /// Runs one job. Returns no rows if the relay doesn't support it.
    fn measure(&self, job: Job, case: &str, store: &Instance<'_>) -> anyhow::Result<Vec<Report>> {
        let has_nip77 = store.installed.engine.can_serve(Mechanism::Negentropy);
        if job == Job::MirrorCached || (job == Job::Nip77Cached && has_nip77) {
            store.warm_page_cache()?;
        }
        Ok(match job {
            Job::Probe => vec![probe::measure(store, self.memory_bytes)?],
            Job::Nip77Cached | Job::Nip77 if !has_nip77 => Vec::new(),
            Job::Apps => self.apps(store)?,
            Job::Mirror | Job::MirrorCached => vec![self.mirror(case, store, Mechanism::Auto)?],
            Job::Nip77 | Job::Nip77Cached => {
                vec![self.mirror(case, store, Mechanism::Negentropy)?]
            }
            Job::Export => Vec::from_iter(self.export(store)?),
            Job::Compact => Vec::from_iter(self.compact(store)?),
            Job::Check => Vec::from_iter(self.check(store)?),
            Job::Duplicates | Job::New => self.bulk_publish(case, store)?,
            Job::Idle
            | Job::BesideMirror
            | Job::BesideFilteredNip77
            | Job::BesideBan
            | Job::BesideEviction
            | Job::BesideReindex => vec![self.client_latency(case, store, job)?],
        })
    }

    fn mirror(
        &self,
        case: &str,
        source: &Instance<'_>,
        mechanism: Mechanism,
    ) -> anyhow::Result<Report> {
        let sink = Instance::create(&self.launcher, engine::zeolite()?, self.scratch.path())?;
        let relay = source.start()?;
        let mut mirror = sink.sync(mechanism, &source.url(), "down", &[])?;
        let start = Instant::now();
        mirror.succeeds_within(JOB_TIME_MAX)?;
        mirror.stop();
        let seconds = start.elapsed().as_secs_f64();
        relay.stop();
        Ok(row(case, &[("events_per_s", export_ids(&sink)?.len() as f64 / seconds)]))
    }

    fn export(&self, store: &Instance<'_>) -> anyhow::Result<Option<Report>> {
        // A pipe keeps the output's page cache out of the command's memory limit.
        let command = &store.installed.engine.export;
        if command.is_empty() || command.iter().any(|word| word.contains("{file}")) {
            return Ok(None);
        }
        let (reader, writer) = io::pipe()?;
        let start = Instant::now();
        let mut export = store.spawn("export", command, &[], Stdio::null(), writer)?;
        let lines = thread::spawn(|| count_lines(reader));
        export.succeeds_within(JOB_TIME_MAX)?;
        let seconds = start.elapsed().as_secs_f64();
        drop(export);
        let events = lines.join().expect("counting does not panic")?;
        Ok(Some(row("export", &[("events_per_s", events as f64 / seconds)])))
    }

    /// Times the whole command. Its rate would favour the relay with the larger store.
    fn compact(&self, store: &Instance<'_>) -> anyhow::Result<Option<Report>> {
        let dir = tempfile::tempdir_in(self.scratch.path())?;
        let start = Instant::now();
        let Some(mut compact) = store.compact(dir.path())? else { return Ok(None) };
        let (seconds, _) = compact.finish(start, self.timeout, || {})?;
        let megabytes = disk_bytes(dir.path())? as f64 / 1e6;
        Ok(Some(row("compact", &[("seconds", seconds), ("mb_per_s", megabytes / seconds)])))
    }

    /// Times zeolite's `check` command, which must run to completion to give a throughput.
    fn check(&self, store: &Instance<'_>) -> anyhow::Result<Option<Report>> {
        if !store.installed.engine.is_zeolite() {
            return Ok(None);
        }
        let start = Instant::now();
        let mut check = store.command("check", Stdio::null())?;
        let (seconds, _) = check.finish(start, self.timeout, || {})?;
        let megabytes = store.largest_file()?.metadata()?.len() as f64 / 1e6;
        Ok(Some(row("check", &[("seconds", seconds), ("mb_per_s", megabytes / seconds)])))
    }

    fn apps(&self, store: &Instance<'_>) -> anyhow::Result<Vec<Report>> {
        let plan = format!("{}.disk-apps", self.corpus.path.display());
        let seconds = JOB_TIME_MAX.as_secs().to_string();
        let args = ["apps", "--no-visits", "--scale", APPS_SCALE];
        self.load(store, &[args, ["--keep", &plan, "--stop-after-s", &seconds]].concat())
    }

    fn bulk_publish(&self, case: &str, store: &Instance<'_>) -> anyhow::Result<Vec<Report>> {
        let seconds = self.load_duration().as_secs_f64().to_string();
        self.load(store, &["bulk", "--case", case, "--seconds", &seconds])
    }

    fn load_duration(&self) -> Duration {
        Duration::from_secs_f64(self.corpus.id.events as f64 / EVENTS_PER_BULK_SECOND)
            .min(JOB_TIME_MAX)
    }

    fn load(&self, store: &Instance<'_>, driver: &[&str]) -> anyhow::Result<Vec<Report>> {
        let held = PRELOADED_PERCENT.to_string();
        let driver = [driver, &["--held", &held]].concat();
        generator::run_against_relay(&self.launcher, store, &self.corpus.path, &driver)
    }
}

fn count_lines(input: impl Read) -> io::Result<u64> {
    let mut input = BufReader::with_capacity(1 << 20, input);
    let mut lines = 0;
    while input.skip_until(b'\n')? > 0 {
        lines += 1;
    }
    Ok(lines)
}
