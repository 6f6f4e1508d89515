//! The scope of a mirror: its filters, plus filters for the related deletion requests.

use std::collections::HashSet;
use std::sync::Arc;

use zeolite_client::{ListLimits, is_rare};
use zeolite_proto::{EventRef, Filter, Kind};

use super::filter_people::FilterPeople;
use super::removals::admits;
use super::window::{Chunk, Role, Window};
use crate::settings::{Direction, Settings};

/// The filters that a collector syncs from one upstream.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Selection {
    pub stored: Vec<Filter>,
    /// The subset of `stored` that gets a live subscription.
    pub live: Vec<Filter>,
    /// Filters that are copied without the deletions of their authors.
    pub exact: Vec<Filter>,
    /// The filters have only private kinds, and nothing else may be copied, not even deletions.
    pub is_private: bool,
}

#[derive(Clone, Debug, Default)]
pub(in crate::machine) struct Scope {
    filters: Vec<(Filter, Role)>,
    /// The part of the scope with a live subscription. `None` means all of it.
    followed: Option<Arc<LiveScope>>,
}

#[derive(Debug)]
struct LiveScope {
    filters: Vec<Filter>,
    /// The (shape, pubkey) hash pairs that `filters` cover. See [`FilterPeople`].
    members: HashSet<(u64, u64)>,
}

impl Scope {
    pub(in crate::machine) fn new(settings: &Settings) -> Self {
        let mut filters = settings.all_filters().to_vec();
        // Downloads match an empty `#d` as loosely as relays do. Uploads match strictly.
        if settings.dir == Direction::Down {
            filters.iter_mut().for_each(Filter::imply_empty_d);
        }
        let with_vanish = settings.vanish || filters.iter().any(|it| admits(it, Kind::DELETION));
        Self::of_filters(&filters, with_vanish)
    }

    fn of_filters(main: &[Filter], with_vanish: bool) -> Self {
        let mut filters = Vec::new();
        for filter in main {
            let filter = Filter { limit: None, ..filter.clone() };
            if let Some(deletions) = deletion_filter(&filter, with_vanish) {
                let is_part = is_part_of(&deletions, &filter);
                let role = if is_part { Role::EarlyDeletions } else { Role::OtherDeletions };
                filters.push((deletions, role));
            }
            filters.push((filter, Role::Main));
        }
        filters.retain(|(filter, _)| !filter.matches_nothing());
        Self { filters, followed: None }
    }

    pub(in crate::machine) fn of_selection(selection: &Selection) -> Self {
        let scope_of = if selection.is_private { Self::of_private } else { Self::of_people };
        let live = scope_of(&selection.live);
        let endless = live.filters.iter().filter(|(filter, _)| filter.until.is_none());
        let mut members = HashSet::new();
        for FilterPeople { shape, people } in
            endless.filter_map(|(filter, _)| FilterPeople::of(filter))
        {
            members.extend(people.into_iter().map(|person| (shape, person)));
        }
        let followed = LiveScope { filters: live.live_filters(), members };
        let mut filters = scope_of(&selection.stored).filters;
        filters.extend(selection.exact.iter().map(|filter| (filter.clone(), Role::Main)));
        Self { filters, followed: Some(Arc::new(followed)) }
    }

    fn of_private(filters: &[Filter]) -> Self {
        let filters = filters.iter().map(|filter| (filter.clone(), Role::Private));
        Self { filters: filters.collect(), followed: None }
    }

    /// A collector's scope. It does not sync deletions separately first, which doubles the cost.
    fn of_people(filters: &[Filter]) -> Self {
        let mut scope = Self::default();
        for (filter, role) in Self::of_filters(filters, true).filters {
            let entry = match role {
                Role::EarlyDeletions => continue,
                Role::Main if is_gift_wraps(&filter) => (filter, Role::Private),
                role => (filter, role),
            };
            if !scope.filters.contains(&entry) {
                scope.filters.push(entry);
            }
        }
        scope
    }

    /// Whether this scope contains every filter of `other`.
    pub(in crate::machine) fn includes(&self, other: &Self) -> bool {
        other.filters.iter().all(|filter| self.filters.contains(filter))
    }

    /// Whether the live subscription covers this chunk.
    pub(in crate::machine) fn is_streamed_live(&self, chunk: &Chunk) -> bool {
        if is_rare(&chunk.filter) {
            return false;
        }
        let Some(followed) = &self.followed else { return true };
        chunk.members().is_some_and(|FilterPeople { shape, people }| {
            people.iter().all(|person| followed.members.contains(&(*shape, *person)))
        })
    }

    fn of(&self, wanted: Role) -> impl Iterator<Item = &Filter> {
        self.filters.iter().filter(move |(_, role)| *role == wanted).map(|(filter, _)| filter)
    }

    /// Whether an event is in scope for download.
    pub(in crate::machine) fn may_download(&self, event: EventRef<'_>) -> bool {
        self.filters.iter().rev().any(|(filter, _)| filter.matches(event))
    }

    pub(in crate::machine) fn has_and_tags(&self) -> bool {
        self.filters.iter().flat_map(|(filter, _)| &filter.tags).any(|tag| tag.all)
    }

    /// Whether an event is out of scope, and was requested only because relays get `#t` for `&t`.
    pub(in crate::machine) fn is_surplus(&self, event: EventRef<'_>) -> bool {
        self.filters.iter().any(|(filter, _)| is_surplus(filter, event))
            && !self.may_download(event)
    }

    /// Whether an event is in scope for upload.
    pub(in crate::machine) fn may_upload(&self, event: EventRef<'_>) -> bool {
        self.of(Role::Main).any(|filter| filter.matches(event))
    }

    /// The scope with only its `Role::Main` filters.
    pub(in crate::machine) fn main_only(&self) -> Self {
        let filters = self.of(Role::Main).map(|filter| (filter.clone(), Role::Main));
        Self { filters: filters.collect(), followed: self.followed.clone() }
    }

    /// Splits the filters with this role into windows that fit the relay's list limits.
    pub(in crate::machine) fn windows(&self, role: Role, limits: ListLimits) -> Vec<Window> {
        let chunks = self.of(role).flat_map(|filter| limits.split(filter));
        chunks.filter_map(|chunk| Window::new(&chunk, role)).collect()
    }

    pub(in crate::machine) fn main_filters(&self) -> Vec<Filter> {
        self.of(Role::Main).cloned().collect()
    }

    /// Counts the main chunks, excluding those for rare or rejected kinds, which are nearly empty.
    pub(in crate::machine) fn count_usual_chunks(&self, limits: ListLimits) -> usize {
        let chunks = self.of(Role::Main).flat_map(|filter| limits.split(filter));
        chunks.filter(|chunk| !is_rare(chunk) && !limits.kind_rules.is_apart(chunk)).count()
    }

    /// The filters for the live subscription. A main filter is merged with its deletion filter
    /// where possible, so that the authors are listed only once.
    pub(in crate::machine) fn live_filters(&self) -> Vec<Filter> {
        if let Some(followed) = &self.followed {
            return followed.filters.clone();
        }
        let mut live = self.main_filters();
        for deletions in self.of(Role::OtherDeletions) {
            let is_plain = |filter: &&mut Filter| {
                filter.authors == deletions.authors
                    && filter.tags.is_empty()
                    && filter.ids.is_none()
                    && filter.until.is_none()
            };
            let Some(filter) = live.iter_mut().find(is_plain) else {
                live.push(deletions.clone());
                continue;
            };
            filter.since = None;
            if let Some(kinds) = filter.kinds.take() {
                let all = kinds.iter().chain(deletions.kinds.iter().flatten());
                filter.kinds = Filter::new().kinds(all.map(|kind| kind.0)).kinds;
            }
        }
        live.extend(self.of(Role::Private).cloned());
        live
    }

    /// The filters other than those for deletion requests.
    pub(in crate::machine) fn requested(&self) -> impl Iterator<Item = &Filter> {
        self.of(Role::Main).chain(self.of(Role::Private))
    }

    pub(in crate::machine) fn admits(&self, kind: Kind) -> bool {
        self.requested().any(|filter| admits(filter, kind))
    }

    /// The stored kinds in scope that a relay may keep private.
    pub(in crate::machine) fn private_kinds(&self) -> Vec<Kind> {
        let kinds = Kind::all_that(Kind::may_be_private);
        kinds.filter(|kind| !kind.is_ephemeral() && self.admits(*kind)).collect()
    }

    /// Whether the filters miss deletion requests by the authors of mirrored events.
    pub(in crate::machine) fn lacks_deletions(&self) -> bool {
        let is_stored = |filter: &Filter| {
            filter.kinds.iter().flatten().any(|kind| !kind.is_ephemeral() && *kind != Kind::VANISH)
        };
        let has_all_deletions =
            |filter: &Filter| filter.authors.is_none() && admits(filter, Kind::DELETION);
        self.of(Role::Main).any(|filter| filter.authors.is_none() && is_stored(filter))
            && !self.of(Role::Main).any(has_all_deletions)
    }
}

/// Whether an event matches only the wider form of the filter that relays get.
pub(in crate::machine) fn is_surplus(filter: &Filter, event: EventRef<'_>) -> bool {
    filter.tags.iter().any(|tag| tag.all)
        && !filter.matches(event)
        && filter.without_and_tags().matches(event)
}

/// Whether a filter requests only gift wraps.
pub(in crate::machine) fn is_gift_wraps(filter: &Filter) -> bool {
    filter.authors.is_none() && filter.kinds.as_deref() == Some(&[Kind::GIFT_WRAP])
}

/// The filter with only its private message kinds; `None` if it has none.
pub(in crate::machine) fn private_part(filter: &Filter) -> Option<Filter> {
    let kinds: Box<[Kind]> =
        Kind::all_that(Kind::is_private_message).filter(|kind| admits(filter, *kind)).collect();
    (!kinds.is_empty()).then(|| Filter { kinds: Some(kinds), ..filter.clone() })
}

/// The filter for the deletion (kind 5) and vanish (kind 62) requests that accompany `filter`, if
/// any. They are synced before other events, and streamed live.
///
/// With `authors`, it covers only those authors, so that a one-author mirror doesn't import every
/// deletion, and has no time bounds, since a deletion may be newer than its target. Without
/// `authors`, it covers only the requests that `filter` itself matches; `removals` finds the others.
fn deletion_filter(filter: &Filter, with_vanish: bool) -> Option<Filter> {
    let deletions = if filter.authors.is_some() {
        let mut kinds = vec![Kind::DELETION];
        if with_vanish || admits(filter, Kind::VANISH) {
            kinds.push(Kind::VANISH);
        }
        Filter { authors: filter.authors.clone(), kinds: Some(kinds.into()), ..Filter::default() }
    } else {
        let kinds = [Kind::DELETION, Kind::VANISH].into_iter().filter(|kind| admits(filter, *kind));
        Filter { kinds: Some(kinds.collect()), ..filter.clone() }
    };
    (!deletions.matches_nothing()).then_some(deletions)
}

fn is_part_of(deletions: &Filter, filter: &Filter) -> bool {
    deletions.kinds.iter().flatten().all(|kind| admits(filter, *kind))
        && *deletions == Filter { kinds: deletions.kinds.clone(), ..filter.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(json: &str) -> Filter {
        Filter::from_json(&json.replace("KEY", &"ab".repeat(32))).expect("a filter")
    }

    #[test]
    fn deletion_filter_is_limited_to_the_authors_or_the_main_filter() {
        let of_author = r#"{"authors":["KEY"],"kinds":[5]}"#;
        let with_vanish = r#"{"authors":["KEY"],"kinds":[5,62]}"#;
        for (filter, vanish, expected) in [
            ("{}", false, Some(r#"{"kinds":[5,62]}"#)),
            (r#"{"kinds":[1]}"#, false, None),
            (r#"{"kinds":[1]}"#, true, None),
            (r#"{"kinds":[1,5]}"#, false, Some(r#"{"kinds":[5]}"#)),
            (r#"{"kinds":[1,5,62],"since":7}"#, false, Some(r#"{"kinds":[5,62],"since":7}"#)),
            (r#"{"authors":["KEY"],"kinds":[1],"since":7}"#, false, Some(of_author)),
            (r#"{"authors":["KEY"],"kinds":[1]}"#, true, Some(with_vanish)),
            (r#"{"authors":["KEY"]}"#, false, Some(with_vanish)),
            (r#"{"authors":[]}"#, false, None),
        ] {
            assert_eq!(deletion_filter(&read(filter), vanish), expected.map(read), "{filter}");
        }
    }

    #[test]
    fn live_filters_merge_main_and_deletion_filters_where_possible() {
        let tagged = r##"{"authors":["KEY"],"kinds":[1],"#t":["a"]}"##;
        for (filter, expected) in [
            (r#"{"authors":["KEY"]}"#, &[r#"{"authors":["KEY"]}"#][..]),
            (r#"{"authors":["KEY"],"kinds":[7]}"#, &[r#"{"authors":["KEY"],"kinds":[5,7]}"#]),
            (tagged, &[tagged, r#"{"authors":["KEY"],"kinds":[5]}"#]),
        ] {
            let scope = Scope::new(&Settings { filter: read(filter), ..Settings::default() });
            let expected: Vec<_> = expected.iter().copied().map(read).collect();
            assert_eq!(scope.live_filters(), expected, "{filter}");
        }
    }
}
