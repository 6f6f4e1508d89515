//! Merges the progress and the results of the lanes into those of one mirror.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::filters::Lane;
use crate::machine::{Cause, End, Finding, Phase, Progress, Summary};
use crate::net::worker::{CaughtUp, WorkerResult};

const MEMBERS_ONLY: &str = "events that the upstream serves only after authentication are left out, \
    because anyone could read them here; private messages are still copied";

const PUBLIC_ONLY: &str = "anyone can read this relay, so the key is used to download only private \
    kinds, such as direct messages; any other events that require authentication are left out";

const ADVICE: &str = "to copy them, make this relay private with auth.members_only = true; \
    auth.republish = true would publish them instead";

pub(super) struct LaneState {
    progress: watch::Receiver<Progress>,
    pub caught_up: Option<CaughtUp>,
    pub ended: Option<WorkerResult>,
}

impl LaneState {
    pub(super) fn new(progress: watch::Receiver<Progress>) -> Self {
        Self { progress, caught_up: None, ended: None }
    }
}

#[derive(Default)]
pub(super) struct MergedReport {
    pub lanes: BTreeMap<Lane, LaneState>,
}

impl MergedReport {
    pub(super) fn lane(&mut self, lane: Lane) -> &mut LaneState {
        self.lanes.get_mut(&lane).expect("only a lane that was started reports")
    }

    pub(super) fn has_ended_lane(&self) -> bool {
        self.lanes.values().any(|state| state.ended.is_some())
    }

    /// `None` until all running lanes have caught up with the same selection.
    pub(super) fn caught_up(&self) -> Option<CaughtUp> {
        let mut running = self.lanes.values().filter(|state| state.ended.is_none());
        let first = running.next()?.caught_up?;
        let is_level = |it: &LaneState| it.caught_up.is_some_and(|it| it.version == first.version);
        running.all(is_level).then_some(first)
    }

    pub(super) fn progress(&self) -> Progress {
        let mut sum = Progress { phase: Phase::Finished, ..Progress::default() };
        for (lane, state) in &self.lanes {
            let mut progress = state.progress.borrow().clone();
            if (progress.phase as u8) < (sum.phase as u8) {
                sum.phase = progress.phase;
            }
            // Use the maximum, not the sum: a count above one is reported as a reconnection.
            let connections = sum.counts.connections.max(progress.counts.connections);
            sum.counts.add(&progress.counts);
            sum.counts.connections = connections;
            sum.need_waiting += progress.need_waiting;
            sum.have_waiting += progress.have_waiting;
            sum.method = sum.method.or(progress.method);
            sum.time_left = sum.time_left.max(progress.time_left);
            for finding in
                progress.findings.into_iter().filter_map(|it| self.translate_finding(*lane, it))
            {
                if finding.cause == Cause::MembersOnly && progress.phase != Phase::Connecting {
                    // The anonymous lane's message would wrongly claim that no key is configured.
                    progress.trouble = None;
                }
                match sum.findings.iter_mut().find(|it| it.cause == finding.cause) {
                    Some(earlier) => earlier.count += finding.count,
                    None => sum.findings.push(finding),
                }
            }
            sum.trouble = sum.trouble.or(progress.trouble);
        }
        // An upstream may also hide events without saying so.
        let is_explained = sum.findings.iter().any(|it| it.cause == Cause::MembersOnly);
        if self.lanes.contains_key(&Lane::Public) && !is_explained {
            sum.findings.push(Finding::new(
                Cause::PublicOnly,
                false,
                1,
                PUBLIC_ONLY.into(),
                ADVICE,
            ));
        }
        sum.findings.sort_by_key(|finding| !finding.is_failure);
        sum
    }

    /// What a lane's finding means for the whole mirror. `None` if another lane makes up for it.
    fn translate_finding(&self, lane: Lane, finding: Finding) -> Option<Finding> {
        match (lane, finding.cause) {
            (Lane::Public, Cause::Login) => {
                Some(Finding::new(Cause::MembersOnly, true, 1, MEMBERS_ONLY.into(), ADVICE))
            }
            (Lane::Public, Cause::PrivateKinds) if self.lanes.contains_key(&Lane::Private) => None,
            (Lane::Private, Cause::NothingShown) => None,
            (Lane::Private, Cause::NotLive) => {
                Some(Finding { cause: Cause::PrivateKinds, is_failure: false, ..finding })
            }
            _ => Some(finding),
        }
    }

    /// The most serious result of any lane.
    pub(super) fn ended(&self) -> WorkerResult {
        let results = || self.lanes.values().filter_map(|state| state.ended.as_ref());
        let worst = results().map(|ended| &ended.summary.end).min_by_key(|end| match end {
            End::LocalFailed(_) => 0,
            _ if !end.is_success() => 1,
            End::Stopped => 2,
            _ => 3,
        });
        let end = match worst {
            Some(End::AuthRequired(_)) => End::Incomplete(MEMBERS_ONLY.to_owned()),
            Some(end) => end.clone(),
            None => End::Stopped,
        };
        let summary = Summary { end, counts: self.progress().counts };
        WorkerResult { summary, has_answered: results().any(|ended| ended.has_answered) }
    }
}
