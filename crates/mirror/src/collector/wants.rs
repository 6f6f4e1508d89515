//! Whom one relay is asked for, and the filters for that.
//!
//! People are asked for in batches that stay the same from visit to visit, so that what the record knows
//! of a batch stays valid. New people form new batches.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use zeolite_proto::{Filter, Kind, PubKey};

use super::lists::{CONTACTS, RELAY_LIST_KINDS};
use crate::machine::{Selection, short_hash};
use crate::settings::Settings;

/// People in one filter, which nearly every relay takes.
const BATCH_PEOPLE_MAX: usize = 100;

/// Batches beyond the fewest possible above which the smallest are merged, and how many are left then.
/// A merged batch is compared anew, so that should be rare.
const SPARE_BATCHES_MAX: usize = 10;
const SPARE_BATCHES_LEFT: usize = 1;

const DELETIONS: [u16; 2] = [Kind::DELETION.0, Kind::VANISH.0];

/// What is wanted of a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum Topic {
    /// Their lists of relays.
    Lists,
    /// Their own events. Notes on disk may have the other name.
    #[serde(alias = "Versions")]
    Events,
    Mentions,
    GiftWraps,
}

pub(super) type Want = (Topic, PubKey);
pub(super) type Wants = BTreeSet<Want>;

pub(super) fn count_people<'a>(wants: impl IntoIterator<Item = &'a Want>) -> usize {
    wants.into_iter().map(|(_, person)| person).collect::<BTreeSet<_>>().len()
}

/// The batches at one relay, each with a hash of each person.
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
        // Before new people are added, since only a merger of known people inherits what was read.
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
    if batches.len() <= fewest + SPARE_BATCHES_MAX {
        return;
    }
    while batches.len() > fewest + SPARE_BATCHES_LEFT {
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

/// Turns wants into filters.
#[derive(Clone, Debug)]
pub(super) struct Selector {
    /// The filters of the settings, which narrow what is collected.
    templates: Vec<Filter>,
    /// The people whose contact lists count.
    followers: BTreeSet<PubKey>,
    /// Its gift wraps get a filter of their own, since a relay may refuse one that names others too.
    login: Option<PubKey>,
}

impl Selector {
    pub(super) fn new(settings: &Settings, login: Option<PubKey>) -> Self {
        let followers = if settings.follows { &settings.people[..] } else { &[] };
        let followers = followers.iter().copied().collect();
        Self { templates: settings.all_filters().to_vec(), followers, login }
    }

    /// The filters for the batches that have one of the `due` wants, and for the `live` ones among them.
    pub(super) fn select(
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
                people.partition(|it| topic == Topic::GiftWraps && Some(*it) == self.login);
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

    /// The filters for what goes back to a write relay of these people.
    pub(super) fn restored(&self, wants: &Wants) -> Vec<Filter> {
        let people: Vec<PubKey> = wants.iter().map(|(_, person)| *person).collect();
        let mut filters: Vec<Filter> =
            self.templates.iter().map(|template| template.clone().authors(&people)).collect();
        if !self.is_unfiltered() {
            filters.push(Filter::new().authors(&people).kinds(DELETIONS));
        }
        filters
    }

    fn is_unfiltered(&self) -> bool {
        self.templates.contains(&Filter::default())
    }

    fn filters(&self, topic: Topic, people: &[PubKey]) -> Vec<Filter> {
        let templates = self.templates.iter().cloned();
        let mut filters: Vec<Filter> = match topic {
            _ if people.is_empty() => return Vec::new(),
            Topic::Lists => Vec::new(),
            Topic::Events => templates.map(|template| template.authors(people)).collect(),
            Topic::Mentions => templates.map(|template| template.tag('p', people)).collect(),
            Topic::GiftWraps => templates
                .filter(|it| it.kinds.as_ref().is_none_or(|kinds| kinds.contains(&Kind::GIFT_WRAP)))
                .map(|template| template.kinds([Kind::GIFT_WRAP.0]).tag('p', people))
                .collect(),
        };
        // The newest lists are on the write relays, whatever else is collected there.
        if topic == Topic::Lists || (topic == Topic::Events && !self.is_unfiltered()) {
            let lists = RELAY_LIST_KINDS.into_iter().chain(DELETIONS);
            filters.push(Filter::new().authors(people).kinds(lists));
            let followers: Vec<_> =
                people.iter().filter(|it| self.followers.contains(it)).collect();
            if !followers.is_empty() {
                let contacts = [CONTACTS].into_iter().chain(DELETIONS);
                filters.push(Filter::new().authors(followers).kinds(contacts));
            }
        }
        filters
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_testkit::run_seeds;

    use super::*;

    #[test]
    fn batches_stay_few_and_new_people_never_join_known_ones() {
        run_seeds("batches_stay_few_and_new_people_never_join_known_ones", 10, |rng| {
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
                    grouped.len() <= 2 * people.len() / BATCH_PEOPLE_MAX + SPARE_BATCHES_MAX + 4
                );
            }
        });
    }

    #[test]
    fn one_more_person_leaves_all_other_filters_as_they_are() {
        let selector = Selector::new(&Settings::default(), None);
        let mut wants: Wants = (1..=250).map(|it| (Topic::Events, PubKey([it; 32]))).collect();
        let mut batches = Batches::default();
        let before = selector.select(&mut batches, &wants, &wants, &Wants::new()).stored;
        let added = Wants::from([(Topic::Events, PubKey([0; 32]))]);
        wants.extend(&added);
        let own = Filter::new().authors([PubKey([0; 32])]);
        let only = selector.select(&mut batches, &wants, &added, &Wants::new()).stored;
        assert_eq!(only, std::slice::from_ref(&own));
        let after = selector.select(&mut batches, &wants, &wants, &Wants::new()).stored;
        assert_eq!(after, [before, vec![own]].concat());
    }
}
