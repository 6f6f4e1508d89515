//! How hard to look for older events below an empty page.
//!
//! A relay that hides events after applying the limit looks the same as one whose history has ended. A full
//! search costs about 30 filters, which is all that some relays allow at once. So a person with few events gets
//! a sparse one, until there is a reason for more.

use std::iter::successors;

use zeolite_client::PRIVATE_KINDS;
use zeolite_proto::{Event, Filter, Kind, KindClass, Timestamp};

use crate::machine::span::Span;
use crate::machine::window::Window;

/// Shown and deleted events from which a piece gets a full search. No known relay cuts a page below this.
const FULL_SEARCH_EVENTS: usize = 100;

/// The depths of a sparse search: multiples of the time that the shown events span, for hidden events that are
/// about as dense, and four minutes, 18 hours and half a year.
const SPAN_MULTIPLES: [u64; 4] = [2, 5, 16, 48];
const FIXED_DEPTHS_S: [u64; 3] = [1 << 8, 1 << 16, 1 << 24];

/// Kinds that most relays hold, for a filter that is narrower than one without kinds.
const COMMON_KINDS: [u16; 8] = [0, 1, 3, 6, 7, 9735, 10_002, 30_023];

/// What the pages of one reader have shown.
#[derive(Debug, Default)]
pub(super) struct Shown {
    /// With the targets of deletion requests, which the relay may hide.
    events: usize,
    extent: Option<Span>,
    /// A narrower filter has had events while the pages had none.
    pub has_narrow_events: bool,
}

impl Shown {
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
pub(super) enum Search {
    None,
    /// With the seconds that the shown events span.
    Sparse(u64),
    Full,
}

impl Search {
    /// For a relay that has never been seen to hide events.
    pub(super) fn of(window: &Window, shown: &Shown, wall: Timestamp) -> Self {
        let filter = &window.piece.filter;
        let is_broad = filter.authors.is_none() && filter.tags.is_empty();
        // Such a window may end among hidden events.
        let ends_in_the_past = window.span.until < wall.0;
        let is_large = shown.events >= FULL_SEARCH_EVENTS;
        if is_broad || ends_in_the_past || is_large || shown.has_narrow_events {
            Self::Full
        } else if has_only_lists(filter) || (filter.authors.is_none() && shown.events == 0) {
            // Private mentions that fill a page show when the narrower filter is tried.
            Self::None
        } else {
            Self::Sparse(shown.extent.map_or(0, |extent| extent.until - extent.since))
        }
    }

    /// The seconds below the empty page at which further pages begin, in ascending order.
    pub(super) fn depths(self) -> Vec<u64> {
        match self {
            Self::None => Vec::new(),
            Self::Full => successors(Some(4_u64), |depth| depth.checked_mul(2)).collect(),
            // From a minute to half a year.
            Self::Sparse(0) => (2..=8).map(|power| 8_u64.pow(power)).collect(),
            Self::Sparse(span_s) => {
                let multiples = SPAN_MULTIPLES.map(|factor| span_s.saturating_mul(factor));
                let mut depths = [&multiples[..], &FIXED_DEPTHS_S].concat();
                depths.sort_unstable();
                depths.dedup();
                depths
            }
        }
    }
}

/// Whether a filter asks only for replaceable events and deletions, of which nobody hides a page.
fn has_only_lists(filter: &Filter) -> bool {
    let is_list = |kind: &Kind| {
        kind.class() != KindClass::Regular || [Kind::DELETION, Kind::VANISH].contains(kind)
    };
    filter.kinds.as_deref().is_some_and(|kinds| kinds.iter().all(is_list))
}

/// The filter to try when a piece has shown nothing: its public kinds, or the common ones.
pub(super) fn narrower(filter: &Filter) -> Filter {
    let Some(kinds) = &filter.kinds else { return filter.clone().kinds(COMMON_KINDS) };
    let public = kinds.iter().filter(|kind| !PRIVATE_KINDS.contains(kind));
    let narrower = filter.clone().kinds(public.map(|kind| kind.0));
    if narrower.matches_nothing() { filter.clone() } else { narrower }
}
