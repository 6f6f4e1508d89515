//! Times the collector against running `strfry sync` on each upstream sequentially.
//!
//! Only fast NIP-77 relays without rate limits run, and traffic is not metered. strfry is given a
//! minimal list of filters and never connects to a dead relay. The collector has to discover the
//! relays from the follower's pubkey, and finds the remaining ports closed.

use std::time::Instant;

use zeolite_loadgen::world::World;

use super::collector::{Collector, TIMEOUT};
use super::relays::{Quirk, Relays};
use super::upstream_traffic::completeness_row;
use crate::data::results::number;
use crate::data::scenario::Mechanism;
use crate::data::table::{Row, format_count};
use crate::testbed::bench::Bench;
use crate::testbed::corpus::export_ids;
use crate::testbed::engine::{Installed, STRFRY};
use crate::testbed::instance::Instance;
use crate::testbed::stall_detector::StallDetector;

const SPEEDUP_MIN: f64 = 15.0;

pub(super) fn run(
    bench: &Bench<'_>,
    engines: &[Installed],
    relays: &mut Relays<'_>,
    world: &World,
) -> anyhow::Result<Vec<Row>> {
    const ROW_LABEL: &str = "time against `strfry sync` from each upstream in turn";
    let Some(strfry) = engines.iter().find(|engine| engine.name() == STRFRY) else {
        return Ok(vec![Row::new(ROW_LABEL, "not measured without strfry")]);
    };
    let upstreams = relays.start_unmetered(&[Quirk::None, Quirk::Private])?;
    eprintln!("Collecting from the {} fast relays with NIP-77", upstreams.len());
    let collect = || {
        let collector = Collector::new(bench, world)?;
        flush_dirty_pages();
        anyhow::Ok((collector.run_once()?, collector.stored()?))
    };
    // Use the median of three runs: each takes only seconds, so one disk stall would skew it.
    let mut runs = vec![collect()?];
    eprintln!("Syncing the same relays with strfry");
    let peer = bench.empty_instance(strfry)?;
    let (commands, peer_seconds) = sync_sequentially(&peer, world, &upstreams)?;
    runs.extend([collect()?, collect()?]);
    runs.sort_by(|(one, _), (other, _)| one.seconds.total_cmp(&other.seconds));
    let range = format!("{:.2} to {:.2}", runs[0].0.seconds, runs[2].0.seconds);
    let are_complete = runs.iter().all(|(run, _)| run.is_success);
    let (ours, stored) = runs.swap_remove(1);

    let speedup = peer_seconds / ours.seconds;
    let result = format!(
        "1/{speedup:.1}: {:.2} s ({range}) for {} events; {commands} commands of strfry take {peer_seconds:.1} s for {}",
        ours.seconds,
        format_count(stored.len()),
        format_count(export_ids(&peer)?.len()),
    );
    let measure = format!("{ROW_LABEL}, on the {} fast ones with NIP-77", upstreams.len());
    let judgement = world.judge(&stored, &upstreams);
    let is_met = are_complete && judgement.missing.is_empty() && speedup >= SPEEDUP_MIN;
    Ok(vec![
        Row::new(measure, result)
            .with_target(format!("at most 1/{SPEEDUP_MIN}"), is_met)
            .with_page_value("only the fast relays with NIP-77, seconds", number(ours.seconds, 2))
            .with_page_value("the same by `strfry sync`, seconds", number(peer_seconds, 1)),
        completeness_row("reachable events found in that run", &judgement),
    ])
}

/// Flushes dirty pages from earlier steps, which would otherwise slow down a timed run's fsyncs.
fn flush_dirty_pages() {
    rustix::fs::sync();
}

/// Runs one sync per upstream and filter, as NIP-77 requires. Returns the count and total seconds.
fn sync_sequentially(
    store: &Instance<'_>,
    world: &World,
    upstreams: &[usize],
) -> anyhow::Result<(usize, f64)> {
    let mut commands = Vec::new();
    for upstream in upstreams {
        let events = world.events_of(*upstream);
        for filter in world.filters(*upstream) {
            // Skip filters without matches, so strfry never requests auth-only gift wraps.
            if events.iter().any(|event| filter.matches(event.view())) {
                commands.push((world.url(*upstream), [format!("--filter={filter}")]));
            }
        }
    }
    flush_dirty_pages();
    let start = Instant::now();
    for (url, flags) in &commands {
        let mut sync = store.sync(Mechanism::Negentropy, url, "down", flags)?;
        let mut stall = StallDetector::new(vec![sync.id()], None, TIMEOUT);
        sync.finish_with_watchdog(start, TIMEOUT, |_| stall.check())?;
    }
    Ok((commands.len(), start.elapsed().as_secs_f64()))
}
