//! Options for opening a store, and the budget for one slice of a read.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use zeolite_proto::{EventRef, Kind};

use crate::limits::{
    BUCKET_ITEMS_DEFAULT, FLUSH_KEYS_MIN_DEFAULT, HEAD_BYTES_MAX_DEFAULT, HEAD_EVENTS_MAX_DEFAULT,
    MAP_BYTES_DEFAULT,
};

/// What survives a crash once a commit has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Data and meta page are on disk when a commit returns. Nothing acknowledged is ever lost.
    #[default]
    Durable,
    /// Data pages are fsynced, but the meta page only with the next commit. An OS crash may undo
    /// the last commit, but never corrupts the store.
    Relaxed,
    /// No fsync. An OS crash may corrupt the store, but a process crash loses nothing.
    Fast,
}

/// The settings for [`open`](crate::open). Start from [`Options::default`].
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Whether commits wait for fsync.
    pub durability: Durability,
    /// Address space for the store, rounded up to 64 KiB. The store cannot grow past it.
    pub map_bytes: usize,
    /// Memtable size in events, above which flushing takes priority over commit latency.
    pub head_events_max: usize,
    /// Memtable size in bytes, above which flushing takes priority over commit latency.
    pub head_bytes_max: usize,
    /// The minimum number of index entries that each commit writes during a flush or merge.
    pub flush_keys_min: usize,
    /// Whether replaced and deleted events are kept in the archive, where only
    /// [`ArchiveWalk`](crate::ArchiveWalk) finds them.
    pub archive: bool,
    /// The URLs of this relay. Requests to vanish are addressed to them (NIP-62), and opening the
    /// store applies the stored requests that name one.
    pub own_urls: Vec<String>,
    /// Kinds with restricted read access, sorted. NIP-77 sets can exclude them at no extra cost.
    /// Changing the list makes the next open scan the time index.
    pub private_kinds: Vec<Kind>,
    /// Events exempt from retention, whose size [`Store::exempt_bytes`](crate::Store::exempt_bytes)
    /// reports. Changing the rules makes the next open scan the log.
    pub exempt: Option<Exempt>,
    /// Events per NIP-77 accumulator bucket. A range bound inside a bucket reads all of its ids.
    pub bucket_items: usize,
}

impl Options {
    pub(crate) fn is_private(&self, kind: Kind) -> bool {
        self.private_kinds.binary_search(&kind).is_ok()
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            map_bytes: MAP_BYTES_DEFAULT,
            head_events_max: HEAD_EVENTS_MAX_DEFAULT,
            head_bytes_max: HEAD_BYTES_MAX_DEFAULT,
            flush_keys_min: FLUSH_KEYS_MIN_DEFAULT,
            archive: false,
            own_urls: Vec::new(),
            private_kinds: Vec::new(),
            exempt: None,
            bucket_items: BUCKET_ITEMS_DEFAULT,
        }
    }
}

/// The events that retention never removes.
#[derive(Clone)]
pub struct Exempt {
    /// A hash of the rules behind `contains`. Different rules need different values, across
    /// restarts too.
    pub rules: u64,
    /// Whether an event is exempt. Must be deterministic.
    pub contains: Arc<dyn Fn(EventRef<'_>) -> bool + Send + Sync>,
}

impl PartialEq for Exempt {
    fn eq(&self, other: &Self) -> bool {
        self.rules == other.rules
    }
}

impl fmt::Debug for Exempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exempt").field("rules", &self.rules).finish_non_exhaustive()
    }
}

/// Limits for one time slice of a resumable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceBudget {
    /// The maximum number of events passed to the sink.
    pub events_max: usize,
    /// The maximum duration of the slice.
    pub time_max: Duration,
}

impl SliceBudget {
    /// No limits, for reads that no client is queued behind.
    pub const UNLIMITED: Self = Self { events_max: usize::MAX, time_max: Duration::MAX };
}

/// Tracks how much of a [`SliceBudget`] has been spent.
pub(crate) struct BudgetTracker {
    budget: SliceBudget,
    start: Instant,
    events: usize,
    steps: u32,
}

impl BudgetTracker {
    pub(crate) fn start(budget: SliceBudget) -> Self {
        Self { budget, start: Instant::now(), events: 0, steps: 0 }
    }

    /// Counts an event given to the sink.
    pub(crate) fn count_event(&mut self) {
        self.events += 1;
    }

    /// Whether the time is up. Reads the clock on every call, so use it only after slow steps.
    pub(crate) fn is_out_of_time(&self) -> bool {
        self.start.elapsed() >= self.budget.time_max
    }

    /// Whether the event or time budget is spent. Reads the clock only on every 16th call.
    pub(crate) fn is_spent(&mut self) -> bool {
        self.steps = self.steps.wrapping_add(1);
        self.events >= self.budget.events_max
            || (self.steps.is_multiple_of(16) && self.is_out_of_time())
    }
}
