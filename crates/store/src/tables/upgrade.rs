//! Stores of formats before the fifth kept each entry of the index and the timeline in a row of its
//! own. They are moved to a run when the store is opened for writing.
//!
//! Moved entries leave the old tables in the same transaction, so it can be interrupted.

use heed::types::Bytes;
use heed::{CommitOrAbort, Database, RwTxn};
use zeolite_proto::{Seq, Timestamp};

use super::keys::{IndexKey, TimelineEntry};
use super::meta::{self, FORMAT, FORMAT_VERSION, Meta};
use super::runs::{DiskRun, DiskRuns, RunEntry, append};
use super::{Tables, removed, rows};
use crate::error::{OpenError, ReadError};
use crate::limits::UPGRADE_SLICE_ENTRIES;
use crate::tables::env::Env;

/// The first run, which nothing else writes before the upgrade is done.
const RUN: u32 = 1;

type OldTable = Database<'static, Bytes, Bytes>;

pub(super) fn upgrade(env: &Env, tables: &Tables) -> Result<(), OpenError> {
    let txn = env.write_txn()?;
    let old = env.create_databases_and_commit(txn, |opener, txn| {
        let [index, timeline, graveyard] =
            rows::NAMES.map(|name| opener.create_database::<Bytes, Bytes>(txn, Some(name)));
        Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit([index?, timeline?, graveyard?]))
    })?;
    let [index, timeline, graveyard] = old.unwrap_commit();
    let txn = env.read_txn()?;
    let total = index.len(&txn)? + timeline.len(&txn)?;
    drop(txn);
    let mut txn = env.write_txn()?;
    mark_removed(graveyard, tables, &mut txn)?;
    txn.commit()?;
    let mut done = 0;
    while done < total {
        let mut txn = env.write_txn()?;
        let through = Meta::read_of_any_format(tables, &txn)?.indexed_through;
        let moved = match index.is_empty(&txn)? {
            false => move_slice::<IndexKey>(index, tables, &mut txn, through)?,
            true => move_slice::<TimelineEntry>(timeline, tables, &mut txn, through)?,
        };
        txn.commit()?;
        done += moved;
        tracing::info!("moved {done} of {total} entries");
    }
    let mut txn = env.write_txn()?;
    // An estimate of another kind.
    tables.meta.delete(&mut txn, meta::STORED_BYTES.as_bytes())?;
    tables.meta.delete(&mut txn, meta::EXEMPT_BYTES.as_bytes())?;
    tables.meta.put(&mut txn, FORMAT.as_bytes(), &FORMAT_VERSION.to_be_bytes())?;
    Ok(txn.commit()?)
}

/// The graveyard had a row for each removed event whose entries were still there.
fn mark_removed(
    graveyard: OldTable,
    tables: &Tables,
    txn: &mut RwTxn<'_>,
) -> Result<(), ReadError> {
    let rows = graveyard.iter(txn)?.map(|row| tables.log.seq_of(row?.0));
    let seqs = rows.collect::<Result<Vec<Seq>, _>>()?;
    for seq in &seqs {
        removed::mark(tables, txn, *seq)?;
    }
    graveyard.clear(txn)?;
    let mut runs = DiskRuns::read(tables, txn)?;
    runs.removed += seqs.len() as u64;
    Ok(runs.write(tables, txn)?)
}

/// Moves the first entries of a table. Returns their number.
fn move_slice<T: RunEntry>(
    old: OldTable,
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    through: Seq,
) -> Result<u64, ReadError> {
    let (mut entries, mut keys) = (Vec::new(), Vec::new());
    for row in old.iter(txn)?.take(UPGRADE_SLICE_ENTRIES) {
        let (key, value) = row?;
        keys.push(key.to_vec());
        // What is not indexed yet is indexed again. `check` names the events of damaged entries.
        if let Ok(entry) = T::read_from_bytes(&[key, value].concat()[..])
            && entry.seq() <= through
        {
            entries.push(entry);
        }
    }
    for key in &keys {
        old.delete(txn, key)?;
    }
    append(tables, txn, RUN, &entries)?;
    let mut runs = DiskRuns::read(tables, txn)?;
    if runs.runs.is_empty() {
        runs.runs.push(DiskRun { id: RUN, newest: Timestamp(u64::MAX), ..DiskRun::default() });
    }
    *T::count(runs.get_mut(RUN)) += entries.len() as u64;
    runs.write(tables, txn)?;
    Ok(keys.len() as u64)
}
