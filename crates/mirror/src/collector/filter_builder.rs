//! Builds a relay's filters from its *wants*: the (topic, person) pairs to request from it.
//!
//! People are grouped into batches that stay stable across sessions, so that each batch's sync
//! state remains valid. Newly added people form new batches.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use zeolite_proto::{Filter, Kind, PubKey};

use super::lists::{CONTACTS, PROFILE, RELAY_LIST_KINDS};
use crate::machine::{Selection, short_hash};
use crate::settings::Settings;

/// Maximum pubkeys per filter. Nearly every relay accepts this many.
const BATCH_PEOPLE_MAX: usize = 100;

/// When there are this many more batches than necessary, the smallest are merged until the surplus
/// is `SURPLUS_BATCHES_AFTER_MERGE`. Merging should be rare, because a merged batch is reconciled again.
const SURPLUS_BATCHES_MAX: usize = 10;
const SURPLUS_BATCHES_AFTER_MERGE: usize = 1;

pub(super) const DELETION_KINDS: [u16; 2] = [Kind::DELETION.0, Kind::VANISH.0];

/// Kinds collected as mentions: notes, replies, messages, reposts, reactions, reports, zaps,
/// articles and invitations. Excludes contact lists, which are 100 times as much data for a popular
/// person.
const MENTION_KINDS: [u16; 36] = [
    1, 4, 6, 7, 8, 9, 11, 16, 17, 20, 21, 22, 42, 1059, 1063, 1068, 1111, 1222, 1244, 1311, 1617,
    1618, 1621, 1984, 1985, 4550, 9321, 9735, 9802, 30_023, 30_311, 30_402, 31_922, 31_923, 31_925,
    34_235,
];

/// Extra mention kinds for configured people: lists that include them, deletions, poll responses,
/// Git repository events and short videos.
const EXTRA_MENTION_KINDS: [u16; 12] =
    [3, 5, 1018, 1619, 1630, 1631, 1632, 1633, 10_000, 30_000, 34_236, 39_089];

/// The kinds that have a `P` tag. It names the author of the root of a thread (NIP-22, NIP-34), and the sender
/// of a zap (NIP-57).
const UPPERCASE_MENTION_KINDS: [u16; 4] = [1111, 1244, 1619, 9735];

/// A category of events to collect for a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Topic {
    /// Their profile, and their lists of relays.
    Lists,
    /// Events by the person. State files may call this variant `Versions`.
    #[serde(alias = "Versions")]
    Events,
    Mentions,
    GiftWraps,
    /// Mentions of a follow, which exclude `EXTRA_MENTION_KINDS`.
    FollowMentions,
    /// The contact list of a person without a relay list, since it may name relays.
    Contacts,
}

impl Topic {
    /// Whether the topic is requested to discover the person's relays.
    pub(super) fn is_lookup(self) -> bool {
        matches!(self, Self::Lists | Self::Contacts)
    }
}

pub(super) type Want = (Topic, PubKey);
pub(super) type Wants = BTreeSet<Want>;

pub(super) fn count_people<'a>(wants: impl IntoIterator<Item = &'a Want>) -> usize {
    wants.into_iter().map(|(_, person)| person).collect::<BTreeSet<_>>().len()
}

/// How people are grouped into filters at one relay. Pubkeys are stored as short hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batches(Vec<(Topic, Vec<u64>)>);

impl Batches {
    /// Puts the people of one topic into batches, and changes as few as possible.
    fn regroup(&mut self, topic: Topic, people: &[PubKey]) -> Vec<Vec<PubKey>> {
        let mut new: HashMap<u64, PubKey> =
            people.iter().map(|it| (short_hash(it.0), *it)).collect();
        let mut batches: Vec<Vec<PubKey>> = Vec::new();
        for (_, hashes) in self.0.extract_if(.., |(of, _)| *of == topic) {
            batches.push(hashes.iter().filter_map(|hash| new.remove(hash)).collect());
        }
        batches.retain(|batch| !batch.is_empty());
        // Merge before adding new people, since a batch with a new person needs a full resync.
        if !new.is_empty() {
            merge_smallest(&mut batches);
        }
        let new: Vec<PubKey> = new.into_values().collect::<BTreeSet<_>>().into_iter().collect();
        batches.extend(new.chunks(BATCH_PEOPLE_MAX).map(<[_]>::to_vec));
        let hashes = |batch: &Vec<PubKey>| batch.iter().map(|it| short_hash(it.0)).collect();
        self.0.extend(batches.iter().map(|batch| (topic, hashes(batch))));
        self.0.sort_by_key(|(topic, _)| *topic);
        batches
    }
}

fn merge_smallest(batches: &mut Vec<Vec<PubKey>>) {
    let fewest = batches.iter().map(Vec::len).sum::<usize>().div_ceil(BATCH_PEOPLE_MAX);
    if batches.len() <= fewest + SURPLUS_BATCHES_MAX {
        return;
    }
    while batches.len() > fewest + SURPLUS_BATCHES_AFTER_MERGE {
        let mut order: Vec<usize> = (0..batches.len()).collect();
        order.sort_by_key(|at| batches[*at].len());
        let first = order[0].min(order[1]);
        let second = order[0].max(order[1]);
        if batches[first].len() + batches[second].len() > BATCH_PEOPLE_MAX {
            return;
        }
        let merged = batches.remove(second);
        batches[first].extend(merged);
    }
}

/// Builds filters from (topic, person) pairs.
#[derive(Clone, Debug, Default)]
pub(super) struct FilterBuilder {
    /// The configured filters, which narrow what is collected.
    templates: Vec<Filter>,
    /// The people whose follows are collected too.
    followers: BTreeSet<PubKey>,
    /// Our NIP-42 key. Its gift wraps are requested alone, as relays may reject mixed filters.
    auth_pubkey: Option<PubKey>,
}

impl FilterBuilder {
    pub(super) fn new(settings: &Settings, auth_pubkey: Option<PubKey>) -> Self {
        let followers = if settings.follows { &settings.people[..] } else { &[] };
        let followers = followers.iter().copied().collect();
        Self { templates: settings.all_filters().to_vec(), followers, auth_pubkey }
    }

    /// Builds sync filters for each batch with a person in `due`, and subscriptions for `live`.
    pub(super) fn build_selection(
        &self,
        batches: &mut Batches,
        wants: &Wants,
        due: &Wants,
        live: &Wants,
    ) -> Selection {
        let mut selection = Selection::default();
        for topic in wants.iter().map(|(topic, _)| *topic).collect::<BTreeSet<_>>() {
            let people = wants.iter().filter(|(of, _)| *of == topic).map(|(_, person)| *person);
            let (own, others): (Vec<_>, Vec<_>) =
                people.partition(|it| topic == Topic::GiftWraps && Some(*it) == self.auth_pubkey);
            for mut batch in [own].into_iter().chain(batches.regroup(topic, &others)) {
                if batch.iter().any(|person| due.contains(&(topic, *person))) {
                    selection.stored.extend(self.filters(topic, &batch));
                    batch.retain(|person| live.contains(&(topic, *person)));
                    selection.live.extend(self.filters(topic, &batch));
                }
            }
        }
        selection
    }

    /// The filters for the events to restore to these people's write relays.
    pub(super) fn restore_filters(&self, wants: &Wants) -> Vec<Filter> {
        let people: Vec<PubKey> = wants.iter().map(|(_, person)| *person).collect();
        let mut filters: Vec<Filter> =
            self.templates.iter().map(|template| template.clone().authors(&people)).collect();
        if !self.is_unfiltered() {
            filters.push(Filter::new().authors(&people).kinds(DELETION_KINDS));
        }
        filters
    }

    pub(super) fn is_unfiltered(&self) -> bool {
        self.templates.contains(&Filter::default())
    }

    fn filters(&self, topic: Topic, people: &[PubKey]) -> Vec<Filter> {
        let templates = self.templates.iter().cloned();
        let mut filters: Vec<Filter> = match topic {
            _ if people.is_empty() => return Vec::new(),
            Topic::Lists => Vec::new(),
            Topic::Events => templates.map(|template| template.authors(people)).collect(),
            Topic::Contacts => vec![contact_list_filter(people)],
            Topic::Mentions | Topic::FollowMentions => {
                let further = if topic == Topic::Mentions { &EXTRA_MENTION_KINDS[..] } else { &[] };
                let kinds = [&MENTION_KINDS, further].concat();
                templates.flat_map(|template| mention_filters(&template, people, &kinds)).collect()
            }
            Topic::GiftWraps => templates
                .filter(|it| it.kinds.as_ref().is_none_or(|kinds| kinds.contains(&Kind::GIFT_WRAP)))
                .map(|template| template.kinds([Kind::GIFT_WRAP.0]).tag('p', people))
                .collect(),
        };
        // Always fetch profiles and lists from write relays, which have the newest versions.
        if topic == Topic::Lists || (topic == Topic::Events && !self.is_unfiltered()) {
            let lists = RELAY_LIST_KINDS.into_iter().chain(DELETION_KINDS).chain([PROFILE]);
            filters.push(Filter::new().authors(people).kinds(lists));
            let followers: Vec<_> =
                people.iter().copied().filter(|it| self.followers.contains(it)).collect();
            if !followers.is_empty() {
                filters.push(contact_list_filter(&followers));
            }
        }
        filters
    }
}

/// A filter for contact lists. It includes deletions, to save a separate filter.
fn contact_list_filter(people: &[PubKey]) -> Filter {
    Filter::new().authors(people).kinds([CONTACTS].into_iter().chain(DELETION_KINDS))
}

/// Builds `#p` and `#P` filters. They always set `kinds`, as clients do, because some relays
/// mishandle tag filters without it.
fn mention_filters(template: &Filter, people: &[PubKey], kinds: &[u16]) -> Vec<Filter> {
    let with_kinds = |kinds: &[u16]| match template.kinds {
        Some(_) => template.clone(),
        None => template.clone().kinds(kinds.iter().copied()),
    };
    let mut filters = vec![with_kinds(kinds).tag('p', people)];
    if template.tags.iter().all(|tag| tag.letter != b'P') {
        filters.push(with_kinds(&UPPERCASE_MENTION_KINDS).tag('P', people));
    }
    filters
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::for_seeds;

    use super::*;

    #[test]
    fn regroup_bounds_batch_count_and_puts_new_people_in_new_batches() {
        for_seeds(10, |rng| {
            let mut batches = Batches::default();
            let mut people: Vec<PubKey> = Vec::new();
            for _ in 0..40 {
                people.retain(|_| rng.random_range(0..50) > 0);
                let known: BTreeSet<PubKey> = people.iter().copied().collect();
                let count = if rng.random_bool(0.1) { 150 } else { rng.random_range(0..3) };
                people.extend((0..count).map(|_| PubKey(rng.random())));

                let grouped = batches.regroup(Topic::Events, &people);
                let mut all = grouped.concat();
                all.sort_unstable();
                people.sort_unstable();
                assert_eq!(all, people);
                for batch in &grouped {
                    let old = batch.iter().filter(|person| known.contains(person)).count();
                    assert!(batch.len() <= BATCH_PEOPLE_MAX && (old == 0 || old == batch.len()));
                }
                assert!(
                    grouped.len() <= 2 * people.len() / BATCH_PEOPLE_MAX + SURPLUS_BATCHES_MAX + 4
                );
            }
        });
    }

    #[test]
    fn adding_a_person_leaves_existing_filters_unchanged() {
        let filter_builder = FilterBuilder::new(&Settings::default(), None);
        let mut wants: Wants = (1..=250).map(|it| (Topic::Events, PubKey([it; 32]))).collect();
        let mut batches = Batches::default();
        let before =
            filter_builder.build_selection(&mut batches, &wants, &wants, &Wants::new()).stored;
        let added = Wants::from([(Topic::Events, PubKey([0; 32]))]);
        wants.extend(&added);
        let own = Filter::new().authors([PubKey([0; 32])]);
        let only =
            filter_builder.build_selection(&mut batches, &wants, &added, &Wants::new()).stored;
        assert_eq!(only, std::slice::from_ref(&own));
        let after =
            filter_builder.build_selection(&mut batches, &wants, &wants, &Wants::new()).stored;
        assert_eq!(after, [before, vec![own]].concat());
    }
}
