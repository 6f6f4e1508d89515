//! The tombstones that deletions add, on their way to the `deleted` and `deleted_address` tables.

use std::collections::{BTreeMap, BTreeSet};

use heed::RwTxn;
use zeolite_proto::{EventId, PubKey};

use super::Tables;
use super::keys::AddressKey;
use super::tombstone_pins::{Pin, TombstoneRef};
use crate::deletion::AddressTombstone;
use crate::op_counters::Step;

/// A key of the `deleted` table: target, 32 bytes | deleter, 32 bytes.
pub(crate) type TombstoneKey = [u8; 64];

pub(crate) fn tombstone_key(target: &EventId, deleter: &PubKey) -> TombstoneKey {
    let mut key = [0; 64];
    key[..32].copy_from_slice(&target.0);
    key[32..].copy_from_slice(&deleter.0);
    key
}

#[derive(Clone, Default)]
pub(crate) struct NewTombstones {
    pub(crate) events: BTreeSet<TombstoneKey>,
    pub(crate) addresses: BTreeMap<AddressKey, AddressTombstone>,
    /// Links from the provisional tombstones to their deletion requests. The rest are `permanent`.
    pub(crate) pins: Vec<Pin>,
    pub(crate) permanent: Vec<TombstoneRef>,
}

impl NewTombstones {
    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty() && self.addresses.is_empty()
    }

    /// The number of rows that [`Self::write`] adds at most.
    pub(crate) fn rows(&self) -> usize {
        self.events.len() + self.addresses.len() + self.pins.len()
    }

    /// Writing the result has the same effect as writing both in turn.
    pub(crate) fn extend(&mut self, later: &Self) {
        self.events.extend(&later.events);
        self.addresses.extend(&later.addresses);
        self.pins.extend(&later.pins);
        self.permanent.extend(&later.permanent);
    }

    pub(crate) fn write(&self, tables: &Tables, txn: &mut RwTxn<'_>) -> heed::Result<()> {
        Step::Row.count(self.rows());
        for pin in &self.pins {
            pin.insert(tables, txn)?;
        }
        for tombstone in &self.permanent {
            tombstone.make_permanent(tables, txn)?;
        }
        for key in &self.events {
            tables.deleted.put(txn, key, &[])?;
        }
        for (key, tombstone) in &self.addresses {
            tables.deleted_address.put(txn, key, &tombstone.to_bytes())?;
        }
        Ok(())
    }
}
