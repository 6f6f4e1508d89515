//! The event counts in progress lines and in the text summary.

use zeolite_mirror::{Cause, Counts, Finding};

use super::collection::noun;
use crate::mirror::outcome::MirrorOutcome;

/// Events that either side has rejected. Only the findings include rejections from earlier runs.
pub(super) fn rejected(counts: &Counts, findings: &[Finding]) -> u64 {
    let causes = [
        Cause::RefusedThere,
        Cause::RefusedHere,
        Cause::TooLarge,
        Cause::Protected,
        Cause::ProtectedThere,
    ];
    let noted = findings.iter().filter(|it| causes.contains(&it.cause)).map(|it| it.count);
    counts.invalid + (counts.blocked + counts.refused).max(noted.sum())
}

/// Events that a relay lists but does not serve. `gone` counts them again in every audit.
fn unavailable(mirror: &MirrorOutcome) -> u64 {
    let gone = mirror.summary.counts.gone;
    let withheld = mirror.findings().iter().find(|it| it.cause == Cause::Withheld);
    // A count of 1 may only mean that the relay flagged its results as incomplete.
    withheld.map(|it| it.count).filter(|count| *count > 1 || gone > 0).unwrap_or(gone)
}

fn to_upload(mirror: &MirrorOutcome) -> u64 {
    if mirror.settings.restore {
        mirror.upstreams().iter().map(|relay| relay.would_send.len() as u64).sum()
    } else {
        mirror.summary.counts.have
    }
}

/// Formats totals for the active directions, such as "500 downloaded, 2 rejected, 0 unavailable".
pub(super) fn totals(mirrors: &[MirrorOutcome]) -> String {
    let is_dry = mirrors.iter().any(|it| it.settings.dry_run);
    let is_down = mirrors.iter().any(|it| it.settings.dir.is_down());
    let is_up = mirrors.iter().any(|it| it.settings.dir.is_up() || it.settings.restore);
    let only_restores = mirrors.iter().all(|it| it.settings.restore);
    let holds_back = mirrors.iter().any(|it| it.private_held_back() > 0);
    let parts: [(&str, bool, fn(&MirrorOutcome) -> u64); 7] = [
        ("to download", is_dry && is_down && !only_restores, |it| it.summary.counts.need),
        ("to upload", is_dry && is_up, to_upload),
        ("downloaded", !is_dry && is_down, |it| it.summary.counts.stored),
        ("uploaded", !is_dry && is_up, |it| it.summary.counts.accepted),
        ("rejected", !is_dry, |it| rejected(&it.summary.counts, it.findings())),
        ("unavailable", !is_dry, unavailable),
        ("held back", holds_back, MirrorOutcome::private_held_back),
    ];
    let shown = parts.into_iter().filter(|(_, is_shown, _)| *is_shown);
    let sums =
        shown.map(|(what, _, count)| format!("{} {what}", mirrors.iter().map(count).sum::<u64>()));
    sums.collect::<Vec<_>>().join(", ")
}

/// The counts that `--verbose` adds.
pub(super) fn details(mirror: &MirrorOutcome) -> Vec<String> {
    let counts = &mirror.summary.counts;
    let deleted = counts.refused_there.get("deleted").copied().unwrap_or(0);
    let mut lines = rows(&[
        (counts.received, "received"),
        (counts.stored, "stored"),
        (counts.duplicate, noun(counts.duplicate, "duplicate", "duplicates")),
        (counts.ephemeral, "ephemeral, forwarded"),
        (counts.unasked, "not requested, dropped"),
        (counts.sent, "sent"),
        (counts.accepted_duplicate.saturating_sub(deleted), "already on the upstream"),
        (counts.rounds, noun(counts.rounds, "NIP-77 round", "NIP-77 rounds")),
        (counts.pages, noun(counts.pages, "page", "pages")),
    ]);
    for (what, reasons) in [("stored", &counts.refused_here), ("uploaded", &counts.refused_there)] {
        lines.extend(reasons.iter().map(|(why, count)| format!("{count:>12} not {what}: {why}")));
    }
    lines
}

/// One row for each count that is not zero.
pub(super) fn rows(counts: &[(u64, &str)]) -> Vec<String> {
    let shown = counts.iter().filter(|(count, _)| *count > 0);
    shown.map(|(count, what)| format!("{count:>12} {what}")).collect()
}
