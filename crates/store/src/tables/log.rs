//! The encoding of the log's values: an event record followed by its CRC-32.
//!
//! An event's checksum is verified whenever the event leaves the store, whether for a client, a
//! mirror or an export. A corrupted event is skipped and counted, and is logged once a minute.
//! Events that are read only to be matched, counted or removed are not verified. When building a
//! NIP-77 set, the store instead compares the timestamp and four bytes of the id with the index
//! entry.

use heed::{PutFlags, RoTxn, RwTxn};
use zeolite_proto::{EventRef, Seq};

use super::stored_bytes::StoredBytes;
use super::{Tables, removed, seq_key};
use crate::error::{Damage, ReadError};
use crate::options::Exempt;

const CHECKSUM_BYTES: usize = 4;

/// An event read from disk, whose checksum has not been verified yet.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(crate) event: EventRef<'a>,
    checksum: Option<[u8; CHECKSUM_BYTES]>,
}

impl Tables {
    /// Appends an event to the log. `value` is a reusable scratch buffer.
    pub(crate) fn append_event(
        &self,
        txn: &mut RwTxn<'_>,
        seq: Seq,
        event: EventRef<'_>,
        value: &mut Vec<u8>,
    ) -> Result<(), heed::Error> {
        value.clear();
        push_with_checksum(value, event.record());
        self.log.put_with_flags(txn, PutFlags::APPEND, &seq_key(seq), value)
    }

    /// Deletes an event from the log, and returns its size, or `None` if it wasn't there. Its index
    /// entries remain until a merge or sweep drops them.
    pub(crate) fn remove_event(
        &self,
        txn: &mut RwTxn<'_>,
        seq: Seq,
        exempt: Option<&Exempt>,
    ) -> Result<Option<StoredBytes>, ReadError> {
        let Some(value) = self.log.get(txn, &seq_key(seq))? else { return Ok(None) };
        let bytes = StoredBytes::of_entry(self, seq, value, exempt);
        self.log.delete(txn, &seq_key(seq))?;
        removed::mark(self, txn, seq)?;
        Ok(Some(bytes))
    }

    pub(crate) fn event<'t>(
        &self,
        txn: &'t RoTxn<'_>,
        seq: Seq,
    ) -> Result<Option<Stored<'t>>, ReadError> {
        let value = self.log.get(txn, &seq_key(seq))?;
        let stored = value.map(|value| self.read_event(seq, value)).transpose();
        stored.map_err(|source| ReadError::Damaged { seq, source })
    }

    /// Reads a value of the log.
    pub(crate) fn read_event<'t>(&self, seq: Seq, value: &'t [u8]) -> Result<Stored<'t>, Damage> {
        Stored::read(value, seq > self.unchecked_through)
    }
}

impl<'a> Stored<'a> {
    pub(crate) fn read(value: &'a [u8], has_checksum: bool) -> Result<Self, Damage> {
        let (record, checksum) = match value.split_last_chunk() {
            Some((record, checksum)) if has_checksum => (record, Some(*checksum)),
            _ => (value, None),
        };
        Ok(Self { event: EventRef::new(record)?, checksum })
    }

    /// Verifies the checksum. Every event sent to a client must pass through this.
    #[inline]
    pub(crate) fn verified(self) -> Result<EventRef<'a>, Damage> {
        match self.checksum {
            Some(checksum) if checksum != checksum_of(self.event.record()) => Err(Damage::Checksum),
            _ => Ok(self.event),
        }
    }
}

/// Wraps an uncommitted, in-memory event, which has no checksum.
impl<'a> From<EventRef<'a>> for Stored<'a> {
    fn from(event: EventRef<'a>) -> Self {
        Self { event, checksum: None }
    }
}

/// Appends a record and its checksum.
pub(crate) fn push_with_checksum(value: &mut Vec<u8>, record: &[u8]) {
    value.extend_from_slice(record);
    value.extend_from_slice(&checksum_of(record));
}

fn checksum_of(record: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32fast::hash(record).to_le_bytes()
}
