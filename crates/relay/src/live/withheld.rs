//! Counts the logins whose private events a subscription has. `query/withheld.rs` sends those events.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use zeolite_proto::Seq;

/// What a subscription has of the events before its client's logins.
pub(crate) struct Withheld(Mutex<State>);

struct State {
    /// The ceiling of its query; `None` before its `EOSE`.
    ceiling: Option<Seq>,
    /// It has the events of this many logins.
    logins: usize,
    /// It is to get those of this many. A job is under way while that is more.
    wanted_logins: usize,
}

/// [`Withheld`] of a suspended subscription.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Answered {
    pub(crate) ceiling: u64,
    pub(crate) logins: usize,
}

impl Withheld {
    /// The subscription's own query gives the events of this many logins.
    pub(crate) fn new(logins: usize) -> Self {
        Self(Mutex::new(State { ceiling: None, logins, wanted_logins: logins }))
    }

    /// The number of logins whose events it has or will get.
    pub(crate) fn wanted_logins(&self) -> usize {
        self.0.lock().wanted_logins
    }

    /// Raises that number. True if a `WithheldJob` has to be started for it.
    pub(crate) fn ask_for(&self, logins: usize) -> bool {
        let mut state = self.0.lock();
        let has_job = state.wanted_logins > state.logins;
        state.wanted_logins = logins;
        !has_job && logins > state.logins
    }

    pub(crate) fn set_ceiling(&self, ceiling: Seq) {
        self.0.lock().ceiling = Some(ceiling);
    }

    pub(crate) fn save(&self) -> Option<Answered> {
        let state = self.0.lock();
        Some(Answered { ceiling: state.ceiling?.0, logins: state.logins })
    }

    /// `position` is the `Seq` at which the subscription continues.
    pub(crate) fn restore(&self, answered: Option<Answered>, position: Seq) {
        let Some(Answered { ceiling, logins }) = answered else {
            return self.set_ceiling(position);
        };
        let ceiling = Some(Seq(ceiling).min(position));
        *self.0.lock() = State { ceiling, logins, wanted_logins: logins };
    }

    /// True if later logins are wanted too.
    pub(crate) fn finish(&self, logins: usize) -> bool {
        let mut state = self.0.lock();
        state.logins = logins;
        state.wanted_logins = state.wanted_logins.max(logins);
        state.wanted_logins > logins
    }
}
