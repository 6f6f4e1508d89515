//! Recognises the files that the relay which wrote them did not show to everybody. Their events are of
//! any kind, so only the name tells.
//!
//! `haven backup` writes a zip archive with one file for each of its five databases.

use std::fs;
use std::path::Path;

/// Each name, and why it is skipped if it is.
const HAVEN_FILES: [(&str, Option<&str>); 5] = [
    ("outbox.jsonl", None),
    ("inbox.jsonl", None),
    ("private.jsonl", Some("since haven shows these events only to its owner")),
    ("chat.jsonl", Some("since haven shows these events only after a login")),
    ("blossom.jsonl", Some("since it is haven's own list of uploads, which it does not publish")),
];

/// Why a member of an archive is private. The name is enough, since a tar archive tells its other
/// members only later.
pub(super) fn of_member(path: &str) -> Option<&'static str> {
    haven_file(path.rsplit(['/', '\\']).next()?)?.1
}

/// Why a file is private. It must lie beside another file of an unpacked backup: anybody may call a file
/// `chat.jsonl`.
pub(super) fn of_file(path: &Path) -> Option<&'static str> {
    let (own_name, reason) = haven_file(path.file_name()?.to_str()?)?;
    let reason = reason?;
    let Ok(entries) = fs::read_dir(path.with_file_name(".")) else { return Some(reason) };
    let mut names = entries.flatten().filter_map(|entry| haven_file(entry.file_name().to_str()?));
    names.any(|(name, _)| name != own_name).then_some(reason)
}

/// Also finds the file if it was compressed or renamed with a further ending, as `chat.jsonl.gz`.
fn haven_file(name: &str) -> Option<(&'static str, Option<&'static str>)> {
    let name = name.to_ascii_lowercase();
    HAVEN_FILES.into_iter().find(|(known, _)| {
        name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    })
}
