//! Measures importing an NDJSON file into an empty store, and exporting it again.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use anyhow::Context;
use zeolite_loadgen::report::Report;

use crate::data::outcome::{Outcome, add_check, row};
use crate::data::results::Usage;
use crate::data::scenario::Scenario;
use crate::testbed::bench::Bench;
use crate::testbed::corpus::read_ids;
use crate::testbed::engine::Installed;
use crate::testbed::instance::disk_bytes;

pub fn run<'a>(
    bench: &mut Bench<'a>,
    scenario: &Scenario,
    installed: &'a Installed,
) -> anyhow::Result<Outcome> {
    let corpus = bench.corpus(scenario)?.context("the scenario has no corpus")?;
    let instance = bench.empty_instance(installed)?;
    bench.say(format!("{}: {}", scenario.name, installed.name()));
    let timeout = Duration::from_secs(scenario.timeout_s);
    // Preload the corpus, since the previous relay may have dropped it from the page cache.
    io::copy(&mut File::open(&corpus.path)?, &mut io::sink())?;
    let start = Instant::now();
    let imported = instance.import(&corpus.path)?.finish(start, timeout, || {})?;
    let store_bytes = instance.store_bytes()?;
    let file = instance.dir().join("export.ndjson");
    let start = Instant::now();
    let exported = instance.export(&file)?.finish(start, timeout, || {})?;
    let held = read_ids(&file)?.len() as u64;

    let mut import = timed_row("import", corpus.id.events, &imported);
    import.figures.insert("bytes_per_event".to_owned(), store_bytes as f64 / held as f64);
    let compacted_bytes = match instance.compacted_copy()? {
        Some(copy) => disk_bytes(copy.path())?,
        None => store_bytes,
    };
    let per_event = compacted_bytes as f64 / held as f64;
    import.figures.insert("compacted_bytes_per_event".to_owned(), per_event);
    let mut export = timed_row("export", held, &exported);
    // Allow extra events: not every relay implements all deletion and expiry NIPs.
    let passed = held >= corpus.id.effective;
    add_check(&mut export, "events held, at least", corpus.id.effective, held, passed);
    let rows = vec![(import, Some(imported.1)), (export, Some(exported.1))];
    Ok(Outcome { rows, stderr: None, corpus: Some(corpus.id) })
}

fn timed_row(case: &str, events: u64, (seconds, usage): &(f64, Usage)) -> Report {
    let figures = [
        ("events", events as f64),
        ("seconds", *seconds),
        ("events_per_s", events as f64 / seconds),
        ("cpu_us_per_event", usage.cpu_s * 1e6 / events as f64),
    ];
    row(case, &figures)
}
