//! Detects backup files that the exporting relay kept private. They can hold events of any kind, so
//! detection is by file name.
//!
//! `haven backup` writes a zip archive with one file for each of its five databases.

use std::fs;
use std::path::Path;

use zeolite_relay::cli::identity::at_named_path;

/// The files in a haven backup. Private ones come with the reason to show for skipping them.
const HAVEN_FILES: [(&str, Option<&str>); 5] = [
    ("outbox.jsonl", None),
    ("inbox.jsonl", None),
    ("private.jsonl", Some("since haven shows these events only to its owner")),
    ("chat.jsonl", Some("since haven shows these events only after a login")),
    ("blossom.jsonl", Some("since it is haven's own list of uploads, which it does not publish")),
];

/// Returns why an archive entry is private, if it is. Checks only the entry's own name, because a
/// streamed tar archive's other entries aren't known yet.
pub(super) fn entry_skip_reason(path: &str) -> Option<&'static str> {
    haven_file(path.rsplit(['/', '\\']).next()?)?.1
}

/// Returns why a file is private, if it is. Requires another haven backup file in the same
/// directory, because `chat.jsonl` on its own is too common a name.
pub(super) fn file_skip_reason(path: &Path) -> Option<&'static str> {
    let (own_name, reason) = haven_file(path.file_name()?.to_str()?)?;
    let reason = reason?;
    let dir = path.with_file_name(".");
    let Ok(entries) = at_named_path(&dir, || fs::read_dir(&dir)) else { return Some(reason) };
    let mut names = entries.flatten().filter_map(|entry| haven_file(entry.file_name().to_str()?));
    names.any(|(name, _)| name != own_name).then_some(reason)
}

/// Looks up `name` in [`HAVEN_FILES`], ignoring extra extensions, as in `chat.jsonl.gz`.
fn haven_file(name: &str) -> Option<(&'static str, Option<&'static str>)> {
    let name = name.to_ascii_lowercase();
    HAVEN_FILES.into_iter().find(|(known, _)| {
        name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}
