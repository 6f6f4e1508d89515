//! Human-readable progress lines and the final summary.

use std::slice;

use zeolite_mirror::{Cause, End, Phase, Progress, UpstreamReport, UpstreamState};

use super::collection::{self, count_with_noun};
use super::{Verbosity, notes, numbers, people, transfer_count};
use crate::commands::restore_lines::time_left;
use crate::mirror::outcome::{MirrorOutcome, RunOutcome};

/// Maximum length of untrusted text quoted in a report line.
const QUOTED_CHARS_MAX: usize = 300;

pub(super) fn line(progress: &Progress, seconds: f64) -> String {
    let Progress { phase, counts, findings, .. } = progress;
    let rate = if *phase == Phase::CatchUp { transfer_count(counts) as f64 / seconds } else { 0.0 };
    let figures = [
        (counts.stored, "downloaded"),
        (counts.accepted, "uploaded"),
        (numbers::rejected(counts, findings), "rejected"),
        (progress.need_waiting, "to download"),
        (progress.have_waiting, "to upload"),
        (rate as u64, "events/s"),
    ];
    let mut line = phase.name().to_owned();
    for (at, (count, what)) in figures.iter().filter(|(count, _)| *count > 0).enumerate() {
        line += &format!("{} {count} {what}", if at == 0 { ':' } else { ',' });
    }
    line += &time_left(progress.time_left.map(|time| time.as_secs()));
    line.extend(
        progress.collection.as_deref().map(|it| format!("; {}", collection::progress_text(it))),
    );
    line.extend(progress.trouble.as_deref().map(|trouble| format!("; {}", one_line(trouble))));
    line
}

/// Truncates untrusted text and replaces its newlines, so that it cannot forge report lines. Other
/// control characters are escaped when printed.
pub(super) fn one_line(text: &str) -> String {
    let kept = text.chars().take(QUOTED_CHARS_MAX);
    let line: String = kept.map(|c| if matches!(c, '\n' | '\t') { ' ' } else { c }).collect();
    if line.len() < text.len() { line + "..." } else { line }
}

pub(super) fn summary(outcome: &RunOutcome, seconds: f64, verbosity: Verbosity) -> String {
    let mirrors = &outcome.mirrors;
    let has_several = mirrors.len() > 1;
    let mut lines = Vec::new();
    if has_several {
        lines.push(format!("all {} mirrors: {}", mirrors.len(), headline(mirrors)));
        lines.push(numbers::totals(mirrors));
    }
    for mirror in mirrors {
        let is_in_totals = mirror.summary.end.is_success() && mirror.settings.people.is_empty();
        if !has_several || !is_in_totals || verbosity == Verbosity::Verbose {
            lines.extend(mirror_section(mirror, has_several, verbosity));
        }
    }
    let found = outcome.collection();
    if verbosity == Verbosity::Verbose {
        let transfer_count: u64 =
            mirrors.iter().map(|mirror| transfer_count(&mirror.summary.counts)).sum();
        lines.push(format!("{:>12.0} events/s in {seconds:.2} s", transfer_count as f64 / seconds));
        lines.extend(found.map(|found| collection::overview(&found, outcome.has_byte_counts())));
    } else if mirrors.iter().all(|it| it.settings.people.is_empty()) {
        lines.extend(found.iter().flat_map(collection::failures));
    }
    for mirror in mirrors {
        let prefix =
            if has_several { format!("{}: ", mirror.settings.name) } else { String::new() };
        lines.extend(explanations(mirror, verbosity).iter().map(|text| format!("{prefix}{text}")));
    }
    if verbosity != Verbosity::Verbose && outcome.is_success() {
        let findings: Vec<_> = mirrors.iter().flat_map(MirrorOutcome::findings).cloned().collect();
        lines.extend(notes::direct_messages_note(&findings));
    }
    let upstreams: Vec<_> = mirrors.iter().flat_map(MirrorOutcome::upstreams).collect();
    without_repeated_causes(&lines.join("\n"), &upstreams)
}

/// Formats one mirror's headline and event counts.
fn mirror_section(mirror: &MirrorOutcome, has_others: bool, verbosity: Verbosity) -> Vec<String> {
    let settings = &mirror.settings;
    let name = match settings.upstreams() {
        _ if has_others || !settings.people.is_empty() => settings.name.clone(),
        [only] => only.to_string(),
        several => format!("{} relays", several.len()),
    };
    let mut lines = vec![format!("{name}: {}", headline(slice::from_ref(mirror)))];
    lines
        .extend(mirror.collection().into_iter().flat_map(|it| people::status_lines(it, verbosity)));
    lines.push(numbers::totals(slice::from_ref(mirror)));
    if let Some(collection) = mirror.collection().filter(|_| settings.restore) {
        lines.extend(numbers::rows(&[
            (collection.held_back, "held back"),
            (collection.kept_private, "private or protected, never restored"),
        ]));
    }
    if verbosity == Verbosity::Verbose {
        lines.extend(numbers::details(mirror));
    }
    lines
}

/// Formats the findings, plus notes on invalid events and an unreachable upstream.
fn explanations(mirror: &MirrorOutcome, verbosity: Verbosity) -> Vec<String> {
    let mut lines = match verbosity {
        Verbosity::Verbose => mirror.findings().iter().map(notes::with_advice).collect(),
        _ => notes::urgent_findings(&mirror.settings, mirror.findings(), mirror.collection()),
    };
    if let invalid @ 1.. = mirror.summary.counts.invalid {
        let events = count_with_noun(invalid, "invalid event", "invalid events");
        lines.push(format!("note: the upstream sent {events}"));
    }
    if matches!(mirror.summary.end, End::Unreachable(_)) && mirror.collection().is_none() {
        lines.push("next: check the URL and the network, then run the mirror again".to_owned());
    }
    lines
}

/// The summary's headline. It is "converged" only if nothing failed, was rejected or is missing.
fn headline(mirrors: &[MirrorOutcome]) -> String {
    let ends = || mirrors.iter().map(|mirror| &mirror.summary.end);
    match (mirrors, ends().filter(|end| !end.is_success()).count()) {
        (_, 0) => {}
        ([only], _) => return failure(only),
        (_, failed) => return format!("incomplete: {failed} of {} mirrors failed", mirrors.len()),
    }
    if let Some(end) = ends().find(|end| **end != End::Converged) {
        return end.to_string();
    }
    let rejected = mirrors.iter().map(|it| numbers::rejected(&it.summary.counts, it.findings()));
    let mut gaps = Vec::from_iter(mirrors.iter().find_map(|mirror| match mirrors {
        [_] => describe_gap(mirror),
        _ => Some(format!("{} ({})", describe_gap(mirror)?, mirror.settings.name)),
    }));
    if let count @ 1.. = rejected.sum::<u64>() {
        gaps.push(count_with_noun(count, "event was rejected", "events were rejected"));
    }
    if let count @ 1.. = mirrors.iter().map(MirrorOutcome::private_held_back).sum::<u64>() {
        let events = count_with_noun(count, "private event was", "private events were");
        gaps.push(format!("{events} held back"));
    }
    if gaps.is_empty() {
        "converged".into()
    } else {
        format!("finished, but {}", gaps.join(", and "))
    }
}

/// The headline for a failed mirror. Omits the reason if a finding already states it.
fn failure(mirror: &MirrorOutcome) -> String {
    let end = &mirror.summary.end;
    let is_explained = mirror.findings().iter().any(|finding| match end {
        End::Unreachable(why) | End::LocalFailed(why) => finding.what.contains(why),
        _ => finding.is_failure,
    });
    if is_explained { "incomplete".to_owned() } else { one_line(&end.to_string()) }
}

/// Describes data that is missing even though the mirror succeeded.
fn describe_gap(mirror: &MirrorOutcome) -> Option<String> {
    let has = |cause| mirror.findings().iter().any(|finding| finding.cause == cause);
    let behind = mirror.collection().map_or(0, |it| it.count(UpstreamState::Behind)) as u64;
    if has(Cause::NothingShown) && !mirror.settings.people.is_empty() {
        Some("found no notes".to_owned())
    } else if has(Cause::NothingShown) && mirror.collection().is_none() {
        Some("found no events".to_owned())
    } else if has(Cause::InboxUnread) {
        Some("your inbox was not read completely".to_owned())
    } else {
        (behind > 0).then(|| {
            format!("did not read {} completely", count_with_noun(behind, "relay", "relays"))
        })
    }
}

/// Replaces repeats of a relay's error message with a reference to its first occurrence.
fn without_repeated_causes(summary: &str, upstreams: &[UpstreamReport]) -> String {
    let mut lines: Vec<String> = summary.lines().map(str::to_owned).collect();
    for UpstreamReport { url, reason, .. } in upstreams {
        let Some(reason) = reason else { continue };
        let mut said = String::new();
        for line in lines.iter_mut().filter(|line| line.contains(url)) {
            if said.contains(reason) {
                *line = line.replace(reason, "see above");
            }
            if let Some(quote) = line.split('"').nth(1).filter(|quote| said.contains(quote)) {
                *line = line.replace(&format!("\"{quote}\""), "the message above");
            }
            said.push_str(line);
        }
    }
    lines.join("\n")
}
