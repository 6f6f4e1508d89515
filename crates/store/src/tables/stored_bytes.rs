//! Tracks the total size of the stored events.
//!
//! Page counts are too coarse, because a half-empty page still counts in full. Instead, an event's
//! size is computed from its record, and `meta` holds two totals: for all events, and for those
//! exempt from retention. Each total is tagged with the log's state. A mismatch means that an older
//! release wrote to the log without updating the total, which is then recomputed.

use heed::{RoTxn, RwTxn};
use zeolite_proto::{EventRef, Seq};

use super::Tables;
use super::meta::{EXEMPT_BYTES, LAST_SEQ, STORED_BYTES};
use super::tombstone_pins::target_count;
use super::tree::TreeTxn;
use crate::error::ReadError;
use crate::limits::{
    INDEX_ENTRY_BYTES, INLINE_RECORD_BYTES_MAX, KEYS_PER_PLAIN_EVENT, LOG_NODE_BYTES, PAGE_BYTES,
    TIME_ENTRY_DISK_BYTES,
};
use crate::options::Exempt;

/// Size per deletion target: two 74-byte rows (tombstone and pin) in pages about 70 % full.
pub(crate) const DELETION_TARGET_BYTES: u64 = 210;

/// The version of the [`event_bytes`] formula. Changing it invalidates the persisted totals.
const SIZE_FORMULA_VERSION: &[u8] = &[2];

/// About how many bytes an event takes in a store: its record, its index keys, its time index entry and,
/// for a deletion request, its tombstones. It assumes pages of 4 KiB in every file, so a size limit
/// keeps the same events on every machine.
pub fn event_bytes(event: EventRef<'_>) -> u64 {
    let keys = KEYS_PER_PLAIN_EVENT + event.letter_tags().count();
    let index = (keys * INDEX_ENTRY_BYTES + TIME_ENTRY_DISK_BYTES) as u64;
    record_bytes(event.record()) + index + target_count(event) * DELETION_TARGET_BYTES
}

/// A record's size on disk. Above half a page, it occupies whole overflow pages.
fn record_bytes(record: &[u8]) -> u64 {
    let bytes = record.len() + LOG_NODE_BYTES;
    let is_inline = bytes <= INLINE_RECORD_BYTES_MAX;
    (if is_inline { bytes } else { bytes.next_multiple_of(PAGE_BYTES) }) as u64
}

/// The total size of a set of events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredBytes {
    pub(crate) all: u64,
    /// The part that is exempt from retention under [`Options::exempt`](crate::Options::exempt).
    pub(crate) exempt: u64,
}

impl StoredBytes {
    pub(crate) fn of(event: EventRef<'_>, exempt: Option<&Exempt>) -> Self {
        let bytes = event_bytes(event);
        let is_exempt = exempt.is_some_and(|exempt| (exempt.contains)(event));
        Self { all: bytes, exempt: if is_exempt { bytes } else { 0 } }
    }

    /// The size of a raw log value, which may be corrupt.
    pub(crate) fn of_entry(
        tables: &Tables,
        seq: Seq,
        value: &[u8],
        exempt: Option<&Exempt>,
    ) -> Self {
        match tables.read_event(seq, value) {
            Ok(stored) => Self::of(stored.event, exempt),
            Err(_) => Self { all: record_bytes(value), exempt: 0 },
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.all += other.all;
        self.exempt += other.exempt;
    }

    pub(crate) fn subtract(&mut self, other: Self) {
        self.all = self.all.saturating_sub(other.all);
        self.exempt = self.exempt.saturating_sub(other.exempt);
    }

    /// Reads the persisted totals, or recomputes them from the log at about 0.5 us per event.
    pub(crate) fn load(
        tables: &Tables,
        txn: &TreeTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<Self, ReadError> {
        if let Some(sums) = Self::persisted(tables, txn, exempt)? {
            return Ok(sums);
        }
        let mut sums = Self::default();
        for entry in txn.log_after(Seq::ZERO)? {
            let (key, value) = entry?;
            sums.add(Self::of_entry(tables, tables.log.seq_of(key)?, value, exempt));
        }
        Ok(sums)
    }

    /// The persisted totals. `None` unless both match the current log and exemption rules.
    pub(crate) fn persisted(
        tables: &Tables,
        txn: &RoTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<Option<Self>, ReadError> {
        let kept_all = persisted_total(tables, txn)?;
        let kept_exempt = match exempt {
            Some(exempt) => persisted(tables, txn, EXEMPT_BYTES, &exempt.rules.to_be_bytes())?,
            None => Some(0),
        };
        Ok(kept_all.zip(kept_exempt).map(|(all, exempt)| Self { all, exempt }))
    }

    /// Persists the totals, tagged with the log's state in this transaction.
    pub(crate) fn write(
        self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<(), ReadError> {
        let log = log_state(tables, txn)?;
        let all = [&self.all.to_be_bytes()[..], &log, SIZE_FORMULA_VERSION].concat();
        tables.meta.put(txn, STORED_BYTES.as_bytes(), &all)?;
        if let Some(Exempt { rules, .. }) = exempt {
            let exempt =
                [&self.exempt.to_be_bytes()[..], &rules.to_be_bytes(), &log, SIZE_FORMULA_VERSION]
                    .concat();
            tables.meta.put(txn, EXEMPT_BYTES.as_bytes(), &exempt)?;
        }
        Ok(())
    }
}

/// The persisted size of all events. `None` if it is missing or out of date.
pub(crate) fn persisted_total(tables: &Tables, txn: &RoTxn<'_>) -> Result<Option<u64>, ReadError> {
    persisted(tables, txn, STORED_BYTES, &[])
}

/// Reads a total if it is current. Layout: total, 8 bytes | rules | log state, 16 bytes | formula.
fn persisted(
    tables: &Tables,
    txn: &RoTxn<'_>,
    name: &str,
    rules: &[u8],
) -> Result<Option<u64>, ReadError> {
    let row = tables.meta.get(txn, name.as_bytes())?;
    let Some((sum, source)) = row.and_then(<[u8]>::split_first_chunk) else { return Ok(None) };
    let is_current = source == [rules, &log_state(tables, txn)?, SIZE_FORMULA_VERSION].concat();
    Ok(is_current.then_some(u64::from_be_bytes(*sum)))
}

/// A tag that changes whenever the log does: its length, 8 bytes | its last seq, 8 bytes.
fn log_state(tables: &Tables, txn: &RoTxn<'_>) -> Result<[u8; 16], ReadError> {
    let mut state = [0; 16];
    state[..8].copy_from_slice(&tables.log.len(txn)?.to_be_bytes());
    let last_seq = tables.meta.get(txn, LAST_SEQ.as_bytes())?.filter(|seq| seq.len() == 8);
    state[8..].copy_from_slice(last_seq.ok_or_else(|| tables.meta.damaged())?);
    Ok(state)
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Timestamp, Verified};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::{Options, open};

    #[test]
    fn size_totals_recomputed_on_open_are_persisted_immediately() {
        let dir = tempfile::tempdir().unwrap();
        let (_, mut admitter, mut committer) = open(dir.path(), Options::default()).unwrap();
        let event = EventParser::new().parse(&Factory::unsigned(1).draft(0).json()).unwrap();
        let admitted = admitter.admit(vec![Verified::trusted(event)], Timestamp(0)).unwrap();
        committer.commit(vec![admitted.pending]).unwrap();
        drop((admitter, committer));
        for rules in [1, 2] {
            let exempt = Some(Exempt { rules, contains: std::sync::Arc::new(|_| true) });
            let options = Options { exempt: exempt.clone(), ..Options::default() };
            let (store, ..) = open(dir.path(), options).unwrap();
            let txn = store.0.read_txn().unwrap();
            assert!(
                StoredBytes::persisted(&store.0.tables, &txn, exempt.as_ref()).unwrap().is_some()
            );
        }
    }
}
