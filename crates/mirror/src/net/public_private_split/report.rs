//! Merges the progress and the results of the lanes into those of one mirror.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::filters::Lane;
use crate::machine::{End, Fact, Finding, Phase, Progress, Summary, Verdict};
use crate::net::worker::{CaughtUp, WorkerResult};
use crate::settings::Settings;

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
        for state in self.lanes.values() {
            let progress = state.progress.borrow().clone();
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
            for finding in progress.findings {
                let key = |it: &Finding| (it.cause, it.is_failure);
                match sum.findings.iter_mut().find(|it| key(it) == key(&finding)) {
                    Some(earlier) => earlier.count += finding.count,
                    None => sum.findings.push(finding),
                }
            }
            sum.trouble = sum.trouble.or(progress.trouble);
        }
        sum.findings.sort_by_key(|finding| !finding.is_failure);
        sum
    }

    pub(super) fn ended(&self, settings: &Settings) -> WorkerResult {
        let results = || self.lanes.values().filter_map(|state| state.ended.as_ref());
        let ends = self.lanes.values().map(|state| match &state.ended {
            Some(ended) => Fact::Ended(ended.summary.end.clone()),
            None => Fact::Ended(End::Stopped),
        });
        let end = Verdict::conclude(settings, ends).end;
        let summary = Summary { end, counts: self.progress().counts };
        WorkerResult { summary, has_answered: results().any(|ended| ended.has_answered) }
    }
}
