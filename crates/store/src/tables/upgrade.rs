//! The first step of a format conversion: sets the current format version, and clears an outdated
//! index. The log is unchanged, and [`reindex`](crate::write::reindex) rebuilds the index from it.

pub(crate) mod space_check;

use std::path::Path;

use heed::types::Bytes;
use heed::{CommitOrAbort, RwTxn};
use zeolite_proto::Seq;

use super::env::Env;
use super::meta::{
    self, FORMAT_CONVERTING, FORMAT_VERSION, FORMAT_WITHOUT_CHECKSUMS, FORMAT_WITHOUT_TIMES,
};
use super::runs::DiskRuns;
use super::{Handle, Tables, legacy_index, removed};
use crate::error::{OpenError, ReadError};

/// Starts a format conversion, unless the store already has the current format.
pub(super) fn begin(dir: &Path, env: &Env, tables: &Tables) -> Result<(), OpenError> {
    let txn = env.read_txn()?;
    let found = meta::known_format(*tables.meta, &txn)?;
    if found == FORMAT_VERSION {
        if meta::is_converting(*tables.meta, &txn)? {
            log_conversion_start(dir, FORMAT_CONVERTING);
        }
        return Ok(());
    }
    drop(txn);
    log_conversion_start(dir, found);
    if meta::has_current_index(found) {
        let mut txn = env.write_txn()?;
        tables.meta.put(&mut txn, meta::FORMAT.as_bytes(), &FORMAT_VERSION.to_be_bytes())?;
        return Ok(txn.commit()?);
    }
    let row_tables = if found < FORMAT_WITHOUT_TIMES { Some(row_tables(env)?) } else { None };
    let mut txn = env.write_txn()?;
    if (1..=FORMAT_WITHOUT_CHECKSUMS).contains(&found) {
        let last_seq: [u8; 8] = meta::entry(*tables.meta, &txn, meta::LAST_SEQ)?;
        tables.meta.put(&mut txn, meta::UNCHECKED_THROUGH.as_bytes(), &last_seq)?;
    }
    if let Some(row_tables) = row_tables {
        empty_row_tables(row_tables, tables, &mut txn)?;
    }
    for table in [tables.index_runs, tables.timeline_runs, tables.id_filters, tables.sums] {
        table.clear(&mut txn)?;
    }
    DiskRuns::default().write(tables, &mut txn)?;
    meta::put_seq(tables, &mut txn, meta::INDEXED_THROUGH, Seq::ZERO)?;
    // Deleting this entry forces a rebuild of the `sums` table.
    tables.meta.delete(&mut txn, meta::PRIVATE_KINDS.as_bytes())?;
    tables.meta.put(&mut txn, meta::CONVERTING.as_bytes(), &[])?;
    tables.meta.put(&mut txn, meta::FORMAT.as_bytes(), &FORMAT_VERSION.to_be_bytes())?;
    Ok(txn.commit()?)
}

fn log_conversion_start(dir: &Path, found: u32) {
    let what = match found {
        FORMAT_CONVERTING => "continuing the interrupted conversion of the store".to_owned(),
        found => format!("converting the store from format {found}"),
    };
    tracing::warn!(
        "{what} to format {FORMAT_VERSION}, in {}. Earlier versions cannot open the result. To go \
         back to one, serve a backup; without one, `export` the events with this version, `import` \
         them into a new directory with the earlier one, and copy moderation.json, \
         members.jsonl and relay.key there",
        dir.display()
    );
}

/// Opens the legacy index tables, in the order of [`legacy_index::NAMES`].
fn row_tables(env: &Env) -> Result<[Handle; 3], heed::Error> {
    let opened = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
        let [index, time_index, graveyard] =
            legacy_index::NAMES.map(|name| opener.create_database::<Bytes, Bytes>(txn, Some(name)));
        Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit([index?, time_index?, graveyard?]))
    })?;
    Ok(opened.unwrap_commit())
}

fn empty_row_tables(
    [index, time_index, graveyard]: [Handle; 3],
    tables: &Tables,
    txn: &mut RwTxn<'_>,
) -> Result<(), ReadError> {
    // Move the legacy list of removed events that still have index entries into the bitmap.
    let rows = graveyard.iter(txn)?.map(|row| tables.log.seq_of(row?.0));
    for seq in rows.collect::<Result<Vec<Seq>, _>>()? {
        removed::mark(tables, txn, seq)?;
    }
    for table in [index, time_index, graveyard] {
        table.clear(txn)?;
    }
    Ok(())
}
