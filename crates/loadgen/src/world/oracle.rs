//! Computes which events a collector must find. It shares no code with the collector's planner.

use std::collections::{BTreeSet, HashSet};

use rustc_hash::{FxHashMap, FxHashSet};
use zeolite_proto::{Event, EventId, Filter, Kind, PubKey, TagStr};

use super::{
    CONTACTS, INBOX_LIST, INDEXER, MENTION_KINDS, PROFILE, Person, RELAY_LIST, World, mentions,
};
use crate::corpus::{EffectiveBuilder, Fate};
use crate::drivers::now;

/// Maximum pubkeys per filter. strfry accepts 2,047, and a command-line argument fits 1,950.
const KEYS_MAX: usize = 1_900;

/// The result of comparing a collector's store with the events that it should have found.
#[derive(Debug, Default)]
pub struct Judgement {
    /// Number of events discoverable through relay lists, excluding deleted and replaced ones.
    pub reachable: usize,
    /// Discoverable events that are missing from the store.
    pub missing: Vec<Event>,
    /// Short ids of stored events that are deleted, replaced or unrelated to any collected user.
    pub unwanted: Vec<u128>,
}

/// The first 128 bits of an id.
pub fn short_id(id: EventId) -> u128 {
    u128::from_be_bytes(*id.0.first_chunk().expect("an id has 32 bytes"))
}

impl World {
    /// Returns the minimal filters that a collector must send to `relay`, given the relay lists.
    pub fn filters(&self, relay: usize) -> Vec<Filter> {
        let keys = |is_here: &dyn Fn(&Person) -> bool| -> Vec<PubKey> {
            let people = self.collected.iter().map(|number| &self.people[*number]);
            people.filter(|person| is_here(person)).map(|person| person.author.pubkey).collect()
        };
        let mut filters = Vec::new();
        if relay == INDEXER || Some(relay) == self.former_relay {
            filters.push(Filter::new().authors([self.follower()]));
        }
        if relay == INDEXER {
            for keys in keys(&|_| true).chunks(KEYS_MAX) {
                filters.push(Filter::new().authors(keys).kinds([PROFILE, RELAY_LIST, INBOX_LIST]));
            }
        }
        for keys in keys(&|person| person.outboxes().contains(&relay)).chunks(KEYS_MAX) {
            filters.push(Filter::new().authors(keys));
        }
        for keys in keys(&|person| person.mention_relays().contains(&relay)).chunks(KEYS_MAX) {
            filters.extend(['p', 'P'].map(|tag| Filter::new().tag(tag, keys).kinds(MENTION_KINDS)));
        }
        for keys in keys(&|person| person.inbox.contains(&relay)).chunks(KEYS_MAX) {
            filters.push(Filter::new().tag('p', keys).kinds([Kind::GIFT_WRAP.0]));
        }
        filters
    }

    /// Checks the [short ids](short_id) in a store against the events available from `relays`.
    pub fn judge(&self, stored: &HashSet<u128>, relays: &[usize]) -> Judgement {
        let mut offered: FxHashMap<EventId, &Event> = FxHashMap::default();
        for relay in relays {
            let filters = self.filters(*relay);
            for event in &self.relay_events[*relay] {
                if filters.iter().any(|filter| filter.matches(event.view())) {
                    offered.insert(event.id(), event);
                }
            }
        }
        let all = self.by_short_id();
        // Include extra events that the collector found, as they may replace expected ones.
        let mut builder = EffectiveBuilder::new(now());
        for event in offered.values().chain(stored.iter().filter_map(|id| all.get(id))) {
            builder.add(event.view());
        }
        let effective = builder.finish();

        let mut judgement = Judgement::default();
        for event in effective.held.iter().filter_map(|(_, id)| offered.get(id)) {
            judgement.reachable += 1;
            if !stored.contains(&short_id(event.id())) {
                judgement.missing.push((*event).clone());
            }
        }
        let collected: FxHashSet<PubKey> =
            self.collected.iter().map(|number| self.people[*number].author.pubkey).collect();
        let is_relevant = |event: &Event| is_by_or_mentions(event, |key| collected.contains(&key));
        // A deletion request is wanted with its target, although it need not mention anyone.
        let removes_relevant = |request: &Event| {
            request.kind() == Kind::DELETION
                && all.values().any(|event| is_relevant(event) && deletes(request, event))
        };
        let is_wanted = |event: &&Event| {
            (is_relevant(event) || removes_relevant(event))
                && effective.fates[&event.id()] != Fate::Gone
        };
        judgement.unwanted.extend(stored.iter().filter(|id| !all.get(id).is_some_and(is_wanted)));
        judgement
    }

    /// Returns the follows whose posts can't be fetched from the `readable` relays: either none of
    /// their write relays is readable, or they have no relay list and only metadata is available.
    pub fn unread_follows(&self, readable: &[usize]) -> BTreeSet<PubKey> {
        let is_content =
            |event: &&Event| !matches!(event.kind().0, PROFILE | CONTACTS | 10_000..20_000);
        let is_read = |person: &Person| {
            if !person.write.is_empty() {
                return person.write.iter().any(|relay| readable.contains(relay));
            }
            let mut posts =
                readable.iter().flat_map(|relay| &self.relay_events[*relay]).filter(is_content);
            posts.any(|event| event.pubkey() == person.author.pubkey)
        };
        let follows = self.collected[1..].iter().map(|number| &self.people[*number]);
        follows.filter(|person| !is_read(person)).map(|person| person.author.pubkey).collect()
    }

    /// Returns the pubkeys that the root user follows.
    pub fn followed_keys(&self) -> impl Iterator<Item = PubKey> {
        self.collected[1..].iter().map(|number| self.people[*number].author.pubkey)
    }

    /// The short ids of the events that are by a person or mention them.
    pub fn concerning(&self, person: PubKey) -> HashSet<u128> {
        let events = self.relay_events.iter().flatten();
        let events = events.filter(|event| is_by_or_mentions(event, |key| key == person));
        events.map(|event| short_id(event.id())).collect()
    }

    fn by_short_id(&self) -> FxHashMap<u128, &Event> {
        self.relay_events.iter().flatten().map(|event| (short_id(event.id()), event)).collect()
    }
}

fn deletes(request: &Event, event: &Event) -> bool {
    let address = event.view().address().map(|address| address.to_string());
    let names_event = |tag| match tag {
        (b'e', TagStr::Hex(id)) => EventId(*id) == event.id(),
        (b'a', TagStr::Text(text)) => address.as_ref().is_some_and(|it| it.as_bytes() == text),
        _ => false,
    };
    request.pubkey() == event.pubkey() && request.view().letter_tags().any(names_event)
}

fn is_by_or_mentions(event: &Event, is_target: impl Fn(PubKey) -> bool) -> bool {
    is_target(event.pubkey()) || mentions(event).any(is_target)
}
