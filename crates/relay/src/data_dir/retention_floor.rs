//! The time up to which events were removed because the store was too large, kept across restarts.

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use zeolite_proto::Timestamp;

use crate::data_dir::{read_json, write_json};
use crate::system::clock;

pub const FILE: &str = "retention.json";

#[derive(Serialize, Deserialize)]
struct Kept {
    bytes_max: u64,
    floor: u64,
}

/// The floor that was written under this bound or a larger one: if the bound was raised since,
/// there is room again. Older versions wrote floors in the future. An unreadable file only lets
/// removed events come back once, so that is a warning.
pub fn read(dir: &Path, bytes_max: Option<u64>) -> Option<Timestamp> {
    let kept: Kept = read_json(dir, FILE).unwrap_or_else(|error| {
        tracing::warn!(%error, "{} is not usable and ignored", dir.join(FILE).display());
        None
    })?;
    bytes_max.filter(|max| *max <= kept.bytes_max).map(|_| Timestamp(kept.floor).min(clock::now()))
}

/// Without a floor the file is removed.
pub fn write(dir: &Path, bytes_max: u64, floor: Option<Timestamp>) -> io::Result<()> {
    let Some(floor) = floor else {
        return match fs::remove_file(dir.join(FILE)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    };
    write_json(dir, FILE, &Kept { bytes_max, floor: floor.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_outlives_a_restart_but_not_a_larger_bound() {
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
            "an old file with a floor in the future"
        );
        fs::write(dir.join(FILE), "{").unwrap();
        assert_eq!(read(dir, Some(100)), None);
        write(dir, 100, None).unwrap();
        write(dir, 100, None).unwrap();
        assert!(!dir.join(FILE).exists());
    }
}
