//! The removal bitmap: one bit per seq, to recognise stale index entries without reading the log.
//!
//! A removed event's entries stay on disk until a merge or sweep. Bits are never cleared, because
//! seqs are not reused. A row covers 8,192 seqs in 1 KiB, and is stored empty once all bits are
//! set.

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

/// Sets the event's bit in the removal bitmap.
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
    /// One bit per seq, or empty if all were removed.
    pub(crate) bits: &'t [u8],
}

impl RemovedBlock<'_> {
    /// The number of the block that covers `seq`.
    pub fn number_of(seq: Seq) -> u64 {
        position(seq).0
    }

    /// Whether `seq` belongs to this block and was removed.
    pub fn contains(&self, seq: Seq) -> bool {
        let (row, byte, bit) = position(seq);
        row == self.number && self.bits.get(byte).is_none_or(|bits| bits & bit != 0)
    }

    /// The number of removed seqs in this block.
    pub fn count(&self) -> u32 {
        let kept =
            self.bits.as_chunks().0.iter().map(|bits| u64::from_ne_bytes(*bits).count_zeros());
        SEQS_PER_ROW as u32 - kept.sum::<u32>()
    }
}

/// Reads the removal bitmap within a transaction.
pub(crate) struct Removed<'t> {
    tables: &'t Tables,
    txn: &'t RoTxn<'t>,
    /// A cache of the rows read so far, by row number.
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

/// [`Vec::retain`] with a condition that can fail. After an error, `entries` must be discarded.
#[inline]
pub(crate) fn retain<T: Copy>(
    entries: &mut Vec<T>,
    mut is_kept: impl FnMut(&T) -> Result<bool, ReadError>,
) -> Result<(), ReadError> {
    let mut kept = 0;
    for at in 0..entries.len() {
        entries[kept] = entries[at];
        kept += usize::from(is_kept(&entries[at])?);
    }
    entries.truncate(kept);
    Ok(())
}
