//! Measures the size that counts towards `store.events_bytes_max`: committed, non-exempt events.

use std::cell::Cell;

use zeolite_policy::Retention;
use zeolite_proto::Seq;
use zeolite_store::{Exempt, ReadError, Store};

use crate::data_dir::exempt;
use crate::system::clock;

/// The disk has plenty of space if the store can grow by 1/N of its current size.
const FREE_SPACE_DIVISOR: u64 = 3;

pub(crate) struct EvictableSize {
    store: Store,
    retention: Retention,
    exempt: Option<Exempt>,
    /// Cached, because after a rule change each measurement scans the log until the next commit.
    latest: Cell<Option<Measurement>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    seq: Seq,
    stored_bytes: u64,
    bytes: u64,
}

impl EvictableSize {
    pub(crate) fn new(store: &Store, retention: &Retention) -> Self {
        Self {
            store: store.clone(),
            retention: retention.clone(),
            exempt: exempt(retention),
            latest: Cell::default(),
        }
    }

    /// Whether evicted events may return: both the limit and the disk have plenty of space.
    pub(crate) fn has_room(&self) -> Result<bool, ReadError> {
        let bytes = self.bytes()?;
        // A read-only store has no reserve, and does not know its free space.
        let is_disk_tight = self.store.reserve_bytes() > 0
            && (self.store.room_bytes() as u64) < bytes / FREE_SPACE_DIVISOR;
        Ok(!is_disk_tight && !self.retention.upholds_watermark(bytes))
    }

    /// The size of the non-exempt events, or 0 if there is no size limit.
    pub(crate) fn bytes(&self) -> Result<u64, ReadError> {
        let Some(exempt) = &self.exempt else { return Ok(0) };
        let seq = self.store.snapshot()?.committed_seq()?;
        let stored_bytes = self.store.stored_bytes()?;
        let is_current = |it: &Measurement| it.seq == seq && it.stored_bytes == stored_bytes;
        if let Some(latest) = self.latest.get().filter(is_current) {
            return Ok(latest.bytes);
        }
        let bytes = stored_bytes.saturating_sub(self.store.exempt_bytes(exempt)?);
        self.latest.set(Some(Measurement { seq, stored_bytes, bytes }));
        Ok(bytes)
    }

    /// Like [`Self::bytes`], but without the expired and vanished events that await removal, unless
    /// there are too many of them to measure. Reads each of those events.
    pub(crate) fn visible_bytes(&self) -> Result<u64, ReadError> {
        let Some(exempt) = &self.exempt else { return Ok(0) };
        let bytes = self.bytes()?;
        Ok(bytes.saturating_sub(self.store.hidden_bytes(clock::now(), exempt).unwrap_or(0)))
    }
}
