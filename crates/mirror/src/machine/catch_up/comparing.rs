//! Comparing windows by NIP-77, in rounds, until nothing differs that is not explained. Windows that
//! cannot be compared are left for pages.

use std::collections::VecDeque;
use std::time::Duration;

use zeolite_client::{Backoff, Refusal, Refused};

use super::outlining::{Outlining, Rest, StagedOutlines};
use super::work::{LocalHealth, Round, Setback, Work};
use crate::machine::interface::{ComparisonId, Differences, Effect, ReconcileError, ReconcileStep};
use crate::machine::limits::{ROUNDS_MAX, WINDOWS_WAITING_MAX};
use crate::machine::outline;
use crate::machine::peer::{Probed, SessionEvent};
use crate::machine::set_check::{Checked, SetCheck};
use crate::machine::verdict::Observation;
use crate::machine::window::{PieceKey, Role, Window};
use crate::settings::Settings;

/// Sessions in a row that either side ends early until NIP-77 is given up.
const INTERRUPTIONS_MAX: u32 = 6;

/// Single seconds that are too large until the upstream counts as one that refuses every size.
const LARGE_SECONDS_MAX: u32 = 16;

/// Failures of the local side in a row until the catch-up ends.
const LOCAL_FAILURES_MAX: u32 = 5;

/// How comparisons save traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompareMode {
    None,
    /// They begin with the outline of the upstream's set, and list no ids of the local side.
    Outlines,
}

/// The newest events by which each set is checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampleSizes {
    pub usual: u64,
    /// The size at a relay that ignores limits. A check leaves small samples out there, and the habit
    /// may show at any time of a catch-up.
    pub unlimited: u64,
}

#[derive(Clone, Debug)]
struct Task {
    window: Window,
    /// Whether the window is a whole piece whose outline has not been taken.
    needs_outline: bool,
    /// Whether the upstream's set needs no check any more.
    is_checked: bool,
    /// Whether it is compared again only if the local side has failed on an event.
    is_settled: bool,
    /// Rounds in a row that found differences although nothing was moved since.
    rounds: u32,
    /// How many events had been moved when the latest round began.
    moved: u64,
}

impl Task {
    fn new(window: Window) -> Self {
        // The check of a main window covers its deletions.
        let is_checked = window.piece.role == Role::EarlyDeletions;
        Self { window, needs_outline: false, is_checked, is_settled: false, rounds: 0, moved: 0 }
    }
}

/// One window under comparison.
#[derive(Debug)]
struct Comparison {
    id: ComparisonId,
    task: Task,
    outlining: Option<Outlining>,
    /// The next message, until there is room for what its answer may list.
    held: Option<Vec<u8>>,
    is_answered: bool,
    /// All differences are known, and the session belongs to the check.
    is_compared: bool,
    check: Option<SetCheck>,
    /// Something was found that nothing explains.
    differs: bool,
    /// There was no room for all that was found.
    is_cut: bool,
}

#[derive(Debug)]
pub(super) struct Comparing {
    is_dry_run: bool,
    windows_max: usize,
    jitter: f64,
    sample_sizes: SampleSizes,
    mode: CompareMode,
    staged: StagedOutlines,
    /// The piece whose unchanged outline is checked by a sample. It differs from visit to visit.
    sampled: Option<PieceKey>,
    /// Deletions first, and then the newest.
    waiting: VecDeque<Task>,
    /// Deletions that are pulled first as soon as something differs.
    early_deletions: Vec<Window>,
    /// Other windows wait until the deletions are in.
    is_at_deletions: bool,
    /// Windows that differed. They are compared again when everything found was moved.
    dirty: Vec<Task>,
    comparison: Option<Comparison>,
    left: Vec<Window>,
    splits: usize,
    large_seconds: u32,
    interruptions: u32,
    local_failures: u32,
    backoff: Backoff,
    resume_at: Duration,
    health: LocalHealth,
    setback: Option<Setback>,
}

impl Comparing {
    /// `windows` have their deletions first.
    pub(super) fn new(
        windows: Vec<Window>,
        sample_sizes: SampleSizes,
        (settings, jitter, mode): (&Settings, f64, CompareMode),
        work: &Work<'_>,
    ) -> Self {
        let is_early = |window: &Window| window.piece.role == Role::EarlyDeletions;
        let (early_deletions, windows): (Vec<_>, Vec<_>) = windows.into_iter().partition(is_early);
        let needs_outline = mode == CompareMode::Outlines;
        let sampled = windows.get((jitter * windows.len() as f64) as usize).or(windows.first());
        let sampled = sampled.map(|window| window.piece.key);
        Self {
            mode,
            staged: StagedOutlines::new(jitter, work),
            sampled,
            is_dry_run: settings.dry_run,
            windows_max: settings.limits.windows_max,
            jitter,
            sample_sizes,
            is_at_deletions: windows.first().is_some_and(Window::is_deletions),
            waiting: windows
                .into_iter()
                .map(|it| Task { needs_outline, ..Task::new(it) })
                .collect(),
            early_deletions,
            dirty: Vec::new(),
            comparison: None,
            left: Vec::new(),
            splits: 0,
            large_seconds: 0,
            interruptions: 0,
            local_failures: 0,
            backoff: Backoff::default(),
            resume_at: Duration::ZERO,
            health: LocalHealth::new(work),
            setback: None,
        }
    }

    pub(super) fn is_at_deletions(&self) -> bool {
        self.is_at_deletions
    }

    pub(super) fn deadline(&self) -> Duration {
        self.resume_at
    }

    pub(super) fn take_setback(&mut self) -> Option<Setback> {
        self.setback.take()
    }

    /// Does what can be done now. At the end it returns the windows that it could not compare.
    pub(super) fn pump(&mut self, work: &mut Work<'_>) -> Option<Vec<Window>> {
        self.pump_comparison(work);
        while self.comparison.is_none() && self.setback.is_none() {
            let is_next_deletions = self.waiting.front().is_some_and(|it| it.window.is_deletions());
            if self.is_at_deletions && !is_next_deletions {
                self.is_at_deletions = !work.is_idle();
                if self.is_at_deletions {
                    break;
                }
            }
            if work.peer.now() < self.resume_at {
                break;
            }
            if let Some(task) = self.waiting.pop_front() {
                self.compare(task, work);
            } else if !work.is_idle() {
                break;
            } else if !self.begin_round(work) {
                self.left.iter().for_each(|window| self.staged.doubt(window));
                self.staged.keep(work);
                return Some(std::mem::take(&mut self.left));
            }
        }
        None
    }

    fn compare(&mut self, task: Task, work: &mut Work<'_>) {
        let filter = task.window.filter();
        let frame_bytes_max = work.peer.begin_session(filter.clone());
        let id = work.compare(ReconcileStep::Start { filter, frame_bytes_max });
        work.transfers.counts_mut().reconciliations += 1;
        work.transfers.begin_comparison();
        let SampleSizes { usual, unlimited } = self.sample_sizes;
        let sample_events =
            if work.peer.known().habits().ignores_limit { unlimited } else { usual };
        let check = (!task.is_checked)
            .then(|| SetCheck::new(task.window.clone(), sample_events, true, work.peer));
        let outlining = task.needs_outline.then(|| {
            let earlier = work.coverage.outline(&task.window, work.peer.wall());
            Outlining::new(
                task.window.clone(),
                earlier,
                self.sampled == Some(task.window.piece.key),
            )
        });
        self.comparison = Some(Comparison {
            id,
            outlining,
            task: Task { moved: work.transfers.moved(), ..task },
            held: None,
            is_answered: false,
            is_compared: false,
            check,
            differs: false,
            is_cut: false,
        });
    }

    fn pump_comparison(&mut self, work: &mut Work<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        if let Some(message) = comparison.held.take_if(|_| work.peer.has_room()) {
            work.peer.ask(message);
        }
        let checked = match &mut comparison.check {
            Some(check) if comparison.is_compared => {
                check.pump(work.peer, &|id| work.transfers.is_withheld(id))
            }
            Some(check) if comparison.is_answered => return check.sample(work.peer),
            None if comparison.is_compared => Some(Checked::Whole),
            _ => None,
        };
        let Some(checked) = checked else { return };
        let Some(Comparison { task, differs, is_cut, .. }) = self.end_comparison(work) else {
            return;
        };
        work.peer.note_gain();
        if !matches!(checked, Checked::Whole | Checked::Outdated { is_explained: true }) {
            self.staged.doubt(&task.window);
        }
        match checked {
            Checked::Whole if !differs => {}
            // A second comparison would list all that other upstreams have brought. Each needed event
            // is accounted for, and the outline shows what the upstream gets meanwhile.
            Checked::Whole if self.mode == CompareMode::Outlines && !is_cut => {
                self.note_dirty(Task { is_checked: true, is_settled: true, ..task }, is_cut, work);
            }
            // A set that a passing fault has emptied must not be taken for the rest of a cut one.
            Checked::Whole | Checked::Outdated { is_explained: true } => {
                self.note_dirty(Task { is_checked: !is_cut, ..task }, is_cut, work);
            }
            Checked::Outdated { is_explained: false } if self.is_dry_run && task.rounds == 0 => {
                self.waiting.push_front(Task { rounds: 1, ..task });
            }
            Checked::Outdated { is_explained: false } => self.note_dirty(task, is_cut, work),
            Checked::Contradicted(how) => self.setback = Some(Setback::Contradicted(how)),
            Checked::Unproven(refused)
                if refused.kind == Refusal::LongList || refused.is_about_kinds() =>
            {
                self.refuse(task, refused, work);
            }
            Checked::Unproven(Refused { kind, text }) => {
                let text = format!("its set cannot be checked: {text}");
                self.leave(task.window, Refused::new(kind, text), work);
            }
        }
    }

    /// Has windows that differed compared again. False if there are none.
    fn begin_round(&mut self, work: &mut Work<'_>) -> bool {
        work.transfers.begin_comparison();
        let round = self.health.end_round(work);
        if round == Round::Hopeless {
            self.dirty.clear();
            self.staged.doubt_all();
        }
        for task in std::mem::take(&mut self.dirty) {
            if task.is_settled && round == Round::Clean {
                continue;
            }
            if task.rounds >= ROUNDS_MAX {
                self.staged.doubt(&task.window);
            }
            if task.rounds < ROUNDS_MAX {
                let is_checked = task.is_checked && round == Round::Clean;
                self.waiting.push_back(Task { is_checked, is_settled: false, ..task });
            } else if task.moved == work.transfers.moved() || round == Round::Failed {
                let Task { window, rounds, .. } = task;
                work.evidence.add(Observation::StillDiffers { span: window.span, rounds });
            }
            // Otherwise both sets change while they are compared, and all that was found was moved.
        }
        !self.waiting.is_empty()
    }

    /// Has a window compared again in the next round. A dry run moves nothing and needs none.
    fn note_dirty(&mut self, task: Task, is_cut: bool, work: &Work<'_>) {
        if !self.is_dry_run && task.window.piece.role != Role::EarlyDeletions {
            let has_moved = task.moved < work.transfers.moved();
            let rounds = if is_cut && has_moved { 0 } else { task.rounds + 1 };
            self.dirty.push(Task { rounds, ..task });
        }
    }

    /// Frees what both sides hold for the comparison.
    fn end_comparison(&mut self, work: &mut Work<'_>) -> Option<Comparison> {
        let comparison = self.comparison.take()?;
        work.peer.close_session();
        work.peer.push_effect(Effect::EndReconcile);
        Some(comparison)
    }

    pub(super) fn cancel(&mut self, work: &mut Work<'_>) {
        self.end_comparison(work);
    }

    pub(super) fn take_probed(&mut self, probed: Probed, work: &mut Work<'_>) {
        match &mut self.comparison {
            Some(Comparison { outlining: Some(outlining), .. }) => {
                if let Some(rest) = outlining.take_probed(&probed) {
                    self.end_outlining(rest, work);
                }
            }
            Some(Comparison { check: Some(check), .. }) => check.take_probed(probed, work.peer),
            _ => {}
        }
    }

    /// Stages the new outline, and has the rest of the window compared.
    fn end_outlining(&mut self, rest: Rest, work: &mut Work<'_>) {
        let Some(Comparison { task, outlining, .. }) = &mut self.comparison else { return };
        task.needs_outline = false;
        let window = task.window.clone();
        outlining.take().into_iter().for_each(|outlining| self.staged.add(outlining));
        match rest {
            Rest::Whole => return,
            Rest::Changed(span) => {
                // A relay that begins to cut the set changes its first part.
                let is_checked = span != window.span;
                self.waiting.push_front(Task { is_checked, ..Task::new(window.over(span)) });
            }
            Rest::Doubted(span) => self.waiting.push_front(Task::new(window.over(span))),
            Rest::Nothing => {}
        }
        work.peer.note_gain();
        self.end_comparison(work);
    }

    /// Takes what the upstream says in the session.
    pub(super) fn take_session(&mut self, event: SessionEvent, work: &mut Work<'_>) {
        if let Some(Comparison { outlining: Some(outlining), .. }) = &mut self.comparison
            && let SessionEvent::Answer(message) = &event
        {
            let Some(rest) = outlining.take_answer(message, work.peer) else { return };
            self.end_outlining(rest, work);
        }
        let Some(comparison) = &mut self.comparison else { return };
        match (event, &mut comparison.check) {
            (event, Some(check)) if comparison.is_compared => check.take_session(event),
            (_, None) if comparison.is_compared => {}
            (SessionEvent::Answer(message), check) => {
                check.iter_mut().for_each(|check| check.observe(&message));
                work.transfers.counts_mut().rounds += 1;
                let step = ReconcileStep::Answer(message);
                work.peer.push_effect(Effect::Reconcile { id: comparison.id, step });
            }
            (SessionEvent::Interrupted, _) => self.interrupt("the session ends early".into(), work),
            (SessionEvent::Refused(refused), _) => {
                if let Some(Comparison { task, .. }) = self.end_comparison(work) {
                    self.refuse(task, refused, work);
                }
            }
        }
    }

    fn interrupt(&mut self, text: String, work: &mut Work<'_>) {
        let Some(Comparison { mut task, differs, .. }) = self.end_comparison(work) else { return };
        // Some relays end a session at a question that they do not expect.
        task.needs_outline = false;
        if differs {
            // The differences found so far are being moved, and the next round finds the rest.
            return self.dirty.push(task);
        }
        self.interruptions += u32::from(work.peer.is_up());
        if self.interruptions > INTERRUPTIONS_MAX {
            let text = work.peer.session_refusal().unwrap_or(text);
            self.leave(task.window, Refused::new(Refusal::Final, text), work);
        } else {
            self.waiting.push_front(task);
        }
    }

    /// Takes the local side's part of a comparison.
    pub(super) fn reconciled(
        &mut self,
        id: ComparisonId,
        result: Result<Differences, ReconcileError>,
        work: &mut Work<'_>,
    ) {
        if self.comparison.as_ref().is_none_or(|comparison| comparison.id != id) {
            return;
        }
        let refused = match result {
            Ok(step) => return self.take_step(step, work),
            Err(ReconcileError::TooLarge(text)) => Refused::new(Refusal::TooLarge, text),
            Err(ReconcileError::Unsupported(text)) => Refused::new(Refusal::Final, text),
            Err(ReconcileError::Busy(text)) => {
                self.resume_at = work.peer.now() + self.backoff.next(self.jitter);
                return self.interrupt(text, work);
            }
            Err(ReconcileError::Failed(text)) => return self.fail_locally(text, work),
        };
        if let Some(Comparison { task, .. }) = self.end_comparison(work) {
            self.refuse(task, refused, work);
        }
    }

    fn take_step(&mut self, Differences { next, have, need }: Differences, work: &mut Work<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        if comparison.outlining.is_some() {
            comparison.held = Some(outline::question());
            return;
        }
        let is_main = !comparison.task.window.is_deletions();
        // A collector has the events of other upstreams too.
        let has_more = !have.is_empty() && self.mode == CompareMode::None;
        let differs = || has_more || need.iter().any(|id| work.transfers.is_needed(id));
        if is_main && !self.early_deletions.is_empty() && differs() {
            let Some(Comparison { task, .. }) = self.end_comparison(work) else { return };
            self.waiting.push_front(task);
            for window in self.early_deletions.drain(..) {
                self.waiting.push_front(Task::new(window));
            }
            self.is_at_deletions = true;
            return;
        }
        let withheld =
            if comparison.task.rounds == 0 { work.transfers.count_withheld(&need) } else { 0 };
        if withheld > 0 {
            work.evidence.add(Observation::Withheld(withheld));
        }
        if comparison.task.rounds > 0 {
            work.transfers.insist(&need);
        }
        let down = work.transfers.fetch(&need, work.peer);
        let up = work.transfers.send(if is_main { &have } else { &[] }, work.peer);
        comparison.differs |= down.differs || up.differs;
        comparison.is_cut |= down.is_cut || up.is_cut;
        comparison.is_answered = work.peer.is_session_answered();
        comparison.is_compared = next.is_none();
        comparison.held =
            if self.mode == CompareMode::Outlines { next.map(outline::without_ids) } else { next };
        if comparison.is_compared {
            self.backoff.reset();
            self.local_failures = 0;
            self.interruptions = 0;
        }
    }

    fn fail_locally(&mut self, text: String, work: &mut Work<'_>) {
        let Some(Comparison { task, .. }) = self.end_comparison(work) else { return };
        self.local_failures += 1;
        if self.local_failures < LOCAL_FAILURES_MAX {
            self.resume_at = work.peer.now() + self.backoff.next(self.jitter);
            return self.waiting.push_front(task);
        }
        work.evidence.add(Observation::LocalFailed(text));
        self.waiting.clear();
        self.dirty.clear();
        self.staged.doubt_all();
    }

    fn refuse(&mut self, task: Task, refused: Refused, work: &mut Work<'_>) {
        match refused.kind {
            Refusal::TooLarge => self.split(task.window, refused.text, work),
            Refusal::LongList => self.setback = Some(Setback::Refused(task.window, refused)),
            _ if refused.is_about_kinds() => {
                self.setback = Some(Setback::Refused(task.window, refused))
            }
            _ => self.leave(task.window, refused, work),
        }
    }

    /// Replaces a window that is too large by its halves, the newer first, a bounded number of times.
    fn split(&mut self, window: Window, text: String, work: &mut Work<'_>) {
        self.splits += 1;
        work.peer.note_gain();
        let is_hopeless = self.splits >= self.windows_max
            || self.waiting.len() >= WINDOWS_WAITING_MAX
            || self.large_seconds >= LARGE_SECONDS_MAX;
        if is_hopeless {
            let text = format!("too many windows refused: {text}");
            self.leave(window, Refused::new(Refusal::Final, text), work);
        } else if let Some((older, newer)) = window.span.split(work.peer.wall()) {
            work.transfers.counts_mut().splits += 1;
            self.waiting.push_front(Task::new(window.over(older)));
            self.waiting.push_front(Task::new(window.over(newer)));
        } else {
            self.large_seconds += 1;
            if window.piece.role == Role::EarlyDeletions {
                return;
            }
            work.evidence.add(Observation::SecondTooLarge { second: window.span.since, text });
            self.left.push(window);
        }
    }

    /// Leaves out a window whose kinds the upstream refuses.
    pub(super) fn skip(&mut self, window: &Window) {
        self.staged.doubt(window);
    }

    /// Leaves this window and all of its role for pages. The upstream may still reconcile the main
    /// filter if it refuses that of deletions.
    pub(super) fn leave(&mut self, window: Window, refused: Refused, work: &mut Work<'_>) {
        let role = window.piece.role;
        let is_left = |task: &Task| role == Role::Main || task.window.piece.role == role;
        let (left, waiting): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_left);
        self.waiting = waiting;
        let dirty = self.dirty.extract_if(.., |task| is_left(task));
        let windows = left.into_iter().chain(dirty).map(|task| task.window).chain([window]);
        self.left.extend(windows.filter(|window| window.piece.role != Role::EarlyDeletions));
        self.interruptions = 0;
        self.large_seconds = 0;
        if role == Role::Private && refused.kind == Refusal::Auth && !work.peer.has_key() {
            // Pages would be refused too, at some relays only after a wait for the login.
            let left = self.left.extract_if(.., |window| window.piece.role == role);
            left.for_each(|window| self.staged.doubt(&window));
            return work.evidence.add(Observation::PrivateRefused(refused.text));
        }
        if role == Role::Main {
            self.early_deletions.clear();
            work.evidence.add(Observation::NoNegentropy(refused));
        }
    }
}
