//! Finds the *removal requests*, kinds 5 and 62, that a mirror's filters admit but do not match.
//!
//! A deletion request has neither the tags, nor the id, nor the date of its target, and `kinds` rarely
//! lists requests to vanish. Such a request is copied only if it removes an event on the other side.

use std::collections::BTreeSet;

use zeolite_proto::{Address, Event, EventId, Filter, Kind, PubKey, TagStr};

use super::filter_people::short_hash;
use crate::settings::{Direction, Settings};

/// How many of an author's events to look up for a request to vanish. It does not remove all kinds.
const VANISH_TARGETS_MAX: u64 = 4;

/// The longest tag value in a filter. strfry rejects a request with a longer one.
const TAG_VALUE_BYTES_MAX: usize = 255;

/// The requests of one kind that are missing from the filters, in one direction.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::machine) struct RemovalScope {
    /// Either `Down` or `Up`.
    pub direction: Direction,
    pub requests: Filter,
    /// The events whose requests these are. It has no `since`, which often moves with every run.
    pub copied: Vec<Filter>,
}

impl RemovalScope {
    /// The scopes of the configured filters. A collector's are made by [`Self::of_mentions`].
    pub(in crate::machine) fn all(settings: &Settings) -> Vec<Self> {
        let mut scopes = Vec::new();
        if settings.people.is_empty() && !settings.dry_run {
            if settings.dir.is_down() {
                scopes.extend(Self::of_filters(settings.all_filters(), Direction::Down));
            }
            if settings.dir.is_up() {
                scopes.extend(Self::of_filters(settings.all_filters(), Direction::Up));
            }
        }
        scopes
    }

    /// The scopes for a collector's filters. It copies all requests by its people, whatever the
    /// kinds, so only those by the other people who mention them are left.
    pub(in crate::machine) fn of_mentions(filters: &[Filter]) -> Vec<Self> {
        // A gift wrap is deleted by its recipient.
        let is_of_others =
            |it: &&Filter| it.authors.is_none() && it.kinds.as_deref() != Some(&[Kind::GIFT_WRAP]);
        let timeless = |it: &Filter| Filter { since: None, limit: None, ..it.clone() };
        let copied: Vec<Filter> = filters.iter().filter(is_of_others).map(timeless).collect();
        let scope = |kind: Kind| {
            let requests = Filter::new().kinds([kind.0]);
            Self { direction: Direction::Down, requests, copied: copied.clone() }
        };
        if copied.is_empty() {
            Vec::new()
        } else {
            [Kind::DELETION, Kind::VANISH].map(scope).into()
        }
    }

    fn of_filters(filters: &[Filter], direction: Direction) -> Vec<Self> {
        let mut scopes: Vec<Self> = Vec::new();
        for filter in filters.iter().filter(|filter| !filter.matches_nothing()) {
            let has_same_authors =
                |it: &&Filter| it.authors.is_none() || it.authors == filter.authors;
            let related = || filters.iter().filter(has_same_authors);
            // A download has a filter for all requests by the authors that it names.
            let has_own_filter = direction == Direction::Down && filter.authors.is_some();
            let has_targets = is_narrow(filter) || !has_only_unremovable_kinds(filter);
            if has_own_filter || !has_targets || !related().any(|it| admits(it, Kind::DELETION)) {
                continue;
            }
            for kind in [Kind::DELETION, Kind::VANISH] {
                if related()
                    .any(|it| admits(it, kind) && !is_narrow(it) && it.since <= filter.since)
                {
                    continue;
                }
                let requests = Filter { authors: filter.authors.clone(), ..Filter::new() };
                let requests = requests.kinds([kind.0]);
                let copied = Filter { since: None, limit: None, ..filter.clone() };
                match scopes.iter_mut().find(|scope| scope.requests == requests) {
                    Some(scope) => scope.copied.push(copied),
                    None => scopes.push(Self { direction, requests, copied: vec![copied] }),
                }
            }
        }
        scopes
    }

    /// The filters that subscribe to new requests in this direction.
    pub(in crate::machine) fn live_filters(scopes: Vec<Self>, direction: Direction) -> Vec<Filter> {
        let mut live: Vec<Filter> = Vec::new();
        for scope in scopes.into_iter().filter(|it| it.direction == direction) {
            match live.iter_mut().find(|filter| filter.authors == scope.requests.authors) {
                Some(filter) => filter.kinds = Some([Kind::DELETION, Kind::VANISH].into()),
                None => live.push(scope.requests),
            }
        }
        live
    }

    /// Identifies the scope in the sync state.
    pub(in crate::machine) fn key(&self) -> u64 {
        short_hash(format!("{} {}", self.direction.is_up(), self.requests))
    }

    /// Whether the requests can be searched for by their targets. Searching for requests to vanish
    /// would reveal the copy's authors, and an upload would have to download the copy first.
    pub(in crate::machine) fn is_searchable(&self) -> bool {
        self.direction == Direction::Down && admits(&self.requests, Kind::DELETION)
    }

    /// Filters for the deletion requests that name these events by id or, if `may_name` allows it, by
    /// event address. For an address that is too long to send, they match all of its author's requests.
    pub(in crate::machine) fn requests_for(
        &self,
        events: &[Event],
        may_name: impl Fn(&Address) -> bool,
    ) -> Vec<Filter> {
        let addresses = events.iter().filter_map(|event| event.view().address()).filter(may_name);
        let (short, long): (Vec<_>, Vec<_>) =
            addresses.partition(|it| address_tag_value(it).is_some());
        let by_id = self.requests.clone().tag('e', events.iter().map(Event::id));
        let by_address = self.requests.clone().tag('a', short.iter().filter_map(address_tag_value));
        let by_author = self.requests.clone().authors(long.iter().map(|address| address.author));
        [by_id, by_address, by_author]
            .into_iter()
            .filter(|filter| !filter.matches_nothing())
            .collect()
    }
}

/// Filters for the events that the requests may remove. A relay serves gift wraps only to their
/// recipient, so `with_gift_wraps` is for a store. The filters also match the events with these `ids`.
pub(in crate::machine) fn target_filters(
    requests: &[Event],
    with_gift_wraps: bool,
    mut ids: Vec<EventId>,
) -> Vec<Filter> {
    let mut filters = Vec::new();
    let mut addresses = BTreeSet::<Address>::new();
    for request in requests {
        let author = request.pubkey();
        if request.kind() == Kind::VANISH {
            let older = Filter::new().until(request.created_at()).limit(VANISH_TARGETS_MAX);
            filters.push(older.clone().authors([author]));
            if with_gift_wraps {
                filters.push(older.kinds([Kind::GIFT_WRAP.0]).tag('p', [author]));
            }
            continue;
        }
        for tag in request.view().letter_tags() {
            match tag {
                (b'e', TagStr::Hex(id)) => ids.push(EventId(*id)),
                (b'a', text) => {
                    addresses.extend(Address::parse(text).filter(|it| it.author == author))
                }
                _ => {}
            }
        }
    }
    let of_addresses = |addresses: &[&Address]| {
        let authors = Filter::new().authors(addresses.iter().map(|address| address.author));
        authors.kinds(addresses.iter().map(|address| address.kind.0))
    };
    let (unnamed, named): (Vec<_>, Vec<_>) =
        addresses.iter().partition(|it| it.d.is_empty() || it.d.len() > TAG_VALUE_BYTES_MAX);
    let names = named.iter().map(|address| String::from_utf8_lossy(&address.d));
    filters.extend([of_addresses(&named).tag('d', names), of_addresses(&unnamed)]);
    filters.push(Filter::new().ids(ids));
    filters.retain(|filter| !filter.matches_nothing());
    filters
}

/// An event address as the value of an `a` tag. `None` if it is too long for a filter.
pub(crate) fn address_tag_value(Address { kind, author, d }: &Address) -> Option<String> {
    let value = format!("{}:{author}:{}", kind.0, String::from_utf8_lossy(d));
    (value.len() <= TAG_VALUE_BYTES_MAX).then_some(value)
}

/// The keys that may delete an event: a gift wrap's recipients (NIP-59), or else the author.
pub(in crate::machine) fn owners(event: &Event) -> Vec<PubKey> {
    let recipients = event.view().letter_tags().filter_map(|tag| match tag {
        (b'p', TagStr::Hex(key)) => Some(PubKey(*key)),
        _ => None,
    });
    if event.kind() == Kind::GIFT_WRAP { recipients.collect() } else { vec![event.pubkey()] }
}

/// The kinds that a request says it removes, in its `k` and `a` tags.
pub(in crate::machine) fn named_kinds(request: &Event) -> Vec<Kind> {
    let kinds = request.view().letter_tags().filter_map(|tag| match tag {
        (b'k', TagStr::Text(text)) => str::from_utf8(text).ok()?.parse().ok().map(Kind),
        (b'a', text) => Address::parse(text).map(|address| address.kind),
        _ => None,
    });
    kinds.collect()
}

/// Whether the filter lists kinds, and all of them are requests to remove events.
pub(in crate::machine) fn is_for_requests(filter: &Filter) -> bool {
    filter.kinds.as_deref().is_some_and(|kinds| kinds.iter().copied().all(is_request))
}

fn is_request(kind: Kind) -> bool {
    kind == Kind::DELETION || kind == Kind::VANISH
}

fn has_only_unremovable_kinds(filter: &Filter) -> bool {
    let is_unremovable = |kind: &Kind| is_request(*kind) || kind.is_ephemeral();
    filter.kinds.as_deref().is_some_and(|kinds| kinds.iter().all(is_unremovable))
}

pub(in crate::machine) fn admits(filter: &Filter, kind: Kind) -> bool {
    filter.kinds.as_deref().is_none_or(|kinds| kinds.contains(&kind))
}

/// Whether a request fails the filter although its target passes, whatever the kinds.
fn is_narrow(filter: &Filter) -> bool {
    !filter.tags.is_empty() || filter.ids.is_some() || filter.until.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_hold_the_requests_that_the_filters_admit_but_do_not_match() {
        let none: &[u16] = &[];
        for (filters, down, up) in [
            ("{}", none, none),
            (r#"{"since":7}"#, none, none),
            (r#"{"until":7}"#, &[5, 62], &[5, 62]),
            (r#"{"ids":["KEY"]}"#, &[5, 62], &[5, 62]),
            (r##"{"kinds":[1],"#t":["a"]}"##, none, none),
            (r##"{"kinds":[1,5],"#t":["a"]}"##, &[5, 62], &[5, 62]),
            (r##"{"kinds":[1],"#t":["a"]} {"kinds":[5]}"##, &[62], &[62]),
            (r#"{"kinds":[1,5]}"#, &[62], &[62]),
            (r#"{"kinds":[1,5,62]}"#, none, none),
            (r#"{"kinds":[5]}"#, none, none),
            (r#"{"authors":["KEY"]}"#, none, none),
            (r##"{"authors":["KEY"],"#t":["a"]}"##, none, &[5, 62]),
        ] {
            let read = |json: &str| Filter::from_json(&json.replace("KEY", &"ab".repeat(32)));
            let parsed: Vec<_> = filters.split(' ').map(|json| read(json).unwrap()).collect();
            for (direction, expected) in [(Direction::Down, down), (Direction::Up, up)] {
                let scopes = RemovalScope::of_filters(&parsed, direction);
                let kinds = scopes.iter().flat_map(|scope| scope.requests.kinds.iter().flatten());
                let kinds: Vec<_> = kinds.map(|kind| kind.0).collect();
                assert_eq!(kinds, expected, "{filters} {direction:?}");
            }
        }
    }
}
