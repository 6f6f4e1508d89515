//! Incrementally removes the events covered by a request to vanish (NIP-62).
//!
//! This is not urgent, because [`Memtable::vanishing`](crate::memtable::Memtable) already hides them.

use std::collections::BTreeMap;

use zeolite_proto::{Kind, PubKey, RemovalCause, Timestamp};

use super::batch_builder::BatchBuilder;
use crate::deletion::{Vanish, is_vanished};
use crate::error::ReadError;
use crate::limits::{REFILL_KEYS_MAX, VANISH_SEEK_COST, VANISH_SLICE_KEYS};
use crate::op_counters::Step;
use crate::tables::keys::{Group, IndexKey, KeyBuilder};

struct Job {
    vanish: Vanish,
    /// A stack of index scans with their resume keys: the author's events, then received gift
    /// wraps.
    cursors: Vec<(Group, IndexKey)>,
}

impl Job {
    fn new(keys: &KeyBuilder, vanish: Vanish) -> Self {
        let groups = keys.owned_by(&vanish.author);
        Self {
            vanish,
            cursors: groups.map(|group| (group, group.prefix.above(vanish.until))).into(),
        }
    }

    /// Removes events until the key or removal budget runs out. Returns true when finished.
    fn work(
        &mut self,
        draft: &mut BatchBuilder<'_>,
        keys_left: &mut usize,
    ) -> Result<bool, ReadError> {
        let snapshot = draft.snapshot;
        let mut keys = Vec::new();
        while let Some((group, below)) = self.cursors.last_mut() {
            if *keys_left == 0 || draft.is_spent() {
                return Ok(false);
            }
            keys.clear();
            let span = group.between(Timestamp(0), *below);
            let has_more = snapshot.read_index(span, REFILL_KEYS_MAX.min(*keys_left), &mut keys)?;
            Step::Lookup.count(1);
            Step::Key.count(keys.len());
            *keys_left = keys_left.saturating_sub(keys.len().max(VANISH_SEEK_COST));
            snapshot.prefetch_events(keys.iter().map(IndexKey::seq));
            for key in &keys {
                if draft.is_spent() {
                    return Ok(false);
                }
                remove_vanished(self.vanish, key, draft)?;
                *below = *key;
            }
            if !has_more {
                self.cursors.pop();
            }
        }
        Ok(true)
    }
}

fn remove_vanished(
    vanish: Vanish,
    key: &IndexKey,
    draft: &mut BatchBuilder<'_>,
) -> Result<(), ReadError> {
    let (snapshot, seq) = (draft.snapshot, key.seq());
    if draft.removes(seq) {
        return Ok(());
    }
    Step::Lookup.count(1);
    // A corrupt event must not keep the author's other events from being removed.
    let stored = snapshot.unless_damaged(snapshot.get_including_vanished(seq))?;
    let Some(stored) = stored else { return Ok(()) };
    if is_vanished(&[vanish], stored.event, &snapshot.inner.own_urls) {
        draft.remove_stored(seq, stored.event, RemovalCause::Vanished);
    } else if stored.event.kind() == Kind::GIFT_WRAP {
        draft.charge_for_read(stored.event);
    }
    Ok(())
}

/// The requests to vanish whose events are still being removed.
pub(super) struct VanishJobs(BTreeMap<PubKey, Job>);

impl VanishJobs {
    pub(super) fn new(keys: &KeyBuilder, vanishes: &[Vanish]) -> Self {
        Self(vanishes.iter().map(|vanish| (vanish.author, Job::new(keys, *vanish))).collect())
    }

    /// The requests in progress, sorted by author.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = Vanish> {
        self.0.values().map(|job| job.vanish)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts a job for each new request to vanish in the batch, and runs the first step.
    pub(super) fn begin(&mut self, draft: &mut BatchBuilder<'_>) -> Result<(), ReadError> {
        if draft.new_vanishes.is_empty() {
            return Ok(());
        }
        for vanish in draft.new_vanishes.clone() {
            draft.set_vanishing(vanish.author, Some(vanish.until));
            self.0.insert(vanish.author, Job::new(&draft.snapshot.inner.keys, vanish));
        }
        self.work(draft)
    }

    /// Removes a bounded number of events.
    pub(super) fn work(&mut self, draft: &mut BatchBuilder<'_>) -> Result<(), ReadError> {
        let mut keys_left = VANISH_SLICE_KEYS;
        while let Some(mut job) = self.0.first_entry() {
            if !job.get_mut().work(draft, &mut keys_left)? {
                return Ok(());
            }
            draft.set_vanishing(*job.key(), None);
            job.remove();
        }
        Ok(())
    }
}
