//! Reads of everything: in the order of the log, and by `created_at`.

use zeolite_proto::{EventId, EventRef, Seq, Timestamp};

use crate::Store;
use crate::error::ReadError;
use crate::limits::{REFILL_KEYS_MAX, ROWS_WITHOUT_READ_AHEAD};
use crate::options::{Meter, SliceBudget};
use crate::snapshot::Snapshot;
use crate::tables::keys::{TIMELINE_ENTRY_BYTES, TimelineEntry};
use crate::tables::log::Stored;

impl Store {
    /// Passes on every event with `after < seq <= through` that is still stored, in seq order,
    /// until the budget is used up or the sink returns false. Returns the seq up to which
    /// everything was looked at: the next call's `after`. When nothing is left that is `through`,
    /// or the newest seq there is.
    pub fn read_log(
        &self,
        after: Seq,
        through: Seq,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<Seq, ReadError> {
        let snapshot = self.snapshot()?;
        let through = through.min(snapshot.ceiling());
        let mut meter = Meter::start(budget);
        let mut reached = after;
        let mut give = |seq: Seq, event: EventRef<'_>| {
            meter.count_event();
            reached = seq;
            sink(seq, event) && !meter.is_over()
        };
        let is_through = snapshot.read_log(after, through, &mut give)?;
        Ok(if is_through { through.max(after) } else { reached })
    }
}

impl Snapshot<'_> {
    /// Passes on the events with `after < seq <= through` in seq order. False if `give` returned
    /// false.
    pub(super) fn read_log(
        &self,
        after: Seq,
        through: Seq,
        give: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let is_shown =
            |seq: Seq, event: EventRef<'_>| !self.head.removes(seq) && !self.is_vanished(event);
        // Events that the head still holds are given from there, even if they were committed
        // meanwhile.
        let uncommitted = || self.head.uncommitted.iter().flat_map(|batch| batch.events.iter());
        let end = uncommitted().next().map_or(through, |(first, _)| through.min(Seq(first.0 - 1)));
        if after < end {
            // A key of a damaged page must not pass for the end of the range.
            let tables = &self.inner.tables;
            for entry in self.txn.log_after(after)? {
                let (key, value) = entry?;
                self.txn.check_page_of_log_key(key)?;
                let seq = tables.log.seq_of(key)?;
                if seq > end {
                    break;
                }
                match tables.read_event(seq, value).and_then(Stored::verified) {
                    Ok(event) if is_shown(seq, event) && !give(seq, event) => return Ok(false),
                    Ok(_) => {}
                    Err(damage) => self.skip_damaged(seq, damage),
                }
            }
        }
        for (seq, event) in uncommitted().filter(|(seq, _)| *seq > after && *seq <= through) {
            if is_shown(*seq, event.view()) && !give(*seq, event.view()) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A walk over all stored events, the earliest `created_at` first. Between slices it keeps the last
/// entry and no transaction; events that come or go meanwhile are seen as they are when their turn
/// comes.
pub struct OldestFirst {
    store: Store,
    /// The walk continues after this entry; it need not exist.
    after: TimelineEntry,
}

impl OldestFirst {
    /// A walk that begins with the events of this second.
    pub fn new(store: &Store, from: Timestamp) -> Self {
        let after = TimelineEntry::new(from, &EventId([0; 32]), Seq::ZERO);
        Self { store: store.clone(), after }
    }

    /// Passes on the next events, equal times by lowest id, until the budget is used up or `sink`
    /// returns false; the event it returns false for counts as given. True if there may be more.
    pub fn slice(
        &mut self,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let snapshot = self.store.snapshot()?;
        let mut meter = Meter::start(budget);
        let mut entries = Vec::with_capacity(REFILL_KEYS_MAX);
        let last = TimelineEntry([0xff; TIMELINE_ENTRY_BYTES]);
        let mut removed = snapshot.removed();
        loop {
            entries.clear();
            snapshot.timeline_after(&self.after, &last, REFILL_KEYS_MAX, &mut entries)?;
            let next_after = entries.get(REFILL_KEYS_MAX - 1).copied();
            removed.drop_from(&mut entries, TimelineEntry::seq)?;
            for (at, entry) in entries.iter().enumerate() {
                // Many callers want only the first few events.
                if at == ROWS_WITHOUT_READ_AHEAD {
                    snapshot.prefetch_events(entries[at..].iter().map(TimelineEntry::seq));
                }
                self.after = *entry;
                if let Some(event) = snapshot.unless_damaged(snapshot.get(entry.seq()))? {
                    meter.count_event();
                    if !sink(entry.seq(), event) {
                        return Ok(true);
                    }
                }
                if meter.is_over() {
                    return Ok(true);
                }
            }
            let Some(after) = next_after else { return Ok(false) };
            self.after = after;
            if meter.is_late() {
                return Ok(true);
            }
        }
    }
}
