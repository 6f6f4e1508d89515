//! The summary of a collector of people. It answers whether the copy is good, and fits one screen.

use indicatif::HumanBytes;
use zeolite_mirror::{Cause, Collection, Finding, PersonReport, PersonState};

use super::collection::{counted, private_addresses, relays};
use super::text::{finding, one_line};
use crate::commands::restore_lines::restore_lines;

/// Named people with a line of their own.
const PEOPLE_MAX: usize = 5;

/// Unread follows whose names the short summary has.
const FOLLOWS_MAX: usize = 10;

const FAILURES_MAX: usize = 3;

/// Notes are added until the summary asks for so many things.
const ADVICE_MAX: usize = 2;

/// The notes that the user can act on, the most urgent first. The others are about strangers' relays.
const URGENT_CAUSES: [Cause; 9] = [
    Cause::ShrunkList,
    Cause::HeldBack,
    Cause::UncheckedVersions,
    Cause::NothingShown,
    Cause::InboxUnread,
    Cause::BlockListUnread,
    Cause::RefusedHere,
    Cause::NoDeletions,
    Cause::Protected,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Detail {
    Short,
    Verbose,
}

/// The named people, their follows, and the write relays of a restore.
pub(super) fn verdicts(collection: &Collection, detail: Detail) -> Vec<String> {
    let mut named: Vec<&PersonReport> = collection.named_people.iter().collect();
    named.sort_by_key(|person| person.state == PersonState::Read);
    let shown = if detail == Detail::Short { PEOPLE_MAX } else { named.len() };
    let mut lines = Vec::new();
    for person in named.iter().take(shown) {
        let who = if named.len() == 1 { "You".to_owned() } else { person.label() };
        let events = counted(person.events.unwrap_or(0), "event", "events");
        lines.push(match person.state {
            // The relays that stand in for a missing list have answered, and had nothing.
            PersonState::Unread if person.relays_read > 0 => {
                format!("{who}: {events}, and no relay list")
            }
            _ => {
                let relays = counted(person.relays, "relay", "relays");
                format!("{who}: {events}, from {} of {relays}", person.relays_read)
            }
        });
    }
    if named.len() > shown {
        lines.push(format!("and {} more", named.len() - shown));
    }
    lines.extend(follows(collection, detail));
    for relay in &collection.upstreams {
        if let Some(report) = &relay.restore {
            let quoting = restore_lines(&relay.url, report, relay.reason.as_deref());
            lines.extend(quoting.iter().map(|line| one_line(line)));
        }
    }
    lines
}

fn follows(collection: &Collection, detail: Detail) -> Vec<String> {
    let count = collection.people.saturating_sub(collection.named_people.len() as u64);
    if count == 0 {
        return Vec::new();
    }
    let mut lines = vec![format!("Follows: {} of {count} read", collection.follows_read)];
    let unread = &collection.unread_follows;
    if detail == Detail::Verbose {
        lines.extend(unread.iter().map(|follow| {
            let reason = one_line(follow.reason.as_deref().unwrap_or_default());
            format!("  not read: {}: {reason}", follow.label())
        }));
    } else if !unread.is_empty() {
        let mut labels: Vec<String> =
            unread.iter().take(FOLLOWS_MAX).map(PersonReport::label).collect();
        if unread.len() > FOLLOWS_MAX {
            labels.push(format!("and {} more", unread.len() - FOLLOWS_MAX));
        }
        lines.push(format!("  not read: {}", labels.join(", ")));
    }
    lines
}

/// The relays in one line, the failures, and the few notes that matter most.
pub(super) fn advice(collection: &Collection, findings: &[Finding]) -> Vec<String> {
    let received = HumanBytes(collection.bytes_received);
    let mut lines = vec![format!("{received} from {}", relays(collection))];
    let note = |cause: Cause| findings.iter().find(|note| note.cause == cause && !note.is_failure);
    let failures = findings.iter().filter(|finding| finding.is_failure).take(FAILURES_MAX);
    let mut advice: Vec<String> = failures.map(finding).collect();
    let room = ADVICE_MAX.saturating_sub(advice.len()).max(1);
    let mut notes: Vec<String> = URGENT_CAUSES.into_iter().filter_map(note).map(finding).collect();
    notes.extend(private_addresses(collection));
    notes.extend(note(Cause::FollowsUnread).map(|unread| {
        let follows = counted(unread.count, "follow", "follows");
        format!("note: {follows} could be read nowhere\n  next: {}", unread.advice)
    }));
    notes.extend(note(Cause::PrivateKinds).map(|private| {
        let what = "relays may have left out private messages (kinds 4 and 1059)";
        format!("note: {what}\n  next: {}", private.advice)
    }));
    advice.extend(notes.into_iter().take(room));
    lines.extend(advice);
    lines.push("--verbose adds each relay, and all counts and notes".to_owned());
    lines
}
