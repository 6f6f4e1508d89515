//! Adds advice to file and port errors caused by permissions or by systemd's sandbox.
//!
//! Errors are matched by their message, because many lose their type when they pass through LMDB, a
//! plugin's output or another process.

use std::env;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path, PathBuf};

use anyhow::anyhow;
use rustix::process::{geteuid, getuid};
use zeolite_store::DATA_FILE;

use super::identity::{link_to_foreign_file, user_name};

const DENIED: &str = "Permission denied";
const READ_ONLY: &str = "Read-only file system";
const NOT_FOUND_PATTERNS: [&str; 4] =
    ["No such file", "there is no file", "is not there", "Cannot find module"];

/// The directories that systemd's `ProtectHome` and `PrivateTmp` hide.
const SANDBOXED_DIRS: [&str; 5] = ["/home/", "/root/", "/run/user/", "/tmp/", "/var/tmp/"];

const ADVICE_PREFIX: &str = "\nTo fix it: ";

#[derive(Clone, Copy)]
struct Process {
    user: u32,
    is_service: bool,
}

/// Appends a line of advice to a permission error, and returns other errors unchanged. `db` is the
/// data directory, if known.
pub fn explain(error: anyhow::Error, db: Option<&Path>) -> anyhow::Error {
    let process =
        Process { user: geteuid().as_raw(), is_service: env::var_os("INVOCATION_ID").is_some() };
    let text = format!("{error:#}");
    match advice(&text, db, process) {
        // A reload or upgrade error may already include advice from the process that hit it.
        Some(advice) if !text.contains(ADVICE_PREFIX) => anyhow!("{text}{ADVICE_PREFIX}{advice}"),
        _ => error,
    }
}

fn advice(error: &str, db: Option<&Path>, process: Process) -> Option<String> {
    let is_denied = error.contains(DENIED);
    let is_missing = NOT_FOUND_PATTERNS.iter().any(|words| error.contains(words));
    if process.is_service
        && (is_denied || is_missing)
        && let Some(hidden) = hidden_directory(error)
    {
        return Some(format!(
            "the sandbox of the packaged service hides {hidden}. Move programs, keys and settings to \
             /etc/zeolite, and data to the service's directory in /var/lib; see \
             docs/install.md#allow-another-directory"
        ));
    }
    if error.contains(READ_ONLY) {
        let advice = "choose a directory that this process may write to. In a container, that is a \
                      volume. For a service, add the directory to ReadWritePaths= in its unit; see \
                      docs/install.md#allow-another-directory";
        return Some(advice.to_owned());
    }
    is_denied.then(|| permission_advice(error, db, process.user))
}

fn hidden_directory(error: &str) -> Option<&'static str> {
    let mut words = error.split([' ', '"', '\'']);
    words.find_map(|word| SANDBOXED_DIRS.into_iter().find(|hidden| word.starts_with(hidden)))
}

fn permission_advice(error: &str, db: Option<&Path>, user: u32) -> String {
    if error.contains("listen on ") {
        return "choose a port from 1024 up, or give the program CAP_NET_BIND_SERVICE".to_owned();
    }
    let name = user_name(user);
    // LMDB errors include no path, but always concern the store.
    let db = db.filter(|db| error.contains(&*db.to_string_lossy()) || error.contains("lmdb: "));
    // `chown -hR` follows no symbolic links, as long as the path does not end in a slash.
    let db = db.and_then(|db| path::absolute(db.components().as_path()).ok());
    if let Some(link) = db.as_deref().and_then(|db| link_to_foreign_file(db, user)) {
        return format!(
            "{} is a link to a file that does not belong to {name}. Remove it unless you made it, or \
             else give {name} access to its target",
            link.display()
        );
    }
    if let Some(db) = db
        && let Some((file, owner)) = file_of_another_user(&db, user)
    {
        return format!(
            "{} belongs to the user {}, and this process runs as {name}. If the relay runs as {name}, \
             give it the store: `sudo chown -hR {name} {db:?}`. Run all commands as the relay's user, \
             as `sudo zeolitectl` does",
            file.display(),
            user_name(owner)
        );
    }
    let why = if getuid() == geteuid() { "" } else { " (root acts as the store's owner)" };
    format!(
        "this process runs as the user {name}{why}, who needs access to that path and to each directory \
         above it; `namei -l PATH` shows their owners"
    )
}

/// Finds a path in `db` that another user owns, and that owner. Returns `None` if `db` has files
/// but no store, since we must not suggest `chown` on an unrelated directory.
fn file_of_another_user(db: &Path, user: u32) -> Option<(PathBuf, u32)> {
    let entries = fs::read_dir(db).into_iter().flatten().flatten();
    let files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    if !files.is_empty() && !files.contains(&db.join(DATA_FILE)) {
        return None;
    }
    [db.to_owned()].into_iter().chain(files).find_map(|file| {
        let owner = file.metadata().ok()?.uid();
        (owner != user).then_some((file, owner))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OTHER_USER: Process = Process { user: 3_999_999, is_service: false };

    #[test]
    fn each_permission_error_gets_specific_advice() {
        let service = Process { is_service: true, ..OTHER_USER };
        for (error, process, expected) in [
            ("/srv/db: Read-only file system (os error 30)", service, "ReadWritePaths="),
            ("/home/ada/db: Permission denied (os error 13)", service, "hides /home/"),
            ("can't open file '/tmp/a.py': No such file or directory", service, "hides /tmp/"),
            ("/home/ada/db: Permission denied (os error 13)", OTHER_USER, "as the user 3999999"),
            ("/srv/home/key.pem: Permission denied (os error 13)", service, "as the user 3999999"),
            ("listen on 127.0.0.1:80: Permission denied (os error 13)", OTHER_USER, "1024"),
        ] {
            let advice = advice(error, None, process).unwrap();
            assert!(advice.contains(expected), "{error}: {advice}");
        }
        assert_eq!(advice("/etc/a.toml: No such file or directory", None, service), None);
    }

    #[test]
    fn chown_is_advised_only_for_a_store_of_another_user() {
        let dir = tempfile::tempdir().unwrap();
        let advises_chown = |location: &str, process: Process| {
            let error = format!("{location}: {DENIED}");
            advice(&error, Some(dir.path()), process).unwrap().contains("chown -hR")
        };
        fs::write(dir.path().join("other"), "").unwrap();
        assert!(!advises_chown("lmdb", OTHER_USER));
        fs::write(dir.path().join(DATA_FILE), "").unwrap();
        assert!(advises_chown("lmdb", OTHER_USER));
        assert!(advises_chown(dir.path().to_str().unwrap(), OTHER_USER));
        assert!(!advises_chown("key.pem", OTHER_USER));
        assert!(!advises_chown("lmdb", Process { user: geteuid().as_raw(), ..OTHER_USER }));
    }
}
