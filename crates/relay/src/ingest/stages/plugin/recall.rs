//! Takes events back from the plugin's queue, so that a stop, reload or upgrade neither waits for
//! the plugin nor stores an event without its decision.
//!
//! | recalled event | in a reload | in an upgrade | at a stop |
//! |---|---|---|---|
//! | from a client | becomes unread input of its connection | the same | gets [`RECALLED`] |
//! | from a mirror | is submitted to the next core | is fetched again | is fetched again |

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_proto::{EventRef, Outcome, Prefix, Reason};
use zeolite_websocket::{Opcode, push_masked};

use crate::conn::ConnId;
use crate::ingest::origin::SenderId;

/// How long the plugin may keep working after a recall begins. Enough unless it has a backlog.
const GRACE_PERIOD: Duration = Duration::from_millis(250);

/// The outcome of a recalled event. The `error` prefix makes clients and mirrors retry.
pub(crate) const RECALLED: Outcome = Outcome::Blocked(Reason::fixed(
    Prefix::Error,
    "the relay is stopping and has not stored this event; send it again",
));

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecallCause {
    /// Only the mirrors are stopping. Clients are still being served.
    MirrorsEnd,
    /// A reload or an upgrade.
    Suspend,
    Stop,
}

impl RecallCause {
    pub(super) fn applies_to(self, sender: &SenderId) -> bool {
        self != Self::MirrorsEnd || !matches!(sender, SenderId::Client(_))
    }
}

/// The recall state of one relay instance. Once begun, a recall lasts until the instance stops.
#[derive(Default)]
pub(crate) struct Recall {
    begun: Mutex<Option<(RecallCause, Instant)>>,
    /// Each connection's recalled `EVENT` messages, re-encoded as client frames.
    carried: Mutex<HashMap<ConnId, Vec<u8>>>,
}

impl Recall {
    pub(crate) fn begin(&self, cause: RecallCause) {
        *self.begun.lock() = Some((cause, Instant::now()));
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.begun.lock().is_some()
    }

    /// The recall's cause, once the grace period is over. A failing plugin gets no grace period:
    /// the shutdown signal may have killed it, and `policy.plugin_fail` must not apply then.
    pub(super) fn due(&self, is_plugin_failing: bool) -> Option<RecallCause> {
        let (cause, since) = (*self.begun.lock())?;
        (is_plugin_failing || since.elapsed() >= GRACE_PERIOD).then_some(cause)
    }

    pub(super) fn carry_over(&self, conn: ConnId, event: EventRef<'_>) {
        let mut message = br#"["EVENT","#.to_vec();
        event.push_json(&mut message);
        message.push(b']');
        push_masked(self.carried.lock().entry(conn).or_default(), Opcode::Text, &message);
    }

    /// The frames that the connection must handle first when it is resumed.
    pub(crate) fn take_carried_frames(&self, conn: ConnId) -> Vec<u8> {
        self.carried.lock().remove(&conn).unwrap_or_default()
    }
}
