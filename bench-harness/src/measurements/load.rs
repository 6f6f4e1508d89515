//! Runs a load scenario: starts a relay, and runs the load generator against it.

use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use zeolite_loadgen::report::{Report, Status};

pub use crate::data::outcome::{Outcome, error_row};
use crate::data::scenario::{CorpusChoice, Run, Scenario};
use crate::testbed::bench::Bench;
use crate::testbed::corpus::{Corpus, WHOLE};
use crate::testbed::engine::{Installed, fill_words};
use crate::testbed::generator;
use crate::testbed::idle_wait::{self, IngestCost};
use crate::testbed::instance::Instance;
use crate::testbed::memory_lock::MemoryLock;
use crate::testbed::process::Samples;

/// How long to wait for a crashing relay to exit after it has closed its sockets.
const CRASH_EXIT_TIMEOUT: Duration = Duration::from_millis(500);

pub fn run<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    run: &Run,
    installed: &'a Installed,
) -> anyhow::Result<Outcome> {
    let corpus = bench.corpus(scenario)?;
    let instance = match corpus.as_ref().zip(scenario.corpus.as_ref()) {
        Some((corpus, choice)) => prepare(bench, installed, corpus, choice)?,
        None => bench.empty_instance(installed)?,
    };
    let mut words = run.load.split([' ', ',']);
    let is_public = words.any(|word| installed.engine.public_cases.iter().any(|case| case == word));
    if scenario.private_kinds && !is_public {
        instance.make_kinds_private()?;
    }
    instance.configure_for(&scenario.name)?;
    let is_in_memory = scenario.corpus.as_ref().is_some_and(CorpusChoice::is_in_memory);
    let lock = is_in_memory.then(|| bench.lock_store(&instance)).transpose()?;
    bench.say(format!("{}: {}", scenario.name, installed.name()));
    // Otherwise the corpus or a copied store would count toward the relay's disk writes.
    rustix::fs::sync();
    let mut relay = instance.start()?;
    let args = format!("run --url {} --pid {} {}", instance.url(), relay.id(), run.load);
    let mut args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    if is_public && !args.iter().any(|arg| arg == "--public") {
        args.push("--public".to_owned());
    }
    let path = corpus.as_ref().map(|corpus| corpus.path.to_string_lossy().into_owned());
    let args = fill_words(&args, &[("corpus", path.unwrap_or_default())]);
    let mut load = generator::spawn(&bench.launcher, &args, instance.dir())?;
    let mut samples = Samples::default();
    let start = Instant::now();
    let mut kills = scenario.kill_at_s.iter().map(|at| Duration::from_secs(*at)).peekable();
    let ended = load.wait(Duration::from_secs(scenario.timeout_s), || {
        samples.add(relay.id());
        if let Some(status) = relay.exit_status() {
            bail!("the relay died: {status}");
        }
        if kills.next_if(|at| start.elapsed() >= *at).is_some() {
            relay.kill();
            relay = instance.start()?;
        }
        Ok(())
    });
    let mut ended = ended.and_then(|status| generator::check_exit(&load, status));
    drop(load);
    let mut reports = generator::rows(instance.dir());
    // A crashing relay closes its sockets first, so the load generator may exit before it does.
    if ended.is_ok()
        && reports.iter().any(|report| report.status == Status::Error)
        && let Ok(status) = relay.wait(CRASH_EXIT_TIMEOUT, || Ok(()))
    {
        ended = Err(anyhow!("the relay died: {status}"));
    }
    if let Err(error) = ended {
        // Replace the load generator's error rows with this more specific error.
        reports.retain(|report| report.status != Status::Error);
        reports.push(error_row(&error));
    }
    if scenario.until_idle
        && let Some(report) = reports.last_mut().filter(|report| report.status == Status::Passed)
    {
        IngestCost::until_idle(report, &instance, &mut relay, &mut samples)?.write_to(report);
    }
    if let Some(lock) = &lock {
        check_disk_reads(lock, &samples, &mut reports);
    }
    let with_usage = |mut report: Report| {
        if let Some(label) = &run.label {
            report.case += &format!(" {label}");
        }
        let window = report.window;
        let usage = window.and_then(|window| samples.usage(window.from_unix_ms, window.to_unix_ms));
        (report, usage)
    };
    let rows = reports.into_iter().map(with_usage).collect();
    let stderr = Some(relay.last_words());
    relay.stop();
    Ok(Outcome { rows, stderr, corpus: corpus.map(|corpus| corpus.id) })
}

/// Fails rows during which the relay read from disk. Summary rows fail if an earlier row did.
fn check_disk_reads(lock: &MemoryLock, samples: &Samples, reports: &mut [Report]) {
    let mut most_bytes = 0;
    for report in reports {
        let read_bytes = match report.window {
            Some(window) => samples.read_bytes(window.from_unix_ms, window.to_unix_ms),
            None => most_bytes,
        };
        most_bytes = most_bytes.max(read_bytes);
        lock.check(report, read_bytes);
    }
}

/// Creates an instance with the store contents and memory limit that `choice` specifies.
fn prepare<'a>(
    bench: &mut Bench<'a>,
    installed: &'a Installed,
    corpus: &Corpus,
    choice: &CorpusChoice,
) -> anyhow::Result<Instance<'a>> {
    let mut instance = if choice.read_only {
        bench.read_only_instance(installed, corpus)?
    } else if choice.memory_percent.is_some() {
        let instance = bench.fill(installed, corpus, &WHOLE)?;
        idle_wait::run_until_idle(&instance)?;
        instance
    } else if choice.import && choice.unsettled {
        bench.fill(installed, corpus, &WHOLE)?
    } else if choice.import {
        bench.filled_instance(installed, corpus, WHOLE)?
    } else {
        bench.empty_instance(installed)?
    };
    if let Some(percent) = choice.memory_percent {
        instance.limit_memory(instance.memory_bytes(percent)?)?;
    }
    Ok(instance)
}
