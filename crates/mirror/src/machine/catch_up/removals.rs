//! Copies the deletion and vanish requests that the filters do not match, if they remove an event on
//! the receiving side. See [`RemovalScope`].
//!
//! ```text
//!   the live subscription ---------------------+
//!   the requests since the previous pass ------+--> look up their targets --> copy or drop
//!   a search for requests of any date ---------+    on the receiving side
//! ```
//!
//! A pass precedes the other transfers of each catch-up, or runs alongside a collector's comparison.
//! Live requests are handled between catch-ups. The search finds requests that arrived long after their
//! `created_at`. It covers only the newest events, except in a *thorough* pass, which is made weekly and
//! whenever there is no sync state.
//!
//! A relay hides private events, so a lookup there does not find them. A request is therefore also sent
//! if its author owns a private event that the mirror has sent, unless it names only public kinds.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use zeolite_proto::{Address, Event, Filter, Kind, Timestamp};
use zeolite_store::removes;

use super::context::Context;
use crate::machine::interface::{ComparisonId, Effect, QueryPurpose, QueryResult, ReconcileError};
use crate::machine::limits::WEEK_S;
use crate::machine::peer::query::Query;
use crate::machine::peer::{PageEvent, Peer};
use crate::machine::plan::filter_people::short_hash;
use crate::machine::plan::removals::{RemovalScope, admits, named_kinds, owners, target_filters};
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::SyncSubject;
use crate::machine::results::evidence::Observation;
use crate::machine::sync_state::coverage::Ticket;
use crate::machine::sync_state::record::RemovalPasses;
use crate::settings::{Direction, Settings};

/// How far a pass reaches back before the previous one, for clock skew and slow delivery.
const OVERLAP_S: u64 = 600;

/// How many of the newest events a search reads from a store, and from a relay.
const NEWEST_IN_STORE: u64 = 200;
const NEWEST_AT_RELAY: u64 = 16;

/// The record bytes of the requests whose targets are looked up together: about 150 requests.
const BATCH_BYTES_MAX: usize = 32 << 10;

/// The record bytes of the live requests that may wait. The next pass finds any others.
const LIVE_BYTES_MAX: usize = 4 << 20;

/// A query to run, for the scope with this index.
#[derive(Clone, Debug)]
struct Task {
    scope: usize,
    purpose: QueryPurpose,
    filter: Filter,
}

#[derive(Debug)]
enum Running {
    Local(ComparisonId),
    Upstream(Box<Query>),
}

#[derive(Debug)]
struct Pass {
    /// What to save for each scope if the pass succeeds.
    times: BTreeMap<u64, RemovalPasses>,
    /// The requests that it has read, each with the index of its scope.
    found: VecDeque<(usize, Event)>,
    local_failures_before: u64,
    has_failed: bool,
}

#[derive(Debug, Default)]
pub(in crate::machine) struct Removals {
    scopes: Vec<RemovalScope>,
    /// The sync state, by [`RemovalScope::key`].
    pub times: BTreeMap<u64, RemovalPasses>,
    sends_private: bool,
    /// Hashes of the keys that may delete the private events that were sent. Part of the sync state.
    pub private_owners: BTreeSet<u64>,
    pass: Option<Pass>,
    live: VecDeque<(usize, Event)>,
    /// Live requests whose lookup has failed, in a mirror that has no next pass to find them.
    postponed: Vec<(usize, Event)>,
    /// The record bytes of `live` and `postponed`.
    live_bytes: usize,
    is_live_only: bool,
    /// The requests whose targets are being looked up. All have the same scope.
    batch: Vec<(usize, Event)>,
    /// Completes once the events that were downloaded before the batch are stored.
    barrier: Option<Ticket>,
    /// A stack, so that the results of one query are dealt with before more are read.
    tasks: Vec<Task>,
    running: Option<(Task, Running)>,
    /// Further tasks that share the running query, to save round trips.
    sharing: Vec<Task>,
    /// A shared query has failed in this pass, so each task gets its own.
    is_sharing_off: bool,
}

impl Removals {
    pub(super) fn new(settings: &Settings) -> Self {
        let scopes = RemovalScope::all(settings);
        let (sends_private, is_live_only) = (settings.sends_private(), settings.live_only);
        Self { scopes, sends_private, is_live_only, ..Self::default() }
    }

    /// Replaces the scopes. Work in progress continues if they still hold the same requests.
    pub(in crate::machine) fn set_scopes(&mut self, scopes: Vec<RemovalScope>, peer: &mut Peer) {
        if !scopes.iter().map(RemovalScope::key).eq(self.scopes.iter().map(RemovalScope::key)) {
            if self.is_paging() {
                peer.stop_paging();
            }
            *self = Self { times: std::mem::take(&mut self.times), ..Self::default() };
        }
        self.scopes = scopes;
    }

    pub(in crate::machine) fn is_idle(&self) -> bool {
        self.pass.is_none()
            && self.live.is_empty()
            && self.batch.is_empty()
            && self.tasks.is_empty()
            && self.running.is_none()
    }

    /// Whether every request so far has been copied or dropped.
    pub(in crate::machine) fn is_settled(&self) -> bool {
        self.is_idle() && self.postponed.is_empty()
    }

    pub(in crate::machine) fn retry_postponed(&mut self) {
        self.live.extend(self.postponed.drain(..));
    }

    pub(super) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// Whether another batch of live requests fits in the queue.
    pub(in crate::machine) fn has_room(&self) -> bool {
        self.live_bytes < LIVE_BYTES_MAX / 2
    }

    /// Remembers who may delete an event that goes to a relay. Returns whether that is news.
    pub(in crate::machine) fn record_sent(&mut self, event: &Event) -> bool {
        let known = self.private_owners.len();
        if self.sends_private && !self.scopes.is_empty() && event.kind().is_confidential() {
            self.private_owners.extend(owners(event).iter().map(|owner| short_hash(owner.0)));
        }
        self.private_owners.len() > known
    }

    /// Whether a request may remove a private event that the receiving relay would not show.
    fn may_remove_hidden(&self, scope: &RemovalScope, request: &Event, has_store: bool) -> bool {
        if !self.sends_private || (has_store && scope.direction == Direction::Down) {
            return false;
        }
        let is_copied =
            |kind: &Kind| kind.is_confidential() && scope.copied.iter().any(|it| admits(it, *kind));
        let kinds = named_kinds(request);
        let is_owner = self.private_owners.contains(&short_hash(request.pubkey().0));
        // Without a store, no owners are known from earlier runs.
        if kinds.is_empty() {
            is_owner
        } else {
            kinds.iter().any(is_copied) && (is_owner || !has_store)
        }
    }

    /// Queues a new event if it is a request in one of the scopes, and returns whether it is.
    pub(in crate::machine) fn offer_live(&mut self, event: &Event, direction: Direction) -> bool {
        let has_event =
            |it: &RemovalScope| it.direction == direction && it.requests.matches(event.view());
        let Some(scope) = self.scopes.iter().position(has_event) else { return false };
        if self.live_bytes < LIVE_BYTES_MAX {
            self.live_bytes += event.record_bytes();
            self.live.push_back((scope, event.clone()));
        }
        true
    }

    /// Abandons the pass and the queries. The caller cancels the upstream's pagination.
    pub(super) fn cancel(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        if self.pass.take().is_none() {
            self.live_bytes += record_bytes(&batch);
            self.live.extend(batch);
        }
        self.barrier = None;
        self.tasks.clear();
        self.running = None;
        self.sharing.clear();
        self.is_sharing_off = false;
    }

    pub(super) fn begin_pass(&mut self, ctx: &Context<'_>) {
        self.cancel();
        let now = ctx.peer.wall().0;
        let mut times = BTreeMap::new();
        for (index, scope) in self.scopes.iter().enumerate() {
            let mut push =
                |purpose, filter| self.tasks.push(Task { scope: index, purpose, filter });
            let previous = self.times.get(&scope.key()).filter(|it| it.latest <= now);
            let thorough = previous.map(|it| it.thorough).filter(|at| now < at + WEEK_S);
            let reads_store = ctx.transfers.has_store
                && (scope.is_searchable() || scope.direction == Direction::Up);
            let newest = if reads_store { NEWEST_IN_STORE } else { NEWEST_AT_RELAY };
            let limit = match (thorough, scope.is_searchable()) {
                (None, true) => None,
                // One event shows that there is a copy, for which all requests are then read.
                (None, false) => Some(1),
                (Some(_), _) => Some(newest),
            };
            if thorough.is_none() || scope.is_searchable() {
                for filter in &scope.copied {
                    push(QueryPurpose::Copy, Filter { limit, ..filter.clone() });
                }
            } else {
                push(QueryPurpose::Requests, Filter { limit, ..scope.requests.clone() });
            }
            if let Some(previous) = previous {
                let since = Timestamp(previous.latest.saturating_sub(OVERLAP_S));
                push(QueryPurpose::Requests, scope.requests.clone().since(since));
            }
            times.insert(
                scope.key(),
                RemovalPasses { latest: now, thorough: thorough.unwrap_or(now) },
            );
        }
        self.open_pass(times, ctx);
    }

    /// Begins a pass that only reads the upstream's requests since this time.
    pub(in crate::machine) fn begin_pass_since(&mut self, since: Timestamp, ctx: &Context<'_>) {
        self.cancel();
        let scopes = self.scopes.iter().enumerate();
        for (scope, it) in scopes.filter(|(_, it)| it.direction == Direction::Down) {
            let filter = it.requests.clone().since(since);
            self.tasks.push(Task { scope, purpose: QueryPurpose::Requests, filter });
        }
        self.open_pass(BTreeMap::new(), ctx);
    }

    fn open_pass(&mut self, times: BTreeMap<u64, RemovalPasses>, ctx: &Context<'_>) {
        let local_failures_before = ctx.transfers.local_failures;
        self.pass =
            Some(Pass { times, found: VecDeque::new(), local_failures_before, has_failed: false });
    }

    /// Makes as much progress as possible. Returns true if no work is left.
    pub(in crate::machine) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        loop {
            let has_ended = |(_, running): &mut (Task, Running)| {
                matches!(running, Running::Upstream(_)) && ctx.peer.paging.is_idle()
            };
            if let Some((task, Running::Upstream(query))) = self.running.take_if(has_ended) {
                self.on_query_end(task, *query, ctx);
            }
            if self.running.is_some() {
                return false;
            }
            if self.tasks.last().is_none_or(|task| task.purpose != QueryPurpose::Targets) {
                self.next_batch(ctx);
            }
            if !self.batch.is_empty() && !self.has_targets_settled(ctx) {
                return false;
            }
            match self.next_task() {
                Some(task) => self.start(task, ctx),
                None => return self.end_pass(ctx),
            }
        }
    }

    /// Samples of the copy go before the requests, so that all that they lead to can share a query.
    fn next_task(&mut self) -> Option<Task> {
        let is_urgent = |it: &Task| match it.purpose {
            QueryPurpose::Targets => true,
            QueryPurpose::Copy => it.filter.limit.is_some(),
            QueryPurpose::Requests => false,
        };
        let at = self.tasks.iter().rposition(is_urgent).or(self.tasks.len().checked_sub(1))?;
        Some(self.tasks.remove(at))
    }

    /// Drops the requests that turned out to remove nothing, and plans the lookups for the next ones.
    fn next_batch(&mut self, ctx: &mut Context<'_>) {
        loop {
            self.batch.clear();
            let queue = self.pass.as_mut().map_or(&mut self.live, |pass| &mut pass.found);
            let Some(&(scope, _)) = queue.front() else { return };
            let (mut requests, mut bytes) = (Vec::new(), 0);
            while let Some((_, request)) =
                queue.pop_front_if(|(of, _)| *of == scope && bytes < BATCH_BYTES_MAX)
            {
                bytes += request.record_bytes();
                requests.push(request);
            }
            if self.pass.is_none() {
                self.live_bytes -= bytes;
            }
            let is_down = self.scopes[scope].direction == Direction::Down;
            let has_store = ctx.transfers.has_store;
            // Such a request is looked up itself, and copied unless it is there already.
            let for_hidden = requests
                .iter()
                .filter(|it| self.may_remove_hidden(&self.scopes[scope], it, has_store));
            let filters = target_filters(
                &requests,
                is_down && has_store,
                for_hidden.map(Event::id).collect(),
            );
            if !filters.is_empty() {
                let task = |filter| Task { scope, purpose: QueryPurpose::Targets, filter };
                self.tasks.extend(filters.into_iter().map(task));
                self.batch.extend(requests.into_iter().map(|request| (scope, request)));
                self.barrier = is_down.then(|| ctx.transfers.inbox.take_ticket());
                return;
            }
        }
    }

    /// Whether the events that may still have been on their way to the receiving side have arrived.
    fn has_targets_settled(&self, ctx: &Context<'_>) -> bool {
        match self.barrier {
            Some(barrier) => ctx.transfers.inbox.oldest_ticket().0 > barrier.0,
            // A pass cannot wait for live uploads, which may never pause.
            None if self.pass.is_some() => ctx.peer.upload.catch_up_events() == 0,
            None => ctx.peer.upload.is_idle(),
        }
    }

    fn is_at_upstream(&self, task: &Task) -> bool {
        let is_down = self.scopes[task.scope].direction == Direction::Down;
        is_down == (task.purpose == QueryPurpose::Requests)
    }

    fn start(&mut self, task: Task, ctx: &mut Context<'_>) {
        let filter = task.filter.clone();
        let running = if self.is_at_upstream(&task) {
            if task.purpose == QueryPurpose::Requests && !self.is_sharing_off {
                let can_share = |it: &mut Task| {
                    it.purpose == task.purpose && self.scopes[it.scope].direction == Direction::Down
                };
                self.sharing = self.tasks.extract_if(.., can_share).collect();
            }
            let filters = self.sharing.iter().map(|it| it.filter.clone()).chain([filter]);
            Running::Upstream(Box::new(Query::start(filters.collect(), ctx.peer)))
        } else {
            ctx.last_comparison.0 += 1;
            let id = *ctx.last_comparison;
            ctx.peer.push_effect(Effect::QueryLocal { id, filter, purpose: task.purpose });
            Running::Local(id)
        };
        self.running = Some((task, running));
    }

    /// Whether the upstream's pages belong to a query.
    pub(in crate::machine) fn is_paging(&self) -> bool {
        matches!(self.running, Some((_, Running::Upstream(_))))
    }

    pub(in crate::machine) fn handle_page(&mut self, event: PageEvent, ctx: &mut Context<'_>) {
        if let Some((_, Running::Upstream(query))) = &mut self.running {
            query.handle(event, ctx.peer);
        }
    }

    pub(in crate::machine) fn on_local_matches(
        &mut self,
        id: ComparisonId,
        result: QueryResult,
        ctx: &mut Context<'_>,
    ) {
        let is_awaited =
            |(_, it): &mut (Task, Running)| matches!(it, Running::Local(own) if *own == id);
        if let Some((task, _)) = self.running.take_if(is_awaited) {
            self.on_result(task, result, ctx);
        }
    }

    fn on_query_end(&mut self, task: Task, query: Query, ctx: &mut Context<'_>) {
        let (mut events, error) = query.finish();
        let mut tasks = std::mem::take(&mut self.sharing);
        tasks.push(task);
        if error.is_some() && tasks.len() > 1 {
            self.is_sharing_off = true;
            return self.tasks.append(&mut tasks);
        }
        for task in tasks {
            let own = Vec::from_iter(events.extract_if(.., |it| task.filter.matches(it.view())));
            if error.is_none() || !own.is_empty() {
                self.on_result(task.clone(), Ok(own), ctx);
            }
            if let Some(error) = error.clone() {
                self.on_result(task, Err(error), ctx);
            }
        }
    }

    fn on_result(&mut self, task: Task, result: QueryResult, ctx: &mut Context<'_>) {
        let scope = &self.scopes[task.scope];
        let read = |filter| Task { scope: task.scope, purpose: QueryPurpose::Requests, filter };
        match (task.purpose, result) {
            (QueryPurpose::Copy, Ok(events)) if scope.is_searchable() => {
                // An `--into` relay may serve these events only because of the mirror's key.
                let is_public = ctx.into.as_ref().is_none_or(|into| !into.peer.is_logged_in());
                let may_name = |address: &Address| is_public && !address.kind.is_confidential();
                self.tasks.extend(scope.requests_for(&events, may_name).into_iter().map(read));
            }
            (QueryPurpose::Copy, result) if !scope.is_searchable() => {
                if !result.is_ok_and(|events| events.is_empty()) {
                    self.tasks.retain(|other| other.scope != task.scope);
                    self.tasks.push(read(scope.requests.clone()));
                }
            }
            (QueryPurpose::Targets, Ok(targets)) => self.copy_effective(&task, &targets, ctx),
            (_, Ok(requests)) => {
                if let Some(pass) = &mut self.pass {
                    pass.found.extend(requests.into_iter().map(|request| (task.scope, request)));
                }
            }
            (_, Err(error)) => self.on_error(task, error, ctx),
        }
    }

    /// Copies the requests of the batch that remove one of `targets`, or may remove a hidden event.
    fn copy_effective(&mut self, task: &Task, targets: &[Event], ctx: &mut Context<'_>) {
        let is_effective = |(scope, request): &(usize, Event)| {
            let is_absent =
                task.filter.ids.is_some() && targets.iter().all(|it| it.id() != request.id());
            targets.iter().any(|target| removes(request.view(), target.view()))
                || (is_absent
                    && self.may_remove_hidden(
                        &self.scopes[*scope],
                        request,
                        ctx.transfers.has_store,
                    ))
        };
        let (effective, others): (Vec<_>, Vec<_>) =
            self.batch.iter().cloned().partition(is_effective);
        self.batch = others;
        for (scope, request) in effective {
            if self.scopes[scope].direction == Direction::Up {
                ctx.transfers.send(&[request.id()], ctx.peer);
            } else {
                ctx.transfers.receive_removal(request);
            }
        }
    }

    fn on_error(&mut self, task: Task, error: ReconcileError, ctx: &mut Context<'_>) {
        let span = Span::of(&task.filter).unwrap_or(Span::ALL);
        let may_pass = matches!(error, ReconcileError::Busy(_) | ReconcileError::Failed(_));
        let observation = match (error, span.split(ctx.peer.wall())) {
            (ReconcileError::TooLarge(_), Some((older, newer))) => {
                let half = |span: Span| Task { filter: span.bound(&task.filter), ..task };
                return self.tasks.extend([older, newer].map(half));
            }
            // `DeletionsRefused` would stand for the requests by a collector's own people.
            (ReconcileError::Unsupported(text), _)
                if ctx.strategy.subject == SyncSubject::People =>
            {
                let kinds = task.filter.kinds.iter().flatten().copied().collect();
                return ctx.evidence.add(Observation::KindsRefused { kinds, text });
            }
            (ReconcileError::Unsupported(text), _) => {
                return ctx.evidence.add(Observation::DeletionsRefused(text));
            }
            (error, _) if self.is_at_upstream(&task) => {
                Observation::Refused { span, text: error.into_text() }
            }
            (error, _) => Observation::LocalFailed(error.into_text()),
        };
        if let Some(pass) = &mut self.pass {
            pass.has_failed = true;
            ctx.evidence.add(observation);
        } else if self.is_live_only && may_pass {
            self.live_bytes += record_bytes(&self.batch);
            self.postponed.append(&mut self.batch);
            self.tasks.clear();
            ctx.evidence.add(observation);
        }
    }

    /// Ends the pass once its transfers are done. Returns false until then.
    fn end_pass(&mut self, ctx: &mut Context<'_>) -> bool {
        let Some(pass) = self.pass.take_if(|_| ctx.is_idle()) else { return self.pass.is_none() };
        if ctx.transfers.local_failures > pass.local_failures_before {
            ctx.evidence.add(ctx.transfers.local_failure("it does not store or give deletions"));
        } else if !pass.has_failed && !ctx.transfers.has_pending_retries() {
            self.times.extend(pass.times);
        }
        true
    }
}

fn record_bytes(requests: &[(usize, Event)]) -> usize {
    requests.iter().map(|(_, request)| request.record_bytes()).sum()
}
