//! Filters and their matching rules, shared by queries, live fan-out, NIP-77 and the mirror.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::fmt;

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use crate::filter_parse::sorted;
use crate::hll::HllOffset;
use crate::ids::{EventId, PubKey, Timestamp};
use crate::kind::{Kind, KindClass};
use crate::matcher::SortedTags;
use crate::record::{Address, EventRef, TagStr};

/// A parsed filter (NIP-01). Its lists must be sorted and deduplicated, as the builder ensures.
///
/// A list that is present and empty matches nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// The event ids to match, or `None` for any.
    pub ids: Option<Box<[EventId]>>,
    /// The authors to match, or `None` for any.
    pub authors: Option<Box<[PubKey]>>,
    /// The kinds to match, or `None` for any.
    pub kinds: Option<Box<[Kind]>>,
    /// Conditions on tags, all of which must hold.
    pub tags: Box<[TagFilter]>,
    /// The earliest `created_at`, inclusive.
    pub since: Option<Timestamp>,
    /// The latest `created_at`, inclusive.
    pub until: Option<Timestamp>,
    /// Maximum number of stored events to return. Ignored when matching a single event.
    pub limit: Option<u64>,
    /// A full-text query (NIP-50).
    pub search: Option<Box<str>>,
    /// Parsing metadata that the sorted lists don't preserve.
    pub written: Written,
}

/// A filter's parsing metadata: its HyperLogLog offset, and how an empty `#d` is interpreted.
/// Equality ignores the offset, which doesn't affect matching.
#[derive(Clone, Copy, Debug, Default)]
pub struct Written {
    pub(crate) hll_offset: Option<HllOffset>,
    /// Set by [`Filter::imply_empty_d`].
    implies_empty_d: bool,
}

impl PartialEq for Written {
    fn eq(&self, other: &Self) -> bool {
        self.implies_empty_d == other.implies_empty_d
    }
}

impl Eq for Written {}

/// A condition on the tags with one letter: `#x` (any value) or `&x` (all values, NIP-91).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TagFilter {
    /// The tag's name, a-z or A-Z.
    pub letter: u8,
    /// True for `&x`: every value must be on the event; false for `#x`: one is enough.
    pub all: bool,
    /// The values, sorted and deduplicated.
    pub values: Box<[TagValue]>,
}

/// An owned tag value; see [`TagStr`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TagValue {
    /// 64 lower-case hex digits, decoded.
    Hex([u8; 32]),
    /// Any other string, unescaped UTF-8.
    Text(Box<[u8]>),
}

impl Ord for TagValue {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.view().cmp(&other.view())
    }
}

impl PartialOrd for TagValue {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl TagValue {
    /// Returns `Hex` for exactly 64 lower-case hex digits, and `Text` for anything else.
    pub fn new(text: &str) -> Self {
        match crate::ids::decode_hex(text.as_bytes()) {
            Ok(bytes) => Self::Hex(bytes),
            Err(_) => Self::Text(text.as_bytes().into()),
        }
    }

    /// Borrows the value, for comparison with an event's tags.
    pub fn view(&self) -> TagStr<'_> {
        match self {
            Self::Hex(bytes) => TagStr::Hex(bytes),
            Self::Text(text) => TagStr::Text(text),
        }
    }
}

/// The builder. Each method replaces an earlier condition on the same field or tag letter.
impl Filter {
    /// A filter that matches every event.
    pub fn new() -> Self {
        Self::default()
    }

    /// Matches only events with one of these ids.
    #[must_use]
    pub fn ids(self, ids: impl IntoIterator<Item = impl Borrow<EventId>>) -> Self {
        Self { ids: Some(sorted(ids.into_iter().map(|id| *id.borrow()))), ..self }
    }

    /// Matches only events by one of these authors.
    #[must_use]
    pub fn authors(self, keys: impl IntoIterator<Item = impl Borrow<PubKey>>) -> Self {
        Self { authors: Some(sorted(keys.into_iter().map(|key| *key.borrow()))), ..self }
    }

    /// Matches only events of one of these kinds.
    #[must_use]
    pub fn kinds(self, kinds: impl IntoIterator<Item = u16>) -> Self {
        Self { kinds: Some(sorted(kinds.into_iter().map(Kind))), ..self }
    }

    /// Requires a `letter` tag with any of `values`, which may be strings, public keys or ids.
    ///
    /// # Panics
    ///
    /// If `letter` is not in a-z or A-Z.
    #[must_use]
    pub fn tag(self, letter: char, values: impl IntoIterator<Item = impl ToString>) -> Self {
        self.with_tag(TagFilter::any_of(letter, values))
    }

    /// Like [`Self::tag`], for events that have all of the values (NIP-91).
    #[must_use]
    pub fn tag_all(self, letter: char, values: impl IntoIterator<Item = impl ToString>) -> Self {
        self.with_tag(TagFilter { all: true, ..TagFilter::any_of(letter, values) })
    }

    fn with_tag(self, new: TagFilter) -> Self {
        let letter = new.letter;
        let others = self.tags.into_iter().filter(|tag| tag.letter != letter);
        Self { tags: others.chain([new]).collect(), ..self }
    }

    /// Matches only events created at or after `time`.
    #[must_use]
    pub fn since(self, time: Timestamp) -> Self {
        Self { since: Some(time), ..self }
    }

    /// Matches only events created at or before `time`.
    #[must_use]
    pub fn until(self, time: Timestamp) -> Self {
        Self { until: Some(time), ..self }
    }

    /// Sets the maximum number of stored events to return.
    #[must_use]
    pub fn limit(self, events: u64) -> Self {
        Self { limit: Some(events), ..self }
    }

    /// A full-text query (NIP-50).
    #[must_use]
    pub fn search(self, query: &str) -> Self {
        Self { search: Some(query.into()), ..self }
    }
}

impl Address {
    /// The filter that finds the event at this address (NIP-01).
    pub fn to_filter(&self) -> Filter {
        let mut filter = Filter::new().authors([self.author]).kinds([self.kind.0]);
        if self.kind.class() == KindClass::Addressable {
            filter = filter.tag('d', [String::from_utf8_lossy(&self.d)]);
            filter.imply_empty_d();
        }
        filter
    }
}

/// Lets a function accept one filter or several.
impl AsRef<[Filter]> for Filter {
    fn as_ref(&self) -> &[Filter] {
        std::slice::from_ref(self)
    }
}

impl Filter {
    /// Whether the event satisfies every condition (`limit` and `search` aside).
    pub fn matches(&self, event: EventRef<'_>) -> bool {
        self.matches_fields(event)
            && self
                .tags
                .iter()
                .all(|tag| tag.matches(event) || self.matches_implied_empty_d(tag, event))
    }

    /// Makes an empty `#d` value also match events whose address has an empty identifier, as
    /// clients expect. That covers all replaceable events, and addressable ones without a `d` tag.
    ///
    /// Call this after setting the conditions. It is not reflected in the filter's JSON.
    pub fn imply_empty_d(&mut self) {
        let has_address =
            |kind: &Kind| matches!(kind.class(), KindClass::Replaceable | KindClass::Addressable);
        self.written.implies_empty_d = self.tags.iter().any(TagFilter::allows_empty_d)
            && self.kinds.as_deref().is_none_or(|kinds| kinds.iter().any(has_address));
    }

    /// A filter for relays without NIP-91, which matches at least the same events: each `&x`
    /// condition becomes a `#x` with one of its values, and replaces any other `#x`.
    pub fn without_and_tags(&self) -> Cow<'_, Self> {
        let mut filter = Cow::Borrowed(self);
        for tag in self.tags.iter().filter(|tag| tag.all) {
            let values = tag.values.iter().take(1).cloned().collect();
            let any = TagFilter { letter: tag.letter, all: false, values };
            filter = Cow::Owned(filter.into_owned().with_tag(any));
        }
        filter
    }

    /// The tag conditions that a tag index can serve. Excludes a `#d` condition that
    /// [`Self::imply_empty_d`] allows to match events without the tag.
    pub fn indexable_tags(&self) -> impl Iterator<Item = &TagFilter> {
        self.tags.iter().filter(|tag| !self.accepts_missing_d_tag(tag))
    }

    #[inline]
    pub(crate) fn accepts_missing_d_tag(&self, tag: &TagFilter) -> bool {
        self.written.implies_empty_d && tag.allows_empty_d()
    }

    /// Whether the event satisfies `tag` through an implied empty `d` value.
    fn matches_implied_empty_d(&self, tag: &TagFilter, event: EventRef<'_>) -> bool {
        self.accepts_missing_d_tag(tag) && has_empty_d(event)
    }

    /// Whether the event satisfies every condition but those on tags.
    pub(crate) fn matches_fields(&self, event: EventRef<'_>) -> bool {
        self.since.is_none_or(|since| event.created_at() >= since)
            && self.until.is_none_or(|until| event.created_at() <= until)
            && self.kinds.as_deref().is_none_or(|kinds| kinds.binary_search(&event.kind()).is_ok())
            && self
                .authors
                .as_deref()
                .is_none_or(|keys| has_hash(keys, &event.pubkey(), |key| &key.0))
            && self.ids.as_deref().is_none_or(|ids| has_hash(ids, &event.id(), |id| &id.0))
    }

    /// The HyperLogLog offset for a COUNT with this filter (NIP-45). `None` if the filter has no
    /// `#` condition, or the first one is empty.
    pub fn hll_offset(&self) -> Option<HllOffset> {
        self.written.hll_offset
    }

    /// Whether the filter is a point lookup: by id, by author and replaceable kind, or by author,
    /// addressable kind and `d` tag.
    pub fn names_events(&self) -> bool {
        let has_names = self.tags.iter().any(|tag| tag.letter == b'd');
        let has_one = |kind: &Kind| match kind.class() {
            KindClass::Replaceable => true,
            KindClass::Addressable => has_names,
            KindClass::Regular | KindClass::Ephemeral => false,
        };
        let has_one_of_each = self.kinds.as_deref().is_some_and(|kinds| kinds.iter().all(has_one));
        self.ids.is_some() || self.authors.is_some() && has_one_of_each
    }

    /// The total number of ids, authors, kinds and tag values in the filter.
    pub fn value_count(&self) -> usize {
        self.ids.as_deref().map_or(0, <[_]>::len)
            + self.authors.as_deref().map_or(0, <[_]>::len)
            + self.kinds.as_deref().map_or(0, <[_]>::len)
            + self.tags.iter().map(|tag| tag.values.len()).sum::<usize>()
    }

    /// Whether the filter is unsatisfiable: it has an empty list, or `since` is after `until`.
    pub fn matches_nothing(&self) -> bool {
        self.ids.as_deref().is_some_and(<[_]>::is_empty)
            || self.authors.as_deref().is_some_and(<[_]>::is_empty)
            || self.kinds.as_deref().is_some_and(<[_]>::is_empty)
            || self.tags.iter().any(|tag| tag.values.is_empty())
            || self.since.zip(self.until).is_some_and(|(since, until)| since > until)
    }
}

/// The filter's JSON.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

/// Serialises as a NIP-01 filter. This round-trips, apart from [`Filter::imply_empty_d`].
impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut object = to.serialize_map(None)?;
        if let Some(ids) = &self.ids {
            object.serialize_entry("ids", ids)?;
        }
        if let Some(authors) = &self.authors {
            object.serialize_entry("authors", authors)?;
        }
        if let Some(kinds) = &self.kinds {
            object.serialize_entry("kinds", kinds)?;
        }
        for TagFilter { letter, all, values } in &self.tags {
            let sign = if *all { '&' } else { '#' };
            object.serialize_entry(&format!("{sign}{}", char::from(*letter)), values)?;
        }
        let numbers = [
            ("since", self.since.map(|time| time.0)),
            ("until", self.until.map(|time| time.0)),
            ("limit", self.limit),
        ];
        for (name, number) in numbers {
            if let Some(number) = number {
                object.serialize_entry(name, &number)?;
            }
        }
        if let Some(search) = &self.search {
            object.serialize_entry("search", search)?;
        }
        object.end()
    }
}

impl Serialize for TagValue {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Hex(bytes) => to.serialize_str(&faster_hex::hex_string(bytes)),
            Self::Text(text) => to.serialize_str(&String::from_utf8_lossy(text)),
        }
    }
}

/// Whether the event is replaceable, or addressable with an empty or missing `d` tag.
pub(crate) fn has_empty_d(event: EventRef<'_>) -> bool {
    event.address().is_some_and(|address| address.d.is_empty())
}

/// Branchless binary search on the first eight bytes. Full hashes are compared only on a tie.
fn has_hash<T: Ord>(list: &[T], value: &T, bytes: impl Fn(&T) -> &[u8; 32]) -> bool {
    let head = |hash: &T| u64::from_be_bytes(bytes(hash).as_chunks().0[0]);
    let rest = &list[list.partition_point(|hash| head(hash) < head(value))..];
    let first = rest.first().filter(|first| head(first) == head(value));
    first.is_some_and(|first| first == value || rest.binary_search(value).is_ok())
}

impl TagFilter {
    fn any_of(letter: char, values: impl IntoIterator<Item = impl ToString>) -> Self {
        assert!(letter.is_ascii_alphabetic(), "filters match only tags named a-z or A-Z");
        let values = sorted(values.into_iter().map(|value| TagValue::new(&value.to_string())));
        Self { letter: letter as u8, all: false, values }
    }

    /// Whether the event's tags satisfy this condition.
    pub fn matches(&self, event: EventRef<'_>) -> bool {
        if self.all {
            // Sort the tags first, to avoid O(values * tags) comparisons.
            return self.matches_sorted(&SortedTags::new(event));
        }
        let mut tags = event.letter_tags();
        tags.any(|(letter, value)| letter == self.letter && self.has(value))
    }

    fn allows_empty_d(&self) -> bool {
        self.letter == b'd' && !self.all && self.has(TagStr::Text(b""))
    }

    pub(crate) fn has(&self, value: TagStr<'_>) -> bool {
        match &self.values[..] {
            [only] => only.view() == value,
            values => values.binary_search_by(|probe| probe.view().cmp(&value)).is_ok(),
        }
    }
}
