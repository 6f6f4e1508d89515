//! Splits a filter into chunks whose id, author, kind and tag lists fit a relay's limits.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use zeolite_proto::{Filter, Kind};

use crate::kind_rules::{KindRules, is_rare, split_off_rare};

/// A list length that nearly every relay accepts without truncating it.
const DEFAULT_LIST_LEN_MAX: usize = 100;

/// Shorter list lengths to try after a rejection. They match common relay limits.
const FALLBACK_LIST_LENS: [usize; 6] = [50, 20, 10, 5, 2, 1];

/// A list-valued filter field. An event must match one of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    Ids,
    Authors,
    Kinds,
    /// The tag condition at this index in the filter's `tags`.
    Tag(usize),
}

impl List {
    /// The filter's non-empty lists, excluding `&` (AND) tag conditions, which cannot be split.
    pub fn all(filter: &Filter) -> impl Iterator<Item = Self> {
        let tags = (0..filter.tags.len()).filter(|at| !filter.tags[*at].all).map(Self::Tag);
        let lists = [Self::Ids, Self::Authors, Self::Kinds].into_iter().chain(tags);
        lists.filter(|list| list.len(filter) > 0)
    }

    pub fn len(self, filter: &Filter) -> usize {
        match self {
            Self::Ids => filter.ids.as_deref().map_or(0, <[_]>::len),
            Self::Authors => filter.authors.as_deref().map_or(0, <[_]>::len),
            Self::Kinds => filter.kinds.as_deref().map_or(0, <[_]>::len),
            Self::Tag(at) => filter.tags[at].values.len(),
        }
    }

    /// The length to try after this filter's list was too long.
    pub(crate) fn shorter_len(self, filter: &Filter) -> usize {
        FALLBACK_LIST_LENS.into_iter().find(|size| *size < self.len(filter)).unwrap_or(1)
    }

    /// A copy of `filter` with this list reduced to `range`.
    pub fn slice(self, filter: &Filter, range: Range<usize>) -> Filter {
        let mut part = filter.clone();
        match self {
            Self::Ids => part.ids = filter.ids.as_ref().map(|ids| ids[range].into()),
            Self::Authors => part.authors = filter.authors.as_ref().map(|keys| keys[range].into()),
            Self::Kinds => part.kinds = filter.kinds.as_ref().map(|kinds| kinds[range].into()),
            Self::Tag(at) => part.tags[at].values = filter.tags[at].values[range].into(),
        }
        part
    }

    /// Whether a lowercase rejection message mentions this filter field.
    fn is_mentioned_in(self, text: &str) -> bool {
        let words: &[&str] = match self {
            Self::Ids => &["ids"],
            Self::Authors => &["author", "pubkey"],
            Self::Kinds => &["kind"],
            Self::Tag(_) => &["tag"],
        };
        words.iter().any(|word| text.contains(word))
    }

    /// The list to shorten after a rejection: one that `text` mentions, or otherwise the longest.
    /// Returns `None` if no list has more than one value.
    pub(crate) fn to_blame(filter: &Filter, text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let lists = Self::all(filter).filter(|list| list.len(filter) > 1);
        lists.max_by_key(|list| (list.is_mentioned_in(&text), list.len(filter)))
    }
}

/// The maximum length of each filter list in a request, and the rules for splitting by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListLimits {
    ids: usize,
    authors: usize,
    kinds: usize,
    tags: usize,
    #[serde(skip)]
    pub kind_rules: KindRules,
}

impl Default for ListLimits {
    fn default() -> Self {
        Self {
            ids: DEFAULT_LIST_LEN_MAX,
            authors: DEFAULT_LIST_LEN_MAX,
            kinds: DEFAULT_LIST_LEN_MAX,
            tags: DEFAULT_LIST_LEN_MAX,
            kind_rules: KindRules::default(),
        }
    }
}

impl ListLimits {
    fn limit_mut(&mut self, list: List) -> &mut usize {
        match list {
            List::Ids => &mut self.ids,
            List::Authors => &mut self.authors,
            List::Kinds => &mut self.kinds,
            List::Tag(_) => &mut self.tags,
        }
    }

    /// Lowers the limit for `list` after it proved too long in `filter`.
    pub fn shorten(&mut self, list: List, filter: &Filter) {
        self.lower_limit(list, list.shorter_len(filter));
    }

    pub(crate) fn lower_limit(&mut self, list: List, size: usize) {
        let limit = self.limit_mut(list);
        *limit = size.min(*limit);
    }

    /// How many values of `list` go into one chunk.
    fn chunk_len(mut self, list: List, filter: &Filter) -> usize {
        if list == List::Kinds && self.kind_rules.needs_kinds && is_rare(filter) {
            return list.len(filter);
        }
        1.max(*self.limit_mut(list))
    }

    /// How many filters [`split`](Self::split) returns.
    pub fn count(self, filter: &Filter) -> usize {
        let mut total = 0_usize;
        for part in &self.kind_rules.split(filter) {
            let cuts =
                List::all(part).map(|list| list.len(part).div_ceil(self.chunk_len(list, part)));
            total = total.saturating_add(cuts.fold(1, usize::saturating_mul));
        }
        total
    }

    /// Splits `filter` into chunks within the limits that together match the same stored events.
    pub fn split(self, filter: &Filter) -> Vec<Filter> {
        self.kind_rules.split(filter).iter().flat_map(|part| self.split_lists(part)).collect()
    }

    /// Like [`Self::split`], for a generated list of up to thousands of kinds. As when a relay
    /// requires `kinds`, each private kind gets its own chunk and the rare ones go in long lists.
    pub fn split_generated(mut self, filter: &Filter) -> Vec<Filter> {
        self.kind_rules.needs_kinds = true;
        let (usual, rare) = split_off_rare(filter.kinds.as_deref().unwrap_or_default());
        let lists = [usual].into_iter().chain(rare).filter(|kinds| !kinds.is_empty());
        let with_kinds = |kinds: Vec<Kind>| Filter { kinds: Some(kinds.into()), ..filter.clone() };
        lists.flat_map(|kinds| self.split(&with_kinds(kinds))).collect()
    }

    fn split_lists(self, filter: &Filter) -> Vec<Filter> {
        let mut chunks = vec![filter.clone()];
        for list in List::all(filter) {
            let len = list.len(filter);
            let size = self.chunk_len(list, filter);
            let ranges = || (0..len).step_by(size).map(|start| start..len.min(start + size));
            let cut = |chunk| ranges().map(move |range| list.slice(chunk, range));
            chunks = chunks.iter().flat_map(cut).collect();
        }
        chunks
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_proto::EventParser;
    use zeolite_testkit::{Factory, Universe, for_seeds};

    use super::*;

    #[test]
    fn chunks_match_same_events_as_original_filter() {
        for_seeds(30, |rng| {
            let mut universe = Universe::new(Factory::unsigned(1));
            let events = universe.shuffled(40, rng);
            let Ok(filter) = Filter::from_json(&universe.filter(rng).to_string()) else { return };
            let [ids, authors, kinds, tags] = [(); 4].map(|()| rng.random_range(1..3));
            let mut limits = ListLimits { ids, authors, kinds, tags, ..ListLimits::default() };
            let refused = filter.kinds.iter().flatten().filter(|_| rng.random());
            limits.kind_rules.isolate(&refused.copied().collect::<Vec<_>>());
            let chunks = limits.split(&filter);
            assert_eq!(chunks.len(), limits.count(&filter));
            assert!(chunks.iter().all(|chunk| List::all(chunk).all(|list| list.len(chunk) <= 2)));
            for event in events {
                let event = EventParser::new().parse(&event.to_string()).expect("an event");
                let is_matched = chunks.iter().any(|chunk| chunk.matches(event.view()));
                assert_eq!(is_matched, filter.matches(event.view()), "{filter}");
            }
        });
    }

    #[test]
    fn list_mentioned_in_rejection_is_shortened_before_longest_list() {
        let filter = Filter::new().kinds([1, 7]).tag('t', ["a", "b", "c"]);
        assert_eq!(List::to_blame(&filter, "Too many KINDS"), Some(List::Kinds));
        assert_eq!(List::to_blame(&filter, "no"), Some(List::Tag(0)));
        assert_eq!(List::to_blame(&Filter::new().kinds([1]), "too many kinds"), None);
    }
}
