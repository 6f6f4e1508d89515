//! Recognises the tables of other programs, since strfry and nosfry also keep a `data.mdb`.
//!
//! The file is read without LMDB, which would write to `lock.mdb`.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use super::data_file::{DATA_FILE, DataFile, WalkStep};
use super::{NAMES, rows};
use crate::error::OpenError;

/// Every format has both, so one corrupt name does not make a store foreign. Names such as `meta`
/// are too common to tell.
const DISTINCTIVE_NAMES: [&str; 2] = ["deleted_address", "vanishing"];

/// A program without named tables keeps all its rows where the names would be.
const NAMES_MAX: u64 = 256;

pub(crate) fn is_ours(name: &str) -> bool {
    NAMES.contains(&name) || rows::NAMES.contains(&name)
}

/// The names of the tables in the data file of `dir` that another program has created.
pub fn foreign_tables(dir: &Path) -> Vec<String> {
    table_names(dir).into_iter().flatten().filter(|name| !is_ours(name)).collect()
}

/// Fails if the data file has only another program's tables.
pub(crate) fn refuse(dir: &Path) -> Result<(), OpenError> {
    let names = table_names(dir).unwrap_or_default();
    let is_store = names.iter().any(|name| DISTINCTIVE_NAMES.contains(&name.as_str()));
    if is_store || names.iter().all(|name| is_ours(name)) {
        return Ok(());
    }
    let text = "this is the database of another program, such as strfry or nosfry, and was left \
                unchanged. Give zeolite a new directory, and migrate the events, for example with \
                `strfry export | zeolite-relay import --protected --db NEW`; see docs/migration.md";
    let source = io::Error::new(io::ErrorKind::Unsupported, text);
    Err(OpenError::Io { path: dir.join(DATA_FILE), source })
}

/// `None` if the file is missing or corrupt, which opening it reports.
fn table_names(dir: &Path) -> Option<Vec<String>> {
    let file = DataFile::with_stated_page_bytes(dir)?;
    let catalog = file.commits().first()?.catalog;
    let mut names = Vec::new();
    let _is_checked_by_the_count = file.walk(catalog, &mut |step| match step {
        WalkStep::Page(_) => ControlFlow::Continue(()),
        WalkStep::Row(row) if (names.len() as u64) < NAMES_MAX => {
            names.push(String::from_utf8_lossy(row.key).trim_end_matches('\0').to_owned());
            ControlFlow::Continue(())
        }
        _ => ControlFlow::Break(()),
    });
    (names.len() as u64 == catalog.rows.min(NAMES_MAX)).then_some(names)
}
