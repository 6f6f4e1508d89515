//! `backup DIR --keep N`: adds a verified copy to a directory, and prunes the older ones.
//!
//! A dated name always means a whole, verified copy. A copy is written under a scratch name and
//! renamed, and gets the scratch name back before it is deleted. A killed run therefore leaves only
//! the scratch directory, which the next run removes. An `flock` on `DIR` keeps runs apart.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use indicatif::HumanBytes;
use zeolite_relay::config::Config;
use zeolite_relay::data_dir::REPAIR_ADVICE;
use zeolite_relay::data_dir::backup_status::BackupRun;
use zeolite_relay::data_dir::restore::check_members;
use zeolite_relay::system::identity::at_named_path;
use zeolite_store::{DATA_FILE, check_store};

use super::catalog::{self, Copy, Label};
use super::space::{Disk, copies_to_remove};
use super::{Copied, copy_snapshot, open_source, write_copy};
use crate::commands::store::ensure_exists;
use crate::commands::{Exit, check, disk, output_dir, terminal};

pub(super) fn run(dir: &Path, keep: usize, config: &Config) -> anyhow::Result<Exit> {
    ensure_exists(config)?;
    let lock = at_named_path(dir, || lock_dir(dir));
    // The run that holds the lock reports its own outcome.
    if let Err(TryLockError::WouldBlock) = lock {
        bail!("another backup is writing to {}; try again when it has finished", dir.display());
    }
    let run = BackupRun::begin(&config.db, dir);
    let rotated = match &lock {
        Ok(_) => at_named_path(dir, || rotate(dir, keep, config)),
        Err(error) => Err(anyhow::anyhow!("cannot use {}: {error}", dir.display())),
    };
    let error = match &rotated {
        Ok((copied, _)) => copied.failures.first(),
        Err(error) => Some(error),
    };
    let recorded = run.and_then(|run| run.finish(error.map(|error| format!("{error:#}"))));
    if let Err(error) = recorded {
        terminal::warn(format_args!("`status` will not know about this backup: {error}"));
    }
    rotated.map(|(_, exit)| exit)
}

fn lock_dir(dir: &Path) -> Result<File, TryLockError> {
    output_dir::create_dir(dir).map_err(TryLockError::Error)?;
    let file = File::open(dir).map_err(TryLockError::Error)?;
    file.try_lock()?;
    Ok(file)
}

fn rotate(dir: &Path, keep: usize, config: &Config) -> anyhow::Result<(Copied, Exit)> {
    ensure!(
        !dir.join(DATA_FILE).exists(),
        "{} is a store or a single backup; with --keep, name a directory to hold the copies",
        dir.display()
    );
    let last_serial = catalog::list(dir)?.iter().filter_map(Copy::serial).max().unwrap_or(0);
    let label = Label::new(&open_source(config)?, Some(last_serial.saturating_add(1)));
    let store = label.store.as_deref();
    let store = store.with_context(|| format!("{}: {REPAIR_ADVICE}", config.db.display()))?;
    // Machines that share a network file system may not see each other's lock.
    let scratch = dir.join(format!("unfinished-{store}"));
    let rotation = Rotation { dir, keep, config, store, scratch };
    rotation.remove_scratch()?;
    rotation.make_space()?;
    let (path, copied) = rotation.add_copy(&label)?;
    let exit = copied.report(&path);
    rotation.prune().context("the backup was made, but older copies cannot be removed")?;
    Ok((copied, exit))
}

struct Rotation<'a> {
    dir: &'a Path,
    keep: usize,
    config: &'a Config,
    /// The store's hash, as in its copies' labels.
    store: &'a str,
    scratch: PathBuf,
}

impl Rotation<'_> {
    /// The copies that may be pruned, oldest first.
    fn own_copies(&self) -> io::Result<Vec<PathBuf>> {
        let copies = catalog::list(self.dir)?.into_iter();
        let paths = copies.filter(|copy| copy.is_dated_copy_of(self.store)).map(|copy| copy.path);
        // A writer's lock file means that the copy has been used as a store, and may have new events.
        Ok(paths.filter(|path| !path.is_symlink() && !path.join("zeolite.lock").exists()).collect())
    }

    /// Prunes ahead of time if the new copy would not fit otherwise, or every later run would fail
    /// too. On another disk, this removes only the copies in excess of `keep`.
    fn make_space(&self) -> anyhow::Result<()> {
        let disk = Disk::measure(&self.config.db, self.dir)?;
        let copies = self.own_copies()?;
        let kept_min = if disk.has_store { 1 } else { self.keep };
        let sizes = sizes_of(&copies[..copies.len().saturating_sub(kept_min)]);
        let count = copies_to_remove(&sizes, disk.free_bytes, disk.bytes_for_copy());
        let (Some(count @ 1..), Some(newest)) = (count, copies.last()) else { return Ok(()) };
        for path in [&self.config.db, newest] {
            at_named_path(path, || verify(path)).with_context(|| {
                let (full, path) = (disk::full_message(self.dir), path.display());
                format!("{full}. Older copies are kept, because {path} fails its check")
            })?;
        }
        terminal::warn("the new copy does not fit on the disk, so the oldest are removed first");
        copies[..count].iter().try_for_each(|path| self.remove(path))
    }

    fn add_copy(&self, label: &Label) -> anyhow::Result<(PathBuf, Copied)> {
        let (config, source) = (self.config, open_source(self.config)?);
        let copied = write_copy(&self.scratch, config, "backup", Some(label), |staging| {
            let bytes = copy_snapshot(source, &config.db, staging)?;
            verify(staging).context(
                "the new copy fails its check and was discarded; run `check` on the store",
            )?;
            Ok(bytes)
        })?;
        if let Err(error) = check_members(&self.scratch) {
            self.remove_scratch()?;
            let db = config.db.display();
            bail!("the new copy was discarded, because {error}; repair that file in {db}");
        }
        let path = catalog::new_path(self.dir, label.made_at)?;
        self.rename(&self.scratch, &path)?;
        Ok((path, copied))
    }

    /// Removes the copies in excess of `keep`, and any more that the store needs the space of.
    fn prune(&self) -> anyhow::Result<()> {
        let disk = Disk::measure(&self.config.db, self.dir)?;
        let copies = self.own_copies()?;
        let older = &copies[..copies.len().saturating_sub(1)];
        let limit = self.config.store.events_bytes_max.map(|bytes| bytes as u64);
        let wanted_bytes = disk.bytes_to_leave(limit);
        let for_space = copies_to_remove(&sizes_of(older), disk.free_bytes, wanted_bytes);
        let excess = copies.len().saturating_sub(self.keep);
        let count = for_space.unwrap_or(older.len()).max(excess);
        older[..count].iter().try_for_each(|path| self.remove(path))?;

        let (kept, keep, dir) = (copies.len() - count, self.keep, self.dir.display());
        terminal::say(format_args!("verified; keeping {kept} of {keep} copies in {dir}"));
        if count > excess || for_space.is_none() {
            let verdict = match for_space {
                Some(_) => format!("only {kept} of {keep} copies fit"),
                None => "even one copy leaves too little space".to_owned(),
            };
            terminal::warn(format_args!(
                "{verdict} on the store's own disk, where {} must stay free for the store to grow \
                 and for the next backup; back up to another disk, or lower store.events_bytes_max",
                HumanBytes(wanted_bytes)
            ));
        }
        let others = catalog::list(self.dir)?.len().saturating_sub(kept);
        if others > 0 {
            terminal::say(format_args!(
                "{others} more will never be pruned: they were made by a script or from another \
                 store, or a relay has run on them"
            ));
        }
        Ok(())
    }

    fn remove(&self, copy: &Path) -> anyhow::Result<()> {
        self.rename(copy, &self.scratch)?;
        self.remove_scratch()?;
        terminal::say(format_args!("removed {}", copy.display()));
        Ok(())
    }

    fn remove_scratch(&self) -> anyhow::Result<()> {
        match fs::remove_dir_all(&self.scratch) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", self.scratch.display())),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> anyhow::Result<()> {
        let renamed = fs::rename(from, to).and_then(|()| File::open(self.dir)?.sync_all());
        renamed.with_context(|| format!("cannot rename {}", from.display()))
    }
}

/// The size of each copy's data file. The other files are negligible.
fn sizes_of(copies: &[PathBuf]) -> Vec<u64> {
    let size = |copy: &PathBuf| copy.join(DATA_FILE).metadata().map_or(0, |file| file.len());
    copies.iter().map(size).collect()
}

/// Runs the same checks as `check`.
fn verify(dir: &Path) -> anyhow::Result<()> {
    match check::first_problem(|watch| check_store(dir, watch))? {
        Some(problem) => bail!("it is corrupt: {problem}"),
        None => Ok(()),
    }
}
