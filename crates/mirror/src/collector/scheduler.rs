//! Decides when to sync with each relay, and for which people. Sans-IO; times are Unix times.
//!
//! [`Scheduler::replan`] replans after changes, which is slow with thousands of relays.
//! [`Scheduler::actions`] starts, updates and stops sessions, and `results` handles their outcomes.

mod context;
mod people;
mod replan;
mod report;
mod restores;
mod results;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use zeolite_client::RelayAddress;
use zeolite_proto::{Filter, PubKey};

pub(super) use self::results::SessionResult;
use super::context::filters as context_filters;
use super::filter_builder::{Batches, DELETION_KINDS, FilterBuilder, Wants};
use super::job::{Job, SessionKind, Task};
use super::lists::Lists;
use super::people_stats::PeopleStats;
use super::planner::{Sources, Url};
use super::saved_state::CollectorState;
use super::upstream::Upstream;
use crate::machine::{Collection, Counts, Selection, SharedDelivery};
use crate::settings::{AuthAt, Settings};

/// Maximum URLs per host that connect or catch up concurrently, for listed and configured relays.
const LISTED_URLS_PER_HOST_MAX: usize = 2;
const CONFIGURED_URLS_PER_HOST_MAX: usize = 8;

pub(super) type JobId = (Url, Task);

/// One collector's share of the pool's resources.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionBudget {
    pub sockets: usize,
    /// Maximum relays that connect or catch up concurrently.
    pub catch_ups: usize,
}

#[derive(Debug)]
pub(super) enum Action {
    Start(Box<SessionStart>),
    /// Sends a live session a new filter selection and its version.
    Select(JobId, u64, Selection),
    Stop(JobId),
}

#[derive(Debug)]
pub(super) struct SessionStart {
    pub job: JobId,
    pub number: u32,
    pub address: RelayAddress,
    pub is_configured: bool,
    /// Whether a configured person lists the relay.
    pub is_own: bool,
    pub authenticates: bool,
    /// Whether events received in this session count as confirmed public.
    pub confirms: bool,
    pub is_live: bool,
    /// Whether this is the job's first sync in this run.
    pub is_first: bool,
    /// Whether to go straight to pagination, because NIP-77 is unsupported or unnecessary.
    pub skips_negentropy: bool,
    pub scope: SessionScope,
    pub delivery: SharedDelivery,
}

/// Which events a session transfers.
#[derive(Debug)]
pub(super) enum SessionScope {
    /// Events that match the configured filters.
    Filters,
    People(Selection),
    Restore(Vec<Filter>),
}

#[derive(Default)]
pub(super) struct Scheduler {
    settings: Settings,
    filter_builder: FilterBuilder,
    /// Seeds the jitter, so that schedules differ between relays and between processes.
    seed: u64,
    budget: SessionBudget,
    lists: Lists,
    sources: BTreeMap<PubKey, Sources>,
    people_stats: PeopleStats,
    upstreams: BTreeMap<Url, Upstream>,
    last_upstream_number: u32,
    /// Persistent state, except for relays in `upstreams`, which hold their own.
    saved_state: CollectorState,
    has_unsaved_state: bool,
    /// People whose list lookup has finished. `looking_up` has the rest, with their deadlines.
    looked_up: HashSet<PubKey>,
    looking_up: HashMap<PubKey, Option<Duration>>,
    /// Something has happened that may change the plan, or the choice of live relays.
    needs_plan: bool,
    planned_at: Duration,
    /// The part of the report that comes from the latest plan.
    totals: Collection,
    restores: restores::RestoreState,
    context: context::ContextSearch,
    /// Totals over all finished sessions.
    counts: Counts,
    /// When any relay last responded.
    last_response_at: Option<Duration>,
    has_caught_up: bool,
    local_failure: Option<String>,
}

impl Scheduler {
    pub(super) fn new(
        settings: Settings,
        login: Option<PubKey>,
        mut saved_state: CollectorState,
        seed: u64,
    ) -> Self {
        if settings.full {
            saved_state.reset_relay_history();
        }
        Self {
            filter_builder: FilterBuilder::new(&settings, login),
            settings,
            seed,
            saved_state,
            needs_plan: true,
            ..Self::default()
        }
    }

    /// Whether the initial sync has finished or failed at every relay.
    pub(super) fn has_caught_up(&self) -> bool {
        self.has_caught_up
    }

    /// Whether no session is catching up, so that only [`Self::replan`] can make progress.
    pub(super) fn is_waiting_for_replan(&self) -> bool {
        !self.upstreams.values().any(Upstream::is_catching_up)
    }

    fn has_people(&self) -> bool {
        !self.settings.people.is_empty()
    }

    fn authenticates(&self, upstream: &Upstream) -> bool {
        let is_wanted = match self.settings.auth_at {
            AuthAt::Named => upstream.route.is_configured,
            AuthAt::People => upstream.route.is_configured || upstream.route.is_own,
            AuthAt::All => true,
        };
        is_wanted && self.settings.auth_key_file.is_some()
    }

    /// Returns the state to save, if it has changed since the last call.
    pub(super) fn take_unsaved_state(&mut self, now: Duration) -> Option<CollectorState> {
        if !std::mem::take(&mut self.has_unsaved_state) {
            return None;
        }
        self.saved_state.forget_unused(now);
        let mut saved_state = self.saved_state.clone();
        for (url, upstream) in &self.upstreams {
            saved_state.put(url, upstream.saved_state.clone(), now);
        }
        Some(saved_state)
    }

    /// Whether planning is pending, or a selected task has unsynced work at an available relay.
    fn has_pending(&self, is_selected: impl Fn(Task) -> bool, now: Duration) -> bool {
        let has_pending_work = |upstream: &Upstream| {
            let mut jobs = upstream
                .jobs
                .iter()
                .filter(|(task, job)| is_selected(**task) && !job.is_throttled());
            jobs.any(|(_, job)| {
                job.has_pending_work() && (job.session.is_some() || upstream.may_connect(now))
            })
        };
        self.needs_plan
            || !self.looking_up.is_empty()
            || self.upstreams.values().any(has_pending_work)
    }

    fn has_any_pending(&self, now: Duration) -> bool {
        self.is_context_pending() || self.has_pending(|_| true, now)
    }

    /// Whether a one-shot run has finished. Call [`Self::replan`] first.
    pub(super) fn is_done(&self, now: Duration) -> bool {
        let is_idle = || !self.upstreams.values().any(Upstream::has_session);
        self.settings.is_one_shot()
            && (self.local_failure.is_some() || (is_idle() && !self.has_any_pending(now)))
    }

    /// Returns the actions that are due. A session starts only if `take_socket` grants it a socket.
    pub(super) fn actions(
        &mut self,
        now: Duration,
        take_socket: &mut dyn FnMut(&JobId, bool) -> bool,
    ) -> Vec<Action> {
        let mut actions = self.update_sessions();
        let mut sockets = self.upstreams.values().filter(|it| it.has_session()).count();
        let mut hosts: HashMap<String, usize> = HashMap::new();
        for upstream in self.upstreams.values().filter(|it| it.is_catching_up()) {
            *hosts.entry(upstream.host.clone()).or_default() += 1;
        }
        let mut catch_ups: usize = hosts.values().sum();
        for (job, kind) in self.due_jobs(now) {
            let upstream = &self.upstreams[&job.0];
            let needs_socket = !upstream.has_session();
            let adds_load = !upstream.is_catching_up();
            if (needs_socket && sockets >= self.budget.sockets)
                || (adds_load && catch_ups >= self.budget.catch_ups)
            {
                continue;
            }
            let host_max = if upstream.route.is_configured {
                CONFIGURED_URLS_PER_HOST_MAX
            } else {
                LISTED_URLS_PER_HOST_MAX
            };
            let host_sessions = hosts.entry(upstream.host.clone()).or_default();
            if (adds_load && *host_sessions >= host_max)
                || !take_socket(&job, self.authenticates(upstream))
            {
                continue;
            }
            *host_sessions += usize::from(adds_load);
            catch_ups += usize::from(adds_load);
            sockets += usize::from(needs_socket);
            actions.push(Action::Start(Box::new(self.start(job, kind))));
        }
        actions
    }

    /// Sends changed filters to live sessions, and stops sessions that are not needed.
    fn update_sessions(&mut self) -> Vec<Action> {
        let has_people = self.has_people();
        let mut actions = Vec::new();
        for (url, upstream) in &mut self.upstreams {
            for (task, job) in &mut upstream.jobs {
                let Job { wants, added, live, has_filter_changes, session: Some(session), .. } =
                    job
                else {
                    continue;
                };
                let id = (Url::clone(url), *task);
                let is_live = session.kind == SessionKind::Live;
                // A live session that has become unnecessary finishes its catch-up before it stops.
                let has_wants = !has_people || !wants.is_empty();
                let is_surplus = is_live && (live.is_none() || !has_wants) && session.has_caught_up;
                let is_barred =
                    upstream.route.forbidden.is_some() || (*task == Task::Restore && !has_wants);
                if session.is_stopping {
                    continue;
                } else if is_surplus || is_barred || !upstream.is_assigned {
                    session.is_stopping = true;
                    actions.push(Action::Stop(id));
                } else if is_live && has_people && has_wants && std::mem::take(has_filter_changes) {
                    let followed = live.clone().unwrap_or_default();
                    let batches = &mut upstream.saved_state.batches;
                    let selection =
                        self.filter_builder.build_selection(batches, wants, wants, &followed);
                    self.has_unsaved_state = true;
                    session.pending.append(added);
                    session.version += 1;
                    session.has_caught_up = false;
                    actions.push(Action::Select(id, session.version, selection));
                }
            }
        }
        actions
    }

    /// The jobs that should begin, the most urgent first.
    fn due_jobs(&self, now: Duration) -> Vec<(JobId, SessionKind)> {
        // Wait for collection to finish, since it confirms most events as a side effect.
        let may_confirm = !self.has_pending(Task::is_collection, now);
        // A restore must know the deletions and the newer versions that other relays have.
        let may_restore = self.settings.restore && !self.has_pending(Task::precedes_restore, now);
        let mut due = Vec::new();
        for (url, upstream) in self.upstreams.iter().filter(|(_, it)| it.may_connect(now)) {
            for (task, job) in &upstream.jobs {
                let Some(kind) = job.due_session(now) else { continue };
                let is_barred = (*task == Task::Restore && !may_restore)
                    || (matches!(task, Task::Deletions | Task::Confirm) && !may_confirm)
                    || (self.settings.live_only && kind != SessionKind::Live);
                if !is_barred {
                    let has_failed = upstream.saved_state.failure.is_some();
                    let rank = (*task, kind, job.due_at, has_failed, Reverse(job.wants.len()));
                    due.push((rank, (Url::clone(url), *task), kind));
                }
            }
        }
        due.sort_by_key(|(rank, ..)| *rank);
        due.into_iter().map(|(_, job, kind)| (job, kind)).collect()
    }

    fn start(&mut self, id: JobId, kind: SessionKind) -> SessionStart {
        let has_people = self.has_people();
        // `Confirm` never authenticates. It is brief, so its extra socket is not budgeted.
        let authenticates = id.1 != Task::Confirm && self.authenticates(&self.upstreams[&id.0]);
        let upstream = self.upstreams.get_mut(&id.0).expect("a due job has an upstream");
        let job = upstream.jobs.get_mut(&id.1).expect("a due job exists");
        let wants = &job.wants;
        let nothing = Wants::new();
        let exactly = |exact| SessionScope::People(Selection { exact, ..Selection::default() });
        let scope = match id.1 {
            _ if !has_people => SessionScope::Filters,
            Task::Restore => SessionScope::Restore(self.filter_builder.restore_filters(wants)),
            Task::Deletions => {
                let all = Filter::new().authors(wants.iter().map(|(_, person)| person));
                exactly(vec![if upstream.rejects_deletion_filter {
                    all
                } else {
                    all.kinds(DELETION_KINDS)
                }])
            }
            Task::Context => {
                let route = self.context.routes.get(&id.0);
                exactly(context_filters(route.map_or(&[], |(_, targets)| targets)))
            }
            Task::Authors | Task::Confirm => {
                // Use temporary batches: the saved ones cover everyone collected from this relay.
                let batches = &mut Batches::default();
                SessionScope::People(
                    self.filter_builder.build_selection(batches, wants, wants, &nothing),
                )
            }
            Task::Lookup | Task::Collect => {
                let due = if kind == SessionKind::Incremental { &job.added } else { wants };
                let live =
                    job.live.as_ref().filter(|_| kind == SessionKind::Live).unwrap_or(&nothing);
                self.has_unsaved_state = true;
                self.context.ended_at = None;
                let batches = &mut upstream.saved_state.batches;
                SessionScope::People(self.filter_builder.build_selection(batches, wants, due, live))
            }
        };
        job.begin_session(kind);
        SessionStart {
            number: upstream.number,
            address: upstream.route.address.clone(),
            is_configured: upstream.route.is_configured,
            is_own: upstream.route.is_own,
            authenticates,
            // Some private relays leak live events, so only a query proves an event public.
            confirms: upstream.route.looks_public && !authenticates && kind != SessionKind::Live,
            is_live: kind == SessionKind::Live,
            is_first: job.result.is_none(),
            skips_negentropy: match id.1 {
                // The ids are known, so there is nothing to compare.
                Task::Context => true,
                Task::Deletions | Task::Restore => upstream.method == Some("req"),
                _ => false,
            },
            scope,
            delivery: upstream.delivery.clone(),
            job: id,
        }
    }
}
