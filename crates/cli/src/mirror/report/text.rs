//! The lines of progress and the summary, for people.

use zeolite_mirror::{Finding, Progress, Summary};

use super::{collection, moved};
use crate::mirror::outcome::{MirrorOutcome, RunOutcome};

/// Characters of a stranger's text that a row of a list shows.
const QUOTED_CHARS_MAX: usize = 300;

pub(super) fn line(progress: &Progress, seconds: f64) -> String {
    let Progress { phase, counts, need_waiting, have_waiting, trouble, .. } = progress;
    let rate = moved(counts) as f64 / seconds;
    let found = progress.collection.as_deref().map(|it| format!("; {}", collection::brief(it)));
    let trouble = trouble.as_ref().map(|trouble| format!("; {trouble}")).unwrap_or_default();
    format!(
        "{}: {} stored, {} sent, {need_waiting} to fetch, {have_waiting} to send, \
         {rate:.0} events/s{}{trouble}",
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

pub(super) fn summary(outcome: &RunOutcome, seconds: f64) -> String {
    let has_several = outcome.mirrors.len() > 1;
    let mut lines = Vec::new();
    let mut findings = Vec::new();
    for mirror in &outcome.mirrors {
        let MirrorOutcome { settings, summary, .. } = mirror;
        lines.push(if has_several || settings.is_collector() {
            format!("{}: {}", settings.name, one_line(&summary.end.to_string()))
        } else {
            format!("{}: {}", settings.url, summary.end)
        });
        lines.extend(count_rows(mirror));
        let prefix = if has_several { format!("{}: ", settings.name) } else { String::new() };
        findings.extend(mirror.findings().iter().map(|it| prefix.clone() + &finding(it)));
    }
    if has_several {
        let end = one_line(&outcome.end().to_string());
        lines.push(format!("all {} mirrors: {end}", outcome.mirrors.len()));
    }
    let moved: u64 = outcome.mirrors.iter().map(|mirror| moved(&mirror.summary.counts)).sum();
    lines.push(format!("{:>12.0} events/s in {seconds:.2} s", moved as f64 / seconds));
    if let Some(found) = outcome.collection() {
        lines.push(collection::overview(&found, outcome.knows_bytes()));
    }
    lines.extend(findings);
    lines.join("\n")
}

fn count_rows(mirror: &MirrorOutcome) -> Vec<String> {
    let MirrorOutcome { settings, summary: Summary { counts, .. }, .. } = mirror;
    let down = [
        (counts.need, "offered: missing here"),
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
    if settings.restore {
        lines.extend(restore_rows(mirror));
    }
    lines
}

fn restore_rows(mirror: &MirrorOutcome) -> Vec<String> {
    let Some(collection) = mirror.collection() else { return Vec::new() };
    let mut lines = Vec::new();
    if mirror.settings.dry_run {
        let missing: usize = collection.upstreams.iter().map(|it| it.would_send.len()).sum();
        lines.push(format!("{missing:>12} would be restored"));
    } else {
        lines.push(format!("{:>12} restored", mirror.summary.counts.accepted));
    }
    let others = [
        (collection.held_back, "held back"),
        (collection.kept_private, "private or protected, never restored"),
    ];
    let shown = others.into_iter().filter(|(count, _)| *count > 0);
    lines.extend(shown.map(|(count, what)| format!("{count:>12} {what}")));
    lines
}
