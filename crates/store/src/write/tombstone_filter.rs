//! A Bloom filter of the ids that have a tombstone. It saves the admitter a look-up for nearly every new
//! event, which takes a microsecond in a large store.
//!
//! The table is read a few rows at a time while events arrive, so opening a store does not wait for it.

use std::ops::Bound;

use zeolite_proto::EventId;

use crate::error::ReadError;
use crate::limits::TOMBSTONE_FILTER_IDS_MAX;
use crate::snapshot::Snapshot;
use crate::tables::id_filter::{bits, position};
use crate::tables::new_tombstones::{NewTombstones, TombstoneKey};

/// A Bloom filter of tombstoned ids. Until it is fully loaded, every id is a possible match.
#[derive(Default)]
pub(crate) struct TombstoneFilter {
    /// The number of tombstones that the filter is sized for.
    capacity: u64,
    words: Vec<u64>,
    /// The key at which loading resumes, or `None` once it is complete.
    next_row: Option<TombstoneKey>,
}

impl TombstoneFilter {
    /// Loads up to `rows_max` more tombstones. Starts over if the table has outgrown the filter.
    pub(crate) fn load(
        &mut self,
        snapshot: &Snapshot<'_>,
        rows_max: usize,
    ) -> Result<(), ReadError> {
        let table = &snapshot.inner.tables.deleted;
        let rows = table.len(&snapshot.txn)?;
        if rows >= self.capacity && self.capacity < TOMBSTONE_FILTER_IDS_MAX {
            let capacity = (2 * rows + 1).min(TOMBSTONE_FILTER_IDS_MAX);
            let words = vec![0; bits(capacity).div_ceil(64) as usize];
            *self = Self { capacity, words, next_row: Some([0; _]) };
            snapshot.memtable.new_tombstones().for_each(|tombstones| self.add(tombstones));
        }
        let Some(next) = self.next_row else { return Ok(()) };
        let range = (Bound::Included(&next[..]), Bound::Unbounded);
        let rows = snapshot.txn.with_read_ahead(*table, table.range(&snapshot.txn, &range)?);
        for (at, row) in rows.enumerate() {
            // Skip a malformed key, since no lookup could match it.
            let Ok(key) = TombstoneKey::try_from(row?.0) else { continue };
            if at >= rows_max {
                self.next_row = Some(key);
                return Ok(());
            }
            self.insert(&key);
        }
        self.next_row = None;
        Ok(())
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.next_row.is_none()
    }

    /// Must be called for every batch.
    pub(super) fn add(&mut self, tombstones: &NewTombstones) {
        tombstones.events.iter().for_each(|key| self.insert(key));
    }

    /// False if no earlier batch has a tombstone for this id.
    pub(crate) fn may_contain(&self, id: &EventId) -> bool {
        let (at, mask) = self.position(&id.0);
        self.next_row.is_some() || self.words.get(at).is_none_or(|word| word & mask == mask)
    }

    fn insert(&mut self, key: &TombstoneKey) {
        let (at, mask) = self.position(key);
        if let Some(word) = self.words.get_mut(at) {
            *word |= mask;
        }
    }

    /// The id's word and mask. Uses its middle bytes, since proof of work zeroes the first ones.
    fn position(&self, id: &[u8]) -> (usize, u64) {
        let hash = *id[16..].first_chunk().expect("an id has 32 bytes");
        let (word, mask) = position(hash, bits(self.capacity));
        (word as usize, mask)
    }
}

#[cfg(test)]
mod tests {
    use zeolite_proto::{EventParser, Timestamp, Verified};
    use zeolite_testkit::Factory;

    use super::*;
    use crate::{Options, open};

    #[test]
    fn filter_has_no_false_negatives_while_resizing_with_uncommitted_batches() {
        let dir = tempfile::tempdir().unwrap();
        let (store, mut admitter, mut committer) = open(dir.path(), Options::default()).unwrap();
        let (mut factory, mut filter) = (Factory::unsigned(1), TombstoneFilter::default());
        let (mut targets, mut pending) = (Vec::new(), Vec::new());
        for _ in 0..200 {
            filter.load(&store.snapshot().unwrap(), 5).unwrap();
            assert!(targets.iter().all(|id| filter.may_contain(id)));
            let target = EventId(rand_id(targets.len() as u64));
            let json = factory.draft(0).kind(5).tag(&["e", &target.to_string()]).json();
            let deletion = Verified::trusted(EventParser::new().parse(&json).unwrap());
            let admitted = admitter.admit(vec![deletion], Timestamp(0)).unwrap();
            filter.add(&admitted.pending.0.tombstones);
            targets.push(target);
            pending.push(admitted.pending);
            if pending.len() == 30 {
                committer.commit(pending.drain(..10).collect()).unwrap();
            }
        }
        filter.load(&store.snapshot().unwrap(), usize::MAX).unwrap();
        let passed = (1_000..2_000).filter(|seed| filter.may_contain(&EventId(rand_id(*seed))));
        assert!(passed.count() < 30);
    }

    fn rand_id(seed: u64) -> [u8; 32] {
        use rand::{RngExt, SeedableRng};
        rand_chacha::ChaCha8Rng::seed_from_u64(seed).random()
    }
}
