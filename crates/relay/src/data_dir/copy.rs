//! Copies everything in the data directory except the events, including unknown files.
//!
//! Root may write the copy as itself, but always reads the originals as the store's owner.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use rustix::process::geteuid;
use zeolite_mirror::RecordsCopy;
use zeolite_proto::Seq;
use zeolite_store::{DATA_FILE, create_private_dir, inherit_owner};

use super::entries::{self, CONSUMERS_DIR, Class};
use super::is_unfinished_copy;
use crate::system::identity::{as_owner, at_named_path};

/// An in-progress copy of the state files. Cursors are read before the events are copied, so none
/// points past them. Other files are read afterwards, as decisions are saved before they take
/// effect.
pub struct FilesCopy {
    from: PathBuf,
    /// The mirrors' sync state. `None` for a repair.
    records: Option<RecordsCopy>,
    /// The name and contents of each file in [`CONSUMERS_DIR`].
    cursors: Vec<(PathBuf, Vec<u8>)>,
}

impl FilesCopy {
    /// Call this before the events are copied.
    pub fn begin(from: &Path) -> anyhow::Result<Self> {
        let records = as_owner(|| RecordsCopy::read(from));
        let records = records.context("cannot read the mirrors' sync state")?;
        let cursors = as_owner(|| read_cursors(&from.join(CONSUMERS_DIR)));
        let cursors = cursors.context("cannot read the consumers' cursors")?;
        Ok(Self { from: from.into(), records: Some(records), cursors })
    }

    /// Begins a copy for a repaired store, whose log has gaps and matches `from` only up to
    /// `same_through`. Cursors are clamped to that `Seq`, and mirrors resync from scratch.
    pub fn for_repair(from: &Path, same_through: Seq) -> anyhow::Result<Self> {
        let cursors = as_owner(|| read_cursors(&from.join(CONSUMERS_DIR)));
        let mut cursors = cursors.context("cannot read the consumers' cursors")?;
        for (name, content) in &mut cursors {
            if name.extension().is_some_and(|extension| extension == "cursor")
                && let Some(seq) = content.first_chunk_mut()
            {
                *seq = u64::from_be_bytes(*seq).min(same_through.0).to_be_bytes();
            }
        }
        Ok(Self { from: from.into(), records: None, cursors })
    }

    /// Call this after the events are copied. Returns an error for each non-essential file that
    /// could not be copied.
    pub fn finish(self, to: &Path) -> anyhow::Result<Vec<anyhow::Error>> {
        at_named_path(to, || self.write(to, Class::is_plain_copy))
    }

    /// Like [`Self::finish`], for a store that will take the original's place in its directory, so
    /// that the operator's own files need no copy.
    pub fn finish_own(self, to: &Path) -> anyhow::Result<()> {
        let failures = self.write(to, |class| class.is_plain_copy() && class.moves_with_store())?;
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// The entries that must leave a data directory when a rebuilt store takes its place.
    pub fn entries_of_store() -> Vec<&'static str> {
        entries::names(Class::moves_with_store).collect()
    }

    pub(super) fn write_cursors(&self, to: &Path) -> anyhow::Result<()> {
        write_cursors(&self.cursors, &to.join(CONSUMERS_DIR))
            .context("cannot copy the consumers' cursors")
    }

    fn write(self, to: &Path, is_wanted: fn(Class) -> bool) -> anyhow::Result<Vec<anyhow::Error>> {
        self.write_cursors(to)?;
        if let Some(records) = self.records {
            records.write_with(to, open_original).context("cannot copy the mirrors' sync state")?;
        }
        let mut failures = Vec::new();
        let names = list_original(&self.from)?.into_iter();
        for name in names.filter(|name| is_wanted(Class::of(name))) {
            let from = self.from.join(&name);
            let copied = copy_entry(&from, &to.join(&name));
            match copied.with_context(|| format!("cannot copy {}", from.display())) {
                Err(error) if Class::of(&name).is_essential() => return Err(error),
                copied => failures.extend(copied.err()),
            }
        }
        File::open(to)?.sync_all()?;
        Ok(failures)
    }
}

fn read_cursors(dir: &Path) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    let mut cursors = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.path().is_file() {
            cursors.push((entry.file_name().into(), fs::read(entry.path())?));
        }
    }
    Ok(cursors)
}

fn write_cursors(cursors: &[(PathBuf, Vec<u8>)], dir: &Path) -> io::Result<()> {
    if cursors.is_empty() {
        return Ok(());
    }
    create_private_dir(dir)?;
    for (name, content) in cursors {
        write_private(&mut content.as_slice(), &dir.join(name), 0)?;
    }
    File::open(dir)?.sync_all()
}

/// Copies a file or directory recursively. Symlinks to files are followed, and others are
/// preserved. Sockets and nested stores, such as earlier backups or this one, are skipped.
fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let is_plain_dir =
        || from.is_dir() && !from.join(DATA_FILE).exists() && !is_unfinished_copy(from);
    if as_owner(|| from.is_file()) {
        let mut file = match open_original(from) {
            // The file was deleted during the copy.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let mode = file.metadata()?.permissions().mode();
        write_private(&mut file, to, mode)
    } else if as_owner(|| from.is_symlink()) {
        copy_link(from, to)
    } else if as_owner(is_plain_dir) {
        create_private_dir(to)?;
        for name in list_original(from)? {
            copy_entry(&from.join(&name), &to.join(&name))?;
        }
        File::open(to)?.sync_all()
    } else {
        Ok(())
    }
}

/// Copies a link to anything but a readable file.
fn copy_link(from: &Path, to: &Path) -> io::Result<()> {
    if let Err(error) = as_owner(|| from.metadata())
        && error.kind() == ErrorKind::PermissionDenied
    {
        return Err(error);
    }
    // Root trusts the links in a copy that it owns, so the store's owner must not choose them.
    if geteuid() != as_owner(geteuid) {
        let reason =
            "root does not copy another user's symbolic link; run the command as that user";
        return Err(io::Error::other(reason));
    }
    symlink(as_owner(|| fs::read_link(from))?, to)
}

fn open_original(path: &Path) -> io::Result<File> {
    as_owner(|| File::open(path))
}

fn list_original(dir: &Path) -> io::Result<Vec<OsString>> {
    as_owner(|| fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect())
}

/// Writes and fsyncs a file that only its owner can access, preserving the executable bit.
pub(super) fn write_private(
    content: &mut impl Read,
    to: &Path,
    original_mode: u32,
) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600 | original_mode & 0o100);
    let mut file = options.open(to)?;
    inherit_owner(to);
    io::copy(content, &mut file)?;
    file.sync_all()
}
