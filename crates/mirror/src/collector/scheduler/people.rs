//! Reports whether each person's events were collected.
//!
//! A person counts as read once one of their write relays is fully synced. For a person without a
//! relay list, the fallback relays must also have returned some notes.

use std::time::Duration;

use zeolite_proto::PubKey;

use super::Scheduler;
use crate::collector::filter_builder::Topic;
use crate::collector::job::{ReadStatus, Task};
use crate::collector::people_stats::{PeopleStats, TrackedPeople};
use crate::collector::planner::Sources;
use crate::collector::upstream::Upstream;
use crate::machine::{Cause, Finding, PersonReport, PersonState};

/// Maximum people or relays listed by name in one message.
const LISTED_ITEMS_MAX: usize = 5;

const NOT_FOUND: &str = "no relay list (kind 10002) and no notes were found";

#[derive(Debug, Default)]
pub(super) struct PeopleReports {
    pub named: Vec<PersonReport>,
    pub follows_read: u64,
    pub unread_follows: Vec<PersonReport>,
}

impl Scheduler {
    /// Whether collection has finished or failed for every person.
    pub(in crate::collector) fn has_read_people(&self, now: Duration) -> bool {
        !self.has_pending(Task::is_collection, now)
    }

    pub(in crate::collector) fn tracked_people(&self) -> TrackedPeople {
        let without_list = self.sources.iter().filter(|(_, sources)| !sources.are_listed);
        TrackedPeople {
            configured: self.lists.people.iter().copied().collect(),
            everybody: self.lists.everybody.keys().copied().collect(),
            without_list: without_list.map(|(person, _)| *person).collect(),
        }
    }

    pub(in crate::collector) fn set_people_stats(&mut self, people_stats: PeopleStats) {
        self.people_stats = people_stats;
    }

    pub(super) fn people_reports(&self) -> PeopleReports {
        let mut verdicts = PeopleReports::default();
        for person in self.lists.everybody.keys() {
            let report = self.person_report(person);
            match report.state {
                _ if self.lists.people.contains(person) => verdicts.named.push(report),
                PersonState::Read => verdicts.follows_read += 1,
                PersonState::Unread => verdicts.unread_follows.push(report),
                PersonState::Waiting => {}
            }
        }
        verdicts.unread_follows.sort_by_cached_key(|follow| {
            (follow.name.is_none(), follow.name.as_deref().map(str::to_lowercase))
        });
        verdicts
    }

    fn person_report(&self, person: &PubKey) -> PersonReport {
        let mut report = PersonReport {
            key: *person,
            name: self.people_stats.names.get(person).cloned(),
            state: PersonState::Waiting,
            reason: None,
            events: self.people_stats.events.get(person).copied(),
            relays: 0,
            relays_read: 0,
        };
        let Some(Sources { relays, are_listed }) = self.sources.get(person) else { return report };
        let mut failures = Vec::new();
        for url in relays {
            let Some(upstream) = self.upstreams.get(url) else {
                failures.push(format!("{url} (it is blocked, or the lists name too many URLs)"));
                continue;
            };
            match upstream.read_status(&(Topic::Events, *person), self.settings.is_one_shot()) {
                ReadStatus::Done => report.relays_read += 1,
                ReadStatus::Failed(why) => {
                    failures.push(format!("{} ({why})", upstream.display_url()))
                }
                ReadStatus::Waiting => {}
            }
        }
        report.relays = relays.len() as u64;
        let has_notes =
            if *are_listed { Some(true) } else { self.people_stats.has_notes.get(person).copied() };
        let have_all_had_turns = report.relays_read + failures.len() as u64 == report.relays;
        if report.relays_read > 0 && has_notes == Some(true) {
            report.state = PersonState::Read;
        } else if have_all_had_turns && report.relays_read == 0 {
            report.state = PersonState::Unread;
            let prefix = if *are_listed { "" } else { "no relay list (kind 10002) was found; " };
            report.reason = Some(format!("{prefix}{}", format_list(&failures)));
        } else if have_all_had_turns && has_notes == Some(false) {
            report.state = PersonState::Unread;
            report.reason = Some(NOT_FOUND.to_owned());
        }
        report
    }

    /// Returns the findings about people, with the failure first if there is one.
    pub(super) fn findings_of_people(&self, verdicts: &PeopleReports) -> Vec<Finding> {
        let findings = [
            unread_people_finding(&verdicts.named),
            self.people_without_notes(&verdicts.named),
            self.unread_inboxes_finding(),
            self.shrunk_lists_finding(),
            self.encrypted_blocklist_finding(),
            unread_follows(&verdicts.unread_follows),
        ];
        findings.into_iter().flatten().collect()
    }

    fn people_without_notes(&self, named: &[PersonReport]) -> Option<Finding> {
        let is_empty = |person: &&PersonReport| {
            person.state == PersonState::Read
                && self.people_stats.has_notes.get(&person.key) == Some(&false)
        };
        let labels: Vec<String> = named.iter().filter(is_empty).map(PersonReport::label).collect();
        let what = format!("the relays of {} have no notes by them", format_list(&labels));
        let advice = "check the key, and name a relay that has the notes with --from";
        let count = labels.len() as u64;
        (count > 0).then(|| Finding::new(Cause::NothingShown, count, what, advice))
    }

    fn unread_inboxes_finding(&self) -> Option<Finding> {
        let why_unread = |upstream: &Upstream| {
            let job = upstream.jobs.get(&Task::Collect)?;
            let refusal = job.findings().iter().find(|it| it.cause == Cause::InboxUnread);
            let wants = self.lists.people.iter().map(|person| (Topic::Mentions, *person));
            wants.filter(|want| job.wants.contains(want)).find_map(|want| {
                let why = match upstream.read_status(&want, self.settings.is_one_shot()) {
                    ReadStatus::Failed(why) => why,
                    ReadStatus::Done | ReadStatus::Waiting => &refusal?.what,
                };
                Some(format!("{} ({why})", upstream.display_url()))
            })
        };
        let relays: Vec<String> = self.upstreams.values().filter_map(why_unread).collect();
        let mut people = self.lists.people.iter().filter_map(|it| self.lists.everybody.get(it));
        let has_wallet = people.any(|lists| !lists.wallet.is_empty());
        let (ecash, or_wallet) = if has_wallet { ("ecash, ", " or wallet") } else { ("", "") };
        let what = format!(
            "{ecash}replies and other mentions may be missing, since these inbox{or_wallet} relays \
             were not read completely: {}",
            format_list(&relays)
        );
        let advice = "run it again when they can be read, or remove them from the relay list";
        let count = relays.len() as u64;
        (count > 0).then(|| Finding::new(Cause::InboxUnread, count, what, advice))
    }

    fn shrunk_lists_finding(&self) -> Option<Finding> {
        let shrunk = &self.people_stats.shrunk_lists;
        let list = shrunk.first()?;
        let mut what = format!(
            "the list of kind {} of {} has shrunk from {} entries to {}",
            list.kind.0,
            self.person_report(&list.author).label(),
            list.earlier_entries,
            list.entries
        );
        if shrunk.len() > 1 {
            what += &format!(" (and {} more have)", shrunk.len() - 1);
        }
        let advice = "`zeolite-relay export --archived` has the earlier versions; a restore sends the \
                      short one only with --restore-anyway=shrunk";
        Some(Finding::new(Cause::ShrunkList, shrunk.len() as u64, what, advice))
    }

    fn encrypted_blocklist_finding(&self) -> Option<Finding> {
        let is_hidden = |person: &&PubKey| {
            self.lists.everybody.get(person).is_some_and(|lists| lists.has_encrypted_blocklist)
        };
        let labels: Vec<String> = self
            .lists
            .people
            .iter()
            .filter(is_hidden)
            .map(|person| self.person_report(person).label())
            .collect();
        if labels.is_empty() || !self.settings.blocked_relays.is_empty() {
            return None;
        }
        let count = labels.len() as u64;
        let what = format!(
            "the list of blocked relays (kind 10006) of {} is encrypted and could not be read, so the mirror may connect to those relays",
            format_list(&labels)
        );
        Some(Finding::new(
            Cause::BlockListUnread,
            count,
            what,
            "name the relays to avoid with --blocked-relays",
        ))
    }
}

fn unread_people_finding(named: &[PersonReport]) -> Option<Finding> {
    let unread: Vec<&PersonReport> =
        named.iter().filter(|person| person.state == PersonState::Unread).collect();
    let first = unread.first()?;
    let reason = first.reason.as_deref().unwrap_or_default();
    let mut what = format!("{} could not be read: {reason}", first.label());
    if unread.len() > 1 {
        what += &format!(" (and {} more could not)", unread.len() - 1);
    }
    let advice = if reason == NOT_FOUND {
        "check the key, and name a relay that has its list or its notes with --from"
    } else {
        "run it again when one of these relays can be read; --from adds a relay that has a newer list"
    };
    Some(Finding::new(Cause::PersonUnread, unread.len() as u64, what, advice))
}

fn unread_follows(unread: &[PersonReport]) -> Option<Finding> {
    if unread.is_empty() {
        return None;
    }
    let labels: Vec<String> = unread.iter().map(PersonReport::label).collect();
    let what = format!("these follows could be read nowhere: {}", format_list(&labels));
    let advice = "name a relay that has their newer lists or their notes with --from";
    Some(Finding::new(Cause::FollowsUnread, unread.len() as u64, what, advice))
}

/// Formats a list as "a, b, c and 4 more".
pub(super) fn format_list(items: &[String]) -> String {
    let (named, others) = items.split_at(items.len().min(LISTED_ITEMS_MAX));
    match others.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
