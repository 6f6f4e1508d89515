//! Scans the events of one rank in eviction order, without sorting the store.
//!
//! An event's eviction time is usually its `created_at`, so the time index yields most events in
//! the right order. A priority queue reorders the exceptions:
//!
//! - Events with a later eviction time wait in the queue until the scan reaches that time.
//! - Events that arrive behind the scan position, or are future-dated, are found in the log.
//!
//! Invariant: every candidate up to `log_read_through` is queued, ahead of the scan, or beyond
//! `first_dropped`.

use std::collections::{BTreeSet, HashSet};

use zeolite_proto::{EventRef, Seq, Timestamp};
use zeolite_store::{OldestFirst, ReadError, SliceBudget, Store};

use super::BATCH_BUDGET;

/// Capacity of the reorder queue, about 7 MB. The scan restarts to find events that didn't fit.
pub(super) const QUEUE_EVENTS_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 18 };

type Key = (Timestamp, Seq);

/// A callback that returns an event's eviction time, or `None` if this scan should skip it.
pub(super) type EvictionTimeFn<'a> =
    dyn Fn(Seq, EventRef<'_>) -> Result<Option<Timestamp>, ReadError> + 'a;

/// Receives an event, its eviction time, and whether the next is older than one already emitted.
pub(super) type EmitFn<'a> = dyn FnMut(Seq, EventRef<'_>, Timestamp, bool) -> bool + 'a;

pub(super) struct RankScan {
    store: Store,
    /// Scans the events that were future-dated at the start. `None` once they are all queued.
    future_dated: Option<OldestFirst>,
    /// The oldest-first scan of the time index. `None` once it is exhausted.
    time_index: Option<OldestFirst>,
    /// The `created_at` that `time_index` has reached.
    position: Timestamp,
    log_read_through: Seq,
    queue: Queue,
    /// Set in a dry run, whose events stay in the store and could be found twice.
    is_dry_run: bool,
    /// The latest eviction time emitted so far.
    reached: Timestamp,
}

#[derive(Default)]
struct Queue {
    keys: BTreeSet<Key>,
    /// The smallest key that was dropped for lack of space.
    first_dropped: Option<Key>,
    /// In a dry run, the last key that was counted.
    counted_through: Option<Key>,
}

impl Queue {
    fn push(&mut self, key: Key) {
        if self.first_dropped.is_some_and(|first_dropped| key >= first_dropped)
            || Some(key) <= self.counted_through
        {
            return;
        }
        self.keys.insert(key);
        if self.keys.len() > QUEUE_EVENTS_MAX {
            self.first_dropped = self.keys.pop_last();
        }
    }

    /// Queues the event if it is a candidate. Stores any error in `result`, and then returns false.
    fn offer(
        &mut self,
        seq: Seq,
        time: Result<Option<Timestamp>, ReadError>,
        result: &mut Result<(), ReadError>,
    ) -> bool {
        match time {
            Ok(Some(time)) => self.push((time, seq)),
            Ok(None) => {}
            Err(error) => *result = Err(error),
        }
        result.is_ok()
    }
}

impl RankScan {
    pub(super) fn new(store: &Store, now: Timestamp, is_dry_run: bool) -> Result<Self, ReadError> {
        Ok(Self {
            store: store.clone(),
            future_dated: Some(OldestFirst::new(store, now.saturating_add(1))),
            time_index: Some(OldestFirst::new(store, Timestamp(0))),
            position: Timestamp(0),
            log_read_through: store.snapshot()?.ceiling(),
            queue: Queue::default(),
            is_dry_run,
            reached: Timestamp(0),
        })
    }

    /// Does one time slice of work, passing events to `take` until it returns false. The caller
    /// must remove them before the next call. Returns false if no candidates are left.
    pub(super) fn advance(
        &mut self,
        now: Timestamp,
        time_of: &EvictionTimeFn<'_>,
        take: &mut EmitFn<'_>,
    ) -> Result<bool, ReadError> {
        if self.read_future_dated(time_of)? || self.read_arrivals(now, time_of)? {
            return Ok(true);
        }
        if self.next_ready().is_none() {
            self.read_time_index(time_of)?;
        }
        self.emit_ready(time_of, take)?;

        let Queue { keys, first_dropped, counted_through } = &self.queue;
        if keys.is_empty() && first_dropped.is_some_and(|(time, _)| self.has_passed(time)) {
            let queue = Queue { counted_through: *counted_through, ..Queue::default() };
            *self = Self { queue, ..Self::new(&self.store, now, self.is_dry_run)? };
        }
        Ok(self.time_index.is_some() || !self.queue.keys.is_empty())
    }

    /// Whether any pending candidate has an eviction time at or before `time`.
    pub(super) fn has_more_through(&self, time: Timestamp) -> bool {
        let next = self.queue.keys.first().copied().or(self.queue.first_dropped);
        next.is_some_and(|(next, _)| next <= time)
    }

    fn has_passed(&self, time: Timestamp) -> bool {
        self.time_index.is_none() || time < self.position
    }

    /// Returns the smallest queued key, if the time index scan cannot yield an earlier one.
    fn next_ready(&self) -> Option<Key> {
        self.queue.keys.first().copied().filter(|(time, _)| self.has_passed(*time))
    }

    /// Queues a batch of future-dated events. Returns true if more remain.
    fn read_future_dated(&mut self, time_of: &EvictionTimeFn<'_>) -> Result<bool, ReadError> {
        let Some(future_dated) = &mut self.future_dated else { return Ok(false) };
        let mut result = Ok(());
        let has_more = future_dated.slice(BATCH_BUDGET, &mut |seq, event| {
            self.queue.offer(seq, time_of(seq, event), &mut result)
        })?;
        if !has_more {
            self.future_dated = None;
        }
        result.map(|()| has_more)
    }

    /// Queues new events that the time index scan would miss. Returns true if the log has more.
    fn read_arrivals(
        &mut self,
        now: Timestamp,
        time_of: &EvictionTimeFn<'_>,
    ) -> Result<bool, ReadError> {
        let through = self.store.snapshot()?.ceiling();
        let budget = SliceBudget { time_max: BATCH_BUDGET.time_max, ..SliceBudget::UNLIMITED };
        let mut result = Ok(());
        self.log_read_through =
            self.store.read_log(self.log_read_through, through, budget, &mut |seq, event| {
                let date = event.created_at();
                let is_ahead = self.time_index.is_some() && self.position < date && date <= now;
                is_ahead || self.queue.offer(seq, time_of(seq, event), &mut result)
            })?;
        result.map(|()| self.log_read_through < through)
    }

    fn read_time_index(&mut self, time_of: &EvictionTimeFn<'_>) -> Result<(), ReadError> {
        let Some(time_index) = &mut self.time_index else { return Ok(()) };
        let mut result = Ok(());
        let has_more = time_index.slice(BATCH_BUDGET, &mut |seq, event| {
            self.position = event.created_at();
            self.queue.offer(seq, time_of(seq, event), &mut result)
        })?;
        if !has_more {
            self.time_index = None;
        }
        result
    }

    /// Emits the ready events, rechecking each one's eviction time in case it changed while queued.
    fn emit_ready(
        &mut self,
        time_of: &EvictionTimeFn<'_>,
        take: &mut EmitFn<'_>,
    ) -> Result<(), ReadError> {
        let store = self.store.clone();
        // Deduplicate, because an event can be queued under two different times.
        let mut taken = HashSet::new();
        let mut due = Vec::new();
        while due.len() < BATCH_BUDGET.events_max
            && let Some(key) = self.next_ready()
        {
            self.queue.keys.pop_first();
            due.push(key);
        }

        let snapshot = store.snapshot()?;
        let mut due = due.into_iter().peekable();
        while let Some(key @ (queued, seq)) = due.next() {
            let Some(event) = snapshot.get(seq)? else { continue };
            match time_of(seq, event)? {
                Some(time) if time > queued => self.queue.push((time, seq)),
                Some(_) if taken.insert(seq) => {
                    if self.is_dry_run {
                        self.queue.counted_through = Some(key);
                    }
                    self.reached = self.reached.max(queued);
                    let is_next_late = due.peek().is_some_and(|(next, _)| *next < self.reached);
                    if !take(seq, event, queued, is_next_late) {
                        break;
                    }
                }
                _ => {}
            }
        }
        self.queue.keys.extend(due);
        Ok(())
    }
}
