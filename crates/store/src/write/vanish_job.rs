//! The removal, in slices, of the events that a request to vanish covers.
//!
//! From the moment the request is admitted nothing shows these events any more (see
//! [`Head::vanishing`](crate::head::Head)), so slices may take their time.

use std::collections::BTreeMap;

use zeolite_proto::{Kind, PubKey, RemovalCause, TagStr, Timestamp};

use super::draft::Draft;
use crate::deletion::{Vanish, is_vanished};
use crate::error::ReadError;
use crate::limits::{REFILL_KEYS_MAX, VANISH_SLICE_KEYS, VANISH_WALK_COST};
use crate::snapshot::Snapshot;
use crate::tables::keys::{Family, IndexKey, KeyMaker};
use crate::work::Step;

struct Job {
    vanish: Vanish,
    /// The remaining walks, the last one first: the author's events, then gift wraps to the author.
    /// Each continues below this key.
    walks: Vec<IndexKey>,
}

impl Job {
    fn new(keys: &KeyMaker, vanish: Vanish) -> Self {
        let tagged = keys.tag(b'p', TagStr::Hex(&vanish.author.0));
        let walks = [tagged, keys.author(&vanish.author)];
        Self { vanish, walks: walks.map(|prefix| prefix.above(vanish.until)).into() }
    }

    /// Goes on while there are looks left and the draft may remove more. True once all is done.
    fn work(&mut self, draft: &mut Draft<'_>, looks_left: &mut usize) -> Result<bool, ReadError> {
        let snapshot = draft.snapshot;
        let mut keys = Vec::new();
        while let Some(below) = self.walks.last_mut() {
            if *looks_left == 0 || draft.is_spent() {
                return Ok(false);
            }
            keys.clear();
            let least = below.prefix().bottom(Timestamp(0));
            let is_mention = Family::of(below) == Some(Family::Tag);
            let cost = if is_mention { VANISH_WALK_COST } else { 1 };
            let max = REFILL_KEYS_MAX.min(looks_left.div_ceil(cost));
            let has_more = snapshot.index_below(below, &least, max, &mut keys)?;
            Step::Lookup.count(1);
            Step::Key.count(keys.len());
            *looks_left = looks_left.saturating_sub((cost * keys.len()).max(VANISH_WALK_COST));
            for key in &keys {
                if draft.is_spent() {
                    return Ok(false);
                }
                if !is_mention || is_gift_wrap(key, snapshot)? {
                    remove_vanished(self.vanish, key, draft)?;
                }
                *below = *key;
            }
            if !has_more {
                self.walks.pop();
            }
        }
        Ok(true)
    }
}

/// By the index of kinds. Most mentions are in other events, and each would be a read from the disk.
fn is_gift_wrap(key: &IndexKey, snapshot: &Snapshot<'_>) -> Result<bool, ReadError> {
    Step::Lookup.count(1);
    let prefix = snapshot.inner.keys.kind(Kind::GIFT_WRAP);
    let wanted = key.with_prefix(prefix);
    let mut keys = snapshot.forward(wanted..prefix.above(key.time()))?.into_iter();
    Ok(keys.next().transpose()? == Some(wanted))
}

fn remove_vanished(vanish: Vanish, key: &IndexKey, draft: &mut Draft<'_>) -> Result<(), ReadError> {
    let (snapshot, seq) = (draft.snapshot, key.seq());
    if draft.removes(seq) {
        return Ok(());
    }
    Step::Lookup.count(1);
    let Some(stored) = snapshot.with_vanished(seq)? else { return Ok(()) };
    if is_vanished(&[vanish], stored.event, &snapshot.inner.own_urls) {
        draft.remove_stored(seq, stored.event, RemovalCause::Vanished);
    } else if stored.event.kind() == Kind::GIFT_WRAP {
        draft.pass_over(stored.event);
    }
    Ok(())
}

/// The requests whose removals are not done.
pub(super) struct VanishJobs(BTreeMap<PubKey, Job>);

impl VanishJobs {
    pub(super) fn new(keys: &KeyMaker, vanishes: &[Vanish]) -> Self {
        Self(vanishes.iter().map(|vanish| (vanish.author, Job::new(keys, *vanish))).collect())
    }

    /// Sorted by author.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = Vanish> {
        self.0.values().map(|job| job.vanish)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes up the requests that came with a draft, and begins with the removals.
    pub(super) fn begin(&mut self, draft: &mut Draft<'_>) -> Result<(), ReadError> {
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
    pub(super) fn work(&mut self, draft: &mut Draft<'_>) -> Result<(), ReadError> {
        let mut looks_left = VANISH_SLICE_KEYS;
        while let Some(mut job) = self.0.first_entry() {
            if !job.get_mut().work(draft, &mut looks_left)? {
                return Ok(());
            }
            draft.set_vanishing(*job.key(), None);
            job.remove();
        }
        Ok(())
    }
}
