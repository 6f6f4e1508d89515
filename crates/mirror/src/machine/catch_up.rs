//! Runs the stages of one catch-up, and starts over with a new plan when it discovers a limit of the upstream.
//!
//! ```text
//!   list check --> order check --> state check --> removals --> comparing (NIP-77)
//!     --windows left--> paginating --> uploading (by id) --> upload check --> privilege check
//! ```

mod comparing;
mod context;
mod digest_update;
mod list_check;
mod order_check;
mod paginating;
mod presence_check;
mod privilege_check;
mod refusals;
mod removals;
mod state_check;
mod upload_check;
mod uploading;

use std::collections::HashSet;
use std::time::Duration;

use zeolite_client::{LearnedLimits, ListLimits, Refusal, Refused, denies_negentropy, is_rare};

use self::comparing::{Comparing, SampleSizes};
pub(super) use self::context::Context;
use self::context::ReplanReason;
use self::list_check::ListCheck;
use self::paginating::Paginating;
use self::privilege_check::PrivilegeCheck;
use self::removals::Removals;
use self::state_check::StateCheck;
use self::uploading::Uploading;
use super::interface::{ComparisonId, StepResult};
use super::peer::{DownloadEvent, PeerEvent, ProbeResult};
use super::plan::horizon::Cutoffs;
use super::plan::scope::Scope;
use super::plan::strategy::{CheckEffort, Strategy, SyncSubject};
use super::plan::window::{Chunk, ChunkKey, Role, Window};
use super::results::cause::Cause;
use super::results::evidence::Observation;
use super::set_check::{SAMPLE_EVENTS_BRIEF, SAMPLE_EVENTS_MIN};
use super::transfers::Mark;
use crate::settings::{Mode, Settings};

/// Events sampled to verify the NIP-77 sets in an initial sync or audit, over all windows.
const SAMPLE_EVENTS: u64 = 48;

/// Maximum attempts per catch-up to test whether the relay truncates long filter lists.
const LIST_CHECKS_MAX: u32 = 2;

const PRIVILEGE_RECHECK: Duration = Duration::from_secs(600);

/// The reason for a catch-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// Nothing is known about the upstream yet.
    Initial,
    /// The mirror is resuming after a gap.
    Resume,
    /// A periodic resync, with the seconds since the previous one.
    Audit(u64),
    /// The filters have changed since a complete catch-up.
    FilterChange,
}

#[derive(Debug)]
enum Stage {
    Idle,
    Lists(ListCheck),
    Order,
    State(Box<StateCheck>),
    Removals,
    Comparing(Box<Comparing>),
    Paginating(Box<Paginating>),
    Uploading(Box<Uploading>),
    VerifyUploads,
    Privileges(PrivilegeCheck),
}

pub(super) struct CatchUp {
    settings: Settings,
    scope: Scope,
    jitter: f64,
    stage: Stage,
    /// Also works between catch-ups.
    pub removals: Removals,
    trigger: Trigger,
    /// The upstream's list limits when the windows were planned.
    planned_limits: ListLimits,
    /// The rejection that disabled NIP-77 until the next audit.
    no_negentropy: Option<Refused>,
    /// NIP-77 is disabled because the upstream did not serve the events that it had listed.
    has_unserved_ids: bool,
    /// A request for the kept events behind the store's horizon has failed, so windows are not cut.
    ignores_horizon: bool,
    /// The windows that are synced by pagination instead of NIP-77.
    paged: Vec<Window>,
    /// How many times a transient failure has interrupted the list check in this catch-up.
    interrupted_checks: u32,
    /// The catch-up will be repeated, because a transient failure has interrupted the list check, or because the upstream
    /// has lost events or relaxed its age limit.
    is_repeat_due: bool,
    /// The chunks of this catch-up, and the chunks completed since the last gap or audit.
    planned: Vec<ChunkKey>,
    completed: HashSet<ChunkKey>,
    /// The completed windows that were paginated instead of compared.
    completed_paged: Vec<Window>,
    has_succeeded: bool,
    /// With `live_only`: the connection number and login state of the latest privilege check, and its time.
    privileges_checked: Option<((u64, bool), Duration)>,
    /// The connection number when rejected events were last retried. This prevents a retry loop at
    /// relays that disconnect on each rejection.
    last_retry_connection: u64,
}

impl CatchUp {
    pub(super) fn new(settings: &Settings, scope: Scope, jitter: f64) -> Self {
        let downloads_deletions = settings.dir.is_down() && !settings.dry_run;
        Self {
            settings: settings.clone(),
            scope: if downloads_deletions { scope } else { scope.main_only() },
            jitter,
            stage: Stage::Idle,
            removals: Removals::new(settings),
            trigger: Trigger::Initial,
            planned_limits: ListLimits::default(),
            no_negentropy: None,
            has_unserved_ids: false,
            ignores_horizon: false,
            paged: Vec::new(),
            interrupted_checks: 0,
            is_repeat_due: false,
            planned: Vec::new(),
            completed: HashSet::new(),
            completed_paged: Vec::new(),
            has_succeeded: false,
            privileges_checked: None,
            last_retry_connection: 0,
        }
    }

    fn verification_effort(&self, strategy: &Strategy) -> CheckEffort {
        match self.trigger {
            Trigger::Audit(_) => CheckEffort::Full,
            _ => strategy.effort_between_audits,
        }
    }

    pub(super) fn set_scope(&mut self, scope: Scope) {
        let roles = [Role::OtherDeletions, Role::Main, Role::Private];
        let windows = roles.into_iter().flat_map(|role| scope.windows(role, self.planned_limits));
        let keys: HashSet<ChunkKey> = windows.map(|window| window.chunk.key).collect();
        self.completed.retain(|key| keys.contains(key));
        self.completed_paged.retain(|window| keys.contains(&window.chunk.key));
        self.scope = scope;
    }

    /// Whether the last catch-up succeeded. An unfinished [`Trigger::FilterChange`] does not reset this.
    pub(super) fn is_complete(&self) -> bool {
        self.has_succeeded
    }

    pub(super) fn record_result(&mut self, is_success: bool, subject: SyncSubject) {
        self.has_succeeded = is_success;
        if is_success && subject == SyncSubject::People {
            self.completed.extend(self.planned.drain(..));
            self.completed_paged.append(&mut self.paged);
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !matches!(self.stage, Stage::Idle)
    }

    pub(super) fn is_syncing_deletions(&self) -> bool {
        match &self.stage {
            Stage::Comparing(comparing) => comparing.is_syncing_deletions(),
            Stage::Paginating(paginating) => paginating.is_syncing_deletions(),
            _ => false,
        }
    }

    pub(super) fn deadline(&self) -> Option<Duration> {
        let Stage::Comparing(comparing) = &self.stage else { return None };
        Some(comparing.deadline())
    }

    pub(super) fn paged_chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.paged.iter().chain(&self.completed_paged).map(|window| &*window.chunk)
    }

    /// Allows NIP-77 and rejected events to be retried.
    pub(super) fn allow_retries(&mut self, known: &mut LearnedLimits) {
        self.no_negentropy = None;
        self.has_unserved_ids = false;
        self.last_retry_connection = 0;
        known.forget_no_negentropy();
    }

    pub(super) fn begin(&mut self, trigger: Trigger, ctx: &mut Context<'_>) {
        self.trigger = trigger;
        self.interrupted_checks = 0;
        if trigger != Trigger::FilterChange {
            self.has_succeeded = false;
            self.completed.clear();
            self.completed_paged.clear();
        }
        self.plan(ctx);
    }

    /// Runs only the privilege check, for a `live_only` mirror: on each connection, after
    /// authenticating, and now and then for as long as it fails.
    pub(super) fn pump_privilege_check(&mut self, ctx: &mut Context<'_>) {
        let state = (ctx.transfers.counts.connections, ctx.peer.is_logged_in());
        let has_failed = ctx.evidence.count(Cause::PrivateUnread) > 0;
        let is_due = self.privileges_checked.is_none_or(|(earlier, at)| {
            earlier != state || (has_failed && ctx.peer.now() >= at + PRIVILEGE_RECHECK)
        });
        if is_due && !self.is_running() {
            self.privileges_checked = Some((state, ctx.peer.now()));
            ctx.evidence.forget(Cause::PrivateUnread);
            self.stage = Stage::Privileges(PrivilegeCheck::new(&self.settings, &self.scope, ctx));
        }
        if self.is_running() {
            self.pump(ctx);
        }
    }

    /// Aborts the catch-up and its downloads.
    pub(super) fn cancel(&mut self, ctx: &mut Context<'_>) {
        self.stop_stage(ctx);
        ctx.peer.stop_fetching();
    }

    fn stop_stage(&mut self, ctx: &mut Context<'_>) {
        if let Stage::Comparing(comparing) = &mut self.stage {
            comparing.cancel(ctx);
        }
        self.removals.cancel();
        ctx.peer.cancel();
        self.stage = Stage::Idle;
    }

    /// Starts over with all windows, without cancelling the downloads in flight.
    fn plan(&mut self, ctx: &mut Context<'_>) {
        self.stop_stage(ctx);
        self.is_repeat_due = false;
        ctx.transfers.begin_catch_up();
        if self.trigger != Trigger::FilterChange {
            ctx.evidence.begin_catch_up();
            // Protected events fail an upload with `private`, so notice when the replica gets them.
            let has_protected = ctx.evidence.count(Cause::ProtectedThere) > 0;
            if has_protected && self.settings.sends_private() && ctx.transfers.has_store {
                ctx.retry(Mark::Refused);
            }
        }
        self.planned_limits = ctx.peer.known().lists();
        let mut windows = self.windows(&[Role::Main]);
        let is_for_people = ctx.strategy.subject == SyncSubject::People;
        let mut people_max = 0;
        if is_for_people {
            let people =
                |window: &Window| window.chunk.members().map_or(0, |members| members.people.len());
            windows.sort_by_key(|window| std::cmp::Reverse(people(window)));
            people_max = windows.first().map_or(0, people);
        }
        let quirks = ctx.peer.known().quirks();
        // If the list truncation test was inconclusive, a collector retries it at the next audit.
        let can_wait = is_for_people
            && matches!(self.trigger, Trigger::Resume | Trigger::FilterChange)
            && self.interrupted_checks == 0
            && quirks.lists == self.planned_limits;
        let is_checked = (quirks.checked_lists == Some(self.planned_limits) || can_wait)
            && quirks.checked_people >= people_max;
        if is_checked || !self.settings.dir.is_down() {
            windows.clear();
        }
        windows.extend(self.exempt_author_windows(&windows, ctx));
        windows.retain(|window| !is_rare(&window.chunk.filter));
        self.stage = Stage::Lists(ListCheck::new(
            &windows,
            self.verification_effort(ctx.strategy),
            people_max,
        ));
    }

    fn cutoffs(&self, ctx: &Context<'_>) -> Option<Cutoffs> {
        let is_used = self.settings.dir.is_down() && !self.ignores_horizon;
        ctx.transfers.horizon.as_ref().filter(|_| is_used)?.at(ctx.peer.wall(), self.planned_limits)
    }

    /// The windows that get a list of authors when `windows` are cut at the store's horizon.
    fn exempt_author_windows(&self, windows: &[Window], ctx: &Context<'_>) -> Vec<Window> {
        let Some(cutoffs) = self.cutoffs(ctx) else { return Vec::new() };
        let has_authors = |window: &Window| window.chunk.filter.authors.is_some();
        let cuts = windows.iter().filter(|it| !has_authors(it)).filter_map(|it| cutoffs.cut(it));
        cuts.flat_map(|cut| cut.kept).filter(has_authors).collect()
    }

    fn windows(&self, roles: &[Role]) -> Vec<Window> {
        let windows = roles.iter().flat_map(|role| self.scope.windows(*role, self.planned_limits));
        windows.filter(|window| !self.completed.contains(&window.chunk.key)).collect()
    }

    /// Makes as much progress as possible. Returns true exactly once, when the catch-up ends.
    pub(super) fn pump(&mut self, ctx: &mut Context<'_>) -> bool {
        loop {
            // A collector uploads nothing, so it compares meanwhile. Later stages need the pagination.
            let is_for_people = ctx.strategy.subject == SyncSubject::People;
            let is_searching =
                is_for_people && self.removals.is_in_pass() && !self.removals.pump(ctx);
            let next = match &mut self.stage {
                Stage::Removals if is_for_people => Some(self.start_comparing(ctx)),
                Stage::Paginating(_) | Stage::VerifyUploads if is_searching => None,
                Stage::Idle => {
                    self.removals.pump(ctx);
                    None
                }
                Stage::Lists(check) => check.pump(ctx.peer).then(|| self.check_sort_order(ctx)),
                Stage::Order => ctx.peer.probe.is_idle().then(|| self.check_sync_state(ctx)),
                Stage::State(check) => check.pump(ctx).then(|| self.start_removals(ctx)),
                Stage::Removals => self.removals.pump(ctx).then(|| self.start_comparing(ctx)),
                Stage::Comparing(comparing) => {
                    comparing.pump(ctx).map(|left| self.start_paginating(left, ctx))
                }
                Stage::Paginating(paginating) => {
                    paginating.pump(ctx).then(|| self.start_uploading(ctx))
                }
                Stage::Uploading(uploading) => uploading.pump(ctx).then_some(Stage::VerifyUploads),
                Stage::VerifyUploads => upload_check::pump(ctx).then(|| {
                    self.is_repeat_due |= upload_check::retry_after_loss(ctx);
                    self.is_repeat_due |= upload_check::retry_after_relaxed_age_limit(ctx);
                    Stage::Privileges(PrivilegeCheck::new(&self.settings, &self.scope, ctx))
                }),
                Stage::Privileges(check) => check.pump(ctx).then_some(Stage::Idle),
            };
            match next {
                Some(stage) => self.stage = stage,
                None if self.replan_if_needed(ctx) => continue,
                None => return false,
            }
            if self.is_running() {
                continue;
            }
            if !self.is_repeat_due {
                return true;
            }
            self.plan(ctx);
        }
    }

    fn check_sort_order(&mut self, ctx: &mut Context<'_>) -> Stage {
        if self.settings.dir.is_down() && order_check::begin(&self.windows(&[Role::Main]), ctx.peer)
        {
            return Stage::Order;
        }
        self.check_sync_state(ctx)
    }

    fn check_sync_state(&mut self, ctx: &mut Context<'_>) -> Stage {
        if self.trigger == Trigger::FilterChange {
            return self.start_comparing(ctx);
        }
        let retries = self.last_retry_connection < ctx.transfers.counts.connections;
        Stage::State(Box::new(StateCheck::new(&self.windows(&[Role::Main]), retries, ctx)))
    }

    fn start_removals(&mut self, ctx: &mut Context<'_>) -> Stage {
        self.removals.begin_pass(ctx);
        Stage::Removals
    }

    fn start_comparing(&mut self, ctx: &mut Context<'_>) -> Stage {
        self.last_retry_connection = ctx.transfers.counts.connections;
        // A relay may stall a request for gift wraps until the client authenticates. Sending it early overlaps that
        // wait with downloads from other relays, and triggers authentication before the main comparison.
        let mut windows =
            self.windows(&[Role::EarlyDeletions, Role::OtherDeletions, Role::Private, Role::Main]);
        self.planned = windows.iter().map(|window| window.chunk.key).collect();
        let contradiction = ctx.peer.known().quirks().contradiction.clone();
        let reason = match self.settings.mode {
            Mode::Req => None,
            _ => contradiction.map(Observation::Contradicted),
        };
        if self.settings.mode == Mode::Auto && self.no_negentropy.is_none() {
            self.no_negentropy = ctx.peer.known().no_negentropy(ctx.peer.wall());
        }
        let reason = reason.or(self.no_negentropy.clone().map(Observation::NoNegentropy));
        // A comparison would take the events of an upstream that is still silent for withheld ones.
        let is_suspect = self.settings.mode == Mode::Auto
            && self.settings.dir.is_down()
            && ctx.coverage.was_silent(&windows);
        if reason.is_some() || self.settings.mode == Mode::Req || is_suspect {
            reason.into_iter().for_each(|reason| ctx.evidence.add(reason));
            windows.retain(|window| window.chunk.role != Role::EarlyDeletions);
            return self.start_paginating(windows, ctx);
        }
        let sizes = self.sample_sizes(ctx.strategy);
        let withheld = ctx.transfers.ledger.count(Mark::Withheld);
        if withheld > 0 && self.trigger != Trigger::FilterChange && self.settings.dir.is_down() {
            ctx.transfers.counts.gone += withheld;
            ctx.evidence.add(Observation::Withheld(withheld));
        }
        let cutoffs = self.cutoffs(ctx);
        let comparing = Comparing::new(windows, cutoffs, sizes, &self.settings, self.jitter, ctx);
        Stage::Comparing(Box::new(comparing))
    }

    fn sample_sizes(&self, strategy: &Strategy) -> SampleSizes {
        let share =
            SAMPLE_EVENTS / self.scope.count_usual_chunks(self.planned_limits).max(1) as u64;
        let share = if self.trigger == Trigger::Resume { 0 } else { share };
        let full = share.max(SAMPLE_EVENTS_MIN);
        let usual = if self.verification_effort(strategy) == CheckEffort::Brief {
            SAMPLE_EVENTS_BRIEF
        } else {
            full
        };
        let unlimited = if self.trigger == Trigger::Initial { full } else { usual };
        SampleSizes { usual, unlimited }
    }

    fn start_paginating(&mut self, mut windows: Vec<Window>, ctx: &mut Context<'_>) -> Stage {
        if let Some(Observation::NoNegentropy(refused)) = ctx.evidence.first(Cause::NoNegentropy) {
            let is_news = self.no_negentropy.replace(refused.clone()).is_none();
            if is_news && refused.kind == Refusal::Final && denies_negentropy(&refused.text) {
                let wall = ctx.peer.wall();
                ctx.peer.known_mut().note_no_negentropy(refused.text.clone(), wall);
            }
        }
        if self.settings.mode == Mode::Negentropy {
            // Still paginate rejected kinds: the relay may serve them by `REQ` but not by NIP-77.
            windows.retain(|window| self.has_isolated_kinds(window));
        }
        self.paged = Window::merge(windows);
        if self.paged.is_empty() {
            return Stage::VerifyUploads;
        }
        ctx.transfers.track_presence();
        if !self.settings.dir.is_down() {
            return self.start_uploading(ctx);
        }
        let audit_s = if let Trigger::Audit(seconds) = self.trigger { Some(seconds) } else { None };
        let cut = self.cutoffs(ctx).map(|cutoffs| cutoffs.cut_all(&self.paged));
        let windows = cut.unwrap_or_else(|| self.paged.clone());
        let mut effort = CheckEffort::Full;
        if ctx.strategy.subject == SyncSubject::People {
            ctx.coverage.inherit_synced_spans(&windows, ctx.peer.wall());
            effort = self.verification_effort(ctx.strategy);
        }
        ctx.coverage.inherit_from_parents(&windows, ctx.peer.wall());
        ctx.coverage.expire(&windows, ctx.peer.wall());
        let expects_events = self.has_unserved_ids || ctx.coverage.was_silent(&windows);
        let mut paginating = Paginating::new(windows, self.settings.dry_run, audit_s, effort, ctx);
        paginating.expects_events = expects_events;
        Stage::Paginating(Box::new(paginating))
    }

    fn start_uploading(&self, ctx: &mut Context<'_>) -> Stage {
        if !self.settings.dir.is_up() {
            return Stage::VerifyUploads;
        }
        let windows = self.paged.iter().filter(|window| !window.is_deletions());
        Stage::Uploading(Box::new(Uploading::new(windows.cloned().collect(), ctx)))
    }

    /// Handles the current stage's request for a new plan. Returns false if there is none.
    fn replan_if_needed(&mut self, ctx: &mut Context<'_>) -> bool {
        let replan_reason = match &mut self.stage {
            Stage::Comparing(comparing) => comparing.replan_reason.take(),
            Stage::Paginating(paginating) => paginating.replan_reason.take(),
            _ => None,
        };
        match replan_reason {
            None => return false,
            Some(ReplanReason::Contradicted(how)) => {
                ctx.peer.known_mut().note_contradiction(how);
                ctx.coverage.mark_changed();
                self.plan(ctx);
            }
            Some(ReplanReason::Refused(window, refused)) => {
                self.handle_refusal(window, refused, ctx)
            }
        }
        true
    }

    /// Routes a peer event to the stage that is waiting for it.
    pub(super) fn handle(&mut self, event: PeerEvent, ctx: &mut Context<'_>) {
        use DownloadEvent::Unserved;
        match (&mut self.stage, event) {
            (Stage::Comparing(_), PeerEvent::Download(Unserved(_, refused)))
            | (Stage::Uploading(_), PeerEvent::Lookup(Unserved(_, refused)))
                if ctx.peer.narrow_id_requests(&refused) =>
            {
                self.plan(ctx);
            }
            (Stage::Comparing(_), PeerEvent::Download(Unserved(_, refused))) => {
                self.fall_back_to_pages(refused, ctx);
            }
            (Stage::Comparing(_), PeerEvent::Lookup(event)) => ctx.transfers.handle_lookup(event),
            (Stage::Comparing(stage), PeerEvent::Session(event)) => {
                stage.handle_session(event, ctx)
            }
            (Stage::Comparing(stage), PeerEvent::ProbeResult(probed)) => {
                stage.handle_probe(probed, ctx)
            }
            (Stage::Paginating(stage), PeerEvent::Page(event)) => {
                stage.handle_event(event, ctx);
                self.replan_if_needed(ctx);
            }
            (Stage::Uploading(stage), PeerEvent::Lookup(event)) => stage.handle_event(event, ctx),
            (Stage::VerifyUploads, PeerEvent::Lookup(event)) => {
                ctx.transfers.read_back.handle_lookup(event)
            }
            (Stage::VerifyUploads, PeerEvent::ProbeResult(probed)) => {
                ctx.transfers.read_back.handle_probe(probed)
            }
            (Stage::Order, PeerEvent::ProbeResult(probed)) => {
                if let Some(refused) = order_check::ordering_violation(&probed) {
                    ctx.peer.known_mut().note_kindless_refusal(refused);
                    ctx.peer.client.note_gain();
                    self.plan(ctx);
                }
            }
            (Stage::State(check), PeerEvent::ProbeResult(probed)) => {
                check.handle_probe(probed, ctx)
            }
            (Stage::Privileges(check), PeerEvent::ProbeResult(probed)) => {
                check.handle_probe(&probed, ctx)
            }
            (Stage::Lists(check), PeerEvent::ProbeResult(probed)) => {
                ctx.peer.client.note_gain();
                if probed.as_ref().is_err_and(|refused| refused.kind.may_pass()) {
                    self.interrupted_checks += 1;
                    self.is_repeat_due = self.interrupted_checks < LIST_CHECKS_MAX;
                }
                if let Some((list, filter)) = check.handle_probe(probed) {
                    ctx.peer.known_mut().note_cut_list(list, &filter);
                    self.plan(ctx);
                } else if check.has_passed() {
                    ctx.peer.known_mut().note_checked_lists();
                }
            }
            _ => {}
        }
    }

    pub(super) fn handle_destination_probe(&mut self, probed: &ProbeResult, ctx: &mut Context<'_>) {
        if let Stage::Privileges(check) = &mut self.stage {
            check.handle_probe(probed, ctx);
        }
    }

    /// Switches to pagination when the upstream lists events but rejects requests by id.
    fn fall_back_to_pages(&mut self, refused: Refused, ctx: &mut Context<'_>) {
        let text = format!("it does not give events by id: {}", refused.text);
        self.no_negentropy = Some(Refused::new(refused.kind, text));
        self.has_unserved_ids = refused.kind != Refusal::Auth;
        self.plan(ctx);
        if refused.kind == Refusal::Auth {
            ctx.evidence.add(Observation::AuthRequired(refused.text));
        }
    }

    /// Handles the result of the local side's reconciliation step.
    pub(super) fn on_reconciled(
        &mut self,
        id: ComparisonId,
        result: StepResult,
        ctx: &mut Context<'_>,
    ) {
        match &mut self.stage {
            Stage::Comparing(comparing) => comparing.on_reconciled(id, result, ctx),
            Stage::Paginating(paginating) => paginating.on_reconciled(id, result, ctx),
            Stage::Uploading(uploading) => uploading.on_reconciled(id, result, ctx),
            Stage::Idle
            | Stage::Lists(_)
            | Stage::Order
            | Stage::State(_)
            | Stage::Removals
            | Stage::VerifyUploads
            | Stage::Privileges(_) => {}
        }
    }
}
