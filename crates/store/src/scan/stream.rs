//! Matching events in answer order: one stream for each filter, and the union of all streams of a
//! REQ.

use std::sync::Arc;
use std::vec;

use zeolite_proto::limits::CREATED_AT_MAX;
use zeolite_proto::{EventId, EventRef, Filter, Seq, Timestamp, Viewer};

use super::entry::Entry;
use super::merge::{Cursor, Feed, Merge, Window};
use super::plan::{Explanation, plan};
use super::second_index::retain_common;
use crate::error::ReadError;
use crate::limits::SECOND_INDEX_ENTRIES_MAX;
use crate::options::{Meter, SliceBudget};
use crate::snapshot::Snapshot;
use crate::tables::keys::Prefix;
use crate::tables::log::Stored;

/// How many matches one filter may give.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    /// `None` is unlimited.
    pub(crate) events: Option<u64>,
    /// How many more may follow that are of the last one's second.
    pub(crate) rest_of_second: u64,
}

impl Limit {
    pub(crate) const NONE: Self = Self::exact(None);

    pub(crate) const fn exact(events: Option<u64>) -> Self {
        Self { events, rest_of_second: 0 }
    }
}

/// Whether a scan has more to give.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanState {
    /// There may be more: call [`Scan::slice`](crate::Scan::slice) again.
    More,
    Done {
        /// True if every stored event that matches and may be read was given (NIP-67 `finish`).
        /// False if a limit was reached, even if there is no further match.
        complete: bool,
    },
}

enum Found<'s> {
    Event(Entry, EventRef<'s>),
    /// There are no more matches.
    Ended,
    /// The time of the slice is over.
    Paused,
}

/// One filter's walk.
struct Stream {
    filter: Filter,
    /// Events that it may not read are passed over, and use up no limit.
    viewer: Arc<Viewer>,
    window: Window,
    feed: Feed,
    /// The groups of the plan's second index.
    second: Vec<Prefix>,
    /// Entries from the feed that the second index did not rule out. The next one is the last.
    candidates: Vec<Entry>,
    /// A match that was found in an earlier slice and not taken.
    put_back: Option<Entry>,
    /// How many more matches may be given; `None` is unlimited.
    left: Option<u64>,
    /// How many may follow that are of the last one's second.
    rest_of_second: u64,
    /// The limit was reached, so there may be matches that are not given.
    is_cut: bool,
    /// How many looks until the plan is doubted, and from there to the next time.
    doubt: Option<(u64, u64)>,
    explanation: Explanation,
}

impl Stream {
    fn new(
        filter: &Filter,
        limit: Limit,
        viewer: &Arc<Viewer>,
        snapshot: &Snapshot<'_>,
    ) -> Result<Self, ReadError> {
        let newest = filter.until.unwrap_or(Timestamp(CREATED_AT_MAX));
        let oldest = filter.since.unwrap_or_default();
        let window = Window { below: Entry::newest_at(newest), oldest };
        // An id has at most one match, so a limit that lets all of them through is none.
        let ids = filter.ids.as_deref().map_or(u64::MAX, |ids| ids.len() as u64);
        let left = limit.events.filter(|limit| *limit < ids);
        let mut filter = filter.clone();
        viewer.narrow(&mut filter);
        let plan = plan(&filter, left, snapshot, window)?;
        let (chosen, considered) = (plan.chosen, plan.considered);
        Ok(Self {
            filter,
            viewer: Arc::clone(viewer),
            window,
            feed: plan.feed,
            second: plan.second,
            candidates: Vec::new(),
            put_back: None,
            left,
            rest_of_second: limit.rest_of_second,
            is_cut: left == Some(0),
            doubt: plan.looks_before_doubt.map(|looks| (looks, looks)),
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

    /// Counts a match that is given.
    fn take(&mut self, entry: Entry) {
        self.explanation.matched += 1;
        let Some(left) = &mut self.left else { return };
        *left -= 1;
        if *left == 0 {
            *left = std::mem::take(&mut self.rest_of_second);
            self.window.oldest = entry.time();
            self.is_cut = true;
        }
    }

    /// Walks to the next event that matches, is not expired and may be read.
    fn find<'s>(
        &mut self,
        snapshot: &'s Snapshot<'_>,
        now: Timestamp,
        meter: &mut Meter,
    ) -> Result<Found<'s>, ReadError> {
        if let Some(entry) = self.put_back.take()
            && let Some(event) = self.look(snapshot, entry, now)?
        {
            return Ok(Found::Event(entry, event));
        }
        loop {
            if self.left == Some(0) {
                return Ok(Found::Ended);
            }
            if !self.open(snapshot, meter)? {
                return Ok(Found::Paused);
            }
            let Feed::Walks(merge) = &mut self.feed else { unreachable!("the feed is open") };
            let candidate = self.candidates.pop();
            let next =
                if candidate.is_some() { candidate } else { merge.next(snapshot, self.window)? };
            if next.is_none() && merge.extend(self.window) {
                continue;
            }
            let Some(entry) = next.filter(|entry| entry.time() >= self.window.oldest) else {
                if self.is_cut {
                    // Older events are not requested.
                    self.left = Some(0);
                }
                return Ok(Found::Ended);
            };
            self.explanation.looked += u64::from(candidate.is_none());
            if let Some(event) = self.look(snapshot, entry, now)? {
                return Ok(Found::Event(entry, event));
            }
            if candidate.is_none() {
                let last = self.find_candidates(snapshot)?;
                self.doubt(snapshot, last.unwrap_or(entry))?;
                if last.is_some() && meter.is_late() {
                    return Ok(Found::Paused);
                }
            }
            if meter.is_over() {
                return Ok(Found::Paused);
            }
        }
    }

    /// Compares the next entries with the second index, while most entries do not match. Returns the
    /// last one that it took from the feed.
    fn find_candidates(&mut self, snapshot: &Snapshot<'_>) -> Result<Option<Entry>, ReadError> {
        let Explanation { looked, matched, ruled_out, .. } = &mut self.explanation;
        let Feed::Walks(merge) = &mut self.feed else { return Ok(None) };
        if self.second.is_empty() || *looked <= 2 * (*matched + 1) {
            return Ok(None);
        }
        let expected = self.left.unwrap_or(u64::MAX).saturating_mul(*looked / (*matched + 1));
        let count = expected.min(SECOND_INDEX_ENTRIES_MAX as u64) as usize;
        merge.next_many(snapshot, self.window, count, &mut self.candidates)?;
        let (taken, last) = (self.candidates.len(), self.candidates.last().copied());
        retain_common(&mut self.candidates, &self.second, snapshot)?;
        self.candidates.reverse();
        *looked += taken as u64;
        *ruled_out += (taken - self.candidates.len()) as u64;
        Ok(last)
    }

    /// Plans again, from `entry` on, if the walk has met far more entries than expected: the index
    /// that is the least dense at its newest end need not be so further back.
    fn doubt(&mut self, snapshot: &Snapshot<'_>, entry: Entry) -> Result<(), ReadError> {
        let Some((at, spacing)) = self.doubt else { return Ok(()) };
        let Feed::Walks(merge) = &self.feed else { return Ok(()) };
        if self.explanation.looked < at || !merge.is_between_groups() {
            return Ok(());
        }
        let window = Window { below: entry.end_of_group(), ..self.window };
        let plan = plan(&self.filter, self.left, snapshot, window)?;
        self.second = plan.second;
        if plan.chosen != self.explanation.chosen {
            self.window = window;
            self.feed = plan.feed;
            self.explanation.chosen = plan.chosen;
            self.explanation.considered = plan.considered;
            self.explanation.replans += 1;
        }
        // Twice as rarely each time, so that plans stay a small part of the cost.
        let spacing = (2 * spacing).max(plan.looks_before_doubt.unwrap_or(0));
        self.doubt = Some((self.explanation.looked + spacing, spacing));
        Ok(())
    }

    fn look<'s>(
        &mut self,
        snapshot: &'s Snapshot<'_>,
        entry: Entry,
        now: Timestamp,
    ) -> Result<Option<EventRef<'s>>, ReadError> {
        let stored = snapshot.event(entry)?.filter(|stored| self.wants(stored.event, now));
        let verified = stored.map(Stored::verified).transpose();
        Ok(verified.unwrap_or_else(|damage| {
            snapshot.skip_damaged(entry.seq(), damage);
            None
        }))
    }

    fn wants(&self, event: EventRef<'_>, now: Timestamp) -> bool {
        self.filter.matches(event) && !event.is_expired(now) && self.viewer.may_read(event)
    }

    /// Finds the first entry of every walk. False when the time was over before.
    fn open(&mut self, snapshot: &Snapshot<'_>, meter: &mut Meter) -> Result<bool, ReadError> {
        if let Feed::Ids(next, found) = &mut self.feed {
            let ids: &[EventId] = self.filter.ids.as_deref().unwrap_or_default();
            while let Some(id) = ids.get(*next) {
                *next += 1;
                let entry = snapshot.entry_of_id(id)?;
                found.extend(entry);
                if meter.is_over() {
                    return Ok(false);
                }
            }
            let cursor = Cursor::listed(std::mem::take(found), self.window);
            self.feed = Feed::Walks(Merge::new(vec![cursor]));
        }
        if let Feed::Walks(merge) = &mut self.feed {
            while merge.open_one(snapshot, self.window)? {
                if meter.is_over() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }
}

/// The union of several filters' matches: each event once, each filter with its own limit.
pub(crate) struct Union {
    /// Filters without a stream yet. Planning one reads from its indexes.
    unplanned: vec::IntoIter<(Filter, Limit)>,
    viewer: Arc<Viewer>,
    streams: Vec<Stream>,
}

type Heads<'s> = Vec<Option<(Entry, EventRef<'s>)>>;

impl Union {
    /// Nothing is read yet.
    pub(crate) fn new(
        filters: &[Filter],
        limit: impl Fn(&Filter) -> Limit,
        viewer: &Arc<Viewer>,
    ) -> Self {
        let filters: Vec<_> = filters.iter().map(|one| (one.clone(), limit(one))).collect();
        Self { unplanned: filters.into_iter(), viewer: Arc::clone(viewer), streams: Vec::new() }
    }

    /// The plan for each filter, and its cost so far.
    pub(crate) fn explain(&self) -> Vec<Explanation> {
        self.streams.iter().map(|stream| stream.explanation.clone()).collect()
    }

    /// Goes on until the budget is used up, the sink returns false, or all is given.
    pub(crate) fn slice(
        &mut self,
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<ScanState, ReadError> {
        let mut meter = Meter::start(budget);
        for (filter, limit) in self.unplanned.by_ref() {
            self.streams.push(Stream::new(&filter, limit, &self.viewer, snapshot)?);
            if meter.is_late() {
                return Ok(ScanState::More);
            }
        }
        let mut heads: Heads<'_> = vec![None; self.streams.len()];
        let state = loop {
            if !self.fill(&mut heads, snapshot, now, &mut meter)? {
                break ScanState::More;
            }
            let Some(best) = best(&heads) else {
                break ScanState::Done {
                    complete: !self.streams.iter().any(|stream| stream.is_cut),
                };
            };
            let Some((entry, event)) = heads[best] else { unreachable!("the best is a head") };
            self.take(&mut heads, entry);
            meter.count_event();
            if !sink(entry.seq(), event) || meter.is_over() {
                break ScanState::More;
            }
        };
        for (stream, head) in self.streams.iter_mut().zip(heads) {
            if let Some((entry, _)) = head {
                stream.put_back = Some(entry);
            }
        }
        Ok(state)
    }

    /// Finds the next match of every stream that has one. False when the time was over before.
    fn fill<'s>(
        &mut self,
        heads: &mut Heads<'s>,
        snapshot: &'s Snapshot<'_>,
        now: Timestamp,
        meter: &mut Meter,
    ) -> Result<bool, ReadError> {
        for (stream, head) in self.streams.iter_mut().zip(heads) {
            if head.is_some() {
                continue;
            }
            match stream.find(snapshot, now, meter)? {
                Found::Event(entry, event) => *head = Some((entry, event)),
                Found::Paused => return Ok(false),
                Found::Ended => {}
            }
        }
        Ok(true)
    }

    /// Takes an event that was stored after the walks were planned. `None` if no stream wants it,
    /// false if one that wants it has reached its limit.
    pub(crate) fn take_newer(
        &mut self,
        seq: Seq,
        event: EventRef<'_>,
        now: Timestamp,
    ) -> Option<bool> {
        let streams = self.streams.iter_mut();
        let mut wanting: Vec<_> = streams.filter(|stream| stream.wants(event, now)).collect();
        let has_room = !wanting.iter().any(|stream| stream.is_cut);
        if has_room {
            wanting
                .iter_mut()
                .for_each(|stream| stream.take(Entry::new(event.created_at(), &event.id(), seq)));
        }
        (!wanting.is_empty()).then_some(has_room)
    }

    /// Takes an event off every stream that has found it.
    fn take(&mut self, heads: &mut Heads<'_>, event: Entry) {
        for (stream, head) in self.streams.iter_mut().zip(heads) {
            if head.is_some_and(|(entry, _)| entry.seq() == event.seq()) {
                *head = None;
                stream.take(event);
            }
        }
    }
}

/// The event that goes first in the answer.
fn best(heads: &Heads<'_>) -> Option<usize> {
    let mut best: Option<(usize, Entry, EventRef<'_>)> = None;
    for (index, head) in heads.iter().enumerate() {
        let Some((entry, event)) = *head else { continue };
        let is_better = best.is_none_or(|(_, best_entry, best_event)| {
            if entry.group() == best_entry.group() {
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
