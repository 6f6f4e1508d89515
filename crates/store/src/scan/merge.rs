//! The walks of one filter over index groups, merged into exact answer order.
//!
//! Between slices a walk keeps a small buffer of entries and the position to go on from, and no
//! transaction.

use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::sync::Arc;

use zeolite_proto::Timestamp;

use super::entry::Entry;
use super::memory::vec_bytes;
use crate::error::ReadError;
use crate::limits::{
    OPEN_BATCH_GROUPS, REACH_FACTOR, REACH_GROUPS_MIN, REFILL_KEYS_MAX, REFILL_KEYS_MIN,
};
use crate::snapshot::Snapshot;
use crate::snapshot::groups::Places;
use crate::snapshot::timeline::TimelinePosition;
use crate::tables::keys::{Group, Sieve, Span};

/// The part of each group that a filter's walks look at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Window {
    /// Entries are less than this one.
    pub(crate) below: Entry,
    /// No event is older.
    pub(crate) oldest: Timestamp,
}

/// A walk over one group.
pub(crate) struct Cursor {
    position: Position,
    /// Newest last.
    buffer: Vec<Entry>,
    refill_keys: usize,
    sieve: Option<Arc<Sieve>>,
}

/// Where the next refill begins.
#[derive(Clone, Copy)]
enum Position {
    Group { group: Group, below: Entry },
    Timeline(TimelinePosition),
    Ended,
}

impl Cursor {
    pub(crate) fn group(group: Group, window: Window) -> Self {
        Self::new(Position::Group { group, below: window.below })
    }

    /// Leaves out nearly all entries whose marks do not pass.
    pub(crate) fn with_sieve(self, sieve: Option<Arc<Sieve>>) -> Self {
        Self { sieve, ..self }
    }

    pub(crate) fn timeline(window: Window) -> Self {
        Self::new(Position::Timeline(window.below.timeline_position()))
    }

    /// A walk over known entries.
    pub(crate) fn listed(mut entries: Vec<Entry>, window: Window) -> Self {
        entries.retain(|entry| *entry < window.below && entry.time() >= window.oldest);
        entries.sort_unstable();
        entries.dedup();
        Self { buffer: entries, ..Self::new(Position::Ended) }
    }

    fn new(position: Position) -> Self {
        Self { position, buffer: Vec::new(), refill_keys: REFILL_KEYS_MIN, sieve: None }
    }

    /// Makes the next refill read `keys` entries, within bounds.
    pub(crate) fn expect(&mut self, keys: usize) {
        self.refill_keys = keys.clamp(REFILL_KEYS_MIN, REFILL_KEYS_MAX);
    }

    /// The next entry in answer order.
    pub(crate) fn next(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
    ) -> Result<Option<Entry>, ReadError> {
        while self.buffer.is_empty() && !self.is_read_out(window) {
            self.refill(snapshot, window)?;
        }
        // The planner may have read entries from before the window.
        Ok(self.buffer.pop_if(|entry| entry.time() >= window.oldest))
    }

    /// Takes the next entries, newest last: up to `count`, and none only at the end.
    pub(crate) fn next_chunk(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
        count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        while self.buffer.is_empty() && !self.is_read_out(window) {
            self.refill_keys = count;
            self.refill(snapshot, window)?;
        }
        Ok(std::mem::take(&mut self.buffer))
    }

    /// Reads the next entries if none are buffered: enough to estimate the density of the group.
    pub(crate) fn probe(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
    ) -> Result<(), ReadError> {
        if self.buffer.is_empty() { self.refill(snapshot, window) } else { Ok(()) }
    }

    /// The entries that were read and not taken, newest last.
    pub(crate) fn buffered(&self) -> &[Entry] {
        &self.buffer
    }

    /// True when the buffer holds all that is left of the window.
    pub(crate) fn is_read_out(&self, window: Window) -> bool {
        match self.position {
            Position::Group { below, .. } => below.time() < window.oldest,
            Position::Timeline(_) => false,
            Position::Ended => true,
        }
    }

    /// What the next refill reads, if that is due and of a group.
    fn due_span(&self, window: Window) -> Option<Span<'static>> {
        match self.position {
            Position::Group { group, below }
                if self.buffer.is_empty() && !self.is_read_out(window) =>
            {
                Some(group.between(window.oldest, below.key(group.prefix)))
            }
            _ => None,
        }
    }

    fn refill(&mut self, snapshot: &Snapshot<'_>, window: Window) -> Result<(), ReadError> {
        self.refill_at(None, snapshot, window)
    }

    /// `places` are those of [`Self::due_span`], if they are known.
    fn refill_at(
        &mut self,
        places: Option<&Places<'_>>,
        snapshot: &Snapshot<'_>,
        window: Window,
    ) -> Result<(), ReadError> {
        let max = self.refill_keys;
        self.position = match self.position {
            Position::Group { group, below } => {
                let span = group.between(window.oldest, below.key(group.prefix));
                let span = Span { sieve: self.sieve.as_deref(), ..span };
                let mut keys = snapshot.key_buffer.take();
                keys.clear();
                let has_more = match places {
                    Some(places) => snapshot.read_index_at(span, places, max, &mut keys)?,
                    None => snapshot.read_index(span, max, &mut keys)?,
                };
                self.buffer.extend(keys.iter().rev().map(Entry::of_key));
                snapshot.key_buffer.set(keys);
                match (self.buffer.first(), window.oldest.0.checked_sub(1)) {
                    (Some(below), _) if has_more => Position::Group { group, below: *below },
                    (_, Some(older)) => {
                        Position::Group { group, below: Entry::newest_at(Timestamp(older)) }
                    }
                    _ => Position::Ended,
                }
            }
            Position::Timeline(position) => {
                let mut entries = Vec::with_capacity(max);
                let has_more =
                    snapshot.timeline_back(position, window.oldest, max, &mut entries)?;
                let newest_last = entries.iter().rev();
                self.buffer.extend(newest_last.map(|e| Entry::new(e.time(), &e.id(), e.seq())));
                match entries.last() {
                    Some(last) if has_more => Position::Timeline(TimelinePosition::after(*last)),
                    _ => Position::Ended,
                }
            }
            Position::Ended => Position::Ended,
        };
        self.refill_keys = (self.refill_keys * 2).min(REFILL_KEYS_MAX);
        Ok(())
    }
}

/// Refills the empty buffers of walks over groups, whose blocks are read together.
pub(crate) fn refill_together<'c>(
    cursors: impl Iterator<Item = &'c mut Cursor>,
    snapshot: &Snapshot<'_>,
    window: Window,
) -> Result<(), ReadError> {
    let due = cursors.filter_map(|cursor| Some((cursor.due_span(window)?, cursor)));
    let mut spans = Vec::with_capacity(OPEN_BATCH_GROUPS);
    let mut cursors = Vec::with_capacity(OPEN_BATCH_GROUPS);
    for (span, cursor) in due {
        spans.push(span);
        cursors.push(cursor);
    }
    let places = snapshot.locate(&spans)?;
    let runs = snapshot.runs.runs.len();
    for (at, cursor) in cursors.into_iter().enumerate() {
        cursor.refill_at(Some(&places[at * runs..][..runs]), snapshot, window)?;
    }
    Ok(())
}

pub(crate) struct Merge {
    cursors: Vec<Cursor>,
    /// How many of `cursors` have their next entry in `nexts`. The others are not opened yet.
    opened: usize,
    nexts: BinaryHeap<(Entry, usize)>,
    /// Older entries are not read yet. Few of many groups have new events, and most runs have only old
    /// ones, so an answer that needs no old events is found with a part of the searches.
    reach: Timestamp,
    /// The entries that the answer probably needs.
    looks: Option<f64>,
    /// The rest of several entries that only their full ids put in order; the next one is the last.
    ties: Vec<Entry>,
}

impl Merge {
    pub(crate) fn new(cursors: Vec<Cursor>) -> Self {
        let nexts = BinaryHeap::with_capacity(cursors.len());
        Self { cursors, opened: 0, nexts, reach: Timestamp(0), looks: None, ties: Vec::new() }
    }

    pub(crate) fn with_reach(self, reach: Timestamp, looks: f64) -> Self {
        Self { reach, looks: Some(looks), ..self }
    }

    /// Estimates the reach again from the open groups. The planner saw only a few, and may be wrong by a
    /// factor of ten if it missed the busy ones.
    fn shorten_reach(&mut self) {
        let Some(looks) = self.looks else { return };
        let share = self.opened as f64 / self.cursors.len() as f64;
        let needed = ((looks * share * REACH_FACTOR) as usize).max(REFILL_KEYS_MIN);
        let buffered = self.cursors[..self.opened].iter().flat_map(|cursor| &cursor.buffer);
        let entries = buffered.chain(self.nexts.iter().map(|(entry, _)| entry));
        let mut times: Vec<_> = entries.map(|entry| entry.time()).collect();
        let Some(spare) = times.len().checked_sub(needed) else { return };
        self.reach = self.reach.max(*times.select_nth_unstable(spare).1);
        self.nexts.retain(|(entry, at)| {
            let is_within = entry.time() >= self.reach;
            if !is_within {
                self.cursors[*at].buffer.push(*entry);
            }
            is_within
        });
    }

    /// Goes on with older entries when [`Self::next`] has given all within reach. False if there are
    /// none. Then the walks are to be opened again.
    pub(crate) fn extend(&mut self, window: Window) -> bool {
        let has_older = std::mem::take(&mut self.reach) > window.oldest;
        if has_older {
            self.opened = 0;
            // Attempts stay few, however rare matches are.
            self.looks = self.looks.map(|looks| looks * REACH_FACTOR);
        }
        has_older
    }

    /// Opens one more walk. False when all are open; [`Self::next`] may be called only then.
    pub(crate) fn open_one(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
    ) -> Result<bool, ReadError> {
        if self.opened == self.cursors.len() {
            return Ok(false);
        }
        if self.opened >= REACH_GROUPS_MIN && self.opened.is_power_of_two() {
            self.shorten_reach();
        }
        let window = self.within_reach(window);
        if self.cursors.len() > 1 && self.opened.is_multiple_of(OPEN_BATCH_GROUPS) {
            let batch = self.cursors[self.opened..].iter_mut().take(OPEN_BATCH_GROUPS);
            refill_together(batch, snapshot, window)?;
        }
        if let Some(entry) = self.cursors[self.opened].next(snapshot, window)? {
            self.nexts.push((entry, self.opened));
        }
        self.opened += 1;
        Ok(true)
    }

    /// The next entry within reach, in answer order.
    pub(crate) fn next(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
    ) -> Result<Option<Entry>, ReadError> {
        if let Some(entry) = self.ties.pop() {
            return Ok(Some(entry));
        }
        let Some(first) = self.pop(snapshot, window)? else { return Ok(None) };
        while let Some((peeked, _)) = self.nexts.peek()
            && peeked.group() == first.group()
        {
            let next = self.pop(snapshot, window)?.expect("an entry was seen");
            if next != first {
                self.ties.push(next);
            }
        }
        if self.ties.is_empty() {
            return Ok(Some(first));
        }
        self.ties.push(first);
        self.order_ties(snapshot)?;
        // If all are of removed events, one stands for them: any number of such ties may follow.
        Ok(Some(self.ties.pop().unwrap_or(first)))
    }

    /// Appends up to `count` entries, as [`Self::next`] gives them.
    pub(crate) fn next_many(
        &mut self,
        snapshot: &Snapshot<'_>,
        window: Window,
        count: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), ReadError> {
        let (end, share) = (out.len() + count, count / self.cursors.len().max(1));
        if share > REFILL_KEYS_MIN {
            for cursor in &mut self.cursors {
                cursor.refill_keys = cursor.refill_keys.max(share);
            }
        }
        while out.len() < end
            && let Some(entry) = self.next(snapshot, window)?
        {
            out.push(entry);
            // A single walk needs no merging, up to the next tie.
            if let ([cursor], true) = (&mut self.cursors[..], self.ties.is_empty())
                && let Some(mut top) = self.nexts.peek_mut()
            {
                let mut last = top.0;
                let buffered = cursor.buffer.iter().rev().take(end - out.len());
                let before = out.len();
                out.extend(buffered.map_while(|next| {
                    (next.group() != last.group()).then(|| std::mem::replace(&mut last, *next))
                }));
                cursor.buffer.truncate(cursor.buffer.len() - (out.len() - before));
                top.0 = last;
            }
        }
        Ok(())
    }

    /// False if only a part of the entries was given that share time and four bytes of id.
    pub(crate) fn is_between_groups(&self) -> bool {
        self.ties.is_empty()
    }

    /// Brings entries that share time and four bytes of id into the order of their full ids.
    fn order_ties(&mut self, snapshot: &Snapshot<'_>) -> Result<(), ReadError> {
        self.ties.sort_unstable();
        self.ties.dedup();
        let mut with_ids = Vec::with_capacity(self.ties.len());
        for &entry in &self.ties {
            if let Some(stored) = snapshot.event(entry)? {
                with_ids.push((stored.event.id(), entry));
            }
        }
        with_ids.sort_unstable_by(|a, b| b.cmp(a));
        self.ties.clear();
        self.ties.extend(with_ids.into_iter().map(|(_, entry)| entry));
        Ok(())
    }

    fn pop(&mut self, snapshot: &Snapshot<'_>, window: Window) -> Result<Option<Entry>, ReadError> {
        let window = self.within_reach(window);
        let Some(mut top) = self.nexts.peek_mut() else { return Ok(None) };
        Ok(Some(match self.cursors[top.1].next(snapshot, window)? {
            Some(next) => std::mem::replace(&mut top.0, next),
            None => PeekMut::pop(top).0,
        }))
    }

    fn within_reach(&self, window: Window) -> Window {
        Window { oldest: window.oldest.max(self.reach), ..window }
    }
}

/// Where a filter's entries come from.
pub(crate) enum Feed {
    /// Ids are looked up one by one; those before this position were. With the entries found.
    Ids(usize, Vec<Entry>),
    Walks(Merge),
}

impl Feed {
    pub(crate) fn memory_bytes(&self) -> usize {
        let Merge { cursors, nexts, ties, .. } = match self {
            Self::Ids(_, found) => return vec_bytes(found),
            Self::Walks(merge) => merge,
        };
        // All walks share one sieve.
        let sieve = cursors.first().and_then(|cursor| cursor.sieve.as_ref());
        sieve.map_or(0, |_| Sieve::MEMORY_BYTES)
            + vec_bytes(cursors)
            + cursors.iter().map(|cursor| vec_bytes(&cursor.buffer)).sum::<usize>()
            + nexts.capacity() * size_of::<(Entry, usize)>()
            + vec_bytes(ties)
    }
}
