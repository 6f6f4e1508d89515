//! Keeps out what was removed for the store's size, and lets it in again when there is room.
//!
//! The floor refuses old events by their date. New ones are never refused by it, so their ids are
//! remembered: a mirror would otherwise bring them back, and push out those that came after them.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use zeolite_mirror::RecentIds;
use zeolite_proto::Timestamp;
use zeolite_store::{ReadError, Store};

use super::Slice;
use super::judge::is_request;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::retention_floor;
use crate::limits::FLOOR_SAVE_PERIOD;
use crate::system::clock;

/// Carries the evicted ids over a reload, so that mirrors and nodes do not fetch them again.
#[derive(Default)]
pub(crate) struct EvictedHandover(Mutex<Option<Evicted>>);

struct Evicted {
    ids: RecentIds,
    removed_at: Instant,
    bytes_max: u64,
}

pub(super) struct FloorKeeper {
    store: Store,
    policy: Arc<PolicyState>,
    /// The floor in the file.
    saved: Option<Timestamp>,
    saved_at: Option<Instant>,
    /// The latest removal since there was room.
    removed_at: Option<Instant>,
}

impl FloorKeeper {
    /// Takes over the evicted ids, unless the limit was raised. It touches no file.
    pub(super) fn new(store: Store, policy: Arc<PolicyState>, handover: &EvictedHandover) -> Self {
        let current = Arc::clone(&policy.current());
        let bytes_max = current.rules.retention.bytes_max.unwrap_or(u64::MAX);
        let mut removed_at = None;
        if let Some(evicted) = handover.0.lock().take().filter(|it| bytes_max <= it.bytes_max) {
            *policy.evicted.write() = evicted.ids;
            removed_at = Some(evicted.removed_at);
        }
        Self { store, policy, saved: current.floor, saved_at: None, removed_at }
    }

    pub(super) fn start(&mut self) {
        if self.saved.is_none() {
            // The floor of a smaller bound would return with that bound.
            self.write(None);
        }
    }

    pub(super) fn hand_over(self, handover: &EvictedHandover) {
        let bytes_max = self.policy.current().rules.retention.bytes_max;
        if let Some((removed_at, bytes_max)) = self.removed_at.zip(bytes_max) {
            let ids = mem::take(&mut *self.policy.evicted.write());
            *handover.0.lock() = Some(Evicted { ids, removed_at, bytes_max });
        }
    }

    /// To be called before the events of a slice are removed for the store's size.
    pub(super) fn raise(&mut self, slice: &Slice) -> Result<(), ReadError> {
        if slice.floor > self.policy.current().floor {
            self.policy.set_floor(slice.floor);
        }
        if self.saved_at.is_none_or(|at| at.elapsed() >= FLOOR_SAVE_PERIOD) {
            self.save();
        }

        let policy = Arc::clone(&self.policy.current());
        let now = clock::steady();
        let snapshot = self.store.snapshot()?;
        for seq in &slice.seqs {
            let Some(event) = snapshot.get(*seq)? else { continue };
            if !policy.rules.retention.refuses(event, now, policy.floor) {
                self.policy.evicted.write().insert(&event.id(), 0);
            }
            // A flood of requests is evicted however much room the limit has, so room must not
            // make the mirrors fetch it again.
            if !is_request(event) {
                self.removed_at = Some(Instant::now());
            }
        }
        Ok(())
    }

    /// To be called while the store has room. A pass can make that room itself, since it removes
    /// whole seconds; the `delay` after it lets mirrors finish instead of fetching those again.
    pub(super) fn lift_after(&mut self, delay: Duration) {
        let is_due = match self.removed_at {
            Some(at) => at.elapsed() >= delay,
            None => self.policy.current().floor.is_some(),
        };
        if is_due {
            self.removed_at = None;
            self.policy.set_floor(None);
            self.policy.evicted.write().clear();
            self.policy.announce_room();
            self.save();
        }
    }

    pub(super) fn save(&mut self) {
        let floor = self.policy.current().floor;
        if floor != self.saved {
            self.saved_at = Some(Instant::now());
            self.write(floor);
        }
    }

    fn write(&mut self, floor: Option<Timestamp>) {
        let bytes_max = self.policy.current().rules.retention.bytes_max.unwrap_or(u64::MAX);
        match retention_floor::write(self.store.dir(), bytes_max, floor) {
            Ok(()) => self.saved = floor,
            Err(error) => tracing::warn!(%error, "the retention progress could not be saved"),
        }
    }
}
