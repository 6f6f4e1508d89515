//! The progress and the result of a collector, from those of its upstreams.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::Scheduler;
use crate::collector::upstream::Upstream;
use crate::machine::{Cause, Collection, End, Finding, Phase, Progress, UpstreamState};

/// The numbers of the latest plan.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub people: u64,
    pub people_without_list: u64,
    pub people_not_live: u64,
    pub urls_left_out: u64,
}

impl Scheduler {
    fn ours(&self) -> impl Iterator<Item = &Upstream> {
        self.upstreams.values().filter(|upstream| upstream.is_ours)
    }

    /// The sums of all visits, without a collection.
    pub(in crate::collector) fn progress(&self) -> Progress {
        let mut progress = Progress { counts: self.counts.clone(), ..Progress::default() };
        let jobs = self.upstreams.values().flat_map(|upstream| upstream.jobs.values());
        for visit in jobs.filter_map(|job| job.visit.as_ref()) {
            progress.counts.add(&visit.progress.counts);
            progress.need_waiting += visit.progress.need_waiting;
            progress.have_waiting += visit.progress.have_waiting;
        }
        let is_up = |it: &Upstream| it.has_answered && it.notes.failure.is_none();
        // A node of a cluster may have no host to call.
        let is_connected = self.ours().any(is_up) || self.ours().count() < self.upstreams.len();
        progress.phase = if !is_connected {
            Phase::Connecting
        } else if self.has_caught_up && !self.settings.is_bounded() {
            Phase::Live
        } else {
            Phase::CatchUp
        };
        progress.trouble = self.named_failure();
        progress.findings.extend(self.restore_failure());
        progress.findings.extend(self.findings());
        progress.findings.extend(self.restore_notes());
        progress
    }

    /// Why a named upstream cannot be called. The reason names it.
    fn named_failure(&self) -> Option<String> {
        let named = self.ours().filter(|upstream| upstream.is_named);
        let failures = named.filter_map(|upstream| upstream.notes.failure.as_ref());
        failures.filter(|failure| failure.retry_at > 0).map(|it| it.reason.clone()).next()
    }

    /// One finding for each cause. Some relay in somebody's list is always at fault, so a collector that
    /// stays is incomplete only by its named upstreams and by its store.
    fn findings(&self) -> Vec<Finding> {
        let mut merged: BTreeMap<(Reverse<bool>, Cause), (Finding, u64)> = BTreeMap::new();
        for upstream in self.ours() {
            let mut counted = Vec::new();
            for finding in upstream.reported_jobs().flat_map(|job| job.findings()) {
                let is_grave = upstream.is_named
                    || self.settings.is_bounded()
                    || finding.cause == Cause::LocalFailure;
                let is_failure = finding.is_failure && is_grave;
                let key = (Reverse(is_failure), finding.cause);
                let (sum, relays) = merged.entry(key).or_insert_with(|| {
                    let what = format!("{}: {}", upstream.shown(), finding.what);
                    let advice = self.advice(finding, upstream);
                    (Finding { is_failure, count: 0, what, advice, ..finding.clone() }, 0)
                });
                sum.count += finding.count;
                *relays += u64::from(!counted.contains(&key));
                counted.push(key);
            }
        }
        let findings = merged.into_values().map(|(mut finding, relays)| {
            match relays - 1 {
                0 => {}
                1 => finding.what += " (and at 1 more relay)",
                more => finding.what += &format!(" (and at {more} more relays)"),
            }
            finding
        });
        findings.collect()
    }

    fn advice(&self, finding: &Finding, upstream: &Upstream) -> &'static str {
        match finding.cause {
            Cause::Login | Cause::PrivateKinds | Cause::Withheld
                if self.has_people() && !self.logs_in(upstream) =>
            {
                "a login shows its key's private messages: add --auth-key-file and --auth-at people"
            }
            _ => finding.advice,
        }
    }

    /// `single_copies` are by the numbers of the upstreams.
    pub(in crate::collector) fn collection(
        &self,
        single_copies: Option<&HashMap<u32, u64>>,
    ) -> Collection {
        let report = |upstream: &Upstream| {
            let mut report = upstream.report(self.settings.is_bounded());
            let copies = single_copies.and_then(|copies| copies.get(&upstream.number));
            report.single_copies = copies.copied().unwrap_or(0);
            report
        };
        let mut upstreams: Vec<_> = self.ours().map(report).collect();
        upstreams.sort_by_key(|report| (!report.is_named, Reverse(report.people)));
        let Totals { people, people_without_list, people_not_live, urls_left_out } = self.totals;
        let held = &self.restores.held;
        let held_back = [&held.unconfirmed[..], &held.unchecked_versions];
        Collection {
            held_back: held_back.iter().map(|ids| ids.len() as u64).sum(),
            held_back_ids: if self.settings.dry_run { held_back.concat() } else { Vec::new() },
            kept_private: held.private,
            people,
            people_without_list,
            people_not_live,
            urls_left_out,
            upstreams_elsewhere: (self.upstreams.len() - upstreams.len()) as u64,
            upstreams,
            sockets: self.upstreams.values().filter(|it| it.is_visited()).count() as u64,
            single_copies: single_copies.map(|copies| copies.values().sum()),
            ..Collection::default()
        }
    }

    /// The result of a run that is done: it is complete if every relay that has answered was read
    /// completely, and one has. A relay that was to get events must have answered, and a restore must
    /// have been made for each person.
    pub(in crate::collector) fn end(&self) -> End {
        if let Some(why) = &self.local_failure {
            return End::LocalFailed(why.clone());
        }
        let has_any_answered = self.ours().any(|upstream| upstream.has_answered);
        if has_any_answered && let Some(failure) = self.restore_failure() {
            return End::Incomplete(failure.what);
        }
        let needs_all = has_any_answered && self.settings.dir.is_up();
        let is_incomplete = |upstream: &&Upstream| match upstream.state().0 {
            _ if !upstream.is_planned => false,
            UpstreamState::Complete | UpstreamState::Live => false,
            UpstreamState::Behind => true,
            UpstreamState::Refused | UpstreamState::Dead => upstream.has_answered || needs_all,
        };
        let incomplete: Vec<&Upstream> = self.ours().filter(is_incomplete).collect();
        if let Some(first) = incomplete.first() {
            let why = format!("{}: {}", first.shown(), first.state().1.unwrap_or_default());
            return End::Incomplete(match incomplete.len() {
                1 => why,
                relays => format!("{relays} relays were not read completely, such as {why}"),
            });
        }
        if !has_any_answered {
            let why = self.named_failure().unwrap_or_default();
            return End::Unreachable(format!("no relay has answered; {why}"));
        }
        if self.settings.dry_run { End::DryRun } else { End::Converged }
    }
}
