//! Detects that the upstream has lost events, which may include uploads that it hides, such as direct messages.
//!
//! The evidence is a public event that the upstream had before this catch-up, and has now stored again. If it rejects
//! or drops the event instead, the event was removed on purpose.

use zeolite_proto::{Event, EventId};

use crate::machine::recent_ids::RecentIds;
use crate::machine::sync_state::record::LossCanaries;

/// Maximum ids per list. The latest suffice, since a rollback to a backup loses those first.
const IDS_MAX: usize = 4096;

#[derive(Debug)]
pub(in crate::machine) struct LossDetector {
    /// Uploaded and downloaded ids are kept apart, so that a large download cannot evict uploads.
    accepted: RecentIds,
    served: RecentIds,
    /// A snapshot of both lists from the start of this catch-up, whose transfers may evict entries.
    expected: RecentIds,
    /// Expected events that the upstream has accepted as new.
    resent: Vec<EventId>,
}

impl Default for LossDetector {
    fn default() -> Self {
        Self {
            accepted: RecentIds::new(IDS_MAX),
            served: RecentIds::new(IDS_MAX),
            expected: RecentIds::new(2 * IDS_MAX),
            resent: Vec::new(),
        }
    }
}

impl LossDetector {
    pub(in crate::machine) fn begin_catch_up(&mut self) {
        self.expected.clear();
        self.expected.extend_from_bytes(&self.accepted.to_bytes());
        self.expected.extend_from_bytes(&self.served.to_bytes());
    }

    pub(super) fn on_served(&mut self, event: &Event) {
        let kind = event.kind();
        if !kind.may_be_private() && !kind.is_ephemeral() {
            self.served.insert(&event.id(), 0);
        }
    }

    pub(super) fn on_accepted(&mut self, id: &EventId) {
        self.accepted.insert(id, 0);
        if self.expected.contains(id) && self.resent.len() < IDS_MAX {
            self.resent.push(*id);
        }
    }

    /// Takes the resent ids, only once per catch-up so that a flaky upstream cannot prolong it.
    pub(super) fn take_resent(&mut self) -> Vec<EventId> {
        self.expected.clear();
        std::mem::take(&mut self.resent)
    }

    pub(super) fn save(&self) -> LossCanaries {
        LossCanaries {
            accepted: self.accepted.to_bytes(),
            served: self.served.to_bytes(),
            resent: self.resent.iter().flat_map(|id| id.0).collect(),
        }
    }

    pub(super) fn restore(&mut self, saved: &LossCanaries) {
        self.accepted.extend_from_bytes(&saved.accepted);
        self.served.extend_from_bytes(&saved.served);
        self.resent = saved.resent.as_chunks().0.iter().copied().map(EventId).collect();
    }
}
