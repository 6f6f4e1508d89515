//! The slots of the subscribers under each key, by its hash.
//!
//! Finding the entries of a removed subscriber would cost several cache misses each. So they stay
//! where they are, and its slot is marked. A sweep goes round the shards and drops the entries of
//! marked slots, as fast as removals pay for it. A lookup drops those that it meets.
//!
//! *Invariant:* a slot is used again only after every shard was swept since its removal.

use std::collections::VecDeque;

use crate::keys::{Family, Key};
use crate::limits::{
    FILED_AT_ONCE_MAX, KEYS_PER_REMOVED_ENTRY, SHARD_SWEEP_COST, SHARDS, SWEPT_PER_KEY,
    SWEPT_PER_SLOT,
};
use crate::shard::Shard;
use crate::slots::SlotSet;

pub(crate) struct Postings {
    shards: Box<[Shard; SHARDS]>,
    /// Of all subscribers that are not removed.
    keys: usize,
    /// Of all shards, with those of removed subscribers.
    entries: usize,
    removed: SlotSet,
    /// The slots of `removed`, the oldest first.
    removals: VecDeque<Removal>,
    /// Shards swept since the start.
    sweeps: u64,
    /// Entries whose sweep removals have paid for.
    credit: usize,
}

struct Removal {
    slot: u32,
    /// The number of sweeps after which no list has the slot.
    swept_at: u64,
}

impl Postings {
    pub(crate) fn new() -> Self {
        Self {
            shards: Box::new(std::array::from_fn(|_| Shard::default())),
            keys: 0,
            entries: 0,
            removed: SlotSet::default(),
            removals: VecDeque::new(),
            sweeps: 0,
            credit: 0,
        }
    }

    /// The number of subscribers under this hash, about.
    pub(crate) fn count(&self, hash: u64) -> usize {
        self.shards[shard_of(hash)].count(hash as u32)
    }

    /// The subscribers under this key. One may be listed twice.
    pub(crate) fn get(&mut self, key: Key) -> &[u32] {
        let shard = &mut self.shards[shard_of(key.hash)];
        if may_queue(key) {
            self.entries -= shard.file_queue(&self.removed);
        }
        shard.get(key.hash as u32, &self.removed)
    }

    /// Adds a subscriber under these keys, which need not be distinct.
    pub(crate) fn insert(&mut self, slot: u32, keys: &[Key]) {
        self.keys += keys.len();
        self.entries += keys.len();
        for &key in keys {
            let shard = &mut self.shards[shard_of(key.hash)];
            if keys.len() <= FILED_AT_ONCE_MAX || !may_queue(key) {
                shard.file(key.hash as u32, slot);
                continue;
            }
            shard.enqueue(key.hash as u32, slot);
            if shard.is_queue_full() {
                self.entries -= shard.file_queue(&self.removed);
            }
        }
    }

    /// Removes a subscriber that was inserted with so many keys.
    pub(crate) fn remove(&mut self, slot: u32, keys: usize) {
        self.removed.insert(slot);
        self.removals.push_back(Removal { slot, swept_at: self.sweeps + SHARDS as u64 });
        self.keys -= keys;
        self.credit += SWEPT_PER_SLOT;
        if self.entries > self.keys + self.keys / KEYS_PER_REMOVED_ENTRY {
            self.credit += SWEPT_PER_KEY * keys;
        }
        self.sweep();
    }

    /// Sweeps as many shards as are paid for, and each once at most.
    fn sweep(&mut self) {
        for _ in 0..SHARDS {
            let shard = &mut self.shards[(self.sweeps % SHARDS as u64) as usize];
            let cost = SHARD_SWEEP_COST + shard.entries();
            let Some(left) = self.credit.checked_sub(cost) else { return };
            self.credit = left;
            self.entries -= shard.sweep(&self.removed);
            self.sweeps += 1;
        }
        self.credit = 0;
    }

    /// A removed slot that may be used again.
    pub(crate) fn take_swept(&mut self) -> Option<u32> {
        let Removal { slot, .. } = self.removals.pop_front_if(|it| it.swept_at <= self.sweeps)?;
        self.removed.remove(slot);
        if self.removals.capacity() > SHARDS.max(4 * self.removals.len()) {
            self.removals.shrink_to(2 * self.removals.len());
        }
        Some(slot)
    }
}

/// An event has one key of each of these families, so it waits for three queues at most. Its tags
/// could make it wait for all.
fn may_queue(key: Key) -> bool {
    matches!(key.family, Family::ID | Family::AUTHOR | Family::AUTHOR_KIND)
}

/// A shard keeps the low 32 bits, and is chosen by the next 8. Among a million keys, one lookup in a
/// million finds the list of another key.
fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}
