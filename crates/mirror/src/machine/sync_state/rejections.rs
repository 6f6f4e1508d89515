//! Saved details of rejected events: a sample to retry, and the reasons to report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::EventId;

use crate::machine::plan::filter_people::short_hash;
use crate::machine::results::verdict::{
    Evidence, LOCAL_REJECTIONS, Observation, UPLOAD_REJECTIONS,
};

const EVENTS_PER_REASON: u8 = 4;
const EVENTS_MAX: usize = 32;

/// The key of the one sampled event that was accepted and dropped. The lowest key is never evicted.
const DROPPED_KEY: u64 = 0;

/// A few recently rejected events per reason, which are retried to detect a policy change. Uploads
/// run oldest first, so these are the likeliest to pass a relaxed age limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct RejectionSample {
    ids: BTreeMap<u64, [u8; 32]>,
    /// The latest event that the other side has without listing it.
    pub unlisted: Option<[u8; 32]>,
    /// A sampled event was accepted on retry, so all rejected events should be retried.
    pub is_overturned: bool,
}

impl RejectionSample {
    /// Adds an event, grouped by reason. Words with digits (timestamps, sizes, ids) are ignored.
    pub(in crate::machine) fn add(&mut self, id: &EventId, reason: &str) {
        let words: String = reason.split(' ').filter(|it| !it.contains(char::is_numeric)).collect();
        self.ids.insert(short_hash(words) ^ u64::from(id.0[31] % EVENTS_PER_REASON), id.0);
        if self.ids.len() > EVENTS_MAX {
            self.ids.pop_last();
        }
    }

    pub(in crate::machine) fn set_dropped(&mut self, id: &EventId) {
        self.ids.insert(DROPPED_KEY, id.0);
    }

    pub(in crate::machine) fn is_dropped(&self, id: &EventId) -> bool {
        self.ids.get(&DROPPED_KEY) == Some(&id.0)
    }

    pub(in crate::machine) fn ids(&self) -> impl Iterator<Item = EventId> {
        self.ids.values().copied().chain(self.unlisted).map(EventId)
    }

    pub(in crate::machine) fn remove(&mut self, id: &EventId) {
        self.ids.retain(|_, sampled| *sampled != id.0);
        self.unlisted.take_if(|sampled| *sampled == id.0);
    }

    pub(in crate::machine) fn clear_rejected(&mut self) {
        *self = Self { unlisted: self.unlisted, ..Self::default() };
    }

    pub(in crate::machine) fn record_passed(&mut self, id: &EventId) {
        let is_sampled = self.ids().any(|sampled| sampled == *id);
        self.is_overturned |= is_sampled;
    }
}

/// The saved form of an [`Observation`] about rejected events, which later runs report without transferring them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) enum SavedRejection {
    RefusedHere(String),
    Protected,
    ProtectedThere,
    RefusedThere(String),
    TooLarge([u8; 32], usize),
}

impl SavedRejection {
    /// Extracts one rejection per cause from `evidence`, with its event count.
    pub(in crate::machine) fn all_of(evidence: &Evidence) -> Vec<(Self, u64)> {
        let notes = LOCAL_REJECTIONS.into_iter().chain(UPLOAD_REJECTIONS).filter_map(|cause| {
            let note = match evidence.first(cause)?.clone() {
                Observation::RefusedHere(text) => Self::RefusedHere(text),
                Observation::RefusedThere(text) => Self::RefusedThere(text),
                Observation::TooLarge { id, bytes } => Self::TooLarge(id.0, bytes),
                Observation::ProtectedThere => Self::ProtectedThere,
                _ => Self::Protected,
            };
            Some((note, evidence.count(cause)))
        });
        notes.collect()
    }

    pub(in crate::machine) fn into_observation(self) -> Observation {
        match self {
            Self::RefusedHere(text) => Observation::RefusedHere(text),
            Self::ProtectedThere => Observation::ProtectedThere,
            Self::Protected => Observation::Protected,
            Self::RefusedThere(text) => Observation::RefusedThere(text),
            Self::TooLarge(id, bytes) => Observation::TooLarge { id: EventId(id), bytes },
        }
    }
}
