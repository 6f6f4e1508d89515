//! Schedules restore rounds, and reports the people and events that were not restored.
//!
//! ```text
//!   collect --> confirm, reread deletions and versions --> approve each person whose relays were all read --> restore
//! ```
//!
//! A continuous run starts a round every `audit_s`. A person stays approved for restore until the
//! next round, so that a failed upload to one relay does not stop uploads to the others.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use zeolite_proto::{EventId, Filter, PubKey};

use super::Scheduler;
use super::people::format_list;
use crate::collector::filter_builder::{Topic, Wants};
use crate::collector::job::{Job, ReadStatus, Task};
use crate::collector::own_events::WithheldEvents;
use crate::collector::planner::Url;
use crate::collector::upstream::Upstream;
use crate::machine::{Cause, Finding, RestoreReport, SharedDelivery};

/// How many of the events that may have been withdrawn a finding lists.
const WITHDRAWN_IDS_MAX: usize = 20;

#[derive(Debug, Default)]
pub(super) struct RestoreState {
    /// The write relays of each configured person, including forbidden ones.
    write_relays: BTreeMap<PubKey, BTreeSet<Url>>,
    next_round_at: Duration,
    approved: BTreeSet<PubKey>,
    /// The people whose restore is blocked, as of the last time that all reads had finished.
    waiting: BTreeMap<PubKey, RestoreBlocker>,
    pub held: WithheldEvents,
    /// Whether the people have been checked for blockers in this round.
    has_checked_blockers: bool,
    is_count_due: bool,
    /// Whether a restore session has ended since `undelivered_finding` was computed.
    pub has_results: bool,
    pub undelivered_finding: Option<Finding>,
}

impl RestoreState {
    pub(super) fn set_write_relays(&mut self, write_relays: BTreeMap<PubKey, BTreeSet<Url>>) {
        self.approved.retain(|person| self.write_relays.get(person) == write_relays.get(person));
        self.write_relays = write_relays;
    }
}

/// Why none of a person's events can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RestoreBlocker {
    NoWriteRelay,
    /// No write relay is reachable. Each string holds a URL and a reason.
    Unreachable(Vec<String>),
    Unread(Vec<String>),
}

impl Scheduler {
    pub(super) fn schedule_restores(&mut self, now: Duration) {
        for upstream in self.upstreams.values_mut().filter(|_| self.settings.restore) {
            upstream.set_job(Task::Deletions, &upstream.route.restores | &upstream.route.required);
        }
        if now >= self.restores.next_round_at {
            self.begin_round(now);
        }
        if !self.settings.restore || self.has_pending(Task::precedes_restore, now) {
            return;
        }
        let mut newly_approved = Wants::new();
        self.restores.waiting.clear();
        for person in self.lists.people.difference(&self.restores.approved) {
            match self.blocker(person) {
                Some(blocker) => _ = self.restores.waiting.insert(*person, blocker),
                None => _ = newly_approved.insert((Topic::Events, *person)),
            }
        }
        let restores = &mut self.restores;
        restores.approved.extend(newly_approved.iter().map(|(_, person)| *person));
        restores.is_count_due |= !restores.has_checked_blockers || !newly_approved.is_empty();
        restores.has_checked_blockers = true;
        for upstream in self.upstreams.values_mut() {
            let mut wants = upstream.route.restores.clone();
            wants.retain(|(_, person)| restores.approved.contains(person));
            upstream.set_job(Task::Restore, wants);
            if let Some(job) = upstream.jobs.get_mut(&Task::Restore) {
                job.resync_now(&newly_approved, now);
            }
        }
        let is_restoring = self.has_pending(|task| task == Task::Restore, now)
            || self.upstreams.values().any(|upstream| upstream.running_restore().is_some());
        if !is_restoring && !self.settings.dry_run && std::mem::take(&mut self.restores.has_results)
        {
            self.restores.undelivered_finding = self.find_events_on_no_relay();
        }
    }

    fn find_events_on_no_relay(&self) -> Option<Finding> {
        let mut arrived: HashMap<EventId, bool> = HashMap::new();
        for upstream in
            self.upstreams.values().filter(|upstream| !upstream.route.restores.is_empty())
        {
            for (id, has_arrived) in upstream.delivery.lock().delivery_flags() {
                *arrived.entry(id).or_default() |= has_arrived;
            }
        }
        let all = arrived.len();
        arrived.retain(|_, has_arrived| !*has_arrived);
        let count = arrived.len() as u64;
        let example = arrived.keys().min()?;
        let what = format!("no write relay has {count} of the {all} events, such as {example}");
        let advice = "add a relay that takes them to the relay list, or have one lift its refusal, \
                      and restore again; --since or --filter leaves them out";
        Some(Finding::new(Cause::OnNoRelay, count, what, advice))
    }

    pub(super) fn restore_report(&self, upstream: &Upstream) -> Option<RestoreReport> {
        let mut write_relays = self.restores.write_relays.values();
        let time_left = upstream.running_restore().and_then(|session| session.progress.time_left);
        write_relays.any(|urls| urls.contains(upstream.route.address.url())).then(|| {
            RestoreReport {
                seconds_left: time_left.map(|time| time.as_secs()),
                ..upstream.delivery.lock().report()
            }
        })
    }

    /// Starts a restore round by rereading the people's events, to catch recent deletions.
    fn begin_round(&mut self, now: Duration) {
        self.restores.next_round_at = if self.settings.is_one_shot() {
            Duration::MAX
        } else {
            now + Duration::from_secs(self.settings.audit_s)
        };
        self.restores.approved.clear();
        self.restores.has_checked_blockers = false;
        for upstream in self.upstreams.values_mut().filter(|it| it.running_restore().is_none()) {
            upstream.delivery = SharedDelivery::default();
        }
        let own = self.own_event_wants();
        for (task, job) in self.upstreams.values_mut().flat_map(|upstream| &mut upstream.jobs) {
            match task {
                Task::Deletions | Task::Confirm => job.resync_now(&own, now),
                Task::Collect | Task::Authors if self.settings.restore && job.session.is_none() => {
                    job.added.extend(own.intersection(&job.wants));
                }
                _ => {}
            }
        }
    }

    fn own_event_wants(&self) -> Wants {
        self.lists.people.iter().map(|person| (Topic::Events, *person)).collect()
    }

    fn blocker(&self, person: &PubKey) -> Option<RestoreBlocker> {
        let Some(write_relays) = self.restores.write_relays.get(person) else {
            return Some(RestoreBlocker::NoWriteRelay);
        };
        let is_reachable = |url: &Url| {
            let upstream = self.upstreams.get(url);
            upstream
                .is_some_and(|upstream| upstream.is_planned && upstream.outage_reason().is_none())
        };
        if !write_relays.iter().any(is_reachable) {
            return Some(RestoreBlocker::Unreachable(self.describe_unread(write_relays)));
        }
        if self.settings.restore_anyway.ignores_unread() {
            return None;
        }
        let mut sources = write_relays.clone();
        sources.extend(self.settings.upstreams().iter().map(|address| address.url().into()));
        let unread = self.describe_unread(&sources);
        (!unread.is_empty()).then_some(RestoreBlocker::Unread(unread))
    }

    /// Formats each relay that was not fully read as "URL (reason)".
    fn describe_unread(&self, urls: &BTreeSet<Url>) -> Vec<String> {
        let describe = |url: &Url| match self.upstreams.get(url) {
            Some(upstream) if upstream.is_planned => {
                Some(format!("{} ({})", upstream.display_url(), self.why_unread(upstream)?))
            }
            _ => Some(format!("{url} (the lists name too many URLs)")),
        };
        urls.iter().filter_map(describe).collect()
    }

    fn why_unread<'u>(&self, upstream: &'u Upstream) -> Option<&'u str> {
        let why_unread = |(task, job): (&Task, &'u Job)| match task {
            // A lookup need not return deletions: they are also requested with the people's events.
            Task::Lookup if job.read_status() == ReadStatus::Done => None,
            Task::Collect if upstream.jobs.contains_key(&Task::Authors) => None,
            Task::Confirm if !self.must_confirm(upstream) => None,
            Task::Lookup | Task::Collect | Task::Authors | Task::Deletions | Task::Confirm => {
                job.why_unread()
            }
            Task::Context | Task::Restore => None,
        };
        upstream.outage_reason().or_else(|| upstream.jobs.iter().find_map(why_unread))
    }

    /// Whether a restore requires this relay's `Confirm` job to succeed. It is optional where the
    /// collector authenticates, since such a relay may reject anonymous clients.
    pub(super) fn must_confirm(&self, upstream: &Upstream) -> bool {
        self.settings.restore && !self.authenticates(upstream)
    }

    /// Returns the restore's filters if the withheld events need recounting, and clears that flag.
    pub(in crate::collector) fn take_recount_filters(&mut self) -> Option<Vec<Filter>> {
        let is_due = std::mem::take(&mut self.restores.is_count_due);
        is_due.then(|| self.filter_builder.restore_filters(&self.own_event_wants()))
    }

    pub(in crate::collector) fn set_withheld_events(&mut self, held: WithheldEvents) {
        self.restores.held = held;
    }

    /// Reports the people whose restore is blocked.
    pub(super) fn restore_failure(&self) -> Option<Finding> {
        let waiting = &self.restores.waiting;
        let (person, blocker) = waiting.first_key_value()?;
        let (why, advice) = match blocker {
            RestoreBlocker::NoWriteRelay => (
                "no relay list (kind 10002) names a write relay".to_owned(),
                "publish a relay list, or add a relay that has it with --from",
            ),
            RestoreBlocker::Unreachable(relays) => (
                format!("cannot connect to any write relay: {}", format_list(relays)),
                "run it again when one is back, or publish a list with other relays",
            ),
            RestoreBlocker::Unread(relays) => (
                format!(
                    "a deletion or a newer version may be on a relay that was not read: {}",
                    format_list(relays)
                ),
                "run it again when those relays can be read; --restore-anyway=unread restores \
                 without them, and may bring back what was deleted there",
            ),
        };
        let mut what = format!("nothing of {person} was restored, since {why}");
        if waiting.len() > 1 {
            what += &format!(" (and nothing of {} more)", waiting.len() - 1);
        }
        let count = waiting.len() as u64;
        Some(Finding::new(Cause::NotRestored, count, what, advice))
    }

    /// Reports the events that a restore withholds.
    pub(super) fn withheld_event_findings(&self) -> Vec<Finding> {
        let WithheldEvents { unconfirmed, unchecked_versions, withdrawn, .. } = &self.restores.held;
        let ids: Vec<_> =
            withdrawn.iter().take(WITHDRAWN_IDS_MAX).map(EventId::to_string).collect();
        let why_withdrawn = format!(
            "that no relay serves, and whose newer version may have been deleted or have expired: {}{}",
            ids.join(", "),
            if withdrawn.len() > ids.len() { " and more" } else { "" }
        );
        let notes = [
            (
                Cause::MaybeWithdrawn,
                withdrawn.len() as u64,
                why_withdrawn.as_str(),
                "--restore --dry-run lists them all; if they are still current, \
                 --restore-anyway=withdrawn sends them",
            ),
            (
                Cause::HeldBack,
                unconfirmed.len() as u64,
                "that no relay is known to have served without a login: such events may be from a \
                 members-only relay, one at a private address, an import or another copy",
                "--restore --dry-run lists them; if none is private, --restore-anyway=unconfirmed \
                 sends them to all write relays",
            ),
            (
                Cause::UncheckedVersions,
                unchecked_versions.len() as u64,
                "of replaceable kinds, since the filter would hide newer versions",
                "leave out until, ids and tags, or send them with --restore-anyway=unread, which may \
                 bring back outdated or deleted events",
            ),
        ];
        let mut findings = Vec::new();
        for (cause, count, why, advice) in notes.into_iter().filter(|(_, count, ..)| *count > 0) {
            let events = if count == 1 { "event" } else { "events" };
            let what = format!("the restore holds back {count} {events} {why}");
            findings.push(Finding::new(cause, count, what, advice));
        }
        findings
    }
}
