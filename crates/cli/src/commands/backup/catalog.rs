//! The label that `backup` puts in each copy, and the list of copies in a backup directory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use jiff::Timestamp;
use jiff::civil::DateTime;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use zeolite_relay::system::identity::as_owner;
use zeolite_store::CopySource;

const LABEL_FILE: &str = "backup.json";
const LABEL_VERSION: u64 = 1;

/// The name prefix of the copies that `--keep` makes.
const DATED_PREFIX: &str = "backup-";

/// The name prefix of the copies made by the cron script in earlier releases' manuals.
const SCRIPT_PREFIX: &str = "daily-";

/// The UTC time in a copy's name. The cron script uses the same format, so the dates sort as strings.
const DATE_FORMAT: &str = "%Y-%m-%dT%H%M%S%.3f";

/// The contents of a copy's `backup.json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands) struct Label {
    /// The [`store_hash`] of the original. `None` if corruption made its id unreadable.
    pub(in crate::commands) store: Option<String>,
    /// Unix time in milliseconds, taken before the copy started.
    pub(in crate::commands) made_at: u64,
    /// For `--keep`, the copy's position in its directory, which a wrong clock cannot change.
    pub(in crate::commands) serial: Option<u64>,
}

/// A copy in a backup directory. It has not been verified.
#[derive(Clone, Debug)]
pub(in crate::commands) struct Copy {
    pub(in crate::commands) path: PathBuf,
    pub(in crate::commands) label: Option<Label>,
}

impl Label {
    pub(super) fn new(source: &CopySource, serial: Option<u64>) -> Self {
        let made_at = UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64);
        let id = as_owner(|| source.id());
        Self { store: id.map(store_hash), made_at, serial }
    }

    pub(super) fn write(&self, dir: &Path) -> io::Result<()> {
        let Self { store, made_at, serial } = self;
        let json =
            json!({"version": LABEL_VERSION, "store": store, "made_at": made_at, "serial": serial});
        let path = dir.join(LABEL_FILE);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        file.write_all(json.to_string().as_bytes())?;
        file.sync_all()
    }
}

impl Copy {
    pub(super) fn serial(&self) -> Option<u64> {
        self.label.as_ref()?.serial
    }

    /// Whether `--keep` made this copy of `store`, and it has not been renamed since.
    pub(super) fn is_dated_copy_of(&self, store: &str) -> bool {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(DATED_PREFIX)
            && self.serial().is_some()
            && self.label.as_ref().is_some_and(|label| label.store.as_deref() == Some(store))
    }
}

/// Identifies a store without revealing its id, which is a secret.
pub(in crate::commands) fn store_hash(id: [u8; 16]) -> String {
    faster_hex::hex_string(&Sha256::new_with_prefix(LABEL_FILE).chain_update(id).finalize()[..16])
}

/// Returns `None` if the label is missing or unreadable, or has a later version.
pub(in crate::commands) fn read_label(dir: &Path) -> Option<Label> {
    let json: Value = serde_json::from_slice(&fs::read(dir.join(LABEL_FILE)).ok()?).ok()?;
    let label = Label {
        store: json["store"].as_str().map(str::to_owned),
        made_at: json["made_at"].as_u64()?,
        serial: json["serial"].as_u64(),
    };
    (json["version"] == LABEL_VERSION).then_some(label)
}

/// Lists the `backup-DATE` and `daily-*` copies in `dir`, oldest first.
pub(in crate::commands) fn list(dir: &Path) -> io::Result<Vec<Copy>> {
    let mut dated = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();
        if let Some(date) = entry.file_name().to_str().and_then(date_in_name)
            && path.is_dir()
        {
            dated.push((date.to_owned(), Copy { label: read_label(&path), path }));
        }
    }
    dated.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut copies: Vec<_> = dated.into_iter().map(|(_, copy)| copy).collect();
    // The clock may have been wrong, so numbered copies swap places until they are in serial order.
    let mut numbered: Vec<_> =
        copies.iter().filter(|copy| copy.serial().is_some()).cloned().collect();
    numbered.sort_by_key(Copy::serial);
    for (place, copy) in copies.iter_mut().filter(|copy| copy.serial().is_some()).zip(numbered) {
        *place = copy;
    }
    Ok(copies)
}

fn date_in_name(name: &str) -> Option<&str> {
    match name.strip_prefix(DATED_PREFIX) {
        Some(date) => DateTime::strptime(DATE_FORMAT, date).is_ok().then_some(date),
        None => name.strip_prefix(SCRIPT_PREFIX),
    }
}

/// Returns an unused `backup-DATE` path in `dir`, for the Unix time `made_at` in milliseconds.
pub(super) fn new_path(dir: &Path, mut made_at: u64) -> anyhow::Result<PathBuf> {
    loop {
        let date = Timestamp::from_millisecond(made_at.try_into()?)?.strftime(DATE_FORMAT);
        let path = dir.join(format!("{DATED_PREFIX}{date}"));
        if path.symlink_metadata().is_err() {
            return Ok(path);
        }
        made_at += 1;
    }
}
