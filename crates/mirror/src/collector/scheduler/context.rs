//! Schedules the search for notes and profiles that collected events refer to.
//!
//! A search starts once the people's events are collected. Each round queries more relays for
//! whatever is still missing, until no relay is left to try.

use std::time::Duration;

use super::Scheduler;
use super::replan::SchedulerView;
use crate::collector::context::{ContextTarget, MissingTarget};
use crate::collector::filter_builder::Wants;
use crate::collector::job::{Job, Task};
use crate::collector::planner::{ContextRoutes, QueriedRelays, route_context};

/// The interval between searches in a continuous run.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// How often a search also looks for the requests that remove the context that is already stored.
const REMOVAL_SEARCH_INTERVAL_S: u64 = 7 * 24 * 3600;

#[derive(Debug, Default)]
pub(super) struct ContextSearch {
    /// The relays queried in the current round.
    pub routes: ContextRoutes,
    queried: QueriedRelays,
    seeks_removals: bool,
    /// When the latest search ended. `None` while a search is pending or running.
    pub ended_at: Option<Duration>,
    pub stored: u64,
    pub missing_notes: u64,
}

impl Scheduler {
    /// Whether a context search must still finish before the collector counts as caught up.
    pub(super) fn is_context_pending(&self) -> bool {
        self.settings.context && self.context.ended_at.is_none()
    }

    pub(in crate::collector) fn is_context_due(&self, now: Duration) -> bool {
        let is_due = |ended_at| !self.settings.is_one_shot() && now >= ended_at + SEARCH_INTERVAL;
        self.settings.context
            && self.context.ended_at.is_none_or(is_due)
            && !self.has_pending(|task| task.is_collection() || task == Task::Context, now)
    }

    /// Whether the next round begins a search that must include removal requests.
    pub(in crate::collector) fn is_context_removal_due(&self, now: Duration) -> bool {
        self.context.routes.is_empty()
            && self.saved_state.context_checked_at.abs_diff(now.as_secs())
                >= REMOVAL_SEARCH_INTERVAL_S
    }

    /// Starts the next search round. Returns false if no relay is left to query.
    pub(in crate::collector) fn search_context(
        &mut self,
        missing: &[MissingTarget],
        now: Duration,
    ) -> bool {
        self.context.seeks_removals |= self.is_context_removal_due(now);
        let mut queried = std::mem::take(&mut self.context.queried);
        for upstream in self.upstreams.values_mut() {
            queried.add_planned(&upstream.route.address);
            upstream.set_job(Task::Context, Wants::new());
        }
        let known = SchedulerView { scheduler: self, now };
        let routes = route_context(&self.settings, &self.lists, &known, missing, &mut queried);
        let has_round = !routes.is_empty();
        let had_round = !std::mem::replace(&mut self.context.routes, routes).is_empty();
        if has_round || had_round {
            self.plan(now);
        }
        for url in self.context.routes.keys() {
            let upstream =
                self.upstreams.get_mut(url).expect("the plan has the relays of the round");
            upstream.jobs.insert(Task::Context, Job::default());
        }
        if has_round {
            self.context.queried = queried;
            self.context.ended_at = None;
        } else {
            let notes = missing.iter().filter(|missing| {
                matches!(missing.target, ContextTarget::Note(_) | ContextTarget::Addressable(_))
            });
            self.context.missing_notes += notes.count() as u64;
            self.context.ended_at = Some(now);
            if std::mem::take(&mut self.context.seeks_removals) {
                self.saved_state.context_checked_at = now.as_secs();
                self.has_unsaved_state = true;
            }
        }
        has_round
    }
}
