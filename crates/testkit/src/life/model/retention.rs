//! "How long events are kept" of `docs/reference/rules.md`.

use std::cmp::Reverse;

use super::Model;
use crate::life::HOUR;
use crate::life::authors::OWNER;
use crate::life::events::{Event, Events, Number};
use crate::life::setup::{Limits, Rule};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Kept,
    /// The event counts towards the size limit, which may remove it.
    Removable,
    TooOld,
}

impl Limits {
    pub(super) fn fate(&self, event: &Event, now: u64) -> Fate {
        if event.is_request() || event.author == Some(OWNER) {
            return Fate::Kept;
        }
        let is_replaceable = matches!(event.kind, 0 | 3 | 10_000..20_000);
        let matches = |rule: &&Rule| {
            let has_kind = match rule.kinds {
                [] => rule.age_s.is_none() || !is_replaceable,
                kinds => kinds.contains(&event.kind),
            };
            has_kind && rule.author.is_none_or(|key| event.author == Some(key))
        };
        match self.rules.iter().find(matches).map(|rule| rule.age_s) {
            None if is_replaceable => Fate::Kept,
            Some(None) => Fate::Kept,
            Some(Some(age_s)) if event.is_older(age_s, now) => Fate::TooOld,
            _ => Fate::Removable,
        }
    }

    /// The bytes of these events that count towards the size limit.
    pub(in crate::life) fn counted_bytes(
        &self,
        events: &Events,
        numbers: impl IntoIterator<Item = Number>,
    ) -> u64 {
        let events = numbers.into_iter().map(|number| &events[number]);
        events.filter(|event| self.fate(event, 0) != Fate::Kept).map(|event| event.bytes).sum()
    }
}

/// How far a size limit may have come in a round.
///
/// An event goes only if it and all whose turn comes later fill fifteen sixteenths of the
/// limit. This holds whenever its passes ran, and in whatever order the events came between them.
pub(super) struct Reach<'m> {
    limits: &'m Limits,
    /// The latest `created_at` among events that are older than an hour.
    pub(super) date: Option<u64>,
    /// The last place in the order of arrival among newer ones.
    place: Option<usize>,
}

impl<'m> Reach<'m> {
    /// `None` if the store cannot have been above the limit.
    pub(super) fn of(model: &Model, limits: &'m Limits, events: &Events) -> Option<Self> {
        // The model's sizes are not exact, and it learns late of the relay's own events.
        let bytes_max = limits.bytes_max? / 100 * 99;
        if limits.counted_bytes(events, model.candidates()) <= bytes_max {
            return None;
        }
        let mut by_date = Vec::new();
        let mut by_place = Vec::new();
        for number in model.candidates() {
            let event = &events[number];
            if limits.fate(event, 0) == Fate::Kept {
                continue;
            }
            let was_new = !event.is_older(HOUR, model.round_start);
            let outlasts_newer = was_new && event.kind == 1059;
            by_date.push((if outlasts_newer { u64::MAX } else { event.created_at }, event.bytes));
            if was_new {
                let arrival =
                    model.arrivals.get(&number).filter(|_| !model.inflow.contains(&number));
                by_place.push((arrival.map_or(usize::MAX, |arrival| arrival.last), event.bytes));
            }
        }
        let kept_bytes = bytes_max / 16 * 15;
        Some(Self {
            limits,
            date: first_to_go(by_date, kept_bytes),
            place: first_to_go(by_place, kept_bytes),
        })
    }

    pub(super) fn covers(&self, model: &Model, number: Number, event: &Event, now: u64) -> bool {
        // A mirror may have brought the event before a client did.
        let place = match model.arrivals.get(&number) {
            Some(arrival) if !model.inflow.contains(&number) => arrival.first,
            _ => 0,
        };
        let by_date = event.is_older(HOUR, now) && Some(event.created_at) <= self.date;
        let by_place = !event.is_older(HOUR, model.round_start) && Some(place) <= self.place;
        self.limits.fate(event, 0) != Fate::Kept && (by_date || by_place)
    }
}

/// The highest rank that does not fit into `kept_bytes` together with all higher ones.
fn first_to_go<R: Ord + Copy>(mut ranks_and_bytes: Vec<(R, u64)>, kept_bytes: u64) -> Option<R> {
    ranks_and_bytes.sort_unstable_by_key(|&(rank, _)| Reverse(rank));
    let mut sum = 0;
    for (rank, bytes) in ranks_and_bytes {
        sum += bytes;
        if sum > kept_bytes {
            return Some(rank);
        }
    }
    None
}
