//! Populates a store whose pages are out of order, as on a relay that has run for a long time.
//!
//! Clients publish the oldest part of the corpus. The size limit is then set to what that takes, and
//! a mirror brings the rest, which reuses the pages of evicted events.

use std::time::Instant;

use anyhow::{Context, bail, ensure};

use super::{HELD_PERCENT, SILENCE_S, start_mirror};
use crate::aging::stats;
use crate::bench::{Bench, Corpus, FILL_MAX};
use crate::collect_clients::metric;
use crate::engine::Mechanism;
use crate::instance::Instance;
use crate::process::Samples;
use crate::{generator, idle};

const PUBLISHED_PERCENT: u64 = 45;

/// The mirror and eviction alternate, with this much of the corpus in each step.
const STEP_PERCENT: u64 = 15;

/// The smallest value that the relay accepts.
const LIMIT_BYTES_MIN: f64 = 1_048_576.0;

/// Larger than any store of a benchmark.
const UNREACHED_LIMIT_BYTES: i64 = 500 << 30;

pub(super) fn fill(bench: &Bench<'_>, store: &Instance<'_>, corpus: &Corpus) -> anyhow::Result<()> {
    bench.say(format!("aging a store of {}", store.installed.name()));
    publish(bench, store, corpus)?;
    let limit_bytes = limit_size(store, 1.0)?;
    let corpora = corpus.path.parent().context("a corpus is in a folder")?;
    let mut evicted_bytes = 0.0;
    for from in (PUBLISHED_PERCENT..HELD_PERCENT).step_by(STEP_PERCENT as usize) {
        let upstream = Instance::create(&bench.launcher, store.installed, corpora)?;
        upstream.set("search", "enabled", false)?;
        bench.import(&upstream, corpus, &(from..from + STEP_PERCENT))?;
        let source = upstream.start()?;
        // Without the limit, the mirror stores everything and leaves eviction to the relay.
        store.reset_config()?;
        let mut mirror = start_mirror(&upstream, store, Mechanism::Auto, &[])?;
        mirror.finish(Instant::now(), FILL_MAX, || {})?;
        source.stop();

        store.set("store", "events_bytes_max", limit_bytes)?;
        let mut relay = store.start()?;
        idle::wait(store, &mut relay, &mut Samples::default())?;
        evicted_bytes +=
            metric(&store.get("/metrics", "text/plain")?, "zeolite_evicted_bytes_total")?;
        relay.stop();
    }
    ensure!(evicted_bytes > 0.0, "nothing was evicted: use more --events");
    store.reset_config()
}

fn publish(bench: &Bench<'_>, store: &Instance<'_>, corpus: &Corpus) -> anyhow::Result<()> {
    let url = store.url();
    let file = corpus.path.to_string_lossy();
    let events = (corpus.id.events * PUBLISHED_PERCENT / 100).to_string();
    let mut args = vec!["run", "ingest", "--once", "--silence-s", SILENCE_S, "--shape", "64x50"];
    args.extend(["--url", &url, "--corpus", &file, "--events", &events]);
    let relay = store.start()?;
    let rows = generator::run(&bench.launcher, &args, store.dir())?;
    relay.stop();
    if let Some(check) = rows.iter().flat_map(|row| &row.checks).find(|check| !check.passed) {
        bail!("cannot fill the store over sockets: {} is {}", check.name, check.found);
    }
    if let Some(error) = rows.iter().find_map(|row| row.error.as_ref()) {
        bail!("cannot fill the store over sockets: {error}");
    }
    Ok(())
}

/// Sets the size limit to a share of the stored bytes that count toward it, and returns the limit.
pub(super) fn limit_size(store: &Instance<'_>, share: f64) -> anyhow::Result<i64> {
    // Only a store with a limit counts what is exempt from it.
    store.set("store", "events_bytes_max", UNREACHED_LIMIT_BYTES)?;
    let stats = stats(store)?;
    let counted_bytes = metric(&stats, "stored.bytes")? - metric(&stats, "exempt.bytes")?;
    let limit_bytes = (counted_bytes * share).max(LIMIT_BYTES_MIN) as i64;
    store.set("store", "events_bytes_max", limit_bytes)?;
    Ok(limit_bytes)
}
