//! Tells apart the histories of a store and its copies, which give the same seqs to different events.
//!
//! Each writer starts an *epoch* with a random id when it commits its first event, like a timeline in
//! PostgreSQL. Two copies have had the same events up to a seq if that seq is in the same epoch in both:
//!
//! ```text
//! seq        1 2 3 4 5 6
//! original   a a a a b b
//! restored   a a a c c c      from a copy that was made at seq 3
//! ```

use heed::{RoTxn, RwTxn};
use zeolite_proto::Seq;

use super::Tables;

/// The key in `meta`. Each epoch has its first seq and its id, 8 bytes each, oldest first.
pub(crate) const EPOCHS: &str = "epochs";

/// Bounds the entry, which each writer rewrites once, at 64 KiB.
const EPOCHS_MAX: usize = 4_096;

/// The epoch of the events from releases that recorded none.
const UNRECORDED: u64 = 0;

type Entry = [[u8; 8]; 2];

fn entries<'t>(tables: &Tables, txn: &'t RoTxn<'_>) -> Result<&'t [Entry], heed::Error> {
    let bytes = tables.meta.get(txn, EPOCHS.as_bytes())?.unwrap_or_default();
    Ok(bytes.as_chunks().0.as_chunks().0)
}

/// Starts an epoch at the seq `first`, in place of any that a repair has cut off from the log.
pub(crate) fn begin(
    tables: &Tables,
    txn: &mut RwTxn<'_>,
    first: Seq,
    id: u64,
) -> Result<(), heed::Error> {
    let entries = with_epoch(entries(tables, txn)?, first, id);
    tables.meta.put(txn, EPOCHS.as_bytes(), entries.as_flattened().as_flattened())
}

fn with_epoch(entries: &[Entry], first: Seq, id: u64) -> Vec<Entry> {
    let end = entries.partition_point(|[start, _]| u64::from_be_bytes(*start) < first.0);
    let kept = &entries[end.saturating_sub(EPOCHS_MAX - 1)..end];
    [kept, &[[first.0.to_be_bytes(), id.to_be_bytes()]]].concat()
}

/// The id of the epoch that `seq` is in, or `None` if that is too old to be remembered.
pub(crate) fn of(tables: &Tables, txn: &RoTxn<'_>, seq: Seq) -> Result<Option<u64>, heed::Error> {
    Ok(find(entries(tables, txn)?, seq))
}

fn find(entries: &[Entry], seq: Seq) -> Option<u64> {
    match entries.iter().rfind(|[start, _]| u64::from_be_bytes(*start) <= seq.0) {
        Some([_, id]) => Some(u64::from_be_bytes(*id)),
        None => (entries.len() < EPOCHS_MAX).then_some(UNRECORDED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_epoch_replaces_those_that_start_at_or_after_it() {
        let mut entries = Vec::new();
        for (first, id) in [(2, 7), (4, 8), (6, 9), (4, 5)] {
            entries = with_epoch(&entries, Seq(first), id);
        }
        let ids = [1, 2, 3, 4, 6].map(|seq| find(&entries, Seq(seq)));
        assert_eq!(ids, [UNRECORDED, 7, 7, 5, 5].map(Some));
    }

    #[test]
    fn oldest_epoch_is_forgotten_at_the_limit() {
        let mut entries = Vec::new();
        for number in 1..=EPOCHS_MAX as u64 + 1 {
            entries = with_epoch(&entries, Seq(number), number);
        }
        assert_eq!(entries.len(), EPOCHS_MAX);
        assert_eq!([1, 2].map(|seq| find(&entries, Seq(seq))), [None, Some(2)]);
    }
}
