//! The answers that a corpus must give.

use std::cmp::Reverse;
use std::path::Path;

use indicatif::{ProgressBar, ProgressIterator};
use rustc_hash::{FxHashMap, FxHashSet};
use zeolite_proto::{EventId, EventRef, Filter, Kind, PubKey, Timestamp};

use crate::corpus::{EffectiveBuilder, Fate, Manifest, Stored};
use crate::drivers::{is_private, now};
use crate::row::Row;

/// The kinds that questions ask for by their tags.
pub(super) const TAGGED_KINDS: [u16; 4] = [1, 6, 7, 9735];

/// The fields of an event that questions name. Those of 20 million events fit into memory.
pub(super) struct Summary {
    pub(super) id: EventId,
    pub(super) time: Timestamp,
    pub(super) author: PubKey,
    pub(super) kind: Kind,
    /// Whether every relay must hold the event and show it to anyone, or only may.
    pub(super) is_certain: bool,
    tags: Box<[(u8, Box<str>)]>,
}

impl Summary {
    fn new(event: EventRef<'_>) -> Self {
        let (id, time, author, kind) =
            (event.id(), event.created_at(), event.pubkey(), event.kind());
        let tags = event.letter_tags().take_while(|_| TAGGED_KINDS.contains(&kind.0));
        let tags =
            tags.map(|(letter, value)| (letter, String::from_utf8_lossy(&value.to_bytes()).into()));
        Self { id, time, author, kind, is_certain: false, tags: tags.collect() }
    }

    pub(super) fn values(&self, letter: u8) -> impl Iterator<Item = &str> {
        self.tags.iter().filter(move |(name, _)| *name == letter).map(|(_, value)| &**value)
    }
}

/// The events of a corpus that a relay may hold, newest first.
pub(super) struct StoredEvents {
    pub(super) events: Vec<Summary>,
}

impl StoredEvents {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let (mut builder, mut events) = (EffectiveBuilder::new(now()), Vec::new());
        for event in
            Stored::open(path)?.progress_with(ProgressBar::new(Manifest::beside(path)?.events))
        {
            let event = event?;
            builder.add(event.view());
            events.push(Summary::new(event.view()));
        }
        let fates = builder.finish().fates;
        events.retain_mut(|event| {
            let fate = fates[&event.id];
            event.is_certain = fate == Fate::Held && !is_private(event.kind);
            fate != Fate::Gone
        });
        events.sort_by_key(|event| (Reverse(event.time), event.id));
        Ok(Self { events })
    }

    /// The time, the id, and whether it must be there, of everything that matches; newest first.
    pub(super) fn matching(&self, filter: &Filter) -> Vec<(Timestamp, EventId, bool)> {
        let ids = filter.ids.as_deref().map(FxHashSet::from_iter);
        let authors = filter.authors.as_deref().map(FxHashSet::from_iter);
        let times = filter.since.unwrap_or_default()..=filter.until.unwrap_or(Timestamp(u64::MAX));
        let tags = filter.tags.iter().map(|tag| {
            (tag.letter, tag.values.iter().map(|value| value.view().to_bytes()).collect())
        });
        let tags: Vec<(u8, FxHashSet<_>)> = tags.collect();
        let matches = |event: &&Summary| {
            times.contains(&event.time)
                && filter.kinds.as_deref().is_none_or(|kinds| kinds.contains(&event.kind))
                && ids.as_ref().is_none_or(|ids| ids.contains(&event.id))
                && authors.as_ref().is_none_or(|authors| authors.contains(&event.author))
                && tags.iter().all(|(letter, values)| {
                    event.values(*letter).any(|value| values.contains(value.as_bytes()))
                })
        };
        self.events.iter().filter(matches).map(|it| (it.time, it.id, it.is_certain)).collect()
    }

    /// Verifies an answer: the newest `limit` matches, each once, newest first. Which events come of the
    /// second where the limit cuts is left to the relay.
    pub(super) fn check(&self, filter: &Filter, found: &[EventId], row: &mut Row) {
        let got: FxHashSet<_> = found.iter().copied().collect();
        let mut matching = self.matching(filter);
        matching.retain(|(_, id, is_certain)| *is_certain || got.contains(id));
        let limit = filter.limit.map_or(usize::MAX, |limit| limit as usize);
        let length = matching.len().min(limit);
        let cut = if matching.len() > limit { matching[length - 1].0 } else { Timestamp(0) };
        let may: FxHashMap<_, _> = matching
            .iter()
            .filter(|(time, ..)| *time >= cut)
            .map(|(time, id, _)| (*id, time))
            .collect();
        let newer = matching.iter().filter(|(time, id, _)| *time > cut && !got.contains(id));
        let missing: Vec<_> = newer.map(|(_, id, _)| *id).collect();
        let unexpected: Vec<_> = found.iter().filter(|id| !may.contains_key(id)).copied().collect();
        let times: Vec<_> = found.iter().filter_map(|id| may.get(id)).collect();
        row.check("events", length, found.len())
            .check("doubled", 0, found.len() - got.len())
            .check("newest_first", true, times.is_sorted_by(|a, b| a >= b))
            .check_none("missing", &missing)
            .check_none("unexpected", &unexpected);
    }
}
