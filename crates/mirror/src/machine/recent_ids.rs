//! A bounded cache of event ids.

use std::collections::HashMap;
use std::time::Duration;

use zeolite_proto::EventId;

/// The first half of an id. Accidental collisions are negligible, and a crafted one only keeps a
/// single event from being mirrored.
type Prefix = [u8; 16];

/// A two-generation cache that maps event ids to one-byte values. When it is full, the older half
/// is evicted, so the latest `ids_max / 2` ids are always retained.
#[derive(Debug, Default)]
pub struct RecentIds {
    young: HashMap<Prefix, u8>,
    old: HashMap<Prefix, u8>,
    generation_max: usize,
    /// When [`RecentIds::forget_after`] next rotates the generations.
    rotate_at: Duration,
}

impl RecentIds {
    /// Creates a cache of at most `ids_max` ids.
    pub fn new(ids_max: usize) -> Self {
        Self { generation_max: (ids_max / 2).max(1), ..Self::default() }
    }

    /// Inserts or refreshes an id, with `number` as its value.
    pub fn insert(&mut self, id: &EventId, number: u8) {
        self.insert_prefix(prefix(id), number);
    }

    fn insert_prefix(&mut self, prefix: Prefix, number: u8) {
        if self.young.len() >= self.generation_max && !self.young.contains_key(&prefix) {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(prefix, number);
    }

    pub(super) fn remove(&mut self, id: &EventId) {
        self.young.remove(&prefix(id));
        self.old.remove(&prefix(id));
    }

    /// The value stored with the id, if it is still cached.
    pub fn get(&self, id: &EventId) -> Option<u8> {
        let prefix = prefix(id);
        self.young.get(&prefix).or_else(|| self.old.get(&prefix)).copied()
    }

    /// Whether the id is still cached.
    pub fn contains(&self, id: &EventId) -> bool {
        self.get(id).is_some()
    }

    /// The number of entries. An id in both generations counts twice.
    pub(super) fn len(&self) -> usize {
        self.young.len() + self.old.len()
    }

    /// Whether the next new id evicts others.
    pub(super) fn is_full(&self) -> bool {
        self.young.len() >= self.generation_max && !self.old.is_empty()
    }

    /// Expires ids between one and two `kept` periods after insertion. Call it periodically, with
    /// `now` from a monotonic clock.
    pub fn forget_after(&mut self, kept: Duration, now: Duration) {
        if now < self.rotate_at {
            return;
        }
        let young = std::mem::take(&mut self.young);
        // If a whole period was missed, both generations have expired.
        self.old = if now < self.rotate_at + kept { young } else { HashMap::new() };
        self.rotate_at = now + kept;
    }

    /// Serializes the id prefixes without their values, older generation first.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let old = self.old.keys().filter(|prefix| !self.young.contains_key(*prefix));
        old.chain(self.young.keys()).flatten().copied().collect()
    }

    /// Inserts the ids serialized by [`RecentIds::to_bytes`].
    pub(super) fn extend_from_bytes(&mut self, bytes: &[u8]) {
        for prefix in bytes.as_chunks().0 {
            self.insert_prefix(*prefix, 0);
        }
    }

    /// Removes all ids and frees their memory.
    pub fn clear(&mut self) {
        self.young = HashMap::new();
        self.old = HashMap::new();
    }
}

fn prefix(id: &EventId) -> Prefix {
    *id.0.first_chunk().expect("an id has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u32) -> EventId {
        let mut bytes = [0; 32];
        bytes[..4].copy_from_slice(&number.to_be_bytes());
        EventId(bytes)
    }

    #[test]
    fn full_cache_evicts_the_oldest_ids() {
        let mut recent_ids = RecentIds::new(100);
        for number in 0..1000 {
            recent_ids.insert(&id(number), 7);
            assert!(recent_ids.len() <= 100, "after {number}");
            assert_eq!(recent_ids.get(&id(number.saturating_sub(49))), Some(7), "after {number}");
        }
        assert!(!recent_ids.contains(&id(800)));
    }

    #[test]
    fn ids_are_forgotten_after_one_or_two_periods() {
        let second = Duration::from_secs;
        for (inserted, last_known) in [(0, 19), (9, 19), (10, 29), (25, 39)] {
            let mut recent_ids = RecentIds::new(100);
            for now in 0..60 {
                recent_ids.forget_after(second(10), second(now));
                if now == inserted {
                    recent_ids.insert(&id(1), 0);
                }
                let is_known = (inserted..=last_known).contains(&now);
                assert_eq!(recent_ids.contains(&id(1)), is_known, "inserted at {inserted}, {now}");
            }
        }
        let mut recent_ids = RecentIds::new(100);
        recent_ids.insert(&id(1), 0);
        recent_ids.forget_after(second(10), second(1000));
        assert!(!recent_ids.contains(&id(1)), "the id should expire after a long gap");
    }

    #[test]
    fn million_ids_use_under_64_mb() {
        let mut recent_ids = RecentIds::new(1 << 20);
        let mut most = 0;
        for number in 0..(1 << 20) + 500_000 {
            recent_ids.insert(&id(number), 0);
            // A table has 8/7 of its capacity in 18-byte slots (id, value and control byte). During
            // a resize, the previous table of half the size is still allocated.
            let slots = |map: &HashMap<Prefix, u8>| map.capacity() * 8 / 7;
            let young = slots(&recent_ids.young);
            most = most.max((young + young / 2 + slots(&recent_ids.old)) * 18);
        }
        assert!(most < 64 << 20, "{most} bytes");
    }
}
