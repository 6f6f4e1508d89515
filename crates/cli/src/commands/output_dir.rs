//! The output directory of `backup`, `compact` and `repair`. An incomplete copy can never be opened
//! as a store.
//!
//! Everything is written to a staging subdirectory and then moved into place, the data file last.
//! An error, SIGINT or SIGTERM removes the partial copy, but nothing that others have put next to it.
//! After a crash or SIGKILL, the leftover staging directory prevents a relay from starting on it.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, process, thread};

use anyhow::{Context, ensure};
use zeolite_relay::cli::data_dir::is_unfinished_copy;
use zeolite_relay::cli::identity::at_named_path;
use zeolite_store::DATA_FILE;

use super::{Exit, terminal};

/// The output directory. Removes the partial copy on drop, unless [`Self::finish`] succeeded.
pub(super) struct Destination {
    paths: Paths,
    /// Locked while the copy is being completed or removed.
    is_unfinished: Arc<Mutex<bool>>,
}

#[derive(Clone)]
struct Paths {
    out: PathBuf,
    staging: PathBuf,
    /// Whether we created `out`. Cleanup keeps an existing directory, which may be a mount point.
    is_new: bool,
}

impl Destination {
    /// Prepares `out` for a copy of a store. `command` names the staging directory, and
    /// must be one that [`is_unfinished_copy`] recognises.
    pub(super) fn create(command: &str, out: &Path) -> anyhow::Result<Self> {
        at_named_path(out, || Self::prepare(command, out))
    }

    fn prepare(command: &str, out: &Path) -> anyhow::Result<Self> {
        let name = out.display();
        let cannot_create = || format!("cannot create {name}");
        ensure!(
            !is_unfinished_copy(out),
            "{name} holds an unfinished copy; if it was interrupted, remove {name} and run the \
             command again"
        );
        let is_new = !out.exists();
        create_dir(out).with_context(cannot_create)?;
        let is_empty = fs::read_dir(out).with_context(cannot_create)?.next().is_none();
        ensure!(is_empty, "{name} is not empty; choose a new directory");
        let staging = out.join(format!("{command}-unfinished"));
        // If two commands race, the loser fails here and must not remove the winner's files.
        if let Err(error) = DirBuilder::new().mode(0o700).create(&staging) {
            if is_new {
                let _fails_unless_empty = fs::remove_dir(out);
            }
            return Err(error).with_context(cannot_create);
        }
        let paths = Paths { out: out.into(), staging, is_new };
        let destination = Self { paths, is_unfinished: Arc::new(Mutex::new(true)) };
        destination.remove_on_signal()?;
        Ok(destination)
    }

    /// The empty directory to write the events to. Access it through [`at_named_path`].
    pub(super) fn staging_dir(&self) -> &Path {
        &self.paths.staging
    }

    /// Runs `add_files` on an empty directory, then moves its entries and the staged data file
    /// into the output directory.
    pub(super) fn finish<T>(
        &self,
        add_files: impl FnOnce(&Path) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let Paths { out, staging, .. } = &self.paths;
        let mut is_unfinished = self.is_unfinished.lock().unwrap_or_else(PoisonError::into_inner);
        at_named_path(out, || {
            let files = staging.join("files");
            create_dir(&files)?;
            let added = add_files(&files)?;
            let entries = fs::read_dir(&files)?.map(|entry| Ok(entry?.path()));
            let mut staged = entries.collect::<io::Result<Vec<_>>>()?;
            staged.push(staging.join(DATA_FILE));
            move_all(&staged, out)?;
            *is_unfinished = false;
            fs::remove_dir_all(staging)?;
            File::open(out)?.sync_all()?;
            Ok(added)
        })
    }

    /// LMDB's copy cannot be cancelled, so another thread cleans up and ends the process.
    fn remove_on_signal(&self) -> anyhow::Result<()> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_io().build()?;
        let stop = terminal::stop_on_signal(&runtime)?;
        let (paths, is_unfinished) = (self.paths.clone(), Arc::clone(&self.is_unfinished));
        thread::Builder::new().name("signals".into()).spawn(move || {
            runtime.block_on(stop.cancelled());
            let is_unfinished = is_unfinished.lock().unwrap_or_else(PoisonError::into_inner);
            if *is_unfinished {
                let _best_effort = paths.remove();
                terminal::print_error("interrupted; no copy was made");
                process::exit(Exit::Interrupted as i32);
            }
        })?;
        Ok(())
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        let mut is_unfinished = self.is_unfinished.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_unfinished {
            let _best_effort = self.paths.remove();
            *is_unfinished = false;
        }
    }
}

impl Paths {
    /// Removes the partial copy.
    fn remove(&self) -> io::Result<()> {
        at_named_path(&self.out, || {
            fs::remove_dir_all(&self.staging)?;
            if self.is_new { fs::remove_dir(&self.out) } else { Ok(()) }
        })
    }
}

/// Moves `paths` into `out` in order, without replacing anything. A failure moves them back.
fn move_all(paths: &[PathBuf], out: &Path) -> io::Result<()> {
    let target = |path: &Path| out.join(path.file_name().unwrap_or_default());
    let move_one = |path: &Path| {
        let target = target(path);
        if target.symlink_metadata().is_ok() {
            let name = target.display();
            return Err(io::Error::other(format!("another program has created {name}")));
        }
        // After a power failure, the data file must not be there without the other files.
        if path.ends_with(DATA_FILE) {
            File::open(out)?.sync_all()?;
        }
        fs::rename(path, target)
    };
    for (moved, path) in paths.iter().enumerate() {
        if let Err(error) = move_one(path) {
            for path in &paths[..moved] {
                let _best_effort = fs::rename(target(path), path);
            }
            return Err(error);
        }
    }
    Ok(())
}

/// Creates a directory that only its owner can read, because copies contain private messages.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(true).create(dir)
}
