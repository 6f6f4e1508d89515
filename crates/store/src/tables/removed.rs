//! Which events were removed: one bit for each seq, for the readers of entries without their events.
//!
//! The entries of a removed event stay in the runs on disk until a merge or a sweep. Bits are never
//! taken back, since a seq is never given twice. 8,192 seqs take 1 KiB, and none once all of them
//! are removed.

use heed::{RoTxn, RwTxn};
use rustc_hash::FxHashMap;
use zeolite_proto::Seq;

use super::Tables;
use crate::error::ReadError;

pub(super) const ROW_BYTES: usize = 1_024;
const SEQS_PER_ROW: u64 = 8 * ROW_BYTES as u64;

fn position(seq: Seq) -> (u64, usize, u8) {
    let (row, bit) = (seq.0 / SEQS_PER_ROW, seq.0 % SEQS_PER_ROW);
    (row, (bit / 8) as usize, 1 << (bit % 8))
}

/// Remembers that an event was removed.
pub(crate) fn mark(tables: &Tables, txn: &mut RwTxn<'_>, seq: Seq) -> Result<(), ReadError> {
    let (row, byte, bit) = position(seq);
    let mut bits = [0; ROW_BYTES];
    match tables.removed.get(txn, &row.to_be_bytes())? {
        Some([]) => return Ok(()),
        Some(found) => {
            bits = found.try_into().map_err(|_| tables.removed.damaged())?;
        }
        None => {}
    }
    bits[byte] |= bit;
    let is_full = bits.iter().all(|byte| *byte == 0xff);
    let value = if is_full { &[][..] } else { &bits };
    Ok(tables.removed.put(txn, &row.to_be_bytes(), value)?)
}

/// Which of 8,192 consecutive seqs were removed.
pub struct RemovedBlock<'t> {
    pub number: u64,
    /// Empty if all were.
    pub(crate) bits: &'t [u8],
}

impl RemovedBlock<'_> {
    pub fn number_of(seq: Seq) -> u64 {
        position(seq).0
    }

    pub fn contains(&self, seq: Seq) -> bool {
        let (row, byte, bit) = position(seq);
        row == self.number && self.bits.get(byte).is_none_or(|bits| bits & bit != 0)
    }

    pub fn count(&self) -> u32 {
        let kept =
            self.bits.as_chunks().0.iter().map(|bits| u64::from_ne_bytes(*bits).count_zeros());
        SEQS_PER_ROW as u32 - kept.sum::<u32>()
    }
}

/// The removed events as a transaction has them.
pub(crate) struct Removed<'t> {
    tables: &'t Tables,
    txn: &'t RoTxn<'t>,
    /// The rows that were read.
    rows: FxHashMap<u64, Option<&'t [u8]>>,
}

impl<'t> Removed<'t> {
    pub(crate) fn new(tables: &'t Tables, txn: &'t RoTxn<'t>) -> Self {
        Self { tables, txn, rows: FxHashMap::default() }
    }

    #[inline]
    pub(crate) fn contains(&mut self, seq: Seq) -> Result<bool, ReadError> {
        let row = RemovedBlock::number_of(seq);
        let bits = match self.rows.get(&row) {
            Some(bits) => *bits,
            None => self.read(row)?,
        };
        Ok(bits.is_some_and(|bits| RemovedBlock { number: row, bits }.contains(seq)))
    }

    #[cold]
    fn read(&mut self, row: u64) -> Result<Option<&'t [u8]>, ReadError> {
        let table = &self.tables.removed;
        let bits = if table.exists() { table.get(self.txn, &row.to_be_bytes())? } else { None };
        self.rows.insert(row, bits);
        Ok(bits)
    }
}
