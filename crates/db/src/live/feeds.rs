//! Feeds: live query results, updated incrementally to equal what a fresh query would return.

use std::collections::VecDeque;
use std::sync::Arc;

use zeolite_proto::{Event, Filter, Timestamp};

use super::change::{Change, feed_order};
use super::subscribers::{SubscriberKey, Subscribers};

/// All open feeds of a store, each with caller-defined data of type `T`.
///
/// Methods read the store through `query`, which returns the matches of a filter up to its limit,
/// newest first and then lowest id first. The store may be ahead of the applied changes, because
/// applying a change is idempotent. A feed can therefore be opened during a write.
pub(crate) struct Feeds<T> {
    feeds: Subscribers<FeedState<T>>,
    /// Feeds that have changed and are not yet refilled and reported.
    changed: Vec<SubscriberKey>,
}

struct FeedState<T> {
    /// One result window per filter, since each filter has its own limit.
    windows: Box<[ResultWindow]>,
    is_changed: bool,
    value: T,
}

impl<T> Default for Feeds<T> {
    fn default() -> Self {
        Self { feeds: Subscribers::default(), changed: Vec::new() }
    }
}

impl<T> Feeds<T> {
    pub(crate) fn open<E>(
        &mut self,
        filters: Arc<[Filter]>,
        value: T,
        query: impl Fn(&Filter) -> Result<Vec<Event>, E>,
    ) -> Result<SubscriberKey, E> {
        let windows = filters.iter().map(ResultWindow::new).collect();
        let mut feed = FeedState { windows, is_changed: false, value };
        feed.refill(&filters, &query)?;
        Ok(self.feeds.insert(filters, feed))
    }

    pub(crate) fn close(&mut self, key: SubscriberKey) -> T {
        self.changed.retain(|other| *other != key);
        self.feeds.remove(key).value
    }

    /// The union of the filters' rows, each event once.
    pub(crate) fn rows(&self, key: SubscriberKey) -> Vec<Event> {
        let windows = &self.feeds.get(key).windows;
        let rows = windows.iter().flat_map(|window| &window.rows);
        let mut rows: Vec<_> = rows.map(|(_, event)| event.clone()).collect();
        if windows.len() > 1 {
            rows.sort_by(feed_order);
            rows.dedup_by_key(|event| event.id());
        }
        rows
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &T> {
        self.feeds.values().map(|feed| &feed.value)
    }

    /// Applies a write's changes, refills feeds that lost rows, and calls `report` once per feed
    /// that may have changed. If a refill query fails, the next call retries it.
    pub(crate) fn apply<E>(
        &mut self,
        changes: &[Change],
        query: impl Fn(&Filter) -> Result<Vec<Event>, E>,
        mut report: impl FnMut(&T),
    ) -> Result<(), E> {
        for change in changes {
            // Insert before removing: if the new version displaces the old, no refill is needed.
            if let Some(new) = change.added().filter(|new| !new.kind().is_ephemeral()) {
                self.edit(new, ResultWindow::insert);
            }
            if let Some(old) = change.removed() {
                self.edit(old, ResultWindow::remove);
            }
        }
        let mut result = Ok(());
        self.changed.retain(|key| {
            let (filters, feed) = self.feeds.get_mut(*key);
            match feed.refill(filters, &query) {
                Ok(()) => feed.is_changed = false,
                Err(error) => result = Err(error),
            }
            report(&feed.value);
            feed.is_changed
        });
        result
    }

    /// Makes the next [`Self::apply`] requery every feed. Call this after the store rolls back.
    pub(crate) fn invalidate(&mut self) {
        self.changed.clear();
        for (key, feed) in self.feeds.iter_mut() {
            for window in &mut feed.windows {
                window.rows.clear();
                window.is_complete = false;
            }
            feed.is_changed = true;
            self.changed.push(key);
        }
    }

    fn edit(&mut self, event: &Event, edit: impl Fn(&mut ResultWindow, &Event) -> bool) {
        self.feeds.matching(event, |key, feed, at| {
            if edit(&mut feed.windows[at], event) && !feed.is_changed {
                feed.is_changed = true;
                self.changed.push(key);
            }
        });
    }
}

impl<T> FeedState<T> {
    fn refill<E>(
        &mut self,
        filters: &[Filter],
        query: &impl Fn(&Filter) -> Result<Vec<Event>, E>,
    ) -> Result<(), E> {
        let mut windows = self.windows.iter_mut().zip(filters);
        windows.try_for_each(|(window, filter)| window.refill(filter, query))
    }
}

/// A gap-free prefix of one filter's results, up to its limit.
struct ResultWindow {
    /// The events in feed order. `created_at` is inline, so binary search rarely reads an event.
    rows: VecDeque<(Timestamp, Event)>,
    limit: usize,
    /// The store has no match after the last row.
    is_complete: bool,
}

impl ResultWindow {
    fn new(filter: &Filter) -> Self {
        let limit = filter.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
        Self { rows: VecDeque::new(), limit, is_complete: false }
    }

    fn search(&self, event: &Event) -> Result<usize, usize> {
        let time = event.created_at();
        let order = |(at, row): &(_, Event)| time.cmp(at).then_with(|| feed_order(row, event));
        match self.rows.front() {
            // Fast path: a new event usually sorts before all existing rows.
            Some(first) if order(first).is_gt() => Err(0),
            _ => self.rows.binary_search_by(order),
        }
    }

    /// Returns whether the rows changed.
    fn insert(&mut self, event: &Event) -> bool {
        let Err(at) = self.search(event) else { return false };
        let is_full = self.rows.len() == self.limit;
        self.is_complete &= !is_full;
        // The store may have matches between the last row and this event.
        if at == self.rows.len() && !self.is_complete {
            return false;
        }
        if is_full {
            self.rows.pop_back();
        }
        self.rows.insert(at, (event.created_at(), event.clone()));
        true
    }

    /// Returns whether the rows changed.
    fn remove(&mut self, event: &Event) -> bool {
        self.search(event).is_ok_and(|at| self.rows.remove(at).is_some())
    }

    fn refill<E>(
        &mut self,
        filter: &Filter,
        query: &impl Fn(&Filter) -> Result<Vec<Event>, E>,
    ) -> Result<(), E> {
        if self.is_complete || self.rows.len() == self.limit {
            return Ok(());
        }
        // `until` only has one-second resolution, so refetch all rows from the oldest second.
        let last = self.rows.back().map(|(time, _)| *time);
        let kept = self.rows.partition_point(|(time, _)| Some(*time) > last);
        let found = match last {
            Some(last) => query(&filter.clone().until(last).limit((self.limit - kept) as u64))?,
            None => query(filter)?,
        };
        self.rows.truncate(kept);
        self.rows.extend(found.into_iter().map(|event| (event.created_at(), event)));
        self.is_complete = self.rows.len() < self.limit;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, RemovalCause};
    use zeolite_testkit::Factory;

    use super::*;

    /// Queries a store that holds one note for each second up to `newest`.
    fn store_up_to(newest: u64) -> impl Fn(&Filter) -> Result<Vec<Event>, &'static str> {
        move |filter| {
            let note = |time| Factory::unsigned(1).note(0, time, "").to_string();
            let notes =
                (0..=newest).rev().map(|time| EventParser::new().parse(&note(time)).unwrap());
            let matches = notes.filter(|note| filter.matches(note.view()));
            Ok(matches.take(filter.limit.unwrap() as usize).collect())
        }
    }

    #[test]
    fn feed_recovers_from_failed_refill_and_undone_write() {
        let mut feeds = Feeds::default();
        let key = feeds.open([Filter::new().limit(2)].into(), (), store_up_to(4)).unwrap();
        let times = |feeds: &Feeds<()>| -> Vec<u64> {
            feeds.rows(key).iter().map(|row| row.created_at().0).collect()
        };
        let event = feeds.rows(key).remove(0);
        let change = Change::Removed { event, cause: RemovalCause::Evicted };
        assert_eq!(feeds.apply(&[change], |_| Err("disk"), |()| {}), Err("disk"));
        assert_eq!(times(&feeds), [3]);
        feeds.apply(&[], store_up_to(3), |()| {}).unwrap();
        assert_eq!(times(&feeds), [3, 2]);

        feeds.invalidate();
        feeds.apply(&[], store_up_to(2), |()| {}).unwrap();
        assert_eq!(times(&feeds), [2, 1]);
    }
}
