//! Detects when the operator may be editing a configuration file that the relay doesn't use.

use std::os::unix::fs::MetadataExt;
use std::path::{self, Path};

use serde::{Deserialize, Serialize};

use crate::config::Resolved;
use crate::system::identity::at_named_path;

/// The file name that `init` uses by default. We look in the working directory and by the store.
const DEFAULT_NAME: &str = "relay.toml";

#[derive(Serialize, Deserialize)]
pub(super) enum ActiveConfigFile {
    None,
    /// Files are compared by inode, because links and containers give one file several paths.
    File {
        path: String,
        id: Option<FileId>,
    },
}

/// The device and the inode.
type FileId = (u64, u64);

fn id_of(path: &Path) -> Option<FileId> {
    at_named_path(path, || path.metadata()).ok().map(|file| (file.dev(), file.ino()))
}

fn display_absolute(file: &Path) -> String {
    path::absolute(file).as_deref().unwrap_or(file).display().to_string()
}

impl ActiveConfigFile {
    pub(super) fn of(resolved: &Resolved) -> Self {
        resolved
            .file()
            .map_or(Self::None, |file| Self::File { path: display_absolute(file), id: id_of(file) })
    }

    /// Says why `file` has no effect on the relay; `None` if it is the one in use.
    pub(super) fn mismatch(&self, file: &Path) -> Option<String> {
        let in_use = match self {
            Self::File { id, .. } if id.is_some() && *id == id_of(file) => return None,
            Self::File { path, .. } => format!("with {path}"),
            Self::None => "without a configuration file".to_owned(),
        };
        let file = display_absolute(file);
        Some(format!(
            "the relay does not read {file}: it was started {in_use}. To use that file, restart the \
             relay with --config {file}"
        ))
    }
}

/// Warns about an unused `relay.toml` that the operator may believe is active.
pub(super) fn unused_file_warning(resolved: &Resolved) -> Option<String> {
    let in_use = ActiveConfigFile::of(resolved);
    let candidates = [DEFAULT_NAME.into(), resolved.config.db.with_file_name(DEFAULT_NAME)];
    candidates
        .iter()
        .filter(|file| at_named_path(file, || file.is_file()))
        .find_map(|file| in_use.mismatch(file))
}
