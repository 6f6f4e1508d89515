//! Decides whether an import fits in the store.
//!
//! It does not fit if it makes the store start evicting, or if its own events will not be kept. A
//! full store that makes space for recent events by evicting older ones is working as intended.

use zeolite_policy::{Policy, Retention, RetentionClass};
use zeolite_proto::{EventRef, Outcome, Timestamp};
use zeolite_store::event_bytes;

use super::ranker::{is_replaceable, is_user_data};
use super::size_limit::SizeUsage;
use crate::ingest::LEFT_OUT;

/// What retention needs to know about a set of incoming events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Intake {
    /// The size of the events that count toward the size limit.
    pub evictable_bytes: u64,
    /// The number of events that retention rejected.
    rejected_events: u64,
    /// The size of the events that were left out, or rejected because the store has evicted newer ones.
    rejected_bytes: u64,
    /// The number of events that were left out to protect the history.
    pub left_out_events: u64,
    /// The earliest date among the events that are evicted by their own date.
    oldest: Option<Timestamp>,
    /// Set if some of the events are known to be next in line for eviction, whatever their dates.
    pub is_next_to_evict: bool,
    /// The number of events that are older than a retention rule allows.
    pub too_old_events: u64,
    /// The age of the oldest of them, in seconds.
    pub too_old_age_s: u64,
}

impl Intake {
    /// Describes one event.
    pub fn of(event: EventRef<'_>, retention: &Retention, now: Timestamp) -> Self {
        match retention.classify(event, now) {
            RetentionClass::TooOld(_) => Self {
                too_old_events: 1,
                too_old_age_s: now.0.saturating_sub(event.created_at().0),
                ..Self::default()
            },
            RetentionClass::Free if retention.bytes_max.is_some() => {
                let is_new_wrap = event.kind().is_gift_wrap() && !event.is_older(0, now);
                let has_own_date = !is_new_wrap && !is_replaceable(event) && !is_user_data(event);
                Self {
                    evictable_bytes: event_bytes(event),
                    oldest: has_own_date.then(|| event.created_at()),
                    ..Self::default()
                }
            }
            RetentionClass::Free | RetentionClass::Kept => Self::default(),
        }
    }

    /// Describes an event that was rejected with `outcome`. Empty unless retention is the reason.
    pub fn of_rejected(
        event: EventRef<'_>,
        outcome: &Outcome,
        policy: &Policy,
        now: Timestamp,
    ) -> Self {
        if policy.judge_age(event, now).map_err(Outcome::refused).err().as_ref() != Some(outcome) {
            return Self::default();
        }
        let intake = Self::of(event, &policy.rules.retention, now);
        Self { rejected_events: 1, rejected_bytes: intake.evictable_bytes, ..intake }
    }

    /// Adds an event to the set, if the store holds it or has no space for it.
    pub fn record(&mut self, event: Self, outcome: &Outcome) {
        if matches!(outcome, Outcome::Blocked(reason) if reason.text == LEFT_OUT.text) {
            self.merge(Self { left_out_events: 1, rejected_bytes: event.evictable_bytes, ..event });
        } else if event.rejected_events > 0
            || matches!(outcome, Outcome::Stored | Outcome::Duplicate)
        {
            self.merge(event);
        }
    }

    /// Adds other events to the set.
    pub fn merge(&mut self, other: Self) {
        self.evictable_bytes += other.evictable_bytes;
        self.rejected_events += other.rejected_events;
        self.rejected_bytes += other.rejected_bytes;
        self.left_out_events += other.left_out_events;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
        self.is_next_to_evict |= other.is_next_to_evict;
        self.too_old_events += other.too_old_events;
        self.too_old_age_s = self.too_old_age_s.max(other.too_old_age_s);
    }

    /// If the events did not fit, returns the size that the store would have with nothing evicted.
    /// `before` and `after` are measurements from before and after the events were stored. Events
    /// that are being evicted during a measurement count twice, so this is an upper bound.
    pub fn needed_bytes(&self, before: &SizeUsage, after: &SizeUsage) -> Option<u64> {
        let lost_bytes =
            after.evicted_bytes.saturating_sub(before.evicted_bytes) + self.rejected_bytes;
        let is_evicting = lost_bytes > 0 || after.used_bytes > after.bytes_max;
        let loses_own_events = self.rejected_bytes > 0
            || self.is_next_to_evict
            || self.evictable_bytes > after.bytes_max
            || self.oldest.is_some_and(|oldest| Some(oldest.0) <= after.watermark);
        let needed_bytes = after.used_bytes + lost_bytes;
        // `before` may include these events already, if an interrupted import is being repeated.
        let others_bytes = needed_bytes.saturating_sub(self.evictable_bytes).min(before.used_bytes);
        let was_full = before.is_evicting() || others_bytes > after.bytes_max;
        (is_evicting && (loses_own_events || !was_full)).then(|| needed_bytes.max(after.bytes_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_in_flight_does_not_make_the_store_seem_full_beforehand() {
        let before = SizeUsage { bytes_max: 100, used_bytes: 98, ..SizeUsage::default() };
        let after = SizeUsage { used_bytes: 103, evicted_bytes: 10, ..before };
        let intake = Intake { evictable_bytes: 5, ..Intake::default() };
        assert_eq!(intake.needed_bytes(&before, &after), Some(113));
    }
}
