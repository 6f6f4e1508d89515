//! Compares a store with its model.

use std::collections::{BTreeSet, HashMap};

use super::retention::RetentionOutcome;
use super::{Bans, Model, PublishOutcome};
use crate::life::authors::{MEMBERS, OWNER};
use crate::life::events::{Event, EventIndex, Events};
use crate::life::setup::Limits;
use crate::life::{DAY, HOUR};

/// A quarter of the smallest size limit, which is accepted however fast it arrives.
const UNRATIONED_BYTES: u64 = 1 << 18;

/// How far ahead the authors date their events. Such an event's age is measured from its arrival.
const POSTDATED_S_MAX: u64 = 600;

impl Bans {
    fn cover(&self, number: EventIndex, event: &Event) -> bool {
        self.events.contains(&number) || event.author.is_some_and(|key| self.keys.contains(&key))
    }
}

pub(in crate::life) struct StoreChecker<'m> {
    model: &'m Model,
    events: &'m Events,
    found: BTreeSet<EventIndex>,
    /// A timestamp taken after the store was exported.
    now: u64,
    /// The limits of this round under which the store may have been full.
    limits_reached: Vec<&'m Limits>,
    newest_of_round: HashMap<&'m str, &'m Event>,
    newest_ever: HashMap<&'m str, &'m Event>,
    has_members: bool,
    has_limit: bool,
    /// Whether enough has ever been offered to use up the write budget.
    may_ration: bool,
}

impl<'m> StoreChecker<'m> {
    pub(in crate::life) fn new(
        model: &'m Model,
        events: &'m Events,
        found: &[EventIndex],
        has_members: bool,
        now: u64,
    ) -> Self {
        // Allow 1 % slack: sizes are approximate, and the model sees the relay's own events late.
        let is_reached = |limits: &&Limits| {
            let bytes = limits.counted_bytes(events, model.candidates());
            limits.bytes_max.is_some_and(|max| bytes > max / 100 * 99)
        };
        let has_limit = model.limits.iter().any(|limits| limits.bytes_max.is_some());
        let offered_bytes: u64 = model.ever_offered.iter().map(|&it| events[it].bytes).sum();
        Self {
            model,
            events,
            found: found.iter().copied().collect(),
            now,
            has_members,
            has_limit,
            may_ration: has_limit && offered_bytes > UNRATIONED_BYTES,
            limits_reached: model.limits.iter().filter(is_reached).collect(),
            newest_of_round: events.newest_versions(model.candidates()),
            newest_ever: events.newest_versions(model.ever_offered.iter().copied()),
        }
    }

    fn limits(&self) -> &Limits {
        self.model.limits.last().expect("some limits are in force")
    }

    /// Finds an event that is missing or was rejected without a reason. Waiting can't fix that.
    pub(in crate::life) fn find_loss(&self) -> Option<String> {
        let unexplained = self.model.arrivals.iter().find(|&(&number, outcome)| match outcome {
            PublishOutcome::Removed | PublishOutcome::Unknown => false,
            PublishOutcome::Rejected => {
                !self.may_be_rejected(number) && !self.may_be_rationed(number)
            }
            PublishOutcome::Imported | PublishOutcome::Stored => {
                !self.found.contains(&number)
                    && !self.may_be_missing(number)
                    && !self.may_be_evicted(number)
            }
        });
        unexplained.map(|(&number, outcome)| {
            format!("no rule removes {}, which was {outcome:?}", self.events[number])
        })
    }

    /// Finds an event in `expected` that is missing without a reason. Eviction doesn't count as one.
    pub(in crate::life) fn find_missing(&self, expected: &[EventIndex]) -> Option<String> {
        let is_lost =
            |number: &&EventIndex| !self.found.contains(number) && !self.may_be_missing(**number);
        expected.iter().find(is_lost).map(|&number| format!("{} is lost", self.events[number]))
    }

    /// Reports eviction that left the store at less than half of its size limit.
    pub(in crate::life) fn find_needless_eviction(&self) -> Option<String> {
        let Self { model, events, .. } = *self;
        let bytes_max = self.limits_reached.iter().filter_map(|limits| limits.bytes_max).min()?;
        let is_evicted = |number: &EventIndex| {
            model.arrivals.get(number) == Some(&PublishOutcome::Stored)
                && !self.found.contains(number)
                && !self.may_be_missing(*number)
        };
        let (evicted, others): (Vec<_>, Vec<_>) = model.candidates().partition(is_evicted);
        let bytes: u64 = others.iter().map(|&number| events[number].bytes).sum();
        let is_needless = !evicted.is_empty() && bytes < bytes_max / 2;
        is_needless.then(|| format!("{} events are evicted, and {bytes} bytes left", evicted.len()))
    }

    /// Finds an acknowledged event that was evicted, while an older one stayed throughout the round.
    pub(in crate::life) fn find_misordered_eviction(&self) -> Option<String> {
        let Self { model, events, .. } = *self;
        let has_stayed = |number: &&EventIndex| {
            let event = &events[**number];
            let is_evictable = |limits: &Limits| {
                limits.retention_outcome(event, self.now) == RetentionOutcome::Removable
            };
            self.found.contains(number)
                && !model.sent_again.contains(number)
                && !model.replicated.contains(number)
                && event.address.is_none()
                && !self.may_be_missing(**number)
                && model.limits.iter().all(is_evictable)
        };
        // A new gift wrap's age is measured from its arrival, which may be two days after its date.
        let latest =
            |event: &Event| event.created_at + if event.kind == 1059 { 2 * DAY + HOUR } else { 0 };
        let stayed = model.stored.iter().filter(has_stayed).map(|&number| &events[number]);
        let oldest = stayed.min_by_key(|event| latest(event))?;
        let (&number, _) = model.arrivals.iter().find(|&(&number, outcome)| {
            let event = &events[number];
            let may_go_first = self.has_members && is_by_non_member(event);
            *outcome == PublishOutcome::Stored
                && !self.found.contains(&number)
                && !self.may_be_missing(number)
                && !may_go_first
                && event.created_at > latest(oldest) + POSTDATED_S_MAX
        })?;
        Some(format!("{} is evicted, while the older {oldest} stays", events[number]))
    }

    /// Whether the write budget may have rejected this event from a client or a mirror.
    pub(in crate::life) fn may_be_rationed(&self, number: EventIndex) -> bool {
        let event = &self.events[number];
        self.may_ration
            && event.author != Some(OWNER)
            && (!self.has_members || is_by_non_member(event))
    }

    /// Finds a stored event that must not be present, even temporarily.
    pub(in crate::life) fn find_forbidden_event(&self) -> Option<String> {
        let Self { model, events, .. } = *self;
        let newest = events.newest_versions(self.found.iter().copied());
        let is_stored_request = |other| {
            events[other].is_removal_request()
                && (model.ever_stored.contains(&other) || self.found.contains(&other))
        };
        self.found.iter().find_map(|&number| {
            let event = &events[number];
            let has_come =
                model.arrivals.get(&number).is_some_and(|&it| it >= PublishOutcome::Unknown);
            let why = if !has_come
                && !model.ever_replicated.contains(&number)
                && event.author.is_some()
            {
                "was refused or removed, or has leaked from another relay"
            } else if event.is_expired(model.round_start) {
                "has expired"
            } else if is_replaced(event, &newest) {
                "has a newer version"
            } else if events.is_deleted(number, is_stored_request) {
                "was removed by its author"
            } else {
                return None;
            };
            Some(format!("{event} is there, but {why}"))
        })
    }

    /// Finds a stored event that is banned, or was already too old at time `since`.
    pub(in crate::life) fn find_overdue_removal(&self, since: u64) -> Option<String> {
        let limits = self.limits();
        self.found.iter().find_map(|&number| {
            let event = &self.events[number];
            if self.model.bans.cover(number, event) && event.kind != 62 {
                Some(format!("{event} is banned"))
            } else {
                (limits.retention_outcome(event, since) == RetentionOutcome::TooOld)
                    .then(|| format!("{event} is too old"))
            }
        })
    }

    /// Finds an event in `expected` that a mirror or another node has not delivered yet.
    pub(in crate::life) fn find_unreplicated(
        &self,
        mut expected: impl Iterator<Item = EventIndex>,
    ) -> Option<String> {
        let missing = expected.find(|&number| {
            // A mirror remembers superseded versions, and doesn't fetch them again.
            !(self.found.contains(&number)
                || self.may_be_rejected(number)
                || is_replaced(&self.events[number], &self.newest_ever))
        });
        missing.map(|number| format!("{} has not come", self.events[number]))
    }

    /// Finds an event that must not be in the archive.
    pub(in crate::life) fn find_wrongly_archived(
        &self,
        archived: &[EventIndex],
        since: u64,
    ) -> Option<String> {
        let Self { model, events, .. } = *self;
        let is_stored_vanish = |other| events[other].kind == 62 && self.found.contains(&other);
        let wrong = archived.iter().find(|&&number| {
            let event = &events[number];
            let is_outdated = is_replaced(event, &self.newest_ever) || self.may_be_deleted(number);
            (!is_outdated && event.author.is_some())
                || event.expiration.is_some()
                || model.bans.cover(number, event)
                || events.is_deleted(number, is_stored_vanish)
                || self.limits().archive_age_s.is_some_and(|age_s| event.is_older(age_s, since))
        });
        wrong.map(|&number| format!("{} is in the archive", events[number]))
    }

    /// Whether the relay may go on rejecting evictable events. A store that is half empty rejects none.
    pub(in crate::life) fn has_evicted(&self) -> bool {
        let bytes = self.limits().counted_bytes(self.events, self.found.iter().copied());
        let is_half_full = self.limits().bytes_max.is_some_and(|max| bytes >= max / 2);
        is_half_full && (self.model.has_evicted || !self.limits_reached.is_empty())
    }

    fn may_be_evicted(&self, number: EventIndex) -> bool {
        self.limits_reached.iter().any(|limits| {
            limits.retention_outcome(&self.events[number], 0) != RetentionOutcome::Retained
        })
    }

    /// Whether the relay may reject this event from a client, or skip it when mirroring.
    fn may_be_rejected(&self, number: EventIndex) -> bool {
        let event = &self.events[number];
        let is_evictable =
            |limits: &Limits| limits.retention_outcome(event, 0) != RetentionOutcome::Retained;
        self.may_be_missing(number)
            || self.may_be_evicted(number)
            || (self.has_members
                && self.has_limit
                && is_by_non_member(event)
                && !event.is_removal_request())
            || (self.model.has_evicted && self.model.limits.iter().any(is_evictable))
    }

    /// Whether an event may be missing for another reason than eviction.
    fn may_be_missing(&self, number: EventIndex) -> bool {
        let Self { model, now, .. } = *self;
        let event = &self.events[number];
        event.author.is_none()
            || event.is_expired(now)
            || is_replaced(event, &self.newest_of_round)
            || model.bans_of_round.cover(number, event)
            || model
                .limits
                .iter()
                .any(|limits| limits.retention_outcome(event, now) == RetentionOutcome::TooOld)
            || model.deleted_in_cluster.contains(&number)
            || self.may_be_deleted(number)
    }

    fn may_be_deleted(&self, number: EventIndex) -> bool {
        self.events.is_deleted(number, |other| self.model.ever_offered.contains(&other))
    }
}

fn is_by_non_member(event: &Event) -> bool {
    event.author.is_some_and(|key| !MEMBERS.contains(&key))
}

fn is_replaced(event: &Event, newest: &HashMap<&str, &Event>) -> bool {
    let newest = event.address.as_deref().and_then(|address| newest.get(address));
    newest.is_some_and(|newest| newest.replaces(event))
}
