//! Pins: the rows of `deleted` that tie a tombstone to the deletion requests that asked for it.
//!
//! A tombstone that removed no stored event is provisional. It has one pin for each request that names
//! it, and is dropped with the last one. A tombstone without pins is permanent.
//!
//! ```text
//! | start of the tombstone's key 44 | marker 6 | start of the request's id 14 |
//! ```
//!
//! Releases that predate pins read one as a harmless tombstone by a public key that nobody holds.

use std::ops::Bound;

use heed::RwTxn;
use zeolite_proto::{EventId, EventRef, Kind};

use super::keys::AddressKey;
use super::{Table, Tables};

/// The tombstone key prefix in a pin: id + 12 deleter bytes, or kind + author + 10 hash bytes.
const TOMBSTONE_PREFIX_BYTES: usize = 44;

const PREFIX_AND_MARKER_BYTES: usize = 50;
const EVENT_MARKER: &[u8; 6] = b"\0pin:e";
const ADDRESS_MARKER: &[u8; 6] = b"\0pin:a";

/// The first bytes of a deletion request's id: as many as the id index stores.
pub(crate) type RequestPrefix = [u8; 14];

pub(crate) fn request_prefix(id: &EventId) -> RequestPrefix {
    *id.0.first_chunk().expect("an id has 32 bytes")
}

/// Zero-pads an id prefix, so that it can be looked up in the id index.
pub(crate) fn padded_id(prefix: &RequestPrefix) -> EventId {
    let mut id = EventId([0; 32]);
    id.0[..prefix.len()].copy_from_slice(prefix);
    id
}

/// The number of `e` and `a` tags in a deletion request, which bounds its pins. 0 for other kinds.
pub(crate) fn target_count(event: EventRef<'_>) -> u64 {
    if event.kind() != Kind::DELETION {
        return 0;
    }
    event.letter_tags().filter(|(letter, _)| matches!(letter, b'e' | b'a')).count() as u64
}

/// Upper bounds on the number of tombstone pins whose deletion requests were removed, by cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OrphanedPins {
    /// Pins whose requests were evicted, or removed by an operator.
    pub(crate) removed: u64,
    pub(crate) vanished: u64,
}

impl OrphanedPins {
    /// Encodes both counts as big-endian `u64`s.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        [self.removed.to_be_bytes(), self.vanished.to_be_bytes()].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (removed, vanished) = bytes.split_first_chunk()?;
        let vanished = u64::from_be_bytes(vanished.try_into().ok()?);
        Some(Self { removed: u64::from_be_bytes(*removed), vanished })
    }
}

/// Identifies a tombstone. All of its pins start with these bytes.
#[derive(Clone, Copy)]
pub(crate) struct TombstoneRef(pub(crate) [u8; PREFIX_AND_MARKER_BYTES]);

impl TombstoneRef {
    pub(crate) fn of_event(key: &[u8; 64]) -> Self {
        Self::new(key, EVENT_MARKER)
    }

    pub(crate) fn of_address(key: &AddressKey) -> Self {
        Self::new(key, ADDRESS_MARKER)
    }

    fn new(key: &[u8], marker: &[u8]) -> Self {
        let mut bytes = [0; PREFIX_AND_MARKER_BYTES];
        bytes[..TOMBSTONE_PREFIX_BYTES].copy_from_slice(&key[..TOMBSTONE_PREFIX_BYTES]);
        bytes[TOMBSTONE_PREFIX_BYTES..].copy_from_slice(marker);
        Self(bytes)
    }

    fn stem(&self) -> &[u8] {
        &self.0[..TOMBSTONE_PREFIX_BYTES]
    }

    fn table(&self, tables: &Tables) -> Table {
        if self.0.ends_with(ADDRESS_MARKER) { tables.deleted_address } else { tables.deleted }
    }

    fn is_pinned(&self, tables: &Tables, txn: &RwTxn<'_>) -> heed::Result<bool> {
        has_prefix(tables.deleted, txn, &self.0)
    }

    pub(crate) fn make_permanent(&self, tables: &Tables, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        delete_prefix(tables.deleted, txn, &self.0)
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Pin {
    pub(crate) tombstone: TombstoneRef,
    pub(crate) request: RequestPrefix,
}

impl Pin {
    /// Parses a key of the `deleted` table. `None` if it is a tombstone rather than a pin.
    pub(crate) fn from_key(key: &[u8]) -> Option<Self> {
        let (tombstone, request) = key.split_first_chunk::<PREFIX_AND_MARKER_BYTES>()?;
        if !tombstone.ends_with(EVENT_MARKER) && !tombstone.ends_with(ADDRESS_MARKER) {
            return None;
        }
        Some(Self { tombstone: TombstoneRef(*tombstone), request: request.try_into().ok()? })
    }

    pub(crate) fn key(&self) -> Vec<u8> {
        [&self.tombstone.0[..], &self.request].concat()
    }

    /// Writes the pin, unless its tombstone is permanent. Call this before writing the tombstone.
    pub(crate) fn insert(&self, tables: &Tables, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        let tombstone = &self.tombstone;
        let exists = has_prefix(tombstone.table(tables), txn, tombstone.stem())?;
        if exists && !tombstone.is_pinned(tables, txn)? {
            return Ok(());
        }
        tables.deleted.put(txn, &self.key(), &[])
    }

    /// Also removes the tombstone if this was its last pin.
    pub(crate) fn remove(&self, tables: &Tables, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        let tombstone = &self.tombstone;
        // If the pin is gone, its tombstone may have become permanent meanwhile.
        if tables.deleted.delete(txn, &self.key())? && !tombstone.is_pinned(tables, txn)? {
            delete_prefix(tombstone.table(tables), txn, tombstone.stem())?;
        }
        Ok(())
    }
}

fn has_prefix(table: Table, txn: &RwTxn<'_>, prefix: &[u8]) -> heed::Result<bool> {
    let next = table.get_greater_than_or_equal_to(txn, prefix)?;
    Ok(next.is_some_and(|(key, _)| key.starts_with(prefix)))
}

fn delete_prefix(table: Table, txn: &mut RwTxn<'_>, prefix: &[u8]) -> heed::Result<()> {
    let mut last = [u8::MAX; 64];
    last[..prefix.len()].copy_from_slice(prefix);
    table.delete_range(txn, &(Bound::Included(prefix), Bound::Included(&last[..]))).map(drop)
}
