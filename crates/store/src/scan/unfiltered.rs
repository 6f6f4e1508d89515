//! Scans of all events, in log order or by `created_at`.

use zeolite_proto::{EventId, EventRef, Seq, Timestamp};

use crate::Store;
use crate::error::ReadError;
use crate::limits::{REFILL_KEYS_MAX, ROWS_WITHOUT_READ_AHEAD};
use crate::options::{BudgetTracker, SliceBudget};
use crate::snapshot::Snapshot;
use crate::tables::keys::{TIME_ENTRY_BYTES, TimeIndexEntry};
use crate::tables::log::Stored;

impl Store {
    /// Passes the stored events with `after < seq <= through` to `sink` in seq order, until the
    /// budget is spent or `sink` returns false. Returns the `after` for the next call. At the end,
    /// that is `through`, or the store's last seq if that is lower.
    pub fn read_log(
        &self,
        after: Seq,
        through: Seq,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<Seq, ReadError> {
        let snapshot = self.snapshot()?;
        let through = through.min(snapshot.ceiling());
        let mut meter = BudgetTracker::start(budget);
        let mut reached = after;
        let mut visit = |seq: Seq, event: EventRef<'_>| {
            meter.count_event();
            reached = seq;
            sink(seq, event) && !meter.is_spent()
        };
        let is_through = snapshot.read_log(after, through, &mut visit)?;
        Ok(if is_through { through.max(after) } else { reached })
    }
}

impl Snapshot<'_> {
    /// Visits the events with `after < seq <= through` in order. Returns false if `visit` stops it.
    pub(super) fn read_log(
        &self,
        after: Seq,
        through: Seq,
        visit: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let is_shown =
            |seq: Seq, event: EventRef<'_>| !self.memtable.removes(seq) && !self.is_vanished(event);
        // Read pending batches from the memtable, even if they have been committed meanwhile.
        let pending = || {
            let uncommitted = self.memtable.uncommitted.iter().flat_map(|it| it.events.iter());
            self.memtable.journaled.events().chain(uncommitted)
        };
        let end = pending().next().map_or(through, |(first, _)| through.min(Seq(first.0 - 1)));
        if after < end {
            // Validate each key's page, so that a corrupt key isn't mistaken for the range's end.
            let tables = &self.inner.tables;
            for entry in self.txn.log_after(after)? {
                let (key, value) = entry?;
                self.txn.check_page_of_log_key(key)?;
                let seq = tables.log.seq_of(key)?;
                if seq > end {
                    break;
                }
                match tables.read_event(seq, value).and_then(Stored::verified) {
                    Ok(event) if is_shown(seq, event) && !visit(seq, event) => return Ok(false),
                    Ok(_) => {}
                    Err(damage) => self.skip_damaged(seq, damage),
                }
            }
        }
        for (seq, event) in pending().filter(|(seq, _)| *seq > after && *seq <= through) {
            if is_shown(*seq, event.view()) && !visit(*seq, event.view()) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A resumable scan of all events by ascending `created_at`. It holds no transaction between
/// slices, so it sees concurrent changes to the part that it has not read yet.
pub struct OldestFirst {
    store: Store,
    /// The scan resumes after this entry, which need not exist.
    after: TimeIndexEntry,
}

impl OldestFirst {
    /// Prepares a scan of the events created at or after `from`.
    pub fn new(store: &Store, from: Timestamp) -> Self {
        let after = TimeIndexEntry::new(from, &EventId([0; 32]), Seq::ZERO);
        Self { store: store.clone(), after }
    }

    /// Passes the next events to `sink`, ties by lowest id, until the budget is spent or `sink`
    /// returns false. That last event still counts as delivered. Returns true if there may be more.
    pub fn slice(
        &mut self,
        budget: SliceBudget,
        sink: &mut dyn FnMut(Seq, EventRef<'_>) -> bool,
    ) -> Result<bool, ReadError> {
        let snapshot = self.store.snapshot()?;
        let mut meter = BudgetTracker::start(budget);
        let mut entries = Vec::with_capacity(REFILL_KEYS_MAX);
        let last = TimeIndexEntry([0xff; TIME_ENTRY_BYTES]);
        let mut removed = snapshot.removed();
        loop {
            entries.clear();
            snapshot.scan_oldest_first(&self.after, &last, REFILL_KEYS_MAX, &mut entries)?;
            let next_after = entries.get(REFILL_KEYS_MAX - 1).copied();
            removed.drop_from(&mut entries, TimeIndexEntry::seq)?;
            for (at, entry) in entries.iter().enumerate() {
                // Delay the prefetch, because many callers want only the first few events.
                if at == ROWS_WITHOUT_READ_AHEAD {
                    snapshot.prefetch_events(entries[at..].iter().map(TimeIndexEntry::seq));
                }
                self.after = *entry;
                if let Some(event) = snapshot.unless_damaged(snapshot.get(entry.seq()))? {
                    meter.count_event();
                    if !sink(entry.seq(), event) {
                        return Ok(true);
                    }
                }
                if meter.is_spent() {
                    return Ok(true);
                }
            }
            let Some(after) = next_after else { return Ok(false) };
            self.after = after;
            if meter.is_out_of_time() {
                return Ok(true);
            }
        }
    }
}
