//! The windows of a comparing stage, and their order: deletions first, and then the newest.

use std::collections::VecDeque;

use crate::machine::window::{Role, Window};

/// What comes before the comparison of a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Preparation {
    None,
    /// The window is a whole piece whose outline has not been taken.
    Outline,
    /// The window is a whole piece of a first copy. It gets [`Self::Pages`] if the store lacks nearly all of it.
    MaybePages,
    Pages,
}

#[derive(Clone, Debug)]
pub(super) struct Task {
    pub window: Window,
    pub preparation: Preparation,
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
    pub(super) fn new(window: Window) -> Self {
        // The check of a main window covers its deletions.
        let is_checked = window.piece.role == Role::EarlyDeletions;
        let preparation = Preparation::None;
        Self { window, preparation, is_checked, is_settled: false, rounds: 0, moved: 0 }
    }
}

/// What the next window waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Barrier {
    None,
    /// Other windows wait until the deletions are in.
    Deletions,
    /// A first copy is being read.
    Pages,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub waiting: VecDeque<Task>,
    pub barrier: Barrier,
    /// Deletions that are pulled first as soon as something differs.
    pub early_deletions: Vec<Window>,
    /// Windows that differed. They are compared again when everything found was moved.
    pub dirty: Vec<Task>,
    /// Windows that cannot be compared.
    pub left: Vec<Window>,
}

impl Queue {
    /// `windows` have their deletions first.
    pub(super) fn new(windows: Vec<Window>, preparation: Preparation) -> Self {
        let is_early = |window: &Window| window.piece.role == Role::EarlyDeletions;
        let (early_deletions, windows): (Vec<_>, Vec<_>) = windows.into_iter().partition(is_early);
        let has_deletions = windows.first().is_some_and(Window::is_deletions);
        Self {
            waiting: windows
                .into_iter()
                .map(|window| Task { preparation, ..Task::new(window) })
                .collect(),
            barrier: if has_deletions { Barrier::Deletions } else { Barrier::None },
            early_deletions,
            dirty: Vec::new(),
            left: Vec::new(),
        }
    }

    /// Whether the next window waits until all that was asked for is done.
    pub(super) fn is_at_barrier(&self) -> bool {
        match self.barrier {
            Barrier::None => false,
            Barrier::Deletions => {
                !self.waiting.front().is_some_and(|task| task.window.is_deletions())
            }
            Barrier::Pages => true,
        }
    }

    /// Has this task wait behind the early deletions.
    pub(super) fn put_behind_deletions(&mut self, task: Task) {
        self.waiting.push_front(task);
        for window in self.early_deletions.drain(..) {
            self.waiting.push_front(Task::new(window));
            self.barrier = Barrier::Deletions;
        }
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
