//! Reads the log, and verifies the checksums and ids of its records on other threads.

use std::collections::VecDeque;
use std::panic::resume_unwind;
use std::thread;

use zeolite_proto::{EventRef, Seq};

use super::page_barrier::PageBarrier;
use crate::error::{Damage, ReadError};
use crate::limits::{CHECK_BATCH_BYTES, CHECK_BATCHES_AHEAD};
use crate::snapshot::Snapshot;
use crate::system::{blocks_read, will_not_need};
use crate::tables::Tables;
use crate::tables::tree::Row;

/// A row of the log.
pub(super) enum Record<'t> {
    MalformedKey,
    Unreadable(Seq, Damage),
    Event(Seq, EventRef<'t>, Option<Damage>),
}

/// Visits all rows in order.
pub(super) fn for_each_record<'t>(
    snapshot: &'t Snapshot<'_>,
    barrier: Option<PageBarrier>,
    visit: impl FnMut(Record<'t>) -> Result<(), ReadError>,
) -> Result<(), ReadError> {
    let (tables, txn) = (&snapshot.inner.tables, &snapshot.txn);
    let Some(mut barrier) = barrier else {
        let rows = txn.with_read_ahead(tables.log, tables.log.iter(txn)?);
        return verify_rows(tables, rows.map(|row| Ok(row?)), visit, drop);
    };
    const END: Seq = Seq(u64::MAX);
    barrier.wait_past(Seq::ZERO)?;
    let rows = tables.log.iter(txn)?.map(|row| {
        let (key, value) = row?;
        barrier.wait_past(tables.log.seq_of(key).unwrap_or(END))?;
        Ok((key, value))
    });
    // This process has the store open only for the check, so no query needs these pages. If the
    // log is in memory, releasing them would only slow the check down.
    let blocks_before = blocks_read();
    let release = |batch: Vec<Row<'t>>| {
        if blocks_read() > blocks_before {
            will_not_need(batch.iter().map(|row| row.1).collect());
        }
    };
    verify_rows(tables, rows, visit, release)?;
    barrier.wait_past(END)
}

/// Calls `release` with each batch of rows once they have been visited.
fn verify_rows<'t>(
    tables: &Tables,
    rows: impl Iterator<Item = Result<Row<'t>, ReadError>>,
    mut visit: impl FnMut(Record<'t>) -> Result<(), ReadError>,
    release: impl Fn(Vec<Row<'t>>),
) -> Result<(), ReadError> {
    let mut rows = rows.fuse();
    thread::scope(|scope| {
        let mut verifying = VecDeque::new();
        loop {
            while verifying.len() <= CHECK_BATCHES_AHEAD
                && let Some(batch) = next_batch(&mut rows)?
            {
                let verifier = thread::Builder::new().name("check-records".into());
                let verifier =
                    verifier.spawn_scoped(scope, move || (verify(tables, &batch), batch));
                verifying.push_back(verifier.map_err(heed::Error::Io)?);
            }
            let Some(oldest) = verifying.pop_front() else { return Ok(()) };
            let (records, batch) = oldest.join().unwrap_or_else(|panic| resume_unwind(panic));
            records.into_iter().try_for_each(&mut visit)?;
            release(batch);
        }
    })
}

fn next_batch<'t>(
    rows: &mut impl Iterator<Item = Result<Row<'t>, ReadError>>,
) -> Result<Option<Vec<Row<'t>>>, ReadError> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while bytes < CHECK_BATCH_BYTES
        && let Some((key, value)) = rows.next().transpose()?
    {
        bytes += key.len() + value.len();
        batch.push((key, value));
    }
    Ok((!batch.is_empty()).then_some(batch))
}

fn verify<'t>(tables: &Tables, rows: &[Row<'t>]) -> Vec<Record<'t>> {
    let mut records: Vec<_> = rows.iter().map(|row| read(tables, *row)).collect();
    let (mut events, mut verdicts) = (Vec::new(), Vec::new());
    for record in &mut records {
        if let Record::Event(_, event, verdict @ None) = record {
            events.push(*event);
            verdicts.push(verdict);
        }
    }
    for (verdict, result) in verdicts.into_iter().zip(EventRef::check_each(&events)) {
        *verdict = result.err().map(Damage::from);
    }
    records
}

/// Verifies the checksum, but not the id.
fn read<'t>(tables: &Tables, (key, value): Row<'t>) -> Record<'t> {
    let Ok(seq) = tables.log.seq_of(key) else { return Record::MalformedKey };
    match tables.read_event(seq, value) {
        Ok(stored) => Record::Event(seq, stored.event, stored.verified().err()),
        Err(damage) => Record::Unreadable(seq, damage),
    }
}
