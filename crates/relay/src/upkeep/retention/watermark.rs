//! Rejects evicted events until the store has free space again.
//!
//! The eviction watermark (`Policy::watermark`) rejects old events by `created_at`. Newer ones are
//! tracked by id instead, or a mirror would fetch them again and displace later events.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_mirror::RecentIds;
use zeolite_policy::Retention;
use zeolite_proto::Timestamp;
use zeolite_store::{ReadError, Store};

use super::Slice;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::watermark_file;
use crate::limits::WATERMARK_SAVE_PERIOD;
use crate::system::clock;

/// Carries the evicted ids over a reload, so that mirrors and nodes do not fetch them again.
#[derive(Default)]
pub(crate) struct EvictedIdsHandover(Mutex<Option<Evicted>>);

struct Evicted {
    ids: RecentIds,
    removed_at: Instant,
    retention: Retention,
}

pub(super) struct EvictionWatermark {
    store: Store,
    policy: Arc<PolicyState>,
    /// The watermark as last written to disk.
    saved: Option<Timestamp>,
    saved_at: Option<Instant>,
    /// When events were last evicted. Reset when the watermark is cleared.
    removed_at: Option<Instant>,
}

impl EvictionWatermark {
    /// Inherits the evicted ids from before a reload, unless it raised the limit or changed the
    /// rules. Does no IO.
    pub(super) fn new(
        store: Store,
        policy: Arc<PolicyState>,
        handover: &EvictedIdsHandover,
    ) -> Self {
        let current = Arc::clone(&policy.current());
        let retention = &current.rules.retention;
        let still_applies = |evicted: &Evicted| {
            retention.rules == evicted.retention.rules
                && retention.bytes_max.is_some_and(|max| Some(max) <= evicted.retention.bytes_max)
        };
        let mut removed_at = None;
        if let Some(evicted) = handover.0.lock().take().filter(still_applies) {
            *policy.evicted.write() = evicted.ids;
            removed_at = Some(evicted.removed_at);
        }
        Self { store, policy, saved: current.watermark, saved_at: None, removed_at }
    }

    pub(super) fn start(&mut self) {
        if self.saved.is_none() {
            // Delete any watermark from a smaller limit, or it would apply if that limit returned.
            self.write(None);
        }
    }

    pub(super) fn hand_over(self, handover: &EvictedIdsHandover) {
        if let Some(removed_at) = self.removed_at {
            let retention = self.policy.current().rules.retention.clone();
            let ids = mem::take(&mut *self.policy.evicted.write());
            *handover.0.lock() = Some(Evicted { ids, removed_at, retention });
        }
    }

    /// Raises the watermark and records the ids that it doesn't cover. Call before evicting
    /// `slice`.
    pub(super) fn raise(&mut self, slice: &Slice) -> Result<(), ReadError> {
        if slice.watermark > self.policy.current().watermark {
            self.policy.set_watermark(slice.watermark);
        }
        if self.saved_at.is_none_or(|at| at.elapsed() >= WATERMARK_SAVE_PERIOD) {
            self.save();
        }

        let policy = Arc::clone(&self.policy.current());
        let now = clock::steady();
        let snapshot = self.store.snapshot()?;
        for seq in &slice.seqs {
            let Some(event) = snapshot.get(*seq)? else { continue };
            if !policy.rules.retention.refuses(event, now, policy.watermark) {
                self.policy.evicted.write().insert(&event.id(), 0);
            }
        }
        self.removed_at = Some(Instant::now());
        Ok(())
    }

    /// Clears the watermark if nothing was evicted for `delay`. Call it while there is free space.
    /// Without the delay, mirrors would refill the space that eviction freed with the same events.
    pub(super) fn clear_after(&mut self, delay: Duration) {
        let is_due = match self.removed_at {
            Some(at) => at.elapsed() >= delay,
            None => self.policy.current().watermark.is_some(),
        };
        if is_due {
            self.removed_at = None;
            self.policy.set_watermark(None);
            self.policy.evicted.write().clear();
            self.policy.notify_space_freed();
            self.save();
        }
    }

    pub(super) fn save(&mut self) {
        let watermark = self.policy.current().watermark;
        if watermark != self.saved {
            self.saved_at = Some(Instant::now());
            self.write(watermark);
        }
    }

    fn write(&mut self, watermark: Option<Timestamp>) {
        let bytes_max = self.policy.current().rules.retention.bytes_max.unwrap_or(u64::MAX);
        match watermark_file::write(self.store.dir(), bytes_max, watermark) {
            Ok(()) => self.saved = watermark,
            Err(error) => tracing::warn!(%error, "the retention progress could not be saved"),
        }
    }
}
