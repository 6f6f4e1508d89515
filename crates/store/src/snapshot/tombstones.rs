//! Lookups of tombstones, and of the current version of a replaceable event.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use zeolite_proto::{Address, EventId, EventRef, Kind, PubKey, Seq, Timestamp};

use super::Snapshot;
use crate::deletion::{
    AddressTombstone, Target, Tombstone, Version, can_be_deleted, named_targets, owners,
};
use crate::error::ReadError;
use crate::limits::{ADDRESS_PROBE_KEYS, LEGACY_TOMBSTONE_READS_MAX};
use crate::memtable::run::MemtableEntry;
use crate::op_counters::Step;
use crate::tables::id_filter::IdFilter;
use crate::tables::keys::{AddressKey, IndexKey};
use crate::tables::new_tombstones::{TombstoneKey, tombstone_key};
use crate::tables::runs::RunMerger;

impl Snapshot<'_> {
    /// The tombstone that blocks this event from being stored, if any.
    pub fn tombstone_against(&self, event: EventRef<'_>) -> Result<Option<Tombstone>, ReadError> {
        let version = Version::of(event);
        let is_own_vanish = self.inner.own_urls.is_vanish_addressed_here(event);
        for author in owners(event) {
            if let Some(until) = self.vanished_until(&[author])?
                && (version.time < until || (version.time == until && !is_own_vanish))
            {
                return Ok(Some(Tombstone::Vanish { author, until }));
            }
        }
        if let Some(address) = event.address() {
            let found = self.address_tombstone(&self.inner.keys.address_key(&address), &address)?;
            if let Some(found) = found.filter(|found| found.covers(&version)) {
                return Ok(Some(Tombstone::of_versions(address, found.through)));
            }
        }
        if can_be_deleted(event.kind()) {
            for deleter in owners(event) {
                if self.is_tombstoned(&version.id, &[deleter])? {
                    return Ok(Some(Tombstone::Event { id: version.id, deleter }));
                }
            }
        }
        Ok(None)
    }

    /// Whether one of `deleters`, which are sorted, asked for the deletion of this event.
    pub(crate) fn is_tombstoned(
        &self,
        id: &EventId,
        deleters: &[PubKey],
    ) -> Result<bool, ReadError> {
        Step::Lookup.count(1);
        if self.memtable.new_tombstones().any(|new| has_tombstone(&new.events, id, deleters)) {
            return Ok(true);
        }
        let table = &self.inner.tables.deleted;
        if let [deleter] = deleters {
            // Fast path: nearly all events have one owner, and a point lookup is twice as fast.
            return Ok(table.get(&self.txn, &tombstone_key(id, deleter))?.is_some());
        }
        let found = max_value_for_keys(deleters, |deleter| -> Result<_, ReadError> {
            let key = tombstone_key(id, deleter);
            let entry = table.get_greater_than_or_equal_to(&self.txn, &key)?;
            Ok(entry.and_then(|(key, _)| deleter_of(key, id)))
        })?;
        Ok(found.is_some())
    }

    /// Looks up the tombstone for `address`, whose precomputed table key is `key`.
    pub(crate) fn address_tombstone(
        &self,
        key: &AddressKey,
        address: &Address,
    ) -> Result<Option<AddressTombstone>, ReadError> {
        Step::Lookup.count(1);
        if let Some(found) = self.memtable.new_tombstones().find_map(|new| new.addresses.get(key)) {
            return Ok(Some(*found));
        }
        let table = &self.inner.tables.deleted_address;
        let Some(bytes) = table.get(&self.txn, key)? else { return Ok(None) };
        let found = AddressTombstone::from_bytes(bytes).ok_or_else(|| table.damaged())?;
        if found.is_obsolete {
            self.resolve_legacy_tombstone(found, address)
        } else {
            Ok(Some(found))
        }
    }

    /// Reconstructs the deletion tombstone that a legacy expiry tombstone may have overwritten. If
    /// the author has too many deletion requests to search, returns the legacy one.
    fn resolve_legacy_tombstone(
        &self,
        obsolete: AddressTombstone,
        address: &Address,
    ) -> Result<Option<AddressTombstone>, ReadError> {
        let requests = self.inner.keys.author_kind(&address.author, Kind::DELETION);
        let newest = Timestamp(u64::MAX);
        let (seqs, has_more) = self.newest_seqs(requests, newest, LEGACY_TOMBSTONE_READS_MAX)?;
        let is_named = |target| matches!(target, Target::Address(named) if named == *address);
        for seq in seqs {
            if let Some(request) = self.get(seq)?
                && named_targets(request).any(is_named)
            {
                let through = Version::newest_at(request.created_at());
                return Ok(Some(AddressTombstone { through, is_obsolete: false }));
            }
        }
        Ok(has_more.then_some(obsolete))
    }

    /// The time of the newest request to vanish by one of these keys, which are sorted.
    pub(crate) fn vanished_until(&self, keys: &[PubKey]) -> Result<Option<Timestamp>, ReadError> {
        Step::Lookup.count(1);
        let uncommitted = self.memtable.uncommitted.iter();
        let uncommitted =
            uncommitted.filter_map(|batch| newest_vanish(&batch.vanished, keys)).max();
        let table = &self.inner.tables.vanished;
        if let [key] = keys {
            let committed = table.get(&self.txn, &key.0)?;
            let committed = committed.map(|until| table.time_of(until)).transpose()?;
            return Ok(uncommitted.max(committed));
        }
        let committed = max_value_for_keys(keys, |key| -> Result<_, ReadError> {
            let entry = table.get_greater_than_or_equal_to(&self.txn, &key.0)?;
            let Some((key, until)) = entry else { return Ok(None) };
            let key = key.try_into().map_err(|_| table.damaged())?;
            Ok(Some((PubKey(key), table.time_of(until)?)))
        })?;
        Ok(uncommitted.max(committed))
    }

    /// The newest stored version of an address that `is_live` accepts.
    ///
    /// Removed versions can leave any number of stale keys. After a few, `removed_through` is
    /// called to bound the search: it returns the version up to which all are removed.
    pub(crate) fn newest_version(
        &self,
        address: &Address,
        is_live: impl Fn(Seq, EventRef<'_>) -> bool,
        removed_through: impl Fn() -> Result<Option<Version>, ReadError>,
    ) -> Result<Option<(Seq, EventRef<'_>)>, ReadError> {
        Step::Lookup.count(1);
        let prefix = self.inner.keys.address(address);
        let (tables, mut on_disk) = (&self.inner.tables, Vec::new());
        for run in &self.runs.runs {
            if IdFilter::new(tables, &self.txn, run).may_contain_address(prefix)? {
                on_disk.push(run.id);
            }
        }
        let range = prefix.lower_bound(Timestamp(0))..prefix.above(Timestamp(u64::MAX));
        let in_memtable = self.memtable.runs.iter().map(|run| IndexKey::in_range(run, &range));
        let keys = RunMerger::backward(
            tables,
            &self.txn,
            range.clone(),
            on_disk.into_iter(),
            in_memtable,
        )?;
        let mut least = range.start;
        for (at, key) in keys.into_iter().enumerate() {
            let key = key?;
            Step::Key.count(1);
            if at == ADDRESS_PROBE_KEYS
                && let Some(removed) = removed_through()?
            {
                least = IndexKey::new(prefix, removed.time, &removed.id, Seq::ZERO);
            }
            if key < least {
                break;
            }
            if key.seq() <= self.ceiling
                && let Some(event) = self.get(key.seq())?
                && event.address().as_ref() == Some(address)
                && is_live(key.seq(), event)
            {
                return Ok(Some((key.seq(), event)));
            }
        }
        Ok(None)
    }
}

/// Whether one of `deleters`, which are sorted, asked for the deletion of this event.
pub(crate) fn has_tombstone(
    tombstones: &BTreeSet<TombstoneKey>,
    id: &EventId,
    deleters: &[PubKey],
) -> bool {
    if let [deleter] = deleters {
        return tombstones.contains(&tombstone_key(id, deleter));
    }
    let Ok(found) = max_value_for_keys(deleters, |deleter| {
        let next = tombstones.range(tombstone_key(id, deleter)..).next();
        Ok::<_, Infallible>(next.and_then(|key| deleter_of(key, id)))
    });
    found.is_some()
}

/// Extracts the deleter from a tombstone key, if the key's target is `id`.
fn deleter_of(key: &[u8], id: &EventId) -> Option<(PubKey, ())> {
    let deleter = key.strip_prefix(&id.0)?.try_into().ok()?;
    Some((PubKey(deleter), ()))
}

/// The time of the newest request to vanish by one of these keys, which are sorted.
pub(crate) fn newest_vanish(
    vanished: &BTreeMap<PubKey, Timestamp>,
    keys: &[PubKey],
) -> Option<Timestamp> {
    let Ok(newest) = max_value_for_keys(keys, |key| {
        let next = vanished.range(key..).next();
        Ok::<_, Infallible>(next.map(|(key, until)| (*key, *until)))
    });
    newest
}

/// The greatest value that a table holds for any of the sorted `keys`, found by a leapfrog join.
/// `at_least` seeks to the first row at or after a key, about min(keys, rows) times.
fn max_value_for_keys<T: Ord, E>(
    mut keys: &[PubKey],
    at_least: impl Fn(&PubKey) -> Result<Option<(PubKey, T)>, E>,
) -> Result<Option<T>, E> {
    let mut greatest = None;
    while let Some(key) = keys.first()
        && let Some((found, value)) = at_least(key)?
    {
        Step::Lookup.count(1);
        keys = &keys[keys.partition_point(|key| *key < found)..];
        if let Some(rest) = keys.strip_prefix(&[found]) {
            greatest = greatest.max(Some(value));
            keys = rest;
        }
    }
    Ok(greatest)
}
