//! Replaces the store with a new one, for `restore`, `repair --in-place` and `compact --in-place`.

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use zeolite_relay::cli::data_dir::advise;
use zeolite_relay::config::Config;
use zeolite_store::{DATA_FILE, Swap, check_store, finish_swap};

use super::{check, disk, in_use, terminal};

pub(super) const IN_USE_ADVICE: &str = "stop the relay or mirror that uses the store first";

/// Locks the store, and prepares a directory to build its replacement in.
pub(super) fn begin(config: &Config) -> anyhow::Result<Swap> {
    Swap::begin(&config.db).map_err(|error| in_use(advise(error), IN_USE_ADVICE))
}

/// Fails unless the new store passes `check`.
pub(super) fn verify(swap: &Swap) -> anyhow::Result<()> {
    let staging = swap.staging_dir();
    let problem = check::first_problem(|watch| check_store(&staging, watch));
    match problem.context("cannot check the new store")? {
        Some(problem) => anyhow::bail!("the new store is corrupt: {problem}"),
        None => Ok(()),
    }
}

/// Swaps the new store in, and says where the old one is. The `obsolete` entries leave with it.
pub(super) fn commit(
    swap: Swap,
    command: &str,
    obsolete: &[&str],
    config: &Config,
) -> anyhow::Result<()> {
    let staged = std::fs::read_dir(swap.staging_dir())?.flatten().map(|entry| entry.file_name());
    ensure_no_mount_points(&config.db, staged.chain(obsolete.iter().map(OsString::from)))?;
    let date = Timestamp::now().strftime("%Y-%m-%dT%H%M%S");
    let mut name = format!("before-{command}-{date}");
    for number in 2.. {
        if !config.db.join(&name).exists() {
            break;
        }
        name = format!("before-{command}-{date}-{number}");
    }
    let explain = |error| disk::explain_full(advise(error), &config.db);
    let old = swap.commit(&name, obsolete).map_err(explain).with_context(|| {
        format!("cannot swap in the new store; nothing is lost, so run `{command}` again")
    })?;
    old.iter().for_each(|old| report_old_store(old));
    Ok(())
}

/// Finishes a swap that was killed, so that the command sees a whole store.
pub(crate) fn finish_interrupted(db: &Path) -> anyhow::Result<()> {
    let finished = finish_swap(db).map_err(advise);
    if let Some(old) = finished.context("cannot finish replacing the store")? {
        terminal::say("finished an interrupted `restore`, `repair` or `compact`");
        report_old_store(&old);
    }
    Ok(())
}

/// Fails if the data file has another program's tables, which a rebuilt store would lack.
pub(super) fn ensure_no_foreign_tables(config: &Config) -> anyhow::Result<()> {
    let note = super::store::foreign_tables_warning(config);
    ensure!(note.is_none(), "{}", note.unwrap_or_default());
    Ok(())
}

/// Fails if one of the entries that a swap has to move is a mount point, which cannot be renamed.
pub(super) fn ensure_no_mount_points(
    db: &Path,
    names: impl IntoIterator<Item = impl AsRef<Path>>,
) -> anyhow::Result<()> {
    for path in names.into_iter().map(|name| db.join(name)) {
        ensure!(
            !is_mount_point(&path, db),
            "{} is a mount point, so it cannot be moved aside with the old store. Nothing was changed; \
             unmount it, and run the command again",
            path.display()
        );
    }
    Ok(())
}

fn is_mount_point(path: &Path, parent: &Path) -> bool {
    // Device numbers miss a bind mount, and differ for a btrfs subvolume.
    #[cfg(target_os = "linux")]
    {
        use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

        if let Ok(entry) = statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
            && entry.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT)
        {
            return entry.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
        }
    }
    let entries = path.symlink_metadata().ok().zip(parent.metadata().ok());
    entries.is_some_and(|(entry, parent)| entry.is_dir() && entry.dev() != parent.dev())
}

fn report_old_store(old: &Path) {
    let old = std::path::absolute(old).unwrap_or_else(|_| old.into());
    terminal::say(format_args!(
        "The old store is in {}. Once the relay works, free its disk space with:\n  rm -r {old:?}",
        old.display()
    ));
    if let Ok(target) = std::fs::read_link(old.join(DATA_FILE)) {
        terminal::warn(format_args!(
            "the old {DATA_FILE} was a link to {}, which is no longer used; the new one is a file",
            target.display()
        ));
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_point_blocks_a_swap() {
        let error = ensure_no_mount_points(Path::new("/"), ["proc"]).unwrap_err();
        assert!(error.to_string().starts_with("/proc is a mount point"), "{error}");
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("plain")).unwrap();
        std::os::unix::fs::symlink("/proc", dir.path().join("link")).unwrap();
        ensure_no_mount_points(dir.path(), ["plain", "link", "missing"]).unwrap();
    }
}
