//! The `meta` table: the format version, the hash key, and the last stored and indexed seqs.

use heed::types::Bytes;
use heed::{Database, RoTxn, RwTxn};
use zeolite_proto::{Kind, Seq};

use super::Tables;
use crate::error::{OpenError, ReadError};

/// The format that this version writes.
pub const FORMAT_VERSION: u32 = 10;

/// The last format without checksums.
pub(super) const FORMAT_WITHOUT_CHECKSUMS: u32 = 3;

/// The last format that did not record each run's newest timestamp.
pub(super) const FORMAT_WITHOUT_TIMES: u32 = 5;

/// The last format whose index keys had no kind class or payload.
pub(super) const FORMAT_WITHOUT_CLASSES: u32 = 8;

/// Whether a store in this format has the current index, so that converting it rebuilds nothing.
pub(super) fn has_current_index(format: u32) -> bool {
    format > FORMAT_WITHOUT_CLASSES
}

/// The pseudo-version reported during an unfinished format conversion. Older releases also wrote it
/// to disk while converting formats 1 to 4.
pub(super) const FORMAT_CONVERTING: u32 = 0;

// The keys of the `meta` table.

/// The format, 4 bytes.
pub(crate) const FORMAT: &str = "format";
/// An empty marker that is present until a format conversion has rebuilt the index.
pub(crate) const CONVERTING: &str = "converting";
/// An empty marker that is present if the index lists every event that expires.
pub(crate) const EXACT_EXPIRATIONS: &str = "exact_expirations";
/// The secret SipHash key for index prefixes, 16 bytes.
pub(crate) const HASH_KEY: &str = "hash_key";
/// The seq up to which all events are indexed on disk, 8 bytes.
pub(crate) const INDEXED_THROUGH: &str = "indexed_through";
/// The id of the [journal](crate::journal), 8 bytes. Without it, the data file is complete by itself.
pub(crate) const JOURNAL: &str = "journal";
/// The kinds that the `sums` table counts as private, 2 bytes each.
pub(crate) const PRIVATE_KINDS: &str = "gated_kinds";
/// The highest seq ever given to an event in the log, 8 bytes.
pub(crate) const LAST_SEQ: &str = "last_seq";
/// See [`DiskRuns`](super::runs::DiskRuns).
pub(crate) const RUNS: &str = "runs";
/// The seq up to which records have no checksum, 8 bytes.
pub(crate) const UNCHECKED_THROUGH: &str = "unchecked_through";
/// See [`stored_bytes`](super::stored_bytes).
pub(crate) const STORED_BYTES: &str = "stored_bytes";
/// See [`stored_bytes`](super::stored_bytes).
pub(crate) const EXEMPT_BYTES: &str = "exempt_bytes";

/// Initialises the `meta` table of a new store.
pub(super) fn create(
    table: Database<'_, Bytes, Bytes>,
    txn: &mut RwTxn<'_>,
) -> Result<(), OpenError> {
    table.put(txn, FORMAT.as_bytes(), &FORMAT_VERSION.to_be_bytes())?;
    table.put(txn, EXACT_EXPIRATIONS.as_bytes(), &[])?;
    let mut hash_key = [0; 16];
    getrandom::fill(&mut hash_key).map_err(OpenError::Random)?;
    table.put(txn, HASH_KEY.as_bytes(), &hash_key)?;
    for name in [INDEXED_THROUGH, LAST_SEQ, UNCHECKED_THROUGH] {
        table.put(txn, name.as_bytes(), &Seq::ZERO.0.to_be_bytes())?;
    }
    Ok(())
}

pub(crate) fn is_converting(
    table: Database<'_, Bytes, Bytes>,
    txn: &RoTxn<'_>,
) -> Result<bool, heed::Error> {
    Ok(table.get(txn, CONVERTING.as_bytes())?.is_some())
}

pub(super) fn format(table: Database<'_, Bytes, Bytes>, txn: &RoTxn<'_>) -> Result<u32, OpenError> {
    entry(table, txn, FORMAT).map(u32::from_be_bytes)
}

/// Reads the format version, and fails if it is newer than this release supports.
pub(super) fn known_format(
    table: Database<'_, Bytes, Bytes>,
    txn: &RoTxn<'_>,
) -> Result<u32, OpenError> {
    match format(table, txn)? {
        found @ ..=FORMAT_VERSION => Ok(found),
        found => Err(OpenError::Format { found, expected: FORMAT_VERSION }),
    }
}

pub(crate) fn entry<const N: usize>(
    table: Database<'_, Bytes, Bytes>,
    txn: &RoTxn<'_>,
    name: &'static str,
) -> Result<[u8; N], OpenError> {
    let bytes = table.get(txn, name.as_bytes())?;
    bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(OpenError::DamagedMeta(name))
}

/// The entries that every store has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Meta {
    pub(crate) hash_key: [u8; 16],
    pub(crate) indexed_through: Seq,
    pub(crate) last_seq: Seq,
    pub(crate) unchecked_through: Seq,
}

impl Meta {
    pub(crate) fn read(tables: &Tables, txn: &RoTxn<'_>) -> Result<Self, OpenError> {
        // A writer may have converted the store since a reader opened it.
        let found = format(*tables.meta, txn)?;
        if found != tables.format {
            return Err(OpenError::Format { found, expected: tables.format });
        }
        Self::read_of_any_format(tables, txn)
    }

    pub(crate) fn read_of_any_format(tables: &Tables, txn: &RoTxn<'_>) -> Result<Self, OpenError> {
        let seq = |name| entry(*tables.meta, txn, name).map(|bytes| Seq(u64::from_be_bytes(bytes)));
        Ok(Self {
            hash_key: entry(*tables.meta, txn, HASH_KEY)?,
            indexed_through: seq(INDEXED_THROUGH)?,
            last_seq: seq(LAST_SEQ)?,
            unchecked_through: match tables.format {
                1..=FORMAT_WITHOUT_CHECKSUMS => Seq(u64::MAX),
                _ => seq(UNCHECKED_THROUGH)?,
            },
        })
    }
}

/// Whether the `sums` table has been built. Format 1 did not have it.
pub(crate) fn has_sums(tables: &Tables, txn: &RoTxn<'_>) -> Result<bool, heed::Error> {
    Ok(tables.meta.get(txn, PRIVATE_KINDS.as_bytes())?.is_some())
}

/// The kinds that the `sums` table counts as private.
pub(crate) fn private_kinds(tables: &Tables, txn: &RoTxn<'_>) -> Result<Vec<Kind>, ReadError> {
    let bytes = tables.meta.get(txn, PRIVATE_KINDS.as_bytes())?.unwrap_or_default();
    decode_kinds(bytes).ok_or_else(|| tables.meta.damaged())
}

/// Reads the value of [`PRIVATE_KINDS`]; `None` if it is corrupt.
pub(crate) fn decode_kinds(bytes: &[u8]) -> Option<Vec<Kind>> {
    let (kinds, []) = bytes.as_chunks() else { return None };
    Some(kinds.iter().map(|kind| Kind(u16::from_be_bytes(*kind))).collect())
}

pub(crate) fn put_seq(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    name: &str,
    seq: Seq,
) -> Result<(), heed::Error> {
    tables.meta.put(txn, name.as_bytes(), &seq.0.to_be_bytes())
}
