//! Adds everything readable in one store to another: its tombstones, its events and its archive.
//!
//! Events pass the normal admission rules, so the deletions of both stores apply to the events of
//! both. The source may be corrupt, and is left unchanged.

use std::ops::ControlFlow;

use rustc_hash::FxHashMap;
use zeolite_proto::{Address, EventId, EventRef, Kind, PubKey, Seq, Timestamp};

use super::aux_tables::copy_archive;
use super::{EventLoader, RepairError, RepairSource, search_lost_events};
use crate::deletion::{AddressTombstone, Tombstone, recipients};
use crate::error::WriterError;
use crate::maintenance::salvage::{LogSalvage, Source};
use crate::options::SliceBudget;
use crate::tables::keys::AddressKey;
use crate::tables::tombstone_pins::Pin;
use crate::write::backlog::Removal;
use crate::{Store, Writer};

/// How many tombstones are imported at a time, to bound the memory.
const TOMBSTONE_BATCH_MAX: usize = 16_384;

/// What became of the source's events in a merge.
#[derive(Clone, Copy, Debug, Default)]
pub struct MergeReport {
    /// Events that the target did not have, and now has.
    pub added: u64,
    /// Events that the caller's predicate left out.
    pub unwanted: u64,
    /// Events that have been deleted by their authors or replaced, or have expired.
    pub outdated: u64,
    /// Whether every event of the source was readable.
    pub is_complete: bool,
}

impl RepairSource {
    /// Merges this store into `target`, which `writer` writes to. `progress` receives the number of
    /// events read so far. After an error, the target has only a part of the source.
    pub fn merge_into(
        &self,
        target: &Store,
        writer: &mut Writer,
        is_wanted: &dyn Fn(EventRef<'_>) -> bool,
        now: Timestamp,
        progress: &mut dyn FnMut(u64),
    ) -> Result<MergeReport, RepairError> {
        let source = &self.source;
        source.check_format()?;
        let mut importer = TombstoneImporter { target, writer, now, batch: Vec::new() };
        importer.import_keyed_by_id_or_author(source)?;
        importer.import_keyed_by_address(self)?;
        importer.commit()?;

        let mut log = LogSalvage::new(source);
        copy_archive(source, &mut log, target, &|event| {
            let mut owners: Vec<PubKey> = recipients(event).chain([event.pubkey()]).collect();
            owners.sort_unstable();
            let vanished = target.snapshot().and_then(|it| it.vanished_until(&owners));
            is_wanted(event) && vanished.is_ok_and(|until| until < Some(event.created_at()))
        })?;

        let mut loader = EventLoader::new(writer, now, Vec::new());
        let (mut read, mut unwanted) = (0, 0);
        let mut push = |event: EventRef<'_>| {
            read += 1;
            progress(read);
            if is_wanted(event) {
                return loader.push(event);
            }
            unwanted += 1;
            ControlFlow::Continue(())
        };
        if let ControlFlow::Break(error) = log.walk(&mut |_, event| push(event)) {
            return Err(error.into());
        }
        search_lost_events(source, &mut log, &mut push)?;
        loader.insert()?;
        Ok(MergeReport {
            added: loader.stored,
            unwanted,
            outdated: loader.outdated,
            is_complete: self.events().is_some_and(|events| events <= read),
        })
    }
}

/// Imports the tombstones that the target lacks, which removes the events that they cover. Their
/// deletion requests alone would not do, since an operator or retention may have removed those.
struct TombstoneImporter<'a> {
    target: &'a Store,
    writer: &'a mut Writer,
    now: Timestamp,
    batch: Vec<Tombstone>,
}

impl TombstoneImporter<'_> {
    fn import_keyed_by_id_or_author(&mut self, source: &Source) -> Result<(), WriterError> {
        let mut import = |key: &[u8]| -> Result<(), WriterError> {
            let Some((id, deleter)) = key.split_first_chunk() else { return Ok(()) };
            let Ok(deleter) = deleter.try_into().map(PubKey) else { return Ok(()) };
            let id = EventId(*id);
            if Pin::from_key(key).is_some()
                || self.target.snapshot()?.is_tombstoned(&id, &[deleter])?
            {
                return Ok(());
            }
            self.push(Tombstone::Event { id, deleter })
        };
        source.for_each_row(source.table("deleted"), |node, _| import(node.key))?;
        source.journal.changes.tombstones.events.iter().try_for_each(|key| import(key))?;
        source.for_each_row(source.table("vanished"), |node, until| {
            let (Ok(author), Ok(until)) = (node.key.try_into(), until.try_into()) else {
                return Ok(());
            };
            let until = Timestamp(u64::from_be_bytes(until));
            self.push(Tombstone::Vanish { author: PubKey(author), until })
        })?;
        Ok(())
    }

    /// These rows have only a keyed hash of the `d` tag. So a row is imported if the tag is empty,
    /// or if the target has an event that reveals it.
    fn import_keyed_by_address(&mut self, from: &RepairSource) -> Result<(), WriterError> {
        let (source, Some(keys)) = (&from.source, from.keys()) else { return Ok(()) };
        let mut unresolved: FxHashMap<AddressKey, AddressTombstone> = FxHashMap::default();
        let mut import =
            |key: AddressKey, tombstone: AddressTombstone| match address_without_tag(&key)
                .filter(|address| keys.address_key(address) == key)
            {
                Some(address) => self.push(Tombstone::of_versions(address, tombstone.through)),
                None => {
                    unresolved.insert(key, tombstone);
                    Ok(())
                }
            };
        source.for_each_row(source.table("deleted_address"), |node, value| {
            let tombstone = AddressTombstone::from_bytes(value).filter(|it| !it.is_obsolete);
            let (Ok(key), Some(tombstone)) = (node.key.try_into(), tombstone) else {
                return Ok(());
            };
            import(key, tombstone)
        })?;
        for (key, tombstone) in &source.journal.changes.tombstones.addresses {
            import(*key, *tombstone)?;
        }
        if !unresolved.is_empty() {
            let (through, budget) = (self.target.last_seq(), SliceBudget::UNLIMITED);
            self.target.read_log(Seq::ZERO, through, budget, &mut |_, event| {
                if let Some(address) = event.address()
                    && let Some(tombstone) = unresolved.get(&keys.address_key(&address))
                {
                    self.batch.push(Tombstone::of_versions(address, tombstone.through));
                }
                true
            })?;
        }
        Ok(())
    }

    fn push(&mut self, tombstone: Tombstone) -> Result<(), WriterError> {
        self.batch.push(tombstone);
        if self.batch.len() < TOMBSTONE_BATCH_MAX { Ok(()) } else { self.commit() }
    }

    fn commit(&mut self) -> Result<(), WriterError> {
        self.writer.remove(Removal::Tombstones(std::mem::take(&mut self.batch), self.now))?;
        // A full store drops tombstones instead of failing.
        if self.target.is_full() { Err(WriterError::Full) } else { Ok(()) }
    }
}

fn address_without_tag(key: &AddressKey) -> Option<Address> {
    let (kind, rest) = key.split_first_chunk()?;
    let (kind, author) = (Kind(u16::from_be_bytes(*kind)), PubKey(*rest.first_chunk()?));
    Some(Address { kind, author, d: Box::default() })
}
