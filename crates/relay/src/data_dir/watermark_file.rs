//! Persists the eviction watermark: the `created_at` up to which events were evicted.

mod evictable_size;

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use zeolite_policy::Retention;
use zeolite_proto::Timestamp;
use zeolite_store::{ReadError, Store};

pub(crate) use self::evictable_size::EvictableSize;
use crate::data_dir::{read_json, write_json};
use crate::system::clock;

pub(crate) const FILE: &str = "retention.json";

#[derive(Serialize, Deserialize)]
struct WatermarkFile {
    bytes_max: u64,
    #[serde(rename = "floor")]
    watermark: u64,
}

/// Reads the watermark, unless the size limit has since been raised or removed. It is clamped to
/// the present, because older versions wrote future times. An unreadable file is only a warning: at
/// worst, evicted events are fetched once more.
pub fn read(dir: &Path, bytes_max: Option<u64>) -> Option<Timestamp> {
    let kept: WatermarkFile = read_json(dir, FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "{} is unreadable and was ignored", dir.join(FILE).display());
        None
    })?;
    bytes_max
        .filter(|max| *max <= kept.bytes_max)
        .map(|_| Timestamp(kept.watermark).min(clock::now()))
}

/// Whether a watermark is saved although the store has space again, as after `delete`. Read-only.
pub fn is_outdated(store: &Store, retention: &Retention) -> Result<bool, ReadError> {
    Ok(read(store.dir(), retention.bytes_max).is_some()
        && EvictableSize::new(store, retention).has_room()?)
}

/// Deletes the watermark, and makes mirrors refetch the events that it rejected.
pub(crate) fn lift(dir: &Path) {
    request_mirror_refetch(dir);
    if let Err(error) = write(dir, 0, None) {
        tracing::warn!(%error, "{FILE} is outdated, and could not be removed");
    }
}

/// Makes mirrors fetch the evicted history if the size limit has been raised since the watermark was saved.
pub(crate) fn announce_raised_limit(dir: &Path, bytes_max: Option<u64>) {
    if read(dir, Some(0)).is_some() && read(dir, bytes_max).is_none() {
        request_mirror_refetch(dir);
    }
}

/// Makes the store's mirrors refetch removed and rejected events, which may be acceptable again.
pub(crate) fn request_mirror_refetch(dir: &Path) {
    if let Err(error) = zeolite_store::note_readmission(dir) {
        tracing::warn!(%error, "cannot tell the mirrors to refetch rejected events; run each of them once with --full");
    }
}

/// Saves the watermark and its size limit, or deletes the file if `watermark` is `None`.
pub fn write(dir: &Path, bytes_max: u64, watermark: Option<Timestamp>) -> io::Result<()> {
    let Some(watermark) = watermark else {
        return match fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    };
    write_json(dir, FILE, &WatermarkFile { bytes_max, watermark: watermark.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watermark_survives_restart_unless_size_limit_is_raised() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert_eq!(read(dir, Some(100)), None);
        write(dir, 100, Some(Timestamp(7))).unwrap();
        for (bytes_max, expected) in [
            (Some(100), Some(Timestamp(7))),
            (Some(50), Some(Timestamp(7))),
            (Some(101), None),
            (None, None),
        ] {
            assert_eq!(read(dir, bytes_max), expected, "{bytes_max:?}");
        }
        write(dir, 100, Some(Timestamp(u64::MAX))).unwrap();
        assert!(
            read(dir, Some(100)) <= Some(clock::now()),
            "an old file with a watermark in the future"
        );
        fs::write(dir.join(FILE), "{").unwrap();
        assert_eq!(read(dir, Some(100)), None);
        write(dir, 100, None).unwrap();
        write(dir, 100, None).unwrap();
        assert!(!dir.join(FILE).exists());
    }
}
