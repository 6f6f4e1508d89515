//! Chooses how thoroughly to search for older events past an empty page.
//!
//! Events hidden after `limit` is applied look the same as the end of the history. A full search
//! costs about 30 filters, which is some relays' entire burst allowance. A person with few events
//! therefore gets a sparse search, unless there is evidence of hidden events.

use std::iter::successors;

use zeolite_proto::{Event, Filter, Kind, KindClass, Timestamp};

use crate::machine::plan::span::Span;
use crate::machine::plan::window::Window;

/// A chunk with this many seen or deleted events gets a full search. No known page cap is lower.
const FULL_SEARCH_EVENTS: usize = 100;

/// Probe offsets for a sparse search: multiples of the seen events' time range, which suit hidden
/// events of similar density, plus fixed offsets of four minutes, 18 hours and half a year.
const PROBE_OFFSET_FACTORS: [u64; 4] = [2, 5, 16, 48];
const FIXED_PROBE_OFFSETS_S: [u64; 3] = [1 << 8, 1 << 16, 1 << 24];

/// Kinds that most relays store, used to narrow a filter that has no `kinds`.
const COMMON_KINDS: [u16; 8] = [0, 1, 3, 6, 7, 9735, 10_002, 30_023];

/// Statistics on the events that one pager has received.
#[derive(Debug, Default)]
pub(super) struct SeenEvents {
    /// The event count, plus the targets of deletion requests, which the relay may hide.
    events: usize,
    extent: Option<Span>,
    /// A narrower filter returned events although the original returned none.
    pub has_narrow_events: bool,
}

impl SeenEvents {
    pub(super) fn add(&mut self, event: &Event) {
        self.events += 1;
        if event.kind() == Kind::DELETION {
            self.events += event.view().letter_tags().count();
        }
        let second = Span::second(event.created_at().0);
        self.extent = Some(self.extent.map_or(second, |extent| extent.hull(second)));
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SearchEffort {
    None,
    /// A few probes. Holds the time range of the seen events, in seconds.
    Sparse(u64),
    Full,
}

impl SearchEffort {
    /// Chooses the effort for a relay that is not known to hide events.
    pub(super) fn of(window: &Window, seen: &SeenEvents, wall: Timestamp) -> Self {
        let filter = &window.chunk.filter;
        let is_broad = filter.authors.is_none() && filter.tags.is_empty();
        // A window with a past `until` may end inside a run of hidden events.
        let ends_in_the_past = window.span.until < wall.0;
        let is_large = seen.events >= FULL_SEARCH_EVENTS;
        if is_broad || ends_in_the_past || is_large || seen.has_narrow_events {
            Self::Full
        } else if has_only_lists(filter) || (filter.authors.is_none() && seen.events == 0) {
            // Skip the search: a later request for public kinds bypasses hidden private mentions.
            Self::None
        } else {
            Self::Sparse(seen.extent.map_or(0, |extent| extent.until - extent.since))
        }
    }

    /// The probe offsets in seconds before the empty page, in ascending order.
    pub(super) fn depths(self) -> Vec<u64> {
        match self {
            Self::None => Vec::new(),
            Self::Full => successors(Some(4_u64), |depth| depth.checked_mul(2)).collect(),
            // The offsets range from a minute to half a year.
            Self::Sparse(0) => (2..=8).map(|power| 8_u64.pow(power)).collect(),
            Self::Sparse(span_s) => {
                let multiples = PROBE_OFFSET_FACTORS.map(|factor| span_s.saturating_mul(factor));
                let mut depths = [&multiples[..], &FIXED_PROBE_OFFSETS_S].concat();
                depths.sort_unstable();
                depths.dedup();
                depths
            }
        }
    }
}

/// Whether a filter has only non-regular and deletion kinds, which are never hidden in bulk.
fn has_only_lists(filter: &Filter) -> bool {
    let is_list = |kind: &Kind| {
        kind.class() != KindClass::Regular || [Kind::DELETION, Kind::VANISH].contains(kind)
    };
    filter.kinds.as_deref().is_some_and(|kinds| kinds.iter().all(is_list))
}

/// The fallback for a filter that returned nothing: its public kinds, or `COMMON_KINDS`.
pub(super) fn narrower(filter: &Filter) -> Filter {
    let Some(kinds) = &filter.kinds else { return filter.clone().kinds(COMMON_KINDS) };
    let public = kinds.iter().filter(|kind| !kind.may_be_private());
    let narrower = filter.clone().kinds(public.map(|kind| kind.0));
    if narrower.matches_nothing() { filter.clone() } else { narrower }
}
