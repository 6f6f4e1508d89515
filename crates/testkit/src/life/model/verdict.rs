//! Compares a store with its model.

use std::collections::{BTreeSet, HashMap};

use super::retention::{Fate, Reach};
use super::{Bans, KeptOut, Model, Receipt};
use crate::life::HOUR;
use crate::life::authors::MEMBERS;
use crate::life::events::{Event, Events, Number};
use crate::life::setup::Limits;

impl Bans {
    fn cover(&self, number: Number, event: &Event) -> bool {
        self.events.contains(&number) || event.author.is_some_and(|key| self.keys.contains(&key))
    }
}

pub(in crate::life) struct Judge<'m> {
    model: &'m Model,
    events: &'m Events,
    found: BTreeSet<Number>,
    /// A time after the look at the store.
    now: u64,
    reaches: Vec<Reach<'m>>,
    newest_of_round: HashMap<&'m str, &'m Event>,
    newest_ever: HashMap<&'m str, &'m Event>,
    /// Whether the events of non-members may have exceeded their quota, or have had to make room.
    may_drop_strangers: bool,
}

impl<'m> Judge<'m> {
    pub(in crate::life) fn new(
        model: &'m Model,
        events: &'m Events,
        found: &[Number],
        has_members: bool,
        now: u64,
    ) -> Self {
        let reaches: Vec<_> =
            model.limits.iter().filter_map(|limits| Reach::of(model, limits, events)).collect();
        let stranger_bytes = stranger_bytes(events, model.candidates());
        let mut quotas = model.limits.iter().filter_map(|limits| Some(limits.bytes_max? / 4));
        let is_above_quota = quotas.any(|quota| stranger_bytes > quota / 100 * 99);
        Self {
            model,
            events,
            found: found.iter().copied().collect(),
            now,
            may_drop_strangers: has_members && (is_above_quota || !reaches.is_empty()),
            reaches,
            newest_of_round: events.newest_versions(model.candidates()),
            newest_ever: events.newest_versions(model.ever_offered.iter().copied()),
        }
    }

    fn limits(&self) -> &Limits {
        self.model.limits.last().expect("some limits are in force")
    }

    /// An event is missing or was refused without a reason. Waiting does not mend that.
    pub(in crate::life) fn find_loss(&self) -> Option<String> {
        self.model.arrivals.iter().find_map(|(&number, arrival)| {
            let is_explained = match arrival.receipt {
                Receipt::Removed | Receipt::Unknown => true,
                Receipt::Refused => {
                    self.may_lack(number) || self.is_below(self.model.kept_out.floor, number)
                }
                Receipt::Imported | Receipt::Stored => {
                    self.found.contains(&number) || self.may_lack(number)
                }
            };
            let event = &self.events[number];
            (!is_explained)
                .then(|| format!("no rule removes {event}, which was {:?}", arrival.receipt))
        })
    }

    /// An event is there that must not be at any time.
    pub(in crate::life) fn find_intruder(&self) -> Option<String> {
        let Self { model, events, .. } = *self;
        let newest = events.newest_versions(self.found.iter().copied());
        let is_stored_request = |other| {
            events[other].is_request()
                && (model.ever_stored.contains(&other) || self.found.contains(&other))
        };
        self.found.iter().find_map(|&number| {
            let event = &events[number];
            let has_come =
                model.arrivals.get(&number).is_some_and(|it| it.receipt >= Receipt::Unknown);
            let why = if !has_come && !model.ever_inflow.contains(&number) && event.author.is_some()
            {
                "was refused or removed"
            } else if event.is_expired(model.round_start) {
                "has expired"
            } else if is_replaced(event, &newest) {
                "has a newer version"
            } else if events.is_withdrawn(number, is_stored_request) {
                "was removed by its author"
            } else {
                return None;
            };
            Some(format!("{event} is there, but {why}"))
        })
    }

    /// An event is still there that is banned, or was too old at the time `since`.
    pub(in crate::life) fn find_excess(&self, since: u64) -> Option<String> {
        let limits = self.limits();
        self.found.iter().find_map(|&number| {
            let event = &self.events[number];
            if self.model.bans.cover(number, event) && event.kind != 62 {
                Some(format!("{event} is banned"))
            } else {
                (limits.fate(event, since) == Fate::TooOld).then(|| format!("{event} is too old"))
            }
        })
    }

    /// One of these events, which a mirror or a node is to bring, has not come.
    pub(in crate::life) fn find_gap(
        &self,
        mut owed: impl Iterator<Item = Number>,
    ) -> Option<String> {
        let kept_out = self.kept_out();
        let missing = owed.find(|&number| {
            // A mirror remembers which versions were outdated.
            !(self.found.contains(&number)
                || self.may_lack(number)
                || self.is_below(kept_out.floor, number)
                || kept_out.events.contains(&number)
                || (kept_out.has_strangers && is_by_stranger(&self.events[number]))
                || is_replaced(&self.events[number], &self.newest_ever))
        });
        missing.map(|number| format!("{} has not come", self.events[number]))
    }

    /// The archive has an event that it must not have.
    pub(in crate::life) fn find_archive_excess(
        &self,
        archived: &[Number],
        since: u64,
    ) -> Option<String> {
        let Self { model, events, .. } = *self;
        let is_stored_vanish = |other| events[other].kind == 62 && self.found.contains(&other);
        let wrong = archived.iter().find(|&&number| {
            let event = &events[number];
            let is_outdated =
                is_replaced(event, &self.newest_ever) || self.may_be_withdrawn(number);
            (!is_outdated && event.author.is_some())
                || event.expiration.is_some()
                || model.bans.cover(number, event)
                || events.is_withdrawn(number, is_stored_vanish)
                || self.limits().archive_age_s.is_some_and(|age_s| event.is_older(age_s, since))
        });
        wrong.map(|&number| format!("{} is in the archive", events[number]))
    }

    /// What the size limit may refuse from here on. A store with room refuses nothing.
    pub(in crate::life) fn kept_out(&self) -> KeptOut {
        let bytes = self.limits().counted_bytes(self.events, self.found.iter().copied());
        let Some(bytes_max) = self.limits().bytes_max else { return KeptOut::default() };
        let KeptOut { floor, mut events, has_strangers } = self.model.kept_out.clone();
        let has_strangers = has_strangers || self.may_drop_strangers;
        if bytes < bytes_max / 100 * 74 {
            let is_half_used =
                stranger_bytes(self.events, self.found.iter().copied()) > bytes_max / 9;
            return KeptOut { has_strangers: has_strangers && is_half_used, ..KeptOut::default() };
        }
        events.extend(self.model.candidates().filter(|&number| self.may_go_for_size(number)));
        let floor = self.reaches.iter().map(|reach| reach.date).fold(floor, Option::max);
        KeptOut { floor: floor.min(Some(self.now - HOUR)), events, has_strangers }
    }

    fn may_go_for_size(&self, number: Number) -> bool {
        let event = &self.events[number];
        self.reaches.iter().any(|reach| reach.covers(self.model, number, event, self.now))
    }

    fn is_below(&self, floor: Option<u64>, number: Number) -> bool {
        let event = &self.events[number];
        Some(event.created_at) <= floor
            && event.is_older(HOUR, self.now)
            && self.model.limits.iter().any(|limits| limits.fate(event, 0) != Fate::Kept)
    }

    fn may_lack(&self, number: Number) -> bool {
        let Self { model, now, .. } = *self;
        let event = &self.events[number];
        event.author.is_none()
            || event.is_expired(now)
            || is_replaced(event, &self.newest_of_round)
            || model.bans_of_round.cover(number, event)
            || model.limits.iter().any(|limits| limits.fate(event, now) == Fate::TooOld)
            || self.may_go_for_size(number)
            || (self.may_drop_strangers && is_by_stranger(event) && !event.is_request())
            || self.may_be_withdrawn(number)
    }

    fn may_be_withdrawn(&self, number: Number) -> bool {
        self.events.is_withdrawn(number, |other| self.model.ever_offered.contains(&other))
    }
}

fn is_by_stranger(event: &Event) -> bool {
    event.author.is_some_and(|key| !MEMBERS.contains(&key))
}

fn stranger_bytes(events: &Events, numbers: impl Iterator<Item = Number>) -> u64 {
    let events = numbers.map(|number| &events[number]);
    events.filter(|event| is_by_stranger(event)).map(|event| event.bytes).sum()
}

fn is_replaced(event: &Event, newest: &HashMap<&str, &Event>) -> bool {
    let newest = event.address.as_deref().and_then(|address| newest.get(address));
    newest.is_some_and(|newest| newest.replaces(event))
}
