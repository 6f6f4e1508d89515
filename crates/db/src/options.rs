//! The choices when a database is opened.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use zeolite_proto::{Filter, Timestamp};
use zeolite_store::{Durability, Exempt};

use crate::limits::MAP_BYTES_DEFAULT;

#[derive(Clone)]
pub struct Options {
    /// What holds when a write returns. By default it is on disk.
    pub durability: Durability,
    /// Bytes that events and their index entries may take. Above it the oldest events are evicted
    /// until a sixteenth is free. No bound by default.
    pub bytes_max: Option<u64>,
    /// Events that match one of these are never evicted, and do not count towards `bytes_max`.
    /// `limit` has no effect here.
    pub keep: Vec<Filter>,
    /// Address space, beyond which the file cannot grow: 64 GiB, and 2 GiB on Android and iOS.
    pub map_bytes: usize,
    /// Decides which events have expired (NIP-40). By default the system clock.
    pub clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            durability: Durability::default(),
            bytes_max: None,
            keep: Vec::new(),
            map_bytes: MAP_BYTES_DEFAULT,
            clock: Arc::new(|| Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())),
        }
    }
}

impl Options {
    pub(crate) fn of_store(&self) -> zeolite_store::Options {
        let keep = self.keep.clone();
        let texts: Vec<_> = keep.iter().map(Filter::to_string).collect();
        let exempt = Exempt {
            rules: BuildHasherDefault::<DefaultHasher>::new().hash_one(texts),
            contains: Arc::new(move |event| keep.iter().any(|filter| filter.matches(event))),
        };
        zeolite_store::Options {
            durability: self.durability,
            map_bytes: self.map_bytes,
            exempt: self.bytes_max.map(|_| exempt),
            ..Default::default()
        }
    }
}
