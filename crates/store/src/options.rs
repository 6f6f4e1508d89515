//! Options for opening a store, and the budget for one slice of a read.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use zeolite_proto::{EventRef, Kind};

use crate::limits::{
    BUCKET_ITEMS_DEFAULT, FLUSH_KEYS_MIN_DEFAULT, HEAD_BYTES_MAX_DEFAULT, HEAD_EVENTS_MAX_DEFAULT,
    MAP_BYTES_DEFAULT,
};

/// The guarantee when a commit returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Data and meta page are on disk when a commit returns. Nothing acknowledged is ever lost.
    #[default]
    Durable,
    /// The data is on disk, the meta page follows with the next commit. A crash of the system may
    /// undo the last commit, but never damages the store.
    Relaxed,
    /// Nothing is on disk for sure. A crash of the system may damage the store; a crash of the
    /// process loses nothing.
    Fast,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    pub durability: Durability,
    /// Address space for the store, rounded up to 64 KiB. The store cannot grow past it.
    pub map_bytes: usize,
    /// Events in the head above which flushing takes precedence over short commits.
    pub head_events_max: usize,
    /// Bytes of keys in the head above which flushing takes precedence over short commits.
    pub head_bytes_max: usize,
    /// Entries of the index that a commit merges at least, once a merge has begun.
    pub flush_keys_min: usize,
    /// Whether replaced and deleted events are kept in the archive, where only
    /// [`ArchiveWalk`](crate::ArchiveWalk) finds them.
    pub archive: bool,
    /// The URLs of this relay. Requests to vanish are addressed to them (NIP-62).
    pub own_urls: Vec<String>,
    /// Kinds that not everybody may read, sorted. Sets for reconciliation without them cost nothing
    /// more. Another list than the last time costs a walk over the timeline on opening.
    pub private_kinds: Vec<Kind>,
    /// Events that [`Store::exempt_bytes`](crate::Store::exempt_bytes) counts. Other rules than the
    /// last time cost a walk over the log on opening.
    pub exempt: Option<Exempt>,
    /// Items of which one sum is kept: what a reconciliation reads to look between two of them.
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
    /// Differs between two sets of rules, also after a restart.
    pub rules: u64,
    /// The same event always gets the same answer.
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

/// When one slice of a long read must stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceBudget {
    /// Events given to the sink.
    pub events_max: usize,
    /// Time since the slice began.
    pub time_max: Duration,
}

impl SliceBudget {
    /// For reads that delay no client.
    pub const UNLIMITED: Self = Self { events_max: usize::MAX, time_max: Duration::MAX };
}

/// Measures a slice against its budget.
pub(crate) struct Meter {
    budget: SliceBudget,
    start: Instant,
    events: usize,
    steps: u32,
}

impl Meter {
    pub(crate) fn start(budget: SliceBudget) -> Self {
        Self { budget, start: Instant::now(), events: 0, steps: 0 }
    }

    /// Counts an event given to the sink.
    pub(crate) fn count_event(&mut self) {
        self.events += 1;
    }

    /// Reads the clock: for steps that take long.
    pub(crate) fn is_late(&self) -> bool {
        self.start.elapsed() >= self.budget.time_max
    }

    /// Counts a step, with or without an event. True when the budget is used up.
    pub(crate) fn is_over(&mut self) -> bool {
        self.steps = self.steps.wrapping_add(1);
        self.events >= self.budget.events_max || (self.steps.is_multiple_of(16) && self.is_late())
    }
}
