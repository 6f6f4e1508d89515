//! Reads of several events at once. Each is on a page of its own, and the processor waits for all of
//! these pages hardly longer than for one.

use std::hint::black_box;

use zeolite_proto::{EventId, EventRef, Seq};

use super::Snapshot;
use crate::error::ReadError;
use crate::head::InHead;
use crate::limits::READ_BATCH_EVENTS;
use crate::tables::log::Stored;

/// The events at the positions of their seqs or ids.
pub(crate) type EventBatch<'s> = [Option<Stored<'s>>; READ_BATCH_EVENTS];

/// A byte in each cache line of a record's fixed fields and first tags.
const TOUCHED_BYTES: [usize; 4] = [0, 64, 128, 192];

impl Snapshot<'_> {
    /// The events with up to [`READ_BATCH_EVENTS`] seqs, as far as they are not removed. Their checksums
    /// are not verified. An event that cannot be read is left out and counted: it must not spoil every
    /// answer that meets it.
    pub(crate) fn events(&self, seqs: &[Seq]) -> Result<EventBatch<'_>, ReadError> {
        let mut events = [None; READ_BATCH_EVENTS];
        let Some(values) = self.txn.log_values::<READ_BATCH_EVENTS>(seqs, self.head.last_seq)
        else {
            for (seq, event) in seqs.iter().zip(&mut events) {
                *event = self.unless_damaged(self.stored(*seq))?;
            }
            return Ok(events);
        };
        let mut touched = 0;
        for value in values.iter().flatten().filter(|value| !value.is_empty()) {
            for at in TOUCHED_BYTES {
                touched ^= value[at.min(value.len() - 1)];
            }
        }
        black_box(touched);
        for ((&seq, value), event) in seqs.iter().zip(values).zip(&mut events) {
            let stored = match (self.head.find(seq), value) {
                (InHead::Event(event), _) => event.into(),
                (InHead::Removed, _) | (InHead::Unknown, None) => continue,
                (InHead::Unknown, Some(value)) => match self.inner.tables.read_event(seq, value) {
                    Ok(stored) => stored,
                    Err(damage) => {
                        self.skip_damaged(seq, damage);
                        continue;
                    }
                },
            };
            if !self.is_vanished(stored.event) {
                *event = Some(stored);
            }
        }
        Ok(events)
    }

    pub(crate) fn unless_damaged<T>(
        &self,
        read: Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, ReadError> {
        match read {
            Err(ReadError::Damaged { seq, source }) => {
                self.skip_damaged(seq, source);
                Ok(None)
            }
            read => read,
        }
    }

    /// As [`Self::by_id`] for up to [`READ_BATCH_EVENTS`] ids, but without damaged events.
    pub(crate) fn for_each_by_id(
        &self,
        ids: &[EventId],
        mut visit: impl FnMut(Seq, EventRef<'_>),
    ) -> Result<(), ReadError> {
        // No event has the seq 0.
        let mut seqs = [Seq::ZERO; READ_BATCH_EVENTS];
        for (id, seq) in ids.iter().zip(&mut seqs) {
            *seq = self.find_seq(id, |seq| Ok(Some(seq)))?.unwrap_or(Seq::ZERO);
        }
        let values =
            self.txn.log_values::<READ_BATCH_EVENTS>(&seqs[..ids.len()], self.head.last_seq);
        let values = values.unwrap_or([None; _]);
        for ((id, seq), value) in ids.iter().zip(seqs).zip(values) {
            if seq == Seq::ZERO {
                continue;
            }
            let stored = value.and_then(|value| self.inner.tables.read_event(seq, value).ok());
            let is_shown = |stored: &Stored<'_>| {
                stored.event.id() == *id
                    && !self.head.removes(seq)
                    && !self.is_vanished(stored.event)
            };
            // The first key is nearly always that of a committed event.
            match stored.filter(is_shown) {
                Some(stored) => visit(seq, stored.event),
                None => {
                    if let Some((seq, event)) = self.unless_damaged(self.by_id(id))? {
                        visit(seq, event);
                    }
                }
            }
        }
        Ok(())
    }
}
