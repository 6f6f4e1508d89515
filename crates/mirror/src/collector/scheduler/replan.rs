//! Replanning: finishes list lookups, assigns people to relays, and chooses the live relays.

use std::borrow::Cow;
use std::collections::HashSet;
use std::time::Duration;

use zeolite_proto::PubKey;

use super::{Scheduler, SessionBudget};
use crate::collector::filter_builder::{Topic, Wants, count_people};
use crate::collector::job::{Job, ReadStatus, Task};
use crate::collector::lists::Lists;
use crate::collector::live_relays::{self, Candidate};
use crate::collector::planner::{self, RelayStatus, Route, Url};
use crate::collector::saved_state::{Failure, FailureKind};
use crate::collector::upstream::Upstream;
use crate::machine::{Cause, short_hash};

/// How long a list lookup waits for other upstreams or cluster nodes after the first response.
const LOOKUP_GRACE: Duration = Duration::from_secs(15);

/// Replan at least this often, because redirects and live-subscription backoffs expire.
const PLAN_AGE_MAX: Duration = Duration::from_secs(600);

/// One in this many sockets is reserved for polling the relays that are not live.
const POLLING_SOCKETS_DIVISOR: usize = 4;

pub(super) struct SchedulerView<'a> {
    pub scheduler: &'a Scheduler,
    pub now: Duration,
}

impl SchedulerView<'_> {
    fn failure(&self, url: &str) -> Option<&Failure> {
        let Scheduler { upstreams, saved_state, .. } = self.scheduler;
        upstreams
            .get(url)
            .map(|it| &it.saved_state)
            .or_else(|| saved_state.get(url))?
            .failure
            .as_ref()
    }
}

impl RelayStatus for SchedulerView<'_> {
    fn is_looked_up(&self, person: &PubKey) -> bool {
        self.scheduler.looked_up.contains(person)
    }

    fn is_down(&self, url: &str) -> bool {
        let upstream = self.scheduler.upstreams.get(url);
        upstream.map_or_else(|| self.failure(url).is_some(), Upstream::is_down)
    }

    fn may_query(&self, url: &str) -> bool {
        match self.scheduler.upstreams.get(url) {
            Some(upstream) => {
                upstream.outage_reason().is_none()
                    && (upstream.route.is_configured || !upstream.is_down())
            }
            None => self.failure(url).is_none_or(|failure| self.now.as_secs() >= failure.retry_at),
        }
    }

    fn has_read_former(&self, url: &str, person: &PubKey) -> bool {
        let key = self.scheduler.former_relay_key(url, person);
        self.scheduler.saved_state.former_read_at.contains_key(&key)
    }

    fn moved_to(&self, url: &str) -> Option<&str> {
        let is_recent = |failure: &&Failure| self.now.as_secs() < failure.retry_at;
        match &self.failure(url).filter(is_recent)?.fault {
            FailureKind::Moved(target) => Some(target),
            _ => None,
        }
    }
}

impl Scheduler {
    /// Replans if anything has changed. Pass `lists` if they changed; they must have been read
    /// after the latest session result was recorded. `is_assigned` selects the hosts that this node
    /// handles.
    pub(in crate::collector) fn replan(
        &mut self,
        now: Duration,
        lists: Option<Lists>,
        budget: SessionBudget,
        is_assigned: &dyn Fn(&str) -> bool,
    ) {
        self.needs_plan |= std::mem::replace(&mut self.budget, budget) != budget;
        self.needs_plan |= now >= self.planned_at + PLAN_AGE_MAX;
        self.end_lookups(now);
        self.retire_former_relays(now);
        self.needs_plan |= self.saved_state.expire_former_reads(now);
        if let Some(lists) = lists.filter(|lists| *lists != self.lists) {
            self.set_lists(lists);
        }
        if self.needs_plan {
            self.plan(now);
        }
        for upstream in self.upstreams.values_mut() {
            // To restore, read the source relays here even if another cluster node owns them.
            let is_source = upstream.route.is_configured || !upstream.route.restores.is_empty();
            let is_assigned = is_assigned(&upstream.host) || (self.settings.restore && is_source);
            self.needs_plan |=
                std::mem::replace(&mut upstream.is_assigned, is_assigned) != is_assigned;
            upstream.update_authors_fallback();
        }
        if std::mem::take(&mut self.needs_plan) && !self.settings.is_one_shot() {
            self.choose_live(now);
        }
        self.schedule_restores(now);
        self.has_caught_up |= self.settings.live_only || !self.has_any_pending(now);
    }

    /// Rereads the former relays if the store has lost events, or may accept more, since they were read.
    pub(in crate::collector) fn set_store_revision(&mut self, revision: String) {
        self.needs_plan |= self.saved_state.set_store_revision(revision);
    }

    fn set_lists(&mut self, lists: Lists) {
        self.looked_up.retain(|person| lists.everybody.contains_key(person));
        self.looking_up.retain(|person, _| lists.everybody.contains_key(person));
        for person in lists.everybody.keys().filter(|it| !self.looked_up.contains(it)) {
            self.looking_up.entry(*person).or_default();
        }
        self.lists = lists;
        self.needs_plan = true;
    }

    /// Finishes each person's list lookup once the configured upstreams have responded or failed.
    fn end_lookups(&mut self, now: Duration) {
        if self.looking_up.is_empty() {
            return;
        }
        let named = || self.upstreams.values().filter(|it| it.route.is_configured);
        let is_shared = named().any(|upstream| !upstream.is_assigned);
        let callable = named().filter(|upstream| upstream.may_connect(now));
        let lookups: Vec<&Job> = callable.filter_map(|it| it.jobs.get(&Task::Lookup)).collect();
        let ended = self.looking_up.extract_if(|person, deadline| {
            let want = (Topic::Lists, *person);
            let open = lookups.iter().filter(|job| job.is_pending(&want)).count();
            if open < lookups.len() || lookups.is_empty() {
                deadline.get_or_insert(now + LOOKUP_GRACE);
            }
            // If a follow's relay list is stored, assume that another cluster node looked it up.
            let has_list = self.lists.everybody.get(person).is_some_and(|it| !it.write.is_empty());
            let is_asked_elsewhere = has_list && !self.lists.people.contains(person);
            (open == 0 && (!is_shared || is_asked_elsewhere))
                || deadline.is_some_and(|deadline| now >= deadline)
        });
        for (person, _) in ended {
            self.looked_up.insert(person);
            self.needs_plan = true;
        }
    }

    /// Identifies a completed read of a former relay. Changing the filters changes the key.
    fn former_relay_key(&self, url: &str, person: &PubKey) -> u64 {
        let filters = self.settings.all_filters().iter().map(ToString::to_string);
        short_hash(format!("{url} {person} {}", filters.collect::<String>()))
    }

    /// Records the former relays that have been fully read, to exclude them from plans for a while.
    fn retire_former_relays(&mut self, now: Duration) {
        let mut read = Vec::new();
        for (url, upstream) in
            self.upstreams.iter().filter(|(_, upstream)| !upstream.route.is_configured)
        {
            let is_read = |want: &&_| upstream.read_status(want, true) == ReadStatus::Done;
            let people = upstream.route.unlisted.iter().filter(is_read);
            read.extend(people.map(|(_, person)| self.former_relay_key(url, person)));
        }
        if !read.is_empty() {
            self.saved_state
                .former_read_at
                .extend(read.into_iter().map(|key| (key, now.as_secs())));
            self.has_unsaved_state = true;
            self.needs_plan = true;
        }
    }

    pub(super) fn plan(&mut self, now: Duration) {
        let has_people = self.has_people();
        let mut plan = if has_people {
            planner::plan(&self.settings, &self.lists, &SchedulerView { scheduler: self, now })
        } else {
            planner::upstreams_only(&self.settings)
        };
        for (url, (address, _)) in &self.context.routes {
            plan.routes
                .entry(Url::clone(url))
                .or_insert_with(|| Route::new(address.clone(), false));
        }
        // A person may return to a former relay, which must be reread if they leave it again.
        for person in &self.lists.people {
            for url in plan.sources.get(person).into_iter().flat_map(|sources| &sources.relays) {
                self.saved_state.former_read_at.remove(&self.former_relay_key(url, person));
            }
        }
        self.planned_at = now;
        self.sources = plan.sources;
        self.totals.urls_malformed = plan.urls_malformed;
        self.restores.set_write_relays(plan.write_relays);
        self.totals.people = plan.people;
        self.totals.people_without_list = plan.people_without_list;
        self.totals.urls_left_out = plan.urls_left_out;
        let is_once = self.settings.is_one_shot();
        let gone = self.upstreams.extract_if(.., |url, upstream| {
            if !plan.routes.contains_key(url) {
                upstream.leave_plan();
            }
            // Keep relays that contributed events, so that the final summary can list them.
            let is_reported = is_once && upstream.stored > 0;
            !upstream.is_planned && !upstream.has_session() && !is_reported
        });
        for (url, upstream) in gone {
            self.saved_state.put(&url, upstream.saved_state, now);
        }
        for (url, route) in plan.routes {
            let upstream = self.upstreams.entry(url).or_insert_with_key(|url| {
                self.last_upstream_number += 1;
                Upstream::new(self.last_upstream_number, &route, self.saved_state.take(url))
            });
            upstream.apply_route(route, has_people);
        }
    }

    fn choose_live(&mut self, now: Duration) {
        let callable = |it: &&Upstream| it.is_assigned && it.route.forbidden.is_none();
        let sockets = self.budget.sockets;
        let fits = self.upstreams.values().filter(callable).count() <= sockets;
        let rotating =
            if self.settings.live_only { 0 } else { (sockets / POLLING_SOCKETS_DIVISOR).max(1) };
        let slots = if fits { usize::MAX } else { sockets.saturating_sub(rotating) };
        if !self.has_people() {
            self.choose_live_upstreams(Task::Collect, slots);
            return;
        }
        let lookups =
            self.choose_live_upstreams(Task::Lookup, slots.div_ceil(POLLING_SOCKETS_DIVISOR));
        self.choose_live_for_people(slots - lookups, now);
    }

    /// Keeps up to `slots` configured upstreams connected, the healthy ones first. Returns their number.
    fn choose_live_upstreams(&mut self, task: Task, slots: usize) -> usize {
        let mut jobs: Vec<(bool, bool, &mut Job)> = Vec::new();
        for upstream in self.upstreams.values_mut() {
            let is_down = upstream.is_down();
            jobs.extend(
                upstream.jobs.get_mut(&task).map(|job| (upstream.is_assigned, is_down, job)),
            );
        }
        jobs.sort_by_key(|(is_assigned, is_down, job)| {
            (!is_assigned, *is_down, job.live.is_none())
        });
        let mut chosen = 0;
        for (is_assigned, _, job) in jobs {
            let is_chosen = is_assigned && chosen < slots;
            chosen += usize::from(is_chosen);
            job.set_live(is_chosen.then(|| job.wants.clone()));
        }
        chosen
    }

    /// Chooses the people's live relays. Each cluster node chooses among its own hosts.
    fn choose_live_for_people(&mut self, slots: usize, now: Duration) {
        let nothing = Wants::new();
        let mut urls: Vec<Url> = Vec::new();
        let mut offers = Vec::new();
        for (url, upstream) in self.upstreams.iter().filter(|(_, it)| it.is_assigned) {
            if let Some(job) =
                upstream.jobs.get(&Task::Collect).filter(|it| now >= it.live_retry_at)
                && let Some(served) = upstream.subscribable_wants()
            {
                // Subscribe only for the people who currently list this relay.
                let wants = if upstream.route.unlisted.is_empty() {
                    Cow::Borrowed(served)
                } else {
                    Cow::Owned(served - &upstream.route.unlisted)
                };
                urls.push(Url::clone(url));
                offers.push((wants, job.live.as_ref().unwrap_or(&nothing)));
            }
        }
        let candidates: Vec<Candidate<'_>> =
            offers.iter().map(|(wants, followed)| Candidate { wants, followed }).collect();
        let chosen = live_relays::choose(&candidates, slots);
        let elsewhere = self.upstreams.values().filter(|upstream| !upstream.is_assigned);
        let elsewhere =
            elsewhere.filter_map(|it| it.jobs.get(&Task::Collect)).map(|job| &job.wants);
        let served: HashSet<_> = chosen.iter().chain(elsewhere).flatten().collect();
        let live_people = count_people(served.into_iter().filter(|(it, _)| *it == Topic::Events));
        self.totals.people_not_live = self.totals.people.saturating_sub(live_people as u64);

        let mut free_slots =
            slots.saturating_sub(chosen.iter().filter(|it| !it.is_empty()).count());
        let mut chosen = urls.into_iter().zip(chosen).peekable();
        for (url, upstream) in &mut self.upstreams {
            let mut wants = chosen.next_if(|(of, _)| of == url).map(|(_, wants)| wants);
            // This upstream is connected anyway, so also subscribe for people who don't list it.
            if let Some(wants) = &mut wants
                && upstream.jobs.get(&Task::Lookup).is_some_and(|job| job.live.is_some())
            {
                wants.extend(&upstream.route.unlisted);
            }
            if let Some(job) = upstream.jobs.get_mut(&Task::Collect) {
                // A members-only relay serves no public events, but it does serve private messages.
                let is_members_only =
                    job.findings().iter().any(|it| it.cause == Cause::MembersOnly);
                if is_members_only && wants.is_none() && free_slots > 0 {
                    free_slots -= 1;
                    wants = Some(job.wants.clone());
                }
                job.set_live(wants.filter(|wants| !wants.is_empty()));
            }
        }
    }
}
