//! The pagination stage: reads all unsynced spans, then rescans a sample of the synced ones.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use zeolite_client::{Refusal, Refused, is_rare};
use zeolite_proto::{Kind, Timestamp};

use super::context::{Context, LocalFailureCounter, ReplanReason, RoundOutcome};
use crate::machine::interface::{ComparisonId, Differences, ReconcileStep, StepResult};
use crate::machine::limits::{PAGES_IN_FLIGHT_MAX, WEEK_S};
use crate::machine::peer::{PageEvent, PagerOptions, Past};
use crate::machine::plan::removals::admits;
use crate::machine::plan::span::Span;
use crate::machine::plan::strategy::CheckEffort;
use crate::machine::plan::window::{ChunkKey, EventKey, Role, Window};
use crate::machine::results::evidence::{Observation, PagingFlaw};
use crate::machine::sync_state::coverage::RescanTier;

/// Only this many filter chunks look past an empty page, unless the relay hides events.
const DEEP_SEARCH_CHUNKS_MAX: usize = 4;

/// Maximum age of a gap that counts as recent. Audits will rescan it, as they cover three days.
const RECENT_GAP_S: u64 = 24 * 3600;

/// How many of the newest removal requests are reread. Requests to vanish are rare, so one page
/// usually holds them all.
const NEWEST_DELETIONS: usize = 32;
const NEWEST_VANISH_REQUESTS: usize = 500;

/// Consecutive rejected windows after which the remaining ones are skipped.
const REFUSALS_MAX: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    Start,
    Whole(Role),
    Rescan(RescanTier),
}

#[derive(Debug)]
pub(super) struct Paginating {
    windows: Vec<Window>,
    pass: Pass,
    is_dry_run: bool,
    /// Seconds since the previous audit. `None` unless this catch-up is an audit.
    audit_s: Option<u64>,
    effort: CheckEffort,
    /// The Unix time at the start of this stage. Coverage never extends past it.
    began_at: Timestamp,
    /// Each filter chunk's time span and event budget for rereading its newest events. Both are
    /// fixed in advance, so that events downloaded in this stage do not use up the budget.
    newest: HashMap<ChunkKey, (Span, usize)>,
    /// The rescans in flight, as (full span, part being read, event budget).
    rescans: HashMap<ChunkKey, (Span, Span, usize)>,
    /// The unread remainder of each finished rescan, with its budget.
    remainders: Vec<(Window, usize)>,
    /// Timestamps skipped for filling a whole page. They are read if the rescan finds new events.
    dense_seconds: Vec<Window>,
    /// In a dry run, the pending comparisons of pages with the local set.
    lists: HashSet<ComparisonId>,
    /// Spans of synced chunks for which the upstream returned nothing. They count as read only if it
    /// returns an event afterwards, as a working relay does in the rescan.
    empty_spans: Vec<Window>,
    /// `Paging::pages_with_events` at the start of the stage, and after the latest empty span.
    served_at_start: u64,
    served_at_empty_span: u64,
    /// The upstream is known to have events that it has not served, so it must not appear empty.
    pub expects_events: bool,
    /// The upstream has stopped returning events in this stage.
    is_silent: bool,
    refusals: u32,
    local_failure_counter: LocalFailureCounter,
    pub replan_reason: Option<ReplanReason>,
}

impl Paginating {
    pub(super) fn new(
        windows: Vec<Window>,
        is_dry_run: bool,
        audit_s: Option<u64>,
        effort: CheckEffort,
        ctx: &Context<'_>,
    ) -> Self {
        let mut rescanned = merge_windows_by_chunk(&windows);
        // These requests are 30 kB each, for old events that hardly ever appear, so make them weekly.
        let is_new_week = audit_s.is_some_and(|elapsed_s| ctx.peer.wall().0 % WEEK_S < elapsed_s);
        rescanned.retain(|it| is_new_week || !(it.is_kept() && is_rare(&it.chunk.filter)));
        let newest = rescanned.into_iter().filter_map(|window| {
            Some((window.chunk.key, next_rescan(&window, RescanTier::Newest, effort, 0, ctx)?))
        });
        Self {
            newest: newest.filter(|_| !is_dry_run).collect(),
            windows,
            pass: Pass::Start,
            is_dry_run,
            audit_s,
            effort,
            began_at: ctx.peer.wall(),
            rescans: HashMap::new(),
            remainders: Vec::new(),
            dense_seconds: Vec::new(),
            lists: HashSet::new(),
            empty_spans: Vec::new(),
            served_at_start: ctx.peer.paging.pages_with_events,
            served_at_empty_span: 0,
            expects_events: false,
            is_silent: false,
            refusals: 0,
            local_failure_counter: LocalFailureCounter::new(ctx),
            replan_reason: None,
        }
    }

    pub(super) fn is_syncing_deletions(&self) -> bool {
        self.pass == Pass::Whole(Role::OtherDeletions)
    }

    /// Makes as much progress as possible. Returns true once the stage is finished.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        while ctx.is_idle() && self.lists.is_empty() && self.replan_reason.is_none() {
            if self.refusals >= REFUSALS_MAX {
                return true;
            }
            if matches!(self.pass, Pass::Rescan(_)) && self.extend_rescans(ctx) {
                continue;
            }
            let pass = match self.pass {
                Pass::Start => {
                    ctx.coverage.begin_round(self.began_at);
                    Pass::Whole(Role::OtherDeletions)
                }
                Pass::Whole(Role::Main) => Pass::Whole(Role::Private),
                Pass::Whole(Role::Private) => Pass::Rescan(RescanTier::Newest),
                Pass::Whole(_) => Pass::Whole(Role::Main),
                Pass::Rescan(RescanTier::Newest) if self.audit_s.is_some() => {
                    Pass::Rescan(RescanTier::Recent)
                }
                Pass::Rescan(RescanTier::Recent) => Pass::Rescan(RescanTier::Past),
                Pass::Rescan(_)
                    if self.local_failure_counter.end_round(ctx) == RoundOutcome::Failed =>
                {
                    Pass::Start
                }
                Pass::Rescan(_) => {
                    self.judge_empty_responses(ctx);
                    return true;
                }
            };
            self.pass = pass;
            match pass {
                Pass::Start => {}
                Pass::Whole(role) => self.read_unsynced(role, ctx),
                Pass::Rescan(tier) => self.rescan(tier, ctx),
            }
            // Each kind shares the round trips of one pass.
            if pass == Pass::Whole(Role::Main) {
                self.rescan_requests(Kind::VANISH, NEWEST_VANISH_REQUESTS, ctx);
            } else if pass == Pass::Rescan(RescanTier::Newest)
                && !ctx.peer.known().quirks().ignores_limit
            {
                self.rescan_requests(Kind::DELETION, NEWEST_DELETIONS, ctx);
            }
        }
        false
    }

    fn judge_empty_responses(&mut self, ctx: &mut Context<'_>) {
        let served = ctx.peer.paging.pages_with_events;
        if self.expects_events && served == self.served_at_start {
            ctx.evidence.add(Observation::Unread { span: Span::ALL, flaw: PagingFlaw::Silent });
            self.is_silent = true;
        }
        if self.is_silent || self.expects_events {
            for window in &self.windows {
                ctx.coverage.set_silent(window, self.is_silent, self.began_at);
            }
        }
        for window in std::mem::take(&mut self.empty_spans) {
            if served > self.served_at_empty_span {
                self.record_read(&window, Vec::new(), ctx);
            } else {
                ctx.evidence.add(Observation::ReturnedNothing);
            }
        }
    }

    fn read_unsynced(&self, role: Role, ctx: &mut Context<'_>) {
        let mut searched = HashSet::new();
        for window in self.windows.iter().filter(|window| window.chunk.role == role) {
            // A kept window is searched as thoroughly as the chunk that it was cut from.
            let uncut = window.chunk.parent.unwrap_or(window.chunk.key);
            if searched.len() < DEEP_SEARCH_CHUNKS_MAX {
                searched.insert(uncut);
            }
            let is_first = self.is_dry_run || !ctx.coverage.has(window.chunk.key);
            let is_thorough =
                role == Role::Main && searched.contains(&uncut) && !is_rare(&window.chunk.filter);
            let spans = if is_first { vec![window.span] } else { ctx.coverage.unread(window) };
            for span in spans {
                let is_recent = self.effort == CheckEffort::Brief
                    && span.since + RECENT_GAP_S >= self.began_at.0;
                let past = match (is_first, is_recent) {
                    (true, _) => Past::Unread,
                    (false, true) => Past::JustRead,
                    (false, false) => Past::Read,
                };
                ctx.peer.paging.read(window.over(span), PagerOptions { past, is_thorough });
            }
        }
    }

    fn rescan(&mut self, tier: RescanTier, ctx: &mut Context<'_>) {
        let elapsed_s = self.audit_s.unwrap_or(0);
        for window in merge_windows_by_chunk(&self.windows) {
            let key = window.chunk.key;
            let next = self.newest.get(&key).and_then(|newest| match tier {
                RescanTier::Newest => Some(*newest),
                RescanTier::Recent | RescanTier::Past => {
                    next_rescan(&window, tier, self.effort, elapsed_s, ctx)
                }
            });
            if let Some((span, budget)) = next {
                // Always report that history was only sampled, as hidden events can mimic its end.
                if self.effort == CheckEffort::Brief || !window.is_deletions() {
                    ctx.evidence.add(Observation::Rescanned);
                }
                ctx.coverage.with_new_events.remove(&key);
                // Reserve one event for checking that the upstream still has our uploads.
                let reserved =
                    tier == RescanTier::Newest && ctx.transfers.ledger.present_count() > 0;
                self.begin_rescan(&window.over(span), budget - usize::from(reserved), ctx);
            }
        }
    }

    /// Rereads the removal requests of one kind apart from the other events, among which a backdated
    /// one would hide for weeks. Between audits, this covers only the first few chunks.
    fn rescan_requests(&mut self, kind: Kind, limit: usize, ctx: &mut Context<'_>) {
        // The requests that a filter with tags or ids misses are left to the removal pass.
        let has_requests = |Window { chunk, .. }: &Window| {
            self.newest.contains_key(&chunk.key)
                && admits(&chunk.filter, kind)
                && chunk.filter.tags.is_empty()
                && chunk.filter.ids.is_none()
        };
        let chunks_max = if self.audit_s.is_some() { usize::MAX } else { PAGES_IN_FLIGHT_MAX / 2 };
        let windows = merge_windows_by_chunk(&self.windows).into_iter().filter(has_requests);
        for window in windows.take(chunks_max) {
            if let Some(requests) =
                Window::new(&window.filter().kinds([kind.0]), Role::EarlyDeletions)
                && let Entry::Vacant(entry) = self.rescans.entry(requests.chunk.key)
            {
                entry.insert((requests.span, requests.span, limit));
                ctx.peer.paging.rescan_one_page(requests, limit);
            }
        }
    }

    fn begin_rescan(&mut self, window: &Window, budget: usize, ctx: &mut Context<'_>) {
        let key = window.chunk.key;
        if self.rescans.contains_key(&key) {
            return;
        }
        let mut part = window.span;
        if ctx.peer.known().quirks().ignores_limit {
            part = ctx.coverage.limit_span_to_budget(key, part, budget);
        }
        self.rescans.insert(key, (window.span, part, budget));
        ctx.peer.paging.rescan(window.over(part), budget);
    }

    /// Extends the rescans that found new events. Returns false if there are none.
    fn extend_rescans(&mut self, ctx: &mut Context<'_>) -> bool {
        for second in self.dense_seconds.drain(..) {
            if ctx.coverage.with_new_events.contains(&second.chunk.key) {
                ctx.peer.paging.read(second, PagerOptions::default());
            }
        }
        for (rest, budget) in std::mem::take(&mut self.remainders) {
            if ctx.coverage.with_new_events.remove(&rest.chunk.key) {
                self.begin_rescan(&rest, 2 * budget, ctx);
            }
        }
        !self.rescans.is_empty() || !ctx.is_idle()
    }

    pub(super) fn handle_event(&mut self, event: PageEvent, ctx: &mut Context<'_>) {
        match event {
            PageEvent::Requested | PageEvent::Received(..) => {}
            PageEvent::Read(window, items) => self.handle_read(&window, items, ctx),
            PageEvent::Unread(window, flaw) => {
                ctx.transfers.counts.dense_seconds += u64::from(flaw == PagingFlaw::Dense);
                self.is_silent |= flaw == PagingFlaw::Silent;
                ctx.coverage.exclude(&window);
                ctx.evidence.add(Observation::Unread { span: window.span, flaw });
            }
            PageEvent::Empty(window) => {
                self.refusals = 0;
                let is_apart = ctx.peer.known().lists().kind_rules.is_apart(&window.chunk.filter);
                if !window.is_deletions() && !is_apart && !window.is_kept() {
                    ctx.evidence.add(Observation::ReturnedNothing);
                }
            }
            // Defer this timestamp: these pages are tiny, so a few events suffice to fill one.
            PageEvent::Crowded(window) if self.pass == Pass::Rescan(RescanTier::Newest) => {
                self.dense_seconds.push(window);
            }
            PageEvent::Crowded(window) => ctx.peer.paging.read(window, PagerOptions::default()),
            PageEvent::Rescanned(window, rest) => self.handle_rescanned(&window, rest, ctx),
            // The relay serves these requests with the other events, if at all.
            PageEvent::Refused(window, _) if window.chunk.role == Role::EarlyDeletions => {
                ctx.peer.client.take_trouble();
                self.skip(&window);
            }
            PageEvent::Refused(window, refused) => {
                self.replan_reason = Some(ReplanReason::Refused(window, refused))
            }
        }
    }

    fn handle_read(&mut self, window: &Window, items: Vec<EventKey>, ctx: &mut Context<'_>) {
        self.refusals = 0;
        let awaits_rescan = self.effort == CheckEffort::Full
            && matches!(self.pass, Pass::Whole(_))
            && self.newest.contains_key(&window.chunk.key);
        if items.is_empty() && (awaits_rescan || self.expects_events) {
            self.served_at_empty_span = ctx.peer.paging.pages_with_events;
            self.empty_spans.push(window.clone());
        } else {
            self.record_read(window, items, ctx);
        }
    }

    fn record_read(&mut self, window: &Window, items: Vec<EventKey>, ctx: &mut Context<'_>) {
        ctx.evidence.add(Observation::ReturnedEvents);
        if !self.is_dry_run {
            ctx.coverage.stage(window, &items, self.began_at, ctx.transfers.inbox.take_ticket());
        } else if !items.is_empty() {
            self.lists.insert(ctx.compare(ReconcileStep::List { filter: window.filter(), items }));
        }
    }

    fn handle_rescanned(&mut self, window: &Window, rest: Option<Span>, ctx: &mut Context<'_>) {
        let key = window.chunk.key;
        let (Some((whole, part, budget)), Pass::Rescan(tier)) =
            (self.rescans.remove(&key), self.pass)
        else {
            return;
        };
        let below = part.since.checked_sub(1).filter(|until| *until >= whole.since);
        let until = rest.map(|rest| rest.until).or(below);
        ctx.coverage.set_rescan_cursor(key, tier, until);
        let read = Span::new(until.map_or(whole.since, |until| until + 1), whole.until);
        if let Some(read) = read.filter(|_| tier == RescanTier::Past) {
            ctx.coverage.renew(key, read, self.began_at);
        }
        if let Some(until) = until {
            self.remainders.push((window.over(Span { until, ..whole }), budget));
        }
    }

    /// Skips a window whose kinds the upstream rejects.
    pub(super) fn skip(&mut self, window: &Window) {
        self.rescans.remove(&window.chunk.key);
    }

    /// Abandons a window after the upstream has rejected every variant of the request.
    pub(super) fn give_up(&mut self, window: &Window, refused: Refused, ctx: &mut Context<'_>) {
        self.skip(window);
        let Refused { kind, text } = refused;
        let role = window.chunk.role;
        self.refusals += 1;
        let lacks_login =
            role == Role::Private && kind == Refusal::Auth && !ctx.peer.is_logged_in();
        if self.refusals >= REFUSALS_MAX || (lacks_login && self.pass == Pass::Whole(role)) {
            ctx.peer.stop_paging();
            if role != Role::Main {
                // Drop only this role's windows, since the main filter may still work.
                self.windows.retain(|window| window.chunk.role != role);
                self.rescans.clear();
                self.refusals = 0;
            }
        }
        ctx.evidence.add(match kind {
            Refusal::Final | Refusal::Unclear | Refusal::Auth if role == Role::Private => {
                Observation::PrivateRefused(text)
            }
            Refusal::Auth if !window.is_deletions() => Observation::AuthRequired(text),
            Refusal::Final | Refusal::Auth if window.is_deletions() => {
                Observation::DeletionsRefused(text)
            }
            _ => Observation::Refused { span: window.span, text },
        });
    }

    /// Handles the result of comparing a page with the local set in a dry run.
    pub(super) fn on_reconciled(
        &mut self,
        id: ComparisonId,
        result: StepResult,
        ctx: &mut Context<'_>,
    ) {
        match result {
            _ if !self.lists.remove(&id) => {}
            Ok(Differences { need, .. }) => _ = ctx.transfers.fetch(&need, ctx.peer),
            Err(error) => ctx.evidence.add(Observation::LocalFailed(error.into_text())),
        }
    }
}

/// The span that a rescan tier reads next, and its budget in events.
fn next_rescan(
    window: &Window,
    tier: RescanTier,
    effort: CheckEffort,
    elapsed_s: u64,
    ctx: &Context<'_>,
) -> Option<(Span, usize)> {
    let (span, budget) = ctx.coverage.next_rescan(window, tier, ctx.peer.wall(), elapsed_s)?;
    let is_brief = effort == CheckEffort::Brief;
    Some((if is_brief { ctx.coverage.after_newest(window, span) } else { span }, budget))
}

/// Returns one window per filter chunk, spanning all of that chunk's time ranges.
fn merge_windows_by_chunk(windows: &[Window]) -> Vec<Window> {
    let mut merged: Vec<Window> = Vec::new();
    let mut places: HashMap<ChunkKey, usize> = HashMap::new();
    for window in windows {
        let place = *places.entry(window.chunk.key).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(first) => first.span = first.span.hull(window.span),
            None => merged.push(window.clone()),
        }
    }
    merged
}
