//! Options for opening a database.

use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use zeolite_proto::{Filter, Timestamp};
use zeolite_store::{Durability, Exempt};

use crate::limits::MAP_BYTES_DEFAULT;

/// Options for [`Db::open_with`](crate::Db::open_with).
///
/// Later versions may add fields. The setters keep compiling then, and so does a literal that ends
/// with `..Options::default()`.
#[derive(Clone)]
pub struct Options {
    /// The durability guarantee when a write returns. By default, the data is on disk.
    pub durability: Durability,
    /// Size limit for events and their index entries. When it is exceeded, the oldest events are
    /// evicted until a sixteenth of it is free. Unlimited by default.
    pub bytes_max: Option<u64>,
    /// Events that match one of these are never evicted, and do not count towards `bytes_max`.
    /// `limit` has no effect here.
    pub keep: Vec<Filter>,
    /// The LMDB map size, which caps the file size. Defaults to 64 GiB, or 2 GiB on Android and
    /// iOS.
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

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options")
            .field("durability", &self.durability)
            .field("bytes_max", &self.bytes_max)
            .field("keep", &self.keep)
            .field("map_bytes", &self.map_bytes)
            .finish_non_exhaustive()
    }
}

/// Builder-style setters.
impl Options {
    /// The defaults: durable writes, no size bound, and the system clock.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the durability guarantee for writes.
    #[must_use]
    pub fn durability(self, durability: Durability) -> Self {
        Self { durability, ..self }
    }

    /// Sets the size above which the oldest events are evicted. `None` removes the bound.
    #[must_use]
    pub fn bytes_max(self, bytes: impl Into<Option<u64>>) -> Self {
        Self { bytes_max: bytes.into(), ..self }
    }

    /// Sets one filter or several whose matches are never evicted.
    #[must_use]
    pub fn keep(self, filters: impl AsRef<[Filter]>) -> Self {
        Self { keep: filters.as_ref().to_vec(), ..self }
    }

    /// Sets the LMDB map size, which caps the file size.
    #[must_use]
    pub fn map_bytes(self, bytes: usize) -> Self {
        Self { map_bytes: bytes, ..self }
    }

    /// Sets the clock that decides which events have expired.
    #[must_use]
    pub fn clock(self, clock: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        Self { clock: Arc::new(clock), ..self }
    }

    pub(crate) fn store_options(&self, dir: &Path) -> zeolite_store::Options {
        let keep = self.keep.clone();
        let texts: Vec<_> = keep.iter().map(Filter::to_string).collect();
        let exempt = Exempt {
            rules: BuildHasherDefault::<DefaultHasher>::new().hash_one(texts),
            contains: Arc::new(move |event| keep.iter().any(|filter| filter.matches(event))),
        };
        zeolite_store::Options {
            archive: zeolite_store::is_archiving(dir),
            durability: self.durability,
            map_bytes: self.map_bytes,
            exempt: self.bytes_max.map(|_| exempt),
            ..Default::default()
        }
    }
}
