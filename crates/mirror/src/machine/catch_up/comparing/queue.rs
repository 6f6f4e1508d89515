//! The windows of a comparing stage, and their order: deletions first, and then the newest.

use std::collections::VecDeque;

use crate::machine::span::Spans;
use crate::machine::window::{Role, Window};

#[derive(Clone, Debug)]
pub(super) struct Task {
    pub window: Window,
    /// Only a whole piece has an outline.
    pub is_outlined: bool,
    /// The times to compare, once a survey has found them.
    pub changed: Option<Spans>,
    /// Whether this is the pass that shows which uploads the upstream lists.
    pub is_read_back: bool,
    /// Whether the upstream's set needs no check any more.
    pub is_checked: bool,
    /// Whether it is compared again only if the local side has failed on an event.
    pub is_settled: bool,
    /// Rounds in a row that found differences although nothing was moved since.
    pub rounds: u32,
    /// How many events had been moved when the latest round began.
    pub moved: u64,
}

impl Task {
    pub(super) fn new(window: Window, is_outlined: bool) -> Self {
        Self {
            // The check of a main window covers its deletions.
            is_checked: window.piece.role == Role::EarlyDeletions,
            window,
            is_outlined,
            changed: None,
            is_read_back: false,
            is_settled: false,
            rounds: 0,
            moved: 0,
        }
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    pub waiting: VecDeque<Task>,
    /// Other windows wait until the deletions are stored.
    pub is_at_deletions: bool,
    /// Deletions that are pulled first as soon as something differs.
    pub early_deletions: VecDeque<Task>,
    /// Windows that differed. They may be compared again once everything found was transferred.
    pub dirty: Vec<Task>,
    /// Windows that cannot be compared.
    pub left: Vec<Window>,
}

impl Queue {
    /// `windows` have their deletions first.
    pub(super) fn new(windows: Vec<Window>, is_outlined: bool) -> Self {
        let tasks = windows.into_iter().map(|window| Task::new(window, is_outlined));
        let (early_deletions, waiting): (_, VecDeque<_>) =
            tasks.partition(|task| task.window.piece.role == Role::EarlyDeletions);
        let is_at_deletions = waiting.front().is_some_and(|task| task.window.is_deletions());
        Self { waiting, is_at_deletions, early_deletions, dirty: Vec::new(), left: Vec::new() }
    }

    /// Whether the next window waits until all that was asked for is done.
    pub(super) fn is_at_barrier(&self) -> bool {
        self.is_at_deletions && !self.waiting.front().is_some_and(|task| task.window.is_deletions())
    }

    pub(super) fn has_deletions_before(&self, task: &Task) -> bool {
        !task.window.is_deletions() && !self.early_deletions.is_empty()
    }

    pub(super) fn put_behind_deletions(&mut self, task: Task) {
        self.waiting.push_front(task);
        self.early_deletions.drain(..).for_each(|task| self.waiting.push_front(task));
        self.is_at_deletions = true;
    }

    /// Leaves this window and all of its role. With a main one, all windows are left.
    pub(super) fn leave(&mut self, window: Window) {
        let role = window.piece.role;
        let is_left = |task: &Task| role == Role::Main || task.window.piece.role == role;
        let (left, waiting): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_left);
        self.waiting = waiting;
        let dirty = self.dirty.extract_if(.., |task| is_left(task));
        let windows = left.into_iter().chain(dirty).map(|task| task.window).chain([window]);
        self.left.extend(windows.filter(|window| window.piece.role != Role::EarlyDeletions));
        if role == Role::Main {
            self.early_deletions.clear();
        }
    }
}
