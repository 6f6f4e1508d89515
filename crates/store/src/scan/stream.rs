//! Produces matching events in result order: one stream per filter, and their union for a `REQ`.

use std::sync::Arc;
use std::vec;

use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{EventId, EventRef, Filter, Seq, Timestamp, Viewer};

use super::entry::Entry;
use super::explanation::Explanation;
use super::memory::{filter_bytes, vec_bytes};
use super::merge::{Cursor, EntrySource, Merge, Window};
use super::plan::{Attempt, plan};
use super::second_index::retain_common;
use crate::error::ReadError;
use crate::limits::{
    PREFETCHED_EVENTS_MAX, PREFETCHED_IDS_MAX, PREFETCHED_RECORD_BYTES_MAX,
    PREFETCHED_RECORD_LINES, PREFETCHED_RECORDS, READ_BATCH_EVENTS, SECOND_INDEX_ENTRIES_MAX,
    STALE_READS_MAX,
};
use crate::options::{BudgetTracker, SliceBudget};
use crate::snapshot::Snapshot;
use crate::system::prefetch_lines;
use crate::tables::keys::Group;
use crate::tables::log::Stored;

/// The maximum number of results for one filter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    /// `None` is unlimited.
    pub(crate) events: Option<u64>,
    /// How many extra events may exceed the limit if they share the last result's timestamp.
    pub(crate) extra_ties: u64,
}

impl Limit {
    pub(crate) const NONE: Self = Self::exact(None);

    pub(crate) const fn exact(events: Option<u64>) -> Self {
        Self { events, extra_ties: 0 }
    }
}

/// Whether a scan has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanState {
    /// There may be more: call [`Scan::slice`](crate::Scan::slice) again.
    More,
    /// The scan has finished.
    Done {
        /// True if every readable match was returned (NIP-67 `finish`).
        /// False if a limit was reached, even if there is no further match.
        complete: bool,
    },
}

/// Whether the checksums of matches are verified.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checksums {
    /// For events that are returned to the caller.
    Verify,
    /// For counts and sets of ids, which then read only the beginning of each record.
    Skip,
}

/// The events that a stream has read ahead. They borrow from the current slice's snapshot.
#[derive(Default)]
struct Lookahead<'s> {
    /// The stream's next match.
    found: Option<(Entry, EventRef<'s>)>,
    /// The events for the last entries of [`Stream::candidates`], in the same order.
    ahead: Vec<Option<Stored<'s>>>,
}

/// The scan state for one filter.
struct Stream {
    filter: Filter,
    /// Events that this viewer may not read are skipped, and don't count toward the limit.
    viewer: Arc<Viewer>,
    checksums: Checksums,
    window: Window,
    feed: EntrySource,
    /// The key groups of the second index to intersect with, if any.
    second_groups: Vec<Group>,
    /// A stack of index entries whose events have yet to be matched against the filter.
    candidates: Vec<Entry>,
    /// The candidates from this position on have been fetched from the disk.
    prefetched_from: usize,
    /// The number of the filter's ids whose events have been prefetched from disk.
    prefetched_ids: usize,
    /// The number of examined entries that pointed to removed events.
    stale_entries: u64,
    /// A match that an earlier slice found but did not return.
    pending_match: Option<Entry>,
    /// The remaining limit. `None` is unlimited.
    left: Option<u64>,
    /// How many extra events may exceed the limit if they share the last result's timestamp.
    extra_ties: u64,
    /// The limit was reached, so some matches may have been omitted.
    is_truncated: bool,
    /// The miss count at which to replan next, and the current interval between replans.
    replan_schedule: Option<(u64, u64)>,
    explanation: Explanation,
}

impl Stream {
    fn new(
        mut filter: Filter,
        limit: Limit,
        viewer: &Arc<Viewer>,
        checksums: Checksums,
        snapshot: &Snapshot<'_>,
    ) -> Result<Self, ReadError> {
        let newest = filter.until.unwrap_or(Timestamp(CREATED_AT_MAX));
        let oldest = filter.since.unwrap_or_default();
        let window = Window { below: Entry::newest_at(newest), oldest };
        // Each id matches at most one event, so a limit of at least that many has no effect.
        let ids = filter.ids.as_deref().map_or(u64::MAX, |ids| ids.len() as u64);
        let left = limit.events.filter(|limit| *limit < ids);
        viewer.narrow(&mut filter);
        let plan = plan(Attempt::First, &filter, viewer, left, snapshot, window)?;
        let (chosen, considered) = (plan.chosen, plan.considered);
        Ok(Self {
            filter,
            viewer: Arc::clone(viewer),
            checksums,
            window,
            feed: plan.feed,
            second_groups: plan.second_groups,
            candidates: Vec::new(),
            prefetched_from: 0,
            prefetched_ids: 0,
            stale_entries: 0,
            pending_match: None,
            left,
            extra_ties: limit.extra_ties,
            is_truncated: left == Some(0),
            replan_schedule: plan.misses_before_replan.map(|misses| (misses, misses)),
            explanation: Explanation {
                chosen,
                considered,
                replans: 0,
                looked: 0,
                ruled_out: 0,
                matched: 0,
            },
        })
    }

    fn memory_bytes(&self) -> usize {
        filter_bytes(&self.filter)
            + self.feed.memory_bytes()
            + vec_bytes(&self.second_groups)
            + vec_bytes(&self.candidates)
            + vec_bytes(&self.explanation.considered)
    }

    /// Counts a returned event toward the limit.
    fn count_result(&mut self, entry: Entry) {
        self.explanation.matched += 1;
        let Some(left) = &mut self.left else { return };
        *left -= 1;
        if *left == 0 {
            *left = std::mem::take(&mut self.extra_ties);
            self.window.oldest = entry.time();
            self.is_truncated = true;
        }
    }

    /// Advances to the next readable, unexpired match, if there is one, reading up to `batch` events
    /// at a time. Returns false if time ran out.
    #[inline(always)]
    fn find<'s>(
        &mut self,
        Lookahead { found, ahead }: &mut Lookahead<'s>,
        batch: usize,
        snapshot: &'s Snapshot<'_>,
        now: Timestamp,
        meter: &mut BudgetTracker,
    ) -> Result<bool, ReadError> {
        if let Some(entry) = self.pending_match {
            self.pending_match = None;
            if let Some(stored) = snapshot.event(entry)?
                && self.is_result(snapshot, entry, stored, now)
            {
                *found = Some((entry, stored.event));
                return Ok(true);
            }
        }
        loop {
            if self.left == Some(0) {
                return Ok(true);
            }
            if self.candidates.is_empty() && !self.find_candidates(snapshot, batch, meter)? {
                return Ok(false);
            }
            let next = self.candidates.last().copied();
            let Some(entry) = next.filter(|entry| entry.time() >= self.window.oldest) else {
                if self.is_truncated {
                    // The limit was reached, and no more events share the last timestamp.
                    self.left = Some(0);
                }
                return Ok(true);
            };
            if ahead.is_empty() {
                self.prefetch_candidates(snapshot);
                self.read_ahead(snapshot, batch, ahead)?;
            }
            self.prefetch_record(ahead, PREFETCHED_RECORDS);
            self.candidates.pop();
            self.explanation.looked += 1;
            match ahead.pop().flatten() {
                Some(stored) if self.is_result(snapshot, entry, stored, now) => {
                    *found = Some((entry, stored.event));
                    return Ok(true);
                }
                Some(_) => {}
                None => self.stale_entries += 1,
            }
            if meter.is_spent() {
                return Ok(false);
            }
        }
    }

    /// If the page cache is cold, prefetches several batches of candidates from disk together.
    fn prefetch_candidates(&mut self, snapshot: &Snapshot<'_>) {
        let end = self.candidates.len();
        if end <= self.prefetched_from && end > READ_BATCH_EVENTS && snapshot.txn.is_cold() {
            self.prefetched_from = end.saturating_sub(PREFETCHED_EVENTS_MAX);
            let seqs = self.candidates[self.prefetched_from..].iter().map(|entry| entry.seq());
            let bytes_max = match self.checksums {
                Checksums::Verify => usize::MAX,
                Checksums::Skip => PREFETCHED_RECORD_BYTES_MAX,
            };
            snapshot.txn.prefetch_log(seqs.collect(), bytes_max);
        }
    }

    /// Reads the events of the next `batch` candidates.
    fn read_ahead<'s>(
        &self,
        snapshot: &'s Snapshot<'_>,
        batch: usize,
        ahead: &mut Vec<Option<Stored<'s>>>,
    ) -> Result<(), ReadError> {
        let entries = &self.candidates[self.candidates.len().saturating_sub(batch)..];
        let mut seqs = [Seq::ZERO; READ_BATCH_EVENTS];
        for (seq, entry) in seqs.iter_mut().zip(entries) {
            *seq = entry.seq();
        }
        ahead.extend_from_slice(&snapshot.events(&seqs[..entries.len()])?[..entries.len()]);
        (0..PREFETCHED_RECORDS).for_each(|distance| self.prefetch_record(ahead, distance));
        Ok(())
    }

    /// Prefetches an upcoming record into the CPU cache while the sink processes earlier ones.
    #[inline]
    fn prefetch_record(&self, ahead: &[Option<Stored<'_>>], distance: usize) {
        if self.checksums == Checksums::Verify
            && let Some(Some(stored)) = ahead.iter().nth_back(distance)
        {
            prefetch_lines(stored.event.record(), PREFETCHED_RECORD_LINES);
        }
    }

    /// Refills `candidates`, unless the source is exhausted. Filters them with the second index if
    /// most entries are misses, and with the removal bitmap if most are stale. Returns false if
    /// time ran out.
    fn find_candidates(
        &mut self,
        snapshot: &Snapshot<'_>,
        batch: usize,
        meter: &mut BudgetTracker,
    ) -> Result<bool, ReadError> {
        while self.candidates.is_empty() {
            if !self.open(snapshot, meter)? {
                return Ok(false);
            }
            let EntrySource::Cursors(merge) = &mut self.feed else {
                unreachable!("`open` has turned the ids into a cursor")
            };
            let Explanation { looked, matched, ruled_out, .. } = &mut self.explanation;
            let is_compared = !self.second_groups.is_empty() && *looked > 2 * (*matched + 1);
            let is_mostly_stale = self.stale_entries > STALE_READS_MAX.max(*looked / 2);
            let is_in_bulk = is_compared || is_mostly_stale;
            let looks_per_match = (*looked / (*matched + 1)).max(1);
            let expected = self.left.unwrap_or(u64::MAX).saturating_mul(looks_per_match);
            let count_max = if is_in_bulk {
                SECOND_INDEX_ENTRIES_MAX
            } else if *matched >= READ_BATCH_EVENTS as u64 && snapshot.txn.is_cold() {
                PREFETCHED_EVENTS_MAX
            } else {
                batch
            };
            let count = expected.min(count_max as u64) as usize;
            self.candidates.reserve(batch);
            merge.next_many(snapshot, self.window, count, &mut self.candidates)?;
            let Some(&last) = self.candidates.last() else {
                if merge.extend(self.window) {
                    continue;
                }
                break;
            };
            if is_mostly_stale {
                let taken = self.candidates.len();
                snapshot.removed().drop_from(&mut self.candidates, |entry| entry.seq())?;
                let stale_entries = (taken - self.candidates.len()) as u64;
                *looked += stale_entries;
                self.stale_entries += stale_entries;
            }
            if is_compared {
                let taken = self.candidates.len();
                retain_common(&mut self.candidates, &self.second_groups, snapshot)?;
                *looked += (taken - self.candidates.len()) as u64;
                *ruled_out += (taken - self.candidates.len()) as u64;
            }
            self.candidates.reverse();
            self.prefetched_from = if self.prefetched_ids > 0 { 0 } else { usize::MAX };
            self.replan_if_due(snapshot, last)?;
            if is_in_bulk && meter.is_out_of_time() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Replans from `entry` on, if the scan has examined far more entries than estimated. The index
    /// that is sparsest for recent events may not be for older ones.
    fn replan_if_due(&mut self, snapshot: &Snapshot<'_>, entry: Entry) -> Result<(), ReadError> {
        let Some((at, spacing)) = self.replan_schedule else { return Ok(()) };
        let EntrySource::Cursors(merge) = &self.feed else { return Ok(()) };
        // Only misses count, because any index would have to read the matches.
        let misses = self.explanation.looked.saturating_sub(self.explanation.matched);
        if misses < at || !merge.has_no_pending_ties() {
            return Ok(());
        }
        let window = Window { below: entry.tie_lower_bound(), ..self.window };
        let plan = plan(Attempt::Later, &self.filter, &self.viewer, self.left, snapshot, window)?;
        self.second_groups = plan.second_groups;
        if plan.chosen != self.explanation.chosen {
            self.window = window;
            self.feed = plan.feed;
            self.explanation.chosen = plan.chosen;
            self.explanation.considered = plan.considered;
            self.explanation.replans += 1;
        }
        // Back off exponentially, so that planning remains a small part of the total cost.
        let spacing = (2 * spacing).max(plan.misses_before_replan.unwrap_or(0));
        self.replan_schedule = Some((misses + spacing, spacing));
        Ok(())
    }

    /// Whether the event matches the filter, is visible, and is not corrupt.
    #[inline(always)]
    fn is_result(
        &self,
        snapshot: &Snapshot<'_>,
        entry: Entry,
        stored: Stored<'_>,
        now: Timestamp,
    ) -> bool {
        let event = stored.event;
        if !self.is_visible_match(event, now) {
            return false;
        }
        if self.checksums == Checksums::Skip
            && entry == Entry::new(event.created_at(), &event.id(), entry.seq())
        {
            return true;
        }
        stored.verified().map_err(|damage| snapshot.skip_damaged(entry.seq(), damage)).is_ok()
    }

    #[inline]
    fn is_visible_match(&self, event: EventRef<'_>, now: Timestamp) -> bool {
        self.filter.matches(event) && !event.is_expired(now) && self.viewer.may_read(event)
    }

    /// Looks up the filter's ids or opens its cursors. Returns false if time ran out.
    fn open(
        &mut self,
        snapshot: &Snapshot<'_>,
        meter: &mut BudgetTracker,
    ) -> Result<bool, ReadError> {
        if let EntrySource::Ids(next, found) = &mut self.feed {
            let ids: &[EventId] = self.filter.ids.as_deref().unwrap_or_default();
            for batch in ids[*next..].chunks(READ_BATCH_EVENTS) {
                let is_long = ids.len() - *next > READ_BATCH_EVENTS;
                if *next >= self.prefetched_ids && is_long && snapshot.txn.is_cold() {
                    self.prefetched_ids = ids.len().min(*next + PREFETCHED_IDS_MAX);
                    snapshot.prefetch_by_id(&ids[*next..self.prefetched_ids])?;
                }
                *next += batch.len();
                snapshot.for_each_by_id(batch, |seq, event| {
                    found.push(Entry::new(event.created_at(), &event.id(), seq));
                })?;
                if meter.is_out_of_time() {
                    return Ok(false);
                }
            }
            let cursor = Cursor::listed(std::mem::take(found), self.window);
            self.feed = EntrySource::Cursors(Merge::new(vec![cursor]));
        }
        if let EntrySource::Cursors(merge) = &mut self.feed {
            while merge.open_next_cursor(snapshot, self.window)? {
                if meter.is_spent() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// The union of several filters' matches: each event once, each filter with its own limit.
pub(crate) struct Union {
    /// Filters that have no stream yet. Planning reads the index, so it happens within slices.
    unplanned: vec::IntoIter<(Filter, Limit)>,
    viewer: Arc<Viewer>,
    checksums: Checksums,
    streams: Vec<Stream>,
}

impl Union {
    /// Prepares the union without reading from the store.
    pub(crate) fn new(
        filters: &[Filter],
        limit: impl Fn(&Filter) -> Limit,
        viewer: &Arc<Viewer>,
    ) -> Self {
        let filters: Vec<_> = filters.iter().map(|one| (one.clone(), limit(one))).collect();
        Self {
            streams: Vec::with_capacity(filters.len()),
            unplanned: filters.into_iter(),
            viewer: Arc::clone(viewer),
            checksums: Checksums::Verify,
        }
    }

    /// To be called before the first slice.
    pub(crate) fn with_checksums(self, checksums: Checksums) -> Self {
        Self { checksums, ..self }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let unplanned = self.unplanned.as_slice();
        (unplanned.len() + self.streams.len()) * size_of::<(Filter, Limit)>()
            + unplanned.iter().map(|(filter, _)| filter_bytes(filter)).sum::<usize>()
            + vec_bytes(&self.streams)
            + self.streams.iter().map(Stream::memory_bytes).sum::<usize>()
    }

    /// The plan for each filter, and its cost so far.
    pub(crate) fn explain(&self) -> Vec<Explanation> {
        self.streams.iter().map(|stream| stream.explanation.clone()).collect()
    }

    /// Passes events to `sink` until the budget is spent, `sink` returns false, or none are left.
    pub(crate) fn slice(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<ScanState, ReadError> {
        let mut meter = BudgetTracker::start(budget);
        for (filter, limit) in self.unplanned.by_ref() {
            self.streams.push(Stream::new(filter, limit, &self.viewer, self.checksums, snapshot)?);
            if meter.is_out_of_time() {
                return Ok(ScanState::More);
            }
        }
        let mut fronts: Vec<_> = self.streams.iter().map(|_| Lookahead::default()).collect();
        // Use smaller batches with many streams, since unused lookahead is discarded after a slice.
        let batch = (2 * READ_BATCH_EVENTS / fronts.len().max(1)).clamp(1, READ_BATCH_EVENTS);
        let state = loop {
            if !self.fill(&mut fronts, batch, snapshot, now, &mut meter)? {
                break ScanState::More;
            }
            let Some(best) = first_in_order(&fronts) else {
                break ScanState::Done {
                    complete: !self.streams.iter().any(|stream| stream.is_truncated),
                };
            };
            let Some((entry, event)) = fronts[best].found else {
                unreachable!("the chosen stream has a match")
            };
            self.consume_event(&mut fronts, entry);
            meter.count_event();
            if !sink(entry.seq(), event) || meter.is_spent() {
                break ScanState::More;
            }
        };
        for (stream, front) in self.streams.iter_mut().zip(fronts) {
            if let Some((entry, _)) = front.found {
                stream.pending_match = Some(entry);
            }
        }
        Ok(state)
    }

    /// Advances every stream to its next match. Returns false if time ran out.
    fn fill<'s>(
        &mut self,
        fronts: &mut [Lookahead<'s>],
        batch: usize,
        snapshot: &'s Snapshot<'_>,
        now: Timestamp,
        meter: &mut BudgetTracker,
    ) -> Result<bool, ReadError> {
        for (stream, front) in self.streams.iter_mut().zip(fronts) {
            if front.found.is_none() && !stream.find(front, batch, snapshot, now, meter)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Counts an event that was stored after the scan began toward the limits. Returns `None` if no
    /// filter matches it, and `Some(false)` if a matching filter has reached its limit.
    pub(crate) fn count_late_event(
        &mut self,
        seq: Seq,
        event: EventRef<'_>,
        now: Timestamp,
    ) -> Option<bool> {
        let streams = self.streams.iter_mut();
        let mut wanting: Vec<_> =
            streams.filter(|stream| stream.is_visible_match(event, now)).collect();
        let has_room = !wanting.iter().any(|stream| stream.is_truncated);
        if has_room {
            wanting.iter_mut().for_each(|stream| {
                stream.count_result(Entry::new(event.created_at(), &event.id(), seq))
            });
        }
        (!wanting.is_empty()).then_some(has_room)
    }

    /// Consumes the event from every stream whose next match it is.
    fn consume_event(&mut self, fronts: &mut [Lookahead<'_>], event: Entry) {
        for (stream, front) in self.streams.iter_mut().zip(fronts) {
            if front.found.is_some_and(|(entry, _)| entry.seq() == event.seq()) {
                front.found = None;
                stream.count_result(event);
            }
        }
    }
}

/// The index of the stream whose next match comes first in result order.
#[inline]
fn first_in_order(fronts: &[Lookahead<'_>]) -> Option<usize> {
    if let [only] = fronts {
        return only.found.map(|_| 0);
    }
    let mut best: Option<(usize, Entry, EventRef<'_>)> = None;
    for (index, front) in fronts.iter().enumerate() {
        let Some((entry, event)) = front.found else { continue };
        let is_better = best.is_none_or(|(_, best_entry, best_event)| {
            if entry.time_and_id_prefix() == best_entry.time_and_id_prefix() {
                event.id() < best_event.id()
            } else {
                entry > best_entry
            }
        });
        if is_better {
            best = Some((index, entry, event));
        }
    }
    best.map(|(index, ..)| index)
}
