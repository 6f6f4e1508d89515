//! `backup DIR --keep N`: adds a verified copy to a directory, and prunes the older ones.
//!
//! A dated name always means a whole, verified copy. A copy is written under a scratch name and
//! renamed, and gets the scratch name back before it is deleted. A killed run therefore leaves only
//! the scratch directory, which the next run removes. An `flock` on `DIR` keeps runs apart.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use indicatif::HumanBytes;
use zeolite_relay::cli::backup_status::BackupRun;
use zeolite_relay::cli::data_dir::REPAIR_ADVICE;
use zeolite_relay::cli::identity::{as_owner, at_named_path};
use zeolite_relay::cli::restore::Lineage;
use zeolite_relay::config::Config;
use zeolite_store::DATA_FILE;

use super::catalog::{self, Copy};
use super::label::{Label, now_ms};
use super::space::{self, Disk, copies_to_remove};
use super::{Copied, copy_snapshot, open_source, verify, write_copy};
use crate::commands::store::ensure_exists;
use crate::commands::{Exit, disk, output_dir, terminal};

/// How long to wait for freed space that the new copy needs, and for space that a later run needs.
const WAIT_BEFORE_COPY: Duration = Duration::from_secs(40);
const WAIT_AFTER_COPY: Duration = Duration::from_secs(10);

pub(super) fn run(dir: &Path, keep: usize, config: &Config) -> anyhow::Result<Exit> {
    ensure_exists(config)?;
    let lock = match at_named_path(dir, || lock_dir(dir)) {
        // The run that holds the lock reports its own outcome.
        Err(TryLockError::WouldBlock) => {
            bail!("another backup is writing to {}; try again when it has finished", dir.display())
        }
        lock => lock.map_err(io::Error::from),
    };
    let run = BackupRun::begin(&config.db, dir);
    let rotated = match &lock {
        Ok(_) => at_named_path(dir, || rotate(dir, keep, config)),
        Err(error) => Err(anyhow::anyhow!("cannot use {}: {error}", dir.display())),
    };
    let (error, shortage) = match &rotated {
        Ok(rotated) => (rotated.copied.failures.first(), rotated.shortage.clone()),
        Err(error) => (Some(error), None),
    };
    let error = error.map(|error| format!("{error:#}"));
    if let Err(error) = run.and_then(|run| run.with_shortage(shortage).finish(error)) {
        terminal::warn(format_args!("`status` will not know about this backup: {error}"));
    }
    rotated.map(|rotated| rotated.exit)
}

struct Rotated {
    copied: Copied,
    exit: Exit,
    /// How the disk falls short of what the copies and the store need.
    shortage: Option<String>,
}

fn lock_dir(dir: &Path) -> Result<File, TryLockError> {
    output_dir::create_dir(dir).map_err(TryLockError::Error)?;
    let file = File::open(dir).map_err(TryLockError::Error)?;
    file.try_lock()?;
    Ok(file)
}

fn rotate(dir: &Path, keep: usize, config: &Config) -> anyhow::Result<Rotated> {
    ensure!(
        !dir.join(DATA_FILE).exists(),
        "{} is a store or a single backup; with --keep, name a directory to hold the copies",
        dir.display()
    );
    let label = Label::new(&open_source(config)?, config, true);
    let store = label.store.as_deref();
    let store = store.with_context(|| format!("{}: {REPAIR_ADVICE}", config.db.display()))?;
    // Machines that share a network file system may not see each other's lock.
    let lineage = as_owner(|| Lineage::read(&config.db));
    let branch = lineage.as_ref().and_then(Lineage::branch);
    let branch = branch.map(|branch| format!("-{branch:x}")).unwrap_or_default();
    let scratch = dir.join(format!("{}{store}{branch}", catalog::SCRATCH_PREFIX));
    if lineage.is_none() {
        terminal::warn("origin.json is unreadable, so no copy is pruned; restore it from a backup");
    }
    let mut rotation =
        Rotation { dir, keep, config, store, lineage, scratch, is_short_of_copies: false };
    rotation.remove_scratch()?;
    let (path, copied) = rotation.fit_copy(&label)?;
    let exit = copied.report(&path);
    let pruned = rotation.prune(&path);
    let shortage = pruned.context("the backup was made, but older copies cannot be removed")?;
    shortage.iter().for_each(terminal::warn);
    Ok(Rotated { copied, exit, shortage })
}

struct Rotation<'a> {
    dir: &'a Path,
    keep: usize,
    config: &'a Config,
    /// The store's hash, as in its copies' labels.
    store: &'a str,
    /// `None` if it is unknown.
    lineage: Option<Lineage>,
    scratch: PathBuf,
    /// Whether a copy that `keep` asks for has been removed for its space.
    is_short_of_copies: bool,
}

impl Rotation<'_> {
    /// Those of the `copies` that may be pruned, [ranked](catalog::rank).
    fn own_copies(&self, mut copies: Vec<Copy>) -> Vec<(usize, Copy)> {
        let lineage = catalog::with_known_ancestors(self.lineage.clone(), &copies);
        copies.retain(|copy| copy.is_prunable_copy_of(self.store));
        copies.retain(|copy| copy.is_part_of(lineage.as_ref()));
        catalog::rank(copies, now_ms())
    }

    /// Adds a copy, after making space for it if necessary.
    fn fit_copy(&mut self, label: &Label) -> anyhow::Result<(PathBuf, Copied)> {
        let disk = Disk::measure(&self.config.db, self.dir)?;
        // Some network file systems always report 0, so only a failed write proves that it is true.
        if disk.free_bytes > 0 || disk.has_store {
            self.make_space(&disk)?;
        }
        let added = self.add_copy(label);
        let is_full = added.as_ref().is_err_and(|error| disk::is_disk_full_error(error, self.dir));
        if is_full && self.make_space(&Disk::measure(&self.config.db, self.dir)?)? {
            return self.add_copy(label);
        }
        added
    }

    /// Prunes ahead of time if the new copy would not fit otherwise, or every later run would fail too.
    /// Returns whether it removed anything.
    fn make_space(&mut self, disk: &Disk) -> anyhow::Result<bool> {
        if disk.free_bytes >= disk.bytes_for_copy() {
            return Ok(false);
        }
        let copies = self.own_copies(catalog::list(self.dir)?);
        let (older, newest) = copies.split_at(copies.partition_point(|(newer, _)| *newer > 0));
        let count = copies_to_remove(&sizes_of(older), disk.free_bytes, disk.bytes_for_copy());
        let Some(count @ 1..) = count else { return Ok(false) };
        let newest = newest.iter().filter(|(_, copy)| copy.is_whole()).map(|(_, copy)| &copy.path);
        for path in newest.chain([&self.config.db]) {
            at_named_path(path, || verify(path)).with_context(|| {
                let (full, path) = (disk::full_message(self.dir), path.display());
                format!("{full}. Older copies are kept, because {path} fails its check")
            })?;
        }
        terminal::warn("the new copy does not fit on the disk, so the oldest are removed first");
        self.is_short_of_copies = older[count - 1].0 + 1 < self.keep;
        self.remove(&older[..count])?;
        space::wait_for(self.dir, disk.bytes_for_copy(), WAIT_BEFORE_COPY);
        Ok(true)
    }

    fn add_copy(&self, label: &Label) -> anyhow::Result<(PathBuf, Copied)> {
        let (config, source) = (self.config, open_source(self.config)?);
        let mut copied = write_copy(&self.scratch, config, "backup", Some(label), |staging| {
            copy_snapshot(source, &config.db, staging)
        })?;
        if let Some(defect) = copied.defect.take() {
            self.remove_scratch()?;
            return Err(defect.context("the new copy fails its check and was discarded"));
        }
        let path = catalog::new_path(self.dir, label.made_at)?;
        self.rename(&self.scratch, &path)?;
        Ok((path, copied))
    }

    /// Removes the copies in excess of `keep`, and any more that the store needs the space of. Returns
    /// what the disk is too small for.
    fn prune(&self, new: &Path) -> anyhow::Result<Option<String>> {
        let disk = Disk::measure(&self.config.db, self.dir)?;
        let copies = catalog::list(self.dir)?;
        let all_count = copies.len();
        let mut older = self.own_copies(copies);
        let own_count = older.len();
        older.retain(|(newer, copy)| *newer > 0 && copy.path != new);
        let sizes = sizes_of(&older);
        let to_free = |bytes: u64| copies_to_remove(&sizes, disk.free_bytes, bytes);
        let limit = self.config.store.events_bytes_max.map(|bytes| bytes as u64);
        let wanted_bytes = disk.bytes_to_leave(limit);
        let is_conflict = to_free(wanted_bytes).is_none();
        // If the store cannot reach its limit anyway, copies give way only as it grows.
        let for_space = to_free(wanted_bytes).or(to_free(disk.bytes_to_leave(None))).unwrap_or(0);
        let excess = older.partition_point(|(newer, _)| *newer >= self.keep);
        let count = for_space.max(excess);
        self.remove(&older[..count])?;
        if count > 0 {
            let expected_bytes = disk.free_bytes.saturating_add(sizes[..count].iter().sum());
            let needed_bytes =
                disk.bytes_for_copy().max(if is_conflict { 0 } else { wanted_bytes });
            space::wait_for(self.dir, expected_bytes.min(needed_bytes), WAIT_AFTER_COPY);
        }

        let (kept, keep, dir) = (own_count - count, self.keep, self.dir.display());
        terminal::say(format_args!("verified; keeping {kept} of {keep} copies in {dir}"));
        if kept > keep {
            terminal::say(
                "the extra copies have a later date or a longer log than the newer ones, because of a \
                 wrong clock, a restore or another machine",
            );
        }
        let others = all_count - own_count;
        if others > 0 {
            terminal::say(format_args!(
                "{others} more will never be pruned: they were made without --keep, by another user, \
                 from another store or from another branch of this one, or have been renamed or used \
                 as a store"
            ));
        }
        let verdict = if is_conflict {
            "even one copy leaves too little space".to_owned()
        } else if count > excess || self.is_short_of_copies {
            format!("only {kept} of {keep} copies fit")
        } else {
            return Ok(None);
        };
        if !disk.has_store {
            return Ok(Some(format!("{verdict} on the disk; enlarge it, or lower --keep")));
        }
        Ok(Some(format!(
            "{verdict} on the store's own disk, where {} must stay free for the store to grow and for \
             the next backup; back up to another disk, or lower store.events_bytes_max",
            HumanBytes(wanted_bytes)
        )))
    }

    fn remove(&self, copies: &[(usize, Copy)]) -> anyhow::Result<()> {
        for (_, copy) in copies {
            self.rename(&copy.path, &self.scratch)?;
            self.remove_scratch()?;
            terminal::say(format_args!("removed {}", copy.path.display()));
        }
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
fn sizes_of(copies: &[(usize, Copy)]) -> Vec<u64> {
    let size = |copy: &Copy| copy.path.join(DATA_FILE).metadata().map_or(0, |file| file.len());
    copies.iter().map(|(_, copy)| size(copy)).collect()
}
