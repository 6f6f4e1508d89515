//! The exact size of all stored events.
//!
//! Pages tell too little: one that lost half of its records counts whole until it is empty. So
//! every event has a size that follows from its record, and `meta` holds two sums: of all events,
//! and of those that retention never removes. With each stands the state of the log it belongs to.
//! A sum of another state was left behind by a version that did not know it, and is made again.

use heed::{RoTxn, RwTxn};
use zeolite_proto::{EventRef, Seq};

use super::Tables;
use super::meta::{EXEMPT_BYTES, LAST_SEQ, STORED_BYTES};
use super::pins::target_count;
use super::tree::TreeTxn;
use crate::Store;
use crate::error::ReadError;
use crate::limits::{
    INDEX_ENTRY_BYTES, INLINE_RECORD_BYTES_MAX, KEYS_PER_PLAIN_EVENT, LOG_NODE_BYTES, PAGE_BYTES,
    TIMELINE_ENTRY_BYTES_STORED,
};
use crate::options::Exempt;

/// A tombstone and its pin: two rows of 74 bytes, in pages that are about 70 % full.
pub(crate) const DELETION_TARGET_BYTES: u64 = 210;

/// Changes with the formula of [`event_bytes`], so that sums by another formula count as stale.
const FORMULA: &[u8] = &[2];

/// About how many bytes an event takes in a store: its record, its index keys, its timeline entry and,
/// for a deletion request, its tombstones. It assumes pages of 4 KiB in every file, so a size limit
/// keeps the same events on every machine.
pub fn event_bytes(event: EventRef<'_>) -> u64 {
    let keys = KEYS_PER_PLAIN_EVENT + event.letter_tags().count();
    let index = (keys * INDEX_ENTRY_BYTES + TIMELINE_ENTRY_BYTES_STORED) as u64;
    record_bytes(event.record()) + index + target_count(event) * DELETION_TARGET_BYTES
}

/// LMDB gives a record that fills half a page pages of its own.
fn record_bytes(record: &[u8]) -> u64 {
    let bytes = record.len() + LOG_NODE_BYTES;
    let is_inline = bytes <= INLINE_RECORD_BYTES_MAX;
    (if is_inline { bytes } else { bytes.next_multiple_of(PAGE_BYTES) }) as u64
}

/// The sums over some events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredBytes {
    pub(crate) all: u64,
    /// Zero without [`Options::exempt`](crate::Options::exempt).
    pub(crate) exempt: u64,
}

impl StoredBytes {
    pub(crate) fn of(event: EventRef<'_>, exempt: Option<&Exempt>) -> Self {
        Self::charged_to(event, event_bytes(event), exempt)
    }

    pub(crate) fn charged_to(event: EventRef<'_>, bytes: u64, exempt: Option<&Exempt>) -> Self {
        let is_exempt = exempt.is_some_and(|exempt| (exempt.contains)(event));
        Self { all: bytes, exempt: if is_exempt { bytes } else { 0 } }
    }

    /// The same for an entry of the log that may be damaged.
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

    /// Reads the sums, or adds up the log if one is missing: about half a microsecond an event.
    pub(crate) fn load(
        tables: &Tables,
        txn: &TreeTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<Self, ReadError> {
        if let Some(sums) = Self::kept(tables, txn, exempt)? {
            return Ok(sums);
        }
        let mut sums = Self::default();
        for entry in txn.log_after(Seq::ZERO)? {
            let (key, value) = entry?;
            sums.add(Self::of_entry(tables, tables.log.seq_of(key)?, value, exempt));
        }
        Ok(sums)
    }

    /// `None` unless `meta` has both sums for this log and these rules.
    pub(crate) fn kept(
        tables: &Tables,
        txn: &RoTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<Option<Self>, ReadError> {
        Self::kept_by(FORMULA, tables, txn, exempt)
    }

    pub(crate) fn kept_by(
        formula: &[u8],
        tables: &Tables,
        txn: &RoTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<Option<Self>, ReadError> {
        let kept_all = kept(tables, txn, STORED_BYTES, &[], formula)?;
        let kept_exempt = match exempt {
            Some(exempt) => kept(tables, txn, EXEMPT_BYTES, &exempt.rules.to_be_bytes(), formula)?,
            None => Some(0),
        };
        Ok(kept_all.zip(kept_exempt).map(|(all, exempt)| Self { all, exempt }))
    }

    /// Writes the sums of the log as the transaction has it.
    pub(crate) fn write(
        self,
        tables: &Tables,
        txn: &mut RwTxn<'_>,
        exempt: Option<&Exempt>,
    ) -> Result<(), ReadError> {
        let log = log_state(tables, txn)?;
        let all = [&self.all.to_be_bytes()[..], &log, FORMULA].concat();
        tables.meta.put(txn, STORED_BYTES.as_bytes(), &all)?;
        if let Some(Exempt { rules, .. }) = exempt {
            let exempt =
                [&self.exempt.to_be_bytes()[..], &rules.to_be_bytes(), &log, FORMULA].concat();
            tables.meta.put(txn, EXEMPT_BYTES.as_bytes(), &exempt)?;
        }
        Ok(())
    }
}

/// The sum of all events in `meta`, if it is that of this log.
pub(crate) fn kept_sum(tables: &Tables, txn: &RoTxn<'_>) -> Result<Option<u64>, ReadError> {
    kept(tables, txn, STORED_BYTES, &[], FORMULA)
}

/// sum, 8 bytes | rules | state of the log, 16 bytes | formula.
fn kept(
    tables: &Tables,
    txn: &RoTxn<'_>,
    name: &str,
    rules: &[u8],
    formula: &[u8],
) -> Result<Option<u64>, ReadError> {
    // Formats without runs count an event in another way.
    if tables.rows.is_some() {
        return Ok(None);
    }
    let row = tables.meta.get(txn, name.as_bytes())?;
    let Some((sum, source)) = row.and_then(<[u8]>::split_first_chunk) else { return Ok(None) };
    let is_current = source == [rules, &log_state(tables, txn)?, formula].concat();
    Ok(is_current.then_some(u64::from_be_bytes(*sum)))
}

/// Differs between two states of the log: its length, 8 bytes | its last seq, 8 bytes.
fn log_state(tables: &Tables, txn: &RoTxn<'_>) -> Result<[u8; 16], ReadError> {
    let mut state = [0; 16];
    state[..8].copy_from_slice(&tables.log.len(txn)?.to_be_bytes());
    let last_seq = tables.meta.get(txn, LAST_SEQ.as_bytes())?.filter(|seq| seq.len() == 8);
    state[8..].copy_from_slice(last_seq.ok_or_else(|| tables.meta.damaged())?);
    Ok(state)
}

impl Store {
    /// The number of committed events, including expired ones until they are removed.
    pub fn stored_events(&self) -> Result<u64, ReadError> {
        let txn = self.0.read_txn()?;
        Ok(self.0.tables.log.entries(&txn)?)
    }

    /// About how many bytes the committed events take, without free pages and keys that wait to be
    /// purged: the sum of their [`event_bytes`].
    pub fn stored_bytes(&self) -> Result<u64, ReadError> {
        let txn = self.0.read_txn()?;
        Ok(StoredBytes::load(&self.0.tables, &txn, None)?.all)
    }

    /// The bytes of committed events that `exempt` contains. Reads the whole log, unless the store
    /// was last written with the same [`Options::exempt`](crate::Options::exempt).
    pub fn exempt_bytes(&self, exempt: &Exempt) -> Result<u64, ReadError> {
        let txn = self.0.read_txn()?;
        Ok(StoredBytes::load(&self.0.tables, &txn, Some(exempt))?.exempt)
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Timestamp, Verified};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::{Options, open};

    #[test]
    fn sums_that_opening_has_added_up_are_kept_without_a_further_commit() {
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
            assert!(StoredBytes::kept(&store.0.tables, &txn, exempt.as_ref()).unwrap().is_some());
        }
    }
}
