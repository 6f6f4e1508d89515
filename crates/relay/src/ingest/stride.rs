//! Keeps a fast writer from outrunning eviction on a small disk.
//!
//! The store's file never shrinks, so whatever it takes before eviction reacts is lost to the search
//! index and to the store's own reserve. Under a size limit the store therefore grows in strides: at most
//! one stride of events is under way, and each stride that is committed wakes retention.

use crossbeam_channel::Sender;
use zeolite_store::Store;

use crate::config::Config;
use crate::limits::INGEST_BYTES_MAX;

/// A stride is the disk divided by this, unless the disk has much to spare: 128 KiB on a disk of 16 MiB.
const STRIDES_PER_DISK: usize = 128;

/// What the disk has beyond twice the size limit is spare. A stride is at least that divided by this.
const STRIDES_PER_SPARE: usize = 8;

pub(crate) fn stride_bytes(config: &Config, store: &Store) -> usize {
    let Some(bytes_max) = config.store.events_bytes_max else { return INGEST_BYTES_MAX };
    let disk = store.capacity_bytes();
    let spare = disk.saturating_sub(bytes_max.saturating_mul(2));
    (disk / STRIDES_PER_DISK).max(spare / STRIDES_PER_SPARE).clamp(1, INGEST_BYTES_MAX)
}

/// Sends a message whenever the store has grown by a stride.
pub(crate) struct GrowthAlarm {
    stride_bytes: u64,
    /// The store's smallest size since the last message.
    base_bytes: u64,
    grown: Sender<()>,
}

impl GrowthAlarm {
    pub(crate) fn new(stride_bytes: usize, stored_bytes: u64, grown: Sender<()>) -> Self {
        Self { stride_bytes: stride_bytes as u64, base_bytes: stored_bytes, grown }
    }

    pub(super) fn on_commit(&mut self, stored_bytes: u64) {
        self.base_bytes = self.base_bytes.min(stored_bytes);
        if stored_bytes - self.base_bytes >= self.stride_bytes {
            self.base_bytes = stored_bytes;
            let _one_is_waiting = self.grown.try_send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_counts_growth_from_the_smallest_size() {
        let (sender, grown) = crossbeam_channel::bounded(1);
        let mut alarm = GrowthAlarm::new(10, 100, sender);
        let rings = [109, 110, 119, 50, 60].map(|stored_bytes| {
            alarm.on_commit(stored_bytes);
            grown.try_recv().is_ok()
        });
        assert_eq!(rings, [false, true, false, false, true]);
    }
}
