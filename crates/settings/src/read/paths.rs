//! Paths as people write them in a shell.

use std::path::{Path, PathBuf};

use super::ValueError;

/// A path, in which a leading `~` stands for the home directory.
///
/// Where a directory that is really named `~` has this file, that file is meant: a store may be there.
pub fn path(text: &str) -> Result<PathBuf, ValueError> {
    let written = Path::new(text);
    if !text.starts_with('~') || written.exists() {
        return Ok(written.into());
    }
    let Ok(rest) = written.strip_prefix("~") else {
        return Err(ValueError::new(
            "only ~/ stands for a home directory; write the whole path, or begin with ./",
        ));
    };
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    home.map(|home| home.join(rest)).ok_or_else(|| {
        ValueError::new("HOME is not set, so ~ has no meaning; write the whole path")
    })
}
