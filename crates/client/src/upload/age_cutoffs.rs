//! Infers a relay's age limits from its rejections, so that older events need not be sent.

use std::collections::HashMap;
use std::time::Duration;

use zeolite_proto::{Event, Kind, Timestamp};

/// The cutoffs are dropped once nothing has been pending for this long, as the relay may relax its limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct AgeCutoffs {
    /// For each kind, the newest `created_at` that was rejected as too old, and the relay's message.
    by_kind: HashMap<Kind, (Timestamp, String)>,
    idle_since: Option<Duration>,
}

impl AgeCutoffs {
    /// Records a rejection for age. Returns false if it adds nothing.
    pub(super) fn raise(&mut self, event: &Event, text: &str) -> bool {
        let is_new = self.rejection(event).is_none();
        if is_new {
            self.by_kind.insert(event.kind(), (event.created_at(), text.to_owned()));
        }
        is_new
    }

    /// The message with which the relay would reject this event as too old.
    pub(super) fn rejection(&self, event: &Event) -> Option<&str> {
        let (until, text) = self.by_kind.get(&event.kind())?;
        (event.created_at() <= *until).then_some(text)
    }

    pub(super) fn on_idle(&mut self, now: Duration) {
        self.idle_since.get_or_insert(now);
    }

    pub(super) fn on_busy(&mut self, now: Duration) {
        if self.idle_since.take().is_some_and(|since| now >= since + IDLE_TIMEOUT) {
            self.by_kind.clear();
        }
    }
}
