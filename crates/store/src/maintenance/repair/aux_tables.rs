//! Recovers a corrupt store's other tables: tombstones, the archive and the removal bitmap.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::path::Path;

use heed::RwTxn;
use rustc_hash::FxHashMap;
use zeolite_proto::{EventRef, Seq};

use super::RepairError;
use crate::deletion::AddressTombstone;
use crate::error::{OpenError, ReadError, WriterError};
use crate::limits::REPAIR_BATCH_BYTES;
use crate::maintenance::access::ACCESS_META_KEY;
use crate::maintenance::salvage::{LogSalvage, Source};
use crate::options::Options;
use crate::tables::data_file::{TreeRoot, WalkStep};
use crate::tables::env::Env;
use crate::tables::meta::{EXACT_EXPIRATIONS, FORMAT, FORMAT_VERSION, HASH_KEY};
use crate::tables::page::Node;
use crate::tables::removed::RemovedBlock;
use crate::{Store, archive};

pub(super) struct Copied {
    pub(super) archived: u64,
    /// Whether the `vanished` table was recovered completely.
    pub(super) has_all_vanished: bool,
}

/// Creates the new store, copies the rows that cannot be derived from events, and closes it.
pub(super) fn copy_rows(
    source: &Source,
    log: &mut LogSalvage<'_>,
    dir: &Path,
    options: Options,
) -> Result<Copied, RepairError> {
    source.check_format()?;
    let (store, ..) = crate::open(dir, options)?;
    let (env, tables) = (&store.0.env, &store.0.tables);
    if let Some(note) = source.meta_bytes(ACCESS_META_KEY) {
        store.set_access_note(&note).map_err(WriterError::from)?;
    }
    if source.meta_bytes(EXACT_EXPIRATIONS).is_none() {
        let mut txn = env.write_txn().map_err(ReadError::from)?;
        tables.meta.delete(&mut txn, EXACT_EXPIRATIONS.as_bytes()).map_err(ReadError::from)?;
        txn.commit().map_err(ReadError::from)?;
    }
    // `deleted_address` uses keyed hashes, so its rows are useless without the hash key.
    if let Some(hash_key) = source.meta_entry::<16>(HASH_KEY) {
        let mut txn = env.write_txn().map_err(ReadError::from)?;
        tables.meta.put(&mut txn, HASH_KEY.as_bytes(), &hash_key).map_err(ReadError::from)?;
        txn.commit().map_err(ReadError::from)?;
        let table = tables.deleted_address;
        copy_table(source, table.name, env, |txn, node, value| {
            if table.is_well_formed(node.key, value)
                && AddressTombstone::from_bytes(value).is_some()
            {
                table.put(txn, node.key, value)?;
            }
            Ok(())
        })?;
    }
    let mut has_all_vanished = false;
    for table in [tables.deleted, tables.vanished, tables.vanishing, tables.archive_wipes] {
        let found_all_events = copy_table(source, table.name, env, |txn, node, value| {
            if table.is_well_formed(node.key, value) {
                table.put(txn, node.key, value)?;
            }
            Ok(())
        })?;
        has_all_vanished |= found_all_events && table.name == tables.vanished.name;
    }
    let mut txn = env.write_txn().map_err(ReadError::from)?;
    source.journal.changes.tombstones.write(tables, &mut txn).map_err(ReadError::from)?;
    txn.commit().map_err(ReadError::from)?;
    let archived = copy_archive(source, log, &store, &|_| true)?;
    Ok(Copied { archived, has_all_vanished })
}

/// Copies the intact archived events that `store` lacks and `is_wanted` accepts, and counts them.
pub(super) fn copy_archive(
    source: &Source,
    log: &mut LogSalvage<'_>,
    store: &Store,
    is_wanted: &dyn Fn(EventRef<'_>) -> bool,
) -> Result<u64, ReadError> {
    let (env, tables) = (&store.0.env, &store.0.tables);
    let mut archived = 0;
    copy_table(source, tables.archive.name, env, |txn, node, value| {
        if let Some((cause, stored)) = archive::read_value(value)
            && let Ok(event) = stored.verified()
            && event.id().0 == node.key
            && event.check().is_ok()
        {
            log.mark_overflow_known(node);
            if tables.archive.get(txn, node.key)?.is_none() && is_wanted(event) {
                archive::put(tables, txn, cause, event)?;
                archived += 1;
            }
        }
        Ok(())
    })?;
    Ok(archived)
}

/// Passes each readable row to `put`, in size-limited transactions. True if none was lost.
fn copy_table(
    source: &Source,
    name: &str,
    env: &Env,
    mut put: impl FnMut(&mut RwTxn<'_>, &Node<'_>, &[u8]) -> heed::Result<()>,
) -> Result<bool, ReadError> {
    let mut open = None;
    let mut bytes = 0;
    let found_all_events =
        source.for_each_row(source.table(name), |node, value| -> heed::Result<()> {
            let mut txn = open.take().map_or_else(|| env.write_txn(), Ok)?;
            put(&mut txn, node, value)?;
            bytes += node.key.len() + value.len();
            if bytes < REPAIR_BATCH_BYTES {
                open = Some(txn);
                return Ok(());
            }
            bytes = 0;
            txn.commit()
        })?;
    open.map(RwTxn::commit).transpose()?;
    Ok(found_all_events)
}

/// Excludes free pages from the salvage search, since their overflow records belong to removed
/// events. Returns false if the free list could not be read completely.
pub(super) fn exclude_free_pages(source: &Source, log: &mut LogSalvage<'_>) -> bool {
    // An older free list is unusable, because the last commit may have reused its pages.
    let Some(catalog) = source.catalog.as_ref().filter(|_| source.is_current) else { return false };
    let Ok(found_all_events) = source.for_each_row(Some(catalog.commit.free_pages), |node, _| {
        for page in source.file.free_pages_in(node).unwrap_or_default() {
            log.known_pages.insert(page);
        }
        Ok::<_, Infallible>(())
    });
    found_all_events
}

/// The removal bitmap recovered from the corrupt store.
pub(super) struct RemovedSeqs {
    rows: FxHashMap<u64, Vec<u8>>,
    pub(super) found_all_events: bool,
}

impl RemovedSeqs {
    pub(super) fn read(source: &Source) -> Self {
        let mut rows = FxHashMap::default();
        let Ok(found_all_events) = source.for_each_row(source.table("removed"), |node, bits| {
            rows.extend(node.seq().map(|number| (number, bits.to_vec())));
            Ok::<_, Infallible>(())
        });
        Self { rows, found_all_events }
    }

    pub(super) fn contains(&self, seq: Seq) -> bool {
        let number = RemovedBlock::number_of(seq);
        self.rows.get(&number).is_some_and(|bits| RemovedBlock { number, bits }.contains(seq))
    }
}

impl Source {
    /// Fails if a later release wrote the store.
    pub(super) fn check_format(&self) -> Result<(), OpenError> {
        match self.meta_entry(FORMAT).map(u32::from_be_bytes) {
            Some(found) if found > FORMAT_VERSION => {
                Err(OpenError::Format { found, expected: FORMAT_VERSION })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn table(&self, name: &str) -> Option<TreeRoot> {
        self.catalog.as_ref()?.table(name)
    }

    /// The number of rows that these tables had, if that is known.
    pub(super) fn rows_of(&self, names: &[&str]) -> Option<u64> {
        let roots = names.iter().filter_map(|name| self.table(name));
        self.is_current.then(|| roots.fold(0, |sum: u64, root| sum.saturating_add(root.rows)))
    }

    pub(crate) fn meta_entry<const N: usize>(&self, name: &str) -> Option<[u8; N]> {
        self.meta_bytes(name)?.try_into().ok()
    }

    pub(super) fn meta_bytes(&self, name: &str) -> Option<Vec<u8>> {
        let mut found = None;
        let Ok(_is_whole) = self.for_each_row(self.table("meta"), |node, value| {
            if node.key == name.as_bytes() {
                found = Some(value.to_vec());
            }
            Ok::<_, Infallible>(())
        });
        found
    }

    /// Visits the readable rows and their values. Returns true if no row was lost.
    pub(super) fn for_each_row<E>(
        &self,
        root: Option<TreeRoot>,
        mut visit: impl FnMut(&Node<'_>, &[u8]) -> Result<(), E>,
    ) -> Result<bool, E> {
        let Some(root) = root else { return Ok(false) };
        let mut rows = 0;
        let walked = self.file.walk(root, &mut |step| {
            if let WalkStep::Row(node) = step
                && let Some(value) = self.file.value(node)
            {
                rows += 1;
                return visit(node, &value).map_or_else(ControlFlow::Break, ControlFlow::Continue);
            }
            ControlFlow::Continue(())
        });
        match walked {
            ControlFlow::Break(error) => Err(error),
            ControlFlow::Continue(()) => Ok(self.is_current && rows == root.rows),
        }
    }
}
