//! Rebuilding the head from the tail of the log, on every opening.
//!
//! Events after `indexed_through` may or may not be in LMDB's indexes. Their keys are made again;
//! those that are there already are the same keys.

use std::sync::Arc;

use heed::RoTxn;
use zeolite_proto::{EventRef, PubKey, Seq};

use super::Head;
use super::run::Run;
use crate::deletion::Vanish;
use crate::error::{OpenError, ReadError};
use crate::limits::RECOVERY_RUN_EVENTS;
use crate::options::Options;
use crate::sums;
use crate::tables::Tables;
use crate::tables::keys::KeyMaker;
use crate::tables::meta::Meta;
use crate::tables::tree::TreeTxn;

/// Damaged records in the tail are logged and not shown. Without options, for readers beside a
/// writer, the head has no sums: they could not follow what is removed.
pub(crate) fn rebuild_head(
    tables: &Tables,
    txn: &TreeTxn<'_>,
    keys: &KeyMaker,
    options: Option<&Options>,
    meta: &Meta,
) -> Result<Head, OpenError> {
    let mut head = Head { last_seq: meta.last_seq, ..Head::default() };
    let mut chunk = Vec::with_capacity(RECOVERY_RUN_EVENTS);
    for entry in txn.log_after(tail_start(tables, meta))? {
        let (key, value) = entry?;
        let Ok(seq) = tables.log.seq_of(key) else {
            tracing::warn!(?key, "the log has a key that is not a sequence number");
            continue;
        };
        head.last_seq = head.last_seq.max(seq);
        match tables.read_event(seq, value) {
            Ok(stored) => chunk.push((seq, stored.event)),
            Err(error) => {
                tracing::warn!(%seq, %error, "a record in the tail of the log is damaged");
            }
        }
        if chunk.len() == RECOVERY_RUN_EVENTS {
            push_run(keys, &mut chunk, &mut head);
        }
    }
    push_run(keys, &mut chunk, &mut head);
    head.vanishing = unfinished_vanishes(tables, txn)?;
    if let Some(options) = options {
        let mut tail = Vec::with_capacity(head.events());
        for run in &head.runs {
            run.push_additions(keys, &options.private_kinds, |_| false, &mut tail);
        }
        let sums = sums::table::load(tables, txn, keys, options, meta.indexed_through, tail)?;
        head.sums = Arc::new(sums);
    }
    Ok(head)
}

/// The head holds the keys of the events above this seq.
pub(crate) fn tail_start(tables: &Tables, meta: &Meta) -> Seq {
    // Scans do not read the rows of old formats, so the head stands in for them.
    if tables.rows.is_some() { Seq::ZERO } else { meta.indexed_through }
}

fn push_run(keys: &KeyMaker, chunk: &mut Vec<(Seq, EventRef<'_>)>, head: &mut Head) {
    if let Some((last_seq, _)) = chunk.last().copied() {
        head.runs.push(Arc::new(Run::new(keys, chunk.drain(..), last_seq)));
    }
}

/// The requests to vanish whose removals were not done by the last commit, sorted by author.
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
