//! Finds expired and vanished events that await removal, so that NIP-77 sets can exclude them.

use zeolite_proto::{Seq, Timestamp};
use zeolite_reconcile::{Bound, Edge, Set, SetItem, SortedSet};

use crate::accumulators::{ItemKey, Tally, Visibility};
use crate::error::ReadError;
use crate::limits::HIDDEN_EVENTS_MAX;
use crate::snapshot::Snapshot;
use crate::tables::seq_key;
use crate::tables::stored_bytes::StoredBytes;
use crate::{Exempt, Store};

/// A snapshot's expired and vanished events that await removal, sorted by timestamp and id.
pub(crate) struct HiddenEvents(SortedSet);

impl HiddenEvents {
    /// Collects the hidden events. `None` if there are more than [`HIDDEN_EVENTS_MAX`] candidates.
    pub(crate) fn gather(
        snapshot: &Snapshot<'_>,
        now: Timestamp,
        part: Visibility,
    ) -> Result<Option<Self>, ReadError> {
        let Some(mut seqs) = candidates(snapshot, now)? else { return Ok(None) };
        // Read in log order, for page locality.
        seqs.sort_unstable();
        let options = &snapshot.inner.options;
        let mut items = Vec::with_capacity(seqs.len());
        for seq in seqs {
            let event = match snapshot.get_including_vanished(seq) {
                Ok(Some(stored)) => stored.event,
                Ok(None) | Err(ReadError::Damaged { .. }) => continue,
                Err(error) => return Err(error),
            };
            let is_in_part = part == Visibility::All || !options.is_private(event.kind());
            if is_in_part && (event.is_expired(now) || snapshot.is_vanished(event)) {
                items.push(ItemKey::of(event).item());
            }
        }
        Ok(Some(Self(SortedSet::new(items))))
    }

    /// The count and id sum of the hidden events that sort before `key`.
    pub(crate) fn below(&self, key: &ItemKey) -> Tally {
        self.below_bound(&Bound::at_item(&key.item()))
    }

    pub(crate) fn total(&self) -> Tally {
        self.below_bound(&Bound::INFINITY)
    }

    fn below_bound(&self, bound: &Bound) -> Tally {
        let Ok(edge) = self.0.seek(&Edge::START, bound);
        Tally { count: edge.index as u64, sum: edge.sum }
    }

    pub(crate) fn contains(&self, item: &SetItem) -> bool {
        self.0.items().binary_search(item).is_ok()
    }
}

impl Store {
    /// The part of [`Store::stored_bytes`] that is about to be freed: non-exempt events that have
    /// expired at `now`, have vanished, or have an uncommitted removal. Reads each of those events.
    pub fn hidden_bytes(&self, now: Timestamp, exempt: &Exempt) -> Result<u64, ReadError> {
        let snapshot = self.snapshot()?;
        let mut seqs = candidates(&snapshot, now)?.ok_or(ReadError::Unsettled)?;
        let uncommitted = snapshot.memtable.uncommitted.iter();
        seqs.extend(uncommitted.flat_map(|batch| batch.removed.iter()).map(|event| event.seq));
        seqs.sort_unstable();
        seqs.dedup();

        let (tables, journaled) = (&self.0.tables, snapshot.journaled()?);
        let mut bytes = StoredBytes::default();
        for seq in seqs {
            let visible = snapshot.unless_damaged(snapshot.get(seq))?;
            let is_freed = snapshot.memtable.journaled.removes(seq);
            if is_freed || visible.is_some_and(|event| !event.is_expired(now)) {
                continue;
            }
            if let Some(value) = tables.log.get(&snapshot.txn, &seq_key(seq))? {
                bytes.add(StoredBytes::of_entry(tables, seq, value, Some(exempt)));
            } else if let Some(event) = journaled.and_then(|journaled| journaled.find(seq)) {
                bytes.add(StoredBytes::of(event.view(), Some(exempt)));
            }
        }
        Ok(bytes.all - bytes.exempt)
    }
}

/// The events that may be expired or vanished, according to the index. `None` if there are too
/// many.
fn candidates(snapshot: &Snapshot<'_>, now: Timestamp) -> Result<Option<Vec<Seq>>, ReadError> {
    let Some(mut seqs) = snapshot.expired_seqs(now, HIDDEN_EVENTS_MAX)? else { return Ok(None) };
    for vanish in snapshot.memtable.vanishing.iter() {
        for group in snapshot.inner.keys.owned_by(&vanish.author) {
            let room = HIDDEN_EVENTS_MAX - seqs.len();
            let (owned, has_more) = snapshot.newest_seqs(group, vanish.until, room)?;
            if has_more {
                return Ok(None);
            }
            seqs.extend(owned);
        }
    }
    Ok(Some(seqs))
}
