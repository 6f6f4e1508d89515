//! Copies a backup's files, except its events, into the staging directory of a restore.
//!
//! Root may read the backup as itself, while the store's owner chose the names of its entries. So
//! symbolic links are never followed. They are recreated, except where the restore would read them.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use anyhow::Context;
use zeolite_store::{DATA_FILE, create_private_dir};

use crate::data_dir::copy::write_private;
use crate::data_dir::entries::Class;
use crate::system::identity::{as_owner, at_named_path};

/// Leaves out the operator's own files if `db` has a file of that name, which is the newer one.
pub(super) fn copy(backup: &Path, db: &Path, staging: &Path) -> anyhow::Result<()> {
    at_named_path(backup, || {
        for name in list(backup).with_context(|| format!("cannot read {}", backup.display()))? {
            let class = Class::of(&name);
            let is_in_db = as_owner(|| db.join(&name).symlink_metadata().is_ok());
            let is_own = class.moves_with_store();
            if (class.is_plain_copy() || class == Class::Positions) && (is_own || !is_in_db) {
                let from = backup.join(&name);
                copy_entry(&from, &staging.join(&name), is_own)
                    .with_context(|| format!("cannot copy {}", from.display()))?;
            }
        }
        Ok(())
    })
}

fn copy_entry(from: &Path, to: &Path, is_own: bool) -> io::Result<()> {
    let entry = from.symlink_metadata()?;
    if entry.is_file() {
        let mut file = File::open(from)?;
        as_owner(|| write_private(&mut file, to, entry.permissions().mode()))
    } else if entry.is_symlink() && is_own {
        Err(io::Error::other("it is a symbolic link; replace it with the file that it points to"))
    } else if entry.is_symlink() {
        let target = fs::read_link(from)?;
        as_owner(|| symlink(target, to))
    } else if entry.is_dir() && !from.join(DATA_FILE).exists() {
        as_owner(|| create_private_dir(to))?;
        for name in list(from)? {
            copy_entry(&from.join(&name), &to.join(&name), is_own)?;
        }
        as_owner(|| File::open(to))?.sync_all()
    } else {
        Ok(())
    }
}

fn list(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}
