//! The lists of a filter, and how a filter is cut into pieces whose lists a relay takes.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use zeolite_proto::Filter;

use crate::kinds::{KindRules, is_rare};

/// Values of one list that nearly every relay takes, and reads to the end.
const VALUES_MAX: usize = 100;

/// The sizes that are tried after a refusal. They are those that relays have as limits.
const SMALLER: [usize; 6] = [50, 20, 10, 5, 2, 1];

/// A list of a filter of which an event must match one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List {
    Ids,
    Authors,
    Kinds,
    /// The condition at this place among the filter's tags.
    Tag(usize),
}

impl List {
    /// The lists that a filter has. `&` conditions need all their values at once, and are left out.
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
        SMALLER.into_iter().find(|size| *size < self.len(filter)).unwrap_or(1)
    }

    /// The filter with only these values of the list.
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

    /// Whether a relay's text, in lower case, speaks of this list.
    fn is_named_in(self, text: &str) -> bool {
        let words: &[&str] = match self {
            Self::Ids => &["ids"],
            Self::Authors => &["author", "pubkey"],
            Self::Kinds => &["kind"],
            Self::Tag(_) => &["tag"],
        };
        words.iter().any(|word| text.contains(word))
    }

    /// The list to shorten after a refusal with this text: one that the text names, or else the
    /// longest. `None` if no list has two values.
    pub fn to_blame(filter: &Filter, text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let lists = Self::all(filter).filter(|list| list.len(filter) > 1);
        lists.max_by_key(|list| (list.is_named_in(&text), list.len(filter)))
    }
}

/// How many values of each list one request has at most, and which kinds it has.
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
            ids: VALUES_MAX,
            authors: VALUES_MAX,
            kinds: VALUES_MAX,
            tags: VALUES_MAX,
            kind_rules: KindRules::default(),
        }
    }
}

impl ListLimits {
    fn of(&mut self, list: List) -> &mut usize {
        match list {
            List::Ids => &mut self.ids,
            List::Authors => &mut self.authors,
            List::Kinds => &mut self.kinds,
            List::Tag(_) => &mut self.tags,
        }
    }

    /// Notes that this filter's list is too long.
    pub fn shorten(&mut self, list: List, filter: &Filter) {
        self.limit(list, list.shorter_len(filter));
    }

    pub(crate) fn limit(&mut self, list: List, size: usize) {
        let limit = self.of(list);
        *limit = size.min(*limit);
    }

    /// How many values of a list go into one piece.
    fn size(mut self, list: List, filter: &Filter) -> usize {
        if list == List::Kinds && self.kind_rules.needs_kinds && is_rare(filter) {
            return list.len(filter);
        }
        1.max(*self.of(list))
    }

    /// How many filters [`split`](Self::split) returns.
    pub fn count(self, filter: &Filter) -> usize {
        let mut total = 0_usize;
        for part in &self.kind_rules.split(filter) {
            let cuts = List::all(part).map(|list| list.len(part).div_ceil(self.size(list, part)));
            total = total.saturating_add(cuts.fold(1, usize::saturating_mul));
        }
        total
    }

    /// Filters within the limits that together match the stored events that `filter` matches.
    pub fn split(self, filter: &Filter) -> Vec<Filter> {
        self.kind_rules.split(filter).iter().flat_map(|part| self.split_lists(part)).collect()
    }

    fn split_lists(self, filter: &Filter) -> Vec<Filter> {
        let mut pieces = vec![filter.clone()];
        for list in List::all(filter) {
            let len = list.len(filter);
            let size = self.size(list, filter);
            let ranges = || (0..len).step_by(size).map(|start| start..len.min(start + size));
            let cut = |piece| ranges().map(move |range| list.slice(piece, range));
            pieces = pieces.iter().flat_map(cut).collect();
        }
        pieces
    }
}

/// Cuts a filter into filters that nearly every relay takes, and that together match the same events.
/// Each keeps its limit.
pub fn split_filter(filter: &Filter) -> Vec<Filter> {
    ListLimits::default().split(filter)
}

#[cfg(test)]
mod tests {
    use rand::RngExt;
    use zeolite_proto::EventParser;
    use zeolite_testkit::{Factory, Universe, for_seeds};

    use super::*;

    #[test]
    fn pieces_match_what_their_filter_matches() {
        for_seeds(30, |rng| {
            let mut universe = Universe::new(Factory::unsigned(1));
            let events = universe.shuffled(40, rng);
            let Ok(filter) = Filter::from_json(&universe.filter(rng).to_string()) else { return };
            let [ids, authors, kinds, tags] = [(); 4].map(|()| rng.random_range(1..3));
            let mut limits = ListLimits { ids, authors, kinds, tags, ..ListLimits::default() };
            let refused = filter.kinds.iter().flatten().filter(|_| rng.random());
            limits.kind_rules.set_apart(&refused.copied().collect::<Vec<_>>());
            let pieces = limits.split(&filter);
            assert_eq!(pieces.len(), limits.count(&filter));
            assert!(pieces.iter().all(|piece| List::all(piece).all(|list| list.len(piece) <= 2)));
            for event in events {
                let event = EventParser::new().parse(&event.to_string()).expect("an event");
                let is_matched = pieces.iter().any(|piece| piece.matches(event.view()));
                assert_eq!(is_matched, filter.matches(event.view()), "{filter}");
            }
        });
    }

    #[test]
    fn the_list_that_a_refusal_names_is_blamed_before_the_longest() {
        let filter = Filter::new().kinds([1, 7]).tag('t', ["a", "b", "c"]);
        assert_eq!(List::to_blame(&filter, "Too many KINDS"), Some(List::Kinds));
        assert_eq!(List::to_blame(&filter, "no"), Some(List::Tag(0)));
        assert_eq!(List::to_blame(&Filter::new().kinds([1]), "too many kinds"), None);
    }
}
