//! Which findings are shown without `--verbose`, and how.

use zeolite_mirror::{Cause, Collection, Finding, Settings};

use super::collection::private_address_note;

/// A `--people` summary is filled with notes up to this many findings. One note is always allowed.
const ADVICE_MAX: usize = 2;

/// Actionable findings of a `--people` run, most urgent first.
const URGENT_PEOPLE_CAUSES: &[Cause] = &[
    Cause::ShrunkList,
    Cause::HeldBack,
    Cause::UncheckedVersions,
    Cause::MaybeWithdrawn,
    Cause::MembersOnly,
    Cause::NothingShown,
    Cause::InboxUnread,
    Cause::BlockListUnread,
    Cause::RefusedHere,
    Cause::NoDeletions,
    Cause::PublicOnly,
];

/// The notes that explain why requested events do not arrive. A healthy mirror has none.
const URGENT_RELAY_CAUSES: &[Cause] = &[
    Cause::PrivateHeldBack,
    Cause::RefusedThere,
    Cause::TooLarge,
    Cause::RefusedHere,
    Cause::Protected,
    Cause::ProtectedThere,
    Cause::RefusedKinds,
    Cause::NothingShown,
    Cause::NotLive,
    Cause::PublicOnly,
];

pub(super) fn urgent_causes(settings: &Settings) -> &'static [Cause] {
    if settings.people.is_empty() { URGENT_RELAY_CAUSES } else { URGENT_PEOPLE_CAUSES }
}

pub(super) fn with_advice(finding: &Finding) -> String {
    let label = if finding.is_failure { "missing" } else { "note" };
    format!("{label}: {}\n  next: {}", finding.what, finding.advice)
}

/// Formats the findings for the short summary: failures first, then urgent notes.
pub(super) fn urgent_findings(
    settings: &Settings,
    findings: &[Finding],
    collection: Option<&Collection>,
) -> Vec<String> {
    let note = |cause: &Cause| findings.iter().find(|it| it.cause == *cause && !it.is_failure);
    let failures: Vec<_> = findings.iter().filter(|it| it.is_failure).map(with_advice).collect();
    let mut notes: Vec<_> =
        urgent_causes(settings).iter().filter_map(note).map(with_advice).collect();
    notes.extend(collection.and_then(private_address_note));
    if !settings.people.is_empty() {
        notes.truncate(ADVICE_MAX.saturating_sub(failures.len()).max(1));
    }
    [failures, notes].concat()
}

/// The one line about direct messages. It does not suggest authenticating, because an ordinary key
/// reads only its own messages, and strfry accepts no key by default.
pub(super) fn direct_messages_note(findings: &[Finding]) -> Option<String> {
    let find = |cause| findings.iter().find(|finding| finding.cause == cause);
    if find(Cause::Withheld).is_some() {
        return Some("note: a relay withholds some of its events, probably direct messages".into());
    }
    find(Cause::PrivateKinds).map(|finding| format!("note: {}", finding.what))
}
