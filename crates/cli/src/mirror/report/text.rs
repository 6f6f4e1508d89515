//! The lines of progress and the summary, for people.

use zeolite_mirror::{
    Cause, Collection, End, Finding, Phase, Progress, Summary, UpstreamReport, UpstreamState,
};

use super::collection::{self, counted};
use super::moved;
use super::people::{self, Detail};
use crate::commands::restore_lines::time_left;
use crate::mirror::outcome::{MirrorOutcome, RunOutcome};

/// Characters of a stranger's text that a row of a list shows.
const QUOTED_CHARS_MAX: usize = 300;

pub(super) fn line(progress: &Progress, seconds: f64) -> String {
    let Progress { phase, counts, need_waiting, have_waiting, trouble, .. } = progress;
    let rate = moved(counts) as f64 / seconds;
    let left = time_left(progress.time_left.map(|time| time.as_secs()));
    let found = progress.collection.as_deref().map(|it| format!("; {}", collection::brief(it)));
    // The summary that follows has the cause of a failure.
    let is_explained = *phase == Phase::Finished && progress.is_incomplete();
    let trouble = trouble.as_ref().filter(|_| !is_explained);
    let trouble = trouble.map(|trouble| format!("; {trouble}")).unwrap_or_default();
    format!(
        "{}: {} stored, {} sent, {need_waiting} to fetch, {have_waiting} to send, \
         {rate:.0} events/s{left}{}{trouble}",
        phase.name(),
        counts.stored,
        counts.sent,
        found.unwrap_or_default(),
    )
}

pub(super) fn finding(finding: &Finding) -> String {
    let label = if finding.is_failure { "missing" } else { "note" };
    format!("{label}: {}\n  next: {}", finding.what, finding.advice)
}

/// Shortens a stranger's text, and keeps it from forging further rows. The terminal's printer escapes
/// the other control characters.
pub(super) fn one_line(text: &str) -> String {
    let kept = text.chars().take(QUOTED_CHARS_MAX);
    let line: String = kept.map(|c| if matches!(c, '\n' | '\t') { ' ' } else { c }).collect();
    if line.len() < text.len() { line + "..." } else { line }
}

pub(super) fn summary(outcome: &RunOutcome, seconds: f64, detail: Detail) -> String {
    let has_several = outcome.mirrors.len() > 1;
    let mut lines = Vec::new();
    let mut findings = Vec::new();
    let mut is_short = false;
    if has_several {
        let verdicts: Vec<String> = outcome.mirrors.iter().map(verdict).collect();
        let failed = outcome.mirrors.iter().filter(|it| !it.summary.end.is_success()).count();
        let verdict = match &verdicts[..] {
            _ if failed > 0 => format!("incomplete: {failed} of {} mirrors failed", verdicts.len()),
            [first, others @ ..] if others.iter().all(|other| other == first) => first.clone(),
            _ => "finished".to_owned(),
        };
        lines.push(format!("all {} mirrors: {verdict}", verdicts.len()));
    }
    for mirror in &outcome.mirrors {
        let settings = &mirror.settings;
        lines.push(if has_several || settings.is_collector() {
            format!("{}: {}", settings.name, verdict(mirror))
        } else {
            format!("{}: {}", settings.url, verdict(mirror))
        });
        if let Some(collection) = mirror.collection().filter(|_| !settings.people.is_empty()) {
            lines.extend(people::verdicts(collection, detail));
            if detail == Detail::Short {
                lines.extend(short_part(mirror, collection));
                is_short = true;
                continue;
            }
        }
        lines.extend(count_rows(mirror));
        let prefix = if has_several { format!("{}: ", settings.name) } else { String::new() };
        findings.extend(mirror.findings().iter().map(|it| prefix.clone() + &finding(it)));
    }
    if !is_short {
        let moved: u64 = outcome.mirrors.iter().map(|mirror| moved(&mirror.summary.counts)).sum();
        lines.push(format!("{:>12.0} events/s in {seconds:.2} s", moved as f64 / seconds));
        lines.extend(
            outcome.collection().map(|found| collection::overview(&found, outcome.knows_bytes())),
        );
    }
    lines.extend(findings);
    let upstreams: Vec<_> = outcome.mirrors.iter().flat_map(MirrorOutcome::upstreams).collect();
    without_repeated_causes(&lines.join("\n"), &upstreams)
}

/// "converged" only if there is nothing more to fetch, and the copy has what it was made for.
fn verdict(mirror: &MirrorOutcome) -> String {
    let has = |cause| mirror.findings().iter().any(|finding| finding.cause == cause);
    let behind = mirror.collection().map_or(0, |it| it.count(UpstreamState::Behind));
    match &mirror.summary.end {
        // A finding below has the reason.
        End::Incomplete(_) if mirror.findings().iter().any(|it| it.is_failure) => {
            "incomplete".into()
        }
        End::Converged if has(Cause::NothingShown) && !mirror.settings.people.is_empty() => {
            "finished, but found no notes".to_owned()
        }
        End::Converged if has(Cause::NothingShown) && mirror.collection().is_none() => {
            "finished, but found no events".to_owned()
        }
        End::Converged if has(Cause::InboxUnread) => {
            "finished, but your inbox was not read completely".to_owned()
        }
        End::Converged if behind > 0 => {
            format!(
                "finished, but did not read {} completely",
                counted(behind as u64, "relay", "relays")
            )
        }
        end => {
            let text = end.to_string();
            let is_below = |why: &str| mirror.findings().iter().any(|it| it.what.contains(why));
            match text.split_once(": ") {
                Some((what, why)) if is_below(why) => what.to_owned(),
                _ => one_line(&text),
            }
        }
    }
}

/// Keeps the reason of each relay's failure, and each of its messages, only in the first line about that relay.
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

/// What follows the verdicts on a collector's people, unless the summary is verbose.
fn short_part(mirror: &MirrorOutcome, collection: &Collection) -> Vec<String> {
    let mut lines = vec![format!("{:>12} stored", mirror.summary.counts.stored)];
    lines.extend(rows_of_people(mirror));
    lines.extend(people::advice(collection, mirror.findings()));
    lines
}

fn count_rows(mirror: &MirrorOutcome) -> Vec<String> {
    let MirrorOutcome { settings, summary: Summary { counts, .. }, .. } = mirror;
    let offered = if settings.dry_run {
        "offered: missing here"
    } else {
        "offered: missing here at the start"
    };
    let down = [
        (counts.need, offered),
        (counts.received, "received"),
        (counts.stored, "stored"),
        (counts.duplicate, "duplicates"),
        (counts.ephemeral, "ephemeral, passed on"),
        (counts.gone, "listed and then not given"),
        (counts.unasked, "not asked for, dropped"),
    ];
    let up = [
        (counts.have, "missing there"),
        (counts.sent, "sent"),
        (counts.accepted, "accepted"),
        (counts.accepted_duplicate, "accepted, there already"),
    ];
    let both = [
        (counts.rounds, "rounds of reconciliation"),
        (counts.pages, "pages"),
        (counts.dense_seconds, "seconds with more events than a page"),
    ];
    let down = down.into_iter().filter(|_| settings.dir.is_down());
    let up = up.into_iter().filter(|_| settings.dir.is_up());
    let rows = down.chain(up).chain(both).map(|(count, what)| (count, what.to_owned()));
    let refused = [("here", &counts.refused_here), ("there", &counts.refused_there)];
    let refused = refused.into_iter().flat_map(|(side, reasons)| {
        reasons.iter().map(move |(reason, count)| (*count, format!("refused {side}: {reason}")))
    });
    // The first row is shown even if it is 0, since people look for it.
    let shown = rows.chain(refused).enumerate().filter(|(at, (count, _))| *count > 0 || *at == 0);
    let mut lines: Vec<String> =
        shown.map(|(_, (count, what))| format!("{count:>12} {what}")).collect();
    lines.extend(rows_of_people(mirror));
    lines
}

/// The counts of the context and of a restore.
fn rows_of_people(mirror: &MirrorOutcome) -> Vec<String> {
    let Some(collection) = mirror.collection() else { return Vec::new() };
    let mut rows = vec![
        (collection.context_stored, "came as context"),
        (collection.context_missing, "notes of the context were on no relay"),
    ];
    rows.retain(|(count, _)| *count > 0);
    if mirror.settings.restore {
        rows.push(if mirror.settings.dry_run {
            let missing = collection.upstreams.iter().map(|relay| relay.would_send.len() as u64);
            (missing.sum(), "would be restored")
        } else {
            (mirror.summary.counts.accepted, "restored")
        });
        let others = [
            (collection.held_back, "held back"),
            (collection.kept_private, "private or protected, never restored"),
        ];
        rows.extend(others.into_iter().filter(|(count, _)| *count > 0));
    }
    rows.iter().map(|(count, what)| format!("{count:>12} {what}")).collect()
}
