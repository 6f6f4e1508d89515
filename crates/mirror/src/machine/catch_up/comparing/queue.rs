//! The queue of windows to reconcile: deletion requests first, then the newest events.

use std::collections::VecDeque;

use zeolite_client::is_rare;

use crate::machine::plan::horizon::Cut;
use crate::machine::plan::span::{Span, Spans};
use crate::machine::plan::window::{Role, Window};
use crate::settings::Direction;

#[derive(Clone, Debug)]
pub(super) struct CompareTask {
    pub window: Window,
    /// Whether to cache the range fingerprints for the next sync. False for split windows.
    pub keeps_digest: bool,
    /// The time spans to compare, once change detection has found them.
    pub changed: Option<Spans>,
    /// Whether this pass verifies that the upstream lists the uploaded events.
    pub is_read_back: bool,
    /// Whether the set check has passed or can be skipped.
    pub is_checked: bool,
    /// The window needs no further round, unless the local side fails to store or read an event.
    pub is_settled: bool,
    /// Consecutive rounds that found differences. Progress with full transfer queues resets it.
    pub rounds: u32,
    /// The total number of transferred events at the start of the latest round.
    pub transferred_count: u64,
}

impl CompareTask {
    pub(super) fn new(window: Window, keeps_digest: bool) -> Self {
        Self {
            // The main window's set check already covers these deletion requests.
            is_checked: window.chunk.role == Role::EarlyDeletions,
            window,
            keeps_digest,
            changed: None,
            is_read_back: false,
            is_settled: false,
            rounds: 0,
            transferred_count: 0,
        }
    }
}

#[derive(Debug)]
pub(super) struct Queue {
    pub waiting: VecDeque<CompareTask>,
    /// Deletion requests are being synced. Other windows wait until they are stored.
    pub is_syncing_deletions: bool,
    /// Deletion windows that move to the front of the queue when another window differs.
    pub early_deletions: VecDeque<CompareTask>,
    /// Windows that had differences, and may be compared again after the transfers.
    pub dirty: Vec<CompareTask>,
    /// Windows that fall back to pagination.
    pub to_paginate: Vec<Window>,
}

impl Queue {
    /// Deletion windows must come first in `windows`.
    pub(super) fn new(windows: Vec<Window>, keeps_digest: bool) -> Self {
        let tasks = windows.into_iter().map(|window| CompareTask::new(window, keeps_digest));
        let (early_deletions, waiting): (_, VecDeque<_>) =
            tasks.partition(|task| task.window.chunk.role == Role::EarlyDeletions);
        let is_syncing_deletions = waiting.front().is_some_and(|task| task.window.is_deletions());
        Self {
            waiting,
            is_syncing_deletions,
            early_deletions,
            dirty: Vec::new(),
            to_paginate: Vec::new(),
        }
    }

    /// Whether the next window must wait for the pending deletion requests to be stored.
    pub(super) fn must_await_deletions(&self) -> bool {
        self.is_syncing_deletions
            && !self.waiting.front().is_some_and(|task| task.window.is_deletions())
    }

    pub(super) fn has_deletions_before(&self, task: &CompareTask) -> bool {
        !task.window.is_deletions() && !self.early_deletions.is_empty()
    }

    pub(super) fn put_behind_deletions(&mut self, task: CompareTask) {
        self.waiting.push_front(task);
        self.early_deletions.drain(..).for_each(|task| self.waiting.push_front(task));
        self.is_syncing_deletions = true;
    }

    /// Queues the windows behind a cut, as far as they lie in the `changed` spans. Returns the recent part.
    pub(super) fn push_older(
        &mut self,
        cut: Cut,
        changed: &Spans,
        dir: Direction,
    ) -> Option<Window> {
        for window in cut.kept.into_iter().chain(dir.is_up().then_some(cut.older)) {
            let changed = changed.within(window.span);
            if !changed.is_empty() {
                // A set of rare kinds is nearly empty, and listing all of it saves a request of 30 kB.
                let changed = Some(changed).filter(|_| !is_rare(&window.chunk.filter));
                self.waiting.push_back(CompareTask { changed, ..CompareTask::new(window, false) });
            }
        }
        cut.recent
    }

    /// Takes the dates of a flood out of the `changed` spans, and queues them for uploads only.
    pub(super) fn skip_flood(
        &mut self,
        window: &Window,
        flood: &Spans,
        changed: &mut Spans,
        dir: Direction,
    ) {
        let mut skipped = changed.clone();
        skipped.intersect_with(flood);
        skipped.iter().for_each(|span| changed.remove(span));
        if let Some(span) = skipped.iter().reduce(Span::hull).filter(|_| dir.is_up()) {
            let task = CompareTask::new(window.upload_only(span), false);
            self.waiting.push_back(CompareTask { changed: Some(skipped), ..task });
        }
    }

    /// Hands all windows with this role to pagination, or every window if the role is `Main`.
    pub(super) fn fall_back(&mut self, window: Window) {
        let role = window.chunk.role;
        let is_left = |task: &CompareTask| role == Role::Main || task.window.chunk.role == role;
        let (to_paginate, waiting): (VecDeque<_>, _) = self.waiting.drain(..).partition(is_left);
        self.waiting = waiting;
        let dirty = self.dirty.extract_if(.., |task| is_left(task));
        let windows = to_paginate.into_iter().chain(dirty).map(|task| task.window).chain([window]);
        self.to_paginate.extend(windows.filter(|window| window.chunk.role != Role::EarlyDeletions));
        if role == Role::Main {
            self.early_deletions.clear();
        }
    }
}
