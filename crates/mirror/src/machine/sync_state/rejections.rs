//! Saved details of rejected events: a sample to retry, and the reasons to report.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeolite_proto::{Event, EventId, Kind, Timestamp};

use crate::machine::limits::{CLOCK_SKEW_MAX, NEAR_FUTURE_S};
use crate::machine::plan::filter_people::short_hash;
use crate::machine::recent_ids::RecentIds;
use crate::machine::results::evidence::{
    Evidence, LOCAL_REJECTIONS, Observation, UPLOAD_REJECTIONS,
};

/// How many events a catch-up retries, for each reason and in all. Ten rejections in a row risk a ban.
const DRAWN_PER_REASON: usize = 4;
const DRAWN_MAX: usize = 32;

/// How many events there are to draw from, for each reason and in all.
const EVENTS_PER_REASON_MAX: usize = 64;
const EVENTS_MAX: usize = 256;

/// A key consists of a hash of the reason, the 16 bits of the kind, and one of four slots.
const SLOT_BITS: u32 = 2;
const KIND_AND_SLOT_MASK: u64 = (1 << (16 + SLOT_BITS)) - 1;

/// The key of the one sampled event that was accepted and dropped. The lowest key is never evicted.
const DROPPED_KEY: u64 = 0;

/// What a sample needs to know about a rejected event.
#[derive(Clone, Copy, Debug)]
pub(in crate::machine) struct Rejected {
    pub id: EventId,
    /// See [`Rejected::author_prefix`].
    pub author: u64,
    pub kind: Kind,
    pub created_at: u64,
}

impl Rejected {
    pub(in crate::machine) fn of(event: &Event) -> Self {
        Self {
            id: event.id(),
            author: Self::author_prefix(event),
            kind: event.kind(),
            created_at: event.created_at().0,
        }
    }

    /// The first 8 bytes of the author's key.
    pub(in crate::machine) fn author_prefix(event: &Event) -> u64 {
        u64::from_be_bytes(*event.pubkey().0.first_chunk().expect("a key has 32 bytes"))
    }

    /// For an event that is not at hand. It counts as very old, and as its author's only event.
    pub(in crate::machine) fn of_id(id: EventId) -> Self {
        Self { id, author: short_hash(id.to_string()), kind: Kind(0), created_at: 0 }
    }

    /// Whether the event is dated in the near future, so that a relay may accept it later.
    pub(in crate::machine) fn is_early(&self, wall: Timestamp) -> bool {
        let ahead_s = self.created_at.saturating_sub(wall.0);
        (CLOCK_SKEW_MAX.as_secs()..NEAR_FUTURE_S).contains(&ahead_s)
    }
}

/// A few rejected events per reason and kind, which are retried to detect a policy change. It prefers
/// the events dated closest to the present, since those are the first to pass a relaxed age limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct RejectionSample {
    ids: BTreeMap<u64, [u8; 32]>,
    /// The `created_at` for each key of `ids`. Older files have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    dates: BTreeMap<u64, u64>,
    /// The latest event that the other side has without listing it.
    pub unlisted: Option<[u8; 32]>,
    /// A sampled event was accepted on retry, so all rejected events should be retried.
    pub is_overturned: bool,
}

impl RejectionSample {
    /// Adds an event, grouped by reason. Words with digits (timestamps, sizes, ids) are ignored.
    pub(in crate::machine) fn add(&mut self, event: Rejected, reason: &str, wall: Timestamp) {
        let words: String = reason.split(' ').filter(|it| !it.contains(char::is_numeric)).collect();
        let reason = short_hash(words) & !KIND_AND_SLOT_MASK;
        let slot = u64::from(event.id.0[31]) % (1 << SLOT_BITS);
        let key = reason | (u64::from(event.kind.0) << SLOT_BITS) | slot;
        if event.created_at.abs_diff(wall.0) > self.distance_s(key, wall) {
            return;
        }
        self.dates.insert(key, event.created_at);
        if self.ids.insert(key, event.id.0).is_none()
            && let Some(spare) = self.spare_key(reason, wall)
        {
            self.ids.remove(&spare);
            self.dates.remove(&spare);
        }
    }

    /// The key to evict if the sample is too large. Within a reason, the most sampled kind gives one up.
    fn spare_key(&self, reason: u64, wall: Timestamp) -> Option<u64> {
        let keys: Vec<u64> =
            self.ids.range(reason..=reason | KIND_AND_SLOT_MASK).map(|(key, _)| *key).collect();
        if keys.len() <= EVENTS_PER_REASON_MAX {
            return self.ids.keys().next_back().copied().filter(|_| self.ids.len() > EVENTS_MAX);
        }
        let of_kinds = keys.chunk_by(|a, b| a >> SLOT_BITS == b >> SLOT_BITS);
        let sized = of_kinds.flat_map(|keys| keys.iter().map(|key| (keys.len(), *key)));
        sized.max_by_key(|(len, key)| (*len, self.distance_s(*key, wall))).map(|(_, key)| key)
    }

    fn distance_s(&self, key: u64, wall: Timestamp) -> u64 {
        self.dates.get(&key).map_or(u64::MAX, |date| date.abs_diff(wall.0))
    }

    /// The events to retry: for each reason the one dated closest to `wall`, and those with the lowest `rank`.
    pub(in crate::machine) fn draw(
        &self,
        wall: Timestamp,
        rank: impl Fn(&EventId) -> u64,
    ) -> Vec<EventId> {
        let events: Vec<(u64, EventId)> =
            self.ids.iter().map(|(key, id)| (*key, EventId(*id))).collect();
        let mut drawn = Vec::new();
        for of_reason in events.chunk_by(|(a, _), (b, _)| a ^ b <= KIND_AND_SLOT_MASK) {
            let closest = of_reason.iter().min_by_key(|(key, _)| self.distance_s(*key, wall));
            let mut ranked = of_reason.to_vec();
            ranked.sort_by_key(|event| (Some(event) != closest, rank(&event.1)));
            drawn.extend(ranked.into_iter().take(DRAWN_PER_REASON).map(|(_, id)| id));
        }
        drawn.truncate(DRAWN_MAX);
        drawn.extend(self.unlisted.map(EventId));
        drawn
    }

    pub(in crate::machine) fn set_dropped(&mut self, id: &EventId) {
        self.ids.insert(DROPPED_KEY, id.0);
    }

    pub(in crate::machine) fn is_dropped(&self, id: &EventId) -> bool {
        self.ids.get(&DROPPED_KEY) == Some(&id.0)
    }

    pub(in crate::machine) fn remove(&mut self, id: &EventId) {
        self.retain(|sampled| sampled != id);
        self.unlisted.take_if(|sampled| *sampled == id.0);
    }

    /// Starts afresh, but keeps `unlisted` and the rejected events that are in `kept`.
    pub(in crate::machine) fn clear_except(&mut self, kept: &RecentIds) {
        self.retain(|id| kept.contains(id));
        self.is_overturned = false;
    }

    fn retain(&mut self, is_kept: impl Fn(&EventId) -> bool) {
        self.ids.retain(|_, id| is_kept(&EventId(*id)));
        self.dates.retain(|key, _| self.ids.contains_key(key));
    }

    pub(in crate::machine) fn record_passed(&mut self, id: &EventId) {
        self.is_overturned |=
            self.ids.values().chain(&self.unlisted).any(|sampled| *sampled == id.0);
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
