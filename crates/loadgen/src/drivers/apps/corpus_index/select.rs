//! Evaluates NIP-01 filters against the corpus index.

use std::ops::Range;

use zeolite_proto::Filter;

use super::{Field, Index, Key, key_bytes};
use crate::drivers::result_diff::Match;

/// A filter condition: the event's `field` must contain one of `keys`.
struct Condition {
    field: Field,
    keys: Vec<Key>,
}

impl Index {
    /// Returns every event that a correct response to `filter` could contain, newest first.
    pub(in crate::drivers::apps) fn select(&self, filter: &Filter) -> Vec<Match> {
        let limit = filter.limit.map_or(usize::MAX, |limit| limit as usize);
        if limit == 0 {
            return Vec::new();
        }
        let conditions = self.conditions(filter);
        let time_range = self.time_range(filter);
        let named = filter.ids.as_ref().map(|ids| {
            ids.iter().filter_map(|id| self.positions_by_id.get(id)).map(std::slice::from_ref)
        });
        let mut positions = Vec::new();
        for (&kind, of_kind) in &self.positions_by_kind {
            if filter.kinds.as_ref().is_some_and(|kinds| kinds.iter().all(|one| one.0 != kind)) {
                continue;
            }
            let mut unions: Vec<Vec<&[u32]>> = Vec::new();
            unions.extend(named.clone().map(Iterator::collect));
            for Condition { field, keys } in &conditions {
                unions.push(keys.iter().map(|key| self.positions(*field, *key, kind)).collect());
            }
            if conditions.is_empty() {
                unions.push(vec![of_kind]);
            }
            positions.extend(self.intersection(unions, &time_range, limit));
        }
        positions.sort_unstable();
        positions.dedup();
        self.within_limit(&positions, limit).iter().map(|position| self.event(*position)).collect()
    }

    fn conditions(&self, filter: &Filter) -> Vec<Condition> {
        let mut conditions = Vec::new();
        if let Some(authors) = &filter.authors {
            let keys = authors.iter().filter_map(|author| self.key(&author.0));
            conditions.push(Condition { field: Field::Author, keys: keys.collect() });
        }
        for tag in &filter.tags {
            let keys = tag.values.iter().filter_map(|value| self.key(&key_bytes(value.view())));
            conditions.push(Condition { field: Field::Tag(tag.letter), keys: keys.collect() });
        }
        conditions
    }

    /// Returns the range of event positions that satisfies the filter's `since` and `until`.
    fn time_range(&self, filter: &Filter) -> Range<u32> {
        let until = filter.until.map_or(u64::MAX, |time| time.0);
        let since = filter.since.map_or(0, |time| time.0);
        let start = self.events.partition_point(|event| event.time > until);
        let end = self.events.partition_point(|event| event.time >= since);
        start as u32..end as u32
    }

    /// Intersects unions of posting lists within `time_range`. May omit matches beyond `limit`.
    fn intersection(
        &self,
        mut unions: Vec<Vec<&[u32]>>,
        time_range: &Range<u32>,
        limit: usize,
    ) -> Vec<u32> {
        unions.sort_by_key(|lists| lists.iter().map(|list| list.len()).sum::<usize>());
        let is_in_others = |position: &u32| {
            let has_position = |list: &&[u32]| list.binary_search(position).is_ok();
            unions[1..].iter().all(|lists| lists.iter().any(has_position))
        };
        let mut positions = Vec::new();
        for list in &unions[0] {
            let in_range = list.iter().copied().filter(|position| time_range.contains(position));
            let found: Vec<u32> = in_range.filter(is_in_others).collect();
            positions.extend(self.within_limit(&found, limit));
        }
        positions
    }
}
