//! The data directory: opens the store, and reads and writes the state files next to it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use zeolite_policy::Retention;
use zeolite_settings::read::text_file;
use zeolite_store::{
    ARCHIVING_FILE, Admitter, Committer, DATA_FILE, Exempt, OpenError, Options, Store,
    create_private_file, is_archiving,
};

pub use self::access::app_data::{private_kinds_in_force, with_kept_app_data};
pub use self::access::{
    check_served_rules, is_exposure, is_for_members, keeps_protected, remember_access,
    remember_access_in_copy,
};
pub use self::copy::FilesCopy;
use self::crash_marker::CorruptStoreError;
use self::entries::Class;
use crate::config::Config;

pub(crate) mod access;
pub(crate) mod audit;
mod backup_copies;
pub(crate) mod backup_status;
mod copy;
pub(crate) mod crash_marker;
mod entries;
pub(crate) mod forwarding;
pub(crate) mod invitations;
pub(crate) mod line_log;
pub(crate) mod non_member_file;
pub(crate) mod policy;
pub(crate) mod relay_key;
pub(crate) mod removals;
pub(crate) mod restore;
pub(crate) mod secret_key;
pub(crate) mod tombstones;
pub(crate) mod watermark_file;

/// The file of used NIP-98 tokens, which prevents replays of admin requests even after a restart.
pub(crate) const USED_REQUESTS_FILE: &str = "admin-used.json";

/// The file of the eviction journal.
pub(crate) const EVICTION_FILE: &str = "eviction.json";

/// What imports and mirrors have brought into a store with a size limit.
pub(crate) const LOADS_FILE: &str = "loads.json";

/// The format version that [`write_json`] writes. A file without a `version` field is version 1.
const FILE_VERSION: u64 = 1;

/// Advice for a corrupt store, worded to follow the store's path in an error message.
pub const REPAIR_ADVICE: &str = "it is damaged; with the same --config or --db, run `zeolite-relay \
    restore BACKUP`, or salvage the readable events with `zeolite-relay repair --in-place`";

/// Whether the store records who may read it, as it does once a relay has served it.
pub fn has_read_restrictions(store: &Store) -> bool {
    access::recorded_private_kinds(store).is_none_or(|kinds| !kinds.is_empty())
}

/// Opens the store for writing, creating it if necessary. Fails if state files exist but the
/// database is missing, because a new empty store would hide the data loss.
pub fn open(dir: &Path, options: Options) -> anyhow::Result<(Store, Admitter, Committer)> {
    zeolite_store::finish_swap(dir).map_err(advise)?;
    if is_unfinished_copy(dir) {
        bail!(
            "{} holds an unfinished backup, compaction or repair, and no events; use another copy, or \
             remove it and make the copy again",
            dir.display()
        );
    }
    if let Some(left) = sign_of_lost_events(dir) {
        bail!(
            "{DATA_FILE} in {} is missing or empty, and {left} is there: the events are lost. Run \
             `zeolite-relay restore BACKUP`. Without a backup, `zeolite-relay repair --in-place` makes \
             an empty store with the same members, bans and key",
            dir.display()
        );
    }
    // A store that cannot be read fails below, with a better error.
    let former_kinds = zeolite_store::private_kinds_of(dir).ok().flatten();
    let opened = zeolite_store::open(dir, options).map_err(advise)?;
    restore::origin::branch_off_if_backup(&opened.0);
    forwarding::pause(&opened.0);
    remember_archiving(&opened.0);
    if let Some(kinds) = former_kinds {
        access::remember_former_kinds(&opened.0, &kinds)?;
    }
    Ok(opened)
}

/// Records whether the store archives, for later runs that do not set `store.archive`. It only logs an
/// error, because a store on a full disk must open, and the next open tries again.
fn remember_archiving(store: &Store) {
    let dir = store.dir();
    let recorded = match (store.options().archive, is_archiving(dir)) {
        (true, false) => replace_file(dir, ARCHIVING_FILE, ""),
        (false, true) => fs::remove_file(dir.join(ARCHIVING_FILE)),
        _ => return,
    };
    if let Err(error) = recorded {
        tracing::error!("the store cannot remember store.archive: {error}; keep the setting");
    }
}

/// Whether `dir` holds a backup, compaction or repair that is still running or was interrupted.
pub fn is_unfinished_copy(dir: &Path) -> bool {
    let staging_dirs = ["backup-unfinished", "compact-unfinished", "repair-unfinished"];
    !dir.join(DATA_FILE).exists() && staging_dirs.iter().any(|name| dir.join(name).exists())
}

/// If the database is missing or empty, returns the name of a state file that proves it existed.
pub fn sign_of_lost_events(dir: &Path) -> Option<&'static str> {
    if fs::metadata(dir.join(DATA_FILE)).is_ok_and(|file| file.len() > 0) {
        return None;
    }
    entries::names(Class::proves_store).find(|name| dir.join(name).exists())
}

/// Whether a startup error means that the store is corrupt, so that retrying is pointless.
pub fn is_damage(error: &anyhow::Error) -> bool {
    error.is::<CorruptStoreError>() || error.downcast_ref().is_some_and(OpenError::is_damage)
}

/// The options with which a relay with this configuration opens its store.
pub fn store_options(config: &Config) -> Options {
    Options {
        durability: config.store.durability,
        map_bytes: config.store.map_bytes,
        head_events_max: config.store.head_events_max,
        head_bytes_max: config.store.head_bytes_max,
        archive: config.archives(&config.db),
        own_urls: config.relay.urls.clone(),
        private_kinds: config.private_kinds().kinds().to_vec(),
        exempt: exempt(&config.rules().retention),
        ..Options::default()
    }
}

/// Makes `store` archive the replaced events of the people whom `config` collects, even while no
/// collector is running.
pub fn archive_versions(config: &Config, store: &Store) {
    let people = config.mirror.iter().flat_map(|mirror| &mirror.people);
    store.set_archived_authors(people.copied().collect());
}

/// The predicate for events exempt from the size limit, whose size the store tracks separately.
/// Returns `None` if there is no size limit.
pub fn exempt(retention: &Retention) -> Option<Exempt> {
    retention.bytes_max?;
    let rules = retention.rules_fingerprint();
    let retention = retention.clone();
    Some(Exempt { rules, contains: Arc::new(move |event| retention.exempts(event)) })
}

/// Opens the store read-only. This works even while a relay is running on it.
pub fn open_to_read(config: &Config) -> anyhow::Result<Store> {
    Store::open_read_only(&config.db).map_err(advise).context("cannot read the store")
}

/// Wraps an error from opening the store with advice on how to fix it.
pub fn advise(error: OpenError) -> anyhow::Error {
    // An inaccessible directory looks like a missing store, so report the permission error.
    if let OpenError::Missing(dir) = &error
        && let Err(cause) = fs::metadata(dir.join(DATA_FILE))
        && cause.kind() == io::ErrorKind::PermissionDenied
    {
        return anyhow::Error::from(cause).context(dir.display().to_string());
    }
    let advice = match &error {
        OpenError::Format { found, expected } if found > expected => {
            "a later version has converted it; use that version, or serve a backup from before \
             the upgrade"
        }
        // The message already includes its source's advice, which an error chain would repeat.
        OpenError::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::Unsupported) =>
        {
            return anyhow::Error::msg(error);
        }
        error if error.is_out_of_memory() => {
            "the process is out of memory or address space; raise its limits, or lower store.map_bytes"
        }
        error if error.is_damage() => REPAIR_ADVICE,
        _ => return error.into(),
    };
    anyhow::Error::from(error).context(advice)
}

/// Reads a state file, or returns `None` if it doesn't exist.
pub(crate) fn read_file(dir: &Path, name: &str) -> io::Result<Option<String>> {
    match fs::read(dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => text_file(&bytes?)
            .map(Some)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why)),
    }
}

/// Like [`read_file`], but parses a JSON object. Fails if its `version` is unsupported.
pub(crate) fn read_json<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    let Some(json) = read_file(dir, name)? else { return Ok(None) };
    let mut members: Map<String, Value> = serde_json::from_str(&json)?;
    if let Some(version) = members.remove("version").filter(|version| *version != FILE_VERSION) {
        let why = format!("it has version {version}, this program reads version {FILE_VERSION}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    Ok(Some(serde_json::from_value(members.into())?))
}

/// Atomically writes a struct or map as versioned JSON, for [`read_json`].
pub(crate) fn write_json(dir: &Path, name: &str, content: &impl Serialize) -> io::Result<()> {
    #[derive(Serialize)]
    struct Versioned<T> {
        #[serde(flatten)]
        content: T,
        version: u64,
    }
    replace_file(dir, name, &serde_json::to_string(&Versioned { content, version: FILE_VERSION })?)
}

/// Atomically and durably replaces a state file. Only its owner can ever read it.
pub(crate) fn replace_file(dir: &Path, name: &str, content: &str) -> io::Result<()> {
    fs::rename(write_temp_file(dir, name, content)?, dir.join(name))?;
    File::open(dir)?.sync_all()
}

/// Writes and fsyncs `content` to the temporary file `NAME.new`, and returns that file's path.
fn write_temp_file(dir: &Path, name: &str, content: &str) -> io::Result<PathBuf> {
    let fresh = dir.join(format!("{name}.new"));
    let mut file = create_private_file(&fresh)?;
    file.write_all(content.as_bytes())?;
    file.sync_all()?;
    Ok(fresh)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn json_file_is_read_only_if_version_is_current_or_absent() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let path = dir.path().join("file");
        let content = Map::from_iter([("a".to_owned(), Value::from(7))]);
        write_json(dir.path(), "file", &content).expect("a file can be written");
        assert_eq!(fs::read_to_string(&path).expect("it is there"), r#"{"a":7,"version":1}"#);
        for (json, is_read) in [
            (r#"{"a":7,"version":1}"#, true),
            (r#"{"a":7}"#, true),
            (r#"{"a":7,"version":2}"#, false),
        ] {
            fs::write(&path, json).expect("a file can be written");
            let read = read_json(dir.path(), "file").ok().flatten();
            assert_eq!(read, is_read.then(|| content.clone()), "{json}");
        }
    }

    /// This must hold even if a crash left a world-readable temporary file.
    #[test]
    fn replaced_file_has_mode_600_despite_leftover_temp_file() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        fs::write(dir.path().join("key.new"), "of a crash").expect("a file can be written");
        for content in ["one", "two"] {
            replace_file(dir.path(), "key", content).expect("a file can be written");
            let path = dir.path().join("key");
            assert_eq!(fs::read_to_string(&path).expect("it is there"), content);
            let mode = path.metadata().expect("it is there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
            assert_eq!(fs::read_dir(dir.path()).expect("it is there").count(), 1);
        }
    }
}
