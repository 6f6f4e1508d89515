//! Comparing windows by NIP-77, in rounds, until nothing differs that is not explained. Windows that
//! cannot be compared are left for pages.

mod queue;
mod setbacks;

use std::time::Duration;

use zeolite_client::{Refusal, Refused};
use zeolite_proto::EventId;
use zeolite_reconcile::{Body, Ranges};

use self::queue::{Barrier, Preparation, Queue, Task};
use self::setbacks::{Retries, Splits};
use super::outlining::{Outlining, Rest, StagedOutlines};
use super::own_ranges;
use super::work::{LocalHealth, Round, Setback, Work};
use crate::machine::interface::{
    ComparisonId, Differences, Effect, ReconcileError, ReconcileStep, StepResult,
};
use crate::machine::limits::{ROUNDS_MAX, WINDOWS_WAITING_MAX};
use crate::machine::outline;
use crate::machine::peer::{PageOptions, Past, Probed, SessionEvent};
use crate::machine::set_check::{Checked, SetCheck};
use crate::machine::strategy::CompareMode;
use crate::machine::verdict::Observation;
use crate::machine::window::{PieceKey, Role, Window};
use crate::settings::Settings;

/// Events that a store of hardly any must lack, by the upstream's first answer, for pages to be faster.
const PAGED_EVENTS_MIN: usize = 5_000;

/// The newest events by which each set is checked.
#[derive(Clone, Copy, Debug)]
pub(super) struct SampleSizes {
    pub usual: u64,
    /// The size at a relay that ignores limits. A check leaves small samples out there, and the habit
    /// may show at any time of a catch-up.
    pub unlimited: u64,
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
    /// Local events that the set lacks. They wait for its check, since a truncated set also lacks
    /// events that the relay has.
    unsent: Vec<EventId>,
    /// Something was found that nothing explains.
    differs: bool,
    /// There was no room for all that was found.
    is_cut: bool,
}

impl Comparison {
    fn send_unsent(&mut self, work: &mut Work<'_>) {
        let up = work.transfers.send_or_look_up(&std::mem::take(&mut self.unsent), work.peer);
        if up.differs && self.task.rounds == 0 {
            self.check.iter_mut().for_each(SetCheck::note_upload);
        }
        self.differs |= up.differs;
        self.is_cut |= up.is_cut;
    }
}

#[derive(Debug)]
pub(super) struct Comparing {
    is_dry_run: bool,
    unsent_ids_max: usize,
    sample_sizes: SampleSizes,
    staged: StagedOutlines,
    /// The piece whose unchanged outline is checked by a sample. It differs from visit to visit.
    sampled: Option<PieceKey>,
    queue: Queue,
    comparison: Option<Comparison>,
    splits: Splits,
    retries: Retries,
    health: LocalHealth,
    pub setback: Option<Setback>,
}

impl Comparing {
    /// `windows` have their deletions first. `is_first` if nothing is known of the upstream.
    pub(super) fn new(
        windows: Vec<Window>,
        sample_sizes: SampleSizes,
        is_first: bool,
        settings: &Settings,
        jitter: f64,
        work: &Work<'_>,
    ) -> Self {
        let preparation = match work.strategy.compare_mode {
            CompareMode::Outlines => Preparation::Outline,
            CompareMode::PagesFirst if is_first => Preparation::MaybePages,
            _ => Preparation::None,
        };
        let queue = Queue::new(windows, preparation);
        let sampled = queue.waiting.get((jitter * queue.waiting.len() as f64) as usize);
        Self {
            is_dry_run: settings.dry_run,
            unsent_ids_max: settings.limits.waiting_ids_max,
            sample_sizes,
            staged: StagedOutlines::new(jitter, work),
            sampled: sampled.or(queue.waiting.front()).map(|task| task.window.piece.key),
            queue,
            comparison: None,
            splits: Splits::new(settings.limits.windows_max),
            retries: Retries::new(jitter),
            health: LocalHealth::new(work),
            setback: None,
        }
    }

    pub(super) fn is_at_deletions(&self) -> bool {
        self.queue.barrier == Barrier::Deletions
    }

    pub(super) fn deadline(&self) -> Duration {
        self.retries.resume_at
    }

    /// Does what can be done now. At the end it returns the windows that it could not compare.
    pub(super) fn pump(&mut self, work: &mut Work<'_>) -> Option<Vec<Window>> {
        self.pump_comparison(work);
        while self.comparison.is_none() && self.setback.is_none() {
            if self.queue.is_at_barrier() {
                if !work.is_idle() {
                    break;
                }
                self.queue.barrier = Barrier::None;
            }
            if work.peer.now() < self.retries.resume_at {
                break;
            }
            if let Some(task) =
                self.queue.waiting.pop_front_if(|task| work.peer.turn_to(&task.window))
            {
                self.compare(task, work);
            } else if !work.is_idle()
                || work.transfers.send_deferred(self.queue.left.is_empty(), work.peer)
            {
                break;
            } else if !self.begin_round(work) {
                self.queue.left.iter().for_each(|window| self.staged.doubt(window));
                self.staged.keep(work);
                return Some(std::mem::take(&mut self.queue.left));
            }
        }
        None
    }

    fn compare(&mut self, task: Task, work: &mut Work<'_>) {
        if task.preparation == Preparation::Pages {
            // What the pages miss, the comparison finds. So their flaws are no evidence.
            work.peer
                .paging
                .read(task.window.clone(), PageOptions { past: Past::Unread, is_thorough: false });
            self.queue.barrier = Barrier::Pages;
            return self.queue.waiting.push_front(Task::new(task.window));
        }
        let filter = task.window.filter();
        let frame_bytes_max = work.peer.begin_session(filter.clone());
        let id = work.compare(ReconcileStep::Start { filter, frame_bytes_max });
        work.transfers.counts.reconciliations += 1;
        work.transfers.begin_comparison();
        let SampleSizes { usual, unlimited } = self.sample_sizes;
        let sample_events =
            if work.peer.known().habits().ignores_limit { unlimited } else { usual };
        let check = (!task.is_checked)
            .then(|| SetCheck::new(task.window.clone(), sample_events, true, work.peer));
        let outlining = (task.preparation == Preparation::Outline).then(|| {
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
            unsent: Vec::new(),
            differs: false,
            is_cut: false,
        });
    }

    fn pump_comparison(&mut self, work: &mut Work<'_>) {
        let Some(comparison) = &mut self.comparison else { return };
        if let Some(message) = comparison.held.take_if(|_| work.peer.has_room()) {
            work.peer.session.ask(message);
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
        let is_set_trusted = match checked {
            Checked::Whole | Checked::Outdated { is_explained: true } => true,
            // The sets of a busy relay may always be outdated, so only the first is doubted.
            Checked::Outdated { is_explained: false } => comparison.task.rounds > 0,
            Checked::Contradicted(_) | Checked::Unproven(_) => false,
        };
        if is_set_trusted {
            comparison.send_unsent(work);
        }
        let Some(Comparison { task, differs, is_cut, .. }) = self.end_comparison(work) else {
            return;
        };
        work.peer.client.note_gain();
        if !matches!(checked, Checked::Whole | Checked::Outdated { is_explained: true }) {
            self.staged.doubt(&task.window);
        }
        match checked {
            Checked::Whole if !differs => {}
            // A second comparison would list all that other upstreams have brought. Each needed event
            // is accounted for, and the outline shows what the upstream gets meanwhile.
            Checked::Whole if work.strategy.compare_mode == CompareMode::Outlines && !is_cut => {
                self.note_dirty(Task { is_checked: true, is_settled: true, ..task }, is_cut, work);
            }
            // A set that a passing fault has emptied must not be taken for the rest of a cut one.
            Checked::Whole | Checked::Outdated { is_explained: true } => {
                self.note_dirty(Task { is_checked: !is_cut, ..task }, is_cut, work);
            }
            Checked::Outdated { is_explained: false } if self.is_dry_run && task.rounds == 0 => {
                self.queue.waiting.push_front(Task { rounds: 1, ..task });
            }
            Checked::Outdated { is_explained: false } => self.note_dirty(task, is_cut, work),
            Checked::Contradicted(how) => self.setback = Some(Setback::Contradicted(how)),
            Checked::Unproven(Refused { kind, text }) => {
                let text = format!("its set cannot be checked: {text}");
                self.setback = Some(Setback::Refused(task.window, Refused::new(kind, text)));
            }
        }
    }

    /// Has windows that differed compared again. False if there are none.
    fn begin_round(&mut self, work: &mut Work<'_>) -> bool {
        work.transfers.begin_comparison();
        let round = self.health.end_round(work);
        if round == Round::Hopeless {
            self.queue.dirty.clear();
            self.staged.doubt_all();
        }
        for task in std::mem::take(&mut self.queue.dirty) {
            if task.is_settled && round == Round::Clean {
                continue;
            }
            if task.rounds >= ROUNDS_MAX {
                self.staged.doubt(&task.window);
            }
            if task.rounds < ROUNDS_MAX {
                let is_checked = task.is_checked && round == Round::Clean;
                self.queue.waiting.push_back(Task { is_checked, is_settled: false, ..task });
            } else if task.moved == work.transfers.moved() || round == Round::Failed {
                let Task { window, rounds, .. } = task;
                work.evidence.add(Observation::StillDiffers { span: window.span, rounds });
            }
            // Otherwise both sets change while they are compared, and all that was found was moved.
        }
        !self.queue.waiting.is_empty()
    }

    /// Has a window compared again in the next round. A dry run moves nothing and needs none.
    fn note_dirty(&mut self, task: Task, is_cut: bool, work: &Work<'_>) {
        if !self.is_dry_run && task.window.piece.role != Role::EarlyDeletions {
            let has_moved = task.moved < work.transfers.moved();
            let rounds = if is_cut && has_moved { 0 } else { task.rounds + 1 };
            self.queue.dirty.push(Task { rounds, ..task });
        }
    }

    /// Frees what both sides hold for the comparison. The next attempt finds unsent events again.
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
        task.preparation = Preparation::None;
        let window = task.window.clone();
        outlining.take().into_iter().for_each(|outlining| self.staged.add(outlining));
        match rest {
            Rest::Whole => return,
            Rest::Changed(span) => {
                // A relay that begins to cut the set changes its first part.
                let is_checked = span != window.span;
                self.queue.waiting.push_front(Task { is_checked, ..Task::new(window.over(span)) });
            }
            Rest::Doubted(span) => self.queue.waiting.push_front(Task::new(window.over(span))),
            Rest::Nothing => {}
        }
        work.peer.client.note_gain();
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
                work.transfers.counts.rounds += 1;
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
        task.preparation = Preparation::None;
        if differs {
            // The differences found so far are being moved, and the next round finds the rest.
            return self.queue.dirty.push(task);
        }
        if !self.retries.note_interruption(work.peer.is_up()) {
            let text = work.peer.session.refusal.clone().unwrap_or(text);
            self.leave(task.window, Refused::new(Refusal::Final, text), work);
        } else {
            self.queue.waiting.push_front(task);
        }
    }

    /// Takes the local side's part of a comparison.
    pub(super) fn reconciled(&mut self, id: ComparisonId, result: StepResult, work: &mut Work<'_>) {
        if self.comparison.as_ref().is_none_or(|comparison| comparison.id != id) {
            return;
        }
        let refused = match result {
            Ok(step) => return self.take_step(step, work),
            Err(ReconcileError::TooLarge(text)) => Refused::new(Refusal::TooLarge, text),
            Err(ReconcileError::Unsupported(text)) => Refused::new(Refusal::Final, text),
            Err(ReconcileError::Busy(text)) => {
                self.retries.pause(work.peer.now());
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
        let mode = work.strategy.compare_mode;
        let is_main = !comparison.task.window.is_deletions();
        let needed = || need.iter().filter(|id| work.transfers.is_needed(id));
        let mut gets_pages = false;
        if comparison.task.preparation == Preparation::MaybePages {
            // The first step is the local side's alone, and the second has the upstream's answer.
            let is_answered = work.peer.session.is_answered();
            gets_pages = is_answered
                && is_main
                && work.peer.download.is_alone()
                && needed().nth(PAGED_EVENTS_MIN).is_some();
            if gets_pages {
                comparison.task.preparation = Preparation::Pages;
            } else if is_answered || !next.as_deref().is_some_and(is_one_list) {
                comparison.task.preparation = Preparation::None;
            }
        }
        // A collector has the events of other upstreams too.
        let has_more = !have.is_empty() && mode != CompareMode::Outlines;
        let awaits_deletions = is_main
            && !self.queue.early_deletions.is_empty()
            && (has_more || needed().next().is_some());
        if gets_pages || awaits_deletions {
            let Some(Comparison { task, .. }) = self.end_comparison(work) else { return };
            return self.queue.put_behind_deletions(task);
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
        comparison.differs |= down.differs;
        comparison.is_cut |= down.is_cut;
        if is_main {
            comparison.unsent.extend(have);
        }
        if comparison.check.is_none() || comparison.unsent.len() > self.unsent_ids_max {
            comparison.send_unsent(work);
        }
        comparison.is_answered = work.peer.session.is_answered();
        comparison.is_compared = next.is_none();
        comparison.held = match mode {
            CompareMode::Outlines => next.map(outline::without_ids),
            CompareMode::OwnRanges => next.map(own_ranges::narrow),
            CompareMode::Whole | CompareMode::PagesFirst => next,
        };
        if comparison.is_compared {
            self.retries.note_success();
        }
    }

    fn fail_locally(&mut self, text: String, work: &mut Work<'_>) {
        let Some(Comparison { task, .. }) = self.end_comparison(work) else { return };
        if self.retries.note_local_failure() {
            self.retries.pause(work.peer.now());
            return self.queue.waiting.push_front(task);
        }
        work.evidence.add(Observation::LocalFailed(text));
        self.queue.waiting.clear();
        self.queue.dirty.clear();
        self.staged.doubt_all();
    }

    fn refuse(&mut self, task: Task, refused: Refused, work: &mut Work<'_>) {
        match refused.kind {
            Refusal::TooLarge => self.split(task.window, refused.text, work),
            _ => self.setback = Some(Setback::Refused(task.window, refused)),
        }
    }

    /// Replaces a window that is too large by its halves, the newer first, a bounded number of times.
    fn split(&mut self, window: Window, text: String, work: &mut Work<'_>) {
        work.peer.client.note_gain();
        let is_hopeless =
            !self.splits.take_one() || self.queue.waiting.len() >= WINDOWS_WAITING_MAX;
        if is_hopeless {
            let text = format!("too many windows refused: {text}");
            self.leave(window, Refused::new(Refusal::Final, text), work);
        } else if let Some((older, newer)) = window.span.split(work.peer.wall()) {
            work.transfers.counts.splits += 1;
            self.queue.waiting.push_front(Task::new(window.over(older)));
            self.queue.waiting.push_front(Task::new(window.over(newer)));
        } else {
            self.splits.large_seconds += 1;
            if window.piece.role == Role::EarlyDeletions {
                return;
            }
            work.evidence.add(Observation::SecondTooLarge { second: window.span.since, text });
            self.queue.left.push(window);
        }
    }

    /// Leaves this window for pages, and goes on with the others.
    pub(super) fn leave_only(&mut self, window: Window) {
        if window.piece.role != Role::EarlyDeletions {
            self.queue.left.push(window);
        }
    }

    /// Leaves this window and all of its role for pages. The upstream may still reconcile the main
    /// filter if it refuses that of deletions.
    pub(super) fn leave(&mut self, window: Window, refused: Refused, work: &mut Work<'_>) {
        let role = window.piece.role;
        self.queue.leave(window);
        self.retries.interruptions = 0;
        self.splits.large_seconds = 0;
        if role == Role::Private && refused.kind == Refusal::Auth && !work.peer.has_key {
            // Pages would be refused too, at some relays only after a wait for the login.
            let left = self.queue.left.extract_if(.., |window| window.piece.role == role);
            left.for_each(|window| self.staged.doubt(&window));
            return work.evidence.add(Observation::PrivateRefused(refused.text));
        }
        if role == Role::Main {
            work.evidence.add(Observation::NoNegentropy(refused));
        }
    }
}

/// Whether a first message lists the local side's ids, which it does for a set of hardly any.
fn is_one_list(message: &[u8]) -> bool {
    Ranges::new(message)
        .is_ok_and(|mut ranges| ranges.all(|range| matches!(range.body, Body::Ids(_))))
}
