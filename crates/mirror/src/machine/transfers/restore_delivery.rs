//! Tracks the delivery status of each event in a restore to one relay. The machine updates it, and
//! the collector reads it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use zeolite_client::UploadOutcome;
use zeolite_proto::{EventId, Kind};

use super::read_back::DROPPED;
use crate::machine::results::collection::RestoreReport;
use crate::machine::sync_state::record::PackedIds;

/// Maximum number of distinct rejection messages in a report.
const REASONS_MAX: usize = 8;

/// Words with this many digits (timestamps, ids, keys) are masked, to group similar rejections.
const MASKED_DIGITS_MIN: usize = 10;

/// Some relays apply deletion and vanish requests without storing them.
const UNSTORED_KINDS: [Kind; 2] = [Kind::DELETION, Kind::VANISH];

pub(crate) type SharedDelivery = Arc<Mutex<Delivery>>;

/// The delivery status of an event that the relay was missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryStatus {
    Unsent,
    Accepted,
    /// The relay accepted the event, but did not have it afterwards.
    Dropped,
    /// The relay served the event by id, even if its NIP-77 set omits it.
    Served,
    /// The relay says that it has the event, or a newer version.
    Superseded,
    /// The relay rejected the event. Holds an index into `Delivery::reasons`.
    Refused(usize),
}

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    /// The events eligible for this relay, each with its position in the upload order.
    events: HashMap<EventId, (usize, Kind)>,
    statuses: HashMap<EventId, DeliveryStatus>,
    /// The rejections of earlier restores. Each applies only if the relay still lacks the event.
    saved_rejections: HashMap<EventId, DeliveryStatus>,
    reasons: Vec<String>,
    /// Events to upload once the comparison ends, keyed by upload order.
    pub(in crate::machine) due: BTreeMap<usize, EventId>,
    /// Rejected events still to be looked up. Some relays store an event despite `OK false`.
    pub(in crate::machine) rejected: Vec<EventId>,
    /// The comparison is complete, so the relay has every event that has no recorded status.
    pub(in crate::machine) is_compared: bool,
}

impl Delivery {
    pub(crate) fn new(in_order: impl Iterator<Item = (EventId, Kind)>) -> Self {
        let events = in_order.enumerate().map(|(place, (id, kind))| (id, (place, kind))).collect();
        Self { events, ..Self::default() }
    }

    pub(in crate::machine) fn forget_comparison(&mut self) {
        self.statuses.retain(|_, status| *status != DeliveryStatus::Unsent);
        self.due.clear();
        self.is_compared = false;
    }

    pub(in crate::machine) fn defer(&mut self, id: EventId) {
        self.due.extend(self.events.get(&id).map(|(place, _)| (*place, id)));
    }

    /// Returns the rejected ids that satisfy `is_final`, grouped by reason.
    pub(in crate::machine) fn save(
        &self,
        is_final: impl Fn(&EventId) -> bool,
    ) -> BTreeMap<String, PackedIds> {
        let mut saved = BTreeMap::<String, PackedIds>::new();
        for (id, (_, kind)) in self.events.iter().filter(|(id, _)| is_final(id)) {
            let saved_rejections = self.saved_rejections.get(id).filter(|_| !self.is_compared);
            let reason = match self.statuses.get(id).or(saved_rejections) {
                Some(DeliveryStatus::Refused(index)) => self.reason(*index),
                Some(DeliveryStatus::Dropped) if !UNSTORED_KINDS.contains(kind) => DROPPED,
                _ => continue,
            };
            saved.entry(reason.to_owned()).or_default().0.extend(id.0);
        }
        saved
    }

    /// Loads saved rejections. Returns the events that belong to this restore, the most important last.
    pub(in crate::machine) fn load(&mut self, reason: &str, saved: &PackedIds) -> Vec<EventId> {
        let status = self.intern_rejection(reason);
        let mut ids: Vec<_> = saved.0.as_chunks().0.iter().copied().map(EventId).collect();
        ids.retain(|id| self.events.contains_key(id));
        ids.sort_by_key(|id| Reverse(self.events.get(id)));
        self.saved_rejections.extend(ids.iter().map(|id| (*id, status)));
        ids
    }

    /// Applies an earlier rejection unless more is known. Returns true if the event still counts as rejected.
    pub(in crate::machine) fn recall_rejection(&mut self, id: &EventId) -> bool {
        let Some(saved_rejections) = self.saved_rejections.get(id) else { return false };
        self.statuses.entry(*id).or_insert(*saved_rejections) == saved_rejections
    }

    fn reason(&self, index: usize) -> &str {
        self.reasons.get(index).map_or("other refusals", String::as_str)
    }

    pub(crate) fn record_absent(&mut self, id: EventId) {
        self.recall_rejection(&id);
        let status = self.statuses.entry(id).or_insert(DeliveryStatus::Unsent);
        if *status == DeliveryStatus::Accepted {
            *status = DeliveryStatus::Dropped;
        }
    }

    pub(in crate::machine) fn record_served(&mut self, id: &EventId) {
        self.statuses.insert(*id, DeliveryStatus::Served);
    }

    pub(in crate::machine) fn record_outcome(&mut self, id: EventId, outcome: &UploadOutcome) {
        if matches!(outcome, UploadOutcome::Refused(_) | UploadOutcome::Failed(_)) {
            self.rejected.push(id);
        }
        let status = match outcome {
            UploadOutcome::Accepted | UploadOutcome::Duplicate => DeliveryStatus::Accepted,
            UploadOutcome::Superseded => DeliveryStatus::Superseded,
            UploadOutcome::TooLarge { .. } => self.intern_rejection("too large for the relay"),
            UploadOutcome::Refused(text)
            | UploadOutcome::Failed(text)
            | UploadOutcome::Barred(text) => self.intern_rejection(text),
            UploadOutcome::Protected | UploadOutcome::Unread => {
                self.intern_rejection("not in the store any more")
            }
        };
        self.statuses.insert(id, status);
    }

    fn intern_rejection(&mut self, text: &str) -> DeliveryStatus {
        let varies =
            |word: &str| word.bytes().filter(u8::is_ascii_digit).count() >= MASKED_DIGITS_MIN;
        let words: Vec<&str> =
            text.split(' ').map(|word| if varies(word) { ".." } else { word }).collect();
        let reason =
            if text.is_empty() { "refused without a reason".to_owned() } else { words.join(" ") };
        if self.reasons.len() < REASONS_MAX && !self.reasons.contains(&reason) {
            self.reasons.push(reason.clone());
        }
        DeliveryStatus::Refused(
            self.reasons.iter().position(|known| *known == reason).unwrap_or(REASONS_MAX),
        )
    }

    /// Whether the relay has accepted the event, and has not served it since.
    pub(in crate::machine) fn has_accepted(&self, id: &EventId) -> bool {
        matches!(self.statuses.get(id), Some(DeliveryStatus::Accepted | DeliveryStatus::Dropped))
    }

    pub(in crate::machine) fn has_accepted_any(&self) -> bool {
        self.statuses.keys().any(|id| self.has_accepted(id))
    }

    pub(crate) fn unsent(&self) -> Vec<EventId> {
        let unsent = self.statuses.iter().filter(|(_, status)| **status == DeliveryStatus::Unsent);
        let mut ids: Vec<EventId> = unsent.map(|(id, _)| *id).collect();
        ids.sort_by_key(|id| self.events.get(id));
        ids
    }

    /// Yields each event id, and whether its delivery is confirmed.
    pub(crate) fn delivery_flags(&self) -> impl Iterator<Item = (EventId, bool)> {
        self.events.iter().map(|(id, (_, kind))| {
            let has_arrived = match self.statuses.get(id) {
                None => self.is_compared,
                Some(
                    DeliveryStatus::Accepted | DeliveryStatus::Served | DeliveryStatus::Superseded,
                ) => true,
                Some(DeliveryStatus::Dropped) => UNSTORED_KINDS.contains(kind),
                // A relay may reject a request to vanish from another relay.
                Some(DeliveryStatus::Refused(_)) => *kind == Kind::VANISH,
                Some(DeliveryStatus::Unsent) => false,
            };
            (*id, has_arrived)
        })
    }

    pub(crate) fn report(&self) -> RestoreReport {
        let mut lacking = BTreeMap::<String, u64>::new();
        for status in self.statuses.values().filter(|_| self.is_compared) {
            let reason = match status {
                DeliveryStatus::Accepted | DeliveryStatus::Served | DeliveryStatus::Superseded => {
                    continue;
                }
                DeliveryStatus::Unsent => "not sent yet",
                DeliveryStatus::Dropped => DROPPED,
                DeliveryStatus::Refused(at) => self.reason(*at),
            };
            *lacking.entry(reason.to_owned()).or_default() += 1;
        }
        let events = self.events.len() as u64;
        let present = self.is_compared.then(|| events - lacking.values().sum::<u64>());
        RestoreReport { events, present, lacking, seconds_left: None }
    }
}
