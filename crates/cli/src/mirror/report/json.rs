//! The reports of `--json`.

use std::collections::BTreeMap;

use procfs_core::FromRead;
use procfs_core::process::Status;
use serde_json::{Value, json};
use zeolite_mirror::{
    Collection, Counts, Finding, PersonReport, Progress, UpstreamReport, UpstreamState,
};
use zeolite_proto::EventId;

use super::transfer_count;
use crate::mirror::outcome::{MirrorOutcome, RunOutcome};

/// Builds a progress report. `name` identifies the mirror if several are running.
pub(super) fn progress(name: Option<&str>, progress: &Progress, seconds: f64) -> Value {
    let mut report = json!({
        "type": "progress",
        "phase": progress.phase.name(),
        "method": progress.method.unwrap_or("unknown"),
        "seconds": seconds,
        "to_fetch": progress.need_waiting,
        "to_send": progress.have_waiting,
        "seconds_left": progress.time_left.map(|time| time.as_secs()),
        "trouble": progress.trouble,
        "findings": progress.findings.iter().map(finding).collect::<Value>(),
    });
    add_counts(&mut report, &progress.counts);
    if let Some(collection) = &progress.collection {
        add_collection(&mut report, collection);
        report["sockets"] = collection.sockets.into();
        report["people_not_live"] = collection.people_not_live.into();
    }
    with_name(report, name)
}

/// Builds the final report: totals, plus a `mirrors` breakdown if there are several.
pub(super) fn summary(outcome: &RunOutcome, seconds: f64) -> Value {
    let mirrors = &outcome.mirrors;
    let counts = || mirrors.iter().map(|mirror| &mirror.summary.counts);
    let has_several = mirrors.len() > 1;
    let mut findings = Vec::new();
    let mut upstreams = Vec::new();
    for mirror in mirrors {
        let name = has_several.then_some(mirror.settings.name.as_str());
        findings.extend(mirror.findings().iter().map(|it| with_name(finding(it), name)));
        upstreams.extend(mirror.upstreams().iter().map(|it| with_name(upstream(it), name)));
    }
    let mut report = json!({
        "type": "summary",
        "end": outcome.end().to_string(),
        "success": outcome.is_success(),
        "seconds": seconds,
        "events_per_s": counts().map(transfer_count).sum::<u64>() as f64 / seconds,
        "rss_bytes_max": rss_bytes_max(),
        "refused_here": sum_by_reason(counts().map(|counts| &counts.refused_here)),
        "refused_there": sum_by_reason(counts().map(|counts| &counts.refused_there)),
        "findings": findings,
    });
    counts().for_each(|counts| add_counts(&mut report, counts));
    if let Some(collection) = outcome.collection() {
        add_collection(&mut report, &collection);
        add_summary_fields(&mut report, &collection);
        report["upstreams"] = upstreams.into();
        report["held_back_ids"] = hex_ids(&collection.held_back_ids);
        if !outcome.has_byte_counts() {
            report["bytes_received"] = Value::Null;
            report["bytes_sent"] = Value::Null;
        }
    }
    report["held_back"] = mirrors.iter().map(MirrorOutcome::held_back).sum::<u64>().into();
    if has_several {
        report["mirrors"] = mirrors.iter().map(mirror_summary).collect();
    }
    report
}

fn mirror_summary(mirror: &MirrorOutcome) -> Value {
    let end = &mirror.summary.end;
    let mut report = json!({
        "name": mirror.settings.name,
        "end": end.to_string(),
        "success": end.is_success(),
    });
    add_counts(&mut report, &mirror.summary.counts);
    if let Some(collection) = mirror.collection() {
        add_collection(&mut report, collection);
        add_summary_fields(&mut report, collection);
    }
    report["held_back"] = mirror.held_back().into();
    report
}

fn with_name(mut report: Value, name: Option<&str>) -> Value {
    if let Some(name) = name {
        report["mirror"] = name.into();
    }
    report
}

/// Adds `counts` to the report's running totals.
fn add_counts(report: &mut Value, counts: &Counts) {
    let more = [
        ("offered_down", counts.need),
        ("offered_up", counts.have),
        ("rounds", counts.rounds),
        ("pages", counts.pages),
        ("splits", counts.splits),
        ("connections", counts.connections),
        ("dense_seconds", counts.dense_seconds),
    ];
    for (name, count) in counts.outcomes().into_iter().chain(more) {
        report[name] = (report[name].as_u64().unwrap_or(0) + count).into();
    }
}

fn add_collection(report: &mut Value, collection: &Collection) {
    report["people"] = collection.people.into();
    report["people_without_list"] = collection.people_without_list.into();
    report["bytes_received"] = collection.bytes_received.into();
    report["bytes_sent"] = collection.bytes_sent.into();
    report["urls_left_out"] = collection.urls_left_out.into();
    report["urls_malformed"] = collection.urls_malformed.into();
    report["follows_read"] = collection.follows_read.into();
    report["context_stored"] = collection.context_stored.into();
    report["context_missing"] = collection.context_missing.into();
    report["held_back"] = collection.held_back.into();
    report["kept_private"] = collection.kept_private.into();
    let states = UpstreamState::ALL.iter();
    report["relays"] = states.map(|state| (state.name(), collection.count(*state))).collect();
}

/// Adds the collector fields that appear in the summary but not in progress reports.
fn add_summary_fields(report: &mut Value, collection: &Collection) {
    report["single_copies"] = collection.single_copies.into();
    report["named_people"] = collection.named_people.iter().map(person).collect();
    report["unread_follows"] = collection.unread_follows.iter().map(person).collect();
}

fn person(person: &PersonReport) -> Value {
    json!({
        "pubkey": person.key.to_string(),
        "npub": person.key.to_npub(),
        "name": person.name,
        "state": person.state.name(),
        "reason": person.reason,
        "events": person.events,
        "relays": person.relays,
        "relays_read": person.relays_read,
    })
}

fn sum_by_reason<'c>(
    parts: impl Iterator<Item = &'c BTreeMap<&'static str, u64>>,
) -> BTreeMap<&'static str, u64> {
    let mut sums = BTreeMap::new();
    for (reason, count) in parts.flatten() {
        *sums.entry(*reason).or_default() += count;
    }
    sums
}

fn upstream(upstream: &UpstreamReport) -> Value {
    json!({
        "url": upstream.url,
        "named": upstream.is_named,
        "state": upstream.state.name(),
        "reason": upstream.reason,
        "unread": upstream.is_unread,
        "method": upstream.method,
        "people": upstream.people,
        "stored": upstream.stored,
        "sent": upstream.sent,
        "single_copies": upstream.single_copies,
        "would_send": hex_ids(&upstream.would_send),
        "restore": upstream.restore,
    })
}

fn hex_ids(ids: &[EventId]) -> Value {
    ids.iter().map(EventId::to_string).collect()
}

fn finding(finding: &Finding) -> Value {
    json!({
        "cause": finding.cause.name(),
        "failure": finding.is_failure,
        "count": finding.count,
        "what": finding.what,
        "advice": finding.advice,
    })
}

/// Peak resident memory of this process, or `None` without Linux's `/proc`.
fn rss_bytes_max() -> Option<u64> {
    Some(Status::from_file("/proc/self/status").ok()?.vmhwm? << 10)
}
