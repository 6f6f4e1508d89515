//! Events that the upstream has sent and the store has rejected. The next NIP-77 comparison expects
//! them as differences, which saves the upstream from locating each one again.

use parking_lot::Mutex;
use zeolite_proto::{Event, Filter, Outcome, Timestamp};
use zeolite_reconcile::{SetItem, SortedSet};

/// 2.6 MB. The comparison finds further events as it does any other difference.
const ITEMS_MAX: usize = 1 << 16;

pub(super) struct Rejected {
    /// The mirror's filter, for all of time.
    filter: Filter,
    items: Mutex<Vec<SetItem>>,
}

impl Rejected {
    pub(super) fn new(filter: &Filter) -> Self {
        Self { filter: unbounded(filter), items: Mutex::default() }
    }

    /// `None` for an event outside the filter, such as a deletion request that was fetched separately.
    pub(super) fn item(&self, event: &Event) -> Option<SetItem> {
        let item = SetItem { timestamp: event.created_at().0, id: event.id().0 };
        self.filter.matches(event.view()).then_some(item)
    }

    pub(super) fn note(&self, items: Vec<Option<SetItem>>, outcomes: &[Outcome]) {
        let mut rejected = self.items.lock();
        for (item, outcome) in items.into_iter().zip(outcomes) {
            let is_taken =
                matches!(outcome, Outcome::Stored | Outcome::Duplicate | Outcome::Ephemeral);
            if !is_taken && rejected.len() < ITEMS_MAX {
                rejected.extend(item);
            }
        }
    }

    /// Removes the items that are known to match the filter of a comparison.
    pub(super) fn take(&self, filter: &Filter) -> SortedSet {
        if unbounded(filter) != self.filter {
            return SortedSet::default();
        }
        let times = filter.since.unwrap_or_default()..=filter.until.unwrap_or(Timestamp(u64::MAX));
        self.items
            .lock()
            .extract_if(.., |item| times.contains(&Timestamp(item.timestamp)))
            .collect()
    }
}

fn unbounded(filter: &Filter) -> Filter {
    Filter { since: None, until: None, limit: None, ..filter.clone() }
}
