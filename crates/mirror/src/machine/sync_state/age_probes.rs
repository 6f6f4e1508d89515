//! Detects that a relay has relaxed its age limit, without sending it every old event each week.
//!
//! An age limit may depend on the author and the kind. Among the events that share both, the newest
//! is the first to pass. That one, the *probe*, is sent again every week, and all others follow
//! unless every probe is rejected for its age again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::EventId;

use super::rejections::Rejected;

/// The maximum number of probes. They take 2 MB in the saved sync state.
const PROBES_MAX: usize = 16 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct AgeProbes {
    /// The `created_at` and id of each probe, by a hash of its author and kind.
    newest: BTreeMap<u64, (u64, [u8; 32])>,
    /// The probes are being sent again, and the result has yet to be checked.
    pub are_released: bool,
}

impl AgeProbes {
    /// Returns false if the event needs a new probe, and there are too many already.
    pub(in crate::machine) fn add(&mut self, event: Rejected) -> bool {
        let group = event.author ^ u64::from(event.kind.0);
        if self.newest.len() >= PROBES_MAX && !self.newest.contains_key(&group) {
            return false;
        }
        let newest = self.newest.entry(group).or_default();
        *newest = (*newest).max((event.created_at, event.id.0));
        true
    }

    pub(in crate::machine) fn ids(&self) -> impl Iterator<Item = EventId> {
        self.newest.values().map(|(_, id)| EventId(*id))
    }
}
