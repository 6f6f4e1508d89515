//! Measures a store against `store.events_bytes_max`, and suggests a limit that would fit.

use std::sync::atomic::Ordering;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};
use zeolite_policy::Retention;
use zeolite_store::{ReadError, Store};

use super::history_span::history_start;
use super::journal::EvictionState;
use super::ranker::Ranker;
use crate::data_dir::policy::PolicyState;
use crate::data_dir::watermark_file::{self, EvictableSize};
use crate::metrics::Metrics;
use crate::system::clock;

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// A suggested limit leaves 1/N of the events' size free for new events.
const HEADROOM_DIVISOR: u64 = 4;

/// How much of its size limit a store uses.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SizeUsage {
    /// The value of `store.events_bytes_max`.
    pub bytes_max: u64,
    /// The size of the events that count toward the limit.
    pub used_bytes: u64,
    /// The size of the events that the process has evicted since it started.
    pub evicted_bytes: u64,
    /// The eviction watermark, as a Unix time.
    pub watermark: Option<u64>,
}

impl SizeUsage {
    /// Measures a store from outside a relay. `None` if there is no size limit.
    pub fn of(store: &Store, retention: &Retention) -> Result<Option<Self>, ReadError> {
        let watermark = watermark_file::read(store.dir(), retention.bytes_max).map(|at| at.0);
        Ok(Self::measure(store, retention)?.map(|usage| Self { watermark, ..usage }))
    }

    /// Measures this process's own store. `None` if it has no size limit or cannot be read.
    pub(crate) fn current(store: &Store, policy: &PolicyState, metrics: &Metrics) -> Option<Self> {
        let retention = policy.current().rules.retention.clone();
        let usage = Self::measure(store, &retention).ok()??;
        // These two change before events are evicted. Read them last, so that no event is missed.
        let evicted_bytes = metrics.bytes_sent_to_eviction.load(Ordering::Relaxed);
        Some(Self { evicted_bytes, watermark: policy.current().watermark.map(|at| at.0), ..usage })
    }

    fn measure(store: &Store, retention: &Retention) -> Result<Option<Self>, ReadError> {
        let Some(bytes_max) = retention.bytes_max else { return Ok(None) };
        let size = EvictableSize::new(store, retention);
        let mut used_bytes = size.bytes()?;
        if used_bytes > bytes_max {
            // Like eviction, discount expired events.
            used_bytes = size.visible_bytes()?;
        }
        Ok(Some(Self { bytes_max, used_bytes, ..Self::default() }))
    }

    /// Whether the store has evicted events, and has stayed near its limit since.
    pub(super) fn is_evicting(&self) -> bool {
        let has_evicted = self.watermark.is_some() || self.evicted_bytes > 0;
        let limit = Retention { bytes_max: Some(self.bytes_max), ..Retention::default() };
        has_evicted && limit.upholds_watermark(self.used_bytes)
    }

    /// Says how much a relay is about to evict, if the store is over its limit.
    pub(crate) fn excess_warning(&self) -> Option<String> {
        (self.used_bytes > self.bytes_max).then(|| {
            format!(
                "the store holds {} of events, but store.events_bytes_max is {}, so up to {} are \
                 evicted now; {} would fit them all",
                ByteSize(self.used_bytes),
                ByteSize(self.bytes_max),
                ByteSize(self.used_bytes - self.bytes_max),
                fitting_limit(self.used_bytes),
            )
        })
    }
}

/// Estimates from a sample how far back the evictable events reach, in seconds.
pub fn history_s(store: &Store, retention: &Retention) -> Result<Option<u64>, ReadError> {
    let now = clock::now();
    let arrivals = EvictionState::read(store, now).arrivals;
    let sample = Ranker::new(store, retention, &arrivals, now).sample()?;
    Ok(history_start(sample.iter()).map(|since| now.0.saturating_sub(since.0)))
}

/// Returns a setting under which events of this size fit, with some space to grow.
pub fn fitting_limit(bytes: u64) -> String {
    limit_setting(bytes.saturating_add(bytes / HEADROOM_DIVISOR))
}

/// Returns the setting for a size limit of at least `bytes`.
pub(crate) fn limit_setting(bytes: u64) -> String {
    let (unit, name) = if bytes >= 10 * GIB { (GIB, "GiB") } else { (MIB, "MiB") };
    format!("store.events_bytes_max = \"{} {name}\"", bytes.div_ceil(unit))
}
