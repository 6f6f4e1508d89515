//! Aggregates the upstreams' progress and results into the collector's report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::Scheduler;
use super::people::{PeopleReports, format_list};
use crate::collector::job::{Job, ReadStatus, Task};
use crate::collector::upstream::Upstream;
use crate::machine::{Cause, Collection, End, Fact, Finding, Phase, Progress, Verdict};

impl Scheduler {
    fn assigned_upstreams(&self) -> impl Iterator<Item = &Upstream> {
        self.upstreams.values().filter(|upstream| upstream.is_assigned)
    }

    /// Sums the progress of all sessions. Leaves `Progress::collection` unset.
    pub(in crate::collector) fn progress(&self) -> Progress {
        let mut progress = Progress { counts: self.counts.clone(), ..Progress::default() };
        let jobs = self.upstreams.values().flat_map(|upstream| upstream.jobs.values());
        for session in jobs.filter_map(|job| job.session.as_ref()) {
            progress.counts.add(&session.progress.counts);
            progress.need_waiting += session.progress.need_waiting;
            progress.have_waiting += session.progress.have_waiting;
            if session.progress.is_throttled() && session.progress.time_left >= progress.time_left {
                progress.time_left = session.progress.time_left;
                progress.trouble.clone_from(&session.progress.trouble);
            }
        }
        let is_up = |it: &Upstream| it.has_answered && it.saved_state.failure.is_none();
        // In a cluster, other nodes may be responsible for all reachable hosts.
        let is_connected = self.assigned_upstreams().any(is_up)
            || self.assigned_upstreams().count() < self.upstreams.len();
        progress.phase = if !is_connected {
            Phase::Connecting
        } else if self.has_caught_up && !self.settings.is_one_shot() {
            Phase::Live
        } else {
            Phase::CatchUp
        };
        progress.trouble = self.upstream_connect_error().or(progress.trouble);
        progress.findings = self.verdict().findings;
        progress
    }

    /// Success requires reading every configured upstream, and one write relay of each configured
    /// person. A restore must also have run for each of them.
    fn verdict(&self) -> Verdict {
        let mut findings = self.findings_of_people(&self.people_reports());
        findings.extend(self.restore_failure());
        findings.extend(self.restores.undelivered_finding.clone());
        let mut facts: Vec<Fact> = findings.into_iter().map(Fact::Missing).collect();
        facts.extend(self.facts_of_relays());
        facts.extend(self.unresponsive_relays().map(Fact::Missing));
        facts.extend(self.withheld_event_findings().into_iter().map(Fact::Missing));
        facts.extend(self.local_failure.clone().map(|why| Fact::Ended(End::LocalFailed(why))));
        if !self.assigned_upstreams().any(|upstream| upstream.has_answered) {
            let why = self.upstream_connect_error().unwrap_or_default();
            facts.push(Fact::Ended(End::Unreachable(format!("no relay has answered; {why}"))));
        }
        Verdict::conclude(&self.settings, facts)
    }

    /// Why this relay fails the run: it is configured but unreadable, or a restore to it failed.
    fn why_failing<'u>(&self, upstream: &'u Upstream) -> Option<&'u str> {
        let is_once = self.settings.is_one_shot();
        match upstream.jobs.get(&Task::Restore).map(Job::read_status) {
            Some(ReadStatus::Failed(why))
                if upstream.has_answered && (is_once || upstream.route.is_configured) =>
            {
                Some(why)
            }
            _ => upstream.why_unread(is_once),
        }
    }

    /// Reports the failing relays that no other finding explains.
    fn unresponsive_relays(&self) -> Option<Finding> {
        let is_unexplained = |upstream: &&Upstream| {
            let mut findings = upstream.reported_jobs().flat_map(Job::findings);
            !findings.any(|finding| finding.is_failure)
        };
        let describe = |upstream: &Upstream| {
            Some(format!("{} ({})", upstream.display_url(), self.why_failing(upstream)?))
        };
        let relays: Vec<String> =
            self.assigned_upstreams().filter(is_unexplained).filter_map(describe).collect();
        if relays.is_empty() {
            return None;
        }
        let what = format!("{} could not be read", format_list(&relays));
        let advice = "check the URL and run it again when the relay is back, or leave it out";
        Some(Finding::new(Cause::RelayUnread, relays.len() as u64, what, advice))
    }

    /// The first connection error of a configured upstream. The text identifies the relay.
    fn upstream_connect_error(&self) -> Option<String> {
        let named = self.assigned_upstreams().filter(|upstream| upstream.route.is_configured);
        let failures = named.filter_map(|upstream| upstream.saved_state.failure.as_ref());
        failures.filter(|failure| failure.retry_at > 0).map(|it| it.reason.clone()).next()
    }

    /// Merges findings by cause. Listed relays fail routinely, so the run can do without them.
    fn facts_of_relays(&self) -> Vec<Fact> {
        let mut merged: BTreeMap<(Reverse<bool>, Cause), (Finding, u64)> = BTreeMap::new();
        for upstream in self.assigned_upstreams() {
            let mut counted = Vec::new();
            let is_failing = self.why_failing(upstream).is_some();
            let findings = upstream.reported_jobs().flat_map(Job::findings);
            // Only the inboxes of the configured people are reported, by `findings_of_people`.
            for finding in findings.filter(|finding| finding.cause != Cause::InboxUnread) {
                let is_required = match finding.cause {
                    Cause::LocalFailure => true,
                    Cause::PrivateUnread => upstream.route.is_configured || upstream.route.is_own,
                    _ => is_failing && finding.is_failure,
                };
                let key = (Reverse(is_required), finding.cause);
                let (sum, relays) = merged.entry(key).or_insert_with(|| {
                    let what = format!("{}: {}", upstream.display_url(), finding.what);
                    let advice = self.advice(finding, upstream);
                    (Finding { count: 0, what, advice, ..finding.clone() }, 0)
                });
                sum.count += finding.count;
                *relays += u64::from(!counted.contains(&key));
                counted.push(key);
            }
        }
        let facts = merged.into_iter().map(|((Reverse(is_required), _), (mut finding, relays))| {
            match relays - 1 {
                0 => {}
                1 => finding.what += " (and at 1 more relay)",
                more => finding.what += &format!(" (and at {more} more relays)"),
            }
            if is_required { Fact::Missing(finding) } else { Fact::Optional(finding) }
        });
        facts.collect()
    }

    fn advice(&self, finding: &Finding, upstream: &Upstream) -> &'static str {
        match finding.cause {
            Cause::Login | Cause::PrivateKinds | Cause::PrivateUnread
                if self.has_people() && !self.authenticates(upstream) =>
            {
                "where the relay supports authentication, add --auth-key-file and --auth-at people"
            }
            _ => finding.advice,
        }
    }

    /// Builds the per-relay and per-person report. `single_copies` is keyed by `Upstream::number`.
    pub(in crate::collector) fn collection(
        &self,
        single_copies: Option<&HashMap<u32, u64>>,
    ) -> Collection {
        let report = |upstream: &Upstream| {
            let mut report = upstream.report(self.settings.is_one_shot());
            let copies = single_copies.and_then(|copies| copies.get(&upstream.number));
            report.single_copies = copies.copied().unwrap_or(0);
            report.restore = self.restore_report(upstream);
            if self.settings.dry_run {
                report.would_send = upstream.delivery.lock().unsent();
            }
            report
        };
        let mut upstreams: Vec<_> = self.assigned_upstreams().map(report).collect();
        upstreams.sort_by_key(|report| (!report.is_named, Reverse(report.people)));
        let PeopleReports { named, follows_read, unread_follows } = self.people_reports();
        let held = &self.restores.held;
        let held_back =
            [&held.unconfirmed[..], &held.unchecked_versions, &held.shrunk_lists, &held.withdrawn];
        Collection {
            held_back: held_back.iter().map(|ids| ids.len() as u64).sum(),
            held_back_ids: if self.settings.dry_run { held_back.concat() } else { Vec::new() },
            kept_private: held.private,
            named_people: named,
            follows_read,
            unread_follows,
            context_stored: self.context.stored,
            context_missing: self.context.missing_notes,
            upstreams_elsewhere: (self.upstreams.len() - upstreams.len()) as u64,
            upstreams,
            sockets: self.upstreams.values().filter(|it| it.has_session()).count() as u64,
            single_copies: single_copies.map(|copies| copies.values().sum()),
            ..self.totals.clone()
        }
    }

    /// The result of a finished run.
    pub(in crate::collector) fn end(&self) -> End {
        self.verdict().end
    }
}
