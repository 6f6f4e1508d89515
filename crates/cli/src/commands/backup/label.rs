//! `backup.json`, the label that `backup` puts in each copy.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_proto::relay_url_without_query;
use zeolite_relay::cli::identity::as_owner;
use zeolite_relay::cli::restore::{LABEL_BYTES_MAX, LABEL_FILE};
use zeolite_relay::config::Config;
use zeolite_store::{CopySource, DATA_FILE};

const VERSION: u64 = 1;

/// How much of a label's text a message quotes. No path is longer on most systems.
const QUOTED_CHARS_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands) struct Label {
    /// The [`store_hash`] of the original. `None` if corruption made its id unreadable.
    pub(super) store: Option<String>,
    /// Unix time in milliseconds, taken before the copy started.
    pub(super) made_at: u64,
    /// Whether `--keep` made the copy.
    pub(super) is_rotated: bool,
    /// The [`relay_urls`] of the original. Empty if they are unknown.
    pub(in crate::commands) urls: Vec<String>,
    /// The path and size of each file in the copy. Empty if an earlier release made it.
    pub(in crate::commands) files: BTreeMap<String, u64>,
}

impl Label {
    pub(super) fn new(source: &CopySource, config: &Config, is_rotated: bool) -> Self {
        Self {
            store: as_owner(|| source.id()).map(store_hash),
            made_at: now_ms(),
            is_rotated,
            urls: relay_urls(config),
            files: BTreeMap::new(),
        }
    }

    /// Returns `None` if the label is missing, unreadable or too large, or has a later version.
    pub(super) fn read(dir: &Path) -> Option<Self> {
        let path = dir.join(LABEL_FILE);
        if !path.is_file() || is_too_large(dir) {
            return None;
        }
        let mut json: Value = serde_json::from_slice(&fs::read(path).ok()?).ok()?;
        let label = Self {
            store: json["store"].as_str().map(str::to_owned),
            made_at: json["made_at"].as_u64()?,
            // Earlier releases numbered these copies instead.
            is_rotated: json["rotated"] == true || json["serial"].is_u64(),
            urls: serde_json::from_value(json["urls"].take()).unwrap_or_default(),
            files: serde_json::from_value(json["files"].take()).unwrap_or_default(),
        };
        (json["version"] == VERSION).then_some(label)
    }

    /// Writes the label to `dir`, and lists the files in it and a data file of `data_bytes`.
    pub(super) fn write(&self, dir: &Path, data_bytes: u64) -> io::Result<()> {
        let mut files = BTreeMap::from([(DATA_FILE.to_owned(), data_bytes)]);
        list_files(dir, "", &mut files)?;
        let mut json = json!({
            "version": VERSION,
            "store": self.store,
            "made_at": self.made_at,
            "rotated": self.is_rotated,
            "urls": self.urls,
            "files": files,
        });
        if json.to_string().len() as u64 > LABEL_BYTES_MAX {
            // The essential files are all at the top level.
            files.retain(|name, _| !name.contains('/') || name.starts_with("spare/"));
            json["files"] = json!(files);
        }
        let path = dir.join(LABEL_FILE);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(json.to_string().as_bytes())?;
        file.sync_all()
    }

    /// The listed files that are missing from `dir`, or cut short.
    pub(super) fn missing_files(&self, dir: &Path) -> Vec<String> {
        let is_whole = |name: &str| {
            let size = dir.join(name).metadata().ok().map(|file| file.len());
            self.files.get(name).is_some_and(|listed| size >= Some(*listed))
        };
        let has_spare = |name: &str| dir.join(name).exists() && is_whole(&format!("spare/{name}"));
        self.files.keys().filter(|name| !is_whole(name) && !has_spare(name)).cloned().collect()
    }
}

pub(in crate::commands) fn is_too_large(dir: &Path) -> bool {
    dir.join(LABEL_FILE).metadata().is_ok_and(|file| file.len() > LABEL_BYTES_MAX)
}

/// Keeps text from a backup on one line. The terminal module escapes the other control characters.
pub(in crate::commands) fn printable(text: &str) -> String {
    let start = String::from_iter(text.chars().take(QUOTED_CHARS_MAX));
    start.replace('\n', "\\u000a").replace('\t', "\\u0009")
}

/// Leaves out symbolic links, and names that JSON cannot hold.
fn list_files(dir: &Path, prefix: &str, files: &mut BTreeMap<String, u64>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        let metadata = entry.metadata()?;
        if metadata.is_dir() {
            list_files(&entry.path(), &format!("{prefix}{name}/"), files)?;
        } else if metadata.is_file() {
            files.insert(format!("{prefix}{name}"), metadata.len());
        }
    }
    Ok(())
}

/// Identifies a store without revealing its id, which is a secret.
pub(in crate::commands) fn store_hash(id: [u8; 16]) -> String {
    faster_hex::hex_string(&Sha256::new_with_prefix(LABEL_FILE).chain_update(id).finalize()[..16])
}

/// `relay.urls`, normalised.
pub(in crate::commands) fn relay_urls(config: &Config) -> Vec<String> {
    config.relay.urls.iter().filter_map(|url| relay_url_without_query(url)).collect()
}

pub(in crate::commands) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
