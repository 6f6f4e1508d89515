//! Lets a pipeline stage be run by the stage before it, while its own thread sleeps.
//!
//! Waking a thread costs more than most stages spend on one event. So when nothing is queued for
//! the next stage, the thread that holds the event runs that stage itself (run to completion).

use std::sync::{Arc, Mutex, MutexGuard, Weak};

/// A stage's state. Its thread owns it, and unlocks it only to sleep.
pub(crate) struct Stage<T>(Arc<Mutex<T>>);

/// The previous stage's access to a [`Stage`]. Keep it only together with a sender to that stage's
/// inbox. The default value always declines.
pub(crate) struct Shortcut<T>(Weak<Mutex<T>>);

impl<T> Stage<T> {
    pub(crate) fn new(state: T) -> Self {
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn shortcut(&self) -> Shortcut<T> {
        Shortcut(Arc::downgrade(&self.0))
    }

    /// Panics if another thread has panicked in this stage, since the state may be inconsistent.
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().expect("the stage has not panicked")
    }

    /// Locks the stage if it is not running.
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().ok()
    }

    /// Call this once the stage's inbox has closed.
    pub(crate) fn into_inner(self) -> T {
        let state = Arc::into_inner(self.0).expect("only senders use the shortcut");
        state.into_inner().expect("the stage has not panicked")
    }
}

impl<T> Shortcut<T> {
    /// Calls `run` on this thread if the stage is not running. Never waits for the stage: returns
    /// the input if it is busy, or if `run` declines.
    pub(crate) fn try_run<I, O>(
        &self,
        input: I,
        run: impl FnOnce(&mut T, I) -> Result<O, I>,
    ) -> Result<O, I> {
        let Some(stage) = self.stage() else { return Err(input) };
        let Some(mut state) = stage.try_lock() else { return Err(input) };
        run(&mut state, input)
    }

    /// For a caller that must lock the stage before it can run it. `None` if the stage has ended.
    pub(crate) fn stage(&self) -> Option<Stage<T>> {
        self.0.upgrade().map(Stage)
    }
}

impl<T> Clone for Shortcut<T> {
    fn clone(&self) -> Self {
        Self(Weak::clone(&self.0))
    }
}

impl<T> Default for Shortcut<T> {
    fn default() -> Self {
        Self(Weak::new())
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    fn add(shortcut: &Shortcut<u32>, amount: u32) -> Result<u32, u32> {
        shortcut.try_run(amount, |total, amount| {
            *total += amount;
            Ok(*total)
        })
    }

    #[test]
    fn shortcut_declines_while_stage_runs_and_after_it_has_ended() {
        let stage = Stage::new(1);
        let shortcut = stage.shortcut();
        assert_eq!(add(&shortcut, 2), Ok(3));
        let running = stage.lock();
        assert_eq!(add(&shortcut, 4), Err(4));
        drop(running);
        assert_eq!(stage.into_inner(), 3);
        assert_eq!(add(&shortcut, 5), Err(5));
    }

    #[test]
    fn stage_never_runs_again_after_panic_on_another_thread() {
        let stage = Stage::new(1);
        let shortcut = stage.shortcut();
        let panics = || shortcut.try_run((), |_, ()| -> Result<(), ()> { panic!("on purpose") });
        assert!(catch_unwind(AssertUnwindSafe(panics)).is_err());
        assert_eq!(add(&shortcut, 2), Err(2));
        assert!(catch_unwind(AssertUnwindSafe(|| *stage.lock())).is_err());
    }
}
