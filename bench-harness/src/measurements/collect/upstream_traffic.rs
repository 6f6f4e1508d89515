//! Collector measurements that count the traffic to each upstream, real or simulated.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use zeolite_loadgen::world::{
    self, Delivery, Judgement, Meter, Placed, Purpose, Traffic, World, short_id,
};

use super::collector::{Collector, PeakUsage, TIMEOUT};
use crate::data::results::number;
use crate::data::table::{Row, Table, format_count, megabytes};
use crate::testbed::corpus::Ids;

const DUPLICATION_MAX: f64 = 1.2;

/// A second run compares many ranges again, since the events from other upstreams count as local changes.
const RESTART_PERCENT_MAX: f64 = 8.0;

/// Number of notes to publish while the collector is following live.
const LIVE_NOTES: usize = 200;
const LIVE_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for in-flight duplicates after every note has arrived.
const DUPLICATES_WAIT: Duration = Duration::from_millis(500);

/// Maximum number of missing or unwanted event ids to print.
const PRINTED_IDS_MAX: usize = 5;

/// A reachable upstream relay.
pub(super) struct Upstream {
    pub(super) about: String,
    /// The socket address to which the harness publishes new events.
    pub(super) address: SocketAddr,
    pub(super) has_nip77: bool,
}

pub(super) struct Network {
    pub(super) world: World,
    pub(super) meter: Meter,
    /// The reachable upstreams, keyed by relay index in `world`.
    pub(super) upstreams: BTreeMap<usize, Upstream>,
}

/// Results of publishing notes while the collector was following live.
pub(super) struct LiveResults {
    pub(super) peaks: PeakUsage,
    pub(super) is_complete: bool,
    pub(super) notes: Row,
    pub(super) copies: Row,
}

/// Bytes of event JSON downloaded from upstreams.
#[derive(Debug, Default, PartialEq, Eq)]
struct Downloads {
    bytes: u64,
    /// Bytes downloaded, excluding duplicate events.
    distinct_bytes: u64,
}

impl Network {
    /// Measures the initial sync into an empty store, and adds the results to `table`.
    pub(super) fn measure_initial_sync(
        &self,
        collector: &Collector,
        table: &mut Table,
    ) -> anyhow::Result<(PeakUsage, Traffic)> {
        eprintln!("Collecting from all relays");
        let run = collector.run_once()?;
        let traffic = self.meter.take();
        let judgement = self.check_completeness(&collector.stored()?);
        let copies = |has_nip77: bool| {
            let own = self.upstreams.iter().filter(|(_, one)| one.has_nip77 == has_nip77);
            let own = own.filter_map(|(number, _)| traffic.get(number));
            Downloads::of(own.flat_map(|traffic| &traffic.deliveries), Purpose::Stored)
        };
        let by_nip77 = copies(true);
        let by_pages = copies(false);
        let end = if run.is_success { "complete" } else { "incomplete" };
        table.rows.extend([
            completeness_row("reachable events found", &judgement)
                .with_page_value("events that can be reached", format_count(judgement.reachable))
                .with_page_value("of these, missing", format_count(judgement.missing.len())),
            Row::new("`--once` from all relays", format!("{:.1} s, {end}", run.seconds))
                .with_requirement("exit code 0", run.is_success)
                .with_page_value("first run with `--once`, seconds", number(run.seconds, 1)),
            Row::new("event bytes from NIP-77 upstreams, to distinct bytes", by_nip77.text())
                .with_target(
                    format!("at most {DUPLICATION_MAX}"),
                    by_nip77.duplication_ratio() <= DUPLICATION_MAX,
                )
                .with_page_value(
                    "downloads of each event, by NIP-77",
                    number(by_nip77.duplication_ratio(), 2),
                ),
            Row::new("the same from paged upstreams", by_pages.text()).with_page_value(
                "downloads of each event, by pages",
                number(by_pages.duplication_ratio(), 2),
            ),
        ]);

        let heads = ["upstream", "what it is", "state", "down", "up", "events", "stored"];
        table.upstreams.push(heads.map(str::to_owned).to_vec());
        let reports =
            run.summary["upstreams"].as_array().context("the summary has no upstreams")?;
        let reports: HashMap<_, _> = reports.iter().map(|one| (one["url"].as_str(), one)).collect();
        for (number, upstream) in &self.upstreams {
            let report = reports.get(&Some(self.world.url(*number)));
            let (Some(report), Some(traffic)) = (report, traffic.get(number)) else { continue };
            let state = ["state", "method", "reason"].map(|name| report[name].as_str());
            table.upstreams.push(vec![
                number.to_string(),
                upstream.about.clone(),
                state.into_iter().flatten().collect::<Vec<_>>().join(", "),
                megabytes(traffic.down_bytes),
                megabytes(traffic.up_bytes),
                megabytes(traffic.deliveries.iter().map(|delivery| delivery.bytes).sum()),
                report["stored"].to_string(),
            ]);
        }
        Ok((run.peaks, total_traffic(traffic)))
    }

    pub(super) fn measure_restart(
        &self,
        collector: &Collector,
        first: &Traffic,
    ) -> anyhow::Result<Row> {
        eprintln!("Collecting again");
        let run = collector.run_once()?;
        let again = total_traffic(self.meter.take());
        let bytes = |traffic: &Traffic| (traffic.down_bytes + traffic.up_bytes) as f64;
        let percent = 100.0 * bytes(&again) / bytes(first);
        let result = format!(
            "{percent:.2} %: {} of {} received, {} of {} sent, in {:.1} s",
            megabytes(again.down_bytes),
            megabytes(first.down_bytes),
            megabytes(again.up_bytes),
            megabytes(first.up_bytes),
            run.seconds,
        );
        let row = Row::new("bytes of a restart, to those of the first run", result)
            .with_page_value("second run, seconds", number(run.seconds, 1))
            .with_page_value("second run, % of the first run's bytes", number(percent, 2));
        if !run.is_success {
            return Ok(row.with_requirement("exit code 0", false));
        }
        Ok(row.with_target(format!("under {RESTART_PERCENT_MAX} %"), percent < RESTART_PERCENT_MAX))
    }

    pub(super) fn measure_added_follow(
        &mut self,
        collector: &Collector,
    ) -> anyhow::Result<[Row; 2]> {
        eprintln!("Following one more person");
        let (newcomer, list) =
            self.world.follow_one_more().context("no unfollowed author is left")?;
        self.publish(std::slice::from_ref(&list))?;
        collector.run_once()?;
        // This set includes the new contact list, since it mentions the newly followed person.
        let theirs = self.world.concerning(newcomer);
        let deliveries = total_traffic(self.meter.take()).deliveries;
        let (own, others): (Vec<&Delivery>, Vec<&Delivery>) =
            deliveries.iter().partition(|delivery| theirs.contains(&short_id(delivery.id)));
        let result = format!(
            "{} by or about that person, {} others ({})",
            format_count(own.len()),
            format_count(others.len()),
            megabytes(others.iter().map(|delivery| delivery.bytes).sum())
        );
        Ok([
            Row::new("events received after one more follow", result)
                .with_target("only that person's", others.is_empty())
                .with_page_value(
                    "one more follow: events by or about that person",
                    format_count(own.len()),
                )
                .with_page_value(
                    "one more follow: other events downloaded",
                    format_count(others.len()),
                ),
            completeness_row(
                "reachable events found after it",
                &self.check_completeness(&collector.stored()?),
            ),
        ])
    }

    pub(super) fn measure_live(&mut self, collector: &Collector) -> anyhow::Result<LiveResults> {
        eprintln!("Following live");
        let mut process = collector.start(&[])?;
        let mut peaks = PeakUsage::default();
        // Waits for a progress report that matches `is_awaited`, and returns its stored count.
        let mut await_report = |timeout, is_awaited: &dyn Fn(&Value) -> bool| {
            process.watch(timeout, |pid| {
                peaks.sample(pid);
                let report = collector.latest_report();
                report["stored"].as_u64().filter(|_| is_awaited(&report))
            })
        };
        let live = await_report(TIMEOUT, &|report| report["phase"] == "live")?;
        let mut notes = self.world.fresh_notes(LIVE_NOTES);
        notes.retain(|note| note.relays.iter().any(|relay| self.upstreams.contains_key(relay)));
        let mut stored = live.context("the collector did not become live in time")?;
        let awaited = stored + notes.len() as u64;
        self.publish(&notes)?;
        while stored < awaited
            && let Some(now) =
                await_report(LIVE_STALL_TIMEOUT, &|report| report["stored"] != stored)?
        {
            stored = now;
        }
        await_report(DUPLICATES_WAIT, &|_| false)?;
        process.stop();
        let ids = collector.stored()?;
        let stored = notes.iter().filter(|note| ids.contains(&short_id(note.event.id()))).count();
        let copies =
            Downloads::of(total_traffic(self.meter.take()).deliveries.iter(), Purpose::Live);
        let result = format!("{stored} of {}", notes.len());
        Ok(LiveResults {
            peaks,
            is_complete: stored == notes.len(),
            notes: Row::new("notes published while it follows, stored", result)
                .with_page_value("live: notes published", format_count(notes.len()))
                .with_page_value("live: notes stored at once", format_count(stored)),
            copies: Row::new("event bytes of live subscriptions, to distinct bytes", copies.text())
                .with_page_value(
                    "live: downloads of each note",
                    number(copies.duplication_ratio(), 2),
                ),
        })
    }

    fn publish(&self, placed: &[Placed]) -> anyhow::Result<()> {
        for (number, upstream) in &self.upstreams {
            let here = placed.iter().filter(|placed| placed.relays.contains(number));
            let events: Vec<_> = here.map(|placed| placed.event.clone()).collect();
            if !events.is_empty() {
                world::publish(upstream.address, &events)?;
            }
        }
        Ok(())
    }

    fn check_completeness(&self, stored: &Ids) -> Judgement {
        self.world.judge(stored, &self.upstreams.keys().copied().collect::<Vec<_>>())
    }
}

/// Sums the traffic of all upstreams.
fn total_traffic(upstreams: BTreeMap<usize, Traffic>) -> Traffic {
    Traffic {
        down_bytes: upstreams.values().map(|one| one.down_bytes).sum(),
        up_bytes: upstreams.values().map(|one| one.up_bytes).sum(),
        deliveries: upstreams.into_values().flat_map(|one| one.deliveries).collect(),
    }
}

impl Downloads {
    fn of<'d>(deliveries: impl Iterator<Item = &'d Delivery>, purpose: Purpose) -> Self {
        let mut copies = Self::default();
        let mut seen = Ids::new();
        for delivery in deliveries.filter(|delivery| delivery.purpose == purpose) {
            copies.bytes += delivery.bytes;
            if seen.insert(short_id(delivery.id)) {
                copies.distinct_bytes += delivery.bytes;
            }
        }
        copies
    }

    fn duplication_ratio(&self) -> f64 {
        self.bytes as f64 / self.distinct_bytes as f64
    }

    fn text(&self) -> String {
        if self.bytes == 0 {
            return "none".to_owned();
        }
        let [all, distinct] = [self.bytes, self.distinct_bytes].map(megabytes);
        format!("{:.2}: {all} to {distinct}", self.duplication_ratio())
    }
}

/// Whether the store holds exactly the reachable events. Prints the first few mismatches.
pub(super) fn has_exactly_reachable_events(judgement: &Judgement) -> bool {
    for event in judgement.missing.iter().take(PRINTED_IDS_MAX) {
        eprintln!("missing: {} of kind {} by {}", event.id(), event.kind().0, event.pubkey());
    }
    for id in judgement.unwanted.iter().take(PRINTED_IDS_MAX) {
        eprintln!("unwanted: the id begins with {id:032x}");
    }
    judgement.reachable > 0 && judgement.missing.is_empty() && judgement.unwanted.is_empty()
}

pub(super) fn completeness_row(measure: &str, judgement: &Judgement) -> Row {
    let result = format!(
        "{} of {}, and {} unwanted",
        format_count(judgement.reachable - judgement.missing.len()),
        format_count(judgement.reachable),
        format_count(judgement.unwanted.len())
    );
    Row::new(measure, result)
        .with_requirement("all, and none unwanted", has_exactly_reachable_events(judgement))
        .hidden_from_page()
}
