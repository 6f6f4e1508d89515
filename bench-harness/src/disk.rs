//! Work on a store that is larger than memory: bulk publishing, serving a mirror, and the commands
//! that read everything. Each row starts with a cold cache.
//!
//! The store is in the results folder, which is on the disk under test. Whatever a row writes
//! elsewhere, such as the mirror's copy, goes to the folder of corpora.

mod probe;

use std::io::{self, BufRead, BufReader, Read};
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tempfile::TempDir;
use zeolite_loadgen::report::Report;

use crate::bench::{Bench, Corpus, export_ids};
use crate::engine::{self, Installed, Mechanism, find_program};
use crate::generator;
use crate::instance::{Instance, disk_bytes};
use crate::load::{Outcome, limit_memory};
use crate::process::{Launcher, Process};
use crate::scenario::Scenario;

/// How much of the corpus the store holds. The rest is published as new events.
const HELD_PERCENT: u64 = 90;

/// A row whose rate shows before its end is cut off after this time.
const ROW_MAX: Duration = Duration::from_secs(12);

/// Bulk publishing lasts a second for this many events of the corpus, up to [`ROW_MAX`].
const EVENTS_PER_BULK_SECOND: f64 = 80_000.0;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

const MIRRORS: [(&str, Mechanism); 2] =
    [("mirror", Mechanism::Auto), ("mirror by NIP-77", Mechanism::Negentropy)];

pub(crate) fn run<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    installed: &'a Installed,
    memory_percent: u64,
) -> anyhow::Result<Outcome> {
    let corpus = bench.corpus(scenario)?.context("the scenario has no corpus")?;
    let mut store = bench.filled_instance(installed, &corpus, 0..HELD_PERCENT)?;
    store.configure_for(&scenario.name)?;
    bench.say(format!("{}: {}", scenario.name, installed.name()));
    let rows = Rows {
        launcher: bench.launcher.clone(),
        zeolite: engine::zeolite()?,
        scratch: tempfile::tempdir_in(corpus.path.parent().context("a corpus is in a folder")?)?,
        time_max: Duration::from_secs(scenario.timeout_s),
    };
    let mirrors = MIRRORS.iter().filter(|(_, mechanism)| installed.engine.can_serve(*mechanism));

    let mut reports = vec![probe::measure(&store)?];
    for (case, mechanism) in mirrors.clone() {
        store.cache_store()?;
        reports.push(rows.mirror(&format!("{case}, from memory"), &store, *mechanism)?);
    }
    limit_memory(&mut store, memory_percent)?;
    for (case, mechanism) in mirrors {
        store.evict_store()?;
        reports.push(rows.mirror(case, &store, *mechanism)?);
    }
    for command in [Rows::export, Rows::compact, Rows::check] {
        store.evict_store()?;
        reports.extend(command(&rows, &store)?);
    }
    for case in ["duplicates", "new"] {
        store.evict_store()?;
        reports.extend(rows.bulk(case, &store, &corpus)?);
    }
    let rows = reports.into_iter().map(|report| (report, None)).collect();
    Ok(Outcome { rows, stderr: None, corpus: Some(corpus.id) })
}

struct Rows {
    /// Without the limit on memory.
    launcher: Launcher,
    /// The mirror of every relay.
    zeolite: Installed,
    scratch: TempDir,
    time_max: Duration,
}

impl Rows {
    fn mirror(
        &self,
        case: &str,
        source: &Instance<'_>,
        mechanism: Mechanism,
    ) -> anyhow::Result<Report> {
        let sink = Instance::create(&self.launcher, &self.zeolite, self.scratch.path())?;
        let sync = self.zeolite.engine.sync_command(mechanism).context("no such sync command")?;
        let program = find_program("zeolite-mirror").map_err(anyhow::Error::msg)?;
        let values = [
            ("bin", program.to_string_lossy().into_owned()),
            ("url", source.url()),
            ("direction", "down".to_owned()),
        ];
        let relay = source.start()?;
        let mut mirror =
            sink.spawn("mirror", &sync.command, &values, Stdio::null(), Stdio::null())?;
        let start = Instant::now();
        self.wait_briefly(&mut mirror)?;
        mirror.stop();
        let seconds = start.elapsed().as_secs_f64();
        relay.stop();
        Ok(row(case, "events_per_s", export_ids(&sink)?.len() as f64 / seconds))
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
        let (seconds, _) = export.finish(start, self.time_max, || {})?;
        let events = lines.join().expect("counting does not panic")?;
        Ok(Some(row("export", "events_per_s", events as f64 / seconds)))
    }

    fn compact(&self, store: &Instance<'_>) -> anyhow::Result<Option<Report>> {
        let command = &store.installed.engine.compact;
        if command.is_empty() {
            return Ok(None);
        }
        let dir = tempfile::tempdir_in(self.scratch.path())?;
        let values = [("file", dir.path().join("compacted").to_string_lossy().into_owned())];
        let start = Instant::now();
        let mut compact =
            store.spawn("compaction", command, &values, Stdio::null(), Stdio::null())?;
        self.wait_briefly(&mut compact)?;
        let megabytes = disk_bytes(dir.path())? as f64 / 1e6;
        Ok(Some(row("compact", "mb_per_s", megabytes / start.elapsed().as_secs_f64())))
    }

    /// Only zeolite has this command.
    fn check(&self, store: &Instance<'_>) -> anyhow::Result<Option<Report>> {
        if !store.installed.engine.is_zeolite() {
            return Ok(None);
        }
        let command = ["{bin}", "--config", "{config}", "check"].map(str::to_owned);
        let start = Instant::now();
        let mut check = store.spawn("check", &command, &[], Stdio::null(), Stdio::null())?;
        let (seconds, _) = check.finish(start, self.time_max, || {})?;
        let megabytes = store.largest_file()?.metadata()?.len() as f64 / 1e6;
        Ok(Some(row("check", "mb_per_s", megabytes / seconds)))
    }

    fn bulk(
        &self,
        case: &str,
        store: &Instance<'_>,
        corpus: &Corpus,
    ) -> anyhow::Result<Vec<Report>> {
        let seconds = (corpus.id.events as f64 / EVENTS_PER_BULK_SECOND).min(ROW_MAX.as_secs_f64());
        let (url, file) = (store.url(), corpus.path.to_string_lossy());
        let (held, seconds) = (HELD_PERCENT.to_string(), seconds.to_string());
        let mut args = vec!["run", "bulk", "--url", &url, "--corpus", &file];
        args.extend(["--held", &held, "--case", case, "--seconds", &seconds]);
        let relay = store.start()?;
        let rows = generator::run(&self.launcher, &args, self.scratch.path());
        relay.stop();
        rows
    }

    /// Returns at the end of a command, or after [`ROW_MAX`].
    fn wait_briefly(&self, process: &mut Process) -> anyhow::Result<()> {
        let start = Instant::now();
        while start.elapsed() < ROW_MAX {
            if let Some(status) = process.exit_status() {
                ensure!(status.success(), "a command failed: {status}\n{}", process.last_words());
                break;
            }
            ensure!(!self.launcher.is_interrupted(), "interrupted");
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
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

fn row(case: &str, figure: &str, value: f64) -> Report {
    let figures = [(figure.to_owned(), value)].into();
    Report { case: case.to_owned(), figures, ..Report::default() }
}
