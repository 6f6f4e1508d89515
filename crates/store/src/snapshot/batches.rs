//! Reads of several events at once. Each is on a page of its own, and the processor waits for all of
//! these pages hardly longer than for one.

use std::hint::black_box;

use zeolite_proto::{EventId, EventRef, Seq};

use super::Snapshot;
use crate::error::ReadError;
use crate::head::InHead;
use crate::limits::{CACHE_LINE_BYTES, READ_BATCH_EVENTS};
use crate::tables::id_filter::IdFilter;
use crate::tables::keys::{IndexKey, Span, id_head};
use crate::tables::log::Stored;
use crate::tables::runs::RunKeys;
use crate::work::Step;

/// The events at the positions of their seqs or ids.
pub(crate) type EventBatch<'s> = [Option<Stored<'s>>; READ_BATCH_EVENTS];

/// How much of each record a reader will look at.
#[derive(Clone, Copy)]
pub(crate) enum Extent {
    /// The fixed fields and the first tags.
    Beginning,
    Whole,
}

impl Snapshot<'_> {
    /// The events with up to [`READ_BATCH_EVENTS`] seqs, as far as they are not removed. Their checksums
    /// are not verified. An event that cannot be read is left out and counted: it must not spoil every
    /// answer that meets it.
    pub(crate) fn events(&self, seqs: &[Seq], extent: Extent) -> Result<EventBatch<'_>, ReadError> {
        let mut events = [None; READ_BATCH_EVENTS];
        let Some(values) = self.txn.log_values::<READ_BATCH_EVENTS>(seqs, self.head.last_seq)
        else {
            for (seq, event) in seqs.iter().zip(&mut events) {
                *event = self.unless_damaged(self.stored(*seq))?;
            }
            return Ok(events);
        };
        Step::Read.count(seqs.len());
        // The processor follows a longer record by itself.
        let lines = match extent {
            Extent::Beginning => 4,
            Extent::Whole => 12,
        };
        let mut touched = 0;
        for value in values.iter().flatten().filter(|value| !value.is_empty()) {
            for line in 0..lines {
                touched ^= value[(line * CACHE_LINE_BYTES).min(value.len() - 1)];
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
        let seqs = self.likely_seqs(ids)?;
        // A key and a record for each.
        Step::Read.count(2 * ids.len());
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
                    && seq <= self.ceiling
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

    /// For each id, the seq of one of its keys. No event has the seq 0, which stands for none.
    fn likely_seqs(&self, ids: &[EventId]) -> Result<[Seq; READ_BATCH_EVENTS], ReadError> {
        let mut seqs = [Seq::ZERO; READ_BATCH_EVENTS];
        for run in &self.head.runs {
            for (id, seq) in ids.iter().zip(&mut seqs) {
                *seq = run.keys_of_id(id).first().map_or(*seq, IndexKey::seq);
            }
        }
        for (position, run) in self.runs.runs.iter().enumerate().rev() {
            let mut filter = IdFilter::new(&self.inner.tables, &self.txn, run);
            let mut places = [None; READ_BATCH_EVENTS];
            for ((id, seq), place) in ids.iter().zip(seqs).zip(&mut places) {
                // Clients mostly ask for events that exist, so those that are left are in the last run.
                if seq == Seq::ZERO && (position == 0 || filter.may_contain(id_head(id))?) {
                    *place = Some(RunKeys::on_disk(&self.txn, run.id, &Span::of_id(id))?);
                }
            }
            RunKeys::touch_all(&self.txn, &places);
            for ((id, seq), place) in ids.iter().zip(&mut seqs).zip(places) {
                let span = Span::of_id(id);
                if let Some(place) = place
                    && let Some(piece) = place.pieces(&span)?.next(&span.keys)?
                {
                    *seq = piece.greatest().seq();
                }
            }
        }
        Ok(seqs)
    }
}
