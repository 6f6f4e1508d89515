//! Rebuilds the memtable from the tail of the log whenever the store is opened.
//!
//! Events after `indexed_through` may already be partly indexed on disk. Regenerating their keys is
//! harmless, because readers deduplicate identical keys.

use std::path::Path;
use std::sync::Arc;

use heed::RoTxn;
use zeolite_proto::{EventRef, PubKey, Seq};

use super::Memtable;
use super::journaled::Journaled;
use super::run::Run;
use crate::accumulators;
use crate::deletion::Vanish;
use crate::error::{OpenError, ReadError};
use crate::journal::{self, JOURNAL_FILE, Position};
use crate::limits::RECOVERY_RUN_EVENTS;
use crate::options::Options;
use crate::tables::Tables;
use crate::tables::env::Env;
use crate::tables::keys::KeyBuilder;
use crate::tables::map::Map;
use crate::tables::meta::Meta;
use crate::tables::tree::TreeTxn;

/// How much of the memtable an open builds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Indexing {
    ForWriter,
    ForReader,
    /// Only the log will be read.
    Nothing,
}

/// A memtable that is only good for reading the log.
pub(crate) fn memtable_without_index(
    tables: &Tables,
    txn: &RoTxn<'_>,
    meta: &Meta,
    journaled: Journaled,
) -> Result<Memtable, ReadError> {
    let vanishing = unfinished_vanishes(tables, txn)?;
    Ok(Memtable { vanishing, ..with_journaled(meta, journaled) })
}

/// Opens a transaction, and reads what the journal adds to it.
pub(crate) fn read_with_journal<'e>(
    dir: &Path,
    (env, tables, map): (&'e Env, &'e Tables, &'e Map),
) -> Result<(TreeTxn<'e>, Journaled), OpenError> {
    let open = || {
        let txn = TreeTxn::begin(env, tables, map)?;
        let position = Position::read(tables, &txn)?;
        Ok((txn, position))
    };
    let io = |source| OpenError::Io { path: dir.join(JOURNAL_FILE), source };
    let (txn, tail) = journal::read(dir, open, io)?;
    if let Some(damage) = tail.damage {
        return Err(damage.into());
    }
    let journaled = Journaled::default().with(&tail.changes, tables, &txn)?;
    Ok((txn, journaled))
}

/// A memtable that has nothing but the journal's events.
fn with_journaled(meta: &Meta, journaled: Journaled) -> Memtable {
    let last_seq = journaled.last_seq().unwrap_or(meta.last_seq);
    Memtable { last_seq, journaled: Arc::new(journaled), ..Memtable::default() }
}

/// Indexes the log's tail and the journal's events, logging and skipping corrupt records. A read-only
/// store passes no `options`, and gets no NIP-77 accumulators, because it cannot track the writer's
/// removals.
pub(crate) fn rebuild_memtable(
    tables: &Tables,
    txn: &TreeTxn<'_>,
    keys: &KeyBuilder,
    options: Option<&Options>,
    meta: &Meta,
    journaled: Journaled,
) -> Result<Memtable, OpenError> {
    let mut memtable = with_journaled(meta, journaled);
    let journaled = Arc::clone(&memtable.journaled);
    let mut chunk = Vec::with_capacity(RECOVERY_RUN_EVENTS);
    for entry in txn.log_after(tail_start(tables, meta))? {
        let (key, value) = entry?;
        let Ok(seq) = tables.log.seq_of(key) else {
            tracing::warn!(?key, "the log has a key that is not a sequence number");
            continue;
        };
        memtable.last_seq = memtable.last_seq.max(seq);
        match tables.read_event(seq, value) {
            Ok(stored) => chunk.push((seq, stored.event)),
            Err(error) => {
                tracing::warn!(%seq, %error, "a record in the tail of the log is damaged");
            }
        }
        if chunk.len() == RECOVERY_RUN_EVENTS {
            push_run(keys, &mut chunk, &mut memtable);
        }
    }
    chunk.extend(journaled.events().map(|(seq, event)| (*seq, event.view())));
    push_run(keys, &mut chunk, &mut memtable);
    memtable.vanishing = unfinished_vanishes(tables, txn)?;
    if let Some(options) = options {
        let mut tail = Vec::with_capacity(memtable.events());
        for run in &memtable.runs {
            run.push_additions(keys, &options.private_kinds, |_| false, &mut tail);
        }
        let sums =
            accumulators::table::load(tables, txn, keys, options, meta.indexed_through, tail)?;
        let removed = journaled.sum_removals(tables, txn, options, memtable.last_seq)?;
        memtable.sums = Arc::new(sums.changed_without_splits(&removed));
    }
    Ok(memtable)
}

/// The seq after which events are indexed in the memtable.
pub(crate) fn tail_start(tables: &Tables, meta: &Meta) -> Seq {
    // Scans cannot use the index tables of formats 1 to 4, so index the whole log in memory.
    if tables.rows.is_some() { Seq::ZERO } else { meta.indexed_through }
}

fn push_run(keys: &KeyBuilder, chunk: &mut Vec<(Seq, EventRef<'_>)>, memtable: &mut Memtable) {
    if let Some((last_seq, _)) = chunk.last().copied() {
        memtable.runs.push(Arc::new(Run::new(keys, chunk.drain(..), last_seq)));
    }
}

/// The requests to vanish that were still in progress at the last commit, sorted by author.
pub(crate) fn unfinished_vanishes(
    tables: &Tables,
    txn: &RoTxn<'_>,
) -> Result<Arc<[Vanish]>, ReadError> {
    let mut vanishes = Vec::new();
    for entry in tables.vanishing.iter(txn)? {
        let (key, value) = entry?;
        let author = PubKey(key.try_into().map_err(|_| tables.vanishing.damaged())?);
        vanishes.push(Vanish { author, until: tables.vanishing.time_of(value)? });
    }
    Ok(vanishes.into())
}
