//! The entries of a data directory, and how copies and swaps treat each of them.

use std::ffi::OsStr;

use zeolite_store::{ARCHIVING_FILE, DATA_FILE, JOURNAL_FILE};

use super::restore::origin;
use super::{
    EVICTION_FILE, LOADS_FILE, USED_REQUESTS_FILE, access, audit, backup_copies, backup_status,
    crash_marker, forwarding, invitations, non_member_file, policy, relay_key, watermark_file,
};

/// The directory of `zeolite-db` consumer cursors.
pub(super) const CONSUMERS_DIR: &str = "consumers";

/// The directory of the mirrors' sync state.
pub(super) const MIRRORS_DIR: &str = "mirrors";

/// The collector's list of the events that it may upload.
pub(super) const PUBLIC_IDS_FILE: &str = "public-ids.txt";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    /// The events.
    Data,
    /// Positions in the data file's log. Read before the events are copied, so none points past them.
    Positions,
    /// Only valid for one data file or its running processes, so a copy does without it.
    Derived,
    /// Decisions that a relay has made about its store. They prove that the store existed.
    Decisions,
    /// The relay's key and access restrictions, which may exist before the store does.
    Identity,
    /// The store's other state, without which a copy is still usable.
    State,
    /// Proves that a relay has run here, and applies to whichever store it serves next.
    Requests,
    /// Belongs to this directory or machine rather than to a store.
    Local,
    /// Not in the table: the operator's own.
    Unknown,
}

/// A trailing `*` matches any suffix. A test compares this with `docs/internals/store-format.md`.
const ENTRIES: [(&str, Class); 36] = [
    (DATA_FILE, Class::Data),
    (MIRRORS_DIR, Class::Positions),
    (CONSUMERS_DIR, Class::Positions),
    // A copy of the data file already has the journal's events.
    (JOURNAL_FILE, Class::Derived),
    ("lock.mdb", Class::Derived),
    (crash_marker::FILE, Class::Derived),
    ("search", Class::Derived),
    ("cluster.json", Class::Derived),
    (policy::FILE, Class::Decisions),
    (invitations::FILE, Class::Decisions),
    (watermark_file::FILE, Class::Decisions),
    (access::FILE, Class::Identity),
    (relay_key::FILE, Class::Identity),
    (ARCHIVING_FILE, Class::State),
    (backup_copies::DIR, Class::State),
    (audit::FILE, Class::State),
    (EVICTION_FILE, Class::State),
    (LOADS_FILE, Class::State),
    (non_member_file::FILE, Class::State),
    (PUBLIC_IDS_FILE, Class::State),
    (origin::FILE, Class::State),
    ("cluster-tombstones.jsonl", Class::State),
    ("cluster-removals.jsonl", Class::State),
    (USED_REQUESTS_FILE, Class::Requests),
    ("zeolite.lock", Class::Local),
    ("mirror.lock", Class::Local),
    ("control.sock", Class::Local),
    ("mirror.sock", Class::Local),
    // Client IP addresses must not be retained in backups.
    ("addresses.json", Class::Local),
    // A mirror on a copy of the store would send the original's backlog again.
    (forwarding::FILE, Class::Local),
    ("backup.json", Class::Local),
    (backup_status::DIR, Class::Local),
    ("swap-*", Class::Local),
    ("before-restore-*", Class::Local),
    ("before-repair-*", Class::Local),
    ("before-compact-*", Class::Local),
];

impl Class {
    pub(super) fn of(name: &OsStr) -> Self {
        let name = name.to_string_lossy();
        let is_temporary = name.strip_suffix(".new").and_then(listed_class).is_some();
        // `lost+found` is present if the data directory is the root of a file system.
        if is_temporary || name == "lost+found" {
            return Self::Local;
        }
        listed_class(&name).unwrap_or(Self::Unknown)
    }

    /// Whether a copy takes the entry as it is, after the events.
    pub(super) fn is_plain_copy(self) -> bool {
        !matches!(self, Self::Data | Self::Positions | Self::Derived | Self::Local)
    }

    /// Whether a copy fails if the entry cannot be copied.
    pub(super) fn is_essential(self) -> bool {
        self.proves_store() || self == Self::Identity
    }

    pub(super) fn proves_store(self) -> bool {
        matches!(self, Self::Decisions | Self::Requests)
    }

    /// Whether the entry leaves the directory when another store takes this one's place.
    pub(super) fn moves_with_store(self) -> bool {
        !matches!(self, Self::Requests | Self::Local | Self::Unknown)
    }
}

fn listed_class(name: &str) -> Option<Class> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    };
    ENTRIES.into_iter().find(|(pattern, _)| matches(pattern)).map(|(_, class)| class)
}

/// The names of the entries whose class passes `test`.
pub(super) fn names(test: fn(Class) -> bool) -> impl Iterator<Item = &'static str> {
    ENTRIES.into_iter().filter(move |(_, class)| test(*class)).map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The top-level names in the manual's table of files, and whether it says that they are copied.
    fn documented() -> Vec<(String, bool)> {
        let page = include_str!("../../../../docs/internals/store-format.md");
        let table = page.split("\n\n").find(|it| it.starts_with("| file | contents |")).unwrap();
        let mut entries = Vec::new();
        for row in table.lines().filter(|line| line.starts_with("| `")) {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            for path in cells[0].split('`').skip(1).step_by(2) {
                let name = path.split('/').next().unwrap();
                for command in ["restore", "repair", "compact"] {
                    entries.push((name.replace("COMMAND", command), cells[3].starts_with("yes")));
                }
            }
        }
        entries
    }

    #[test]
    fn table_agrees_with_the_manual() {
        let documented = documented();
        for (name, is_copied) in &documented {
            let class = Class::of(name.as_ref());
            assert_ne!(class, Class::Unknown, "{name}");
            let is_left_out = matches!(class, Class::Derived | Class::Local);
            assert_eq!(!is_left_out, *is_copied, "{name}");
        }
        for (pattern, _) in ENTRIES {
            let prefix = pattern.trim_end_matches('*');
            assert!(documented.iter().any(|(name, _)| name.starts_with(prefix)), "{pattern}");
        }
    }

    #[test]
    fn only_our_own_temporary_files_are_left_out() {
        for (name, class) in [
            ("eviction.json.new", Class::Local),
            ("strangers.txt.new", Class::Local),
            ("notes.txt.new", Class::Unknown),
            ("before-the-move", Class::Unknown),
        ] {
            assert_eq!(Class::of(name.as_ref()), class, "{name}");
        }
    }
}
